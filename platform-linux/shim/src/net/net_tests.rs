//! Tests with real sockets on the loopback interface. Their sink consumes lines.

use std::io::{Read, Write};
use std::net::{TcpListener as StdListener, TcpStream as StdStream};
use std::time::Duration as StdDuration;

use mio::{Events, Poll};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::*;
use crate::clock;
use crate::net::conn::INPUT_BYTES_MAX;

/// A sink that consumes whole lines, at most `room` of them.
struct Lines {
    news: Vec<String>,
    accepts: Vec<ConnId>,
    room: usize,
    /// Whether new connections have to wait.
    crowded: bool,
}

impl NetSink for Lines {
    fn may_accept(&mut self, _now: Instant) -> bool {
        !self.crowded
    }
    fn others_wait(&mut self) {
        self.news.push("others wait".to_owned());
    }
    fn accept(&mut self, _now: Instant) -> Option<ConnId> {
        let id = self.accepts.pop();
        self.news.push(format!("accept {id:?}"));
        id
    }
    fn connected(&mut self, _now: Instant, conn: ConnId) {
        self.news.push(format!("connected {}", conn.0));
    }
    fn closed(&mut self, _now: Instant, conn: ConnId) {
        self.news.push(format!("closed {}", conn.0));
    }
    fn bytes(&mut self, _now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        if self.room == 0 {
            return 0;
        }
        let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else {
            return 0;
        };
        self.room -= 1;
        let line = String::from_utf8_lossy(&bytes[..end]);
        self.news.push(format!("{}: {line}", conn.0));
        end + 1
    }
}

struct Bench {
    poll: Poll,
    net: Net,
    sink: Lines,
}

impl Bench {
    fn new() -> Self {
        let poll = Poll::new().unwrap();
        let net = Net::new(poll.registry().try_clone().unwrap());
        let sink = Lines {
            news: Vec::new(),
            accepts: vec![ConnId(1)],
            room: usize::MAX,
            crowded: false,
        };
        Self { poll, net, sink }
    }

    fn turn(&mut self, wait: StdDuration) {
        let mut events = Events::with_capacity(64);
        let wait = if self.net.has_work() {
            StdDuration::ZERO
        } else {
            wait
        };
        self.poll.poll(&mut events, Some(wait)).unwrap();
        for event in &events {
            self.net.ready(event);
        }
        self.net.turn(clock::now(), &mut self.sink);
        self.net.flush();
    }

    /// Runs turns until this event arrives.
    fn expect(&mut self, news: &str) {
        let begun = std::time::Instant::now();
        while begun.elapsed() < TEST_TIMEOUT {
            if self.sink.news.iter().any(|told| told == news) {
                return;
            }
            self.turn(StdDuration::from_millis(10));
        }
        panic!("expected {news:?}, told: {:?}", self.sink.news);
    }

    fn listen(&mut self) -> SocketAddr {
        // Another test may take the port, or its child may inherit the first listener.
        for _ in 0..10 {
            let port = StdListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            if self.net.request(NetRequest::Listen(port)).is_ok() {
                return port;
            }
        }
        panic!("cannot listen: {:?}", self.net.take_listen_error());
    }

    fn accepted(&mut self) -> StdStream {
        let addr = self.listen();
        let peer = StdStream::connect(addr).unwrap();
        peer.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        self.expect("accept Some(ConnId(1))");
        peer
    }
}

#[test]
fn reassembles_fragmented_input() {
    let mut bench = Bench::new();
    let mut peer = bench.accepted();
    for piece in ["on", "e\ntw", "o\nthree\nfo"] {
        peer.write_all(piece.as_bytes()).unwrap();
        bench.turn(StdDuration::from_millis(20));
    }
    drop(peer);
    bench.expect("closed 1");
    let lines: Vec<_> = bench
        .sink
        .news
        .iter()
        .filter(|told| told.starts_with("1:"))
        .collect();
    assert_eq!(lines, ["1: one", "1: two", "1: three"]);
    assert_eq!(bench.net.connections(), 0);
}

#[test]
fn close_delivers_pending_output() {
    let mut bench = Bench::new();
    let mut peer = bench.accepted();
    // Closing a socket with unread input would reset the connection and lose the response.
    peer.write_all(&[b'x'; 3000]).unwrap();
    bench.net.transmit(ConnId(1), b"the last word");
    bench.net.request(NetRequest::Close(ConnId(1))).unwrap();
    let mut heard = String::new();
    peer.read_to_string(&mut heard).unwrap();
    assert_eq!(heard, "the last word");
}

