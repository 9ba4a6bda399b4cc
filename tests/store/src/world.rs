//! Servers, clients and their streams. Each step does one random thing.

use std::collections::{BTreeSet, VecDeque};

use fastrand::Rng;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::wire::BODY_BYTES_MAX;
use ostrakon_core::server::stream::{Action, Backend, Caller, Phase, Seat, Site};
use ostrakon_core::store::rules::Rules;
use ostrakon_core::store::*;
use ostrakon_core::{
    BlockNo, DiskError, DiskOutcome, Duration, Geometry, Instant, Rid, SuperBlock, Term, VolumeId, VolumeKey,
};

use crate::device::{Device, PendingIo};
use crate::holders::{assign_seats, holder};
use crate::machine::{Heap, Machine};
use crate::responses::{Call, Calls, LANES, USED_LANES};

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
    in_flight: Vec<PendingIo>,
    phase: Phase,
    has_input: bool,
    seat: Option<SeatNumber>,
    /// The steps for which this server is paused, with its transfers.
    pause: u32,
}

/// A dead server's write that may still land.
pub struct LateWrite {
    term: u64,
    seat: Option<SeatNumber>,
    io: PendingIo,
}

/// A client with its connection.
pub struct Node {
    /// The real store client.
    pub client: Client<Calls, LANES>,
    /// `false` after an eviction.
    pub is_mounted: bool,
    /// The frames of the server wait in the connection.
    pub is_receive_paused: bool,
    /// The term of the server that this client is connected to.
    server: Option<u64>,
    to_server: VecDeque<Vec<u8>>,
    to_client: VecDeque<Vec<u8>>,
}

/// Frames that a connection holds in each direction.
const CONNECTION_FRAMES: usize = 3;

/// One store with its disk, servers and clients.
pub struct World {
    /// Schedules the steps and the faults.
    pub rng: Rng,
    /// The simulated time.
    pub now: Instant,
    /// The shared disk.
    pub device: Device,
    /// The clients.
    pub nodes: Vec<Node>,
    /// The resources of the next leader.
    pub machine: Machine,
    /// The safety rules of the next leader.
    pub rules: Rules,
    /// The events of all servers so far.
    pub notices: Vec<Notice>,
    /// Writes that were issued.
    pub writes: u64,
    /// Of a thousand reads, this many fail.
    pub read_errors: u32,
    failed: BTreeSet<u64>,
    /// The client is of a release that does not greet.
    pub legacy_node: Option<usize>,
    /// The frames of all nodes come from this mount, if it is set. All such mounts stay while one
    /// is set.
    pub shared_rid: Option<Rid>,
    /// The volume's superblock.
    pub state: SuperBlock,
    site: Site,
    /// The layout that sizes the next leader's memory.
    pub layout: Layout,
    /// Whether the next leader executes maintenance.
    pub is_maintained: bool,
    /// Whether the leader announces wide lanes to a client that connects.
    pub has_wide_lanes: bool,
    quiet_at: Instant,
    /// The last one leads. The others were not fenced.
    servers: Vec<Server>,
    /// Writes of dead servers that may still land.
    pub late: Vec<LateWrite>,
    has_seats: bool,
    /// The term of the last server that has recovered.
    recovered_term: u64,
    buffer: Vec<u8>,
}

/// The mount ID of a node.
pub fn rid(node: usize) -> Rid {
    Rid::new(100 + node as u64).unwrap()
}

