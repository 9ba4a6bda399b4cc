//! Schedules a follower's periodic self-check: could it take over from the current leader? The health
//! monitor drives it, and publishes the result. The checks block, so they run in background threads.
//!
//! The result never bars a host from an election, because it may be wrong or out of date.
//!
//! Every voter but the leader reads its disk every 5 s, and rewrites a free block every 10 s. It reports `disk` if
//! either fails or hangs, or if reads take over a second. A vote is a disk write, so that host no longer counts
//! towards the quorum.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use ostrakon_core::{Duration, Instant, LogEntry};
use ostrakon_fence::{Confidence, QuerySchedule};
use ostrakon_host::Orders;
use ostrakon_linux_shim::untrusted::shorten;

use super::MountId;
use super::background::Background;

/// A host check that takes longer is assumed to hang on a disk or a filesystem.
const HANGS_AFTER: Duration = Duration::from_secs(30);

const RISKS_UNKNOWN: &str = "a filesystem or a system tool does not respond, so this host's settings cannot \
    be checked. Look for a hung mount in `dmesg`";

/// A reason is cut to this many characters for other hosts. The host's own log has all of it.
const REASON_CHARS_MAX: usize = 240;

pub(super) fn truncate_reason(why: &str) -> String {
    shorten(why, REASON_CHARS_MAX)
}

/// Why this host could not take over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reason {
    pub text: String,
    /// Identifies the finding in every check, even if its text has a figure that changes.
    pub key: String,
    pub effect: Effect,
    /// A query of a fence device has failed in this check, perhaps only because another host was logged in.
    pub needs_confirmation: bool,
}

/// What a finding of the self-check prevents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The host cannot write to the volume.
    BlocksVote,
    BlocksTakeover,
    /// The voter keeps running, but would refuse to start again.
    BlocksStart,
    /// A fence agent fails, but another agent or a lease would replace it.
    WeakensFence,
    /// Nothing, because the operator has accepted the hazard of this name.
    Accepted(String),
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self {
            key: text.clone(),
            text,
            effect: Effect::BlocksTakeover,
            needs_confirmation: false,
        }
    }
}

/// The texts of the reasons, except those that only weaken the fence.
fn blocker_texts(reasons: &[Reason]) -> Vec<String> {
    let blockers = reasons
        .iter()
        .filter(|reason| reason.effect != Effect::WeakensFence);
    blockers.map(|reason| reason.text.clone()).collect()
}

/// What a self-check covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckScope {
    /// A test write to the volume, for a host that only votes.
    Vote,
    /// The test write, and this host's files, users and disks.
    Host,
    /// Also whether the leader can be fenced. Runs less often, as each agent logs in to its device.
    HostAndFence,
    /// Whether this follower can be fenced. Only a leader checks that.
    StandbyFence(LogEntry),
    /// The settings that put data at risk. A leader checks these too.
    Risks,
    /// Those that only a system tool can tell.
    ToolRisks,
    /// Those on the data disks. Only a standby reads them, because a read would disturb a clean stop.
    DiskRisks,
    /// What would keep the running service from stopping cleanly.
    Stop,
}

impl CheckScope {
    /// `None` for a check that queries a fence device, and so follows a [`QuerySchedule`].
    const fn interval(self, has_findings: bool) -> Option<Duration> {
        Some(Duration::from_secs(match self {
            Self::Stop => 2,
            Self::Vote | Self::Host => 10,
            Self::HostAndFence | Self::StandbyFence(_) => return None,
            Self::Risks => 20,
            Self::ToolRisks | Self::DiskRisks if has_findings => 30,
            Self::ToolRisks | Self::DiskRisks => 300,
        }))
    }
}

/// Returns the reasons why this host could not take over. It may block.
#[derive(Clone)]
pub struct SelfCheckFn(pub Arc<dyn Fn(CheckScope) -> Vec<Reason> + Send + Sync + RefUnwindSafe>);

impl fmt::Debug for SelfCheckFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Examination")
    }
}

/// A repeating check of one scope.
#[derive(Debug)]
struct PeriodicCheck {
    scope: CheckScope,
    /// Returns the leader and the scope with the findings, so that an outdated result can be discarded.
    running: Background<((MountId, CheckScope), Vec<Reason>)>,
    /// When the last check began. `None` if the next one is due at once.
    began: Option<Instant>,
    queries: QuerySchedule,
    /// The last result, which is empty if the check passed.
    found: Option<Vec<Reason>>,
}

