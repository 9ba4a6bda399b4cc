//! Tests that the other hosts could reach a standby if it led. The standby listens on its server address,
//! and every other voter connects to the addresses in its roster entry. No data is sent.
//!
//! The listener is needed because a firewall that rejects a connection looks like a port without one. A
//! leader also *knocks* on it when it has news, because it can only respond to requests. The standby then
//! asks at once. A knock carries no data, so a forged one costs only those requests.
//!
//! With replicas, the replication port of a standby in seat 1 is tested too. Voters with an etcd gateway also
//! connect to each other's client port: the first non-local IP address in `advertise-client-urls` or
//! `listen-client-urls`. A firewall may admit only clients there, so a host reports `port` only if it can reach a
//! peer's client port, and that peer cannot reach its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use mio::net::TcpStream;
use ostrakon_core::{Duration, Instant};
use ostrakon_host::Orders;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::net::port;

use crate::MountId;
use crate::roster::{Port, Roster, Voter};

/// The pause after a successful probe, and after a failed one.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Between attempts at a closed client port. It counts as closed only after more than [`PROBE_INTERVAL`], so
/// that closing it on all hosts at once raises no alarm.
const CLIENT_RETRY_INTERVAL: Duration = Duration::from_secs(4);

/// Allows for one retransmission.
const CONNECT_TIME: Duration = Duration::from_millis(1_500);

/// This many failures in a row take longer than a dead host stays in the roster.
const FAILURES_MAX: u8 = 4;

/// Bounds the size of a voter's report.
const REPORTED_MAX: usize = 4;

const BACKLOG: i32 = 64;
const STACK_BYTES: usize = 64 << 10;

/// Bounds the CPU time that a flood of connections can cost.
const ACCEPT_PAUSE: Duration = Duration::from_millis(2);

/// A standby's listener. It closes each connection at once.
#[derive(Debug, Default)]
pub(super) struct ProbeListener {
    socket: Option<Arc<TcpListener>>,
    leader: Option<MountId>,
    /// Whether a connection has arrived under this leader.
    was_reached: Arc<AtomicBool>,
    /// Whether one has arrived since the last `take_knock`.
    has_knock: Arc<AtomicBool>,
}

impl ProbeListener {
    /// Listens while this host follows `leader`. Without one it stops at once, to free the port for its
    /// own server.
    pub(super) fn follow(&mut self, leader: Option<MountId>, addr: SocketAddr, orders: &Orders) {
        if std::mem::replace(&mut self.leader, leader) == leader {
            return;
        }

        self.close();
        self.was_reached = Arc::default();
        // After an error, this host reports that it does not listen.
        self.socket = leader.and_then(|_| self.listen(addr, orders.clone()).ok());
    }

    fn listen(&self, addr: SocketAddr, orders: Orders) -> io::Result<Arc<TcpListener>> {
        let socket: Arc<TcpListener> = Arc::new(OwnedFd::from(port::listen(addr, BACKLOG)?).into());
        socket.set_nonblocking(false)?;

        let listener = Arc::clone(&socket);
        let was_reached = Arc::clone(&self.was_reached);
        let has_knock = Arc::clone(&self.has_knock);
        let builder = thread::Builder::new().name("ostrakon-port".to_owned());
        builder.stack_size(STACK_BYTES).spawn(move || {
            // The only other reference is the `ProbeListener`'s, so the thread ends once that is closed.
            while Arc::strong_count(&listener) > 1 {
                if listener.accept().is_ok() {
                    was_reached.store(true, Ordering::Relaxed);
                    has_knock.store(true, Ordering::Relaxed);
                    orders.wake_up();
                }
                thread::sleep(clock::std_duration(ACCEPT_PAUSE));
            }
        })?;
        Ok(socket)
    }

