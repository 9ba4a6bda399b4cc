//! A node under the *2019 rules*: Zach Brown's quorum voting for scoutfs, of August 2019 (commit 5b258cee),
//! from which ostrakon's design comes. This is our own implementation of those rules. It has the same
//! functions as the real node, so that both run in the same worlds.
//!
//! For a fair comparison it has two things that the 2019 version lacked: a fence that acts, and a rid in the
//! superblock, by which the simulator names servers. Everything else is as it was:
//!
//! - Timers and the number of cycles in the log are fixed, and there is no seal.
//! - Logs of older terms are dropped before they are merged.
//! - A second election call may vote again in the same term.
//! - A leader is silent while it fences and starts.
//! - Any node that believes it is the leader writes the superblock, from the state that it read before.
//! - A connection without a greeting stops the server.
//!
//! A node that is told to leave only stops its server and ends.
//!
//! - `block`: the bytes.
//! - `ballot`: one election call.
//! - `network`: the messages between nodes.
//! - This file: the order of all steps.

mod ballot;
mod block;
mod network;

use std::collections::VecDeque;
use std::net::SocketAddr;

use ostrakon_core::bounds::{BLOCK_BYTES, REGION_BLOCKS};
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{
    BlockNo, BootId, DiskOutcome, DiskRequest, Duration, Event, FenceOutcome, FenceParam, FenceRequest,
    HostId, Instant, IoId, LogEntry, NetRequest, Platform, Rid, Term, Unmounted,
};

use super::dice::Dice;
pub use block::Super;
use block::{Entry, Vote};
use network::Network;

/// Longest duration of an election call.
const CALL_MAX: Duration = Duration::from_secs(5);
/// Pause before the next search for a server.
const RETRY: Duration = Duration::from_millis(100);
const PAUSE_MIN_US: u64 = 10_000;
const PAUSE_MAX_US: u64 = 20_000;

/// Configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Identity of the node.
    pub rid: Rid,
    /// Address of its server, if it is a voter.
    pub addr: Option<SocketAddr>,
    /// Votes that elect a leader.
    pub quorum: usize,
    /// First block of the region.
    pub region: u64,
    /// Largest number of blocks in a request.
    pub transfer: usize,
    /// Time limit of a request.
    pub limit: Duration,
}

/// The current task. There is only one at a time, with at most one disk request.
#[derive(Clone, Debug)]
enum Task {
    /// Waits until this time, and then looks for a server.
    Backoff(Instant),
    /// Reads the superblock to find a server.
    FindLeader,
    /// Is connected to a server, or tries to connect.
    Client,
    /// Takes part in an election.
    Elect(Call, Step),
    /// Was elected, and fences these leaders, the last one first.
    Fence(u64, Vec<Entry>, Fencing),
    /// Writes the superblock as leader of this term.
    Record(u64, Record),
    /// Waits for its listener.
    Listen(u64),
    /// Stops its server, and clears the address.
    Stop(Record),
    /// Has ended.
    Ended,
}