#[test]
fn connect_success_and_refusal_are_reported_once() {
    let mut bench = Bench::new();
    let there = StdListener::bind("127.0.0.1:0").unwrap();
    bench
        .net
        .request(NetRequest::Connect(ConnId(4), there.local_addr().unwrap()))
        .unwrap();
    bench.net.transmit(ConnId(4), b"hello");
    bench.expect("connected 4");
    let (mut peer, _) = there.accept().unwrap();
    bench.turn(StdDuration::ZERO);
    let mut heard = [0; 5];
    peer.read_exact(&mut heard).unwrap();
    assert_eq!(&heard, b"hello");

    // This socket keeps its port from other tests, and never listens.
    let deaf = socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )
    .unwrap();
    rustix::net::bind(&deaf, &std::net::SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let deaf = StdListener::from(deaf);
    let nobody = deaf.local_addr().unwrap();
    bench.net.request(NetRequest::Connect(ConnId(5), nobody)).unwrap();
    bench.expect("closed 5");
    assert_eq!(
        bench
            .sink
            .news
            .iter()
            .filter(|told| told.starts_with("connected"))
            .count(),
        1
    );
}

#[test]
fn reports_address_in_use() {
    let mut bench = Bench::new();
    let taken = StdListener::bind("127.0.0.1:0").unwrap();
    let listens = bench.net.request(NetRequest::Listen(taken.local_addr().unwrap()));
    assert_eq!(listens, Err(Closed));
    let words = bench.net.take_listen_error().unwrap();
    assert!(words.contains("in use"), "{words}");
}

#[test]
fn rejected_connection_is_closed_and_next_is_served() {
    let mut bench = Bench::new();
    let first = bench.accepted();
    let mut stranger = StdStream::connect(first.peer_addr().unwrap()).unwrap();
    bench.expect("accept None");
    assert_eq!(stranger.read(&mut [0; 1]).unwrap(), 0);
    bench.sink.accepts.push(ConnId(2));
    let mut second = StdStream::connect(first.peer_addr().unwrap()).unwrap();
    second.write_all(b"hello\n").unwrap();
    bench.expect("2: hello");
}

#[test]
fn unconsumed_input_applies_backpressure() {
    let mut bench = Bench::new();
    bench.sink.room = 1;
    let mut peer = bench.accepted();
    let line = [&[b'x'; 1000][..], b"\n"].concat();
    for _ in 0..20 {
        peer.write_all(&line).unwrap();
    }
    let consumed = |bench: &Bench| {
        bench
            .sink
            .news
            .iter()
            .filter(|told| told.starts_with("1:"))
            .count()
    };
    for _ in 0..5 {
        bench.turn(StdDuration::from_millis(5));
    }
    assert_eq!(consumed(&bench), 1);
    bench.sink.room = usize::MAX;
    for _ in 0..50 {
        bench.turn(StdDuration::from_millis(5));
    }
    assert_eq!(consumed(&bench), 20);
}

#[test]
fn non_reading_peer_is_dropped_at_output_limit() {
    let mut bench = Bench::new();
    let mut peer = bench.accepted();
    let message = [b'm'; MESSAGE_BYTES_MAX];
    // The kernel accepts some of the output. After that our own limit applies.
    for _ in 0..100_000 {
        bench.net.transmit(ConnId(1), &message);
        bench.net.flush();
        if bench.net.connections() == 0 {
            break;
        }
        if bench.net.conns[&ConnId(1)].has_work() {
            continue;
        }
        peer.write_all(b"ignored\n").unwrap();
        bench.turn(StdDuration::ZERO);
    }
    bench.expect("closed 1");
    assert!(bench.sink.news.iter().all(|told| !told.contains("ignored")));
}

#[test]
fn closed_connection_emits_no_events() {
    let mut bench = Bench::new();
    let peer = bench.accepted();
    drop(peer);
    std::thread::sleep(StdDuration::from_millis(20));
    bench.net.request(NetRequest::Close(ConnId(1))).unwrap();
    for _ in 0..3 {
        bench.turn(StdDuration::from_millis(5));
    }
    assert!(bench.sink.news.iter().all(|told| !told.starts_with("closed")));
    bench.net.request(NetRequest::Unlisten).unwrap();
    assert!(!bench.net.has_work());
}

#[test]
fn connection_queues_until_server_can_accept() {
    let mut bench = Bench::new();
    let addr = bench.listen();
    bench.sink.crowded = true;
    let _peer = StdStream::connect(addr).unwrap();
    for _ in 0..20 {
        bench.turn(StdDuration::from_millis(5));
    }
    assert!(!bench.net.has_work(), "a turn of its own would change nothing");
    assert!(bench.net.next_deadline().is_some(), "it is looked at again");
    assert!(!bench.sink.news.iter().any(|told| told.starts_with("accept")));
    bench.sink.crowded = false;
    bench.expect("accept Some(ConnId(1))");
    assert_eq!(bench.net.next_deadline(), None);
}

