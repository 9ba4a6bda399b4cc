//! Checks that each host can be fenced, from the hosts that would fence it.
//!
//! A host may be unable to reach its own fence device, for example a BMC that shares its network port. So
//! the leader queries each follower's device here, and each follower queries the leader's in its self-check.
//! That includes a voter without the service, because it too can be elected.
//!
//! A host's *plug* is its `fence-param`, the name by which fence agents address it.

use std::collections::BTreeMap;

use ostrakon_core::{Event, Instant, LogEntry, Rid};
use ostrakon_fence::{Confidence, QuerySchedule, fence_param, host_at};
use ostrakon_host::{HostEvent, Notice, Orders};

use super::HealthMonitor;
use crate::background::Background;
use crate::roster::Role;
use crate::self_check::truncate_reason;
use crate::{CheckScope, ClusterView, HostView, Member, MountId, Reason, SelfCheckFn, VoterMount};

#[derive(Debug)]
struct Standby {
    entry: LogEntry,
    schedule: QuerySchedule,
    failure: Option<String>,
}

#[derive(Debug)]
pub(super) struct FenceDevices {
    check: SelfCheckFn,
    /// One query at a time, with the problems that it finds.
    query: Background<(MountId, Vec<Reason>)>,
    last_queried: MountId,
    /// Empty unless this host leads.
    standbys: BTreeMap<MountId, Standby>,
    /// Why this host's query of its own device fails.
    own_failure: Option<String>,
    /// No other host queries this host's device.
    lacks_peer: bool,
}

/// What the agents need to know about a standby. `None` if its release does not publish its `fence-param`.
fn entry_of(host: HostView<'_>) -> Option<LogEntry> {
    let voter = host.voter?;
    let plug = voter
        .plug
        .as_ref()
        .or(host.profile.map(|profile| &profile.plug))?;
    let mut entry = host_at(voter.addr, fence_param(plug).ok()?);
    entry.ballot.rid = Rid::new(host.id)?;
    Some(entry)
}

impl FenceDevices {
    pub(super) fn new(check: SelfCheckFn, orders: &Orders) -> Self {
        Self {
            check,
            query: Background::new(orders.clone()),
            last_queried: MountId::default(),
            standbys: BTreeMap::new(),
            own_failure: None,
            lacks_peer: false,
        }
    }

    pub(super) fn handle_event(&mut self, event: &HostEvent) {
        match event {
            // Each mount has its own self-test.
            HostEvent::Mount(Event::Started) => self.own_failure = None,
            HostEvent::Mount(Event::StoppedServing { .. }) => self.standbys.clear(),
            HostEvent::Notice(Notice::FenceSelfTest(failure)) => self.own_failure.clone_from(failure),
            _ => {}
        }
    }

    /// Follows the cluster's hosts, as the voter `own` sees them.
    fn follow(&mut self, view: &ClusterView<'_>, own: MountId) {
        let Some(leader) = view.leader() else { return };
        if leader.id != own {
            // Just after this voter's stop as the leader, an old roster may have filled these again.
            self.standbys.clear();

            // A leader without fence agents publishes no plug, and queries no fence device.
            let has_service =
                |host: HostView<'_>| host.voter.is_some_and(|voter| voter.role == Role::Service);
            self.lacks_peer = leader.voter.is_none_or(|voter| voter.plug.is_none())
                && view.standbys().any(|host| host.id == own && has_service(host));
            return;
        }

        // A follower without fence agents publishes no plug, and queries no fence device.
        self.lacks_peer = view
            .possible_leaders()
            .all(|host| host.voter.is_none_or(|voter| voter.plug.is_none()));

        self.standbys
            .retain(|&id, _| view.possible_leaders().any(|host| host.id == id));
        for entry in view.possible_leaders().filter_map(entry_of) {
            self.standbys.entry(entry.ballot.rid.value()).or_insert(Standby {
                entry,
                schedule: QuerySchedule::default(),
                failure: None,
            });
        }
    }

    /// Collects a result, and starts the next query that is due.
    fn poll(&mut self, now: Instant, has_leader: bool) {
        if let Some((id, problems)) = self.query.take() {
            self.last_queried = id;
            let has_failed = problems.iter().any(|reason| reason.needs_confirmation);
            if let Some(standby) = self.standbys.get_mut(&id)
                && standby.schedule.record(now, has_failed) == Confidence::Certain
            {
                standby.failure = problems.into_iter().next().map(|reason| reason.text);
            }
        }

        // The followers take turns, so that devices that time out cannot starve the others. The key puts the
        // IDs above the last queried one first, and then wraps around.
        let next = (self.standbys.iter_mut())
            .filter_map(|(&id, standby)| {
                standby
                    .schedule
                    .is_due(now, has_leader)
                    .then_some((id, standby.entry))
            })
            .min_by_key(|&(id, _)| (id <= self.last_queried, id));
        if let Some((id, entry)) = next
            && !self.query.is_busy()
        {
            let check = self.check.clone();
            self.query
                .begin(move || (id, check.0(CheckScope::StandbyFence(entry))));
        }
    }

