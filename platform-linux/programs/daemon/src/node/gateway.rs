//! Supervises the etcd gateway, a child process of `ostrakon etcd`.
//!
//! The gateway's stdin is a socket, on which it sends one byte when it is ready and then one per second.
//! Its reports on client access share that socket.
//! It is killed if these heartbeats stop. It exits at EOF, and so never outlives this process. Exit code
//! 0 means that it was stopped on purpose, and this process then stops too. After any other exit it is
//! restarted.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_placement::{GatewayFault, GatewayHealth};
use ostrakon_sys::child::{describe, wait_for_end};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The restart backoff in milliseconds. The gateway itself sleeps, because the thread that restarts it
/// also handles signals and must not block.
pub const PAUSE_VARIABLE: &str = "OSTRAKON_START_PAUSE_MS";

/// The backoff doubles with each crash, and is reset if the gateway ran for `STEADY_TIME`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const STEADY_TIME: Duration = Duration::from_secs(10);

/// The gateway counts as hung after `HEARTBEATS_MISSED_MAX` such intervals without a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEATS_MISSED_MAX: u32 = 15;

/// After this many missed heartbeats, the voter reports the gateway as frozen, but does not kill it yet.
const HEARTBEATS_MISSED_REPORTED: u32 = 5;

/// The intervals that a new gateway gets until it is ready. It may have to wait for its device.
const START_INTERVALS_MAX: u32 = 60;

/// A gateway that takes longer to stop is killed.
const STOP_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct GatewayProcess(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    command: Command,
    running: Option<Running>,
    /// False once a stop was requested, after which the gateway is not restarted.
    is_wanted: bool,
    pause: Duration,
    restart_failed: bool,
    health: GatewayHealth,
}

#[derive(Debug)]
struct Running {
    process: Child,
    socket: UnixStream,
    since: Instant,
}

#[derive(Debug)]
pub enum GatewayStartError {
    CannotStart(io::Error),
    /// It exited before it was ready, and has printed the reason.
    Ended(ExitStatus),
}

impl Running {
    fn start(command: &mut Command) -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(HEARTBEAT_INTERVAL))?;
        let process = command.stdin(OwnedFd::from(other_end)).spawn();
        // Drop `command`'s copy of the child's socket, or this process would never see EOF.
        command.stdin(Stdio::null());
        Ok(Self {
            process: process?,
            socket,
            since: Instant::now(),
        })
    }

    /// Starts a thread that kills the gateway if it hangs. It is then restarted, as after any crash.
    fn watch(&self, is_ready: bool, health: GatewayHealth) -> io::Result<()> {
        let socket = self.socket.try_clone()?;
        let process = pidfd_open(Pid::from_child(&self.process), PidfdFlags::empty())?;
        let thread = std::thread::Builder::new().name("ostrakon-front".to_owned());
        thread
            .spawn(move || kill_if_hung(&process, socket, is_ready, &health))
            .map(drop)
    }
}

