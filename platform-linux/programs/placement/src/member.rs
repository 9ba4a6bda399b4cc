//! The placement logic on each host that may run the service. It extends the event loop.
//!
//! It reports this host's state to the leader, and polls the *bulletin*, the service status of all hosts.
//! From that it decides whether to run the service (the `ServicePolicy`), whether to resign in favour of
//! another host (the switchover target), and how soon to become a candidate.

use std::io;

use ostrakon_core::platform::earliest;
use ostrakon_core::{Duration, Eagerness, Event, Instant, Leadership, VolumeId};
use ostrakon_host::{HostEvent, Notice, Orders, ServicePolicy, Steering};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::untrusted::shorten;
use ostrakon_supervisor::service::{Service, StampOutcome};
use ostrakon_supervisor::{Condition, RunnerEvent, StopKind};

use super::bulletin::eagerness;
use super::chunks::MESSAGE_BYTES_MAX;
use super::clients::ConnectionTracker;
use super::exchange::Exchange;
use super::final_stamp::FinalStamp;
use super::local_monitor::LocalMonitor;
use super::network::{Loss, Network};
use super::profile::ProfileReporter;
use super::roster::Roster;
use super::snapshot::ExtendedMessage;
use super::stamps::{StampFile, Stamps};
use super::{
    Activity, Board, Bulletin, ClusterView, HostReport, Message, MountId, Obstacle, Profile, ServiceSnapshot,
    StateDir, VoterMount,
};

/// How often the bulletin is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// If no other host is left, one at its failure limit tries again this long after its last failure.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// A reason in a report is cut to this many characters.
const REASON_CHARS_MAX: usize = 120;

/// Where the operator wants a service, and how often it may fail.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The name of this host.
    pub node: String,
    /// A hash of the service file, if there is one.
    pub file_hash: Option<u64>,
    /// Names of hosts, the best first.
    pub preferred: Vec<String>,
    /// After this many failures, this host leaves the service to the others. `None` for no limit.
    pub failure_limit: Option<u32>,
    /// A host forgets its failures after this long without a failure or a start.
    pub failure_time: Duration,
}

/// One host's role in service placement. It survives remounts.
#[derive(Debug)]
pub struct Member {
    policy: Policy,
    service: Service,
    local_monitor: LocalMonitor,
    stamps: Stamps,
    stamp_file: StampFile,
    /// Whether the service runs here, and its last stamp was written.
    is_stamping: bool,
    final_stamp: FinalStamp,
    exchange: Exchange,
    /// `None` for a service without floating IPs.
    clients: Option<ConnectionTracker>,
    own: HostReport,
    pub(super) reporter: ProfileReporter,
    network: Network,
    /// Set by `ostrakon cleanup`, which repeats the self-check.
    pub(super) wants_recheck: bool,
    has_asked_to_move: bool,
    best_standby: Option<MountId>,
    /// The state of the program. Hooks run before and after it.
    program: Activity,
    /// Whether an OCF agent's `start` is in progress, which cannot be interrupted.
    agent_starts: bool,
    /// The last report sent to the current leader.
    posted: Option<(HostReport, Profile)>,
    pub(super) snapshot: Option<ServiceSnapshot>,
    /// The time of this host's last failure, or of a later start on any host.
    failed_at: Instant,
    retry: Retry,
}

/// Whether a host may exceed its failure limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Retry {
    /// Not before this time, and only if no other host is left.
    From(Instant),
    /// Until its next failure.
    Allowed,
}

impl Member {
    /// Starts monitoring this host. `orders` wakes its event loop, and `network` is the voter's monitor.
    /// `profile` has the settings for the other hosts to compare.
    pub fn new(
        policy: Policy,
        service: &Service,
        volume: VolumeId,
        orders: Orders,
        network: Network,
        profile: Profile,
    ) -> io::Result<Self> {
        let rank = policy.preferred.iter().position(|node| *node == policy.node);
        let state = StateDir::of(volume, &policy.node);
        let stamp_file = StampFile::load(state.clone(), orders.clone());

        Ok(Self {
            reporter: ProfileReporter::new(profile, state.clone(), orders.clone()),
            network,
            wants_recheck: false,
            has_asked_to_move: false,
            best_standby: None,
            service: service.clone(),
            stamps: Stamps::new(volume, &service.filesystems, stamp_file.saved.clone()),
            stamp_file,
            is_stamping: false,
            final_stamp: FinalStamp::default(),
            local_monitor: LocalMonitor::watch(state, service, orders)?,
            clients: ConnectionTracker::watch(&service.addresses)?,
            exchange: Exchange::new(POLL_INTERVAL),
            own: HostReport {
                node: policy.node.clone(),
                file_hash: policy.file_hash,
                // A host that is not in the list ranks after all that are.
                rank: rank.unwrap_or(policy.preferred.len()),
                ..HostReport::default()
            },
            program: Activity::Idle,
            agent_starts: false,
            posted: None,
            snapshot: None,
            failed_at: Instant(0),
            retry: Retry::Allowed,
            policy,
        })
    }

