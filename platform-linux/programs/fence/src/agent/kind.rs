//! Classifies fence agents by what their success proves, so that `FenceAgent` can reject those that do
//! not stop a host's writes. The table is based on the sources of fence-agents 4.12.

use super::metadata::Metadata;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AgentKind {
    /// Switches a machine off, and reads its state back. Unknown agents count as such.
    Power,
    /// Disables a port of a switch, and reads its state back.
    Switch,
    /// Leaves a message on a disk, and waits for the victim's watchdog. Its status is only that of
    /// the message.
    Sbd,
    /// Waits for a message from the victim's crash kernel.
    Kdump,
    /// Does nothing; for testing.
    Dummy,
    /// Success does not prove that the victim has stopped writing, for the given reason.
    NoFence(&'static str),
}

const KEYS: AgentKind = AgentKind::NoFence(
    "it reports success even for a host that has never registered a key. For reservations, use --fence scsi",
);
const PING: AgentKind = AgentKind::NoFence("it only tests the network, and reports the result as a fence");
const NOVA: AgentKind = AgentKind::NoFence("it only tells OpenStack that a host is down");

/// Known agents: name prefix after `fence_`, a parameter that identifies the agent if renamed, and kind.
const KNOWN: [(&str, Option<&str>, AgentKind); 16] = [
    (
        "ack_manual",
        None,
        AgentKind::NoFence("it relies on manual confirmation; use `fence --confirmed` for that"),
    ),
    ("brocade", None, AgentKind::Switch),
    ("cisco_mds", None, AgentKind::Switch),
    ("compute", Some("no_shared_storage"), NOVA),
    ("crosslink", Some("crosscableip"), PING),
    ("dummy", Some("random_sleep_range"), AgentKind::Dummy),
    ("evacuate", None, NOVA),
    ("heuristics", Some("ping_targets"), PING),
    ("ifmib", None, AgentKind::Switch),
    ("kdump", None, AgentKind::Kdump),
    ("mpath", Some("mpathpersist_path"), KEYS),
    (
        "rcd_serial",
        None,
        AgentKind::NoFence("it cannot verify that its reset succeeded"),
    ),
    ("sanbox2", None, AgentKind::Switch),
    ("sbd", Some("sbd_path"), AgentKind::Sbd),
    ("scsi", Some("sg_persist_path"), KEYS),
    (
        "skalar",
        None,
        AgentKind::NoFence("it reports a machine as off when its hypervisor is unreachable"),
    ),
];

impl AgentKind {
    pub(super) fn of(name: &str, metadata: Option<&Metadata>) -> Self {
        let names = [name, metadata.map_or("", |metadata| &metadata.name)];
        let known = KNOWN.iter().find(|(known, marker_param, _)| {
            let known = format!("fence_{known}_");
            names.iter().any(|name| format!("{name}_").starts_with(&known))
                || metadata
                    .zip(*marker_param)
                    .is_some_and(|(metadata, sign)| metadata.has(sign))
        });

        match (known, metadata) {
            (Some(&(.., kind)), _) => kind,
            (None, Some(metadata)) if metadata.needs_on => Self::NoFence(
                "it works only for hosts that have run its action `on`, which ostrakon does not do",
            ),
            (None, Some(metadata)) if !metadata.supports("off") => Self::NoFence("it has no action `off`"),
            (None, _) => Self::Power,
        }
    }
}

/// Whether the agent talks to the BMC of one machine, and so ignores a plug.
pub(super) fn ignores_plug(metadata: &Metadata) -> bool {
    // These two describe themselves like a BMC, but read the plug.
    metadata.has("port_as_ip") && !metadata.has("powerman_path") && !metadata.has("vmware_type")
}
