//! Validates fence agent parameters, and builds an agent's stdin or a script's environment.
//!
//! The operator supplies the address and credentials of the power switch or BMC. The host to be fenced
//! (the *victim*) may only publish its *plug*, the outlet or machine name. That is restricted to harmless
//! characters, because agents run as root.

use std::fmt::Write;

use ostrakon_core::bounds::FENCE_PARAM_BYTES;
use ostrakon_core::{FenceParam, LogEntry, VolumeId};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::problem::Problem;

use super::keys;

/// Keys and values for an agent.
pub(super) type Pairs = Vec<(String, String)>;

/// Names of a plug's parameter. Each agent reads one of them.
const PLUG_KEYS: [&str; 3] = ["plug", "port", "nodename"];

/// The default action. The operator may choose `reboot`.
const OFF: &str = "off";

/// The reboot method in which the agent verifies that the victim is off.
const OFF_THEN_ON: &str = "onoff";

/// Checks a parameter before it is published.
///
/// # Errors
/// The parts that other hosts would ignore, and where to put them instead.
pub fn fence_param(text: &str) -> Result<FenceParam, String> {
    if text.len() > FENCE_PARAM_BYTES {
        return Err(format!(
            "{} bytes long, expected at most {FENCE_PARAM_BYTES}",
            text.len()
        ));
    }
    if let Some(refused) = PublishedPlug::of(text.as_bytes()).refused.first() {
        let refused = match refused.split_once('=') {
            Some((key, _)) if keys::is_secret(key) => format!("{key}=..."),
            _ => refused.clone(),
        };
        return Err(format!(
            "{refused:?}: a host publishes only its plug. Expected NAME, plug=NAME, port=NAME or nodename=NAME, with \
             letters, digits and ._:- in the name. Put everything else into the --fence-map file of the other hosts, in this host's line"
        ));
    }

    let mut param = FenceParam::default();
    param.0[..text.len()].copy_from_slice(text.as_bytes());
    Ok(param)
}

/// The fence parameter that a node published, without trailing zeros. The bytes are untrusted.
pub fn published(param: &FenceParam) -> &[u8] {
    let end = param.0.iter().rposition(|&byte| byte != 0);
    &param.0[..end.map_or(0, |last| last + 1)]
}

/// The plug that a victim has published.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PublishedPlug {
    /// The plug, under every name that agents may use.
    plug: Pairs,
    /// The published text, without refused parts.
    pub(super) text: String,
    /// Refused parts, safe to print.
    pub(super) refused: Vec<String>,
}

impl PublishedPlug {
    pub(super) fn of(published: &[u8]) -> Self {
        let mut claim = Self::default();
        if published.is_empty() {
            return claim;
        }

        let parts: Vec<&[u8]> = published.split(|&byte| byte == b',').collect();
        for &part in &parts {
            let text = std::str::from_utf8(part).unwrap_or_default();
            let (keys, name) = match text.split_once('=') {
                Some((key, name)) => (PLUG_KEYS.iter().filter(|known| **known == key).collect(), name),
                // A bare name is allowed only as the whole text. It stands for the plug under all three keys.
                None if parts.len() == 1 => (PLUG_KEYS.iter().collect::<Vec<_>>(), text),
                None => (Vec::new(), text),
            };
            if keys.is_empty() || !is_plain(name) {
                claim.refused.push(printable(part));
                continue;
            }

            claim.plug.extend(keys.into_iter().map(|key| pair_of(key, name)));
            let comma = if claim.text.is_empty() { "" } else { "," };
            claim.text += &format!("{comma}{text}");
        }
        claim
    }
}

/// Whether a name has no special meaning for an agent, a shell or a file system.
fn is_plain(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte))
}

