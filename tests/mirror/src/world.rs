//! Virtual time, the hosts, their clients, and the checks after each step.

use std::collections::BTreeMap;

use ostrakon_core::SuperBlock;
use ostrakon_core::store::{Block, Failure, Lane, Notice};
use ostrakon_mirror::blocks::{Codec, Label};
use ostrakon_mirror::rules::{Head, Rules, Standing, WitnessId};
use ostrakon_mirror::{Device, Report, UndoPolicy};
use ostrakon_simulator::dice::Dice;
use ostrakon_simulator::store::Operation;
use ostrakon_simulator::store::ends::ResponsePart;
use ostrakon_simulator::store::ledger::{KEYS, Ledger};
use ostrakon_simulator::terms::TermWatch;

use crate::clients::Clients;
use crate::disk::{Disk, PathState, PendingIo};
use crate::faults::Fault;
use crate::growth::Growth;
use crate::histories::Histories;
use crate::losses::Losses;
use crate::net::{Endpoint, EndpointId, Packet};
use crate::process::{BUFFER_BYTES, Input, Process, Release};
use crate::run::RunConfig;
use crate::stats::Stats;
use crate::volume;

/// Microseconds.
pub(crate) type Time = u64;
pub(crate) const MS: Time = 1_000;
pub(crate) const SECOND: Time = 1_000_000;

/// The first two hosts have the replicas. The third one is a plain client.
pub(crate) const HOSTS: usize = 3;

/// Only a livelock takes this many steps.
const STEPS_MAX: u64 = 5_000_000;

macro_rules! trace {
    ($world:expr, $($text:tt)*) => {
        if $world.is_tracing {
            println!("{:10.4}  {}", $world.now as f64 / 1e6, format_args!($($text)*));
        }
    };
}
pub(crate) use trace;

#[derive(Debug)]
pub(crate) enum SimEvent {
    ExecuteIo(u64),
    Deliver(EndpointId),
    /// These identify a host and the incarnation of its process.
    Input(usize, u64, Input),
    Wake(usize, u64),
    OpenReplica(usize, u64),
    Export(usize, u64),
    Start(usize),
    IssueRequests,
    ClearFault(Fault),
}

pub(crate) struct Host {
    pub(crate) process: Option<Box<Process>>,
    /// The incarnation number of the process.
    pub(crate) incarnation: u64,
    pub(crate) replica: Disk,
    /// How many writes of log blocks have reached the replica.
    pub(crate) log_writes: u64,
    pub(crate) undo: Disk,
    /// The disk drops one of its next writes. If `true`, it is not a log write.
    pub(crate) drops_write: Option<bool>,

