//! Monitors this voter's address, its link, its `--must-reach` routes and the links of its floating IPs.
//! A thread samples and debounces them, because the system calls may block. The health monitor and
//! `Member` read the latest `NetworkState`.
//!
//! A link or address counts as restored after 1 s, or after 10 s if it was lost twice in a row. An impaired leader
//! discovers a healthy host through the disk. Without one, it serves its own host over an abstract Unix socket.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{io, thread};

use ostrakon_core::platform::debounce::{LinkDebouncer, LinkHealth};
use ostrakon_core::{Duration, Instant};
use ostrakon_host::{Orders, Part};
use ostrakon_linux_shim::clock;
use ostrakon_supervisor::service::Address;
use ostrakon_sys::address::HostAddress;
use ostrakon_sys::echo::Echo;
use ostrakon_sys::kernel;
use ostrakon_sys::netlink::{self, Link};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::net::RecvFlags;

/// The sampling interval. Link and address changes wake the thread at once.
const SAMPLE_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 200_000_000,
};

const PING_INTERVAL: Duration = Duration::from_millis(390);

/// An address counts as unreachable after this many consecutive unanswered pings.
const UNANSWERED_PINGS_MAX: u32 = 3;

/// The longest time that one sample accounts for. After a longer gap, this host itself was paused.
const STEP_MAX: Duration = Duration::from_millis(500);

/// The time for the other hosts to report that their links flap too.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// What to monitor.
#[derive(Clone, Debug)]
pub struct NetworkNeeds {
    pub own: IpAddr,
    pub must_reach: Vec<IpAddr>,
    /// How long the own address, its link or a route may be down before it counts as lost.
    pub grace: std::time::Duration,
    pub floating: Vec<Address>,
}

/// The result of the last sample.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NetworkState {
    /// The lost components of the cluster network, with cause and remedy.
    pub(super) lost: BTreeMap<Part, String>,
    /// Whether the link or the address is down, or has only just returned.
    pub(super) is_unstable: bool,
    /// The same for a route.
    pub(super) is_route_unstable: bool,
    /// The worst lost link of a floating IP, and its interface.
    pub(super) floating: Option<(Loss, String)>,
}

/// What the lost link of a floating IP means for a running service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Loss {
    /// The link may be recovering, so the loss is only reported.
    Recent,
    /// The service moves if a healthy host can take it.
    Flapping,
    /// The link has been down for the whole grace period, or was never up. The service stops.
    Dead,
}

/// The thread runs until the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<NetworkState>>);

struct Route {
    echo: Echo,
    unanswered_pings: u32,
    debouncer: LinkDebouncer,
}

impl Route {
    fn open(to: IpAddr) -> io::Result<Self> {
        Ok(Self {
            echo: Echo::open(to)?,
            // Nothing is known before the first answer.
            unanswered_pings: UNANSWERED_PINGS_MAX,
            debouncer: LinkDebouncer::new(),
        })
    }
}

#[derive(Default)]
struct FloatingLink {
    has_carrier: bool,
    debouncer: LinkDebouncer,
    was_ever_up: bool,
    /// Since when there has been no carrier.
    down_since: Option<Instant>,
    /// Since when the debouncer has reported a loss, which flapping causes too.
    lost_since: Option<Instant>,
}

impl FloatingLink {
    fn sample(&mut self, now: Instant, grace: Duration) -> Option<Loss> {
        self.was_ever_up |= self.has_carrier;
        if !self.was_ever_up {
            return Some(Loss::Dead);
        }

        let is_lost = self.debouncer.sample(now, self.has_carrier, grace) == LinkHealth::Lost;
        self.down_since = (!self.has_carrier).then(|| self.down_since.unwrap_or(now));
        self.lost_since = is_lost.then(|| self.lost_since.unwrap_or(now));

        Some(match (self.lost_since?, self.down_since) {
            (_, Some(down)) if now.since(down) >= grace => Loss::Dead,
            (lost, Some(_)) if now.since(lost) >= REPORT_TIME => Loss::Flapping,
            _ => Loss::Recent,
        })
    }
}

