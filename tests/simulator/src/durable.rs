//! Runs in which every node calls an ID allocator with locks, on core's `durable` adapter.
//!
//! On top of the usual faults, leaders die with a write in flight, and the whole cluster loses power.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::durable::{Application, Buffer, Client, Error, Request, Server, Spec};
use ostrakon_core::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};
use ostrakon_core::{DiskOutcome, Instant, Rid};

use super::dice::Dice;
use super::direct_writers::{TABLE_ENTRIES, TableCall, Writers};
use super::disk::{Area, WriteFault};
use super::host::Process;
use super::machine::Machine;
use super::options::{Options, Span};
use super::power_cut::{Cut, CutAt};
use super::trace::note;
use super::world::{SimEvent, World, violate};

const LOCKS: u8 = 2;
/// How far a restore advances the IDs. A run issues fewer.
pub(super) const RESTORE_STEP: u64 = 1 << 20;
const SEED: u64 = 0x64_75_72_61_62_6c_65;
const SPEC: Spec = Spec::new("allocator", 1, 9_000, 24);

/// How the allocator is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DurableProfile {
    /// Time between two bursts of requests.
    pub every: Span,
    /// The size to which the state is padded.
    pub state_bytes: usize,
    /// Whether the adapter learns of late writes. Without that, the search must fail.
    pub waits: bool,
    /// Only so many hosts, from the first on, have the application's server.
    pub servers: usize,
    /// Whether the clients are fenced clients, and write under their locks.
    pub has_writers: bool,
}

impl DurableProfile {
    pub(super) const fn spec(self) -> Spec {
        if self.has_writers {
            SPEC.with_fenced_clients(TABLE_ENTRIES)
        } else {
            SPEC
        }
    }
}

impl Options {
    pub(super) fn draw_durable(&mut self, seed: u64, has_writers: bool) {
        let mut dice = Dice::new(seed ^ SEED);
        self.durable = Some(DurableProfile {
            every: Span(0, dice.scattered(50_000, 1_000_000)),
            state_bytes: dice.pick(&[64, 64, 3_952, 9_000]).unwrap_or(64),
            waits: true,
            has_writers,
            // No leader stays if the only voters with the application remain broken or unreachable.
            servers: if self.partitioned.is_empty()
                && self.unreachable.is_none()
                && self.degraded.is_none()
                && dice.one_in(3)
            {
                dice.between(1, 2) as usize
            } else {
                usize::MAX
            },
        });
        self.fence.late_ppm = self.fence.late_ppm.max(800_000);
        // Only a quick failover can overtake a late write.
        if dice.one_in(2) {
            (self.fence.delay, self.fence.report) = (Span(500, 5_000), Span(0, 1_000));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Call {
    Next,
    Lock(u8),
    Unlock(u8),
    Table(TableCall),
}

/// Each request takes an ID. The state's words are each lock's holder, and then copies of the last ID,
/// which reveal a mixture of two commits.
#[derive(Clone, Debug)]
pub(super) struct Allocator {
    state_bytes: usize,
}

impl Application for Allocator {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        state.resize(self.state_bytes)?;
        let (holders, ids) = state.as_chunks_mut::<8>().0.split_at_mut(LOCKS.into());
        assert!(ids.iter().all(|id| *id == ids[0]), "a commit is atomic");
        ids.fill((u64::from_le_bytes(ids[0]) + 1).to_le_bytes());
        let holder = &mut holders[usize::from(request.body[1])];
        let client = request.client.value().to_le_bytes();
        response.extend(&ids[0])?;
        response.extend(holder)?;
        match request.body[0] {
            b'l' if *holder == [0; 8] => *holder = client,
            b'u' if *holder == client => *holder = [0; 8],
            _ => {}
        }
        Ok(())
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        let holders = state.as_chunks_mut().0.iter_mut().take(LOCKS.into());
        for holder in holders.filter(|holder| **holder == client.value().to_le_bytes()) {
            holder.fill(0);
        }
    }

    fn restored(&self, state: &mut Buffer<'_>) {
        state.resize(self.state_bytes).expect("the state fits");
        for id in state.as_chunks_mut().0.iter_mut().skip(LOCKS.into()) {
            *id = (u64::from_le_bytes(*id) + RESTORE_STEP).to_le_bytes();
        }
    }
}

/// The server and the client of one node.
#[derive(Clone, Debug)]
pub(super) struct Endpoints {
    pub(super) server: Server<Allocator, Vec<u8>>,
    waits: bool,
    pub(super) has_server: bool,
    pub(super) client: Client,
}

impl Endpoints {
    pub(super) fn new(
        profile @ DurableProfile {
            state_bytes,
            waits,
            servers,
            ..
        }: DurableProfile,
        host: usize,
        clients: u32,
    ) -> Box<Self> {
        let server = Server::new(
            profile.spec(),
            Allocator { state_bytes },
            vec![0xa5; profile.spec().memory_bytes(clients)],
        );
        Box::new(Self {
            server,
            waits,
            has_server: host < servers,
            client: Client::new(profile.spec()),
        })
    }
}

impl Backend for Endpoints {
    fn start(&mut self, site: &Site) {
        self.server.start(site);
    }
    fn expect_late_writes(&mut self, until: Instant) {
        self.server
            .expect_late_writes(if self.waits { until } else { Instant(0) });
    }
    fn accepts(&self, frame: &[u8]) -> bool {
        self.server.accepts(frame)
    }
    fn is_unfit(&self) -> bool {
        self.server.is_unfit()
    }
    fn is_required(&self) -> bool {
        self.server.is_required()
    }
    fn finish(&mut self) -> bool {
        self.server.finish()
    }
    fn handle_membership(&mut self, change: Membership) {
        self.server.handle_membership(change);
    }
    fn stop(&mut self) {
        self.server.stop();
    }
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        self.server.poll(now, is_mounted)
    }
    fn next_deadline(&self) -> Option<Instant> {
        self.server.next_deadline()
    }
    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        self.server.take(seat, client, frame)
    }
    fn end_stream(&mut self, seat: Seat) {
        self.server.end_stream(seat);
    }
    fn client_gone(&mut self) {
        self.server.client_gone();
    }
    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        self.server.choose_seat(has_room)
    }
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.server.give(frame)
    }
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        self.server.poll_disk(now, buffer)
    }
    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) {
        self.server.handle_disk(now, tag, outcome);
    }
}

