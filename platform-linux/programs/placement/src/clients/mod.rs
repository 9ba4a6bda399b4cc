//! Resets clients' TCP connections to a floating IP after a failover. A client that waits for a response
//! sends nothing, so it would never notice that the old host has died.
//!
//! The active host records these connections, and the other hosts replicate its table. The next host
//! sends each client a *tickle ACK*; the client's reply then triggers a reset.
//!
//! A [`NEXT_CLIENT`] request holds the number of the last change received (8 bytes). The response is the
//! next change, or empty.

mod table;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::{io, thread};

use ostrakon_core::format::wire::{Command, RequestId, Status};
use ostrakon_core::{Duration, Event, Instant, Mount, Service};
use ostrakon_host::{HeapMemory, HostEvent};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_supervisor::service::Address;
use ostrakon_sys::address::HostAddress;
use ostrakon_sys::tcp::Connection;

use table::Table;

pub(super) const NEXT_CLIENT: Command = Command(Command::SERVICE.0 + 8);

/// The interval of connection scans, and of polls that return no change.
const INTERVAL: Duration = Duration::from_millis(250);

/// The scans after a takeover at which tickles are sent. They are repeated because a packet may be lost,
/// or a router may still forward to the old host. Linux answers only one tickle per 500 ms.
const TICKLES: [u64; 4] = [0, 3, 10, 40];

/// State shared by the event loop and the scanning thread.
#[derive(Debug)]
pub(super) struct SharedConnections {
    /// The loop only tries this lock, so that it never waits for the thread.
    table: Mutex<Table>,
    runs_here: AtomicBool,
}

/// Tracks and replicates the service's connections. Its thread runs until all handles are dropped.
#[derive(Debug)]
pub(super) struct ConnectionTracker {
    known: Arc<SharedConnections>,
    /// The request in flight, and its status once the response has arrived.
    request: Option<(RequestId, Option<Status>)>,
    /// The number of the last change received from the leader.
    seen: u64,
    next_at: Instant,
}

impl ConnectionTracker {
    /// `None` for a service without addresses.
    pub(super) fn watch(addresses: &[Address]) -> io::Result<Option<Self>> {
        if addresses.is_empty() {
            return Ok(None);
        }

        let table = Mutex::new(Table::new(u64::from_le_bytes(entropy::bytes())));
        let known = Arc::new(SharedConnections {
            table,
            runs_here: AtomicBool::new(false),
        });

        let weak = Arc::downgrade(&known);
        let ips: Vec<_> = addresses.iter().map(|address| address.ip).collect();
        thread::Builder::new()
            .name("ostrakon-clients".to_owned())
            .spawn(move || watch(&weak, &ips))?;
        Ok(Some(Self {
            known,
            request: None,
            seen: 0,
            next_at: Instant(0),
        }))
    }

    pub(super) fn known(&self) -> Arc<SharedConnections> {
        Arc::clone(&self.known)
    }

    /// Returns whether the event is the response to our request, and records it if so.
    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        match (event, &mut self.request) {
            (HostEvent::Mount(Event::Answered { id, status, .. }), Some((sent, answer))) if id == sent => {
                *answer = Some(*status);
                return true;
            }
            (HostEvent::Mount(Event::Started), request) => *request = None,
            _ => {}
        }
        false
    }

    /// Processes a pending response. Call this before any new request is submitted to the mount.
    pub(super) fn receive<S: Service>(&mut self, now: Instant, mount: &Mount<HeapMemory, S>) {
        let Some((id, Some(status))) = self.request else {
            return;
        };
        self.request = None;
        self.next_at = now + INTERVAL;

        // A leader without floating IPs rejects the command.
        // If the table is locked, the change is dropped, and the next poll asks for it again.
        if status == Status::Ok
            && let Ok(mut table) = self.known.table.try_lock()
            && let Some(number) = table.apply(mount.answer(id))
        {
            self.seen = number;
            self.next_at = now;
        }
    }

    /// On a follower, polls the leader for the next change if that is due. Returns the next deadline.
    pub(super) fn send<S: Service>(
        &mut self,
        now: Instant,
        mount: &mut Mount<HeapMemory, S>,
        runs_here: bool,
    ) -> Option<Instant> {
        self.known.runs_here.store(runs_here, Ordering::Relaxed);

        let is_follower = mount
            .connected_to()
            .is_some_and(|(server, _)| server.rid != mount.rid());
        if !is_follower || self.request.is_some() {
            return None;
        }

        if now >= self.next_at {
            self.request = Some((mount.submit_admin(NEXT_CLIENT, &self.seen.to_le_bytes())?, None));
        }
        Some(self.next_at.max(now))
    }
}

impl SharedConnections {
    /// The leader's response to [`NEXT_CLIENT`]. `None` if the request is invalid.
    pub(super) fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        let seen = u64::from_le_bytes(request.try_into().ok()?);
        let table = self.table.try_lock().ok();
        Some(
            table
                .and_then(|table| table.change_after(seen))
                .unwrap_or_default(),
        )
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no holder panics")
    }
}

/// State for one period in which the service runs on this host.
#[derive(Default)]
struct ActivePeriod {
    /// The connections of earlier hosts.
    inherited: Vec<Connection>,
    open: BTreeSet<Connection>,
    scans: u64,
}

fn watch(known: &Weak<SharedConnections>, ips: &[IpAddr]) {
    let mut period = None;
    while let Some(known) = known.upgrade() {
        if !known.runs_here.load(Ordering::Relaxed) {
            period = None;
        // A period begins only once the floating IPs are on this host, because tickles are sent from them.
        } else if period.is_some() || has_all(ips) {
            period.get_or_insert_with(ActivePeriod::default).scan(&known, ips);
        }
        thread::sleep(clock::std_duration(INTERVAL));
    }
}

/// Whether all floating IPs have been added to this host.
fn has_all(ips: &[IpAddr]) -> bool {
    HostAddress::all().is_ok_and(|all| ips.iter().all(|ip| all.iter().any(|found| found.ip == *ip)))
}

impl ActivePeriod {
    fn scan(&mut self, known: &SharedConnections, ips: &[IpAddr]) {
        let is_of_service = |each: &Connection| ips.contains(&each.local.ip());
        let entries = known.table().entries();
        if self.scans == 0 {
            self.inherited = entries
                .iter()
                .map(|&(_, each)| each)
                .filter(is_of_service)
                .collect();
        }

        if TICKLES.contains(&self.scans) {
            // Fails if there is no route to the client.
            for each in &self.inherited {
                drop(each.tickle());
            }
        }

        match Connection::all() {
            Ok(all) => {
                let earlier =
                    std::mem::replace(&mut self.open, all.into_iter().filter(is_of_service).collect());
                for (slot, connection) in table::update(&entries, &self.open, &earlier) {
                    known.table().put(slot, connection);
                }
            }
            Err(error) if self.scans == 0 => log_error(format_args!(
                "cannot list the service's connections, so clients may hang after a failover: {error}. Run \
                 `modprobe tcp_diag`"
            )),
            Err(_) => {}
        }

        self.scans += 1;
    }
}
