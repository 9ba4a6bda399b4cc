//! Two links on a line, without mounts. Each end runs only at its deadline or when a byte arrives.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};
use ostrakon_fakes::VirtualClock;
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Clock, Error, LinkState, Network};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::line::{Port, line};

const ADDR: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));
const CLIENT: ConnId = ConnId::CLIENT;
const SERVED: ConnId = ConnId(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NetEvent {
    Accepted,
    Connected,
    Closed(ConnId),
}

/// Stands for core. It consumes only whole messages, and all have the same length.
pub(crate) struct Sink {
    pub(crate) events: Vec<NetEvent>,
    pub(crate) input: BTreeMap<ConnId, Vec<u8>>,
    message_bytes: usize,
    may_accept: bool,
}

impl Sink {
    pub(crate) const fn new() -> Self {
        Self {
            events: Vec::new(),
            input: BTreeMap::new(),
            message_bytes: 1,
            may_accept: true,
        }
    }
}

impl NetSink for Sink {
    fn may_accept(&mut self, _: Instant) -> bool {
        self.may_accept
    }
    fn others_wait(&mut self) {}
    fn accept(&mut self, _: Instant) -> Option<ConnId> {
        self.events.push(NetEvent::Accepted);
        Some(SERVED)
    }
    fn connected(&mut self, _: Instant, _: ConnId) {
        self.events.push(NetEvent::Connected);
    }
    fn closed(&mut self, _: Instant, conn: ConnId) {
        self.events.push(NetEvent::Closed(conn));
    }
    fn bytes(&mut self, _: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        let message = bytes.get(..self.message_bytes).unwrap_or_default();
        self.input.entry(conn).or_default().extend(message);
        message.len()
    }
}

struct End {
    port: Port,
    link: Link<'static, Port>,
    sink: Sink,
}

impl End {
    fn new(port: Port, seed: u64) -> Self {
        Self {
            link: port.link(seed),
            port,
            sink: Sink::new(),
        }
    }

    fn request(&mut self, request: NetRequest) {
        self.link.request(request).unwrap();
    }

    fn send(&mut self, conn: ConnId, message: &[u8]) -> Result<(), Closed> {
        self.link.message_buffer()[..message.len()].copy_from_slice(message);
        self.link.send(conn, message.len())
    }

    fn input(&self, conn: ConnId) -> &[u8] {
        self.sink.input.get(&conn).map_or(&[], Vec::as_slice)
    }
}

struct Pair {
    time: VirtualClock,
    ends: [End; 2],
}

impl Pair {
    fn new(noise: Option<u32>, seed: u64) -> Self {
        let time = VirtualClock::default();
        let ends = line(&time, 115_200, noise, seed).map(|port| End::new(port, seed));
        Self { time, ends }
    }

    /// End 0 is the client of end 1.
    fn connected(noise: Option<u32>, seed: u64) -> Self {
        let mut pair = Self::new(noise, seed);
        pair.connect(0);
        pair
    }

    fn connect(&mut self, client: usize) {
        self.ends[1 - client].request(NetRequest::Listen(ADDR));
        self.ends[client].request(NetRequest::Connect(CLIENT, ADDR));
        assert!(self.until(5, |ends| {
            ends[client].sink.events.ends_with(&[NetEvent::Connected])
        }));
        for end in &mut self.ends {
            end.sink.events.clear();
        }
    }

    /// Returns whether `is_done` came true in time.
    fn until(&mut self, seconds: u64, mut is_done: impl FnMut(&mut [End; 2]) -> bool) -> bool {
        let limit = self.time.now() + Duration::from_secs(seconds);
        while !is_done(&mut self.ends) {
            let now = self.time.now();
            if now >= limit {
                return false;
            }
            let deadlines = self.ends.each_mut().map(|end| end.link.flush(now));
            let due = [0, 1].map(|at| {
                deadlines[at]
                    .into_iter()
                    .chain(self.ends[at].port.arrival())
                    .min()
            });
            // Some bytes at once, as a port with a queue delivers them.
            let sleep = due.into_iter().flatten().fold(limit, Instant::min).since(now);
            self.time.advance(sleep.max(Duration(1_000)));
            for (end, due) in self.ends.iter_mut().zip(due) {
                if due.is_some_and(|due| due <= self.time.now()) {
                    end.link.receive(self.time.now(), &mut end.sink);
                }
            }
        }
        true
    }

    fn run_for(&mut self, seconds: u64) {
        self.until(seconds, |_| false);
    }
}

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Xoshiro256PlusPlus::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Sends `messages` messages in each direction of two connections, and checks what arrives.
fn exchange(noise: Option<u32>, seed: u64, message_bytes: usize, messages: usize) -> Pair {
    let mut pair = Pair::connected(noise, seed);
    pair.connect(1);
    let streams = [
        (0, CLIENT, SERVED),
        (1, SERVED, CLIENT),
        (1, CLIENT, SERVED),
        (0, SERVED, CLIENT),
    ];
    let bytes = [0, 1, 2, 3].map(|stream| random_bytes(4 * seed + stream, messages * message_bytes));
    let mut rests = bytes.each_ref().map(|bytes| bytes.chunks(message_bytes));
    for end in &mut pair.ends {
        end.sink.message_bytes = message_bytes;
    }
    let is_done = pair.until(600, |ends| {
        for (&(from, conn, _), rest) in streams.iter().zip(&mut rests) {
            while let Some(message) = ends[from].link.has_room(conn).then(|| rest.next()).flatten() {
                ends[from].send(conn, message).unwrap();
            }
        }
        streams
            .iter()
            .all(|&(from, _, conn)| ends[1 - from].input(conn).len() >= bytes[0].len())
    });
    assert!(is_done, "seed {seed}: the streams stand still");
    for (&(from, _, conn), bytes) in streams.iter().zip(&bytes) {
        assert!(
            pair.ends[1 - from].input(conn) == bytes,
            "seed {seed}: other bytes arrived"
        );
        assert_eq!(pair.ends[from].sink.events, [], "seed {seed}");
    }
    pair
}

#[test]
fn delivers_bytes_once_and_in_order_on_noisy_line() {
    let mut found = [0; 3];
    for seed in 0..24 {
        let noise = [100, 300, 1_000, 3_000][seed as usize % 4];
        let (message_bytes, messages) = [(1, 700), (63, 40), (MESSAGE_BYTES_MAX, 3)][seed as usize % 3];
        let counters = exchange(Some(noise), seed, message_bytes, messages).ends[0]
            .link
            .counters();
        found[0] += counters.damaged_frames;
        found[1] += counters.repeats;
        found[2] += counters.port_errors;
    }
    assert!(found.iter().all(|&count| count > 50), "{found:?}");
}

#[test]
fn retransmits_after_receiver_overflow() {
    let mut pair = Pair::connected(None, 1);
    let bytes = random_bytes(1, 1_000);
    pair.ends[1].port.incoming.borrow_mut().receive_capacity = 128;
    pair.ends[0].port.outgoing.borrow_mut().queue_bytes = 1_024;
    pair.ends[0].send(CLIENT, &bytes).unwrap();
    for _ in 0..100 {
        // Both ends wait for a disk.
        pair.time.advance(Duration::from_millis(50));
        for end in &mut pair.ends {
            end.link.receive(pair.time.now(), &mut end.sink);
            end.link.flush(pair.time.now());
        }
    }
    assert!(pair.ends[1].port.incoming.borrow().overflowed > 0);
    assert!(pair.ends[1].input(SERVED) == bytes);
}

#[test]
fn clean_line_needs_no_retransmission() {
    let mut pair = Pair::connected(None, 1);
    for _ in 0..4 {
        pair.ends[0].send(CLIENT, &[1; MESSAGE_BYTES_MAX]).unwrap();
    }
    pair.run_for(2);
    assert_eq!(
        (
            pair.ends[1].input(SERVED).len(),
            pair.ends[0].link.counters().repeats
        ),
        (4_096, 0)
    );
}

#[test]
fn sustains_throughput_across_sequence_number_wrap() {
    let pair = exchange(None, 1, 1_000, 70);
    // 140,000 bytes take 12.2 s without frames.
    assert!(pair.time.now() < Instant(20_000_000), "{:?}", pair.time.now());
}

#[test]
fn restart_of_either_end_resets_connection() {
    for seed in 0..20 {
        let mut pair = Pair::connected(Some(500), seed);
        let lost = seed as usize % 2;
        let conn = [SERVED, CLIENT][lost];
        // In half of the runs the connection is quiet.
        pair.ends[1 - lost]
            .send(conn, &vec![9; seed as usize / 10 * 900])
            .unwrap();
        pair.ends[lost] = End::new(pair.ends[lost].port.clone(), 1_000 + seed);
        assert!(
            pair.until(3, |ends| ends[1 - lost].sink.events == [NetEvent::Closed(conn)]),
            "seed {seed}"
        );
        pair.connect(0);
        pair.ends[0].send(CLIENT, b"new").unwrap();
        pair.run_for(2);
        assert_eq!(
            (pair.ends[1].input(SERVED), pair.ends[0].input(CLIENT)),
            (&b"new"[..], &[][..])
        );
    }
}

#[test]
fn restarted_client_replaces_its_old_connection() {
    let mut pair = Pair::connected(None, 1);
    pair.ends[0] = End::new(pair.ends[0].port.clone(), 77);
    pair.ends[0].request(NetRequest::Connect(CLIENT, ADDR));
    pair.run_for(1);
    assert_eq!(
        pair.ends[1].sink.events,
        [NetEvent::Closed(SERVED), NetEvent::Accepted]
    );
}

#[test]
fn delivers_data_sent_before_close() {
    for seed in 0..10 {
        let mut pair = Pair::connected(Some(500), seed);
        let bytes = random_bytes(seed, 1_000);
        pair.ends[1].send(SERVED, &bytes).unwrap();
        pair.ends[1].request(NetRequest::Close(SERVED));
        assert!(
            pair.until(10, |ends| ends[0].sink.events == [NetEvent::Closed(CLIENT)]),
            "seed {seed}"
        );
        assert_eq!(pair.ends[0].input(CLIENT), bytes, "seed {seed}");
        assert_eq!(pair.ends[1].sink.events, []);
    }
}

#[test]
fn reconnect_waits_for_unsent_data() {
    let mut pair = Pair::connected(None, 1);
    pair.ends[0].send(CLIENT, b"goodbye").unwrap();
    // The first try is given up while it waits.
    for _ in 0..2 {
        pair.ends[0].request(NetRequest::Close(CLIENT));
        pair.ends[0].request(NetRequest::Connect(CLIENT, ADDR));
    }
    pair.run_for(1);
    assert_eq!(pair.ends[1].input(SERVED), b"goodbye");
    assert_eq!(
        pair.ends[1].sink.events,
        [NetEvent::Closed(SERVED), NetEvent::Accepted]
    );
    assert_eq!(pair.ends[0].sink.events, [NetEvent::Connected]);
}

#[test]
fn read_errors_do_not_cause_busy_loop() {
    let mut pair = Pair::connected(None, 1);
    let now = pair.time.now();
    let end = &mut pair.ends[1];
    end.port.incoming.borrow_mut().bytes.extend([(now, None); 1_000]);
    end.link.receive(now, &mut end.sink);
    let sleep = end.link.flush(now).unwrap().since(now);
    assert!(
        Duration::ZERO < sleep && sleep < Duration::from_millis(10),
        "{sleep:?}"
    );
}

#[test]
fn stalled_port_reports_link_down_without_busy_loop() {
    let mut pair = Pair::connected(None, 1);
    let end = &mut pair.ends[0];
    end.port.outgoing.borrow_mut().queue_bytes = 0;
    end.port.incoming.borrow_mut().receive_capacity = 0;
    let until = pair.time.now() + Duration::from_secs(5);
    let mut turns = 0;
    while pair.time.now() < until {
        end.link.receive(pair.time.now(), &mut end.sink);
        pair.time
            .advance(end.link.flush(pair.time.now()).unwrap().since(pair.time.now()));
        turns += 1;
        assert!(turns < 1_000);
    }
    assert_eq!(end.link.link_state(), Some(LinkState::Down));
}

#[test]
fn buffered_port_delivers_all_data_despite_flush_errors() {
    let mut pair = Pair::new(None, 1);
    let bytes = random_bytes(1, 1_000);
    for end in &pair.ends {
        let mut wire = end.port.outgoing.borrow_mut();
        (wire.unflushed, wire.flush_errors) = (Some(Vec::new()), 3);
    }
    pair.connect(0);
    pair.ends[0].send(CLIENT, &bytes).unwrap();
    assert!(pair.until(1, |ends| ends[1].input(SERVED) == bytes));
    assert_eq!(pair.ends[0].link.counters().port_errors, 3);
}

#[test]
fn without_flush_option_skips_port_flush() {
    let [port, _] = line(&VirtualClock::default(), 115_200, None, 1);
    port.outgoing.borrow_mut().flush_errors = 1;
    let mut link = port.link(1).without_flush();
    link.request(NetRequest::Connect(CLIENT, ADDR)).unwrap();
    link.flush(Instant(0));
    let wire = port.outgoing.borrow();
    assert!(!wire.bytes.is_empty() && wire.flush_errors == 1);
}

#[test]
fn connection_needs_a_listener_and_waits_until_core_accepts() {
    let mut pair = Pair::new(None, 1);
    pair.ends[0].request(NetRequest::Connect(CLIENT, ADDR));
    assert!(pair.until(1, |ends| ends[0].sink.events == [NetEvent::Closed(CLIENT)]));
    pair.ends[1].request(NetRequest::Listen(ADDR));
    pair.ends[1].sink.may_accept = false;
    pair.ends[0].request(NetRequest::Connect(CLIENT, ADDR));
    assert!(!pair.until(1, |ends| ends[0].sink.events.len() > 1));
    pair.ends[1].sink.may_accept = true;
    assert!(pair.until(1, |ends| ends[0].sink.events.ends_with(&[NetEvent::Connected])));
}

#[test]
fn output_backlog_pauses_input_and_overflow_closes_connection() {
    let mut pair = Pair::connected(None, 1);
    // The client consumes nothing.
    pair.ends[0].sink.message_bytes = usize::MAX;
    let message = [1; MESSAGE_BYTES_MAX];
    for _ in 0..4 {
        pair.ends[1].send(SERVED, &message).unwrap();
    }
    pair.ends[0].send(CLIENT, b"more").unwrap();
    pair.run_for(1);
    assert!(pair.ends[1].input(SERVED).is_empty() && !pair.ends[1].link.has_room(SERVED));
    assert_eq!(
        [0, 1].map(|_| pair.ends[1].send(SERVED, &message)),
        [Ok(()), Err(Closed)]
    );
    assert!(pair.until(1, |ends| ends[0].sink.events == [NetEvent::Closed(CLIENT)]));
}

#[test]
fn noise_flood_takes_bounded_work_and_keeps_connection() {
    let mut pair = Pair::connected(None, 1);
    let now = pair.time.now();
    let end = &mut pair.ends[1];
    let noise = random_bytes(1, 20_000).into_iter().map(|byte| (now, Some(byte)));
    end.port.incoming.borrow_mut().bytes.extend(noise);
    end.link.receive(now, &mut end.sink);
    assert!(end.port.arrival().is_some() && end.link.flush(now) == Some(now));
    pair.ends[0].send(CLIENT, b"after").unwrap();
    assert!(pair.until(1, |ends| ends[1].input(SERVED) == b"after"));
    assert_eq!(pair.ends[1].sink.events, []);
}

#[test]
fn rejects_too_low_baud_rate() {
    let [port, _] = line(&VirtualClock::default(), 9_600, None, 1);
    let mut memory = LinkMemory::EMPTY;
    assert_eq!(Link::new(port, 0, &mut memory).err(), Some(Error::LineSpeed(0)));
}
