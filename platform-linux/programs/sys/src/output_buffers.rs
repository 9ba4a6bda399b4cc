//! Enlarges full stdout and stderr buffers while a leader stops.
//!
//! Hooks, fence agents and the supervised program share these outputs. If one blocked on a final log
//! line, the clean stop would fail, and the host would be fenced. Relaying their output through a pipe
//! would avoid that too, but they would then get SIGPIPE when this process dies.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::sockopt;
use rustix::pipe;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The largest buffer. Without privileges, the kernel's own limits are lower.
const BUFFER_BYTES_MAX: usize = 64 << 20;

/// Keeps enlarging full outputs, in a background thread, until it is dropped.
pub struct OutputBufferGuard {
    /// Dropping this stops the thread.
    _watches: Sender<()>,
}

impl OutputBufferGuard {
    /// `None` if the thread cannot be spawned.
    pub fn start() -> Option<Self> {
        let (_watches, ended) = mpsc::channel();
        let thread = std::thread::Builder::new().name("ostrakon-room".to_owned());
        let spawned = thread.spawn(move || {
            while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                enlarge_if_full(io::stdout().as_fd());
                enlarge_if_full(io::stderr().as_fd());
            }
        });
        spawned.ok().map(|_| Self { _watches })
    }
}

/// A hook's stderr: ours, or `/dev/null` if ours is full or has lost its reader.
pub(crate) fn stderr_for_hook() -> Stdio {
    if is_writable(io::stderr().as_fd()) {
        Stdio::inherit()
    } else {
        Stdio::null()
    }
}

fn is_writable(output: BorrowedFd<'_>) -> bool {
    let mut fds = [PollFd::new(&output, PollFlags::OUT)];
    rustix::event::poll(&mut fds, Some(&Timespec::default())).is_err() || fds[0].revents() == PollFlags::OUT
}

/// Doubles the buffer of a pipe or a socket, as far as the kernel allows.
fn enlarge_if_full(output: BorrowedFd<'_>) {
    if is_writable(output) {
        return;
    }

    if let Ok(bytes @ ..BUFFER_BYTES_MAX) = pipe::fcntl_getpipe_size(output) {
        let _ = pipe::fcntl_setpipe_size(output, 2 * bytes);
    } else if let Ok(bytes @ ..BUFFER_BYTES_MAX) = sockopt::socket_send_buffer_size(output) {
        // The kernel doubles this number.
        let forced = sockopt::set_socket_send_buffer_size_force(output, bytes);
        let _ = forced.or_else(|_| sockopt::set_socket_send_buffer_size(output, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enlarges_full_pipe_and_socket_buffers() {
        let pipe = io::pipe().unwrap();
        let socket = std::os::unix::net::UnixStream::pair().unwrap();
        for output in [pipe.1.as_fd(), socket.1.as_fd()] {
            rustix::io::ioctl_fionbio(output, true).unwrap();
            while rustix::io::write(output, &[0; 4096]).is_ok() {}
            enlarge_if_full(output);
            assert_eq!(rustix::io::write(output, &[0; 4096]), Ok(4096));
        }
    }
}
