//! Makes a leader without a service hand over if it cannot do the cluster's job, and another voter can.
//!
//! Core handles a lost network and a store that does not fit, and `Member` a service that fails.
//!
//! | the leader | hands over to | after |
//! |---|---|--:|
//! | runs no service | a host with the service, unless any host has mounted its data by hand | 1 s |
//! | has a failed etcd gateway | a healthy standby with a gateway | 15 s |
//! | cannot read the store's first blocks | a healthy standby | 15 s |

use ostrakon_core::{Duration, Instant};
use ostrakon_host::Part;

use crate::roster::{ARRIVAL_TIME, Roster};
use crate::{Bulletin, ClusterView, HostView, MountId, Obstacle};

/// Long enough for a crashed or frozen gateway to be restarted.
const REPAIR_TIME: Duration = Duration::from_secs(15);

/// The pause between attempts doubles, because the successor may fail too.
const PAUSE_MIN: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_secs(64);

/// The pause after the third attempt. A fault that has followed the leadership this often is on all hosts.
const PAUSE_FUTILE: Duration = Duration::from_secs(16);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Successor {
    /// The hosts with the service choose among themselves, as in a failover.
    ServiceHost,
    Voter(MountId),
}

impl Successor {
    /// Who should lead in place of the roster's leader, which has no service.
    pub(super) fn find(quorum: usize, roster: &Roster, bulletin: &Bulletin) -> Option<Self> {
        let view: ClusterView<'_> = ClusterView::new(quorum, Some(roster), None);
        let leader = roster.leading()?;
        if view
            .cluster_blocker()
            .is_some_and(|blocker| blocker.blocks_move())
        {
            return None;
        } else if !bulletin.hosts.is_empty() && leader.application.is_none() {
            return service_host_can_lead(&view, bulletin).then_some(Self::ServiceHost);
        }

        let has_failed = |part: Part| -> bool { leader.impaired.contains_key(&part) };
        let is_better = |host: &HostView<'_>| -> bool {
            (has_failed(Part::Store) && !leader.is_application_down)
                || (has_failed(Part::Gateway) && host.voter.is_some_and(|voter| voter.gateway.is_some()))
        };
        let mut better = view.standbys().filter(is_better);
        let fit: HostView<'_> = better.find(|&host| {
            !view
                .host_blocker(host)
                .is_some_and(|blocker| blocker.blocks_move())
        })?;
        Some(Self::Voter(fit.id))
    }
}

/// A host that may not run the service now counts too: `cleanup`, `standby` and `maintenance` need a
/// leader with the service.
fn service_host_can_lead(view: &ClusterView<'_>, bulletin: &Bulletin) -> bool {
    // A new leader would start the service before it learns of maintenance or of a manual mount.
    bulletin.mounted_by_hand().is_none()
        && (bulletin.hosts.values()).all(|host| host.directives == bulletin.directives)
        && (bulletin.hosts.iter())
            .any(|(&id, host)| !matches!(host.obstacle, Some(Obstacle::NoLink(_))) && !is_unfit(view, id))
}

/// Whether this host cannot vote, or has a faulty port or store.
fn is_unfit(view: &ClusterView<'_>, id: MountId) -> bool {
    view.hosts.iter().filter(|host| host.id == id).any(|host| {
        !host.can_vote()
            || host
                .faults()
                .any(|(part, _)| matches!(part, Part::Port | Part::Store))
    })
}

/// Delays and spaces the attempts. It outlives a term.
#[derive(Debug, Default)]
pub(super) struct HandoverTimer {
    wanted_since: Option<Instant>,
    last_wanted_at: Instant,
    /// The time of the last attempt, and the pause after it.
    last: Option<(Instant, Duration)>,
}

