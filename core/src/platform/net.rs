//! Network requests of core, and the input that the platform hands back.

use core::net::SocketAddr;

use crate::format::wire::FRAME_BYTES;
use crate::platform::time::Instant;

/// Identifies a connection until core or the platform closes it.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ConnId(pub u32);

/// The server numbers its connections from 0, and the client uses one of these two reserved IDs. So an ID
/// shows which of the two owns the connection.
impl ConnId {
    /// The connection between the client and the server of one node. Its bytes are moved by `Mount`;
    /// no platform ever sees it.
    pub const LOCAL: Self = Self(u32::MAX);
    /// The client's connection to a server elsewhere.
    pub const CLIENT: Self = Self(u32::MAX - 1);
}

/// A request for the network.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum NetRequest {
    /// Accept connections at this address until told to stop.
    Listen(SocketAddr),
    /// Close the listener.
    Unlisten,
    /// Open a connection. Answered by `handle_connected` or `handle_closed`.
    Connect(ConnId, SocketAddr),
    /// Close a connection, after the bytes that were sent on it. There is no completion, and the ID is
    /// free again at once.
    Close(ConnId),
}

/// A connection is gone, or connecting or listening failed. Core ignores the cause, because an
/// attacker can forge resets and refusals.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Closed;

/// A crash notice: the frame that tells a voter that its server's process has died.
///
/// The platform hands it to a helper that outlives the process, and sends it only after the death. The
/// voters then elect at once, and fence the server.
#[doc(alias = "crash notice")]
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProofOfDeath(pub [u8; FRAME_BYTES]);

impl core::fmt::Debug for ProofOfDeath {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("ProofOfDeath(..)")
    }
}

/// The receiver of network input, usually a `Mount`. A network layer that takes this trait can be
/// tested without a `Mount`.
pub trait NetSink {
    /// Whether a pending connection may be accepted now.
    fn may_accept(&mut self, now: Instant) -> bool;
    /// More connections arrive than the network layer can accept, so clients may have to wait.
    fn others_wait(&mut self);
    /// A connection came in; `None` closes it.
    fn accept(&mut self, now: Instant) -> Option<ConnId>;
    /// A requested connection is established.
    fn connected(&mut self, now: Instant, conn: ConnId);
    /// A connection is gone.
    fn closed(&mut self, now: Instant, conn: ConnId);
    /// Takes received bytes, and returns how many it consumed. It may change only the consumed
    /// bytes.
    fn bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize;
}
