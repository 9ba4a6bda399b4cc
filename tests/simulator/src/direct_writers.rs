//! The allocator's clients as fenced clients, which write to a data disk under its locks.
//!
//! A writer never checks that it still has its lock. It outlives its mount, goes on after a freeze, and its
//! writes land up to W late, also a failed one after its close. No write may land after the lock's next holder has begun.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::durable::Error;
use ostrakon_core::{Duration, FenceOutcome, Rid};

use super::clock::Time;
use super::durable::endpoints_of;
use super::host::{ProcId, Process, host_id};
use super::trace::note;
use super::world::{SimEvent, World, violate};
use super::writer_episodes::Episodes;

/// Fewer than the hosts of some runs.
pub(super) const TABLE_ENTRIES: u16 = 12;

/// How long an operator takes to fence a client that the leader may not.
const OPERATOR_TIME: Time = 3_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TableCall {
    Register,
    /// For this client, or an earlier one of its host.
    Release(Option<Rid>),
    /// An earlier client of its host has closed or died.
    Report(Rid),
}

/// One grant of a lock.
struct Tenure {
    proc: ProcId,
    rid: Rid,
    lock: u8,
    token: u64,
    is_writing: bool,
    /// When its last write lands.
    lands_at: Time,
}

#[derive(Default)]
pub(super) struct Writers {
    registered: BTreeSet<Rid>,
    fenced: BTreeSet<Rid>,
    closed: BTreeSet<Rid>,
    /// The clients that may have an entry, and whose end no leader has acknowledged.
    pub(super) unreported: BTreeSet<ProcId>,
    pub(super) episodes: Option<Episodes>,
    tenures: Vec<Tenure>,
    /// For each lock, the highest token whose holder has written.
    newest: BTreeMap<u8, u64>,
    /// Each leader's running fence, and when it acts.
    fences: BTreeMap<ProcId, (Rid, Time)>,
}

impl Writers {
    /// The client stops writing under this lock, or under all, and its writes have completed.
    pub(super) fn finish(&mut self, now: Time, client: Rid, lock: Option<u8>) {
        for tenure in &mut self.tenures {
            if tenure.rid == client && lock.is_none_or(|lock| lock == tenure.lock) {
                tenure.is_writing = false;
                tenure.lands_at = tenure.lands_at.min(now);
            }
        }
    }
}

impl World {
    fn has_writers(&self) -> bool {
        self.options.durable.is_some_and(|profile| profile.has_writers)
    }

    /// A connected host whose client has registered, or can.
    pub(super) fn admissible_client(&self) -> Option<usize> {
        let is_registered = |&host: &usize| {
            let proc = self.process_on(host);
            proc.is_some_and(|proc| self.calls.writers.registered.contains(&self.procs[proc].rid))
        };
        let is_full = (0..self.hosts.len()).filter(is_registered).count() >= TABLE_ENTRIES.into();
        self.store_clients().find(|host| !is_full || is_registered(host))
    }

    /// Whether this client has closed, or its process was killed.
    pub(super) fn has_stopped_writing(&self, proc: ProcId) -> bool {
        let proc = &self.procs[proc];
        proc.dead && proc.ended.is_none() || self.calls.writers.closed.contains(&proc.rid)
    }

    /// An earlier client of this host and boot, whose end it can prove and has not reported.
    fn ended_neighbour(&self, proc: ProcId) -> Option<Rid> {
        let is_ended = |&&other: &&ProcId| {
            other != proc
                && self.procs[other].boot == self.procs[proc].boot
                && self.has_stopped_writing(other)
        };
        Some(self.procs[*self.calls.writers.unreported.iter().find(is_ended)?].rid)
    }

    pub(super) fn needs_table_call(&self, proc: ProcId) -> bool {
        self.ended_neighbour(proc).is_some() || !self.calls.writers.registered.contains(&self.procs[proc].rid)
    }

    /// Reports and a registration if the client needs them, and sometimes a release.
    pub(super) fn draw_table_call(&mut self, proc: ProcId) -> Option<TableCall> {
        if !self.has_writers() {
            return None;
        }
        // Among random faults, most hosts leave their ended clients to the fence.
        if let Some(ended) = self.ended_neighbour(proc)
            && (self.calls.writers.episodes.is_some() || self.dice.one_in(10))
        {
            return Some(TableCall::Report(ended));
        }
        let host = self.procs[proc].host;
        let rid = self.procs[proc].rid;
        let mut tenures = self.calls.writers.tenures.iter();
        let former = tenures.find(|it| it.is_writing && it.proc != proc && self.procs[it.proc].host == host);
        match former.map(|it| it.rid) {
            former @ Some(_) if self.dice.one_in(20) => Some(TableCall::Release(former)),
            _ if !self.calls.writers.registered.contains(&rid) => Some(TableCall::Register),
            _ if self.chaos && self.dice.one_in(30) => Some(TableCall::Release(None)),
            _ => None,
        }
    }

