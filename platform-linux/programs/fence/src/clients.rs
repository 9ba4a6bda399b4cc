//! Which hosts may be fenced as an application's clients. A client reports its own address, so only the
//! operator's list in the fence map lets that address power off a host.

use std::net::{IpAddr, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ostrakon_core::durable::FencedClient;
use ostrakon_core::{FenceParam, LogEntry};

use super::{FenceMap, host_at};

/// A copy of that list, because the event loop must not read a file.
#[derive(Debug)]
pub struct ClientHosts(Mutex<Result<Vec<IpAddr>, String>>);

impl Default for ClientHosts {
    fn default() -> Self {
        Self(Mutex::new(Ok(Vec::new())))
    }
}

impl ClientHosts {
    /// Blocks.
    pub fn reload(&self, map: &FenceMap) {
        let clients = map.clients();
        *self.list() = clients;
    }

    /// Fails unless this host is listed.
    pub fn check(&self, address: IpAddr) -> Result<(), String> {
        if self.list().as_ref().map_err(String::clone)?.contains(&address) {
            return Ok(());
        }
        Err(format!(
            "the fence map does not list {address} as a client: add the line \"client {address} plug=NAME\""
        ))
    }

    fn list(&self) -> MutexGuard<'_, Result<Vec<IpAddr>, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The client as the `Fencer` sees a victim. No leader has its term 0.
pub fn client_as_victim(client: &FencedClient) -> LogEntry {
    let mut victim = host_at((client.address, 0).into(), FenceParam::default());
    victim.ballot.rid = client.rid;
    victim.host = client.host;
    victim.boot = client.boot;
    victim
}

/// Whether [`client_as_victim`] has made this entry. A voter has a port, and `host_at` names no real node.
pub(super) fn is_client(victim: &LogEntry) -> bool {
    victim.ballot.term.0 == 0 && victim.addr.port() == 0 && victim.ballot.rid.value() != u64::MAX
}

/// What messages call this victim.
pub(super) fn role_of(victim: &LogEntry) -> &'static str {
    if is_client(victim) {
        "client"
    } else {
        "former leader"
    }
}

/// With `ip_nonlocal_bind`, only the route tells. A loopback address always has the source 127.0.0.1.
pub fn is_address_of_this_host(address: IpAddr) -> bool {
    let unspecified = IpAddr::from([0; 4]);
    !address.is_unspecified()
        && UdpSocket::bind((address, 0)).is_ok()
        && (address.is_loopback() || super::local_victim::is_local_address(address, unspecified))
}
