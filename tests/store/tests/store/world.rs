//! Servers, clients and their streams. Each step does one random thing.

use std::collections::{BTreeSet, VecDeque};

use fastrand::Rng;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::Term;
use ostrakon_core::format::wire::BODY_BYTES_MAX;
use ostrakon_core::server::stream::{Action, Backend, Caller, Phase, Seat, Site};
use ostrakon_core::store::rules::Rules;
use ostrakon_core::store::*;
use ostrakon_core::{
    BlockNo, DiskError, DiskOutcome, Duration, Geometry, Instant, Rid, SuperBlock, VolumeId, VolumeKey,
};

use super::answers::{Call, Calls, LANES};
use super::device::{Device, Flight};
use super::holders::{holder, name_holders};
use super::machine::{Heap, Machine};

const VOLUME: VolumeId = VolumeId([7; 16]);

const GREETING: [u8; 6] = [0, 2, 0xff, 0xff, 0xff, 0xff];

/// A store, with or without maintenance.
trait AnyStore: Backend + AsMut<Store<Heap>> {}

impl<S: Backend + AsMut<Store<Heap>>> AnyStore for S {}

/// With maintenance, a late write lands within this time.
const WRITE_TIME: Duration = Duration::from_millis(200);

struct Server {
    store: Box<dyn AnyStore>,
    term: u64,
    transfer_blocks: usize,
    flights: Vec<Flight>,
    phase: Phase,
    has_input: bool,
    seat: Option<SeatNumber>,
    /// The steps for which this server is paused, with its transfers.
    pause: u32,
}

pub(crate) struct Late {
    term: u64,
    seat: Option<SeatNumber>,
    flight: Flight,
}

pub(crate) struct User {
    pub(crate) client: Client<Calls, LANES>,
    pub(crate) is_mounted: bool,
    /// The frames of the server wait in the connection.
    pub(crate) is_deaf: bool,
    /// The term of the server that this client is connected to.
    server: Option<u64>,
    up: VecDeque<Vec<u8>>,
    down: VecDeque<Vec<u8>>,
}

/// Frames that a connection holds in each direction.
const CONNECTION_FRAMES: usize = 3;

pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now: Instant,
    pub(crate) device: Device,
    pub(crate) users: Vec<User>,
    pub(crate) machine: Machine,
    pub(crate) rules: Rules,
    pub(crate) notices: Vec<Notice>,
    /// Writes that were issued.
    pub(crate) writes: u64,
    /// Of a thousand reads, this many fail.
    pub(crate) read_errors: u32,
    failed: BTreeSet<u64>,
    /// The client is of a release that does not greet.
    pub(crate) old_user: Option<usize>,
    /// The frames of all users come from this mount, if it is set. All such mounts stay while one
    /// is set.
    pub(crate) alias: Option<Rid>,
    pub(crate) state: SuperBlock,
    site: Site,
    pub(crate) layout: Layout,
    /// Whether the next leader executes maintenance.
    pub(crate) is_maintained: bool,
    quiet_at: Instant,
    /// The last one leads. The others were not fenced.
    servers: Vec<Server>,
    /// Writes of dead servers that may still land.
    pub(crate) late: Vec<Late>,
    has_seats: bool,
    /// The term of the last server that has recovered.
    recovered_term: u64,
    buffer: Vec<u8>,
}

pub(crate) fn rid(user: usize) -> Rid {
    Rid::new(100 + user as u64).unwrap()
}

impl World {
    pub(crate) fn new(seed: u64, layout: Layout, machine: Machine, users: usize) -> Self {
        let geometry = Geometry::plan(layout.blocks() + 1000, users as u32).unwrap();
        let geometry = if layout.has_seats() {
            geometry.with_seats()
        } else {
            geometry
        };
        let (state, mut device) = (
            SuperBlock::of_new_volume(VOLUME, VolumeKey([1; 32]), 1, geometry),
            Device::default(),
        );
        let write = |at: BlockNo, bytes: &[u8]| {
            device.blocks.insert(at.0 - geometry.reserved.0, bytes.to_vec());
            Ok::<(), ()>(())
        };
        NewStore::new(&state, layout, crc32c::crc32c)
            .lay_out(&mut [0; BLOCK_BYTES], write)
            .unwrap();
        if layout.has_seats() {
            name_holders(&state, &mut device);
        }
        let user = |_| User {
            client: Client::new(Calls {
                takes_long_keys: layout.is_large(),
                ..Calls::default()
            }),
            is_mounted: true,
            is_deaf: false,
            server: None,
            up: VecDeque::new(),
            down: VecDeque::new(),
        };
        Self {
            rng: Rng::with_seed(seed),
            now: Instant(1),
            device,
            users: (0..users).map(user).collect(),
            machine,
            rules: Rules::ALL,
            notices: Vec::new(),
            writes: 0,
            read_errors: 0,
            failed: BTreeSet::new(),
            old_user: None,
            alias: None,
            is_maintained: false,
            quiet_at: Instant::NEVER,
            layout,
            state,
            site: Site {
                volume: VOLUME,
                first: geometry.reserved,
                blocks: layout.blocks(),
                term: Term(0),
                clients: users as u32,
                checksum: crc32c::crc32c,
            },
            servers: Vec::new(),
            late: Vec::new(),
            has_seats: layout.has_seats(),
            recovered_term: 0,
            buffer: Vec::new(),
        }
    }

