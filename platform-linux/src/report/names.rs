//! Adds host names to events. Core identifies a node only by its random ID (rid), so the reporter
//! remembers the names announced by `host` events.

use std::collections::VecDeque;

use ostrakon_core::format::ids::Rid;
use serde_json::{Value, json};

use super::Description;
use crate::untrusted::printable;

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
#[derive(Debug, Default)]
pub(super) struct Names(VecDeque<(String, String)>);

impl Names {
    pub(super) fn learn(&mut self, rid: Rid, node: &str) {
        let rid = rid.to_string();
        self.0.retain(|(known, _)| *known != rid);
        self.0.push_front((rid, node.to_owned()));
        self.0.truncate(MOUNTS_MAX);
    }

    pub(super) fn add_to(&self, Description { fields, text, .. }: &mut Description) {
        for (field, named) in FIELDS {
            let rid = fields
                .get(field)
                .map(|value| value.get("rid").unwrap_or(value))
                .and_then(Value::as_str);
            if let Some((rid, node)) = self.0.iter().find(|(known, _)| Some(&**known) == rid) {
                fields.insert(named.to_owned(), json!(node));
                // Only the first occurrence: a later one is part of a command that the operator may copy.
                *text = text.replacen(rid, &format!("{rid} on {}", printable(node)), 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::format::ids::{Ballot, Term, VolumeId};
    use ostrakon_core::platform::event::Event;

    use super::*;
    use crate::host::HostEvent;
    use crate::report::Narrator;

    #[test]
    fn fence_event_includes_victim_host_name() {
        let rid = Rid::new(7).unwrap();
        let mut names = Names::default();
        let event = Event::Fencing {
            victim: Ballot { term: Term(1), rid },
            attempt: 1,
        };
        let mut told = Narrator::new(rid, VolumeId([1; 16]), None).describe(&HostEvent::Mount(event));
        names.learn(rid, "db-1");
        names.add_to(&mut told);
        assert!(told.text.ends_with("7 on db-1, attempt 1"), "{}", told.text);
        assert_eq!(told.fields["victim_node"], "db-1");
    }
}
