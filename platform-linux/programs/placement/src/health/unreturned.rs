//! Remembers the hosts that this voter has fenced, until they return. A fenced host has no record on the volume, so
//! a cluster that still has a standby would otherwise seem complete.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ostrakon_core::{Duration, Instant, Rid};
use ostrakon_fence::How;
use ostrakon_host::{HostEvent, Notice};

use crate::VoterMount;
use crate::roster::Roster;

/// After this time, a host counts as removed from the cluster.
const MEMORY_TIME: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub(super) struct UnreturnedHosts {
    /// The voters that were fenced since the last turn.
    new: Vec<Rid>,
    /// The voter that was fenced at each address, and when.
    fenced: BTreeMap<SocketAddr, (Rid, Instant)>,
}

impl UnreturnedHosts {
    pub(super) fn handle_event(&mut self, event: &HostEvent) {
        // The other kinds of evidence concern a process of this host.
        if let HostEvent::Notice(Notice::Fence(report)) = event
            && matches!(report.how, Some(How::Agent(_) | How::Barred | How::Operator))
        {
            self.new.push(report.victim.rid);
        }
    }

    /// Returns the addresses of the hosts.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &VoterMount,
        roster: Option<&Roster>,
    ) -> BTreeSet<SocketAddr> {
        for rid in self.new.drain(..) {
            if let Some(victim) = mount.predecessor(rid) {
                self.fenced.insert(victim.addr, (rid, now));
            }
        }
        self.forget_returned(now, roster);
        self.fenced.keys().copied().collect()
    }

    fn forget_returned(&mut self, now: Instant, roster: Option<&Roster>) {
        self.fenced.retain(|&addr, &mut (victim, at)| {
            // The roster may still be the victim's own.
            let mut voters = roster.into_iter().flat_map(|roster| &roster.voters);
            let has_returned = voters.any(|(&id, voter)| voter.addr == addr && id != victim.value());
            !has_returned && now.since(at) < MEMORY_TIME
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::{Role, Voter};

    #[test]
    fn fenced_host_is_listed_until_it_returns_or_a_day_has_passed() {
        let addr: SocketAddr = ([10, 0, 0, 1], 340).into();
        let (victim, restarted) = (7, 8);
        let almost_a_day = Duration(MEMORY_TIME.0 - 1);
        for (id, time, is_listed) in [
            (victim, almost_a_day, true),
            (victim, MEMORY_TIME, false),
            (restarted, Duration::ZERO, false),
        ] {
            let mut hosts = UnreturnedHosts::default();
            hosts.fenced.insert(addr, (Rid::new(victim).unwrap(), Instant(0)));
            let mut roster = Roster::default();
            roster
                .voters
                .insert(id, Voter::new("a".to_owned(), addr, Role::Service));

            hosts.forget_returned(Instant(0) + time, Some(&roster));
            assert_eq!(hosts.fenced.contains_key(&addr), is_listed, "{id} {time:?}");
        }
    }
}