    /// The same new world with leaders that perform maintenance.
    pub(crate) fn maintained(mut self) -> Self {
        self.is_maintained = true;
        for user in &mut self.users {
            user.client = Client::new(Calls::default()).renewing_sessions();
        }
        self
    }

    /// The number in the volume of a block of the store.
    pub(crate) fn block_number(&self, at: u64) -> BlockNo {
        BlockNo(self.site.first.0 + at)
    }

    /// Starts a leader. Earlier ones that still run have no fence.
    pub(crate) fn elect(&mut self) {
        let seat = self.has_seats.then(|| SeatNumber::ALL[self.rng.usize(..2)]);
        self.elect_in(seat);
    }

    /// The same with this seat. Its earlier leader ends, and so do that leader's writes (F2).
    pub(crate) fn elect_in(&mut self, seat: Option<SeatNumber>) {
        self.site.term.0 += 1;
        let (term, machine, mut site) = (self.site.term.0, self.machine, self.site);
        let mut store = Store::new(Heap::new(machine, &self.layout), machine.parallel).with_rules(self.rules);
        if let Some(number) = seat {
            self.end_servers(|server| server.seat == seat);
            for mut late in self.late.extract_if(.., |late| late.seat == seat) {
                self.device.complete(&mut late.flight);
            }
            // An election without a fence may repeat a term.
            (store, site.term) = (store.with_seat(number, holder(number)), Term(1));
        } else {
            // A block set (turn) is reused after four epochs, and a leader may consume two.
            self.servers.retain(|server| server.term + 2 >= term);
            self.late.retain(|late| late.term + 2 >= term);
        }
        let mut store: Box<dyn AnyStore> = match self.is_maintained {
            true => Box::new(Maintained::new(store, self.layout)),
            false => Box::new(store),
        };
        store.start(&site);
        if self.is_maintained {
            self.quiet_at = self.now + WRITE_TIME;
            store.expect_late_writes(self.quiet_at);
        }
        self.servers.push(Server {
            store,
            term,
            transfer_blocks: machine.transfer_blocks,
            flights: Vec::new(),
            phase: Phase::Starting,
            has_input: true,
            seat,
            pause: 0,
        });
    }

    /// Pauses a seat's leader for this many steps, or resumes it.
    pub(crate) fn pause(&mut self, seat: SeatNumber, steps: u32) {
        let of_seat = self.servers.iter_mut().filter(|server| server.seat == Some(seat));
        of_seat.for_each(|server| server.pause = steps);
    }

    /// Ends all servers. Each write in flight is lost, whole, torn or late.
    pub(crate) fn crash(&mut self) {
        self.end_servers(|_| true);
    }

    fn end_servers(&mut self, ends: impl Fn(&Server) -> bool) {
        for server in self.servers.extract_if(.., |server| ends(server)) {
            let (term, seat) = (server.term, server.seat);
            for mut flight in server.flights.into_iter().filter(Flight::is_write) {
                match self.rng.u8(..5) {
                    0 => {}
                    1 => _ = self.device.complete(&mut flight),
                    2 => self.device.tear(&flight, &mut self.rng),
                    _ => self.late.push(Late { term, seat, flight }),
                }
            }
        }
    }

    pub(crate) fn fail_over(&mut self) {
        self.crash();
        self.device.cut_power(&mut self.rng);
        self.elect();
    }

    /// Lets the leader make its last checkpoint, and ends it.
    pub(crate) fn stop_cleanly(&mut self) {
        (0..self.users.len()).for_each(|user| self.disconnect(user));
        let leader = self.servers.len() - 1;
        let mut turns = 0..1_000_000;
        let finishes = self.servers[leader].store.finish();
        while finishes && self.servers[leader].phase == Phase::Running {
            turns.next().expect("the stop ends");
            self.now += Duration(20);
            self.servers[leader].has_input |= self.read_errors > 0;
            self.turn(leader);
        }
        self.crash();
    }

    pub(crate) fn store(&mut self) -> &mut Store<Heap> {
        (*self.servers.last_mut().expect("a leader").store).as_mut()
    }