/// A clock that stops while this host is paused.
struct RunTime {
    now: Instant,
    read_at: Instant,
}

impl RunTime {
    fn advance(&mut self, real: Instant) -> Instant {
        self.now += real
            .since(std::mem::replace(&mut self.read_at, real))
            .min(STEP_MAX);
        self.now
    }
}

struct Sampler {
    own: IpAddr,
    grace: Duration,
    /// A netlink socket that signals changes of links and addresses.
    changes: OwnedFd,
    /// Whether the links and addresses must be read from the kernel again.
    has_changed: bool,
    /// The interface that has the address, or had it last.
    interface: Option<(u32, String)>,
    has_address: bool,
    has_carrier: bool,
    address: LinkDebouncer,
    link: LinkDebouncer,
    routes: Vec<Route>,
    floating: Vec<(Address, FloatingLink)>,
    time: RunTime,
    ping_at: Instant,
}

const fn core_duration(time: std::time::Duration) -> Duration {
    Duration(time.as_micros() as u64)
}

impl Network {
    /// `orders` wakes the loop after a change.
    pub fn watch(needs: NetworkNeeds, orders: Orders) -> io::Result<Self> {
        if needs.own.is_loopback() && needs.must_reach.is_empty() && needs.floating.is_empty() {
            return Ok(Self(Arc::default()));
        }

        let now = clock::now();
        let mut sampler = Sampler {
            own: needs.own.to_canonical(),
            grace: core_duration(needs.grace),
            changes: netlink::changes_of_links_and_addresses()?,
            has_changed: true,
            interface: None,
            has_address: true,
            has_carrier: true,
            address: LinkDebouncer::new(),
            link: LinkDebouncer::new(),
            routes: needs
                .must_reach
                .into_iter()
                .map(Route::open)
                .collect::<io::Result<_>>()?,
            floating: needs
                .floating
                .into_iter()
                .map(|ip| (ip, FloatingLink::default()))
                .collect(),
            time: RunTime { now, read_at: now },
            ping_at: now,
        };

        let state = Arc::new(Mutex::new(sampler.sample()));
        let shared = Arc::downgrade(&state);
        let thread = thread::Builder::new();
        thread
            .name("ostrakon-network".to_owned())
            .spawn(move || sampler.run(&shared, &orders))?;
        Ok(Self(state))
    }

