//! Watches the address of this voter, its link, and the ways to the addresses that it must reach.
//! A thread does this, because each of these calls may block.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::net::RecvFlags;

use super::outage::Outage;
use crate::host::{Orders, Part};
use crate::sys::address::HostAddress;
use crate::sys::echo::Echo;
use crate::sys::netlink::{self, Link};

/// Pause between two looks. A change of a link or an address is noticed at once.
const LOOK_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 200_000_000,
};

const PING_INTERVAL: Duration = Duration::from_millis(390);

/// An address does not answer when this many pings in a row are open.
const OPEN_PINGS_MAX: u32 = 3;

/// What a voter needs of its network.
#[derive(Clone, Debug)]
pub(crate) struct Needs {
    pub(crate) own: IpAddr,
    pub(crate) must_reach: Vec<IpAddr>,
    /// How long a part may fail.
    pub(crate) grace: Duration,
}

/// The result of the last look.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Sight {
    /// With cause and remedy.
    pub(super) lost: BTreeMap<Part, String>,
    /// Whether the link or the address fails now, or has only just returned.
    pub(super) is_shaky: bool,
    /// The same for a route.
    pub(super) is_route_shaky: bool,
}

/// The thread runs until this value is dropped.
#[derive(Debug)]
pub(super) struct Network(Arc<Mutex<Sight>>);

struct Route {
    echo: Echo,
    open_pings: u32,
    outage: Outage,
}

struct Watch {
    own: IpAddr,
    changes: OwnedFd,
    /// Whether anything has changed since the kernel last listed it.
    has_changed: bool,
    /// The interface that has the address, or had it last.
    interface: Option<(u32, String)>,
    has_address: bool,
    has_carrier: bool,
    address: Outage,
    link: Outage,
    routes: Vec<Route>,
    looked_at: Instant,
    pinged_at: Option<Instant>,
}

impl Network {
    /// `orders` wakes the loop after a change.
    pub(super) fn watch(needs: &Needs, orders: Orders) -> io::Result<Self> {
        let sight = Arc::<Mutex<Sight>>::default();
        if needs.own.is_loopback() && needs.must_reach.is_empty() {
            return Ok(Self(sight));
        }
        let route = |&ip| {
            Echo::open(ip).map(|echo| Route {
                echo,
                // Nothing is known before the first answer.
                open_pings: OPEN_PINGS_MAX,
                outage: Outage::new(needs.grace),
            })
        };
        let watch = Watch {
            own: needs.own.to_canonical(),
            changes: netlink::changes_of_links_and_addresses()?,
            has_changed: !needs.own.is_loopback(),
            interface: None,
            has_address: true,
            has_carrier: true,
            address: Outage::new(needs.grace),
            link: Outage::new(needs.grace),
            routes: needs.must_reach.iter().map(route).collect::<io::Result<_>>()?,
            looked_at: Instant::now(),
            pinged_at: None,
        };
        let (shared, thread) = (Arc::downgrade(&sight), thread::Builder::new());
        thread
            .name("ostrakon-network".to_owned())
            .spawn(move || watch.run(&shared, &orders))?;
        Ok(Self(sight))
    }

    pub(super) fn sight(&self) -> Sight {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Watch {
    fn run(mut self, shared: &Weak<Mutex<Sight>>, orders: &Orders) {
        while let Some(shared) = shared.upgrade() {
            self.look();
            let sight = self.sight();
            let mut known = shared.lock().unwrap_or_else(PoisonError::into_inner);
            let has_changed = std::mem::replace(&mut *known, sight) != *known;
            drop(known);
            if has_changed {
                orders.wake_up();
            }
            self.wait();
        }
    }

    fn wait(&mut self) {
        let mut watched = [PollFd::new(&self.changes, PollFlags::IN)];
        if rustix::event::poll(&mut watched, Some(&LOOK_INTERVAL)) == Ok(1) {
            // The messages themselves do not matter.
            while rustix::net::recv(&self.changes, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {}
            self.has_changed = !self.own.is_loopback();
        }
    }

    fn look(&mut self) {
        let now = Instant::now();
        let step = now - std::mem::replace(&mut self.looked_at, now);
        // If the kernel does not answer, the last state stays until the next look.
        self.has_changed = self.has_changed && self.ask_kernel().is_err();
        self.address.see(self.has_address, step);
        self.link.see(self.has_carrier, step);
        let is_due = self.pinged_at.is_none_or(|at| now - at >= PING_INTERVAL);
        for route in &mut self.routes {
            if route.echo.has_answer() {
                route.open_pings = 0;
            }
            route.outage.see(route.open_pings < OPEN_PINGS_MAX, step);
            if is_due {
                route.echo.send();
                route.open_pings = route.open_pings.saturating_add(1);
            }
        }
        self.pinged_at = if is_due { Some(now) } else { self.pinged_at };
    }

    fn ask_kernel(&mut self) -> io::Result<()> {
        let (mut addresses, mut links) = (HostAddress::all()?, Link::all()?);
        addresses.retain(|address| address.ip == self.own);
        self.has_address = !addresses.is_empty();
        let last = self.interface.as_ref().map(|&(index, _)| index);
        links.retain(|link| match self.has_address {
            true => addresses.iter().any(|address| address.interface == link.index),
            false => Some(link.index) == last,
        });
        let link = links.into_iter().max_by_key(|link| link.has_carrier);
        self.has_carrier = link.as_ref().is_none_or(|link| link.has_carrier);
        if let Some(link) = link {
            self.interface = Some((link.index, link.name));
        }
        Ok(())
    }

    fn sight(&self) -> Sight {
        let (own, mut lost) = (self.own, BTreeMap::new());
        if let (true, Some((_, name))) = (self.link.is_lost(), &self.interface) {
            let why =
                format!("{name}, the interface of {own}, has lost its link. Check its cable and the switch");
            lost.insert(Part::Link, why);
        }
        if self.address.is_lost() {
            let why = format!("this host has lost its address {own}. Check the link and the network manager");
            lost.insert(Part::Address, why);
        }
        if let Some(route) = self.routes.iter().find(|route| route.outage.is_lost()) {
            let why = format!("{} answers no ping (must-reach). Check the route", route.echo.to);
            lost.insert(Part::Route, why);
        }
        Sight {
            lost,
            is_shaky: self.link.is_shaky() || self.address.is_shaky(),
            is_route_shaky: self.routes.iter().any(|route| route.outage.is_shaky()),
        }
    }
}