    /// By device: its I/O path, and how often it was opened or closed.
    pub(crate) paths: [PathState; 3],
    pub(crate) open_counts: [u64; 3],
    pub(crate) has_power: bool,
    pub(crate) is_frozen: bool,
    /// The operator keeps its process stopped.
    pub(crate) is_disabled: bool,
    pub(crate) is_network_down: bool,
    /// No client uses it.
    pub(crate) is_idle: bool,
    /// That of its next process.
    pub(crate) release: Release,
    pub(crate) undo_policy: UndoPolicy,
    /// The next replica read of at least 64 blocks, as in a resync, returns corrupt data.
    pub(crate) corrupts_next_read: bool,
    /// The process dies after this many outputs of its mirror. If `true`, its power fails too.
    pub(crate) crash_countdown: Option<(u64, bool)>,
    report: Option<Report>,
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) dice: Dice,
    pub(crate) rules: Rules,
    pub(crate) is_tracing: bool,
    queue: BTreeMap<(Time, u64), SimEvent>,
    last_id: u64,
    pub(crate) hosts: [Host; HOSTS],
    pub(crate) witness: Disk,
    /// These two change when the volume is converted again.
    pub(crate) codec: Codec,
    pub(crate) state: SuperBlock,
    /// Whether the third host runs a client.
    pub(crate) has_client: bool,
    pub(crate) pending_io: BTreeMap<u64, PendingIo>,
    pub(crate) endpoints: BTreeMap<EndpointId, Endpoint>,
    /// The two replica hosts are partitioned from each other.
    pub(crate) is_partitioned: bool,
    pub(crate) is_in_fault_burst: bool,
    /// The number of active faults that are scheduled to be cleared.
    pub(crate) transient_faults: u32,
    pub(crate) is_workload_enabled: bool,
    pub(crate) is_workload_read_only: bool,
    /// A leader may read a corrupt block before it is repaired.
    pub(crate) has_corruption: bool,
    pub(crate) has_store_seen_corruption: bool,
    /// The first block that a dropped write should have replaced.
    pub(crate) stale_block: Option<(u64, Block)>,
    /// A replica was restored, and has not paired again.
    pub(crate) has_restored_replica: bool,
    /// Split brain has two histories, and the ledger only one.
    pub(crate) checks_responses: bool,
    /// The maximum disk latency without faults.
    pub(crate) latency: Time,
    /// The I/O timeout, W.
    pub(crate) write_time_max: Time,
    /// The failure-detection time of each host's mirror.
    pub(crate) link_silences: [Time; 2],
    pub(crate) request_interval_max: Time,
    pub(crate) buffer: Vec<u8>,
    pub(crate) ledger: Ledger,
    pub(crate) histories: Histories,
    pub(crate) losses: Losses,
    pub(crate) clients: Clients,
    /// The start time of the newest request that has a response.
    pub(crate) last_served_request_at: Time,
    pub(crate) stats: Stats,
    pub(crate) terms: TermWatch,
    pub(crate) growth: Growth,
    pub(crate) violation: Option<String>,
}

impl World {
    pub(crate) fn new(config: &RunConfig) -> Self {
        let mut dice = Dice::new(config.seed);
        let first = dice.below(2) as usize;
        let host = |host| Host {
            process: None,
            incarnation: 0,
            replica: if host == first {
                volume::first_replica(WitnessId::MIN, config.sole_episode())
            } else {
                volume::blank()
            },
            log_writes: 0,
            paths: Default::default(),
            open_counts: [0; 3],
            undo: volume::blank(),
            drops_write: None,

            has_power: true,
            is_frozen: false,
            is_disabled: false,
            is_network_down: false,
            is_idle: false,
            release: Release::Current,
            undo_policy: if config.seed % 4 == 2 + host as u64 {
                UndoPolicy::Required
            } else {
                UndoPolicy::Optional
            },
            corrupts_next_read: false,
            crash_countdown: None,
            report: None,
        };
        let mut world = Self {
            now: SECOND,
            rules: config.rules,
            is_tracing: config.is_tracing,
            queue: BTreeMap::new(),
            last_id: 0,
            hosts: std::array::from_fn(host),
            witness: volume::witness(volume::CODEC, volume::state(), WitnessId::MIN),
            codec: volume::CODEC,
            state: volume::state(),
            has_client: false,
            pending_io: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            is_partitioned: false,
            growth: Growth::default(),
            is_in_fault_burst: false,
            transient_faults: 0,
            is_workload_enabled: true,
            is_workload_read_only: false,
            has_corruption: false,
            has_store_seen_corruption: false,
            stale_block: None,
            has_restored_replica: false,
            checks_responses: true,
            latency: dice.scattered(500, 8 * MS),
            link_silences: match config.seed % 24 {
                5 => [5 * SECOND; 2],
                13 => [5 * SECOND, 1_500 * MS],
                21 => [1_500 * MS, 5 * SECOND],
                _ => [1_500 * MS; 2],
            },
            write_time_max: dice.pick(&[SECOND, 4 * SECOND]).unwrap_or(SECOND),
            request_interval_max: dice.scattered(50 * MS, 500 * MS),
            buffer: vec![0; BUFFER_BYTES],
            ledger: Ledger::default(),
            histories: Histories::default(),
            losses: Losses::default(),
            clients: Clients::default(),
            last_served_request_at: 0,
            stats: Stats::default(),
            terms: TermWatch::default(),
            violation: None,
            dice,
        };
        world.has_client = world.dice.below(2) == 0;
        for host in 0..HOSTS - usize::from(!world.has_client) {
            let delay = world.dice.below(100 * MS);
            world.schedule(delay, SimEvent::Start(host));
        }
        world.schedule(0, SimEvent::IssueRequests);
        world
    }

