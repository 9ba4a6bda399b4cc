//! `ServiceSnapshot`, the document that the leader publishes about a service: the `Bulletin` (each host's
//! service status), plus host profiles and pending standby commands.
//!
//! These extras are additional fields in the same JSON objects. A host omits its profile if the report
//! would be too long.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Bulletin, HostReport, MountId};

/// A host's settings and health, sent along with its [`HostReport`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The settings that must agree on all hosts, by their keys.
    pub settings: BTreeMap<String, String>,
    /// The host's `fence-param`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub plug: String,
    /// Whether the host's self-check under the current leader is still pending.
    #[serde(rename = "examines", skip_serializing_if = "std::ops::Not::not")]
    pub self_check_pending: bool,
    /// The first reason why the host could not take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfit: Option<String>,
    /// Whether that reason also prevents a planned switchover, which needs no fence.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_run: bool,
    /// The host's first component failure. Unlike `unfit`, a leader reports it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impaired: Option<String>,
    /// The number and result of the last `StandbyCommand` that the host has executed.
    #[serde(rename = "obeyed", skip_serializing_if = "Option::is_none")]
    pub last_executed: Option<(u64, Result<(), String>)>,
}

/// Puts a host on standby, so that it does not run the service, or ends that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StandbyCommand {
    /// Random, so that the sender can recognize its own acknowledgement.
    pub number: u64,
    pub host: MountId,
    pub on: bool,
}

/// A message about the extras. A `Report` also parses as a [`Message`](super::Message).
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ExtendedMessage {
    Report {
        #[serde(flatten)]
        report: Box<HostReport>,
        profile: Profile,
    },
    Standby(StandbyCommand),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BulletinExtras {
    pub profiles: BTreeMap<MountId, Profile>,
    /// The standby commands that their hosts have not acknowledged yet.
    #[serde(rename = "orders")]
    pub(crate) standby_commands: BTreeMap<MountId, StandbyCommand>,
}

/// Everything that the leader publishes about the service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ServiceSnapshot {
    #[serde(flatten)]
    pub bulletin: Bulletin,
    #[serde(flatten)]
    pub extras: BulletinExtras,
}

impl ServiceSnapshot {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        Some(Self {
            bulletin: serde_json::from_slice(text).ok()?,
            extras: serde_json::from_slice(text).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Message;

    /// Host a leads.
    fn pair() -> ServiceSnapshot {
        let mut snapshot = ServiceSnapshot::default();
        for (id, node) in (0..).zip(["a", "b"]) {
            snapshot.bulletin.hosts.entry(id).or_default().node = node.to_owned();
            snapshot.extras.profiles.insert(id, Profile::default());
        }
        snapshot
    }

    #[test]
    fn fields_keep_their_released_json_names() {
        let text = r#"{"profiles":{"1":{"examines":true,"obeyed":[7,{"Ok":null}]}},
                       "orders":{"1":{"number":8,"host":1,"on":true}}}"#;
        let extras: BulletinExtras = serde_json::from_str(text).unwrap();
        assert!(extras.profiles[&1].self_check_pending);
        assert_eq!(extras.profiles[&1].last_executed, Some((7, Ok(()))));
        assert_eq!(extras.standby_commands[&1].number, 8);
    }

    #[test]
    fn snapshot_and_report_survive_encoding() {
        let snapshot = pair();
        assert_eq!(
            ServiceSnapshot::parse(&serde_json::to_vec(&snapshot).unwrap()).unwrap(),
            snapshot
        );
        let (report, profile) = Default::default();
        let text = serde_json::to_vec(&ExtendedMessage::Report { report, profile }).unwrap();
        assert_eq!(
            serde_json::from_slice::<Message>(&text).unwrap(),
            Message::Report(HostReport::default())
        );
    }
}