pub(super) fn pair_of(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

/// Parses a pair for an agent.
pub(super) fn pair(text: &str) -> Result<(String, String), Problem> {
    let found = text
        .split_once('=')
        .filter(|(key, value)| !key.is_empty() && !format!("{key}{value}").chars().any(char::is_control));
    // Do not echo the text: it may be part of a password that contains a space.
    let (spelled, value) = found.ok_or("found a value without a key, expected key=value")?;
    let key = &*keys::normalize(spelled);

    // With another action, exit code 0 would not mean that the victim is off.
    let is_action = ["action", "option", "o"].contains(&key);
    if is_action && !(key == "action" && [OFF, "reboot"].contains(&value)) {
        return Err(format!(
            "{text:?}: the agent could return exit code 0 while the host is still running; expected \
             action=off, action=reboot, or nothing"
        )
        .into());
    }

    // None of these proves a fence: a power cycle is confirmed as soon as it starts, a missing virtual
    // machine may run elsewhere, and an Azure machine reaches its disks without its network.
    if (key == "method" && value != OFF_THEN_ON) || ["missing_as_off", "network_fencing"].contains(&key) {
        return Err(format!(
            "{text:?}: the agent could return exit code 0 while the host is still running; remove this \
             parameter"
        )
        .into());
    }

    if key == "port_as_ip" {
        return Err(Problem::new(
            format!(
                "{text:?}: the agent would send its password to any address that a host publishes as its \
                 plug"
            ),
            "Add ip=ADDRESS to each host's line",
        ));
    }

    // An action is stored under its normalized key, because `agent_input` looks for exactly that.
    Ok(pair_of(if is_action { key } else { spelled }, value))
}

/// Parses a pair that applies to all victims. It must not name a plug, or every fence would power off
/// that plug.
pub(super) fn pair_for_all(text: &str) -> Result<(String, String), Problem> {
    let (key, value) = pair(text)?;
    if is_plug(&key) {
        return Err(Problem::new(
            format!("{text:?}: this plug would be powered off no matter which host is fenced"),
            format!("Move it to its host's line in the --fence-map file, as \"ADDRESS {text}\""),
        ));
    }
    Ok((key, value))
}

fn is_plug(key: &str) -> bool {
    PLUG_KEYS.contains(&keys::normalize(key).as_str())
}

/// The plug of a victim if the operator names none: the published one, or else the victim's
/// address.
pub(super) fn plug(victim: &LogEntry) -> Pairs {
    let claimed = PublishedPlug::of(published(&victim.fence_param)).plug;
    if !claimed.is_empty() {
        return claimed;
    }
    let address = victim.addr.ip().to_string();
    PLUG_KEYS.map(|key| pair_of(key, &address)).into()
}

/// Adds the victim's plug unless the operator has set one: the agent might prefer ours under an alias.
pub(super) fn add_plug(pairs: &mut Pairs, victim: &LogEntry) {
    if !pairs.iter().any(|(key, _)| is_plug(key)) {
        let mut more = plug(victim);
        more.retain(|(key, _)| keys::value(pairs, key).is_none());
        pairs.extend(more);
    }
}

/// The lines for an agent's stdin. The action is `off`, unless `operator` sets another.
pub(super) fn agent_input(volume: VolumeId, victim: &LogEntry, operator: &Pairs) -> String {
    let mut pairs = operator.clone();
    add_plug(&mut pairs, victim);
    if !pairs.iter().any(|(key, _)| key == "action") {
        pairs.insert(0, pair_of("action", OFF));
    }
    // Some agents have another default. Agents without methods ignore this line.
    if pairs.contains(&pair_of("action", "reboot")) && keys::value(&pairs, "method").is_none() {
        pairs.push(pair_of("method", OFF_THEN_ON));
    }

    pairs.extend([
        pair_of("ostrakon_volume", &volume.to_string()),
        pair_of("ostrakon_rid", &victim.ballot.rid.to_string()),
        pair_of("ostrakon_boot", &victim.boot.to_string()),
        pair_of("ostrakon_addr", &victim.addr.to_string()),
    ]);

    let mut lines = String::new();
    for (key, value) in pairs {
        writeln!(lines, "{key}={value}").expect("a String takes everything");
    }
    lines
}

/// The environment of a script. The operator's pairs are named `OSTRAKON_MAP_KEY`.
pub(super) fn script_environment(volume: VolumeId, victim: &LogEntry, operator: &Pairs) -> Pairs {
    let known = [
        ("OSTRAKON_VOLUME", volume.to_string()),
        ("OSTRAKON_VICTIM_RID", victim.ballot.rid.to_string()),
        ("OSTRAKON_VICTIM_TERM", victim.ballot.term.0.to_string()),
        ("OSTRAKON_VICTIM_ADDR", victim.addr.to_string()),
        ("OSTRAKON_VICTIM_IP", victim.addr.ip().to_string()),
        ("OSTRAKON_VICTIM_HOST", victim.host.to_string()),
        ("OSTRAKON_VICTIM_BOOT", victim.boot.to_string()),
        (
            "OSTRAKON_VICTIM_PARAM",
            PublishedPlug::of(published(&victim.fence_param)).text,
        ),
    ];
    let known = known.into_iter().map(|(key, value)| (key.to_owned(), value));

    let mapped = operator.iter().map(|(key, value)| {
        let key = key.to_ascii_uppercase().replace('-', "_");
        (format!("OSTRAKON_MAP_{key}"), value.clone())
    });
    known.chain(mapped).collect()
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::victim;
    use super::*;

    fn input(published: &[u8], operator: &[&str]) -> String {
        let operator = operator.iter().map(|text| pair(text).unwrap()).collect();
        let mut victim = victim("10.0.0.9:7000", "");
        victim.fence_param.0[..published.len()].copy_from_slice(published);
        agent_input(VolumeId([5; 16]), &victim, &operator)
    }

    const TAIL: &str = "ostrakon_volume=05050505050505050505050505050505\n\
        ostrakon_rid=000000000000001f\n\
        ostrakon_boot=02020202020202020202020202020202\n\
        ostrakon_addr=10.0.0.9:7000\n";

    #[test]
    fn plug_defaults_to_victim_address() {
        for (param, lines) in [
            ("", "plug=10.0.0.9\nport=10.0.0.9\nnodename=10.0.0.9\n"),
            ("node-7", "plug=node-7\nport=node-7\nnodename=node-7\n"),
            ("plug=3", "plug=3\n"),
            ("port=3,nodename=a.b", "port=3\nnodename=a.b\n"),
        ] {
            let told = input(param.as_bytes(), &[]);
            assert_eq!(told, format!("action=off\n{lines}{TAIL}"), "{param:?}");
            fence_param(param).unwrap();
        }
    }

    #[test]
    fn rejects_port_as_ip_parameter() {
        for text in ["port_as_ip=1", "port-as-ip=1"] {
            assert!(pair(text).unwrap_err().to_string().contains("ip=ADDRESS"));
        }
    }

    #[test]
    fn invalid_victim_parameters_are_dropped() {
        let by_address = "plug=10.0.0.9\nport=10.0.0.9\nnodename=10.0.0.9\n";
        for (param, lines, left_out) in [
            (&b"ip=10.6.6.6"[..], by_address, 1),
            (b"plug=3,ip=10.6.6.6,ssl_insecure=1", "plug=3\n", 2),
            (b"debug=/etc/cron.d/x", by_address, 1),
            (b"action=on", by_address, 1),
            (b"node-7\naction=on", by_address, 1),
            (b"node-7\nx", by_address, 1),
            (b"plug=3\nip=1", by_address, 1),
            (b"Plug=3", by_address, 1),
            (b"plug=--help", by_address, 1),
            (b"../../etc", by_address, 1),
            (b"a,b", by_address, 2),
            (b"plug=", by_address, 1),
            (b"$(reboot)", by_address, 1),
            (b"n\xf6de", by_address, 1),
            (b"\xff\xff", by_address, 1),
        ] {
            assert_eq!(
                input(param, &[]),
                format!("action=off\n{lines}{TAIL}"),
                "{param:?}"
            );
            assert_eq!(PublishedPlug::of(param).refused.len(), left_out, "{param:?}");
            if let Ok(text) = std::str::from_utf8(param) {
                let error = fence_param(text).unwrap_err();
                assert!(error.contains("--fence-map"), "{error}");
            }
        }
    }

    #[test]
    fn operator_parameters_override_victim_parameters() {
        for param in ["", "node-7", "plug=3", "ip=10.6.6.6"] {
            let told = input(param.as_bytes(), &["ip=10.1.1.9", "port=7"]);
            assert_eq!(
                told,
                format!("action=off\nip=10.1.1.9\nport=7\n{TAIL}"),
                "{param}"
            );
        }
        let told = input(b"plug=3", &["action=reboot", "ip=a=b"]);
        assert_eq!(
            told,
            format!("action=reboot\nip=a=b\nplug=3\nmethod=onoff\n{TAIL}")
        );
        pair("method=onoff").unwrap();
        for text in ["", "a", "=b", "a=b\nc=d"] {
            assert!(pair(text).unwrap_err().to_string().contains("expected key=value"));
        }
    }

    #[test]
    fn rejects_actions_that_leave_victim_running() {
        for text in [
            "action=status",
            "action=on",
            "action=monitor",
            "option=off",
            "o=status",
            "method=cycle",
            "method=Cycle",
            "missing_as_off=1",
            "network-fencing=on",
            "Action=status",
            "METHOD=cycle",
            "missing-as-off=yes",
        ] {
            assert!(
                pair(text).unwrap_err().to_string().contains("exit code 0"),
                "{text}"
            );
        }
    }

    #[test]
    fn fence_parameter_round_trips() {
        for text in ["", "node-7", "plug=3,port=4", &"x".repeat(FENCE_PARAM_BYTES)] {
            assert_eq!(published(&fence_param(text).unwrap()), text.as_bytes());
            assert_eq!(PublishedPlug::of(text.as_bytes()).text, text);
        }
        let error = fence_param(&"x".repeat(FENCE_PARAM_BYTES + 1)).unwrap_err();
        assert!(error.contains("at most 40"), "{error}");
        assert_eq!(PublishedPlug::of(b"plug=3,ip=4,port=5").text, "plug=3,port=5");
    }
}
