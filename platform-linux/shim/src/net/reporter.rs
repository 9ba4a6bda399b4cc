//! Speeds up failover by notifying the voters immediately when the leader's process dies.
//!
//! A broken connection does not prove that, because packets can be forged. So a child process, the
//! *reporter*, holds a duplicate of each voter connection with its [`ProofOfDeath`] message. When the
//! kernel closes the parent's end of their socket pair, the reporter sends the proofs and exits. A parent
//! that is merely stopped keeps its descriptors, so nothing is sent.
//!
//! If the reporter is killed too, the voters detect the failure by timeout.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use ostrakon_core::ProofOfDeath;
use ostrakon_core::bounds::PLACES_MAX;
use ostrakon_core::format::wire::FRAME_BYTES;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use rustix::process::DumpableBehavior;

/// The internal first argument with which the executable is run again as the reporter. It must then call
/// [`report`].
pub const REPORTER_ARGUMENT: &str = "__report";

const NO_WAIT: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);

/// This process's reporter, started on first use. Statics are never dropped, so the reporter sees EOF on
/// its stdin only when this process dies.
static REPORTER: Mutex<Option<Reporter>> = Mutex::new(None);

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Allows `ostrakon-linux` to run this executable again as the reporter, which shortens the failover after
/// a crash. Call it first in `main`. In the reporter process, it does not return.
pub fn enable() {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|first| first == REPORTER_ARGUMENT)
    {
        std::process::exit(report().into());
    }
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Whether this process has called [`enable`].
pub fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

struct Reporter {
    process: Child,
    channel: OwnedFd,
}

/// Passes the reporter a duplicate of this connection, and the proof to send when this process dies.
///
/// # Errors
/// If the reporter cannot be started or reached. The peer then gets no proof.
pub(super) fn register(conn: BorrowedFd<'_>, proof: &ProofOfDeath) -> io::Result<()> {
    let mut reporter = REPORTER.lock().unwrap_or_else(PoisonError::into_inner);
    let channel = match &*reporter {
        Some(started) => &started.channel,
        None => &reporter.insert(Reporter::start()?).channel,
    };

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let conns = [conn];
    control.push(SendAncillaryMessage::ScmRights(&conns));
    let sent = rustix::net::sendmsg(channel, &[IoSlice::new(&proof.0)], &mut control, NO_WAIT);

    let killed = matches!(sent, Err(Errno::PIPE | Errno::CONNRESET));
    if killed && let Some(mut killed) = reporter.take() {
        // Reap it. The next call starts a new reporter.
        let _ = killed.process.wait();
    }
    sent.map(drop).map_err(io::Error::from)
}

impl Reporter {
    fn start() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        let (channel, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let process = Command::new("/proc/self/exe")
            .arg0("ostrakon")
            .arg(REPORTER_ARGUMENT)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Keep Ctrl-C away from the reporter. The parent handles it with a clean shutdown.
            .process_group(0)
            .spawn()?;
        Ok(Self { process, channel })
    }
}

/// The reporter's main function. stdin is the socket to the parent. Returns the exit code.
pub fn report() -> u8 {
    // Keep other processes of the same user from reading the proofs out of memory.
    let hidden = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);

    let mut held = VecDeque::new();
    let died = hidden.and_then(|()| {
        while let Some(conn) = receive_conn(rustix::stdio::stdin())? {
            // Keep only the newest open connections, at most `PLACES_MAX` with this one.
            held.retain(|(conn, _)| is_open(conn));
            held.truncate(PLACES_MAX - 1);
            held.push_front(conn);
        }
        Ok(())
    });
    // An error does not show that the parent has died, so no proof may be sent.
    if died.is_err() {
        return 1;
    }

    for (conn, ProofOfDeath(frame)) in &held {
        // Fails if the peer is gone, or has stopped reading.
        let _ = rustix::net::send(conn, frame, NO_WAIT);
    }
    0
}

/// Whether the parent has not shut this connection down. An empty send detects that even if the peer
/// never acknowledges the close.
fn is_open(conn: impl AsFd) -> bool {
    rustix::net::send(conn, &[], NO_WAIT).is_ok()
}

/// Waits for the next connection from the parent. `None` means that the parent has died.
fn receive_conn(channel: BorrowedFd<'_>) -> Result<Option<(OwnedFd, ProofOfDeath)>, Errno> {
    let mut frame = [0; FRAME_BYTES];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        let mut bytes = [IoSliceMut::new(&mut frame)];
        rustix::net::recvmsg(channel, &mut bytes, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    if received.bytes == 0 {
        return Ok(None);
    }

    let conn = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut conns) => conns.next(),
        _ => None,
    });
    // The kernel omits the descriptor if this process has reached its open file limit.
    conn.map(|conn| Some((conn, ProofOfDeath(frame))))
        .ok_or(Errno::MFILE)
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// Connections that only the peer keeps would push out those of voters.
    #[test]
    fn locally_closed_connection_is_not_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (conn, _) = listener.accept().unwrap();
        assert!(is_open(&conn));
        conn.shutdown(Shutdown::Both).unwrap();
        assert!(!is_open(&conn));
    }
}
