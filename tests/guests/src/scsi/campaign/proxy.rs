//! A proxy between the guests and the iSCSI target. It injects connection faults, and tracks who writes to
//! the data disk.
//!
//! Each program first writes a *mark* with its term. From then on, only its host may write.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{During, Result};

/// Length of the header of an iSCSI message.
const HEADER: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Disk {
    Volume,
    Data,
}

/// All connections of one host to one disk.
#[derive(Default)]
pub(super) struct Route {
    /// The storage holds each request for this time, even if its sender is gone by then.
    pub(super) delay: Duration,
    /// The storage executes requests, but holds its responses back.
    pub(super) mute: bool,
    connections: Vec<TcpStream>,
}

impl Route {
    /// Closes all connections.
    pub(super) fn reset(&mut self) {
        for connection in self.connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// The host that may write to the data disk.
#[derive(Default)]
pub(super) struct Writers {
    /// The host and the term of the last mark.
    owner: Option<(usize, u64)>,
    pub(super) writes: usize,
    pub(super) terms: usize,
    pub(super) host_changes: usize,
    pub(super) violation: Option<String>,
}

impl Writers {
    fn see(&mut self, host: usize, data: &[u8]) {
        self.writes += 1;
        let mark = data.strip_prefix(b"MARK ").and_then(|rest| {
            let term = rest.split(|&byte| byte == b' ').next()?;
            str::from_utf8(term).ok()?.parse::<u64>().ok()
        });
        let (owner, term) = self.owner.unwrap_or((host, 0));
        match mark {
            Some(new) if new > term => {
                self.owner = Some((host, new));
                self.terms += 1;
                self.host_changes += usize::from(host != owner);
            }
            _ if host == owner && mark.is_none_or(|mark| mark == term) => {}
            _ => {
                self.violation.get_or_insert(format!(
                    "host {} wrote to the data disk after host {} had begun term {term}",
                    host + 1,
                    owner + 1
                ));
            }
        }
    }
}

#[derive(Default)]
pub(super) struct State {
    /// By host and disk.
    pub(super) routes: [[Route; 2]; 2],
    pub(super) writers: Writers,
}

/// A request on its way to the target. An empty one closes the connection.
struct Request {
    due: Instant,
    target: Arc<TcpStream>,
    bytes: Vec<u8>,
}

pub(super) struct Proxy {
    state: Arc<Mutex<State>>,
    /// The port of each host.
    pub(super) ports: [u16; 2],
}

impl Proxy {
    pub(super) fn start(target: u16) -> Result<Self> {
        let mut proxy = Self {
            state: Arc::default(),
            ports: [0; 2],
        };
        for host in 0..2 {
            let listener = TcpListener::bind(("127.0.0.1", 0)).during("starting the proxy")?;
            proxy.ports[host] = listener.local_addr().during("starting the proxy")?.port();
            let queues = [Disk::Volume, Disk::Data].map(|disk| queue(proxy.state.clone(), host, disk));
            let state = Arc::downgrade(&proxy.state);
            spawn(move || accept(&listener, target, &state, host, &queues));
        }
        Ok(proxy)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn accept(
    listener: &TcpListener,
    target: u16,
    state: &Weak<Mutex<State>>,
    host: usize,
    queues: &[Sender<Request>; 2],
) {
    for guest in listener.incoming().flatten() {
        let Some(state) = state.upgrade() else { return };
        let queues = queues.clone();
        spawn(move || forward(&guest, target, &state, host, &queues));
    }
}

/// Delivers the requests of a route in order. So a retry on another connection never overtakes the
/// first try, which would damage a filesystem even on a single host.
fn queue(state: Arc<Mutex<State>>, host: usize, disk: Disk) -> Sender<Request> {
    let (queue, requests) = mpsc::channel();
    spawn(move || {
        for Request { due, target, bytes } in requests {
            sleep(due.saturating_duration_since(Instant::now()));
            // A SCSI command or a Data-Out message, with data.
            if disk == Disk::Data && bytes.len() > HEADER && matches!(bytes[0] & 0x3f, 1 | 5) {
                lock(&state).writers.see(host, &bytes[HEADER..]);
            }
            if bytes.is_empty() || (&*target).write_all(&bytes).is_err() {
                let _ = target.shutdown(Shutdown::Both);
            }
        }
    });
    queue
}

fn forward(
    guest: &TcpStream,
    target: u16,
    state: &Arc<Mutex<State>>,
    host: usize,
    queues: &[Sender<Request>; 2],
) -> io::Result<()> {
    let mut bytes = message(guest)?;
    // The login names the target.
    let is_data = bytes.windows(13).any(|name| name == b"ostrakon:data");
    let disk = if is_data { Disk::Data } else { Disk::Volume } as usize;
    let target = Arc::new(TcpStream::connect(("127.0.0.1", target))?);
    guest.set_nodelay(true)?;
    target.set_nodelay(true)?;
    lock(state).routes[host][disk]
        .connections
        .push(guest.try_clone()?);

    let responses = target.clone();
    let mut back = guest.try_clone()?;
    let shared = state.clone();
    spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = (&*responses).read(&mut buffer) {
            while lock(&shared).routes[host][disk].mute {
                sleep(Duration::from_millis(20));
            }
            // The target must continue even if the guest is gone.
            let _ = back.write_all(&buffer[..length]);
        }
        back.shutdown(Shutdown::Both)
    });
    loop {
        let due = Instant::now() + lock(state).routes[host][disk].delay;
        let target = target.clone();
        let is_last = bytes.is_empty();
        if queues[disk].send(Request { due, target, bytes }).is_err() || is_last {
            return Ok(());
        }
        bytes = message(guest).unwrap_or_default();
    }
}

/// Reads one iSCSI message. The guests use no digests.
fn message(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; HEADER];
    from.read_exact(&mut bytes)?;
    let data = u32::from_be_bytes([0, bytes[5], bytes[6], bytes[7]]) as usize;
    bytes.resize(HEADER + 4 * usize::from(bytes[4]) + data.next_multiple_of(4), 0);
    from.read_exact(&mut bytes[HEADER..])?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_write_by_superseded_host() {
        let is_found = |last: (usize, &str)| {
            let mut writers = Writers::default();
            for (host, data) in [(0, "MARK 1 0"), (0, "data"), (1, "MARK 3 0"), last] {
                writers.see(host, data.as_bytes());
            }
            writers.violation.is_some()
        };
        for allowed in [(1, "data"), (1, "MARK 3 0"), (0, "MARK 4 0")] {
            assert!(!is_found(allowed), "{allowed:?}");
        }
        for forbidden in [(0, "data"), (0, "MARK 3 0"), (1, "MARK 2 0")] {
            assert!(is_found(forbidden), "{forbidden:?}");
        }
    }
}