    /// Whether this host is meant to take over. An operator may be working on the disks of a host
    /// that is on standby or in maintenance.
    pub(super) const fn is_eligible(&self) -> bool {
        self.own.obstacle.is_none() && !self.own.directives.maintenance
    }

    fn bulletin(&self) -> Option<&Bulletin> {
        Some(&self.snapshot.as_ref()?.bulletin)
    }

    /// How soon the bulletin wants this host, whose mount is `id`, to become a candidate.
    pub(super) fn eagerness(&self, id: MountId) -> Eagerness {
        eagerness(id, &self.own, self.bulletin(), self.best_standby)
    }

    /// Whether this host would start the service if it were elected.
    pub(super) fn may_run(&self) -> bool {
        self.own.obstacle.is_none() && !self.own.mounted_by_hand && !self.reporter.profile.cannot_run
    }

    /// Why this host has refused one of the service's filesystems. Only another start could tell whether that
    /// still holds, so it never bars this host from an election.
    pub(super) fn refusal(&self) -> Option<&str> {
        self.stamps.record.refusal()
    }

    /// Whether this host, as leader, must keep the service even if it loses the cluster network.
    pub(super) fn must_stay(&self) -> bool {
        let is_mounted = self.bulletin().and_then(Bulletin::mounted_by_hand).is_some();
        self.own.directives.maintenance || self.agent_starts || is_mounted
    }

    /// Sends the state of this host, if it has changed.
    fn post(&mut self) {
        let is_known = |(report, profile): &(_, _)| *report == self.own && *profile == self.reporter.profile;
        if !self.exchange.is_free() || self.posted.as_ref().is_some_and(is_known) {
            return;
        }

        let (report, profile) = self
            .posted
            .insert((self.own.clone(), self.reporter.profile.clone()))
            .clone();
        let extended = ExtendedMessage::Report {
            report: Box::new(report),
            profile,
        };
        // If the profile makes the message too long, send the report alone.
        match serde_json::to_vec(&extended) {
            Ok(text) if text.len() <= MESSAGE_BYTES_MAX => self.exchange.post(&extended),
            _ => self.exchange.post(&Message::Report(self.own.clone())),
        }
    }

    fn activity_after(&self, event: &RunnerEvent) -> Option<Activity> {
        Some(match event {
            RunnerEvent::Started(..) if !self.service.is_only_a_program() => Activity::Starting,
            RunnerEvent::Condition(Condition::Healthy) if self.service.is_checked() => Activity::Healthy,
            RunnerEvent::Started(..) | RunnerEvent::Condition(Condition::Healthy) => Activity::Running,
            RunnerEvent::Condition(Condition::Failing(why) | Condition::Failed(why)) => {
                Activity::Failing(truncate_reason(why))
            }
            RunnerEvent::Stopping(_) | RunnerEvent::Ended(_) | RunnerEvent::Unmounting(_) => {
                Activity::Stopping
            }
            RunnerEvent::Gone(_) => Activity::Idle,
            RunnerEvent::Condition(Condition::Launched)
            | RunnerEvent::Stamp(_)
            | RunnerEvent::Lingering(_)
            | RunnerEvent::Failed(_)
            | RunnerEvent::Limited(_) => return None,
        })
    }

    /// Updates the reported activity. Running hooks count as starting or stopping, because an operator
    /// may touch the data of a service that is reported as idle.
    fn note_activity(&mut self, is_active: bool, is_wanted: bool) {
        let is_idle = |activity: &Activity| matches!(activity, Activity::Idle | Activity::Settling);
        if is_active && is_idle(&self.own.activity) {
            self.own.since_ms = clock::unix_ms();
        }
        self.own.activity = match (is_active && is_idle(&self.program), is_wanted) {
            (true, true) => Activity::Starting,
            (true, false) => Activity::Stopping,
            (false, _) => self.program.clone(),
        };
    }