impl PeriodicCheck {
    fn new(scope: CheckScope, orders: &Orders) -> Self {
        Self {
            scope,
            running: Background::new(orders.clone()),
            began: None,
            queries: QuerySchedule::default(),
            found: None,
        }
    }

    /// Collects a result, and starts the next check if due. Returns whether an earlier result has changed.
    fn poll(&mut self, now: Instant, leader: MountId, check: &SelfCheckFn) -> bool {
        if self.began.is_none() {
            self.queries = QuerySchedule::default();
        }
        let result = self.running.take().filter(|(of, _)| *of == (leader, self.scope));
        let result = result.and_then(|(_, found)| self.confirmed(now, found));
        let before = result.and_then(|found| self.found.replace(found));

        if !self.running.is_busy() && self.is_due(now) {
            let scope = self.scope;
            let run_check = Arc::clone(&check.0);
            self.running.begin(move || ((leader, scope), run_check(scope)));
            self.began = Some(now);
        }
        before.is_some() && before != self.found
    }

    /// The result to report. `None` keeps the earlier one, while a failed query is being repeated.
    fn confirmed(&mut self, now: Instant, found: Vec<Reason>) -> Option<Vec<Reason>> {
        let has_failed = found.iter().any(|reason| reason.needs_confirmation);
        if self.queries.record(now, has_failed) == Confidence::Certain {
            return Some(found);
        }

        // The failure is not confirmed yet. If it could not block a takeover anyway, and there is no result
        // so far, report a pass now, so that the self-check does not stay pending.
        let blocks_nothing = found.iter().all(|reason| reason.effect == Effect::WeakensFence);
        (self.found.is_none() && blocks_nothing).then(Vec::new)
    }

    fn is_due(&mut self, now: Instant) -> bool {
        let Some(began) = self.began else { return true };
        let has_findings = self.found.as_ref().is_some_and(|findings| !findings.is_empty());
        match self.scope.interval(has_findings) {
            Some(interval) => now.since(began) >= interval,
            // Only a follower of a leader polls this check.
            None => self.queries.is_due(now, true),
        }
    }
}

#[derive(Debug)]
pub(super) struct SelfCheck {
    check: SelfCheckFn,
    /// The leader to which the results of `host` and `fence` apply.
    leader: Option<MountId>,
    /// Has the scope `Host` on a standby, and `Vote` on any other follower.
    host: PeriodicCheck,
    fence: PeriodicCheck,
    stop: PeriodicCheck,
    risks: [PeriodicCheck; 3],
    reported_risks: Vec<Reason>,
    /// The last time at which no host check was in progress.
    idle_at: Instant,
}

impl SelfCheck {
    pub(super) fn new(check: SelfCheckFn, orders: &Orders) -> Self {
        let periodic = |scope| PeriodicCheck::new(scope, orders);
        Self {
            check,
            leader: None,
            host: periodic(CheckScope::Host),
            fence: periodic(CheckScope::HostAndFence),
            stop: periodic(CheckScope::Stop),
            risks: [CheckScope::Risks, CheckScope::ToolRisks, CheckScope::DiskRisks].map(periodic),
            reported_risks: Vec::new(),
            idle_at: Instant(0),
        }
    }

    /// Whether the last check found a fault unrelated to fencing.
    pub(super) fn has_own_fault(&self) -> bool {
        self.host.found.as_ref().is_some_and(|found| !found.is_empty())
    }

    /// The first fault unrelated to fencing.
    pub(super) fn own_fault(&self) -> Option<&Reason> {
        self.host
            .found
            .as_ref()?
            .iter()
            .find(|reason| reason.effect != Effect::WeakensFence)
    }

    /// Why the last test write failed, if it did. `None` while there is no result.
    pub(super) fn write_fault(&self) -> Option<Option<&Reason>> {
        Some(
            self.host
                .found
                .as_ref()?
                .iter()
                .find(|reason| reason.effect == Effect::BlocksVote),
        )
    }

