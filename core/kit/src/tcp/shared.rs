//! The kit's `Network` on a smoltcp interface that the firmware owns and also uses itself. The kit
//! borrows the stack for each operation through the `Stack` trait.

use core::cell::RefCell;

use ostrakon_core::platform::net::{Closed, ConnId, NetRequest, NetSink};
use ostrakon_core::platform::time::{Duration, Instant, earliest};
use smoltcp::iface::{Interface, SocketSet};

use super::connections::{Sight, Table};
use super::{FULL_CARD_INTERVAL, TcpMemory, link_state};
use crate::{LinkState, Network};

/// Your firmware's smoltcp stack: the NIC, the interface, and a socket set whose buffers live for `'a`.
/// No method may block.
///
/// Also implemented for `&mut S` and `&RefCell<S>`. With a mutex, lock it in each method.
pub trait Stack<'a> {
    /// Calls `Interface::poll` with your own clock, and returns `Interface::poll_delay`. You may
    /// serve your own sockets in between. The kit calls this before and after each sleep.
    fn poll(&mut self) -> Option<smoltcp::time::Duration>;

    /// Lends the interface and the sockets to `work`.
    fn lend<R>(&mut self, work: impl FnOnce(&mut Interface, &mut SocketSet<'a>) -> R) -> R;

    /// Whether the PHY reports a carrier.
    fn has_carrier(&mut self) -> bool;
}

impl<'a, S: Stack<'a>> Stack<'a> for &mut S {
    fn poll(&mut self) -> Option<smoltcp::time::Duration> {
        S::poll(self)
    }

    fn lend<R>(&mut self, work: impl FnOnce(&mut Interface, &mut SocketSet<'a>) -> R) -> R {
        S::lend(self, work)
    }

    fn has_carrier(&mut self) -> bool {
        S::has_carrier(self)
    }
}

impl<'a, S: Stack<'a>> Stack<'a> for &RefCell<S> {
    fn poll(&mut self) -> Option<smoltcp::time::Duration> {
        self.borrow_mut().poll()
    }

    fn lend<R>(&mut self, work: impl FnOnce(&mut Interface, &mut SocketSet<'a>) -> R) -> R {
        self.borrow_mut().lend(work)
    }

    fn has_carrier(&mut self) -> bool {
        self.borrow_mut().has_carrier()
    }
}

/// A [`Network`] on your firmware's [`Stack`]. It touches only its own sockets, and never changes the
/// addresses. A received frame must wake [`Board::sleep`](crate::Board::sleep).
///
/// The link is down while the NIC has no carrier or the interface has no address. A leader then hands over.
pub struct SharedTcp<'a, S, const SOCKETS: usize> {
    stack: S,
    table: Table<'a, SOCKETS>,
    /// The socket states at the end of the last `receive`.
    seen: [Sight; SOCKETS],
    state: Option<LinkState>,
    cut_since: Option<Instant>,
}

impl<'a, S: Stack<'a>, const SOCKETS: usize> SharedTcp<'a, S, SOCKETS> {
    /// Adds `SOCKETS` sockets to the stack's socket set. They are never removed, so reuse this network
    /// for all later mounts.
    ///
    /// # Panics
    /// If the socket set cannot hold them.
    pub fn new(mut stack: S, memory: &'a mut TcpMemory<SOCKETS>) -> Self {
        Self {
            table: stack.lend(|_, sockets| Table::new(sockets, &mut memory.buffers)),
            stack,
            seen: [Sight::CLOSED; SOCKETS],
            state: None,
            cut_since: None,
        }
    }

    /// The stack.
    pub const fn stack(&mut self) -> &mut S {
        &mut self.stack
    }

    fn look_at_link(&mut self, now: Instant) {
        let has_address = self.stack.lend(|interface, _| {
            let mut addresses = interface.ip_addrs().iter();
            addresses.any(|cidr| cidr.address().is_unicast())
        });
        let works = has_address && self.stack.has_carrier();
        self.state = Some(link_state(works));
        self.cut_since = (!works).then(|| self.cut_since.unwrap_or(now));
    }
}

impl<'a, S: Stack<'a>, const SOCKETS: usize> Network for SharedTcp<'a, S, SOCKETS> {
    fn restart(&mut self, seed: u64) {
        self.stack.lend(|_, sockets| self.table.of(sockets).restart(seed));
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.stack
            .lend(|interface, sockets| self.table.of(sockets).request(interface, request))
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.table.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.stack
            .lend(|_, sockets| self.table.of(sockets).send(conn, length))
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.stack
            .lend(|_, sockets| self.table.of(sockets).has_room(conn))
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        let before = self.stack.lend(|_, sockets| self.table.of(sockets).sight());
        let delay = self.stack.poll().map(|delay| match delay.total_micros() {
            // Work remains after a full poll only if the NIC accepts no frames.
            0 => FULL_CARD_INTERVAL,
            micros => Duration(micros),
        });
        // Polling also receives frames, and those raise no further interrupt. So run again at once if any
        // socket has changed.
        let after = self.stack.lend(|_, sockets| self.table.of(sockets).sight());
        let has_news = after != before || after != self.seen;
        earliest(&[
            delay.map(|delay| now + delay),
            self.table.due,
            has_news.then_some(now),
        ])
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.stack.poll();
        self.seen = self.stack.lend(|_, sockets| {
            let mut connections = self.table.of(sockets);
            connections.receive(now, sink);
            connections.sight()
        });
        self.look_at_link(now);
    }

    fn cut_since(&self) -> Option<Instant> {
        self.cut_since
    }

    fn link_state(&self) -> Option<LinkState> {
        self.state
    }
}
