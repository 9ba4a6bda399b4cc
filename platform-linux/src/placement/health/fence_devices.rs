//! Checks that each host can be fenced, from the hosts that would fence it.
//!
//! A host may be unable to reach its own fence device, for example a BMC that shares its network port. So
//! the leader queries each standby's device here, and each standby queries the leader's in its self-check.

use std::collections::BTreeMap;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::Rid;
use ostrakon_core::platform::event::Event;
use ostrakon_core::platform::time::{Duration, Instant};

use super::HealthMonitor;
use crate::fence::{fence_param, host_at};
use crate::host::{HostEvent, Notice, Orders};
use crate::placement::background::Background;
use crate::placement::roster::Role;
use crate::placement::self_check::truncate_reason;
use crate::placement::{CheckScope, ClusterView, HostView, Member, MountId, SelfCheckFn, VoterMount};

/// The pause between two queries of one device. Each logs in, and a device allows few connections.
const INTERVAL: Duration = Duration::from_secs(60);

/// A first failure may be a collision with another host's login, so the query is repeated after this time.
const RETRY_TIME: Duration = Duration::from_secs(4);

#[derive(Debug)]
enum Outcome {
    Good,
    FailedOnce,
    Failing(String),
}

#[derive(Debug)]
struct Standby {
    entry: LogEntry,
    due: Instant,
    outcome: Outcome,
}

#[derive(Debug)]
pub(super) struct FenceDevices {
    check: SelfCheckFn,
    /// One query at a time, with the problem that it finds.
    query: Background<(MountId, Option<String>)>,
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
    fn follow(&mut self, now: Instant, view: &ClusterView<'_>, own: MountId) {
        let Some(leader) = view.leader() else { return };
        if leader.id != own {
            // A leader without fence agents publishes no plug, and queries no fence device.
            let has_service =
                |host: HostView<'_>| host.voter.is_some_and(|voter| voter.role == Role::Service);
            self.lacks_peer = leader.voter.is_none_or(|voter| voter.plug.is_none())
                && view.standbys().any(|host| host.id == own && has_service(host));
            return;
        }
        // A standby without fence agents publishes no plug, and queries no fence device.
        self.lacks_peer = view
            .standbys()
            .all(|host| host.voter.is_none_or(|voter| voter.plug.is_none()));
        self.standbys
            .retain(|&id, _| view.standbys().any(|host| host.id == id));
        for entry in view.standbys().filter_map(entry_of) {
            self.standbys.entry(entry.ballot.rid.value()).or_insert(Standby {
                entry,
                due: now,
                outcome: Outcome::Good,
            });
        }
    }

    /// Collects a result, and starts the query that is most overdue.
    fn poll(&mut self, now: Instant) {
        if let Some((id, problem)) = self.query.take()
            && let Some(standby) = self.standbys.get_mut(&id)
        {
            standby.outcome = match (problem, &standby.outcome) {
                (None, _) => Outcome::Good,
                (Some(_), Outcome::Good) => Outcome::FailedOnce,
                (Some(why), _) => Outcome::Failing(why),
            };
            let is_in_doubt = matches!(standby.outcome, Outcome::FailedOnce);
            standby.due = now + if is_in_doubt { RETRY_TIME } else { INTERVAL };
        }
        let next = self.standbys.iter().min_by_key(|(_, standby)| standby.due);
        if let Some((&id, standby)) = next
            && standby.due <= now
            && !self.query.is_busy()
        {
            let check = self.check.clone();
            let scope = CheckScope::StandbyFence(standby.entry);
            self.query
                .begin(move || (id, check.0(scope).into_iter().next().map(|reason| reason.text)));
        }
    }

    pub(super) fn risks(&self) -> impl Iterator<Item = String> {
        let failures = self
            .standbys
            .values()
            .filter_map(|standby| match &standby.outcome {
                Outcome::Failing(why) => Some(format!(
                    "fencing the standby at {} may fail once it leads: {}",
                    standby.entry.addr,
                    truncate_reason(why)
                )),
                Outcome::Good | Outcome::FailedOnce => None,
            });
        let unknown = match &self.own_failure {
            Some(why) if self.lacks_peer => Some(format!(
                "whether this host can be fenced is unknown, because no other host queries its fence device, \
                 and its own query fails: {}. Run `ostrakon check` on another host",
                truncate_reason(why)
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
        if self.has_response {
            let snapshot = member.and_then(|member| member.snapshot.as_ref());
            let view = ClusterView::new(0, self.roster.as_ref(), self.roster.as_ref().and(snapshot));
            self.fence_devices.follow(now, &view, mount.rid().value());
        }
        self.fence_devices.poll(now);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use ostrakon_harness::wait::until;

    use super::*;
    use crate::placement::roster::{Roster, Voter};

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
    fn leader_queries_each_standby_once_a_minute_and_confirms_a_failure() {
        static QUERIES: AtomicUsize = AtomicUsize::new(0);
        static FAILS: AtomicBool = AtomicBool::new(false);
        let check = SelfCheckFn(Arc::new(|_| {
            QUERIES.fetch_add(1, Relaxed);
            let failure = FAILS.load(Relaxed).then(|| "wrong password".to_owned().into());
            failure.into_iter().collect()
        }));
        let mut devices = FenceDevices::new(check, &Orders::default());
        devices.follow(Instant(0), &ClusterView::new(1, Some(&roster(3)), None), 1);
        for (seconds, fails, queries, risks) in [
            (0, false, 2, 0),
            (59, true, 2, 0),
            (60, true, 4, 0),
            (64, true, 6, 2),
            (123, false, 6, 2),
            (124, false, 8, 0),
        ] {
            FAILS.store(fails, Relaxed);
            until("the queries", || {
                devices.poll(Instant(seconds * 1_000_000));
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
            devices.follow(Instant(0), &ClusterView::new(1, Some(&roster), None), own);
            assert_eq!(
                devices.risks().any(|risk| risk.contains("is unknown")),
                is_unknown
            );
        }
    }
}