    /// The findings that put data at risk, each time that they have changed.
    pub(super) fn poll_risks(&mut self, now: Instant, may_read_disks: bool) -> Option<Vec<Reason>> {
        let mut hangs = false;
        for periodic in &mut self.risks {
            if periodic.scope == CheckScope::DiskRisks && !may_read_disks {
                periodic.began = None;
                periodic.found = None;
                continue;
            }
            // They do not depend on the leader.
            periodic.poll(now, MountId::default(), &self.check);
            hangs |=
                periodic.running.is_busy() && now.since(*periodic.began.get_or_insert(now)) >= HANGS_AFTER;
        }

        let mut risks: Vec<Reason> = self
            .risks
            .iter()
            .flat_map(|periodic| periodic.found.iter().flatten())
            .chain(
                (self.fence.found.iter().flatten())
                    .filter(|reason| self.leader.is_some() && reason.effect == Effect::WeakensFence),
            )
            .cloned()
            .chain(hangs.then(|| RISKS_UNKNOWN.to_owned().into()))
            .collect();
        // `status` shows only the first few.
        risks.sort_by_key(|risk| risk.effect != Effect::BlocksStart);

        if risks == self.reported_risks {
            return None;
        }
        self.reported_risks = risks;
        Some(self.reported_risks.clone())
    }

    /// Why the service or the hooks could not stop cleanly, while they are active on this host.
    pub(super) fn poll_stop(&mut self, now: Instant, is_active: bool) -> Option<String> {
        if !is_active {
            self.stop.began = None;
            self.stop.found = None;
            return None;
        }
        self.stop.poll(now, MountId::default(), &self.check);
        Some(truncate_reason(&self.stop.found.as_ref()?.first()?.text))
    }

    /// Makes the next `poll` discard all results and check again.
    pub(super) fn forget(&mut self) {
        self.leader = None;
    }