    pub(super) fn send_to_table(&mut self, proc: ProcId, call: TableCall) {
        let host = self.procs[proc].host;
        let rid = self.procs[proc].rid;
        match call {
            TableCall::Register => {
                self.calls.writers.closed.remove(&rid);
                self.calls.writers.unreported.insert(proc);
            }
            TableCall::Release(former) => self.stop_writing(former.unwrap_or(rid)),
            TableCall::Report(_) => {}
        }
        let address = self.hosts[host].addr.ip();
        let write_time = Duration(self.slow_write_time(proc).unwrap_or(0));
        let endpoints = self.hosts[host].process.as_deref_mut().and_then(endpoints_of);
        let client = &mut endpoints.expect("the process runs").client;
        let sent = match call {
            TableCall::Register => {
                client.register_with_write_time(address, host_id(host), self.procs[proc].boot, write_time)
            }
            TableCall::Release(former) => client.release(former),
            TableCall::Report(ended) => client.confirm_fence(ended),
        };
        sent.expect("the client is idle");
        note!(self, &self.procs[proc].name, "calls {call:?}");
        self.touch(host);
    }

    /// The client closes. Its last writes have completed, or have failed and may still land.
    pub(super) fn stop_writing(&mut self, client: Rid) {
        self.calls.writers.registered.remove(&client);
        if !self.calls.writers.closed.insert(client) {
            return;
        }
        if self.dice.one_in(2) {
            self.check.counts.failed_client_writes += self.issue_last_writes(client);
        } else {
            self.calls.writers.finish(self.now, client, None);
        }
    }

    /// Whether a client that has ended has a write in flight, for which a leader may be waiting.
    pub(super) fn has_orphaned_write(&self) -> bool {
        let mut tenures = self.calls.writers.tenures.iter();
        tenures.any(|it| it.lands_at > self.now && (!it.is_writing || self.has_stopped_writing(it.proc)))
    }

    pub(super) fn check_table_response(
        &mut self,
        proc: ProcId,
        call: TableCall,
        response: Result<&[u8], Error>,
    ) {
        let writers = &mut self.calls.writers;
        match (call, response) {
            (TableCall::Register, Ok([])) => _ = writers.registered.insert(self.procs[proc].rid),
            (TableCall::Register, Err(Error::TooManyFencedClients)) if writers.episodes.is_none() => {}
            (TableCall::Release(None), Ok([])) => _ = writers.unreported.remove(&proc),
            (TableCall::Release(Some(ended)) | TableCall::Report(ended), Ok([])) => {
                writers.unreported.remove(&self.by_rid[&ended]);
            }
            _ => violate!(
                self,
                "{} receives {response:?} for {call:?}",
                self.procs[proc].name
            ),
        }
    }

    pub(super) fn begin_writing(&mut self, proc: ProcId, lock: u8, token: u64) {
        if self.has_writers() {
            let rid = self.procs[proc].rid;
            self.calls.writers.tenures.push(Tenure {
                proc,
                rid,
                lock,
                token,
                is_writing: !self.calls.writers.fenced.contains(&rid),
                lands_at: 0,
            });
            self.write_as(self.calls.writers.tenures.len() - 1);
            self.write_directly();
        }
    }

    /// Most random faults would miss the few writers, so this sometimes takes one out of the cluster.
    pub(super) fn lose_a_writer(&mut self) {
        let mut tenures = self.calls.writers.tenures.iter();
        let Some(tenure) = tenures.find(|it| it.is_writing && self.is_running(it.proc)) else {
            return;
        };
        let proc = tenure.proc;
        let host = self.procs[proc].host;
        match self.dice.below(12) {
            0 | 1 => {
                self.force(host);
                self.after(500_000, SimEvent::Start(host));
            }
            2 => {
                self.pause(host);
                let time = self.dice.between(1_000_000, 30_000_000);
                self.after(time, SimEvent::Resume(proc));
            }
            _ => {}
        }
    }