impl World {
    /// Formats a store. The first step elects a leader.
    pub fn new(seed: u64, layout: Layout, machine: Machine, nodes: usize) -> Self {
        let geometry = Geometry::plan(layout.blocks() + 1000, nodes as u32).unwrap();
        let geometry = if layout.has_seats() {
            geometry.with_seats()
        } else {
            geometry
        };
        let state = SuperBlock::of_new_volume(VOLUME, VolumeKey([1; 32]), 1, geometry);
        let mut device = Device::default();
        let write = |at: BlockNo, bytes: &[u8]| {
            device.blocks.insert(at.0 - geometry.reserved.0, bytes.to_vec());
            Ok::<(), ()>(())
        };
        NewStore::new(&state, layout, crc32c::crc32c)
            .lay_out(&mut [0; BLOCK_BYTES], write)
            .unwrap();
        if layout.has_seats() {
            assign_seats(&state, &mut device);
        }
        let node = |_| Node {
            client: Client::new(Calls {
                takes_long_keys: layout.is_large(),
                // The random runs fill every private value, and so set the mark of an import.
                accepts_unfinished_import: true,
                ..Calls::default()
            }),
            is_mounted: true,
            is_receive_paused: false,
            server: None,
            to_server: VecDeque::new(),
            to_client: VecDeque::new(),
        };
        Self {
            rng: Rng::with_seed(seed),
            now: Instant(1),
            device,
            nodes: (0..nodes).map(node).collect(),
            machine,
            rules: Rules::ALL,
            notices: Vec::new(),
            writes: 0,
            read_errors: 0,
            failed: BTreeSet::new(),
            legacy_node: None,
            shared_rid: None,
            is_maintained: false,
            has_wide_lanes: true,
            quiet_at: Instant::NEVER,
            layout,
            state,
            site: Site {
                volume: VOLUME,
                first: geometry.reserved,
                blocks: layout.blocks(),
                term: Term(0),
                clients: nodes as u32,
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
    pub fn maintained(mut self) -> Self {
        self.is_maintained = true;
        for node in &mut self.nodes {
            node.client = Client::new(Calls::default()).renewing_sessions();
        }
        self
    }

    /// The number in the volume of a block of the store.
    pub fn block_number(&self, at: u64) -> BlockNo {
        BlockNo(self.site.first.0 + at)
    }

    /// Starts a leader. Earlier ones that still run have no fence.
    pub fn elect(&mut self) {
        let seat = self.has_seats.then(|| SeatNumber::ALL[self.rng.usize(..2)]);
        self.elect_in(seat);
    }

    /// The same with this seat. Its earlier leader ends, and so do that leader's writes (F2).
    pub fn elect_in(&mut self, seat: Option<SeatNumber>) {
        self.site.term.0 += 1;
        let term = self.site.term.0;
        let machine = self.machine;
        let mut site = self.site;
        let mut store = Store::new(Heap::new(machine, &self.layout), machine.parallel).with_rules(self.rules);
        if let Some(number) = seat {
            self.end_servers(|server| server.seat == seat);
            for mut late in self.late.extract_if(.., |late| late.seat == seat) {
                self.device.complete(&mut late.io);
            }
            // An election without a fence may repeat a term.
            (store, site.term) = (store.with_seat(number, holder(number)), Term(1));
        } else {
            // A block set is reused after four epochs, and a leader may consume two.
            self.servers.retain(|server| server.term + 2 >= term);
            self.late.retain(|late| late.term + 2 >= term);
        }
        let mut store: Box<dyn AnyStore> = if self.is_maintained {
            Box::new(Maintained::new(store, self.layout))
        } else {
            Box::new(store)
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
            in_flight: Vec::new(),
            phase: Phase::Starting,
            has_input: true,
            seat,
            pause: 0,
        });
    }

    /// Pauses a seat's leader for this many steps, or resumes it.
    pub fn pause(&mut self, seat: SeatNumber, steps: u32) {
        let of_seat = self.servers.iter_mut().filter(|server| server.seat == Some(seat));
        for server in of_seat {
            server.pause = steps;
        }
    }

    /// Ends all servers. Each write in flight is lost, complete, torn or late.
    pub fn crash(&mut self) {
        self.end_servers(|_| true);
    }

    fn end_servers(&mut self, ends: impl Fn(&Server) -> bool) {
        for server in self.servers.extract_if(.., |server| ends(server)) {
            let term = server.term;
            let seat = server.seat;
            for mut io in server.in_flight.into_iter().filter(PendingIo::is_write) {
                match self.rng.u8(..5) {
                    0 => {}
                    1 => _ = self.device.complete(&mut io),
                    2 => self.device.tear(&io, &mut self.rng),
                    _ => self.late.push(LateWrite { term, seat, io }),
                }
            }
        }
    }

    /// Crashes all servers, cuts the disk's power, and starts a leader.
    pub fn fail_over(&mut self) {
        self.crash();
        self.device.cut_power(&mut self.rng);
        self.elect();
    }

    /// Lets the leader make its last checkpoint, and ends it.
    pub fn stop_cleanly(&mut self) {
        for node in 0..self.nodes.len() {
            self.disconnect(node);
        }
        let leader = self.servers.len() - 1;
        let mut polls = 0..1_000_000;
        let finishes = self.servers[leader].store.finish();
        while finishes && self.servers[leader].phase == Phase::Running {
            polls.next().expect("the stop ends");
            self.now += Duration(20);
            self.servers[leader].has_input |= self.read_errors > 0;
            self.poll_server(leader);
        }
        self.crash();
    }

    /// The leader's store.
    pub fn store(&mut self) -> &mut Store<Heap> {
        (*self.servers.last_mut().expect("a leader").store).as_mut()
    }

    /// The transfers of the leader that are in flight.
    pub fn in_flight(&mut self) -> &mut Vec<PendingIo> {
        &mut self.servers.last_mut().expect("a leader").in_flight
    }

    /// Completes a transfer that was taken from [`in_flight`](Self::in_flight).
    pub fn complete(&mut self, mut io: PendingIo) {
        let server = self.servers.last_mut().expect("a leader");
        let tag = io.transfer.tag;
        server
            .store
            .handle_disk(self.now, tag, self.device.complete(&mut io));
        server.has_input = true;
    }

    /// The leaders so far.
    pub const fn terms(&self) -> u64 {
        self.site.term.0
    }

    /// Whether the leader has recovered, and no earlier one runs.
    pub fn has_one_leader(&self) -> bool {
        matches!(&self.servers[..], [one] if one.term == self.recovered_term)
    }

    /// Drops a node's connection and the frames in it. A mounted node then reconnects.
    pub fn disconnect(&mut self, node: usize) {
        let old = self.nodes[node].server.take();
        if let Some(server) = self.servers.iter_mut().find(|server| Some(server.term) == old) {
            server.store.end_stream(Seat(node as u32));
            server.has_input = true;
        }
        self.nodes[node].to_server.clear();
        self.nodes[node].to_client.clear();
    }

    /// Disconnects a node, and ends its mount.
    pub fn evict(&mut self, node: usize) {
        self.disconnect(node);
        self.nodes[node].is_mounted = false;
        for server in &mut self.servers {
            server.store.client_gone();
        }
    }

    /// Begins a request on a free lane, and returns its index among the node's calls.
    pub fn begin(&mut self, node: usize, request: &Request<'_>) -> usize {
        let mut bytes = vec![0; request.encode(&mut []).unwrap_err()];
        request.encode(&mut bytes).unwrap();
        self.begin_bytes(node, bytes)
    }

    /// Like [`begin`](Self::begin), for an encoded request.
    pub fn begin_bytes(&mut self, node: usize, request: Vec<u8>) -> usize {
        let lane = self.free_lane(node).expect("a free lane");
        let client = &mut self.nodes[node].client;
        let index = client.application.all.len();
        client.application.all.push(Call {
            request,
            ..Call::default()
        });
        client.application.on_lane.insert(lane, index);
        client.begin(lane);
        index
    }

    /// One of the [`USED_LANES`] without a request.
    pub fn free_lane(&self, node: usize) -> Option<Lane> {
        let client = &self.nodes[node].client;
        USED_LANES.into_iter().find(|&lane| !client.is_busy(lane))
    }

    /// The lane of a call that has not ended.
    pub fn lane(&self, node: usize, call: usize) -> Lane {
        let client = &self.nodes[node].client;
        let has_call = |&lane: &Lane| client.is_busy(lane) && client.application.on_lane[&lane] == call;
        USED_LANES.into_iter().find(has_call).expect("the call is open")
    }

    /// The call with the index that [`begin`](Self::begin) returned.
    pub fn call(&self, node: usize, call: usize) -> &Call {
        &self.nodes[node].client.application.all[call]
    }

    /// Sends a request, and runs until its response is complete.
    pub fn execute(&mut self, node: usize, request: &Request<'_>) -> Call {
        let call = self.begin(node, request);
        self.finish(node, call)
    }

    /// Runs until a call has ended.
    pub fn finish(&mut self, node: usize, call: usize) -> Call {
        self.run_until(|world| world.call(node, call).result.is_some());
        self.call(node, call).clone()
    }

    /// Steps until the condition holds. Panics after ten simulated minutes.
    pub fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let until = self.now + Duration::from_secs(600);
        while !is_done(self) {
            assert!(self.now < until, "no progress");
            self.step();
        }
    }

    /// Steps for this much simulated time.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        self.run_until(|world| world.now >= until);
    }