/// Peers that disconnect at once occupy no connection slot, but still keep clients out.
#[test]
fn reports_accept_queue_overload() {
    let mut bench = Bench::new();
    let addr = bench.listen();
    for (count, waits) in [(8, false), (100, true)] {
        for _ in 0..count {
            drop(StdStream::connect(addr).unwrap());
        }
        bench.turn(StdDuration::from_millis(100));
        assert_eq!(bench.sink.news.iter().any(|told| told == "others wait"), waits);
    }
}

/// A leader that could open no file could not run `--on-deposed`, and would be fenced.
#[test]
fn connections_leave_file_descriptor_reserve() {
    let mut bench = Bench::new();
    let addr = bench.listen();
    let limit = bench.net.files_max;
    bench.net.files_max = 3;
    let _peer = StdStream::connect(addr).unwrap();
    bench.expect("others wait");
    assert!(!bench.sink.news.iter().any(|told| told.starts_with("accept")));
    bench.net.files_max = limit;
    let _peer = StdStream::connect(addr).unwrap();
    bench.expect("accept Some(ConnId(1))");
}

/// A member may send as much as it likes, on many connections. The disk and every connection must
/// still get their turns.
#[test]
fn input_per_iteration_is_bounded_and_fair() {
    const PEERS: u32 = 300;
    let mut bench = Bench::new();
    bench.sink.accepts = (1..=PEERS).rev().map(ConnId).collect();
    let addr = bench.listen();
    let flood = [&[b'.'; 1023][..], b"\n"].concat().repeat(16);
    let mut peers = Vec::new();
    for peer in 1..=PEERS {
        peers.push(StdStream::connect(addr).unwrap());
        bench.expect(&format!("accept Some(ConnId({peer}))"));
    }
    for peer in &mut peers {
        peer.write_all(&flood).unwrap();
    }
    let mut heard = std::collections::BTreeSet::new();
    for _ in 0..20 {
        bench.sink.news.clear();
        bench.turn(StdDuration::from_millis(10));
        let lines = bench.sink.news.iter().filter(|news| news.contains(": "));
        assert!(lines.count() * 1024 <= TURN_BYTES + INPUT_BYTES_MAX);
        heard.extend(
            bench
                .sink
                .news
                .iter()
                .filter_map(|news| Some(news.split_once(": ")?.0.to_owned())),
        );
    }
    assert_eq!(heard.len(), PEERS as usize);
}

#[test]
fn full_connection_pauses_stream_without_closing() {
    let mut bench = Bench::new();
    let id = ConnId::CLIENT;
    let listener = StdListener::bind("127.0.0.1:0").unwrap();
    let connect = NetRequest::Connect(id, listener.local_addr().unwrap());
    bench.net.request(connect).unwrap();
    let (mut peer, _) = listener.accept().unwrap();
    bench.expect(&format!("connected {}", id.0));
    let mut sent = 0;
    while bench.net.has_room(id) {
        bench.turn(StdDuration::ZERO);
        while bench.net.has_room(id) {
            bench.net.transmit(id, &[0; MESSAGE_BYTES_MAX]);
            sent += MESSAGE_BYTES_MAX;
        }
        bench.net.flush();
        let is_turn_due = bench.net.has_work();
        assert_eq!(is_turn_due, bench.net.has_room(id));
    }
    assert!(sent < 1 << 20, "a ping would wait behind {sent} bytes");
    // Short messages still fit, and the output is backed up after them.
    for _ in 0..2 {
        bench.net.transmit(id, &[0; MESSAGE_BYTES_MAX]);
    }
    peer.write_all(b"answer\n").unwrap();
    bench.expect(&format!("{}: answer", id.0));
    let reader = std::thread::spawn(move || peer.read_exact(&mut vec![0; sent]).map(|()| peer));
    assert!((0..500).any(|_| {
        bench.turn(StdDuration::from_millis(10));
        bench.net.has_room(id) && reader.is_finished()
    }));
}

#[test]
fn one_iteration_reads_many_frames() {
    const FRAMES: usize = 24;
    let mut bench = Bench::new();
    let mut peer = bench.accepted();
    assert!(bench.net.has_room(ConnId(1)));
    let frames = [&[b'.'; MESSAGE_BYTES_MAX - 1][..], b"\n"]
        .concat()
        .repeat(FRAMES);
    peer.write_all(&frames).unwrap();
    let stream = &bench.net.conns[&ConnId(1)].stream;
    let mut seen = frames.clone();
    while stream.peek(&mut seen).ok() != Some(frames.len()) {
        std::thread::yield_now();
    }
    bench.sink.news.clear();
    bench.turn(StdDuration::from_secs(5));
    assert_eq!(bench.sink.news.len(), FRAMES);
}
