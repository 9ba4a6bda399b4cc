//! A machine and its process, which runs a node.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use ostrakon_core::{
    Ballot, BootId, Config, ConnId, DiskError, DiskOutcome, DiskRequest, Duration, Elector, FenceOutcome,
    FenceParam, HostId, Instant, IoId, Mount, Rid, SEED_BYTES, Unmounted, VoterConfig,
};

use super::checksum::{checksum, padded};
use super::clock::{Clock, Time};
use super::disk::{Path, WriteFault};
use super::durable::Endpoints;
use super::host_fault::HostFault;
use super::machine::{Machine, Rules, Slots};
use super::net::{ConnKey, Segment};
use super::of2019;
use super::options::Silence;
use super::port::{Port, TurnEnd};
use super::program::Program;
use super::recording::RecordedEvent;
use super::service::Adder;
use super::store::Ends;
use super::trace::note;
use super::world::{SimEvent, World, stall};

/// Unique id of a process. A restarted process gets a new one.
pub type ProcId = usize;

/// How long a leader's program may take to stop when the node leaves.
pub(super) const STEP_DOWN_MS: u64 = 2_000;

/// More calls in one turn, or more turns at one moment, count as an endless loop.
pub(super) const SPIN_MAX: usize = 20_000;

/// Input for a process.
#[derive(Clone, Debug)]
pub enum Input {
    /// A disk request has ended. A read has its bytes.
    Disk(IoId, Result<Option<Vec<u8>>, DiskError>),
    /// A peer has connected.
    Accept(ConnKey),
    /// A connection that the process asked for is ready.
    Connected(ConnKey, ConnId),
    /// A connection is closed.
    Closed(ConnKey, ConnId),
    /// Bytes have arrived at this end.
    Offer(ConnKey, usize),
    /// A fence request was answered.
    Fence(Ballot, FenceOutcome),
}

/// A running or paused process.
pub struct Process {
    /// The process's ID.
    pub id: ProcId,
    /// The node under test.
    pub mount: Machine,
    /// Whether the process is paused.
    pub paused: bool,
    /// Input that has arrived during a pause.
    pub inbox: Vec<Input>,
    /// Connections of the process.
    pub conns: BTreeMap<ConnId, (ConnKey, usize)>,
    /// The write that it had decided on when it was frozen.
    pub held: Option<(DiskRequest, Vec<u8>)>,
}

/// Facts about every process that ever ran.
#[derive(Clone, Debug)]
pub struct Proc {
    /// Name for the trace: that of the host, and the number of the process.
    pub name: String,
    /// Number of the host.
    pub host: usize,
    /// Identity of the node.
    pub rid: Rid,
    /// Boot of the machine.
    pub boot: BootId,
    /// Whether the node is a voter.
    pub voter: bool,
    /// Whether the process is cut off from the disk permanently.
    pub cut: bool,
    /// Whether a fence has acted on the process.
    pub fenced: bool,
    /// Whether the process has ended.
    pub dead: bool,
    /// Whether the process was told to leave.
    pub unmounting: bool,
    /// When the process was started or last resumed.
    pub runs_since: Time,
    /// When the process was told to leave, by its own clock.
    pub unmount_requested_at: Option<Instant>,
    /// Whether the node has stopped waiting, and has reported that it leaves something behind.
    pub gave_up: bool,
    /// Whether the process was told to leave by force.
    pub forced: bool,
    /// How the node has ended.
    pub ended: Option<Unmounted>,
    /// The server that the node is connected to, by its own events.
    pub connected: Option<Ballot>,
    /// Whether the node was ever connected.
    pub was_connected: bool,
    /// Whether the server had no slot for another voter.
    pub rejected: bool,
    /// Whether the process was started with too little memory to serve.
    pub small_memory: bool,
    /// Whether a server has reported that it evicted the node.
    pub evicted: bool,
    /// Whether the node knows that. It then only sends its leave request.
    pub knows_evicted: bool,
    /// Number of disk requests so far.
    pub requests: u64,
    /// Blocks of the region that the node has read since its last write there.
    pub region_read: u64,
    /// Unanswered requests to the service.
    pub asked: BTreeMap<u64, u64>,
}