    /// Each writer that is not frozen issues a write.
    pub(super) fn write_directly(&mut self) {
        let now = self.now;
        self.calls
            .writers
            .tenures
            .retain(|it| it.is_writing || it.lands_at > now);
        for index in 0..self.calls.writers.tenures.len() {
            let proc = self.calls.writers.tenures[index].proc;
            if self.procs[proc].dead || self.is_running(proc) {
                self.write_as(index);
            }
        }
    }

    /// Among random faults, every third host has a data disk that is slower than the voters' W, and says so.
    fn slow_write_time(&self, proc: ProcId) -> Option<Time> {
        let is_slow = self.calls.writers.episodes.is_none() && self.procs[proc].host % 3 == 2;
        is_slow.then(|| 3 * self.write_time())
    }

    fn write_as(&mut self, index: usize) {
        let slow = self.slow_write_time(self.calls.writers.tenures[index].proc);
        let latency = self.dice.between(0, slow.unwrap_or(self.write_time()));
        let writers = &mut self.calls.writers;
        let tenure = &mut writers.tenures[index];
        let proc = &self.procs[tenure.proc];
        let host = &self.hosts[proc.host];
        let has_crashed = proc.dead && proc.ended.is_none();
        tenure.is_writing &= !has_crashed && host.power && host.boot == proc.boot;
        if !tenure.is_writing {
            return;
        }
        tenure.lands_at = tenure.lands_at.max(self.now + latency);
        let Tenure { lock, token, .. } = *tenure;
        let newest = writers.newest.entry(lock).or_default();
        *newest = token.max(*newest);
        let is_late = |it: &&Tenure| it.lock == lock && it.token < *newest && it.lands_at > self.now;
        if let Some(late) = writers.tenures.iter().find(is_late) {
            let name = &self.procs[late.proc].name;
            violate!(
                self,
                "{name} writes under lock {lock} after its successor has begun"
            );
        }
    }

    /// The leader's platform: fences one quarantined client at a time. That may fail, or take long.
    pub(super) fn fence_quarantined(&mut self, process: &mut Process) {
        let leader = process.id;
        let host = self.procs[leader].host;
        let (true, Some(endpoints)) = (self.has_writers(), endpoints_of(process)) else {
            return;
        };
        let Some(&(victim, acts_at)) = self.calls.writers.fences.get(&leader) else {
            if let Some(client) = endpoints
                .server
                .quarantined(self.hosts[host].clock.local(self.now))
                .next()
            {
                if self.calls.writers.episodes.is_some() {
                    // These runs have no operator.
                    if !client.is_fence_due {
                        return;
                    }
                    self.check_client_fence(leader, client.rid);
                }
                let delay = if client.is_fence_due {
                    self.dice.scattered(1_000, 1_000_000)
                } else {
                    OPERATOR_TIME
                };
                self.calls
                    .writers
                    .fences
                    .insert(leader, (client.rid, self.now + delay));
            }
            return;
        };
        if self.now < acts_at {
            return;
        }
        self.calls.writers.fences.remove(&leader);
        let outcome = match self.dice.below(4) {
            0 if self.chaos => FenceOutcome::Failed,
            1 => FenceOutcome::Drained,
            _ => FenceOutcome::Done,
        };
        note!(
            self,
            &self.procs[leader].name,
            "fences client {victim}: {outcome:?}"
        );
        if outcome != FenceOutcome::Failed {
            self.fence_writer(victim, outcome);
        }
        // If the server is busy, it lists the client again.
        let _ = endpoints.server.confirm_fence(victim, outcome);
    }

    /// Returns how many of them are in flight.
    fn issue_last_writes(&mut self, client: Rid) -> u64 {
        let mut in_flight = 0;
        for index in 0..self.calls.writers.tenures.len() {
            if self.calls.writers.tenures[index].rid == client {
                self.write_as(index);
                let tenure = &mut self.calls.writers.tenures[index];
                tenure.is_writing = false;
                in_flight += u64::from(tenure.lands_at > self.now);
            }
        }
        in_flight
    }

    fn fence_writer(&mut self, victim: Rid, outcome: FenceOutcome) {
        self.calls.writers.fenced.insert(victim);
        self.check.counts.late_client_writes += self.issue_last_writes(victim);
        if outcome == FenceOutcome::Drained {
            self.calls.writers.finish(self.now, victim, None);
        }
    }
}
