//! Judges this host's network by what the other voters have reported, which it remembers once they are unreachable.

use ostrakon_host::Part;

use crate::network::NetworkState;
use crate::roster::{Role, Roster};

#[derive(Debug, Default)]
pub(super) struct NetworkView {
    /// Whether no other voter could run the service, as of the last contact with any.
    pub(super) others_only_vote: bool,
    /// Whether all voters had lost the route. The ping target itself is then down, so the loss is ignored.
    is_route_ignored: bool,
}

impl NetworkView {
    pub(super) fn update(&mut self, network: &NetworkState, roster: Option<&Roster>) {
        self.is_route_ignored &= network.lost.contains_key(&Part::Route);
        let Some(roster) = roster.filter(|roster| roster.voters.len() > 1) else {
            return;
        };

        if network.lost.contains_key(&Part::Route) {
            self.is_route_ignored = roster
                .voters
                .values()
                .all(|voter| voter.impaired.contains_key(&Part::Route));
        }
        if !network.is_unstable && !network.is_route_unstable {
            self.others_only_vote = roster.others().all(|(_, voter)| voter.role != Role::Service);
        }
    }

    /// Whether no part of the network is down now.
    pub(super) fn is_up(&self, network: &NetworkState) -> bool {
        network
            .lost
            .keys()
            .all(|&part| part == Part::Route && self.is_route_ignored)
    }

    /// Whether none has been down recently either.
    pub(super) const fn is_stable(&self, network: &NetworkState) -> bool {
        !network.is_unstable && (!network.is_route_unstable || self.is_route_ignored)
    }
}
