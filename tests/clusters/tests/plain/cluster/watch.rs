//! A monitor that detects split brain during a test.
//!
//! It does not rely on the nodes' events. It reads the superblock, and connects to the port of every voter. A
//! server listens from before its address is published until it has stopped or was fenced. So if two ports
//! have a server at once, there are two leaders.

use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ostrakon_harness::cluster::device::{Ballot, Status};
use ostrakon_harness::cluster::tool::Tool;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::wait;

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(10);

/// Longest wait for a connection. On the loopback network, a port opens or refuses at once.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Longest wait for a server's first byte. A frozen server is fenced long before that.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Result of a watch.
#[derive(Default, Debug)]
pub(crate) struct Seen {
    /// Servers, in the order in which the device named them.
    pub(crate) servers: Vec<Ballot>,
}

/// A watch that runs until it is told to finish.
pub(crate) struct Watch {
    over: Arc<AtomicBool>,
    polls: Arc<AtomicU32>,
    thread: JoinHandle<Result<Seen>>,
}

impl Watch {
    /// Starts to watch a device and the ports of its voters.
    pub(crate) fn start(tool: &Tool, ports: Vec<SocketAddr>) -> Self {
        let over = Arc::default();
        let polls = Arc::default();
        let tool = tool.clone();
        let stop = Arc::clone(&over);
        let count = Arc::clone(&polls);
        let thread = thread::spawn(move || watch(&tool, &ports, &stop, &count));
        Self { over, polls, thread }
    }

    /// Waits for this many more polls. On a busy machine, a test could outrun its watch.
    pub(crate) fn await_polls(&self, count: u32) {
        let wanted = self.polls.load(Ordering::Relaxed) + count;
        wait::until("the monitor to poll", || {
            self.polls.load(Ordering::Relaxed) >= wanted || self.thread.is_finished()
        });
    }

    /// Ends the watch and returns its result. Fails if there were two leaders, or if a state regressed.
    pub(crate) fn finish(self) -> Result<Seen> {
        self.over.store(true, Ordering::Relaxed);
        let seen = self
            .thread
            .join()
            .map_err(|_| Failure::new("the watch panicked"))??;
        let polls = self.polls.load(Ordering::Relaxed);
        ensure(polls > 10, || {
            format!("the watch looked only {polls} times: {seen:?}")
        })?;
        println!("{polls} polls, leaders {:?}", seen.servers);
        Ok(seen)
    }
}

fn watch(tool: &Tool, ports: &[SocketAddr], over: &AtomicBool, polls: &AtomicU32) -> Result<Seen> {
    let mut seen = Seen::default();
    let mut before: Option<Status> = None;
    loop {
        // Poll once more, to cover everything up to the end.
        let last = over.load(Ordering::Relaxed);
        let now = tool.status()?;
        if let Some(before) = &before {
            check_no_rollback(before, &now)?;
        }
        if let Some(server) = &now.server
            && seen.servers.last() != Some(server)
        {
            seen.servers.push(server.clone());
        }
        check_one_listener(ports)?;
        polls.fetch_add(1, Ordering::Relaxed);
        before = Some(now);
        if last {
            return Ok(seen);
        }
        thread::sleep(INTERVAL);
    }
}

fn check_no_rollback(before: &Status, now: &Status) -> Result<()> {
    let holds = before.seq <= now.seq
        && before.silent_up_to <= now.silent_up_to
        && before.unmount_barrier <= now.unmount_barrier
        && (before.seq < now.seq || (before.server == now.server && before.server_addr == now.server_addr))
        && match (&before.server, &now.server) {
            (Some(before), Some(now)) => before <= now,
            _ => true,
        };
    ensure(holds, || {
        format!("the superblock went back:\n{before:?}\n{now:?}")
    })
}

/// Tries the first of two open ports again after the second. Otherwise a handover in between would look like
/// two leaders.
fn check_one_listener(ports: &[SocketAddr]) -> Result<()> {
    let open: Vec<SocketAddr> = ports.iter().copied().filter(has_server).collect();
    let again = open.len() > 1 && has_server(&open[0]);
    ensure(!again, || format!("servers listen at {open:?} at once"))
}

/// A server begins with its challenge, unless it is frozen. A standby closes the connection without a byte.
pub(super) fn has_server(port: &SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect_timeout(port, CONNECT_TIMEOUT) else {
        return false;
    };

    stream.set_read_timeout(Some(CHALLENGE_TIMEOUT)).unwrap();
    match stream.read(&mut [0]) {
        Ok(length) => length > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}

#[test]
fn detects_two_servers_but_ignores_a_standby() {
    use std::io::Write;

    let listen = |greeting: &'static [u8], connections| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        thread::spawn(move || {
            for stream in listener.incoming().take(connections) {
                stream.unwrap().write_all(greeting).unwrap();
            }
        });
        addr
    };

    assert!(check_one_listener(&[listen(b"x", 2), listen(b"x", 1)]).is_err());
    assert!(check_one_listener(&[listen(b"x", 1), listen(b"", 1)]).is_ok());
}

#[test]
fn detects_superblock_rollback() -> Result<()> {
    let ballot = |term, rid: &str| Ballot {
        term,
        rid: rid.to_owned(),
    };
    let before = Status {
        quorum_count: 1,
        seq: 5,
        silent_up_to: ballot(2, "a"),
        server: Some(ballot(3, "b")),
        server_addr: None,
        unmount_barrier: 1,
        clients: Vec::new(),
    };
    let worse = |change: fn(&mut Status)| {
        let mut now = before.clone();
        now.seq += 1;
        change(&mut now);
        now
    };
    check_no_rollback(&before, &worse(|_| {}))?;
    let changes: [fn(&mut Status); 5] = [
        |now| now.seq = 4,
        |now| now.silent_up_to.term = 1,
        |now| {
            now.server = Some(Ballot {
                term: 3,
                rid: "a".to_owned(),
            });
        },
        |now| now.unmount_barrier = 0,
        |now| (now.seq, now.server_addr) = (5, Some(SocketAddr::from(([127, 0, 0, 1], 1)))),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let noticed = check_no_rollback(&before, &worse(change)).is_err();
        ensure(noticed, || format!("change {number} went unnoticed"))?;
    }
    Ok(())
}
