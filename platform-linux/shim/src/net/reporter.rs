//! Tells voters at once when this process dies.
//!
//! A connection that breaks proves no death, because others can forge packets. So a second process,
//! the *reporter*, also holds the connections to the voters, each with its [`ProofOfDeath`]. It
//! sleeps until the system closes the last file of the mount's process. Then it sends the proofs,
//! and ends. A process that is only stopped keeps its files, so no proof is sent.
//!
//! If the reporter is killed, the voters have to wait until the leader's silence shows its death.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use ostrakon_core::bounds::PLACES_MAX;
use ostrakon_core::format::wire::FRAME_BYTES;
use ostrakon_core::platform::net::ProofOfDeath;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use rustix::process::DumpableBehavior;

/// First argument of a process that is a reporter. People do not use this.
pub const REPORTER_ARGUMENT: &str = "__report";

const NO_WAIT: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);

/// The reporter of this process, once it has one. Nothing drops a static, so the other end of the
/// reporter's stdin is closed only by the death of this process.
static REPORTER: Mutex<Option<Reporter>> = Mutex::new(None);

struct Reporter {
    process: Child,
    orders: OwnedFd,
}

/// Gives the reporter this connection, and the proof to send when this process dies.
///
/// # Errors
/// An error of the system. The peer then gets no proof.
pub(super) fn take_over(conn: BorrowedFd<'_>, proof: &ProofOfDeath) -> io::Result<()> {
    let mut reporter = REPORTER.lock().unwrap_or_else(PoisonError::into_inner);
    let orders = match &*reporter {
        Some(started) => &started.orders,
        None => &reporter.insert(Reporter::start()?).orders,
    };
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let conns = [conn];
    control.push(SendAncillaryMessage::ScmRights(&conns));
    let sent = rustix::net::sendmsg(orders, &[IoSlice::new(&proof.0)], &mut control, NO_WAIT);
    let killed = matches!(sent, Err(Errno::PIPE | Errno::CONNRESET));
    if let Some(mut killed) = reporter.take_if(|_| killed) {
        // The next connection gets a new one.
        let _ = killed.process.wait();
    }
    sent.map(drop).map_err(io::Error::from)
}

impl Reporter {
    fn start() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        let (orders, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let process = Command::new("/proc/self/exe")
            .arg0("ostrakon")
            .arg(REPORTER_ARGUMENT)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C is for the mount, which leaves cleanly.
            .process_group(0)
            .spawn()?;
        Ok(Self { process, orders })
    }
}

/// Runs as reporter. The mount is at the other end of stdin. Returns the exit code.
pub fn report() -> u8 {
    // A program of the same user may not read the proofs.
    let hidden = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let mut held = VecDeque::new();
    let died = hidden.and_then(|()| {
        while let Some(conn) = next(rustix::stdio::stdin())? {
            held.retain(|(conn, _)| is_open(conn));
            held.truncate(PLACES_MAX - 1);
            held.push_front(conn);
        }
        Ok(())
    });
    if died.is_err() {
        return 1;
    }
    for (conn, ProofOfDeath(frame)) in &held {
        // Fails if the peer is gone, or reads nothing.
        let _ = rustix::net::send(conn, frame, NO_WAIT);
    }
    0
}

/// Whether the mount still uses this connection. A closed socket stays if the peer never
/// acknowledges the close.
fn is_open(conn: impl AsFd) -> bool {
    rustix::net::send(conn, &[], NO_WAIT).is_ok()
}

/// Waits for the next connection. `None` means that the mount's process has died.
fn next(orders: BorrowedFd<'_>) -> Result<Option<(OwnedFd, ProofOfDeath)>, Errno> {
    let mut frame = [0; FRAME_BYTES];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        let mut bytes = [IoSliceMut::new(&mut frame)];
        rustix::net::recvmsg(orders, &mut bytes, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    if received.bytes == 0 {
        return Ok(None);
    }
    let conn = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut conns) => conns.next(),
        _ => None,
    });
    // Without a file descriptor, this process has no room for more.
    conn.map(|conn| Some((conn, ProofOfDeath(frame))))
        .ok_or(Errno::MFILE)
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// Connections that only the peer keeps would push out those of voters.
    #[test]
    fn a_connection_that_the_mount_has_closed_is_over_even_if_the_peer_keeps_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (conn, _) = listener.accept().unwrap();
        assert!(is_open(&conn));
        conn.shutdown(Shutdown::Both).unwrap();
        assert!(!is_open(&conn));
    }
}
