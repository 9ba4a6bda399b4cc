//! Sends the client's *stream*: frames that carry store traffic over the connection to the server. A
//! `Caller`, such as the store client, supplies their contents, and starts a new stream on each
//! connection.

use super::{Client, ConnPhase, Parting};
use crate::format::wire::{Command, RequestId};
use crate::platform::net::ConnId;
use crate::platform::time::Instant;
use crate::server::stream::{Caller, FrameBuffer};

impl Client {
    /// The connection of the stream, once a server has welcomed this client.
    pub(crate) const fn stream_conn(&self) -> Option<ConnId> {
        match self.phase {
            ConnPhase::Connected { to } => Some(to.conn),
            _ => None,
        }
    }

    #[cfg(feature = "store-large")]
    pub(crate) fn server_has_wide_lanes(&self) -> Option<bool> {
        self.stream_conn().map(|_| self.connection.has_wide_lanes)
    }

    /// Writes the caller's next frame for [`stream_conn`](Self::stream_conn), and returns its length.
    pub(crate) fn transmit_stream(
        &mut self,
        now: Instant,
        caller: &mut dyn Caller,
        buffer: &mut [u8],
    ) -> Option<usize> {
        if !core::mem::replace(&mut self.connection.has_stream, true) {
            caller.begin_stream();
        }

        let mut body: FrameBuffer = [0; _];
        let length = caller.give(&mut body)?;
        let length = self
            .frame(Command::STREAM, false, RequestId(0), &body[..length])
            .encode(buffer)?;

        let encrypted = self.connection.channel.encrypt(buffer, length);
        if encrypted.is_none() {
            // The keys of this connection are used up. A new connection has new keys.
            self.disconnect(now, Parting::Broke);
        }
        encrypted
    }
}
