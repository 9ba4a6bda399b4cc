//! The last voters wait for all clients to leave, including those in their own processes. So a stopping voter
//! ends its process's connections, but as late as it can: their threads may still use what they hold.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ostrakon_core::{Duration, Instant, VolumeId};

use super::dispatcher::Shared;
use crate::clock;
use crate::host::Order;
use crate::sys::kernel;

/// How long a program has to close its connections itself.
const GRACE_TIME: Duration = Duration::from_secs(2);

/// A little more than a connection tries to unmount.
const EXIT_TIME: Duration = Duration::from_millis(1_200);
const EXIT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);

struct Process {
    connections: Vec<Weak<Shared>>,
    /// The volume whose voter is stopping, and when its connections must leave.
    stop: Option<(VolumeId, Instant)>,
    /// The volume whose voter has stopped.
    stopped: Option<VolumeId>,
}

static PROCESS: Mutex<Process> = Mutex::new(Process {
    connections: Vec::new(),
    stop: None,
    stopped: None,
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

/// When the connections to this volume must leave, if this process's voter is stopping.
pub(super) fn deadline(volume: VolumeId) -> Option<Instant> {
    let (stopping, at) = process().stop?;
    (stopping == volume).then_some(at)
}

/// This process's voter begins to stop.
pub(crate) fn begin(volume: VolumeId) {
    process().stop.get_or_insert((volume, clock::now() + GRACE_TIME));
    for connection in connections_to(volume) {
        connection.orders.wake_up();
    }
}

/// The voter has ended. Connections that were not in its way remain usable until the process exits. They then
/// leave, so that the other voters need not wait for them.
pub(crate) fn finish() {
    let mut process = process();
    if let Some((volume, _)) = process.stop.take() {
        process.stopped = Some(volume);
        kernel::call_at_exit(leave);
    }
}

extern "C" fn leave() {
    let Some(volume) = process().stopped else { return };
    let connections = connections_to(volume);
    for connection in &connections {
        connection.orders.give(Order::Unmount);
    }
    let until = clock::now() + EXIT_TIME;
    while clock::now() < until
        && !connections
            .iter()
            .all(|connection| connection.has_ended.load(Ordering::SeqCst))
    {
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}