    /// Stays idle until even a firmware leader has written its checkpoint.
    pub fn await_idle_checkpoint(&mut self) {
        self.run_for(Duration::from_secs(1));
        self.now += Duration::from_secs(120);
        self.run_for(Duration::from_secs(5));
    }

    /// Advances each connection and server once, and replaces a failed leader.
    pub fn step(&mut self) {
        self.now += Duration(20);
        while self.now >= self.quiet_at
            && let Some(mut late) = self.late.pop()
        {
            self.device.complete(&mut late.io);
        }
        if !self.late.is_empty() && self.rng.u32(..150) == 0 {
            let LateWrite { mut io, .. } = self.late.swap_remove(self.rng.usize(..self.late.len()));
            self.device.complete(&mut io);
        }
        let mut is_active = false;
        for node in 0..self.nodes.len() {
            is_active |= self.move_frames(node);
        }
        for server in 0..self.servers.len() {
            is_active |= self.poll_server(server);
        }
        let has_failed = |server: &Server| matches!(server.phase, Phase::Failed(_));
        if self.has_seats {
            self.end_servers(has_failed);
        } else {
            self.servers.retain(|server| !has_failed(server));
        }
        if self
            .servers
            .last()
            .is_none_or(|server| server.term < self.site.term.0)
        {
            if self.has_seats {
                self.elect();
            } else {
                self.fail_over();
            }
        } else if !is_active {
            self.now += Duration::from_millis(10);
        }
    }