    fn forget_failures(&mut self) {
        self.own.failures = 0;
        self.own.last_failure = None;
    }

    fn handle_snapshot(&mut self, snapshot: ServiceSnapshot, id: u64, term: u64) {
        let bulletin = &snapshot.bulletin;
        // A directive from a later term than the server's is forged, and would outrank all others.
        let version = bulletin.directives.version;
        if version > self.own.directives.version && version.0 <= term {
            self.local_monitor.set_directives(bulletin.directives);
        }

        for announcement in bulletin.hosts.values().filter_map(|host| host.stamp.as_deref()) {
            self.stamps.hear(announcement);
        }
        // Report again if the leader has dropped this host as absent.
        if !bulletin.hosts.contains_key(&id) {
            self.posted = None;
        }

        self.best_standby = ClusterView::new(0, None, Some(&snapshot)).best_successor();
        self.snapshot = Some(snapshot);
        self.has_asked_to_move = false;
    }

    fn follow_directives(&mut self, notices: &mut Vec<Notice>) {
        let (new, saving) = self.local_monitor.directives();
        self.own.saving = saving;
        let old = std::mem::replace(&mut self.own.directives, new);
        if new.maintenance != old.maintenance {
            notices.push(Notice::Maintenance(new.maintenance));
        }
        if new.cleaned != old.cleaned {
            self.wants_recheck = true;
            self.forget_failures();
            self.stamps.forget_refusal();
        }
    }

    /// Follows `ostrakon trust-disk`, and passes the newest stamp on to the report and the state directory.
    fn update_stamps(&mut self) {
        self.stamps.set_waived(self.local_monitor.local().waived_stamp);
        // The refused starts may have reached the failure limit.
        if std::mem::take(&mut self.stamps.has_accepted_restore) {
            self.forget_failures();
        }

        self.own.stamp = self.stamps.announcement().cloned().map(Box::new);
        self.stamp_file.save(&self.stamps.record);
    }

    /// Renews the stamp before a planned stop. Returns whether to request that renewal now.
    fn advance_final_stamp(&mut self, now: Instant, board: &mut Board, is_leaving: bool) -> bool {
        let is_asked = is_leaving || board.bulletin().heir().is_some() || self.own.obstacle.is_some();
        if !self.is_stamping || !is_asked || self.stop_kind() != StopKind::Planned {
            self.final_stamp = FinalStamp::Unwanted;
            return false;
        }
        self.final_stamp.advance(now, self.stamps.record.newest(), board)
    }

    /// Whether a planned stop must wait for its stamp.
    pub(super) const fn awaits_final_stamp(&self) -> bool {
        self.final_stamp.deadline().is_some()
    }

    /// Whether this host should run, keep or stop the service while it leads.
    fn service_action(&self, board: &Board) -> ServicePolicy {
        let has_successor = self.bulletin().is_some_and(Bulletin::has_successor);
        if self.own.directives.maintenance {
            return ServicePolicy::Keep;
        }
        match &self.own.obstacle {
            // An OCF agent's start cannot be interrupted, so an obstacle takes effect only afterwards.
            Some(_) if self.agent_starts => ServicePolicy::Run,
            // The service runs until the other hosts know who takes over.
            Some(Obstacle::Standby) if has_successor || self.awaits_final_stamp() => ServicePolicy::Keep,
            Some(_) => ServicePolicy::Stop(self.stop_kind()),
            None if self.is_start_blocked(board) => ServicePolicy::Keep,
            None => ServicePolicy::Run,
        }
    }

    /// A host without a fault gives up the service only because an operator has asked for that.
    fn stop_kind(&self) -> StopKind {
        match (&self.own.obstacle, self.network.state().floating) {
            (None | Some(Obstacle::Standby), None) => StopKind::Planned,
            _ => StopKind::Unplanned,
        }
    }

    /// Whether a start would mount a filesystem that some host has mounted by hand.
    fn is_start_blocked(&self, board: &Board) -> bool {
        let is_mounted = self.own.mounted_by_hand || board.bulletin().mounted_by_hand().is_some();
        is_mounted && self.own.pid.is_none()
    }