/// Follows the gateway's heartbeats, and kills it if they stop. `process` is its pidfd.
fn kill_if_hung(process: &OwnedFd, socket: UnixStream, is_ready: bool, health: &GatewayHealth) {
    if misses_heartbeats(socket, is_ready, health) {
        log_error(format_args!(
            "the etcd gateway has hung for {HEARTBEATS_MISSED_MAX} s or more; killing it"
        ));
        let _ = pidfd_send_signal(process, Signal::KILL);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Heartbeat {
    Received,
    Missed,
    Closed,
}

/// Counts timeouts instead of elapsed time, so that a paused host misses only one heartbeat.
fn await_heartbeat(mut socket: impl Read, intervals: u32, health: &GatewayHealth) -> Heartbeat {
    let mut bytes: [u8; 1024] = [0; 1024];
    for _ in 0..intervals {
        match socket.read(&mut bytes).map_err(|error| error.kind()) {
            Ok(count @ 1..) => {
                health.receive(&bytes[..count]);
                return Heartbeat::Received;
            }
            Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Ok(0) | Err(_) => return Heartbeat::Closed,
        }
    }
    Heartbeat::Missed
}

/// Keeps `health` up to date until the heartbeats stop (`true`) or the socket closes (`false`).
fn misses_heartbeats(mut socket: impl Read, is_ready: bool, health: &GatewayHealth) -> bool {
    let mut last = if is_ready {
        Heartbeat::Received
    } else {
        await_heartbeat(&mut socket, START_INTERVALS_MAX, health)
    };
    while last == Heartbeat::Received {
        health.set(None);
        last = await_heartbeat(&mut socket, HEARTBEATS_MISSED_REPORTED, health);
        if last == Heartbeat::Missed {
            health.set(Some(GatewayFault::Frozen));
            last = await_heartbeat(
                &mut socket,
                HEARTBEATS_MISSED_MAX - HEARTBEATS_MISSED_REPORTED,
                health,
            );
        }
    }
    last == Heartbeat::Missed
}

impl GatewayProcess {
    /// Starts the process, and waits until it is ready.
    pub fn start(mut command: Command) -> Result<Self, GatewayStartError> {
        let mut running =
            Running::start(command.env(PAUSE_VARIABLE, "0")).map_err(GatewayStartError::CannotStart)?;

        let health = GatewayHealth::default();
        let first = await_heartbeat(&running.socket, START_INTERVALS_MAX, &health);
        if first == Heartbeat::Missed {
            // Do not wait for its end: it may hang in the kernel.
            let _ = running.process.kill();
            // The error is reported at once, although the process may still exist.
            return Err(GatewayStartError::CannotStart(io::Error::other(format!(
                "it was not ready after {START_INTERVALS_MAX} s. Check that its device and its certificates can be read"
            ))));
        } else if first == Heartbeat::Closed {
            let ended = running.process.wait();
            return Err(ended.map_or_else(GatewayStartError::CannotStart, GatewayStartError::Ended));
        }

        running
            .watch(true, health.clone())
            .map_err(GatewayStartError::CannotStart)?;
        Ok(Self(Arc::new(Mutex::new(State {
            command,
            running: Some(running),
            is_wanted: true,
            pause: Duration::ZERO,
            restart_failed: false,
            health,
        }))))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn health(&self) -> GatewayHealth {
        self.state().health.clone()
    }

    /// Restarts the gateway if it has crashed. Returns whether it is running.
    pub(crate) fn restart_if_crashed(&self) -> bool {
        let state = &mut *self.state();
        let Some(running) = &mut state.running else {
            return false;
        };
        let Ok(Some(status)) = running.process.try_wait() else {
            return true;
        };

        state.pause = if running.since.elapsed() < STEADY_TIME {
            (state.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        state.running = None;
        if status.success() || !state.is_wanted {
            return false;
        }

        state.health.set(Some(GatewayFault::Down));
        log_error(format_args!(
            "the etcd gateway exited ({}); restarting it",
            describe(status)
        ));
        match Running::start(
            state
                .command
                .env(PAUSE_VARIABLE, state.pause.as_millis().to_string()),
        ) {
            Ok(running) => {
                if let Err(error) = state.running.insert(running).watch(false, state.health.clone()) {
                    log_error(format_args!("cannot monitor the etcd gateway for hangs: {error}"));
                }
            }
            Err(error) => {
                state.restart_failed = true;
                log_error(format_args!("cannot restart the etcd gateway: {error}"));
            }
        }
        !state.restart_failed
    }

    /// Asks the gateway to stop, without waiting.
    pub(crate) fn request_stop(&self) {
        let mut state = self.state();
        state.is_wanted = false;
        if let Some(running) = &state.running {
            // An error means only that the gateway has already exited.
            // The gateway sees EOF on its stdin, which makes it exit.
            let _ = running.socket.shutdown(Shutdown::Write);
        }
    }

    /// Stops the gateway, and waits for it to exit. Returns `false` if an earlier restart failed.
    pub fn finish(&self) -> bool {
        self.request_stop();
        let running = self.state().running.take();
        if let Some(Running { mut process, .. }) = running {
            let handle = pidfd_open(Pid::from_child(&process), PidfdFlags::empty());
            if !handle.is_ok_and(|handle| wait_for_end(&handle, STOP_TIME).unwrap_or(false)) {
                let _ = process.kill();
            }
            let _ = process.wait();
        }
        !self.state().restart_failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` is a heartbeat, and `.` a second without one.
    struct Line(std::vec::IntoIter<u8>);

    impl Read for Line {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            match self.0.next() {
                Some(b'.') => Err(io::ErrorKind::WouldBlock.into()),
                sign => Ok(sign.is_some().into()),
            }
        }
    }

    #[test]
    fn unresponsive_gateway_is_reported_then_killed() {
        for (is_ready, line, expected) in [
            (true, ".".repeat(4), (false, false)),
            (true, ".".repeat(5), (false, true)),
            (true, ".".repeat(9) + "+", (false, false)),
            (true, ".".repeat(15), (true, true)),
            (false, ".".repeat(60), (true, false)),
        ] {
            let health = GatewayHealth::default();
            let hangs = misses_heartbeats(Line(line.clone().into_bytes().into_iter()), is_ready, &health);
            assert_eq!((hangs, health.fault().is_some()), expected, "{line}");
        }
    }

    #[test]
    fn gateway_counts_as_hung_only_after_long_gap_between_heartbeats() {
        let short = ".".repeat(14);
        let long = ".".repeat(15);
        for (line, hangs) in [
            (format!("+{long}"), true),
            (format!("+{short}+{short}"), false),
            (long.repeat(2), false),
        ] {
            assert_eq!(
                misses_heartbeats(
                    Line(line.clone().into_bytes().into_iter()),
                    false,
                    &GatewayHealth::default()
                ),
                hangs,
                "{line}"
            );
        }
    }
}
