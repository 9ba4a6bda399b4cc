//! The kit's `Network` on a smoltcp interface that the firmware owns and also uses itself. The kit
//! borrows the stack for each operation through the `Stack` trait.

use core::cell::RefCell;

use ostrakon_core::platform::earliest;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};
use smoltcp::iface::{Interface, SocketSet};

use super::connections::{SocketSnapshot, SocketTable};
use super::{TX_RETRY_INTERVAL, TcpMemory, link_state};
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
///
/// - If another task polls the stack too, it must wake `Board::sleep` after each frame.
/// - A leader listens only on its `server_addr`. If the interface does not have that address, as behind port
///   forwarding, it listens on all addresses.
/// - Start a voter once DHCP has assigned an address. If the address changes, send `Order::Unmount`, and restart
///   with the new one.
///
/// ```
/// use ostrakon_kit::Network;
/// use ostrakon_kit::tcp::smoltcp::iface::{Interface, SocketSet};
/// use ostrakon_kit::tcp::smoltcp::{phy, time};
/// use ostrakon_kit::tcp::{SharedTcp, Stack, TcpMemory};
///
/// struct Net<'a, D> {
///     card: D,
///     interface: Interface,
///     sockets: SocketSet<'a>,
///     now: fn() -> time::Instant,
///     phy_has_link: fn(&mut D) -> bool,
///     /// Serves the DHCP client and the management port.
///     serve: fn(&mut Interface, &mut SocketSet<'a>),
/// }
///
/// impl<'a, D: phy::Device> Stack<'a> for Net<'a, D> {
///     fn poll(&mut self) -> Option<time::Duration> {
///         let now = (self.now)();
///         self.interface.poll(now, &mut self.card, &mut self.sockets);
///         (self.serve)(&mut self.interface, &mut self.sockets);
///         self.interface.poll_delay(now, &self.sockets)
///     }
///
///     fn lend<R>(&mut self, work: impl FnOnce(&mut Interface, &mut SocketSet<'a>) -> R) -> R {
///         work(&mut self.interface, &mut self.sockets)
///     }
///
///     fn has_carrier(&mut self) -> bool {
///         (self.phy_has_link)(&mut self.card)
///     }
/// }
///
/// /// The set needs room for 16 more sockets.
/// fn network<'a>(net: Net<'a, impl phy::Device>, memory: &'a mut TcpMemory<16>) -> impl Network {
///     SharedTcp::new(net, memory)
/// }
/// ```
pub struct SharedTcp<'a, S, const SOCKETS: usize> {
    stack: S,
    table: SocketTable<'a, SOCKETS>,
    /// The socket states at the end of the last `receive`.
    seen: [SocketSnapshot; SOCKETS],
    state: Option<LinkState>,
    down_since: Option<Instant>,
}

impl<'a, S: Stack<'a>, const SOCKETS: usize> SharedTcp<'a, S, SOCKETS> {
    /// Adds `SOCKETS` sockets to the stack's socket set. They are never removed, so reuse this network
    /// for all later mounts.
    ///
    /// # Panics
    /// If the socket set cannot hold them.
    pub fn new(mut stack: S, memory: &'a mut TcpMemory<SOCKETS>) -> Self {
        Self {
            table: stack.lend(|_, sockets| SocketTable::new(sockets, &mut memory.buffers)),
            stack,
            seen: [SocketSnapshot::CLOSED; SOCKETS],
            state: None,
            down_since: None,
        }
    }

    /// The stack.
    pub const fn stack(&mut self) -> &mut S {
        &mut self.stack
    }

    fn check_link(&mut self, now: Instant) {
        let has_address = self.stack.lend(|interface, _| {
            let mut addresses = interface.ip_addrs().iter();
            addresses.any(|cidr| cidr.address().is_unicast())
        });
        let is_up = has_address && self.stack.has_carrier();
        self.state = Some(link_state(is_up));
        self.down_since = (!is_up).then(|| self.down_since.unwrap_or(now));
    }
}

impl<'a, S: Stack<'a>, const SOCKETS: usize> Network for SharedTcp<'a, S, SOCKETS> {
    fn restart(&mut self, seed: u64) {
        self.stack
            .lend(|_, sockets| self.table.with_sockets(sockets).restart(seed));
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.stack
            .lend(|interface, sockets| self.table.with_sockets(sockets).request(interface, request))
    }

    fn abort_connection(&mut self, conn: ConnId) {
        self.stack
            .lend(|_, sockets| self.table.with_sockets(sockets).abort(conn));
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.table.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.stack
            .lend(|_, sockets| self.table.with_sockets(sockets).send(conn, length))
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.stack
            .lend(|_, sockets| self.table.with_sockets(sockets).can_send_frame(conn))
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        let before = self
            .stack
            .lend(|_, sockets| self.table.with_sockets(sockets).snapshot());
        let delay = self.stack.poll().map(|delay| match delay.total_micros() {
            // Work remains after a full poll only if the NIC accepts no frames.
            0 => TX_RETRY_INTERVAL,
            micros => Duration(micros),
        });

        // Polling also receives frames, and those raise no further interrupt. So run again at once if any
        // socket has changed.
        let after = self
            .stack
            .lend(|_, sockets| self.table.with_sockets(sockets).snapshot());
        // `seen` also reveals what the firmware's own polls have received since `receive`.
        let has_changed = after != before || after != self.seen;
        earliest(&[
            delay.map(|delay| now + delay),
            self.table.due,
            has_changed.then_some(now),
        ])
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.stack.poll();
        self.seen = self.stack.lend(|_, sockets| {
            let mut connections = self.table.with_sockets(sockets);
            connections.receive(now, sink);
            connections.snapshot()
        });
        self.check_link(now);
    }

    fn cut_since(&self) -> Option<Instant> {
        self.down_since
    }

    fn link_state(&self) -> Option<LinkState> {
        self.state
    }
}
