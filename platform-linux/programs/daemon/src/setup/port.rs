//! Reserves a voter's ports, and explains why that failed.
//! `node` holds them for the life of the process, and `ostrakon check` only tests them.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use ostrakon_linux_shim::net::port;
use ostrakon_sys::problem::Problem;

use super::{Cause, Failure};

/// Binds the port before this host is elected, so that no other program can take it, and a wrong address
/// shows at startup and not during a failover.
pub fn hold_port(addr: SocketAddr) -> Result<OwnedFd, Failure> {
    hold_port_of("--server-addr", addr)
}

/// Like [`hold_port`], but errors name `option`.
pub(crate) fn hold_port_of(option: &str, addr: SocketAddr) -> Result<OwnedFd, Failure> {
    port::hold(addr)
        .map_err(|error| explain(option, addr, &error))
        .map_err(|Failure { cause, why }| cause.because(why.on(option)))
}

fn explain(option: &str, addr: SocketAddr, error: &std::io::Error) -> Failure {
    match error.kind() {
        ErrorKind::AddrNotAvailable => Cause::Host.because(format_args!(
            "{option} {addr}: this host has no such address; expected an address of this host that all other \
             hosts can reach"
        )),
        ErrorKind::PermissionDenied => Cause::Host.because(format_args!(
            "{option} {addr}: this user is not permitted to listen there ({error}); expected a port of 1024 \
             or more"
        )),
        ErrorKind::AddrInUse => Cause::Unusable.because(Problem::new(
            format!(
                "{option} {addr}: another program or another voter on this host already has this port open"
            ),
            "Stop it, or choose another port. `ss -tanp` shows the program. Only root can bind a port below \
             1024",
        )),
        _ => Cause::Host.because(format_args!("{option} {addr}: cannot listen there: {error}")),
    }
}