impl HandoverTimer {
    /// Returns `successor` when an attempt is due.
    pub(super) fn poll(&mut self, now: Instant, successor: Option<Successor>) -> Option<Successor> {
        self.wanted_since = successor.map(|_| self.wanted_since.unwrap_or(now));
        // The backoff is forgotten once no handover was wanted for twice the longest pause.
        if now.since(self.last_wanted_at) >= PAUSE_MAX.times(2) {
            self.last = None;
        }
        // Without a successor, this returns early, and `last_wanted_at` keeps its value.
        self.last_wanted_at = successor.map(|_| now)?;

        let delay = match successor? {
            Successor::ServiceHost => ARRIVAL_TIME,
            Successor::Voter(_) if self.last.is_some_and(|(_, pause)| pause >= PAUSE_FUTILE) => return None,
            Successor::Voter(_) => REPAIR_TIME,
        };
        if now.since(self.wanted_since?) < delay || self.last.is_some_and(|(at, pause)| now < at + pause) {
            return None;
        }

        let pause = self.last.map_or(PAUSE_MIN, |(_, pause)| pause.times(2));
        self.last = Some((now, pause.min(PAUSE_MAX)));
        successor
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostReport;
    use crate::roster::{Role, Settings, Voter};

    /// Voter 0 leads.
    fn roster(role: Role, faults: [Option<Part>; 2]) -> Roster {
        let mut roster = Roster::default();
        for (id, role) in [(0, Role::Server), (1, role)] {
            let mut voter = Voter::new(format!("h{id}"), ([10, 0, 0, id as u8], 340).into(), role);
            voter
                .impaired
                .extend(faults[id].map(|part| (part, String::new())));
            voter.gateway = Some(Settings::new());
            roster.voters.insert(id as MountId, voter);
        }
        roster
    }

    #[test]
    fn hands_over_to_a_service_host_unless_that_is_unsafe_or_futile() {
        let hands_over = |fault: Option<Part>, change: fn(&mut HostReport)| -> bool {
            let mut bulletin = Bulletin::default();
            change(bulletin.hosts.entry(1).or_default());
            Successor::find(1, &roster(Role::Service, [None, fault]), &bulletin).is_some()
        };
        assert!(hands_over(None, |_| {}) && !hands_over(Some(Part::Store), |_| {}));
        assert!(hands_over(None, |it| it.obstacle = Some(Obstacle::Failures)));
        assert!(!hands_over(None, |it| it.mounted_by_hand = true));
        assert!(!hands_over(None, |it| it.directives.maintenance = true));
        assert!(!hands_over(None, |it| it.obstacle = Some(Obstacle::NoLink(String::new()))));
        assert!(!hands_over(Some(Part::Disk), |_| {}) && !hands_over(Some(Part::Port), |_| {}));
    }

    #[test]
    fn gateway_or_store_failure_causes_handover_only_to_healthier_standby() {
        for (faults, expected) in [
            ([Some(Part::Gateway), None], Some(Successor::Voter(1))),
            ([Some(Part::Store), None], Some(Successor::Voter(1))),
            ([Some(Part::Gateway); 2], None),
            ([Some(Part::Room), None], None),
        ] {
            let roster = roster(Role::Server, faults);
            assert_eq!(Successor::find(1, &roster, &Bulletin::default()), expected);
        }
    }

    #[test]
    fn stops_handing_over_if_fault_recurs_on_each_leader() {
        let mut timer = HandoverTimer::default();
        let attempt = |second: u64| -> Option<Successor> {
            timer.poll(
                Instant(0) + Duration::from_secs(second),
                Some(Successor::Voter(1)),
            )
        };
        assert_eq!((0..1000).filter_map(attempt).count(), 3);
    }

    #[test]
    fn handover_attempts_back_off() {
        let mut timer = HandoverTimer::default();
        let is_due = |&second: &u64| -> bool {
            let now = Instant(0) + Duration::from_secs(second);
            timer.poll(now, Some(Successor::ServiceHost)).is_some()
        };
        assert_eq!(
            (0..200).filter(is_due).collect::<Vec<_>>(),
            [1, 5, 13, 29, 61, 125, 189]
        );
    }
}