    /// The reasons why this host could not take over from `leader`. `None` while they are not known.
    /// Without `is_standby`, only the test write runs, and a success also gives `None`.
    pub(super) fn poll(&mut self, now: Instant, leader: MountId, is_standby: bool) -> Option<Vec<String>> {
        let scope = if is_standby {
            CheckScope::Host
        } else {
            CheckScope::Vote
        };
        if self.leader.replace(leader) != Some(leader) || self.host.scope != scope {
            self.idle_at = now;
            self.host.scope = scope;
            for periodic in [&mut self.host, &mut self.fence] {
                periodic.began = None;
                periodic.found = None;
            }
        }

        // The fence check includes the host check, so a change in that makes it due at once.
        let began = self.host.began;
        if self.host.poll(now, leader, &self.check) {
            self.fence.began = None;
        }
        if is_standby {
            self.fence.poll(now, leader, &self.check);
        }
        // A new start time means that the previous check has ended, even if the next one is running already.
        if !self.host.running.is_busy() || self.host.began != began {
            self.idle_at = now;
        }

        if now.since(self.idle_at) >= HANGS_AFTER {
            return Some(vec!["a disk or a filesystem does not respond".to_owned()]);
        }
        match &self.host.found {
            // A fault of the host decides at once. Otherwise the answer is unknown until the fence check has
            // a result, which never happens on a host that only votes.
            Some(found) if !found.is_empty() => Some(blocker_texts(found)),
            _ => self.fence.found.as_deref().map(blocker_texts),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use ostrakon_harness::wait::until;

    use super::*;

    fn finding(reasons: &Arc<Mutex<Vec<Reason>>>) -> SelfCheck {
        let reasons = Arc::clone(reasons);
        SelfCheck::new(
            SelfCheckFn(Arc::new(move |_| reasons.lock().unwrap().clone())),
            &Orders::default(),
        )
    }

    fn reasons_at(fitness: &mut SelfCheck, seconds: u64) -> usize {
        for _ in 0..20_000 {
            let found = fitness.poll(Instant(seconds * 1_000_000), 1, true);
            if !fitness.host.running.is_busy() && !fitness.fence.running.is_busy() {
                return found.unwrap().len();
            }
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        panic!("no result");
    }

    #[test]
    fn self_check_result_updates_and_resets_on_new_leader() {
        let reasons = Arc::default();
        let mut fitness = finding(&reasons);
        assert_eq!(reasons_at(&mut fitness, 0), 0);
        reasons.lock().unwrap().push("no mount point".to_owned().into());
        assert_eq!([9, 10].map(|at| reasons_at(&mut fitness, at)), [0, 1]);
        reasons.lock().unwrap().clear();
        assert_eq!(reasons_at(&mut fitness, 20), 0);
        assert_eq!(fitness.poll(Instant(20_000_000), 2, true), None);
    }

    #[test]
    fn failed_query_of_the_leader_counts_only_once_it_is_confirmed() {
        let refused = |effect| Reason {
            text: "cannot log in".to_owned(),
            key: "login".to_owned(),
            effect,
            needs_confirmation: true,
        };
        let failures = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&failures);
        let queries = SelfCheckFn(Arc::new(move |scope| match scope {
            CheckScope::HostAndFence => shared.lock().unwrap().clone(),
            _ => Vec::new(),
        }));
        let mut check = SelfCheck::new(queries, &Orders::default());

        for (seconds, leader, failure, expected) in [
            (0, 1, Some(Effect::BlocksTakeover), None),
            (5, 1, None, Some(0)),
            (65, 1, Some(Effect::BlocksTakeover), Some(0)),
            (70, 1, Some(Effect::BlocksTakeover), Some(0)),
            (85, 1, Some(Effect::BlocksTakeover), Some(1)),
            (145, 1, None, Some(0)),
            (146, 2, Some(Effect::WeakensFence), Some(0)),
        ] {
            *failures.lock().unwrap() = failure.map(refused).into_iter().collect();
            let mut found = None;
            until("the result", || {
                found = check.poll(Instant(seconds * 1_000_000), leader, true);
                !check.host.running.is_busy() && !check.fence.running.is_busy()
            });
            assert_eq!(found.map(|reasons| reasons.len()), expected, "{seconds}");
        }
    }

    #[test]
    fn stop_obstacle_appears_and_clears_while_service_is_active() {
        let reasons = Arc::default();
        let mut check = finding(&reasons);
        let mut is_found_at = |seconds: u64, is_active| {
            let now = Instant(seconds * 1_000_000);
            until("the result", || {
                check.poll_stop(now, is_active);
                !check.stop.running.is_busy()
            });
            check.poll_stop(now, is_active).is_some()
        };
        assert!(!is_found_at(0, true));
        reasons.lock().unwrap().push("a path is down".to_owned().into());
        assert!(is_found_at(2, true) && !is_found_at(2, false) && is_found_at(2, true));
        reasons.lock().unwrap().clear();
        assert!(!is_found_at(4, true));
    }

    #[test]
    fn hung_self_check_marks_host_unfit() {
        let reasons = Arc::default();
        let mut fitness = finding(&reasons);
        let _hangs = reasons.lock().unwrap();
        assert_eq!(fitness.poll(Instant(1), 1, true), None);
        assert!(fitness.poll(Instant(1) + HANGS_AFTER, 1, true).unwrap()[0].contains("does not respond"));
    }

    #[test]
    fn hung_risk_check_is_reported_until_it_finishes() {
        let reasons: Arc<Mutex<Vec<Reason>>> = Arc::default();
        let mut check = finding(&reasons);
        let hang: std::sync::MutexGuard<'_, Vec<Reason>> = reasons.lock().unwrap();
        let later = Instant(1) + HANGS_AFTER;
        assert_eq!(check.poll_risks(Instant(1), true), None);
        assert_eq!(
            check.poll_risks(later, true).unwrap(),
            [RISKS_UNKNOWN.to_owned().into()]
        );
        drop(hang);
        until("its end", || check.poll_risks(later, true) == Some(Vec::new()));
    }

    #[test]
    fn risk_that_blocks_the_next_start_comes_first() {
        let hazard = Reason {
            effect: Effect::BlocksStart,
            ..Reason::from("hazard".to_owned())
        };
        let mut check = finding(&Arc::new(Mutex::new(vec!["other".to_owned().into(), hazard])));

        until("the results", || {
            check.poll_risks(Instant(0), false);
            check.reported_risks.len() == 4
        });
        let texts: Vec<_> = check.reported_risks.iter().map(|risk| &risk.text).collect();
        assert_eq!(texts, ["hazard", "hazard", "other", "other"]);
    }

    #[test]
    fn only_standby_checks_data_disks_and_resolved_warnings_clear() {
        let reasons: Arc<Mutex<Vec<Reason>>> = Arc::new(Mutex::new(vec!["risk".to_owned().into()]));
        let mut check = finding(&reasons);
        let mut count_at = |seconds: u64, is_standby: bool| -> usize {
            until("the results", || {
                check.poll_risks(Instant(seconds * 1_000_000), is_standby);
                !check.risks.iter().any(|it| it.running.is_busy())
            });
            check.reported_risks.len()
        };
        assert_eq!([false, true, false, true].map(|it| count_at(0, it)), [2, 3, 2, 3]);
        reasons.lock().unwrap().clear();
        assert_eq!(count_at(30, true), 0);
    }
}