#[derive(Clone, Debug)]
struct Call {
    ballot: ballot::Ballot,
    until: Instant,
    server_term: u64,
    state: Super,
    votes: Vec<Vote>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Super,
    Region(usize),
    Write,
    Pause(Instant),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fencing {
    Due,
    Asked(u32),
    Again(Instant, u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Record {
    ReadFenced,
    WriteFenced,
    ReadServer,
    WriteServer,
}

/// A node under the 2019 rules.
#[derive(Clone, Debug)]
pub struct Mount {
    config: Config,
    dice: Dice,
    task: Task,
    network: Network,
    /// Term of this node's server, if it serves.
    serving: Option<u64>,
    /// The superblock as it was last read. It is written back with changes.
    state: Super,
    io: Option<IoId>,
    next_io: u32,
    fence_due: Option<(Entry, u32)>,
    leaving: Option<Unmounted>,
    events: VecDeque<Event>,
}

impl Mount {
    /// A node that starts at once.
    pub fn new(now: Instant, config: Config, seed: u64) -> Self {
        let network = Network::new(config.rid);
        Self {
            config,
            dice: Dice::new(seed),
            task: Task::Backoff(now),
            network,
            serving: None,
            state: Super::default(),
            io: None,
            next_io: 0,
            fence_due: None,
            leaving: None,
            events: VecDeque::new(),
        }
    }

    /// Ballot of this node's server, if it serves.
    pub fn serves(&self) -> Option<ostrakon_core::Ballot> {
        self.serving.map(|term| self.ballot(term))
    }

    fn ballot(&self, term: u64) -> ostrakon_core::Ballot {
        ostrakon_core::Ballot {
            term: Term(term),
            rid: self.config.rid,
        }
    }

    /// Whether the node has ended and no request is in flight.
    pub const fn has_ended(&self) -> bool {
        matches!(self.task, Task::Ended) && self.io.is_none()
    }

    /// Leaves, after stopping the server.
    pub fn unmount(&mut self) {
        self.leave(Unmounted::NeverMounted);
    }

    /// Leaves at once.
    pub fn force(&mut self) {
        self.leave(Unmounted::Forced);
    }

    fn leave(&mut self, how: Unmounted) {
        self.leaving.get_or_insert(how);
    }

    /// Handles the result of a disk request.
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        if self.io.take_if(|io| *io == id).is_none() {
            return;
        }
        match std::mem::replace(&mut self.task, Task::Backoff(now)) {
            Task::FindLeader => self.handle_lookup(now, outcome),
            Task::Elect(call, step) => self.called(now, call, step, outcome),
            Task::Record(term, record) => self.recorded(now, term, record, outcome),
            Task::Stop(record) => self.stopping(now, record, outcome),
            task => self.task = task,
        }
    }

    fn handle_lookup(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        let DiskOutcome::Read(bytes) = outcome else {
            return self.rest(now);
        };
        self.state = Super::decode(bytes);
        match self.state.addr {
            Some(addr) => {
                self.network.connect(now, addr);
                self.task = Task::Client;
            }
            None => self.no_server(now),
        }
    }

    /// A single failed connection is enough for a voter to start an election.
    fn no_server(&mut self, now: Instant) {
        if self.config.addr.is_none() || self.serving.is_some() {
            return self.rest(now);
        }
        let call = Call {
            ballot: ballot::Ballot::new(self.config.rid.value(), self.config.quorum, now.0, &mut self.dice),
            until: now + CALL_MAX,
            server_term: if self.state.addr.is_some() {
                self.state.server_term
            } else {
                0
            },
            state: self.state,
            votes: Vec::new(),
        };
        self.task = Task::Elect(call, Step::Super);
    }

    fn rest(&mut self, now: Instant) {
        self.task = Task::Backoff(now + RETRY);
    }

    fn called(&mut self, now: Instant, mut call: Call, step: Step, outcome: DiskOutcome<'_>) {
        match (step, outcome) {
            (Step::Super, DiskOutcome::Read(bytes)) => {
                call.state = Super::decode(bytes);
                call.votes.clear();
                let elsewhere = call.state.addr.is_some() && call.state.server_term > call.server_term;
                if elsewhere || now >= call.until {
                    self.state = call.state;
                    self.task = Task::Backoff(now);
                } else {
                    self.task = Task::Elect(call, Step::Region(0));
                }
            }
            (Step::Region(first), DiskOutcome::Read(bytes)) => {
                let (blocks, _) = bytes.as_chunks::<BLOCK_BYTES>();
                call.votes
                    .extend(blocks.iter().filter_map(|block| Vote::decode(block)));
                let next = first + bytes.len() / BLOCK_BYTES;
                let step = if next < REGION_BLOCKS {
                    Step::Region(next)
                } else {
                    Step::Write
                };
                self.task = Task::Elect(call, step);
            }
            (Step::Write, DiskOutcome::Done) => {
                let pause = Duration(self.dice.between(PAUSE_MIN_US, PAUSE_MAX_US));
                self.task = Task::Elect(call, Step::Pause(now + pause));
            }
            _ => self.rest(now),
        }
    }

    fn elected(&mut self, term: u64, log: Vec<Entry>) {
        self.events.push_back(Event::Elected(self.ballot(term)));
        self.task = Task::Fence(term, log, Fencing::Due);
    }

    fn recorded(&mut self, now: Instant, term: u64, record: Record, outcome: DiskOutcome<'_>) {
        match (record, outcome) {
            (Record::ReadFenced, DiskOutcome::Read(bytes)) => {
                self.state = Super::decode(bytes);
                self.state.fenced_term = term - 1;
                self.task = Task::Record(term, Record::WriteFenced);
            }
            (Record::WriteFenced, DiskOutcome::Done) => {
                self.network
                    .listen(self.config.addr.expect("only a voter is elected"));
                self.task = Task::Listen(term);
            }
            (Record::ReadServer, DiskOutcome::Read(bytes)) => {
                self.state = Super {
                    server_term: term,
                    server_rid: self.config.rid.value(),
                    addr: self.config.addr,
                    ..Super::decode(bytes)
                };
                self.task = Task::Record(term, Record::WriteServer);
            }
            (Record::WriteServer, DiskOutcome::Done) => {
                let addr = self.config.addr.expect("only a voter is elected");
                self.serving = Some(term);
                self.network.serve(self.ballot(term));
                self.events.push_back(Event::Serving {
                    ballot: self.ballot(term),
                    addr,
                });
                self.task = Task::Backoff(now);
            }
            _ => {
                self.network.unlisten();
                self.rest(now);
            }
        }
    }

    /// Clears the address, even if it belongs to another server.
    fn stopping(&mut self, now: Instant, record: Record, outcome: DiskOutcome<'_>) {
        match (record, outcome) {
            (Record::ReadServer, DiskOutcome::Read(bytes)) => {
                self.state = Super::decode(bytes);
                self.state.addr = None;
                self.task = Task::Stop(Record::WriteServer);
            }
            _ => self.rest(now),
        }
    }

    /// Handles the result of a fence.
    pub fn handle_fence(&mut self, now: Instant, outcome: FenceOutcome) {
        let Task::Fence(_, victims, fencing) = &mut self.task else {
            return;
        };
        let Fencing::Asked(attempt) = *fencing else { return };
        if outcome == FenceOutcome::Done {
            victims.pop();
            *fencing = Fencing::Due;
        } else {
            *fencing = Fencing::Again(now + Duration::from_secs(1), attempt + 1);
        }
    }

    /// One turn, like that of the real node.
    pub fn turn(&mut self, platform: &mut impl Platform) {
        let now = platform.now();
        self.poll(now);
        while let Some(event) = self.events.pop_front() {
            platform.tell(event);
        }
        while let Some(request) = self.network.poll_net() {
            let begun = platform.net(request);
            if let NetRequest::Listen(_) = request {
                self.network.handle_listening(begun.is_ok());
            }
        }
        while let Some((conn, length)) = self.network.poll_transmit(platform.message_buffer()) {
            let _gone = platform.send(conn, length);
        }
        if let Some(request) = self.poll_fence() {
            platform.fence(&request);
        }
        while let Some(request) = platform
            .disk_buffer()
            .and_then(|buffer| self.poll_disk(now, buffer))
        {
            platform.disk(request);
        }
    }

    /// Handles timeouts.
    fn poll(&mut self, now: Instant) {
        self.network.poll(now);
        if self.serving.is_some()
            && (self.network.is_aborted() || self.leaving.is_some())
            && self.io.is_none()
        {
            self.stop_serving();
        }
        if self.leaving.is_some() && self.io.is_none() && !matches!(self.task, Task::Stop(_)) {
            return self.end();
        }
        match &mut self.task {
            Task::Backoff(at) if *at <= now => self.task = Task::FindLeader,
            Task::Client if self.network.has_failed() => {
                if self.network.take_failure() {
                    self.rest(now);
                } else {
                    self.no_server(now);
                }
            }
            Task::Elect(_, step) if matches!(*step, Step::Pause(at) if at <= now) => *step = Step::Super,
            Task::Fence(term, victims, fencing) => match (*fencing, victims.last()) {
                (_, None) => self.task = Task::Record(*term, Record::ReadFenced),
                (Fencing::Due, Some(victim)) => {
                    self.fence_due = Some((*victim, 1));
                    *fencing = Fencing::Asked(1);
                }
                (Fencing::Again(at, attempt), Some(victim)) if at <= now => {
                    self.fence_due = Some((*victim, attempt));
                    *fencing = Fencing::Asked(attempt);
                }
                _ => {}
            },
            Task::Listen(term) => match self.network.take_listening() {
                Some(true) => self.task = Task::Record(*term, Record::ReadServer),
                Some(false) => self.rest(now),
                None => {}
            },
            _ => {}
        }
        self.network.drain_events(&mut self.events);
    }

    fn stop_serving(&mut self) {
        let Some(term) = self.serving.take() else { return };
        let ballot = self.ballot(term);
        self.network.stop();
        self.events
            .push_back(Event::StoppedServing { ballot, clean: false });
        self.task = Task::Stop(Record::ReadServer);
    }

    fn end(&mut self) {
        if let Some(how) = self.leaving
            && !matches!(self.task, Task::Ended)
        {
            self.network.stop();
            self.network.disconnect();
            self.events.push_back(Event::Unmounted(how));
            self.task = Task::Ended;
        }
    }

    /// The next disk request.
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<DiskRequest> {
        if self.io.is_some() {
            return None;
        }
        let super_block = SUPER_COPIES[0];
        let request = match &mut self.task {
            Task::FindLeader
            | Task::Elect(_, Step::Super)
            | Task::Record(_, Record::ReadFenced | Record::ReadServer)
            | Task::Stop(Record::ReadFenced | Record::ReadServer) => (super_block, 1, false),
            Task::Record(_, Record::WriteFenced | Record::WriteServer)
            | Task::Stop(Record::WriteFenced | Record::WriteServer) => {
                self.state.encode(&mut buffer[..BLOCK_BYTES]);
                (super_block, 1, true)
            }
            Task::Elect(_, Step::Region(first)) => {
                let count = self.config.transfer.min(REGION_BLOCKS - *first);
                (BlockNo(self.config.region + *first as u64), count as u32, false)
            }
            Task::Elect(call, Step::Write) => {
                match call.ballot.turn(now.0, &call.state, &call.votes, &mut self.dice) {
                    ballot::Turn::Write(vote) => {
                        vote.encode(&mut buffer[..BLOCK_BYTES]);
                        let block = self.dice.below(REGION_BLOCKS as u64);
                        (BlockNo(self.config.region + block), 1, true)
                    }
                    ballot::Turn::Elected(term, log) => {
                        self.elected(term, log);
                        return None;
                    }
                    ballot::Turn::Full => {
                        self.rest(now);
                        return None;
                    }
                }
            }
            _ => return None,
        };
        self.next_io += 1;
        let id = IoId(self.next_io);
        let (first, count, write) = request;
        let limit = self.config.limit;
        self.io = Some(id);
        Some(if write {
            DiskRequest::Write {
                id,
                first,
                count,
                durable: true,
                limit,
            }
        } else {
            DiskRequest::Read {
                id,
                first,
                count,
                limit,
            }
        })
    }

    /// The next predecessor to fence.
    fn poll_fence(&mut self) -> Option<FenceRequest> {
        let (victim, attempt) = self.fence_due.take()?;
        let rid = Rid::new(victim.rid)?;
        Some(FenceRequest {
            victim: LogEntry {
                ballot: ostrakon_core::Ballot {
                    term: Term(victim.term),
                    rid,
                },
                host: HostId(0),
                boot: BootId::default(),
                addr: self.config.addr?,
                quiet_ms: 0,
                fence_confirmed: false,
                fence_param: FenceParam::default(),
            },
            attempt,
        })
    }

    /// The latest time for the next `poll`.
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = match &self.task {
            Task::Backoff(at)
            | Task::Elect(_, Step::Pause(at))
            | Task::Fence(_, _, Fencing::Again(at, _)) => Some(*at),
            // The node was elected while it still had a vote to write.
            Task::Fence(_, _, Fencing::Due) => Some(Instant(0)),
            // The listener is ready, or could not be made.
            Task::Listen(_) if self.network.is_answered() => Some(Instant(0)),
            _ => None,
        };
        own.into_iter().chain(self.network.next_deadline()).min()
    }

    /// The network side of the node.
    pub const fn network(&mut self) -> &mut Network {
        &mut self.network
    }
}
