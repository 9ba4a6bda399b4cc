//! A Unix socket shortcut to a leader on the same host, which `Net` tries before TCP.
//!
//! A network manager may remove a host's address when its link goes down, but the leader's own etcd
//! gateway must keep working. So the leader also listens on an abstract Unix socket, which is named after
//! its TCP address and scoped to its network namespace.
//!
//! A connected Unix socket is wrapped in a `TcpStream`. The I/O calls are the same, and TCP options fail
//! harmlessly.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use mio::net::{TcpStream, UnixListener};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

/// A new socket, and the abstract name for `addr`. `None` for loopback, which is never removed.
fn socket(addr: SocketAddr) -> Option<(OwnedFd, SocketAddrUnix)> {
    if addr.ip().is_loopback() {
        return None;
    }

    let name = SocketAddrUnix::new_abstract_name(format!("ostrakon/{addr}").as_bytes()).ok()?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    Some((socket, name))
}

/// `None` for loopback, or if the name is taken. Clients then use TCP.
pub(super) fn listen(addr: SocketAddr, backlog: i32) -> Option<UnixListener> {
    let (socket, name) = socket(addr)?;
    rustix::net::bind(&socket, &name).ok()?;
    rustix::net::listen(&socket, backlog).ok()?;
    Some(UnixListener::from_std(socket.into()))
}

pub(super) fn accept(listener: &UnixListener) -> io::Result<TcpStream> {
    let (stream, _) = listener.accept()?;
    Ok(TcpStream::from_std(OwnedFd::from(stream).into()))
}

/// An established connection, if the leader is on this host. Any user can bind an abstract name, so the
/// listener must belong to root or to this user.
pub(super) fn connect(addr: SocketAddr) -> Option<TcpStream> {
    let (socket, name) = socket(addr)?;
    rustix::net::connect(&socket, &name).ok()?;
    let owner = sockopt::socket_peercred(&socket).ok()?.uid;
    (owner.is_root() || owner == rustix::process::geteuid()).then(|| TcpStream::from_std(socket.into()))
}

pub(super) fn is_local(stream: &TcpStream) -> bool {
    sockopt::socket_domain(stream) == Ok(AddressFamily::UNIX)
}