    fn move_frames(&mut self, index: usize) -> bool {
        let node = &mut self.nodes[index];
        let mut frame = [0; BODY_BYTES_MAX];
        let leader = match self.servers.last() {
            Some(server) if node.is_mounted && server.phase != Phase::Starting => Some(server.term),
            _ => None,
        };
        let Some(server) = self
            .servers
            .iter_mut()
            .find(|server| Some(server.term) == node.server)
        else {
            self.disconnect(index);
            self.nodes[index].server = leader;
            self.nodes[index].client.begin_stream();
            self.nodes[index].client.set_wide_lanes(self.has_wide_lanes);
            return leader.is_some();
        };
        while node.to_server.len() < CONNECTION_FRAMES
            && let Some(length) = node.client.give(&mut frame)
        {
            assert!(
                self.has_wide_lanes || usize::from(frame[0]) < LANES_MAX,
                "a frame on a lane that the leader lacks"
            );
            if self.legacy_node != Some(index) || frame[..length] != GREETING {
                node.to_server.push_back(frame[..length].to_vec());
            }
        }
        let is_active = !node.to_server.is_empty() || !node.to_client.is_empty() && !node.is_receive_paused;
        if server.pause == 0
            && self.rng.bool()
            && let Some(frame) = node.to_server.pop_front()
        {
            match server.phase {
                Phase::Off | Phase::Unavailable => node.client.refused(),
                _ if !server.store.accepts(&frame) => node.client.refused(),
                _ => server
                    .store
                    .take(Seat(index as u32), self.shared_rid.unwrap_or(rid(index)), &frame)
                    .expect("a valid frame"),
            }
            server.has_input = true;
        }
        if !node.is_receive_paused
            && self.rng.bool()
            && let Some(frame) = node.to_client.pop_front()
        {
            node.client.take(&frame).expect("a valid frame");
            server.has_input = true;
        }
        is_active
    }