    pub(crate) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn schedule(&mut self, time: Time, event: SimEvent) {
        let key = (self.now + time, self.next_id());
        self.queue.insert(key, event);
    }

    pub(crate) fn report_violation(&mut self, what: String) {
        if self.violation.is_none() {
            trace!(self, "VIOLATION: {what}");
            (self.violation, self.is_tracing) = (Some(what), false);
        }
    }

    /// Runs until the condition holds, for `time` at most. Returns whether it holds.
    pub(crate) fn run_until(&mut self, time: Time, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + time;
        while self.violation.is_none() && !holds(self) {
            let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) else {
                self.now = end;
                return false;
            };
            let ((at, _), event) = next.remove_entry();
            self.now = at;
            self.step(event);
            self.stats.steps += 1;
            if self.stats.steps == STEPS_MAX {
                self.report_violation("livelock: the run has reached its step limit".to_owned());
            }
        }
        self.violation.is_none()
    }

    pub(crate) fn run_for(&mut self, time: Time) {
        self.run_until(time, |_| false);
    }

    fn step(&mut self, event: SimEvent) {
        match event {
            SimEvent::ExecuteIo(id) => self.execute_io(id),
            SimEvent::Deliver(end) => self.deliver(end),
            SimEvent::Input(host, incarnation, input) => self.deliver_input(host, incarnation, input),
            SimEvent::Wake(host, incarnation) => {
                let is_due = self.hosts[host]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.wake_at <= self.now);
                if is_due && self.hosts[host].incarnation == incarnation {
                    self.poll(host);
                }
            }
            SimEvent::OpenReplica(host, incarnation) if self.hosts[host].incarnation == incarnation => {
                let is_busy = self
                    .pending_io
                    .values()
                    .any(|io| io.host == host && io.device == Device::Copy);
                if is_busy
                    || matches!(
                        self.hosts[host].paths[Device::Copy as usize],
                        PathState::Fails | PathState::Hangs
                    )
                {
                    self.schedule(100 * MS, SimEvent::OpenReplica(host, incarnation));
                } else {
                    self.deliver_input(host, incarnation, Input::Opened(Device::Copy));
                }
            }
            SimEvent::Export(host, incarnation) if self.hosts[host].incarnation == incarnation => {
                self.export(host)
            }
            SimEvent::OpenReplica(..) | SimEvent::Export(..) => {}
            SimEvent::Start(host) => self.start(host),
            SimEvent::IssueRequests if self.is_workload_enabled => self.issue_requests(),
            SimEvent::IssueRequests => {}
            SimEvent::ClearFault(fault) => {
                self.transient_faults -= 1;
                self.clear_fault(fault);
            }
        }
    }

    pub(crate) fn deliver_input(&mut self, host: usize, incarnation: u64, input: Input) {
        if let (true, Some(process)) = (
            self.hosts[host].incarnation == incarnation,
            &mut self.hosts[host].process,
        ) {
            process.inputs.push(input);
            self.poll(host);
        }
    }

    pub(crate) fn wake(&mut self, host: usize, process: &mut Process, at: Time) {
        if at < process.wake_at || process.wake_at <= self.now {
            process.wake_at = at;
            if at != Time::MAX {
                self.schedule(at - self.now, SimEvent::Wake(host, self.hosts[host].incarnation));
            }
        }
    }

    pub(crate) fn poll(&mut self, host: usize) {
        if self.hosts[host].is_frozen {
            return;
        }
        let Some(mut process) = self.hosts[host].process.take() else {
            return;
        };
        let has_ended = process.poll(self, host);
        self.check_responses(host, &mut process);
        let report = process
            .mirror
            .as_ref()
            .map(|mirror| mirror.report(process.now(self)));
        let before = std::mem::replace(&mut self.hosts[host].report, report);
        if let Some(report) = report
            && Some(report) != before
        {
            trace!(self, "host {host}: {report:?}");
            self.stats.repaired_blocks += report.healed - before.map_or(0, |before| before.healed);
        }
        let stays_down = process.is_shutdown_requested;
        self.hosts[host].process = Some(process);
        match self.hosts[host].crash_countdown {
            Some((0, loses_power)) => self.inject_transient(Fault::Crash { host, loses_power }),
            _ if has_ended && stays_down => self.kill(host),
            _ if has_ended => {
                self.kill(host);
                self.schedule(SECOND, SimEvent::Start(host));
            }
            _ => {}
        }
    }

    /// Whether the process of this host dies before its next output.
    pub(crate) fn count_down_to_crash(&mut self, host: usize) -> bool {
        let Some((steps, _)) = &mut self.hosts[host].crash_countdown else {
            return false;
        };
        *steps = steps.saturating_sub(1);
        *steps == 0
    }

    /// The report of a running process.
    pub(crate) fn report(&self, host: usize) -> Option<Report> {
        self.hosts[host].report
    }

    /// A voter starts if it can read its replica or the witness.
    fn start(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.process.is_some() || machine.is_disabled {
            return;
        }
        let works = |device: Device| {
            matches!(
                machine.paths[device as usize],
                PathState::Healthy | PathState::Slow(_)
            )
        };
        let devices = [(Device::Witness, &self.witness), (Device::Copy, &machine.replica)];
        let usable = devices
            .into_iter()
            .find(|&(device, disk)| works(device) && volume::label(disk).is_some());
        let first_blocks =
            usable.and_then(|(_, disk)| disk.read(0, volume::state().geometry.reserved.0).ok());
        let Some(first_blocks) = first_blocks else {
            return self.schedule(200 * MS, SimEvent::Start(host));
        };
        trace!(self, "host {host} starts");
        self.restart_clients(host);
        let process = Box::new(Process::new(self, host, &first_blocks));
        let machine = &mut self.hosts[host];
        (machine.incarnation, machine.process, machine.has_power) =
            (machine.incarnation + 1, Some(process), true);
        machine.open_counts = machine.open_counts.map(|open_count| open_count + 1);
        let incarnation = machine.incarnation;
        self.schedule(
            0,
            SimEvent::Input(host, incarnation, Input::Opened(Device::Witness)),
        );
        self.schedule(0, SimEvent::OpenReplica(host, incarnation));
        self.resume_net();
    }

    /// Ends a process. While its host has power, the peers are notified.
    pub(crate) fn kill(&mut self, host: usize) {
        (
            self.hosts[host].report,
            self.hosts[host].crash_countdown,
            self.hosts[host].is_frozen,
        ) = (None, None, false);
        let Some(process) = self.hosts[host].process.take() else {
            return;
        };
        self.hosts[host].incarnation += 1;
        if !self.hosts[host].has_power {
            return;
        }
        for (port, (end, _)) in process.sockets.open {
            if let Some(proof) = process.sockets.crash_notices.get(&port) {
                self.send(end, Packet::Bytes(proof.0.to_vec()));
            }
            self.send(end, Packet::Close);
        }
    }

    fn issue_requests(&mut self) {
        for _ in 0..self.dice.scattered(1, 4) {
            let host = self.dice.below(HOSTS as u64) as usize;
            let key = self.dice.below(KEYS.into()) as u8;
            let ask = match self.dice.below(10) {
                0..=5 if self.is_workload_read_only => Operation::Read(key),
                0..=3 => Operation::Put(key),
                4..=5 => Operation::Count(key),
                6..=8 => Operation::Read(key),
                _ => Operation::Watch,
            };
            self.begin_request(host, ask);
        }
        let pause = self
            .dice
            .scattered(self.request_interval_max / 8, self.request_interval_max);
        self.schedule(pause, SimEvent::IssueRequests);
    }

    /// Returns whether the request has begun.
    pub(crate) fn begin_request(&mut self, host: usize, ask: Operation) -> bool {
        if self.hosts[host].is_frozen || self.hosts[host].is_idle {
            return false;
        }
        let Some(process) = &mut self.hosts[host].process else {
            return false;
        };
        let rid = process.mount.rid();
        let ends = &mut process.mount.service().0;
        let lanes = if ask == Operation::Watch { 3..4 } else { 0..3 };
        let Some(lane) = lanes.map(Lane).find(|&lane| !ends.client.is_busy(lane)) else {
            return false;
        };
        ends.begin(lane, self.ledger.begin((rid, lane), ask));
        self.clients.begin(host, lane, ask);
        process.requested_at[usize::from(lane.0)] = self.now;
        process.is_put[usize::from(lane.0)] = matches!(ask, Operation::Put(_));
        self.poll(host);
        true
    }

    /// Whether this host's node has all its responses.
    pub(crate) fn has_all_responses(&self, host: usize) -> bool {
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| !self.ledger.waits(process.mount.rid()))
    }

    fn check_responses(&mut self, host: usize, process: &mut Process) {
        let rid = process.mount.rid();
        for (lane, heard) in std::mem::take(&mut process.mount.service().0.client.application.heard) {
            self.check_client(host, process, lane, heard);
            match heard {
                _ if !self.checks_responses => {}
                // A late write of the election may make a leader forget a node.
                ResponsePart::Ended(Err(Failure::NoStore)) => self.ledger.forget((rid, lane)),
                ResponsePart::Ended(Err(Failure::Damaged(_) | Failure::Stuck { .. }))
                    if self.has_corruption =>
                {
                    self.ledger.forget((rid, lane));
                }
                // With more than three corrupt leaves of old history, the store frees no space.
                ResponsePart::Ended(Err(Failure::Full)) if self.losses.corrupt_blocks.len() > 3 => {
                    self.ledger.forget((rid, lane));
                }
                _ => {
                    if let Err(violation) = self.ledger.hear((rid, lane), heard) {
                        self.report_violation(format!("host {host} receives {heard:?}: {violation}"));
                    }
                }
            }
            if heard == ResponsePart::Ended(Ok(())) {
                self.last_served_request_at = self
                    .last_served_request_at
                    .max(process.requested_at[usize::from(lane.0)]);
                self.stats.responses += 1;
                self.stats.puts += u64::from(process.is_put[usize::from(lane.0)]);
            }
            if let ResponsePart::Outcome(revision, _) = heard {
                self.histories.note_revision(revision);
            }
        }
    }

    pub(crate) fn check_notice(&mut self, host: usize, notice: &Notice) {
        trace!(self, "host {host}: {notice:?}");
        match notice {
            Notice::Recovered { generation, .. } => {
                self.stats.leaders += 1;
                self.losses.serving[host] = *generation;
            }
            Notice::Superseded => {}
            Notice::Damaged(_) | Notice::Stuck { .. } if self.has_corruption => {
                self.has_store_seen_corruption = true;
                if self.losses.has_corrupt_source
                    && let Notice::Damaged(block) = notice
                {
                    self.losses.corrupt_blocks.insert(*block);
                }
            }
            _ => self.report_violation(format!("the store of host {host} reports {notice:?}")),
        }
    }

    /// The header on a host's replica.
    pub(crate) fn header(&self, host: usize) -> Head {
        match volume::label(&self.hosts[host].replica) {
            Some(Label::Copy(label)) => label.head,
            _ => Head::default(),
        }
    }

    pub(crate) fn check_single_standalone(&mut self) {
        if !self.has_restored_replica && (0..2).all(|host| self.header(host).standing == Standing::Alone) {
            self.report_violation("both replicas are standalone".to_owned());
        }
    }
}