/// A machine.
pub struct Host {
    /// Name for the trace.
    pub name: String,
    /// Address of its server.
    pub addr: SocketAddr,
    /// Whether no other host can reach that address.
    pub unreachable: bool,
    /// Whether the host's nodes are voters.
    pub voter: bool,
    /// The current boot.
    pub boot: BootId,
    /// Whether the machine has power.
    pub power: bool,
    /// Its clock.
    pub clock: Clock,
    /// The path to the disk.
    pub path: Path,
    /// A persistent fault of this host.
    pub host_fault: Option<HostFault>,
    /// No disk request of this host ends before this time.
    pub stalled_until: Time,
    /// Each disk request of this host takes this much longer.
    pub disk_lag: Time,
    /// Each packet from or to this host takes this much longer.
    pub net_lag: Time,
    /// The process on this host, if there is one.
    pub process: Option<Box<Process>>,
    /// The program that runs because the node leads or led.
    pub program: Option<Program>,
    /// Freeze the process between its next decision to write and that write.
    pub freeze_in_write: bool,
    /// Crash the process after it has issued its next write.
    pub crash_in_write: bool,
    /// Crash the process after its next write to this superblock copy.
    pub crash_in_super: Option<usize>,
    /// Plan for the next write to a certain area.
    pub write_fault: Option<WriteFault>,
    /// Whether the next crash tears the writes in flight.
    pub tear_next_write: bool,
    /// When something last changed for this host.
    pub disturbed: Time,
    /// Number of processes so far.
    runs: u32,
    wake_at: Time,
    rounds: (Time, usize),
}

impl Host {
    /// A machine without power.
    pub fn new(index: usize, voter: bool) -> Self {
        let kind = if voter { 'v' } else { 'c' };
        let octets = [10, 0, (index / 250) as u8, (index % 250) as u8 + 1];
        Self {
            name: format!("{kind}{index}"),
            addr: SocketAddr::from((Ipv4Addr::from(octets), 4000 + index as u16)),
            unreachable: false,
            voter,
            boot: BootId([0; 16]),
            power: false,
            clock: Clock::new(0, 0, 0),
            path: Path::Fine,
            host_fault: None,
            stalled_until: 0,
            disk_lag: 0,
            net_lag: 0,
            process: None,
            program: None,
            freeze_in_write: false,
            crash_in_write: false,
            crash_in_super: None,
            write_fault: None,
            tear_next_write: false,
            disturbed: 0,
            runs: 0,
            wake_at: Time::MAX,
            rounds: (0, 0),
        }
    }
}

/// Identity of a machine.
pub const fn host_id(host: usize) -> HostId {
    HostId(host as u64 + 1)
}

fn fence_param(host: usize) -> FenceParam {
    let mut param = FenceParam::default();
    let text = format!("plug={host}");
    param.0[..text.len()].copy_from_slice(text.as_bytes());
    param
}

impl World {
    /// Switches the machine on if it was off. It gets a new boot id, and a clock with any time.
    pub(crate) fn power_on(&mut self, host: usize) {
        if self.hosts[host].power {
            return;
        }
        let most = self.options.drift_ppm_max;
        let drift = self.dice.between(0, 2 * most) as i64 - most as i64;
        let start = self.dice.scattered(1, 1 << 50);
        let mut boot = [0; 16];
        self.dice.fill(&mut boot);
        let now = self.now;
        let machine = &mut self.hosts[host];
        machine.power = true;
        machine.boot = BootId(boot);
        machine.clock = Clock::new(now, start, drift);
        machine.path = Path::Fine;
        self.wake_pipes();
    }

