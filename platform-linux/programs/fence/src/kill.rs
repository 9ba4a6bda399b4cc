//! `ostrakon fence-kill`: fences a node on this host (the *victim*) by killing its process. For
//! demonstrations, tests, and several nodes on one machine. A *rid* is the random id of one run of a
//! node.
//!
//! Once the node is dead, its supervisor process kills the service. The supervisor is sent SIGCONT in
//! case it is stopped, gets a grace period, and is then killed too. The fence succeeds when both are
//! gone.

use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use ostrakon_core::{Rid, VolumeId};
use ostrakon_sys::child::wait_for_end;
use ostrakon_sys::runtime::{Found, Holder, RuntimeDir};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};

/// Poll interval for the victim's lock after its process has exited.
const LOCK_INTERVAL: Duration = Duration::from_millis(1);

/// Grace period in which a supervisor kills its service after the node has died.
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
        /// Runtime directories that are not trusted, and why.
        distrusted: Vec<String>,
    },
    /// The victim runs in another pid namespace.
    OtherNamespace(Rid),
    /// A system call failed.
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
                    "node {rid} has no lock file on this host, so it cannot be confirmed dead: it runs \
                     elsewhere, or did not stop cleanly"
                )?;
                distrusted
                    .iter()
                    .try_for_each(|why| write!(f, "; not trusted: {why}"))
            }
            Self::OtherNamespace(rid) => write!(
                f,
                "node {rid} runs in another pid namespace: run this agent there, or as root on the host"
            ),
            Self::Os { pid, error } => write!(f, "cannot kill process {pid}: {error}"),
            Self::Lingers { pid, waited } => write!(
                f,
                "process {pid} was killed, but still has I/O in flight after {} ms",
                waited.as_millis()
            ),
        }
    }
}

impl std::error::Error for KillError {}

/// Looks up whether the local node `rid` is alive, in any of these runtime directories. If `volume` is
/// `None`, searches all volumes.
#[doc(alias = "lookup")]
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
    // The lock can have two holders in turn: the node, and then its supervisor.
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

/// Kills the lock holder, and waits until it exits or the deadline passes. Returns `false` if it was
/// already gone.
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
    // The pid may have been reused before the pidfd was opened.
    if !holder.is_there() {
        return Ok(false);
    }

    let thaw = (Signal::CONT, SUPERVISOR_TIME);
    // Each step is a signal and the time to wait after it. The deadline caps that time.
    let kill = (Signal::KILL, Duration::MAX);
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