pub(super) fn endpoints_of(process: &mut Process) -> Option<&mut Endpoints> {
    match &mut process.mount {
        Machine::Ours(mount) => mount.service().durable.as_deref_mut(),
        Machine::Elector(_) | Machine::Of2019(_) => None,
    }
}

fn client_of(process: &mut Process) -> Option<&mut Client> {
    Some(&mut endpoints_of(process)?.client)
}

/// What the clients have sent and received.
#[derive(Default)]
pub(crate) struct Calls {
    pub(super) sent: u64,
    /// Each outstanding call, and the highest ID that was acknowledged before it.
    open: BTreeMap<Rid, (Call, u64)>,
    ids: BTreeSet<u64>,
    /// The clients that believe that they hold a lock.
    holders: BTreeSet<(u8, Rid)>,
    /// The holder that the last response has named.
    last_holder: Option<Rid>,
    pub(super) writers: Writers,
}

impl World {
    /// The processes, dead or alive, with a write to the state that may still land.
    fn state_writers(&self) -> impl Iterator<Item = usize> {
        self.in_flight
            .iter()
            .filter(|pending| {
                pending.may_land() && self.device.area(pending.first, pending.count) == Area::Store
            })
            .map(|pending| pending.proc)
    }

    /// Whether a leader reads the state although a dead or fenced one may still change it.
    fn loads_early(&self, proc: usize) -> bool {
        let is_former = |proc: usize| self.procs[proc].dead || self.procs[proc].fenced;
        !is_former(proc)
            && self.state_writers().any(is_former)
            && self.in_flight.iter().any(|pending| {
                pending.proc == proc
                    && !pending.is_write
                    && pending.count > 0
                    && self.device.area(pending.first, pending.count) == Area::Store
            })
    }