    /// The transfers of the leader that are in flight.
    pub(crate) fn flights(&mut self) -> &mut Vec<Flight> {
        &mut self.servers.last_mut().expect("a leader").flights
    }

    /// Completes a transfer that was taken from [`flights`](Self::flights).
    pub(crate) fn complete(&mut self, mut flight: Flight) {
        let (server, tag) = (self.servers.last_mut().expect("a leader"), flight.transfer.tag);
        server
            .store
            .handle_disk(self.now, tag, self.device.complete(&mut flight));
        server.has_input = true;
    }

    /// The leaders so far.
    pub(crate) const fn terms(&self) -> u64 {
        self.site.term.0
    }

    /// Whether the leader has recovered, and no earlier one runs.
    pub(crate) fn has_one_leader(&self) -> bool {
        matches!(&self.servers[..], [one] if one.term == self.recovered_term)
    }

    pub(crate) fn disconnect(&mut self, user: usize) {
        let old = self.users[user].server.take();
        if let Some(server) = self.servers.iter_mut().find(|server| Some(server.term) == old) {
            server.store.end_stream(Seat(user as u32));
            server.has_input = true;
        }
        self.users[user].up.clear();
        self.users[user].down.clear();
    }

    pub(crate) fn evict(&mut self, user: usize) {
        self.disconnect(user);
        self.users[user].is_mounted = false;
        for server in &mut self.servers {
            server.store.client_gone();
        }
    }

    /// Begins a request on a free lane, and returns its index among the user's calls.
    pub(crate) fn begin(&mut self, user: usize, request: &Request<'_>) -> usize {
        let mut bytes = vec![0; request.encode(&mut []).unwrap_err()];
        request.encode(&mut bytes).unwrap();
        self.begin_bytes(user, bytes)
    }

    pub(crate) fn begin_bytes(&mut self, user: usize, request: Vec<u8>) -> usize {
        let client = &mut self.users[user].client;
        let (lane, index) = (
            client.free_lane().expect("a free lane"),
            client.application.all.len(),
        );
        client.application.all.push(Call {
            request,
            ..Call::default()
        });
        client.application.on_lane[usize::from(lane.0)] = index;
        client.begin(lane);
        index
    }

    /// The lane of a call that has not ended.
    pub(crate) fn lane(&self, user: usize, call: usize) -> Lane {
        let client = &self.users[user].client;
        let has_call =
            |&lane: &Lane| client.is_busy(lane) && client.application.on_lane[usize::from(lane.0)] == call;
        (0..LANES as u8)
            .map(Lane)
            .find(has_call)
            .expect("the call is open")
    }

    pub(crate) fn call(&self, user: usize, call: usize) -> &Call {
        &self.users[user].client.application.all[call]
    }

    /// Runs until a request is answered.
    pub(crate) fn ask(&mut self, user: usize, request: &Request<'_>) -> Call {
        let call = self.begin(user, request);
        self.finish(user, call)
    }

    /// Runs until a call has ended.
    pub(crate) fn finish(&mut self, user: usize, call: usize) -> Call {
        self.run_until(|world| world.call(user, call).result.is_some());
        self.call(user, call).clone()
    }

    pub(crate) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let until = self.now + Duration::from_secs(600);
        while !is_done(self) {
            assert!(self.now < until, "no progress");
            self.step();
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        self.run_until(|world| world.now >= until);
    }

    /// Stays idle until even a firmware leader has written its checkpoint.
    pub(crate) fn await_idle_checkpoint(&mut self) {
        self.run_for(Duration::from_secs(1));
        self.now += Duration::from_secs(120);
        self.run_for(Duration::from_secs(5));
    }

    pub(crate) fn step(&mut self) {
        self.now += Duration(20);
        while self.now >= self.quiet_at
            && let Some(mut late) = self.late.pop()
        {
            self.device.complete(&mut late.flight);
        }
        if !self.late.is_empty() && self.rng.u32(..150) == 0 {
            let Late { mut flight, .. } = self.late.swap_remove(self.rng.usize(..self.late.len()));
            self.device.complete(&mut flight);
        }
        let mut is_active = false;
        for user in 0..self.users.len() {
            is_active |= self.move_frames(user);
        }
        for server in 0..self.servers.len() {
            is_active |= self.turn(server);
        }
        let has_failed = |server: &Server| matches!(server.phase, Phase::Failed(_));
        match self.has_seats {
            true => self.end_servers(has_failed),
            false => self.servers.retain(|server| !has_failed(server)),
        }
        if self
            .servers
            .last()
            .is_none_or(|server| server.term < self.site.term.0)
        {
            if self.has_seats {
                self.elect()
            } else {
                self.fail_over()
            }
        } else if !is_active {
            self.now += Duration::from_millis(10);
        }
    }

