//! Thousands of unauthenticated peers reconnect as soon as the server closes their connections. Clients with
//! the key must still get in.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::skipped;
use ostrakon_load::{Load, LoadOptions, fits};
use rustix::process::Signal;

/// More connections than can wait for the listener and for their handshake. So the queue is always
/// full.
const OUTSIDERS: usize = 4_500;

/// Clients that are connected before the flood.
const CLIENTS: usize = 40;

/// Longest time for a client to get in. Each client leaves the queue and starts again much earlier.
/// If the queue were too slow for that, no client would ever get in.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Unauthenticated connections. Each reconnects when the server closes it.
struct Flood {
    port: SocketAddr,
    poll: Poll,
    streams: Vec<Option<TcpStream>>,
}

impl Flood {
    fn new(port: SocketAddr) -> Self {
        Self {
            port,
            poll: Poll::new().expect("an epoll"),
            streams: (0..OUTSIDERS).map(|_| None).collect(),
        }
    }

    /// Opens connections until the flood ends, and counts them.
    fn run(mut self, over: &AtomicBool, opened: &AtomicUsize) {
        let mut events = Events::with_capacity(1024);
        while !over.load(Ordering::Relaxed) {
            for index in 0..OUTSIDERS {
                if self.streams[index].is_none() && self.open(index) {
                    opened.fetch_add(1, Ordering::Relaxed);
                }
            }
            let waited = self.poll.poll(&mut events, Some(Duration::from_millis(5)));
            if waited.is_err_and(|error| error.kind() != ErrorKind::Interrupted) {
                return;
            }
            for event in &events {
                self.receive(event.token().0);
            }
        }
    }

    /// `false` if the system has no free port at the moment.
    fn open(&mut self, index: usize) -> bool {
        let Ok(mut stream) = TcpStream::connect(self.port) else {
            return false;
        };
        let registry = self.poll.registry();
        let registered = registry.register(&mut stream, Token(index), Interest::READABLE);
        registered.expect("it can be waited for");
        self.streams[index] = Some(stream);
        true
    }

    /// The peer does not answer the challenge, and waits until the server closes the
    /// connection.
    fn receive(&mut self, index: usize) {
        let Some(stream) = &mut self.streams[index] else {
            return;
        };
        let mut bytes = [0; 64];
        let closed = loop {
            match stream.read(&mut bytes) {
                Ok(0) => break true,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break false,
                Err(_) => break true,
            }
        };
        if closed {
            self.streams[index] = None;
        }
    }
}

/// Ends the flood, also after a failure of the test.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn clients(fixture: &Fixture, clients: usize) -> Load {
    clients_from(fixture, clients, Vec::new())
}

fn clients_from(fixture: &Fixture, clients: usize, sources: Vec<Ipv4Addr>) -> Load {
    let options = LoadOptions {
        image: fixture.image(),
        clients,
        sources,
    };
    Load::start(options).expect("clients start")
}

/// Starts a flood at this port, and calls `then` when the queue is full.
fn during_flood(port: SocketAddr, then: impl FnOnce()) {
    let over = AtomicBool::new(false);
    let opened = AtomicUsize::new(0);
    thread::scope(|scope| {
        let _ends = StopOnDrop(&over);
        scope.spawn(|| Flood::new(port).run(&over, &opened));
        // From now on the server closes these connections, and they connect again.
        let since = Instant::now();
        while opened.load(Ordering::Relaxed) < OUTSIDERS + 300 {
            assert!(since.elapsed() < TEST_TIMEOUT, "no flood: {opened:?} connections");
            thread::sleep(Duration::from_millis(10));
        }
        then();
        println!("{opened:?} unauthenticated connections");
    });
}

/// The server is paused until its clients time out. When it resumes, they must reconnect despite the flood.
fn reconnect_during_flood(sources: Vec<Ipv4Addr>) -> Option<Duration> {
    const CLIENTS: usize = 7;
    if let Err(why) = fits(OUTSIDERS + CLIENTS) {
        skipped::note("a flood while clients are away", &why);
        return None;
    }
    let fixture = Fixture::formatted("1");
    let mut voter = fixture.voter(&["--silence-ms", "1000", "--recovery-ms", "3000"]);
    let port = voter.wait("serving")["server_addr"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let existing = clients_from(&fixture, CLIENTS, sources);
    existing
        .wait_welcomed(0, Instant::now(), TEST_TIMEOUT)
        .expect("nobody else is there");
    let mut took = None;
    during_flood(port, || {
        voter.signal(Signal::STOP);
        thread::sleep(Duration::from_secs(5));
        voter.signal(Signal::CONT);
        let since = Instant::now();
        while existing.welcomes() < 2 * CLIENTS {
            assert_eq!(existing.evicted(), 0, "after {:?}", since.elapsed());
            assert!(
                since.elapsed() < TEST_TIMEOUT,
                "{} of {CLIENTS} are back",
                existing.welcomes() - CLIENTS
            );
            thread::sleep(Duration::from_millis(10));
        }
        took = Some(since.elapsed());
    });
    println!("back after {took:?}");
    existing.leave(TEST_TIMEOUT).expect("they are served");
    voter.expect_clean_stop();
    took
}

#[test]
#[ignore = "needs an idle machine"]
fn clients_reconnect_quickly_during_flood_from_other_address() {
    if let Some(took) = reconnect_during_flood(vec![Ipv4Addr::new(127, 0, 9, 9)]) {
        // The flood fills only its own queue. The rest of this time is for a busy machine.
        assert!(took < Duration::from_secs(6), "{took:?}");
    }
}

#[test]
#[ignore = "needs an idle machine"]
fn flood_from_same_address_as_client_causes_no_eviction() {
    reconnect_during_flood(Vec::new());
}

#[test]
#[ignore = "needs an idle machine"]
fn client_connects_despite_thousands_of_unauthenticated_peers() {
    if let Err(why) = fits(OUTSIDERS + CLIENTS) {
        skipped::note("a connection flood", &why);
        return;
    }
    // For a hundred clients.
    let fixture = Fixture::formatted("1");
    let mut voter = fixture.voter(&[]);
    let port = voter.wait("serving")["server_addr"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let existing = clients(&fixture, CLIENTS);
    existing
        .wait_welcomed(0, Instant::now(), TEST_TIMEOUT)
        .expect("nobody else is there");

    during_flood(port, || {
        let late = clients(&fixture, 1);
        let arrival = late.wait_welcomed(0, Instant::now(), TEST_TIMEOUT);
        println!("in after {:?}", arrival.expect("it gets in").all);
        late.leave(TEST_TIMEOUT).expect("it is served");
    });
    assert_eq!(existing.losses(), 0, "connected clients are not disturbed");
    existing.leave(TEST_TIMEOUT).expect("they are served");
    voter.expect_clean_stop();
}