    /// A burst of requests. Sometimes the leader's next commit is slow, and it dies meanwhile.
    pub(super) fn durable_work(&mut self, profile: DurableProfile) {
        let writes = |host: &usize| {
            self.state_writers()
                .any(|proc| Some(proc) == self.process_on(*host))
        };
        if let Some(leader) = self.server().filter(writes)
            && self.dice.one_in(2)
        {
            if self.dice.one_in(3) {
                self.power_off(leader)
            } else {
                self.crash(leader)
            };
            self.after(500_000, SimEvent::Start(leader));
        } else if let Some(leader) = self.server()
            && self.dice.one_in(6)
        {
            self.hosts[leader].write_fault = Some(WriteFault {
                kind: |area| area == Area::Store,
                lands_after: Some(self.write_time() * 9 / 10),
                rest_later: None,
                fails: false,
            });
        }
        self.write_directly();
        self.lose_a_writer();
        for _ in 0..self.dice.scattered(1, 6) {
            let host = self.dice.below(self.hosts.len() as u64);
            self.call_any(host as usize);
        }
        let pause = profile.every.draw(&mut self.dice);
        self.after(pause, SimEvent::Work);
    }

    pub(super) fn call_any(&mut self, host: usize) {
        let lock = self.dice.below(u64::from(LOCKS) + 1) as u8;
        self.call(
            host,
            if lock < LOCKS {
                Call::Lock(lock)
            } else {
                Call::Next
            },
        );
    }

    pub(super) fn has_open_call(&self, proc: usize) -> bool {
        self.calls.open.contains_key(&self.procs[proc].rid)
    }

    pub(super) fn has_no_open_call(&self) -> bool {
        let mut procs = self.store_clients().filter_map(|host| self.process_on(host));
        !procs.any(|proc| self.has_open_call(proc))
    }

    /// The client on this host gives up its open call, and sends its release.
    pub(super) fn begin_close(&mut self, host: usize) -> Option<usize> {
        let proc = self.process_on(host)?;
        client_of(self.hosts[host].process.as_mut()?)?.cancel();
        self.open_table_call(proc, TableCall::Release(None));
        Some(proc)
    }

    fn open_table_call(&mut self, proc: usize, call: TableCall) {
        let rid = self.procs[proc].rid;
        if call == TableCall::Release(None) {
            self.calls.holders.retain(|&(_, holder)| holder != rid);
        }
        self.calls.open.insert(rid, (Call::Table(call), 0));
        self.send_to_table(proc, call);
    }

    /// A lock's holder releases it instead.
    fn call(&mut self, host: usize, call: Call) -> Option<()> {
        let proc = self.process_on(host).filter(|&proc| self.is_running(proc))?;
        let rid = Some(self.procs[proc].rid).filter(|rid| !self.calls.open.contains_key(rid))?;
        if let Some(call) = self.draw_table_call(proc) {
            self.open_table_call(proc, call);
            return None;
        }
        let (call, request) = match call {
            Call::Table(_) => return None,
            Call::Next => (call, [b'n', 0]),
            Call::Lock(lock) if !self.calls.holders.remove(&(lock, rid)) => (call, [b'l', lock]),
            Call::Lock(lock) | Call::Unlock(lock) => {
                self.calls.writers.finish(self.now, rid, Some(lock));
                (Call::Unlock(lock), [b'u', lock])
            }
        };
        client_of(self.hosts[host].process.as_mut()?)?
            .send(&request)
            .expect("the client is idle");
        note!(self, &self.procs[proc].name, "calls {call:?}");
        self.calls.sent += 1;
        self.calls
            .open
            .insert(rid, (call, self.calls.ids.last().copied().unwrap_or(0)));
        self.touch(host);
        Some(())
    }

