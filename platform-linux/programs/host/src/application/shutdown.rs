//! The last voters wait for all clients to leave, including those in their own processes. So a stopping voter
//! ends its process's connections, but as late as it can: their threads may still use what they hold.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ostrakon_core::{Duration, Instant, VolumeId};
use ostrakon_linux_shim::clock;
use ostrakon_sys::kernel;

use super::dispatcher::Shared;
use crate::Order;

/// How long a program has to close its connections itself.
const GRACE_TIME: Duration = Duration::from_secs(2);

/// How long the exit waits for a close that has begun. Its flush can take seconds.
const CLOSE_TIME: Duration = Duration::from_secs(10);

/// A little more than a connection tries to unmount.
const EXIT_TIME: Duration = Duration::from_millis(1_200);
const EXIT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);

struct Process {
    connections: Vec<Weak<Shared>>,
    /// The volume of this process's voter.
    volume: Option<VolumeId>,
    voter: VoterState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VoterState {
    Running,
    /// Its connections must leave at this time.
    Stopping(Instant),
    Stopped,
}

static PROCESS: Mutex<Process> = Mutex::new(Process {
    connections: Vec::new(),
    volume: None,
    voter: VoterState::Running,
});

fn process() -> MutexGuard<'static, Process> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn connections_to(volume: VolumeId) -> Vec<Arc<Shared>> {
    let process = process();
    let open = process.connections.iter().filter_map(Weak::upgrade);
    open.filter(|connection| connection.volume == volume).collect()
}

pub(super) fn register(connection: &Arc<Shared>) {
    let mut process = process();
    process
        .connections
        .retain(|connection| connection.strong_count() > 0);
    process.connections.push(Arc::downgrade(connection));
}

/// This process runs a voter of this volume.
pub fn note_voter(volume: VolumeId) {
    let mut process = process();
    process.volume = Some(volume);
    if process.voter == VoterState::Stopped {
        process.voter = VoterState::Running;
    }
}

/// Whether this process's voter is stopping or has stopped.
pub(super) fn has_begun() -> bool {
    process().voter != VoterState::Running
}

/// The same, if that is a voter of this volume.
pub(super) fn has_begun_for(volume: VolumeId) -> bool {
    has_begun() && process().volume == Some(volume)
}

/// When the connections to this volume must leave, if this process's voter is stopping.
pub(super) fn deadline(volume: VolumeId) -> Option<Instant> {
    let process = process();
    match process.voter {
        VoterState::Stopping(at) if process.volume == Some(volume) => Some(at),
        _ => None,
    }
}

/// This process's voter begins to stop.
pub fn begin(volume: VolumeId) {
    if !has_begun() {
        process().voter = VoterState::Stopping(clock::now() + GRACE_TIME);
    }
    for connection in connections_to(volume) {
        connection.orders.wake_up();
    }
}

/// The voter has ended. Connections that were not in its way remain usable until the process exits. They then
/// leave, so that the other voters need not wait for them.
pub fn finish() {
    let mut process = process();
    if process.volume.is_some() {
        process.voter = VoterState::Stopped;
        kernel::call_at_exit(leave);
    }
}

extern "C" fn leave() {
    let Some(volume) = process().volume else { return };

    // A fenced client's thread gets the time to close, because its host would be fenced otherwise.
    await_end(GRACE_TIME, || {
        connections_to(volume).iter().all(|open| !open.is_fenced)
    });
    await_end(CLOSE_TIME, || {
        let is_closing = |open: &Arc<Shared>| open.is_closing.load(Ordering::SeqCst);
        !connections_to(volume).iter().any(is_closing)
    });

    let connections = connections_to(volume);
    for connection in &connections {
        connection.orders.give(Order::Unmount);
    }
    await_end(EXIT_TIME, || {
        connections
            .iter()
            .all(|connection| connection.has_ended.load(Ordering::SeqCst))
    });
}

fn await_end(limit: Duration, is_over: impl Fn() -> bool) {
    let until = clock::now() + limit;
    while clock::now() < until && !is_over() {
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}
