//! Kills the process of a mount on this host, for demonstrations, for tests, and for several mounts
//! on one machine.
//!
//! The program that the mount runs as leader dies with it. When the mount's process is gone, its
//! supervisor kills the program. The supervisor gets a moment for that, and is thawed if it is
//! frozen. Then it is killed too. The victim counts as gone when both are gone.

use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use ostrakon_core::format::ids::{Rid, VolumeId};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};

use crate::runtime::{Found, Holder, RuntimeDir};
use crate::sys::child::wait_for_end;

/// How often the victim's lock is tried after its process has ended.
const LOCK_INTERVAL: Duration = Duration::from_millis(1);

/// How long a supervisor may take to end its program after its mount is gone.
const SUPERVISOR_TIME: Duration = Duration::from_millis(300);

/// Result of a kill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Killed {
    /// The victim was gone already.
    Before,
    /// This process was killed, and all its threads are gone.
    Now(i32),
}

/// Why the victim may still be alive.
#[derive(Debug)]
pub enum KillError {
    /// The victim has no trusted lock file on this host.
    Unknown {
        /// The victim.
        rid: Rid,
        /// Folders that are not trusted, and why.
        distrusted: Vec<String>,
    },
    /// The victim runs in another pid namespace.
    OtherNamespace(Rid),
    /// The system refused.
    Os {
        /// The victim's process.
        pid: i32,
        /// The reason.
        error: io::Error,
    },
    /// The victim was killed, but is not gone yet, because its last I/O hangs.
    Lingers {
        /// The victim's process.
        pid: i32,
        /// How long this process waited for its end.
        waited: Duration,
    },
}

impl fmt::Display for KillError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown { rid, distrusted } => {
                write!(
                    f,
                    "mount {rid} has no lock file on this host: it runs elsewhere, or left something behind, so nobody \
                     knows whether it is dead"
                )?;
                distrusted
                    .iter()
                    .try_for_each(|why| write!(f, "; not believed: {why}"))
            }
            Self::OtherNamespace(rid) => write!(
                f,
                "mount {rid} runs in another pid namespace: run this agent there, or as root outside"
            ),
            Self::Os { pid, error } => write!(f, "cannot kill process {pid}: {error}"),
            Self::Lingers { pid, waited } => write!(
                f,
                "process {pid} was killed, but after {} ms its last I/O has not ended",
                waited.as_millis()
            ),
        }
    }
}

impl std::error::Error for KillError {}

/// State of a mount on this host, from any of these runtime directories. Without a volume, looks at
/// all of them.
pub fn look(dirs: &[RuntimeDir], volume: Option<VolumeId>, rid: Rid) -> Found {
    dirs.iter()
        .map(|dir| volume.map_or_else(|| dir.look_everywhere(rid), |volume| dir.look(volume, rid)))
        .find(|found| !matches!(found, Found::Unknown))
        .unwrap_or(Found::Unknown)
}

fn unknown(dirs: &[RuntimeDir], rid: Rid) -> KillError {
    let distrusted = dirs.iter().filter_map(RuntimeDir::distrust).collect();
    KillError::Unknown { rid, distrusted }
}

/// Kills the process that holds the lock of `rid`. Waits until the lock is free, and so its last
/// I/O has ended.
pub fn kill(
    dirs: &[RuntimeDir],
    volume: Option<VolumeId>,
    rid: Rid,
    limit: Duration,
) -> Result<Killed, KillError> {
    let deadline = Instant::now() + limit;
    let mut killed = Killed::Before;
    loop {
        match look(dirs, volume, rid) {
            Found::Dead => return Ok(killed),
            Found::Unknown => return Err(unknown(dirs, rid)),
            Found::Alive(Holder { pid, .. }) if Instant::now() >= deadline => {
                return Err(KillError::Lingers { pid, waited: limit });
            }
            Found::Alive(holder) => {
                if kill_holder(rid, &holder, deadline)? {
                    killed = Killed::Now(holder.pid);
                }
            }
        }
        std::thread::sleep(LOCK_INTERVAL);
    }
}

/// Sends the signal to the holder, and waits until it has ended or the deadline has passed. `false`
/// if the holder was gone before.
fn kill_holder(rid: Rid, holder: &Holder, deadline: Instant) -> Result<bool, KillError> {
    let pid = holder.pid;
    let os = |errno: Errno| KillError::Os {
        pid,
        error: errno.into(),
    };
    if !holder.same_namespace {
        return Err(KillError::OtherNamespace(rid));
    }
    let Some(number) = Pid::from_raw(pid) else {
        return Ok(false);
    };
    let pidfd = match rustix::process::pidfd_open(number, PidfdFlags::empty()) {
        Ok(pidfd) => pidfd,
        Err(Errno::SRCH) => return Ok(false),
        Err(errno) => return Err(os(errno)),
    };
    // Another process may have got the pid before it was opened.
    if !holder.is_there() {
        return Ok(false);
    }
    let (thaw, kill) = ((Signal::CONT, SUPERVISOR_TIME), (Signal::KILL, Duration::MAX));
    let steps = if holder.is_supervisor {
        &[thaw, kill][..]
    } else {
        &[kill]
    };
    for &(signal, time) in steps {
        match rustix::process::pidfd_send_signal(&pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(errno) => return Err(os(errno)),
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let ended = wait_for_end(&pidfd, time.min(left));
        if ended.map_err(|error| KillError::Os { pid, error })? {
            break;
        }
    }
    Ok(true)
}