    /// Checks the I/O and the response of a process's last turn.
    pub(super) fn check_durable(&mut self, process: &mut Process) {
        let proc = process.id;
        // The second copy hides one late write from the clients, so the responses would rarely reveal it.
        if self.options.durable.is_some() && (self.state_writers().count() > 1 || self.loads_early(proc)) {
            return violate!(
                self,
                "{} loads or commits while a late write may land",
                self.procs[proc].name
            );
        }
        self.fence_quarantined(process);
        let Some(response) = client_of(process).and_then(Client::take_response) else {
            return;
        };
        let name = self.procs[proc].name.clone();
        let rid = self.procs[proc].rid;
        let (call, floor) = self.calls.open.remove(&rid).expect("a call is open");
        if let Call::Table(call) = call {
            return self.check_table_response(proc, call, response);
        }
        let Ok(&[id, holder]) = response.map(|bytes| bytes.as_chunks().0) else {
            return violate!(self, "{name} receives {response:?}");
        };
        let id = u64::from_le_bytes(id);
        let holder = Rid::new(u64::from_le_bytes(holder));
        note!(
            self,
            &name,
            "receives ID {id} for {call:?}; the holder was {holder:?}"
        );
        self.check.counts.answered += 1;
        self.calls.last_holder = holder;
        if id <= floor || !self.calls.ids.insert(id) {
            violate!(self, "{name} receives ID {id} again, after {floor}");
        } else if id > self.calls.sent || matches!(call, Call::Lock(_)) && holder == Some(rid) {
            violate!(
                self,
                "a request was applied twice: {name} receives ID {id} for {call:?}"
            );
        } else if matches!(call, Call::Unlock(_)) && holder != Some(rid) {
            violate!(self, "{name} has lost its lock to {holder:?}");
        } else if let (Call::Lock(lock), None) = (call, holder) {
            self.calls.holders.insert((lock, rid));
            self.begin_writing(proc, lock, id);
            let holds = |&&(held, by): &&(u8, Rid)| {
                held == lock
                    && self.check.record(by).is_some()
                    && !self.procs[self.by_rid[&by]].unmounting
                    && !self.procs[self.by_rid[&by]].dead
            };
            if self.calls.holders.iter().filter(holds).count() > 1 {
                violate!(self, "{name} shares lock {lock} with another mounted client");
            }
        }
    }

    /// Extends the faults, and cuts the power of the device and all hosts at one of the next writes.
    pub(super) fn cut_durable_run(&mut self) {
        if self.options.durable.is_none() || self.failure.is_some() || self.dice.one_in(2) {
            return;
        }
        let cut = CutAt {
            write: self.dice.scattered(1, 60),
            cut: Cut::Mixed,
        };
        if self.run_until_cut(cut, self.now + 2_000_000) {
            for host in 0..self.hosts.len() {
                self.after(1_000, SimEvent::Start(host));
            }
        }
    }

    fn lacks_application(&self, host: usize) -> bool {
        self.options
            .durable
            .is_some_and(|profile| host >= profile.servers)
    }

    pub(super) fn leader_lacks_application(&self) -> bool {
        self.server().is_some_and(|host| self.lacks_application(host))
    }

    pub(super) fn voters_without_application(&self) -> u64 {
        (0..self.options.voters)
            .filter(|&host| self.lacks_application(host))
            .count() as u64
    }

    /// A leader without the application hands over, if a voter with it could lead and a quorum stays.
    pub(super) fn expect_application_leader(&mut self) {
        if self.voters_without_application() == 0 || self.failure.is_some() {
            return;
        }
        self.run_until_holds("a leader with the application", |world| {
            let could_serve = |host: usize| -> bool {
                let machine = world.hosts[host].process.as_ref().map(|process| &process.mount);
                !world.lacks_application(host)
                    && matches!(machine, Some(Machine::Ours(mount)) if mount.could_lead(world.hosts[host].clock.local(world.now)))
            };
            let staying = world.store_clients().filter(|&host| world.hosts[host].voter).count();
            let must_hand_over = staying >= usize::from(world.options.quorum_count)
                && world.leader_lacks_application()
                && world.store_clients().any(could_serve);
            !must_hand_over && world.is_converged() && world.is_settled()
        });
    }

    /// Every connected client gets its response, and no lock stays with a client that has departed.
    pub(super) fn expect_durable_responses(&mut self) {
        if self.options.durable.is_none() || self.leader_lacks_application() {
            return;
        }
        let is_idle = |world: &Self| world.server().is_some() && world.has_no_open_call();
        for lock in 0..LOCKS {
            let mut has_called = false;
            self.run_until_holds_mut("a lock without a departed holder", |world| {
                let (true, Some(host)) = (is_idle(world), world.admissible_client()) else {
                    return is_idle(world);
                };
                let is_sound = world
                    .calls
                    .last_holder
                    .is_none_or(|rid| world.check.record(rid).is_some());
                if !(has_called && is_sound) {
                    has_called = world.call(host, Call::Lock(lock)).is_some();
                    return false;
                }
                true
            });
        }
    }
}