    /// The failure limit chooses the host, and must not keep the service down. So it lapses for one attempt if no
    /// host is eligible.
    fn allow_retry(&mut self, now: Instant, mount: &mut VoterMount) {
        let is_due = matches!(self.retry, Retry::From(at) if at <= now);
        let is_no_host_left = self.bulletin().is_some_and(|bulletin| {
            bulletin.leading().is_some() && bulletin.hosts.values().all(|host| host.obstacle.is_some())
        });
        if self.own.obstacle != Some(Obstacle::Failures) || !is_due || !is_no_host_left {
            return;
        }

        self.retry = Retry::Allowed;
        // Core's backoff would otherwise grow until the cluster mostly has no leader to answer an operator's commands.
        mount.end_holdoff();
    }

    /// Recomputes whether this host is eligible to run the service, and reports a change.
    fn update_obstacle(&mut self, now: Instant, notices: &mut Vec<Notice>) {
        // Failures do not expire during a start, or starts that fail slowly would never reach the limit.
        let leader = self.bulletin().and_then(Bulletin::leading);
        if leader
            .into_iter()
            .chain([&self.own])
            .any(|host| host.activity == Activity::Starting)
        {
            self.failed_at = now;
        }
        if now.since(self.failed_at) >= self.policy.failure_time {
            self.forget_failures();
        }

        let is_at_limit = self
            .policy
            .failure_limit
            .is_some_and(|limit| self.own.failures >= limit);
        let local = self.local_monitor.local();
        self.own.mounted_by_hand = local.mounted_by_hand;
        let obstacle = if let Some((Loss::Dead, nic)) = self.network.state().floating {
            Some(Obstacle::NoLink(nic))
        } else if local.is_on_standby {
            Some(Obstacle::Standby)
        } else {
            (is_at_limit && self.retry != Retry::Allowed).then_some(Obstacle::Failures)
        };

        if obstacle != self.own.obstacle {
            notices.push(Notice::Eligibility(obstacle.as_ref().map(Obstacle::to_string)));
            self.own.obstacle = obstacle;
        }
    }

    /// The host that should run the service instead of this leader.
    fn successor(&self, mount: &mut VoterMount) -> Option<String> {
        // Without a link, this host may know of no other host, so it resigns without a target.
        let is_cut_off = matches!(self.own.obstacle, Some(Obstacle::NoLink(_)));
        let target = mount
            .service()
            .board()
            .announced_target()
            .or(is_cut_off.then_some("any other host"))?;
        Some(target.to_owned())
    }

    /// Moves the service off a flapping link. Without a healthy host it stays, because intermittent
    /// service is better than none.
    fn leave_flapping_link(&mut self, mount: &VoterMount, roster: Option<&Roster>) -> Option<()> {
        self.network
            .state()
            .floating
            .filter(|(loss, _)| *loss == Loss::Flapping)?;

        let quorum = mount.super_view()?.state.quorum_count;
        let view = ClusterView::new(quorum.into(), roster, self.snapshot.as_ref());
        let target = view.move_target(None).ok().filter(|host| !host.is_checking())?;
        let is_due = view.leader()?.id == mount.rid().value() && view.target().is_none();
        // Only once per bulletin, which will show the target.
        if !is_due || !self.exchange.is_free() || self.has_asked_to_move {
            return None;
        }

        self.has_asked_to_move = true;
        self.exchange.post(&Message::Move(target.id));
        Some(())
    }

