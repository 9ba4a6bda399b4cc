//! The `NOTIFY_SOCKET` of sd_notify(3), through which a service's program reports readiness and failure.
//!
//! A daemon may change its user, so the socket is world-writable. Instead, each message's sender
//! credentials are checked: only the service's processes and its user are accepted.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::kernel::{self, Sender};
use ostrakon_sys::processes;
use rustix::event::{PollFd, PollFlags};
use rustix::process::Pid;
use tempfile::TempDir;

/// Longest message, as in systemd.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The most messages that one call takes, so that a flood holds nobody up.
const MESSAGES_PER_CALL: usize = 1024;

/// The state that the program has reported so far.
#[derive(Clone, Debug, Default)]
pub(super) struct NotifyState {
    pub(super) is_ready: bool,
    /// The program has sent `WATCHDOG=trigger`.
    pub(super) has_failed: bool,
    pub(super) status: Option<String>,
    /// The start deadline from `EXTEND_TIMEOUT_USEC=`.
    pub(super) needs_until: Option<Instant>,
    /// From `MAINPID=`: the process that continues after the first one has exited.
    pub(super) main: Option<Pid>,
}

pub(super) struct NotifySocket {
    socket: UnixDatagram,
    /// The user as which the program starts.
    uid: u32,
    state: Mutex<NotifyState>,
}

impl NotifySocket {
    /// Creates the socket, adds it to the program's environment, and reads it for as long as this process
    /// lives. Dropping the `TempDir` removes the socket's directory.
    pub(super) fn offer_to(program: &mut Command, uid: u32) -> io::Result<(Arc<Self>, TempDir)> {
        // Old files in /tmp get cleaned away, and other users may be unable to enter $TMPDIR.
        let dir = TempDir::with_prefix_in("ostrakon-notify-", "/run")
            .or_else(|_| TempDir::with_prefix("ostrakon-"))
            .or_else(|_| TempDir::with_prefix_in("ostrakon-", "/dev/shm"))?;
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        rustix::net::sockopt::set_socket_passcred(&socket, true)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        fs::set_permissions(&dir, Permissions::from_mode(0o711))?;
        program.env("NOTIFY_SOCKET", path);

        let notify = Arc::new(Self {
            socket,
            uid,
            state: Mutex::default(),
        });
        let reader = Arc::clone(&notify);
        thread::Builder::new().spawn(move || {
            loop {
                let _ = rustix::event::poll(&mut [PollFd::new(&reader.socket, PollFlags::IN)], None);
                reader.state();
            }
        })?;

        Ok((notify, dir))
    }

    /// The current state, after processing queued messages.
    pub(super) fn state(&self) -> NotifyState {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut message = [0; MESSAGE_BYTES_MAX];
        for _ in 0..MESSAGES_PER_CALL {
            match kernel::receive_with_sender(&self.socket, &mut message) {
                Ok((length, sender)) if self.accepts(sender) => state.apply(&message[..length]),
                Ok(_) => {}
                Err(_) => break,
            }
        }
        state.clone()
    }

    /// A helper such as `systemd-notify` may have ended by now, so its user counts too.
    fn accepts(&self, sender: Sender) -> bool {
        sender
            .pid
            .is_some_and(|pid| sender.uid == self.uid || is_of_service(pid))
    }
}

/// Whether a process belongs to the service: it descends from our parent, the supervisor process. Inside
/// the service's pid namespace, every process counts.
pub(super) fn is_of_service(pid: Pid) -> bool {
    rustix::process::getppid()
        .is_some_and(|supervisor| supervisor == Pid::INIT || processes::descends_from(pid, supervisor))
}

impl NotifyState {
    fn apply(&mut self, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        for assignment in message
            .split(['\n', '\0'])
            .filter_map(|line| line.split_once('='))
        {
            match assignment {
                ("READY", "1") => self.is_ready = true,
                ("WATCHDOG", "trigger") => self.has_failed = true,
                ("STATUS", text) => self.status = Some(printable(text)),
                ("MAINPID", pid) => {
                    self.main = pid.parse().ok().filter(|&pid| pid > 1).and_then(Pid::from_raw);
                }
                ("EXTEND_TIMEOUT_USEC", time) => {
                    let time = time.parse().map(Duration::from_micros).ok();
                    self.needs_until = time.and_then(|time| Instant::now().checked_add(time));
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_multiline_notification_and_ignores_garbage() {
        let mut said = NotifyState::default();
        said.apply(b"STATUS=READY=1\nREADY=10\nMAINPID=-1\nEXTEND_TIMEOUT_USEC=x\nWATCHDOG=1\n\xff");
        assert!(!said.is_ready && !said.has_failed && said.main.is_none() && said.needs_until.is_none());
        said.apply(b"MAINPID=7\nSTATUS=up\nREADY=1\0");
        assert_eq!(
            (said.is_ready, said.main, said.status.as_deref()),
            (true, Pid::from_raw(7), Some("up"))
        );
    }
}
