//! Which voters are stopping, and what they wait for. The leader adds that to their entries in the roster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ostrakon_core::Rid;

use super::{Role, Roster, Voter};
use crate::MountId;

/// How many of the awaited nodes a message names.
const NAMES_MAX: usize = 3;

/// What the leader's server knows about the nodes that leave.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// The voters that are stopping, with their addresses.
    pub(crate) stopping: BTreeMap<MountId, SocketAddr>,
    /// The nodes that have not asked to leave.
    pub(crate) staying: Vec<MountId>,
    /// The leader's service or hooks have not ended yet.
    pub(crate) is_leader_active: bool,
}

impl Departures {
    /// The roster with each stopping voter marked. `pollers` are the clients that fetch the roster. Those
    /// that are not in it are commands such as `status`, which leave by themselves.
    pub(super) fn applied_to(&self, reported: &Roster, pollers: &BTreeSet<MountId>) -> Roster {
        let mut roster = reported.clone();
        if self.stopping.is_empty() {
            return roster;
        }

        let awaited = self.awaited(reported, pollers);
        for (&id, &addr) in &self.stopping {
            // A voter that was already stopping when this leader was elected has never reported to it.
            let unreported = || Voter {
                release: None,
                ..Voter::new(addr.to_string(), addr, Role::OnlyVotes)
            };
            let voter = roster.voters.entry(id).or_insert_with(unreported);
            let text = if id == roster.leader && self.is_leader_active {
                "it is stopping, and waits for its service and hooks to end".to_owned()
            } else {
                awaited.clone()
            };
            voter.self_check_pending = false;
            voter.stopping = Some(text);
        }
        roster
    }

    fn awaited(&self, roster: &Roster, pollers: &BTreeSet<MountId>) -> String {
        let is_awaited = |id: &&MountId| roster.voters.contains_key(id) || !pollers.contains(id);
        let awaited = || self.staying.iter().filter(is_awaited);
        let name = |id: &MountId| match roster.voters.get(id) {
            Some(voter) => Some(format!("voter {}", roster.name_of(voter))),
            None => Some(format!("client {}", Rid::new(*id)?)),
        };

        let names: Vec<String> = awaited().take(NAMES_MAX).filter_map(name).collect();
        let more = match awaited().count().saturating_sub(NAMES_MAX) {
            _ if names.is_empty() => return "it is stopping, and waits for no other node".to_owned(),
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!(
            "it is stopping, and waits for {}{more} to leave, because the last quorum leaves last. Stop those \
             nodes too, or start another voter",
            names.join(", ")
        )
    }
}
