//! The way to a server on the same host, which needs neither its address nor its link.
//!
//! A network manager may remove the address of a host whose cable is pulled. The leader's own front
//! must then go on. So a server also listens at an abstract Unix socket, which is named after its
//! address and belongs to its network namespace.
//!
//! After the connection is made, both kinds of stream have the same system calls. So both are used
//! as a `TcpStream`, and the options of TCP fail without harm.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use mio::net::{TcpStream, UnixListener};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

/// A new socket, and the name for this address. `None` for loopback, which never goes away.
fn socket(addr: SocketAddr) -> Option<(OwnedFd, SocketAddrUnix)> {
    if addr.ip().is_loopback() {
        return None;
    }
    let name = SocketAddrUnix::new_abstract_name(format!("ostrakon/{addr}").as_bytes()).ok()?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    Some((socket, name))
}

/// `None` if somebody else has the name. Clients then use TCP.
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

/// A finished connection, if the server is on this host. Any user can take an abstract name, so the
/// listener must belong to root or to this user.
pub(super) fn connect(addr: SocketAddr) -> Option<TcpStream> {
    let (socket, name) = socket(addr)?;
    rustix::net::connect(&socket, &name).ok()?;
    let owner = sockopt::socket_peercred(&socket).ok()?.uid;
    (owner.is_root() || owner == rustix::process::geteuid()).then(|| TcpStream::from_std(socket.into()))
}
