//! Finds the clients that the etcd gateway would refuse, or should refuse, while authentication is off.
//! Those of a running gateway show in the kernel's list of connections.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ostrakon_host::kv;
use ostrakon_sys::local_users::user_name;
use ostrakon_sys::tcp::Connection;

use super::finding::TopicFindings;

const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Whom the options admit while authentication is off.
#[derive(Default)]
pub struct GatewayClients {
    /// The addresses that serve only `uids`, on loopback.
    pub restricted: Vec<SocketAddr>,
    pub uids: BTreeSet<u32>,
    /// The addresses that serve everybody, each with the option that says so.
    pub open: Vec<(SocketAddr, &'static str)>,
}

/// Asks the leader. `false` if none responds.
pub(super) fn is_auth_enabled(device: &Path) -> bool {
    let store = kv::Connection::open_with_timeout(device, LEADER_TIMEOUT);
    store
        .and_then(|store| store.status())
        .is_ok_and(|status| status.is_guarded)
}

impl GatewayClients {
    /// What to do about a URL that refuses the clients of other hosts.
    pub const NETWORK_REMEDY: &str =
        "Enable authentication, or add --trusted-ca-file. --allow-any-client admits everybody";

    /// `is_auth_enabled` is called only if a finding depends on it.
    pub(super) fn examine(&self, is_auth_enabled: impl Fn() -> bool, about: &mut TopicFindings<'_>) {
        let mut warn = |text: String, remedy: &str| {
            if !is_auth_enabled() {
                about.warn(format!("while authentication is off, {text}"), remedy);
            }
        };

        for (addr, option) in &self.open {
            warn(
                format!("{option} lets anyone who reaches {addr} read and change all keys"),
                "Enable authentication, or use client certificates: see docs/etcd.md#who-is-served",
            );
        }
        for addr in self.restricted.iter().filter(|addr| !is_loopback(addr)) {
            warn(
                format!("the gateway refuses the clients of other hosts at {addr}"),
                Self::NETWORK_REMEDY,
            );
        }

        if self.restricted.is_empty() {
            return;
        }

        match Connection::all_with_owners() {
            Ok(connections) => {
                for uid in self.refused_users(&connections) {
                    let name = user_name(uid);
                    warn(
                        format!("the gateway refuses the user {name}, who is connected to its port now"),
                        &format!(
                            "Unless that client reads only probes and metrics, add --allow-local-users {name}"
                        ),
                    );
                }
            }
            Err(error) => warn(
                format!(
                    "the gateway refuses all loopback clients, because the kernel does not tell their users: {error}"
                ),
                "Allow netlink sockets and load the module tcp_diag, or use a Unix socket",
            ),
        }
    }

    /// Whether this end of a connection is on loopback, at one of the restricted addresses.
    fn is_gateway(&self, end: SocketAddr) -> bool {
        let listens = |own: &SocketAddr| {
            own.port() == end.port() && (own.ip() == end.ip() || own.ip().is_unspecified())
        };
        is_loopback(&end) && self.restricted.iter().any(listens)
    }

    fn refused_users(&self, connections: &[(Connection, Option<u32>)]) -> BTreeSet<u32> {
        let mut clients = BTreeSet::new();
        // The running gateway's user may differ from that of this command.
        let mut admitted = self.uids.clone();
        for &(connection, owner) in connections {
            if self.is_gateway(connection.peer) {
                clients.extend(owner);
            } else if self.is_gateway(connection.local) {
                admitted.extend(owner);
            }
        }
        &clients - &admitted
    }
}

fn is_loopback(addr: &SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}
