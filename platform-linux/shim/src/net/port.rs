//! Reserves a voter's TCP port while the voter is not the leader.
//!
//! A voter does not listen all the time, so another local user could take its port and keep it from ever
//! leading. A bound socket with `SO_REUSEPORT` prevents that: only the same user can share its port.

use std::io;
use std::net::{SocketAddr, TcpListener};

use rustix::fd::OwnedFd;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// Reserves a free port. Until the socket is dropped, no other user can listen on it, and connections are
/// refused.
///
/// # Errors
/// If the port is in use, or the address does not belong to this host.
#[doc(alias = "reserve")]
pub fn hold(addr: SocketAddr) -> io::Result<OwnedFd> {
    // A trial bind without SO_REUSEPORT also detects another node of the same user on this port.
    drop(TcpListener::bind(addr)?);
    let socket = socket(addr)?;
    rustix::net::bind(&socket, &addr)?;
    Ok(socket)
}

/// Listens on a port that is free, or that this user has reserved.
#[doc(hidden)]
pub fn listen(addr: SocketAddr, backlog: i32) -> io::Result<mio::net::TcpListener> {
    let socket = socket(addr)?;
    // Lingering connections of an earlier listener must not block the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // A leader that has lost its IP address still serves local clients, and remote ones once it returns.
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