    /// Completes a transfer, and polls the store if that is due. So a lost wake-up stops the world.
    fn poll_server(&mut self, index: usize) -> bool {
        let server = &mut self.servers[index];
        let now = self.now;
        if server.pause > 0 {
            server.pause -= 1;
            return true;
        }
        let is_ready = |io: &&PendingIo| !self.device.is_delayed(io, now);
        let ready = server.in_flight.iter().filter(is_ready).count();
        if ready > 0 && self.rng.u8(..3) == 0 {
            let mut indexes =
                (0..server.in_flight.len()).filter(|&index| is_ready(&&server.in_flight[index]));
            let index = indexes.nth(self.rng.usize(..ready)).expect("it was counted");
            let mut io = server.in_flight.swap_remove(index);
            let tag = io.transfer.tag;
            let fails = self.rng.u32(..1000) < self.read_errors;
            // These errors are transient: no block fails twice in a row.
            let fails = fails && self.failed.insert(io.transfer.first);
            if !fails {
                self.failed.remove(&io.transfer.first);
            }
            let outcome = match io.transfer.action {
                Action::Read if fails => DiskOutcome::Failed(DiskError::TimedOut),
                _ => self.device.complete(&mut io),
            };
            server.store.handle_disk(now, tag, outcome);
            server.has_input = true;
        }
        if !std::mem::take(&mut server.has_input) && server.store.next_deadline().is_none_or(|at| at > now) {
            return ready > 0;
        }
        let is_mounted = |client: Rid| {
            self.shared_rid.is_some()
                || self
                    .nodes
                    .iter()
                    .zip(0..)
                    .any(|(node, index)| node.is_mounted && rid(index) == client)
        };
        server.phase = server.store.poll(now, Some(&is_mounted));
        if server.store.take_restart() {
            for node in 0..self.nodes.len() {
                self.disconnect(node);
            }
        }
        let server = &mut self.servers[index];
        while let Some(notice) = (*server.store).as_mut().poll_notice() {
            if let Notice::Recovered { .. } = notice {
                self.recovered_term = server.term;
            }
            self.notices.push(notice);
        }
        let mut frame = [0; BODY_BYTES_MAX];
        while let Some(Seat(node)) = server
            .store
            .choose_seat(&mut |seat| self.nodes[seat.0 as usize].to_client.len() < CONNECTION_FRAMES)
        {
            let response = server
                .store
                .give(&mut frame)
                .map(|length| frame[..length].to_vec());
            self.nodes[node as usize].to_client.extend(response);
        }
        self.buffer.resize(server.transfer_blocks * BLOCK_BYTES, 0xa5);
        while let Some(transfer) = server.store.poll_disk(now, &mut self.buffer) {
            assert!(
                transfer.first + u64::from(transfer.count)
                    <= self.site.blocks.max(server.store.grown_blocks()),
                "{transfer:?}"
            );
            let mut io = PendingIo {
                transfer,
                bytes: Vec::new(),
                issued: now,
            };
            if io.is_write() {
                io.bytes = self.buffer[..transfer.count as usize * BLOCK_BYTES].to_vec();
                self.writes += 1;
            }
            server.in_flight.push(io);
        }
        true
    }
}