    fn close(&mut self) {
        if let Some(socket) = self.socket.take() {
            // Unlike a close, this takes effect while the thread waits in `accept`.
            let _ = rustix::net::shutdown(&*socket, rustix::net::Shutdown::Both);
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    pub(super) fn take_knock(&self) -> bool {
        self.has_knock.swap(false, Ordering::Relaxed)
    }

    pub(super) fn awaits_probe(&self) -> bool {
        self.is_open() && !self.was_reached.load(Ordering::Relaxed)
    }
}

impl Drop for ProbeListener {
    fn drop(&mut self) {
        self.close();
    }
}

/// A leader's connection attempts at the standbys' listeners. Dropping this cancels them.
#[derive(Debug, Default)]
pub(super) struct Knocks {
    _sockets: Vec<TcpStream>,
}

impl Knocks {
    /// Never blocks. A standby that the knock does not reach hears the news at its next poll.
    pub(super) fn at(standbys: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            _sockets: standbys.into_iter().flat_map(TcpStream::connect).collect(),
        }
    }
}

/// The repeated test of one port.
#[derive(Debug)]
struct Probe {
    connecting: Option<io::Result<TcpStream>>,
    /// When the attempt times out, or else when the next one begins.
    due: Instant,
    began: Instant,
    failures: u8,
    /// Whether the last attempt succeeded.
    is_open: bool,
    /// Whether the standby's last report said that it is still checking.
    is_awaited: bool,
}

impl Probe {
    fn poll(&mut self, now: Instant, port: Port) {
        if self.connecting.is_none() && now >= self.due {
            self.connecting = Some(TcpStream::connect(port.addr));
            self.due = now + CONNECT_TIME;
            self.began = now;
        }

        let result: Result<(), ErrorKind> = match &self.connecting {
            None => return,
            Some(Err(error)) => Err(error.kind()),
            Some(Ok(stream)) => match stream.take_error() {
                Ok(Some(error)) | Err(error) => Err(error.kind()),
                // A non-blocking connection has a peer address only once it is established.
                Ok(None) if stream.peer_addr().is_ok() => Ok(()),
                Ok(None) if now < self.due => return,
                Ok(None) => Err(ErrorKind::TimedOut),
            },
        };

        self.connecting = None;
        self.is_open = port.is_reached(result);
        (self.failures, self.due) = if self.is_open {
            (0, now + PROBE_INTERVAL)
        } else if port.is_for_clients {
            (
                self.failures.saturating_add(1),
                self.began + CLIENT_RETRY_INTERVAL,
            )
        } else {
            match result {
                // The timeout was a pause already, so the next attempt begins at once.
                Err(ErrorKind::TimedOut) => (self.failures.saturating_add(1), now),
                _ => (self.failures.saturating_add(1), now + RETRY_INTERVAL),
            }
        };
    }
}

/// A voter's probes of the standbys. They never block, and need no timer of their own, because the event
/// loop wakes up to poll the roster.
#[derive(Debug, Default)]
pub(super) struct PortProbes(BTreeMap<(MountId, Port), Probe>);

impl PortProbes {
    pub(super) fn forget_failures(&mut self) {
        for probe in self.0.values_mut() {
            probe.failures = 0;
        }
    }

    pub(super) fn client_ports(&self) -> BTreeMap<SocketAddr, bool> {
        self.0
            .iter()
            .filter(|((_, port), probe)| {
                port.is_for_clients && (probe.is_open || probe.failures >= FAILURES_MAX)
            })
            .map(|((_, port), probe)| (port.addr, probe.is_open))
            .take(REPORTED_MAX)
            .collect()
    }

    /// Returns the addresses that the voter `own` cannot reach. Without a roster, forgets all results.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        own: (MountId, &Voter),
        roster: Option<&Roster>,
    ) -> BTreeSet<SocketAddr> {
        let mut known = std::mem::take(&mut self.0);
        for (&id, voter) in roster
            .into_iter()
            .flat_map(|roster| &roster.voters)
            .filter(|entry| *entry.0 != own.0)
        {
            let is_standby = roster.is_some_and(|roster| roster.leader != id);
            let mut ports = Vec::new();
            if is_standby {
                ports.extend(voter.ports_to_test(own.1.addr));
            }
            ports.extend(voter.client_port_to_test(own.1));

            for port in ports {
                let mut probe = known.remove(&(id, port)).unwrap_or(Probe {
                    connecting: None,
                    due: now,
                    began: now,
                    failures: 0,
                    is_open: false,
                    is_awaited: false,
                });
                // A standby that has reconnected waits for a new probe.
                if !std::mem::replace(&mut probe.is_awaited, voter.self_check_pending)
                    && voter.self_check_pending
                {
                    probe.connecting = None;
                    probe.due = now;
                }
                probe.poll(now, port);
                self.0.insert((id, port), probe);
            }
        }

        self.0
            .iter()
            .filter(|((_, port), probe)| !port.is_for_clients && probe.failures >= FAILURES_MAX)
            .map(|((_, port), _)| port.addr)
            .take(REPORTED_MAX)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_harness::wait::until;

    use super::*;
    use crate::roster::Role;

    #[test]
    fn refused_connection_is_fault_only_if_standby_listens() {
        let held: TcpListener = port::hold(([127, 0, 0, 1], 0).into()).unwrap().into();
        let addr = held.local_addr().unwrap();
        let mut probes = PortProbes::default();
        let mut now = Instant(0);
        let own = Voter::new("a".to_owned(), ([192, 0, 2, 1], 340).into(), Role::Server);
        let mut is_blocked = |listens: bool| -> bool {
            let mut roster = Roster::default();
            let voter = Voter::new("b".to_owned(), addr, Role::Server);
            roster.voters.insert(2, Voter { listens, ..voter });
            now += RETRY_INTERVAL;
            probes.poll(now, (0, &own), Some(&roster)).contains(&addr)
        };
        assert!((0..50).all(|_| !is_blocked(false)));
        assert!(!is_blocked(true), "one failure is not enough");
        until("the fault", || is_blocked(true));
        let mut listener = ProbeListener::default();
        listener.follow(Some(1), addr, &Orders::default());
        until("a connection", || !is_blocked(true) && !listener.awaits_probe());
        listener.follow(None, addr, &Orders::default());
        assert!(std::net::TcpStream::connect(addr).is_err());
    }
}
