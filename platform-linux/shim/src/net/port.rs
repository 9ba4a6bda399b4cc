//! Holds the port of a voter while the voter does not serve.
//!
//! A voter listens only while it serves. Without the hold, another user of the host could take the
//! port and keep this voter from ever serving. `SO_REUSEPORT` lets sockets share a port only if
//! they belong to the same user.

use std::io;
use std::net::{SocketAddr, TcpListener};

use rustix::fd::OwnedFd;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// Takes a free port. Until the socket is dropped, no other user can listen there, and connections
/// are refused.
///
/// # Errors
/// An error of the system: the port is taken, or this host has no such address.
pub fn hold(addr: SocketAddr) -> io::Result<OwnedFd> {
    // This socket has no SO_REUSEPORT, so it also fails if another mount of the same user has the
    // port.
    drop(TcpListener::bind(addr)?);
    let socket = socket(addr)?;
    rustix::net::bind(&socket, &addr)?;
    Ok(socket)
}

/// Listens on a port that is free, or that this user holds.
#[doc(hidden)]
pub fn listen(addr: SocketAddr, backlog: i32) -> io::Result<mio::net::TcpListener> {
    let socket = socket(addr)?;
    // Old connections of an earlier mount must not block the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // A leader that has lost its address still serves its own host, and others once it is back.
    sockopt::set_ip_freebind(&socket, true)?;
    rustix::net::bind(&socket, &addr)?;
    rustix::net::listen(&socket, backlog)?;
    Ok(mio::net::TcpListener::from_std(socket.into()))
}

fn socket(addr: SocketAddr) -> io::Result<OwnedFd> {
    let family = if addr.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    Ok(socket)
}
