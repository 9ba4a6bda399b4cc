//! The size probe's `network` module without the `link` feature: a placeholder for the firmware's TCP
//! stack. The stack is a trait object, so only this adapter is measured.

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Instant, NetRequest, NetSink};
use ostrakon_kit::{Error, Network};

/// The outgoing message buffer.
pub type Buffers = [u8; MESSAGE_BYTES_MAX];

/// An event from the TCP stack.
pub enum Input<'a> {
    /// An incoming connection is pending.
    Accept,
    /// A connection is established.
    Connected(ConnId),
    /// A connection has closed.
    Closed(ConnId),
    /// Bytes were received.
    Bytes(ConnId, &'a mut [u8]),
}

/// The firmware's TCP stack. Most methods match those of [`Network`].
pub trait Stack {
    /// Drops all connections.
    fn restart(&mut self, seed: u64);
    /// Listens, connects or closes.
    fn request(&mut self, request: NetRequest) -> Result<(), Closed>;
    /// Queues a message.
    fn send(&mut self, conn: ConnId, message: &[u8]) -> Result<(), Closed>;
    /// Flow control: whether a connection can accept another store frame.
    fn has_room(&mut self, conn: ConnId) -> bool;
    /// Sends queued output, and returns the next deadline.
    fn flush(&mut self, now: Instant) -> Option<Instant>;
    /// The next input.
    fn input(&mut self) -> Option<Input<'_>>;
    /// Receives core's result for the last input: the connection's ID, and the number of bytes consumed.
    fn took(&mut self, conn: Option<ConnId>, bytes: usize);
}

/// Adapts a [`Stack`] to the kit's [`Network`].
pub struct Net(&'static mut dyn Stack, &'static mut Buffers);

/// The parts that a firmware supplies.
pub struct Hardware(Net);

impl Hardware {
    #[inline(always)]
    pub(crate) fn network(self) -> Result<Net, Error> {
        Ok(self.0)
    }
}

impl Network for Net {
    fn restart(&mut self, seed: u64) {
        self.0.restart(seed);
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.0.request(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.1
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.0.send(conn, &self.1[..length])
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.0.has_room(conn)
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        self.0.flush(now)
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        let (conn, bytes) = match self.0.input() {
            Some(Input::Accept) => (sink.accept(now), 0),
            Some(Input::Bytes(conn, bytes)) => (Some(conn), sink.bytes(now, conn, bytes)),
            Some(Input::Connected(conn)) => return sink.connected(now, conn),
            Some(Input::Closed(conn)) => return sink.closed(now, conn),
            None => return,
        };
        self.0.took(conn, bytes);
    }
}
