//! Adds host names to events. Core identifies a node only by its random ID (rid), so the narrator
//! remembers the names announced by `host` events.

use std::collections::VecDeque;

use ostrakon_core::Rid;
use ostrakon_linux_shim::untrusted::printable;
use serde_json::{Map, Value, json};

/// The maximum number of rids remembered.
const MOUNTS_MAX: usize = 256;

/// The fields that hold a rid, and the fields for the name of its host.
const FIELDS: [(&str, &str); 5] = [
    ("server_rid", "server_node"),
    ("victim_rid", "victim_node"),
    ("by_rid", "by_node"),
    ("by", "by_node"),
    ("client", "client_node"),
];

/// Pairs of formatted rid and host name, newest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Names(VecDeque<(String, String)>);

impl Names {
    pub(super) fn learn(&mut self, rid: Rid, node: &str) {
        let rid = rid.to_string();
        self.0.retain(|(known, _)| *known != rid);
        self.0.push_front((rid, node.to_owned()));
        self.0.truncate(MOUNTS_MAX);
    }

    /// The words that follow this rid in a message. Empty if its host is unknown.
    pub(super) fn on_host(&self, rid: Rid) -> String {
        let node = self.node_of(&rid.to_string());
        node.map(|node| format!(" on {}", printable(node)))
            .unwrap_or_default()
    }

    /// Adds the name of its host beside each field that holds a rid.
    pub(super) fn add_to(&self, fields: &mut Map<String, Value>) {
        for (field, named) in FIELDS {
            let rid = fields
                .get(field)
                .map(|value| value.get("rid").unwrap_or(value))
                .and_then(Value::as_str);
            if let Some(node) = rid.and_then(|rid| self.node_of(rid)) {
                fields.insert(named.to_owned(), json!(node));
            }
        }
    }

    fn node_of(&self, rid: &str) -> Option<&str> {
        let (_, node) = self.0.iter().find(|(known, _)| known == rid)?;
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Ballot, Event, Term, VolumeId};
    use ostrakon_host::{HostEvent, Notice};

    use super::*;
    use crate::report::Narrator;

    #[test]
    fn fence_event_includes_victim_host_name() {
        let rid = Rid::new(7).unwrap();
        let mut narrator = Narrator::new(rid, VolumeId([1; 16]), None);
        let event = Event::Fencing {
            victim: Ballot { term: Term(1), rid },
            attempt: 1,
        };
        narrator.describe(&HostEvent::Notice(Notice::Host(rid, "db-1".to_owned())));
        narrator.restart(rid, VolumeId([1; 16]), None);
        let told = narrator.describe(&HostEvent::Mount(event));
        assert!(told.text.ends_with("7 on db-1, attempt 1"), "{}", told.text);
        assert_eq!(told.fields["victim_node"], "db-1");
    }
}