    fn move_frames(&mut self, index: usize) -> bool {
        let (user, mut frame) = (&mut self.users[index], [0; BODY_BYTES_MAX]);
        let leader = self
            .servers
            .last()
            .filter(|server| server.phase != Phase::Starting);
        let leader = leader.map(|server| server.term).filter(|_| user.is_mounted);
        let Some(server) = self
            .servers
            .iter_mut()
            .find(|server| Some(server.term) == user.server)
        else {
            self.disconnect(index);
            self.users[index].server = leader;
            self.users[index].client.begin_stream();
            return leader.is_some();
        };
        while user.up.len() < CONNECTION_FRAMES
            && let Some(length) = user.client.give(&mut frame)
        {
            if self.old_user != Some(index) || frame[..length] != GREETING {
                user.up.push_back(frame[..length].to_vec());
            }
        }
        let is_active = !user.up.is_empty() || !user.down.is_empty() && !user.is_deaf;
        if server.pause == 0
            && self.rng.bool()
            && let Some(frame) = user.up.pop_front()
        {
            match server.phase {
                Phase::Off | Phase::Unavailable => user.client.refused(),
                _ if !server.store.accepts(&frame) => user.client.refused(),
                _ => server
                    .store
                    .take(Seat(index as u32), self.alias.unwrap_or(rid(index)), &frame)
                    .expect("a valid frame"),
            }
            server.has_input = true;
        }
        if !user.is_deaf
            && self.rng.bool()
            && let Some(frame) = user.down.pop_front()
        {
            user.client.take(&frame).expect("a valid frame");
            server.has_input = true;
        }
        is_active
    }

    /// Completes a transfer, and polls the store if that is due. So a lost wake-up stops the world.
    fn turn(&mut self, index: usize) -> bool {
        let (server, now) = (&mut self.servers[index], self.now);
        if server.pause > 0 {
            server.pause -= 1;
            return true;
        }
        let is_ready = |flight: &&Flight| !self.device.holds(flight, now);
        let ready = server.flights.iter().filter(is_ready).count();
        if ready > 0 && self.rng.u8(..3) == 0 {
            let mut indexes = (0..server.flights.len()).filter(|&index| is_ready(&&server.flights[index]));
            let index = indexes.nth(self.rng.usize(..ready)).expect("it was counted");
            let mut flight = server.flights.swap_remove(index);
            let (tag, fails) = (flight.transfer.tag, self.rng.u32(..1000) < self.read_errors);
            // These errors are transient: no block fails twice in a row.
            let fails = fails && self.failed.insert(flight.transfer.first);
            if !fails {
                self.failed.remove(&flight.transfer.first);
            }
            let outcome = match flight.transfer.action {
                Action::Read if fails => DiskOutcome::Failed(DiskError::TimedOut),
                _ => self.device.complete(&mut flight),
            };
            server.store.handle_disk(now, tag, outcome);
            server.has_input = true;
        }
        if !std::mem::take(&mut server.has_input) && server.store.next_deadline().is_none_or(|at| at > now) {
            return ready > 0;
        }
        let is_mounted = |client: Rid| {
            self.alias.is_some()
                || self
                    .users
                    .iter()
                    .zip(0..)
                    .any(|(user, index)| user.is_mounted && rid(index) == client)
        };
        server.phase = server.store.poll(now, Some(&is_mounted));
        if server.store.take_restart() {
            (0..self.users.len()).for_each(|user| self.disconnect(user));
        }
        let server = &mut self.servers[index];
        while let Some(notice) = (*server.store).as_mut().poll_notice() {
            if let Notice::Recovered { .. } = notice {
                self.recovered_term = server.term;
            }
            self.notices.push(notice);
        }
        let mut frame = [0; BODY_BYTES_MAX];
        while let Some(Seat(user)) = server
            .store
            .choose_seat(&mut |seat| self.users[seat.0 as usize].down.len() < CONNECTION_FRAMES)
        {
            let given = server
                .store
                .give(&mut frame)
                .map(|length| frame[..length].to_vec());
            self.users[user as usize].down.extend(given);
        }
        self.buffer.resize(server.transfer_blocks * BLOCK_BYTES, 0xa5);
        while let Some(transfer) = server.store.poll_disk(now, &mut self.buffer) {
            assert!(
                transfer.first + u64::from(transfer.count)
                    <= self.site.blocks.max(server.store.grown_blocks()),
                "{transfer:?}"
            );
            let mut flight = Flight {
                transfer,
                bytes: Vec::new(),
                issued: now,
            };
            if flight.is_write() {
                flight.bytes = self.buffer[..transfer.count as usize * BLOCK_BYTES].to_vec();
                self.writes += 1;
            }
            server.flights.push(flight);
        }
        true
    }
}