    pub(super) fn risks(&self) -> impl Iterator<Item = Reason> {
        // An agent's output may differ in each query, so it does not identify a risk.
        let risk = |key: String, text: String| Reason { key, ..text.into() };

        let failures = self.standbys.values().filter_map(move |standby| {
            let addr = standby.entry.addr;
            let why = truncate_reason(standby.failure.as_ref()?);
            Some(risk(
                format!("fence of {addr}"),
                format!("fencing the standby at {addr} may fail once it leads: {why}"),
            ))
        });
        let unknown = match &self.own_failure {
            Some(why) if self.lacks_peer => Some(risk(
                "own fence".to_owned(),
                format!(
                    "whether this host can be fenced is unknown, because no other host queries its fence \
                     device, and its own query fails: {}. Run `ostrakon check` on another host",
                    truncate_reason(why)
                ),
            )),
            _ => None,
        };
        failures.chain(unknown)
    }
}

impl HealthMonitor {
    pub(super) fn poll_fence_devices(&mut self, now: Instant, mount: &VoterMount, member: Option<&Member>) {
        if self.own.plug.is_none() || mount.is_unmounting() {
            return;
        }

        if self.link.has_response {
            let snapshot = member.and_then(|member| member.snapshot.as_ref());
            let view = ClusterView::new(
                0,
                self.link.roster.as_ref(),
                self.link.roster.as_ref().and(snapshot),
            );
            self.fence_devices.follow(&view, mount.rid().value());
        }
        self.fence_devices.poll(now, mount.connected_to().is_some());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use ostrakon_harness::wait::until;

    use super::*;
    use crate::roster::{Roster, Voter};

    /// Host 1 leads.
    fn roster(hosts: u8) -> Roster {
        let voter = |id: u8| Voter {
            plug: Some(String::new()),
            ..Voter::new(id.to_string(), ([10, 0, 0, id], 340).into(), Role::Service)
        };
        Roster {
            leader: 1,
            voters: (1..=hosts).map(|id| (id.into(), voter(id))).collect(),
            ..Roster::default()
        }
    }

    #[test]
    fn leader_queries_each_follower_once_a_minute_and_confirms_a_failure() {
        static QUERIES: AtomicUsize = AtomicUsize::new(0);
        static FAILS: AtomicBool = AtomicBool::new(false);
        let check = SelfCheckFn(Arc::new(|_| {
            QUERIES.fetch_add(1, Relaxed);
            let failure = FAILS.load(Relaxed).then(|| Reason {
                needs_confirmation: true,
                .."wrong password".to_owned().into()
            });
            failure.into_iter().collect()
        }));
        let mut devices = FenceDevices::new(check, &Orders::default());
        let mut roster = roster(3);
        roster.voters.get_mut(&3).unwrap().role = Role::Server;
        devices.follow(&ClusterView::new(1, Some(&roster), None), 1);

        devices.poll(Instant(0), false);
        assert!(!devices.query.is_busy(), "no query without a leader");

        for (seconds, fails, queries, risks) in [
            (0, false, 2, 0),
            (44, true, 2, 0),
            (60, true, 4, 0),
            (65, true, 6, 0),
            (80, true, 8, 2),
            (124, false, 8, 2),
            (140, false, 10, 0),
        ] {
            FAILS.store(fails, Relaxed);
            until("the queries", || {
                devices.poll(Instant(seconds * 1_000_000), true);
                !devices.query.is_busy()
            });
            assert_eq!(
                (QUERIES.load(Relaxed), devices.risks().count()),
                (queries, risks),
                "{seconds}"
            );
        }
    }

    #[test]
    fn own_failure_means_unknown_only_without_a_peer() {
        let mut devices = FenceDevices::new(SelfCheckFn(Arc::new(|_| Vec::new())), &Orders::default());
        devices.handle_event(&HostEvent::Notice(Notice::FenceSelfTest(Some(
            "timeout".to_owned(),
        ))));
        let mut old_leader = roster(2);
        old_leader.voters.get_mut(&1).unwrap().plug = None;
        for (roster, own, is_unknown) in [
            (roster(1), 1, true),
            (roster(2), 1, false),
            (roster(2), 2, false),
            (old_leader, 2, true),
        ] {
            devices.follow(&ClusterView::new(1, Some(&roster), None), own);
            assert_eq!(
                devices.risks().any(|risk| risk.text.contains("is unknown")),
                is_unknown
            );
        }
    }
}