    pub(super) fn state(&self) -> NetworkState {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Sampler {
    fn run(mut self, shared: &Weak<Mutex<NetworkState>>, orders: &Orders) {
        // A partitioned leader with a replica goes standalone unless the pings have failed by then. So on a
        // busy host they must keep pace with the event loop.
        if !self.routes.is_empty() {
            let _ = kernel::set_realtime_priority(kernel::Priority::Loop);
        }
        while let Some(shared) = shared.upgrade() {
            self.wait();

            let state = self.sample();
            let mut known = shared.lock().unwrap_or_else(PoisonError::into_inner);
            let has_changed = std::mem::replace(&mut *known, state) != *known;
            drop(known);

            if has_changed {
                orders.wake_up();
            }
        }
    }

    fn wait(&mut self) {
        let mut watched = [PollFd::new(&self.changes, PollFlags::IN)];
        if rustix::event::poll(&mut watched, Some(&SAMPLE_INTERVAL)) == Ok(1) {
            // The messages themselves do not matter.
            while rustix::net::recv(&self.changes, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {}
            self.has_changed = true;
        }
    }

    fn sample(&mut self) -> NetworkState {
        let now = self.time.advance(clock::now());
        let own = self.own;
        let mut state = NetworkState::default();
        // If the kernel does not answer, the last state stays until the next sample.
        self.has_changed = self.has_changed && self.read_interfaces().is_err();

        let link = self.link.sample(now, self.has_carrier, self.grace);
        if let (LinkHealth::Lost, Some((_, name))) = (link, &self.interface) {
            state.lost.insert(Part::Link, lost_link(name, own));
        }

        let address = self.address.sample(now, self.has_address, self.grace);
        if address == LinkHealth::Lost {
            let why = format!("this host has lost its address {own}. Check the link and the network manager");
            state.lost.insert(Part::Address, why);
        }
        state.is_unstable = [link, address] != [LinkHealth::Stable; 2];

        for (ip, link) in &mut self.floating {
            let loss = link.sample(now, core_duration(ip.carrier_delay));
            // `Loss` is ordered by severity, and `None` is the least, so this keeps the worst link.
            state.floating = state.floating.max(loss.map(|loss| (loss, ip.nic.clone())));
        }

        self.ping(now, &mut state);
        state
    }

    fn ping(&mut self, now: Instant, state: &mut NetworkState) {
        let is_due = now >= self.ping_at;
        for route in &mut self.routes {
            if route.echo.has_reply() {
                route.unanswered_pings = 0;
            }

            let health =
                route
                    .debouncer
                    .sample(now, route.unanswered_pings < UNANSWERED_PINGS_MAX, self.grace);
            state.is_route_unstable |= health != LinkHealth::Stable;
            if health == LinkHealth::Lost {
                let why = format!(
                    "{} does not respond to ping (must-reach). Check the route",
                    route.echo.to
                );
                state.lost.entry(Part::Route).or_insert(why);
            }

            if is_due {
                route.echo.send();
                // Each ping counts as unanswered until a reply resets the count.
                route.unanswered_pings = route.unanswered_pings.saturating_add(1);
                self.ping_at = now + PING_INTERVAL;
            }
        }
    }

    fn read_interfaces(&mut self) -> io::Result<()> {
        let mut addresses = HostAddress::all()?;
        let mut links = Link::all()?;
        for (ip, floating) in &mut self.floating {
            floating.has_carrier = links.iter().any(|link| link.name == ip.nic && link.has_carrier);
        }

        if self.own.is_loopback() {
            return Ok(());
        }

        addresses.retain(|address| address.ip == self.own);
        self.has_address = !addresses.is_empty();
        let last = self.interface.as_ref().map(|&(index, _)| index);
        // While the address is lost, keep watching the interface that had it last.
        links.retain(|link| {
            if self.has_address {
                addresses.iter().any(|address| address.interface == link.index)
            } else {
                Some(link.index) == last
            }
        });

        let link = links.into_iter().max_by_key(|link| link.has_carrier);
        self.has_carrier = link.as_ref().is_none_or(|link| link.has_carrier);
        if let Some(link) = link {
            self.interface = Some((link.index, link.name));
        }
        Ok(())
    }
}

/// The cause and remedy of a lost link.
pub(super) fn lost_link(nic: &str, user: impl std::fmt::Display) -> String {
    format!(
        "{nic}, the interface of {user}, has lost its link or is flapping. Check its cable and the switch"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample per letter, where `-` is down. The result has the initial of each loss.
    fn losses(samples: &str, step: Duration) -> String {
        let mut link = FloatingLink::default();
        let now = Instant(0);
        let mut time = RunTime { now, read_at: now };
        let sample = |letter: char| {
            link.has_carrier = letter != '-';
            let loss = link.sample(time.advance(time.read_at + step), Duration::from_secs(2));
            loss.map_or('.', |loss| ['R', 'F', 'D'][loss as usize])
        };
        samples.chars().map(sample).collect()
    }

    #[test]
    fn dead_link_stops_service_but_flapping_link_only_causes_handover() {
        assert_eq!(losses("-..-----...", STEP_MAX), "D......DRR.");
        assert_eq!(losses(".--.--.--.--.", STEP_MAX), "......RRFRFFR");
    }

    #[test]
    fn host_pause_is_not_mistaken_for_link_loss() {
        assert_eq!(losses(".--.", Duration::from_secs(60)), "....");
    }
}