    /// Starts a process with a new rid. The host must not have one.
    pub(crate) fn start_process(&mut self, host: usize) -> ProcId {
        assert!(
            self.hosts[host].process.is_none(),
            "one process on a host at a time"
        );
        self.power_on(host);
        let rid = Rid::new(self.dice.any().max(1)).expect("not 0");
        let config = self.config(host, rid);
        let mut seed = [0; SEED_BYTES];
        self.dice.fill(&mut seed);
        let number = u64::from_le_bytes(seed[..8].try_into().expect("eight bytes"));
        let small = self.has_fault(host, HostFault::SmallMemory);
        let machine = &mut self.hosts[host];
        machine.runs += 1;
        machine.wake_at = Time::MAX;
        (
            machine.freeze_in_write,
            machine.crash_in_write,
            machine.tear_next_write,
        ) = (false, false, false);
        let now = machine.clock.local(self.now);
        let id = self.procs.len();
        let voter = machine.voter;
        let addr = machine.addr;
        let seat = self.options.seat_of(host);
        let mount = match self.options.rules {
            Rules::Ours
            | Rules::WithStore
            | Rules::WithSeats
            | Rules::Durable
            | Rules::DirectWriters
            | Rules::HalfDead
            | Rules::Storm => {
                let clients = if !voter {
                    0
                } else if small {
                    1
                } else {
                    self.options.clients_max as usize
                };
                let mut service = Adder::new(self.options.store.map(|profile| Ends::new(profile, seat)));
                service.durable = self
                    .options
                    .durable
                    .map(|profile| Endpoints::new(profile, host, clients as u32));
                let mut mount = Mount::new(now, config, seed, Slots::new(clients), service);
                if machine.runs == 1 {
                    mount.skip_seat_wait();
                }
                Machine::Ours(mount)
            }
            Rules::Electors => Machine::Elector(Elector::new(now, config, number)),
            Rules::Of2019 => {
                let old = of2019::Config {
                    rid,
                    addr: voter.then_some(addr),
                    quorum: usize::from(self.options.quorum_count),
                    region: self.device.geometry().region.0,
                    transfer: self.options.transfer_blocks as usize,
                    limit: config.write_time_max,
                };
                Machine::Of2019(of2019::Mount::new(now, old, number))
            }
        };
        machine.process = Some(Box::new(Process {
            id,
            mount,
            paused: false,
            inbox: Vec::new(),
            conns: BTreeMap::new(),
            held: None,
        }));
        self.procs.push(Proc {
            name: format!("{}.{}", machine.name, machine.runs),
            host,
            rid,
            boot: machine.boot,
            voter: machine.voter,
            cut: false,
            fenced: false,
            dead: false,
            unmounting: false,
            runs_since: self.now,
            unmount_requested_at: None,
            gave_up: false,
            forced: false,
            ended: None,
            connected: None,
            was_connected: false,
            rejected: false,
            small_memory: small,
            evicted: false,
            knows_evicted: false,
            requests: 0,
            region_read: 0,
            asked: BTreeMap::new(),
        });
        self.by_rid.insert(rid, id);
        note!(self, &self.procs[id].name, "starts as {rid}");
        self.record_event(|| RecordedEvent::Starts(id));
        self.touch(host);
        id
    }

    fn config(&self, host: usize, rid: Rid) -> Config {
        let options = &self.options;
        let machine = &self.hosts[host];
        let (lease, can_fence) = match options.silence {
            Silence::Fence => (None, true),
            Silence::Seats(_) => (None, false),
            Silence::Lease(ms) => (Some(ms), false),
            Silence::Both(ms) => (Some(ms), host.is_multiple_of(2)),
        };
        let voter = VoterConfig {
            can_fence,
            lease: lease.map(Duration::from_millis),
            clock_error_ppm: 500,
            fence_time_max: options.fence_duration_max(),
            ..VoterConfig::fencing(machine.addr, fence_param(host))
        };
        Config {
            host: host_id(host),
            boot: machine.boot,
            voter: machine.voter.then_some(voter),
            write_time_max: Duration::from_millis(options.write_time_max_ms),
            transfer_blocks: options.transfer_blocks,
            silence_max: Duration::from_millis(options.detection(host).silence_max_ms),
            recovery_time: Duration::from_millis(options.recovery_ms),
            step_down_time: Duration::from_millis(STEP_DOWN_MS),
            unmount_time_max: options.unmount_time_max_ms.map(Duration::from_millis),
            checksum,
            padded,
            ..Config::client(rid)
        }
    }

    /// Whether this process lives and is not paused.
    pub(crate) fn is_running(&self, proc: ProcId) -> bool {
        let process = self.hosts[self.procs[proc].host].process.as_ref();
        process.is_some_and(|process| process.id == proc && !process.paused)
    }

    pub(crate) fn take_process(&mut self, host: usize) -> Box<Process> {
        self.hosts[host]
            .process
            .take()
            .expect("the caller saw that it runs")
    }

    pub(crate) fn put_process(&mut self, host: usize, process: Box<Process>) {
        self.hosts[host].process = Some(process);
    }

    /// Passes an input to a process. A paused process gets it later, and a dead one never.
    pub(crate) fn deliver(&mut self, proc: ProcId, what: Input) {
        let host = self.procs[proc].host;
        let Some(process) = self.hosts[host]
            .process
            .as_mut()
            .filter(|process| process.id == proc)
        else {
            return;
        };
        if process.paused {
            process.inbox.push(what);
        } else {
            let mut process = self.take_process(host);
            self.handle_input(&mut process, what);
            self.put_process(host, process);
            self.touch(host);
        }
    }