    /// The first half of a loop iteration: acts on the bulletin. `is_leaving` means that an unmount is ordered.
    pub(super) fn decide(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        is_active: bool,
        is_leaving: bool,
        roster: Option<&Roster>,
    ) -> Steering {
        let id = mount.rid().value();
        let mut notices = Vec::new();
        if let Some(clients) = &mut self.clients {
            clients.receive(now, mount);
            mount.service().board().clients = Some(clients.known());
        }
        if let Some(snapshot) = self.exchange.receive(now, mount) {
            let term = mount.connected_to().map_or(0, |(server, _)| server.term.0);
            self.reporter.handle_snapshot(&snapshot, id, &mut notices);
            self.handle_snapshot(snapshot, id, term);
        }

        self.follow_directives(&mut notices);
        self.update_stamps();
        self.allow_retry(now, mount);
        self.update_obstacle(now, &mut notices);

        let renews_stamp = self.advance_final_stamp(now, mount.service().board(), is_leaving);
        let policy = self.service_action(mount.service().board());
        let leads = matches!(mount.leadership(now), Leadership::Lead { .. });
        if leads && policy != ServicePolicy::Run && self.program == Activity::Settling {
            self.program = Activity::Idle;
        }
        self.note_activity(is_active, leads && policy == ServicePolicy::Run);
        // Otherwise a host that is cut off beyond its link could take a healthy service away.
        mount.set_useful_alone(!self.service.is_only_a_program() && self.own.activity != Activity::Idle);

        let mut switches_over = false;
        if leads && !self.own.directives.maintenance && !self.agent_starts {
            self.leave_flapping_link(mount, roster);
            if let Some(successor) = self.successor(mount)
                && !self.awaits_final_stamp()
                && (self.stop_kind() == StopKind::Unplanned || mount.service().board().prepare_stop(now))
            {
                notices.push(Notice::HandOver(successor));
                match self.stop_kind() {
                    StopKind::Planned => switches_over = true,
                    StopKind::Unplanned => mount.resign(now),
                }
            }
        }

        let for_clients = self
            .clients
            .as_mut()
            .and_then(|clients| clients.send(now, mount, self.own.pid.is_some()));
        Steering {
            course: policy,
            stamp_check: self.stamps.check(),
            renews_stamp,
            switches_over,
            notices,
            next_turn: earliest(&[for_clients, self.final_stamp.deadline()]),
            ..Steering::default()
        }
    }

    /// Fetches the bulletin without waiting for the next poll.
    pub(super) const fn poll_at_once(&mut self) {
        self.exchange.urge();
    }

    /// The second half: sends this host's report. Returns the next deadline.
    pub(super) fn send_report(&mut self, now: Instant, mount: &mut VoterMount) -> Option<Instant> {
        self.reporter.collect_result();
        if mount.is_unmounting() {
            let id = mount.rid().value();
            (mount.service().board()).set_own_report(now, id, &self.own, &self.reporter.profile);
        }
        self.post();
        self.exchange.send(now, mount)
    }

    /// Returns whether the event was a response to this member.
    pub(super) fn hear(&mut self, event: &HostEvent) -> bool {
        match event {
            HostEvent::Mount(Event::Started) => {
                self.exchange = Exchange::new(POLL_INTERVAL);
                self.program = Activity::Idle;
                self.own.pid = None;
                self.is_stamping = false;
                self.agent_starts = false;
                // Each mount has its own self-test.
                self.own.is_unfenceable = false;
            }
            HostEvent::Mount(Event::Connected { .. }) => self.posted = None,
            HostEvent::Mount(Event::StoppedServing { .. }) => self.program = Activity::Idle,
            HostEvent::Notice(Notice::Settling(_)) if self.own.obstacle.is_none() => {
                self.program = Activity::Settling;
            }
            HostEvent::Notice(Notice::NotFenceable(_) | Notice::NotInMap(_)) => {
                self.own.is_unfenceable = true;
            }
            HostEvent::Notice(Notice::Fenceable) => self.own.is_unfenceable = false,
            HostEvent::Notice(Notice::ServiceFailed(why)) => {
                self.failed_at = clock::now();
                self.retry = Retry::From(self.failed_at + RETRY_PAUSE);
                self.own.last_failure = Some(truncate_reason(why));
                self.own.failures = self.own.failures.saturating_add(1);
            }
            HostEvent::Notice(Notice::Program(RunnerEvent::Stamp(outcome))) => {
                self.stamps.handle_outcome(outcome);
                self.is_stamping = outcome.has_stamped();
                // Renewals would flood the log.
                return matches!(outcome, StampOutcome::Renewed(..));
            }
            HostEvent::Notice(Notice::Program(event)) => {
                self.agent_starts =
                    matches!(event, RunnerEvent::Started(..)) && self.service.launch.is_open_agent();
                match event {
                    RunnerEvent::Started(pid, _) => {
                        self.own.since_ms = clock::unix_ms();
                        self.own.pid = Some(*pid);
                    }
                    RunnerEvent::Gone(_) => {
                        self.own.pid = None;
                        self.is_stamping = false;
                    }
                    _ => {}
                }
                if let Some(activity) = self.activity_after(event) {
                    self.program = activity;
                }
            }
            _ => {}
        }

        self.clients
            .as_mut()
            .is_some_and(|clients| clients.handle_event(event))
            || self.exchange.handle_event(event)
    }
}

fn truncate_reason(why: &str) -> String {
    shorten(why, REASON_CHARS_MAX)
}
