//! Thousands of real clients in one thread. Each is core's own plain mount, with a TCP connection
//! to a real server.
//!
//! - `unit`: one client, its socket, and what it asks of them.
//! - `driver`: the loop that serves all clients.
//! - `device`: the clients' reads of the superblock.
//!
//! One thread simulates thousands of hosts, so simultaneous reads are coalesced into one. The connections
//! come from several loopback addresses.

#![forbid(unsafe_code)]

mod device;
mod driver;
mod unit;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{During, Failure, Result};

/// State that the clients' thread shares with its owner.
#[derive(Default)]
struct Shared {
    counters: Mutex<Counters>,
    changed: Condvar,
    leave: AtomicBool,
    stop: AtomicBool,
}

/// Counts of what happened to the clients.
#[derive(Default)]
struct Counters {
    /// Time of each welcome by a server, and the server's term.
    welcomes: Vec<(Instant, u64)>,
    /// Connections lost.
    losses: usize,
    /// Clients that have ended, and how many of them a server had evicted.
    ended: usize,
    evicted: usize,
    failed: Option<String>,
}

impl Shared {
    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut Counters)) {
        change(&mut self.counters());
        self.changed.notify_all();
    }
}

/// How long the clients took to be welcomed.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// Until the first client was welcomed.
    pub first: Duration,
    /// Until half of the clients were.
    pub half: Duration,
    /// Until all clients were.
    pub all: Duration,
}

/// Options of the clients.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// The image or device.
    pub image: PathBuf,
    /// Number of clients.
    pub clients: usize,
    /// Addresses from which the clients connect, in turn. If there are none, the system chooses.
    pub sources: Vec<Ipv4Addr>,
}

/// Many clients. They disconnect abruptly when this value is dropped.
pub struct Load {
    shared: Arc<Shared>,
    clients: usize,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    /// Starts the thread. The clients then look for a server.
    pub fn start(options: LoadOptions) -> Result<Self> {
        raise_file_limit(options.clients)?;
        let shared = Arc::new(Shared::default());
        let clients = options.clients;
        let mut driver = driver::Driver::new(&options, Arc::clone(&shared))?;
        let reported = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("load".to_owned())
            .spawn(move || {
                if let Err(failure) = driver.run() {
                    reported.update(|counters| counters.failed = Some(failure.to_string()));
                }
            })
            .during("starting a thread for the clients")?;
        Ok(Self {
            shared,
            clients,
            thread: Some(thread),
        })
    }

    /// Waits until a server of a term above `above` has welcomed every client. Returns the times
    /// after `since`.
    pub fn wait_welcomed(&self, above: u64, since: Instant, limit: Duration) -> Result<Arrival> {
        let clients = self.clients;
        self.wait(limit, "all clients to connect", |counters| {
            let mut times: Vec<Duration> = counters
                .welcomes
                .iter()
                .filter(|&&(_, term)| term > above)
                .map(|&(at, _)| at.saturating_duration_since(since))
                .collect();
            if times.len() < clients {
                return None;
            }
            times.sort_unstable();
            Some(Arrival {
                first: times[0],
                half: times[clients / 2],
                all: times[clients - 1],
            })
        })
    }

    /// Welcomes so far.
    pub fn welcomes(&self) -> usize {
        self.shared.counters().welcomes.len()
    }

    /// Connections lost so far, for any reason.
    pub fn losses(&self) -> usize {
        self.shared.counters().losses
    }

    /// Clients that servers have evicted so far.
    pub fn evicted(&self) -> usize {
        self.shared.counters().evicted
    }

    /// Makes all clients leave cleanly, and waits for it. Returns how long it took.
    pub fn leave(&self, limit: Duration) -> Result<Duration> {
        let started = Instant::now();
        self.shared.leave.store(true, Ordering::Relaxed);
        let clients = self.clients;
        self.wait(limit, "all clients to exit", |counters| {
            (counters.ended >= clients).then(|| started.elapsed())
        })
    }

    fn wait<T>(
        &self,
        limit: Duration,
        what: &str,
        mut pick: impl FnMut(&Counters) -> Option<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + limit;
        let mut counters = self.shared.counters();
        loop {
            if let Some(message) = &counters.failed {
                return Err(Failure::new(format!("the clients' thread failed: {message}")));
            }
            if let Some(found) = pick(&counters) {
                return Ok(found);
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                return Err(Failure::new(format!(
                    "timed out after {} s waiting for {what}: {} welcomes, {} losses, {} ended, {} evicted of {}",
                    limit.as_secs(),
                    counters.welcomes.len(),
                    counters.losses,
                    counters.ended,
                    counters.evicted,
                    self.clients
                )));
            };
            // Thousands of events arrive. Scanning all of them after each one would be slower than the
            // clients.
            let pause = left.min(Duration::from_millis(5));
            drop(counters);
            std::thread::sleep(pause);
            counters = self.shared.counters();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A thread that panicked has written its reason to stderr.
            let _ = thread.join();
        }
    }
}

/// Loopback addresses of one network to connect from. One address has some 28,000 ports for one
/// destination, and the port of a closed connection is free again only after a minute.
pub fn sources(network: Ipv4Addr, count: u8) -> Vec<Ipv4Addr> {
    let [a, b, c, _] = network.octets();
    (0..count)
        .map(|number| Ipv4Addr::new(a, b, c, 200_u8.saturating_add(number % 50)))
        .collect()
}

/// Raises the limit of open files: one for each client, and some more.
fn raise_file_limit(clients: usize) -> Result<()> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let wanted = clients as u64 + 256;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).during("raising the limit of open files")?;
    match limit.maximum {
        Some(most) if most < wanted => Err(Failure::new(format!(
            "{clients} clients need {wanted} open files, and this process may have {most}: ulimit -Hn {wanted}"
        ))),
        _ => Ok(()),
    }
}

/// Whether this process may hold so many clients, and another process their server.
pub fn fits(clients: usize) -> std::result::Result<(), String> {
    raise_file_limit(clients).map_err(|failure| failure.to_string())
}

/// The image or device as a path.
fn open(path: &Path) -> Result<ostrakon_linux::disk::DeviceFile> {
    use ostrakon_linux::disk::{Access, DeviceFile};
    DeviceFile::open(path, Access::Read).during("opening the volume for the clients")
}