    /// Passes one input to the node.
    pub(crate) fn handle_input(&mut self, process: &mut Process, what: Input) {
        let host = self.procs[process.id].host;
        let now = self.hosts[host].clock.local(self.now);
        let mount = &mut process.mount;
        match what {
            Input::Disk(io, Ok(Some(bytes))) => mount.handle_disk(now, io, DiskOutcome::Read(&bytes)),
            Input::Disk(io, Ok(None)) => mount.handle_disk(now, io, DiskOutcome::Done),
            Input::Disk(io, Err(error)) => mount.handle_disk(now, io, DiskOutcome::Failed(error)),
            Input::Accept(key) => self.accept(process.id, key, process),
            Input::Connected(key, id) => {
                // Another connection may have got this id meanwhile.
                if process.conns.get(&id).is_some_and(|conn| conn.0 == key) {
                    mount.handle_connected(now, id);
                }
            }
            Input::Closed(key, id) => {
                if let Some(&(_, end)) = process.conns.get(&id).filter(|conn| conn.0 == key) {
                    process.conns.remove(&id);
                    self.forget_received(key, end);
                    mount.handle_closed(now, id);
                }
            }
            Input::Offer(key, end) => self.after(0, SimEvent::Net(super::net::NetStep::Offer(key, end))),
            Input::Fence(victim, outcome) => mount.handle_fence(now, victim, outcome),
        }
    }

    /// The timer of a host has expired.
    pub(crate) fn wake(&mut self, host: usize, proc: ProcId) {
        if self.is_running(proc) && self.hosts[host].wake_at == self.now {
            self.hosts[host].wake_at = Time::MAX;
            self.touch(host);
        }
    }

    /// One turn of the node on this host.
    pub(crate) fn pump(&mut self, host: usize) {
        let Some(mut process) = self.hosts[host].process.take() else {
            return;
        };
        if process.paused {
            return self.put_process(host, process);
        }
        self.count_round(host);
        let id = process.id;
        let now = self.hosts[host].clock.local(self.now);
        let had_right = self.options.store.is_some() && process.mount.right(now).is_some();
        let mut port = Port {
            world: self,
            host,
            proc: id,
            conns: &mut process.conns,
            now,
            guard: None,
            calls: 0,
            end: TurnEnd::default(),
        };
        process.mount.turn(&mut port);
        let had_right = had_right || process.mount.right(now).is_some();
        let TurnEnd {
            answers,
            held,
            crashes,
        } = port.end;
        self.supervise_attempts(&process, now);
        self.observe_elector(&process);
        self.check_process(&mut process, &answers);
        self.check_store(&mut process, had_right);
        self.check_durable(&mut process);
        if process.mount.has_ended() {
            return self.end_process(host, *process);
        }
        self.schedule(host, &mut process);
        let freezes = held.is_some();
        (process.paused, process.held) = (freezes, held);
        self.put_process(host, process);
        if crashes {
            self.crash_process(id);
        } else if freezes {
            note!(self, &self.procs[id].name, "is frozen with a write in hand");
            self.record_event(|| RecordedEvent::Pauses(id));
        }
    }

    fn count_round(&mut self, host: usize) {
        let rounds = &mut self.hosts[host].rounds;
        if rounds.0 != self.now {
            *rounds = (self.now, 0);
        }
        rounds.1 += 1;
        if rounds.1 > SPIN_MAX {
            stall!(
                self,
                "{} is polled without end at one moment",
                self.hosts[host].name
            );
        }
    }

    fn schedule(&mut self, host: usize, process: &mut Process) {
        let clock = &self.hosts[host].clock;
        let deadline = process.mount.next_deadline().map(|at| clock.when(self.now, at));
        let due = [deadline, self.program_due(host, process.id)];
        let Some(due) = due.into_iter().flatten().min() else {
            return;
        };
        // A scheduler is never exactly on time.
        let late = if self.dice.one_in(50) {
            self.dice.scattered(100, 20_000)
        } else {
            self.dice.between(1, 60)
        };
        let at = due.saturating_add(late);
        let wake_at = self.hosts[host].wake_at;
        // An earlier timer does no harm, and one at the same time is enough.
        if wake_at <= self.now || at < wake_at || wake_at == Time::MAX {
            self.hosts[host].wake_at = at;
            self.at(at, SimEvent::Wake(host, process.id));
        }
    }

    /// Ends the process of a node that has ended by itself.
    fn end_process(&mut self, host: usize, process: Process) {
        let id = process.id;
        note!(self, &self.procs[id].name, "exits");
        self.record_event(|| RecordedEvent::Ends(id));
        self.check_end(id);
        for &(key, end) in process.conns.values() {
            self.close_end(key, end, Segment::Fin);
        }
        self.procs[id].dead = true;
        self.procs[id].connected = None;
        self.hosts[host].disturbed = self.now;
        self.abandon_conns(id, false);
        self.abandon_io(id);
        // The node did not want to leave, so it is mounted again with a new rid.
        let remounts = match self.procs[id].ended {
            Some(Unmounted::Evicted | Unmounted::Superseded) => true,
            Some(Unmounted::NotSteppedDown) => !self.procs[id].unmounting,
            _ => false,
        };
        if remounts || (self.procs[id].voter && self.lacks_voters()) {
            self.plan_restart(host);
        }
    }
}
