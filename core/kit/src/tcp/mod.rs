//! The kit's [`Network`] on smoltcp, in static memory. [`Tcp`] owns the NIC and the interface.
//! [`SharedTcp`] adds its sockets to a stack that your firmware already runs.

mod connections;
mod interface;
mod shared;

use log::{info, warn};
use ostrakon_core::platform::earliest;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};
/// The version of smoltcp whose `Device` a NIC driver must implement.
pub use smoltcp;
use smoltcp::iface::{Interface, PollIngressSingleResult, PollResult, SocketSet, SocketStorage};
use smoltcp::phy::Device;

use crate::{Clock, LinkState, Network};
use connections::SocketTable;
pub use connections::TcpMemory;
pub use interface::Ethernet;
pub use shared::{SharedTcp, Stack};

/// Limits the frames received, and those sent per socket, in one poll, so that a flood cannot starve disk
/// I/O.
const FRAMES_PER_POLL: usize = 32;

/// Retry interval while the NIC accepts no frames. Without a carrier, it may never interrupt.
const TX_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// A [`Network`] on any smoltcp [`Device`]. A received frame must wake [`Board::sleep`](crate::Board::sleep).
pub struct Tcp<D, const SOCKETS: usize> {
    device: D,
    interface: Interface,
    sockets: SocketSet<'static>,
    table: SocketTable<'static, SOCKETS>,
    /// When to receive again, if the last poll hit its frame limit.
    due: Option<Instant>,
    has_carrier: fn(&mut D) -> bool,
    /// The last result of `has_carrier`.
    state: Option<LinkState>,
    down_since: Option<Instant>,
    /// How long the link may stay down before the network counts as lost.
    down_time_max: Option<Duration>,
}

fn time(now: Instant) -> smoltcp::time::Instant {
    smoltcp::time::Instant::from_micros(now.0 as i64)
}

const fn link_state(is_up: bool) -> LinkState {
    if is_up { LinkState::Up } else { LinkState::Down }
}

impl<D: Device, const SOCKETS: usize> Tcp<D, SOCKETS> {
    /// Creates the network from a device and its interface. See [`Ethernet::interface`].
    ///
    /// `has_carrier` reads the PHY's link state. A leader without a carrier hands over to a voter that has one.
    pub fn new(
        device: D,
        interface: Interface,
        memory: &'static mut TcpMemory<SOCKETS>,
        has_carrier: fn(&mut D) -> bool,
    ) -> Self {
        let storage = memory.storage.write([SocketStorage::EMPTY; SOCKETS]);
        let mut sockets = SocketSet::new(&mut storage[..]);
        Self {
            device,
            interface,
            table: SocketTable::new(&mut sockets, &mut memory.buffers),
            sockets,
            due: None,
            has_carrier,
            state: None,
            down_since: None,
            down_time_max: None,
        }
    }

    /// Ends the mount with [`NetworkLost`](crate::Error::NetworkLost) once the carrier has been missing for this
    /// long. By default the mount waits for its return.
    pub const fn set_down_time_max(&mut self, time: Duration) {
        self.down_time_max = Some(time);
    }

    /// The device.
    pub const fn device(&mut self) -> &mut D {
        &mut self.device
    }

    /// The interface, for example to change its addresses.
    pub const fn interface(&mut self) -> &mut Interface {
        &mut self.interface
    }

    fn check_link(&mut self, now: Instant) {
        let is_link_up = (self.has_carrier)(&mut self.device);
        self.state = Some(link_state(is_link_up));
        match (is_link_up, self.down_since) {
            (false, None) => warn!("net: the interface is down"),
            (true, Some(_)) => info!("net: the interface is up"),
            _ => {}
        }
        // Keep the start of an outage for as long as it lasts.
        self.down_since = (!is_link_up).then(|| self.down_since.unwrap_or(now));
    }

    /// Returns whether smoltcp has sent everything that the NIC accepts. Each `poll_egress` sends at most
    /// one frame per socket.
    fn send_frames(&mut self, now: Instant) -> bool {
        let mut send = || {
            self.interface
                .poll_egress(time(now), &mut self.device, &mut self.sockets)
        };
        (0..FRAMES_PER_POLL).any(|_| send() == PollResult::None)
    }

    fn lost_at(&self) -> Option<Instant> {
        Some(self.down_since? + self.down_time_max?)
    }
}

impl<D: Device, const SOCKETS: usize> Network for Tcp<D, SOCKETS> {
    fn restart(&mut self, seed: u64) {
        self.table.with_sockets(&mut self.sockets).restart(seed);
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.table
            .with_sockets(&mut self.sockets)
            .request(&mut self.interface, request)
    }

    fn abort_connection(&mut self, conn: ConnId) {
        self.table.with_sockets(&mut self.sockets).abort(conn);
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.table.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.table.with_sockets(&mut self.sockets).send(conn, length)
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.table.with_sockets(&mut self.sockets).can_send_frame(conn)
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        let is_sent = self.send_frames(now);
        let due = self.interface.poll_at(time(now), &self.sockets);
        let due = match due.map(|due| Instant(due.total_micros().max(0) as u64)) {
            // smoltcp has more to send, but the NIC is full.
            Some(due) if due <= now && is_sent => Some(now + TX_RETRY_INTERVAL),
            due => due,
        };
        earliest(&[due, self.due, self.table.due, self.lost_at()])
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.interface.poll_maintenance(time(now));
        let mut receive = || {
            let interface = &mut self.interface;
            interface.poll_ingress_single(time(now), &mut self.device, &mut self.sockets)
        };
        let is_drained = |_: &usize| receive() == PollIngressSingleResult::None;
        // If the limit ends the loop before the NIC is drained, the next poll is due at once.
        self.due = (0..FRAMES_PER_POLL).find(is_drained).is_none().then_some(now);

        self.send_frames(now);
        self.table.with_sockets(&mut self.sockets).receive(now, sink);
        self.check_link(now);
    }

    fn link_state(&self) -> Option<LinkState> {
        self.state
    }

    fn cut_since(&self) -> Option<Instant> {
        self.down_since
    }

    fn is_lost(&self, clock: &impl Clock) -> bool {
        self.lost_at().is_some_and(|at| clock.now() >= at)
    }
}
