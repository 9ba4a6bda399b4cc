//! Classifies the parameter names (keys) of fence agents: aliases, secrets, tuning options, and those
//! that select a machine. Used to merge parameters, and to detect when two hosts would share one power
//! outlet.

use std::collections::BTreeMap;

use super::params::Pairs;

/// Deprecated parameter names and their replacements. Given both, an agent uses the last that it reads.
const ALIASES: [(&str, &str); 12] = [
    ("cmd_prompt", "command_prompt"),
    ("debug", "debug_file"),
    ("hidden_page", "page"),
    ("ipaddr", "ip"),
    ("login", "username"),
    ("node_name", "nodename"),
    ("passwd", "password"),
    ("passwd_script", "password_script"),
    ("port", "plug"),
    ("ribcl", "ribcl_version"),
    ("secure", "ssh"),
    ("sudo", "use_sudo"),
];

/// Different parameters for the same setting. An agent that gets both prefers the first.
const ALTERNATIVES: [(&str, &str); 4] = [
    ("password_script", "password"),
    ("snmp_priv_passwd_script", "snmp_priv_passwd"),
    ("ssl_insecure", "ssl_secure"),
    ("uuid", "plug"),
];

/// Keys that name a machine by themselves.
const MACHINE_KEYS: [&str; 6] = ["ip", "plug", "nodename", "uuid", "systems_uri", "target"];

/// A key that contains one of these, ignoring separators, is about a secret.
const SECRET_FRAGMENTS: [&str; 10] = [
    "accesskey",
    "apikey",
    "authkey",
    "community",
    "credential",
    "passphrase",
    "passw",
    "privatekey",
    "secret",
    "token",
];

/// The same for whole words of a key. `kg` is the key of an IPMI controller.
const SECRET_WORDS: [&str; 5] = ["kg", "pass", "psk", "pw", "pwd"];

/// Maps every alias and spelling of a parameter to one name.
pub(super) fn canonical(key: &str) -> String {
    let key = normalize(key);
    let alias = ALIASES.iter().find(|(old, _)| *old == key);
    alias.map_or(key, |(_, new)| (*new).to_owned())
}

/// A key in lower case, and with underscores.
pub(super) fn normalize(key: &str) -> String {
    key.to_ascii_lowercase().replace('-', "_")
}

/// Whether two canonical keys set the same thing.
pub(super) fn same_setting(one: &str, other: &str) -> bool {
    one == other || ALTERNATIVES.contains(&(one, other)) || ALTERNATIVES.contains(&(other, one))
}

/// The value of the parameter with this canonical key.
pub(super) fn value<'a>(pairs: &'a Pairs, key: &str) -> Option<&'a str> {
    let found = pairs.iter().find(|pair| canonical(&pair.0) == key);
    found.map(|(_, value)| value.as_str())
}

pub(super) fn names_machine(key: &str) -> bool {
    MACHINE_KEYS.contains(&canonical(key).as_str())
}

/// Whether a parameter contains a secret. The name of a file that has one, or of a program that prints one, is
/// not secret.
pub(super) fn is_secret(key: &str) -> bool {
    let key = normalize(key);
    is_about_secret(&key) && !["script", "file", "path"].iter().any(|end| key.ends_with(end))
}

/// Whether a parameter names a file or a program from which the agent gets a secret.
pub(super) fn locates_secret(key: &str) -> bool {
    is_about_secret(&normalize(key)) && !is_secret(key)
}

fn is_about_secret(key: &str) -> bool {
    let letters = key.replace(['_', '.'], "");
    SECRET_FRAGMENTS.iter().any(|fragment| letters.contains(fragment))
        || key.split(['_', '.']).any(|word| SECRET_WORDS.contains(&word))
}

/// Whether a canonical key only tunes the agent, as opposed to selecting a machine or logging in.
pub(super) fn is_tuning(key: &str) -> bool {
    let starts = [
        "action", "method", "delay", "retr", "verbose", "quiet", "debug", "ssl", "ssh", "lanplus", "cipher",
    ];
    let ends = ["timeout", "_wait", "_sleep", "_version", "_prompt", "_only"];
    starts.iter().any(|start| key.starts_with(start)) || ends.iter().any(|end| key.ends_with(end))
}

fn is_login(key: &str) -> bool {
    let keys = [
        "username",
        "password_script",
        "identity_file",
        "privlvl",
        "auth",
        "use_sudo",
    ];
    is_about_secret(key) || keys.contains(&key)
}

/// The parameters that select the machine to power off. Unknown parameters are assumed to do so.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Target(BTreeMap<String, String>);

impl Target {
    /// If a parameter is repeated, its first value wins.
    pub(super) fn of<'a>(pairs: impl IntoIterator<Item = &'a (String, String)>) -> Self {
        let mut selecting = BTreeMap::new();
        for (key, value) in pairs {
            selecting.entry(canonical(key)).or_insert_with(|| value.clone());
        }
        selecting.retain(|key, _| !is_tuning(key) && !is_login(key));
        Self(selecting)
    }

    /// One target for each outlet, because a plug may be a list.
    // A plug is an outlet of a power switch, or a machine's name at a hypervisor.
    pub(super) fn outlets(&self) -> Vec<Self> {
        let mut device = self.0.clone();
        let Some(plugs) = device.remove("plug") else {
            return vec![Self(device)];
        };

        let with_plug = |plug: &str| {
            let mut outlet = device.clone();
            outlet.insert("plug".to_owned(), plug.to_owned());
            Self(outlet)
        };
        plugs.split(',').map(with_plug).collect()
    }

    /// Whether both would power off the same machine.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let others = other.outlets();
        self.outlets().iter().any(|outlet| others.contains(outlet))
    }

    /// Whether both agree on all `MACHINE_KEYS`, whatever their other parameters.
    pub(super) fn has_same_machine_keys(&self, other: &Self) -> bool {
        MACHINE_KEYS
            .iter()
            .all(|&key| self.0.get(key) == other.0.get(key))
    }
}
