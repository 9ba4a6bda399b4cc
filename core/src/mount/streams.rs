//! Pumps *stream* frames, which carry store traffic between a client's `Caller` and the leader's backend.
//! Each event loop iteration sends a bounded number, subject to the platform's backpressure. Frames on
//! the local connection are delivered directly.

use super::{Mount, Platform};
use crate::bounds::MESSAGES_PER_TURN;
use crate::format::wire::{Message, Status};
use crate::platform::net::{Closed, ConnId};
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;
use crate::server::stream::BadFrame;
use crate::session::Violation;

impl<M: Memory, S: Service> Mount<M, S> {
    pub(super) fn give_to_client(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        let service = self.server.service();
        let mut stream = |message: &Message<'_>| give_to_caller(service, message);
        self.client
            .handle_bytes_with_stream(now, self.supers.view(), conn, bytes, &mut stream)
    }

    pub(super) fn dispatch_streams(&mut self, platform: &mut impl Platform) {
        if !self.has_ended() {
            let calls = (0..MESSAGES_PER_TURN).all(|_| self.send_request_frame(platform).is_some());
            let answers = (0..MESSAGES_PER_TURN).all(|_| self.send_response_frame(platform).is_some());
            // If a limit was reached, the next turn is due at once.
            self.has_input |= calls || answers;
        }
    }

    /// Sends one frame from the caller. `None` if there is none, or the send buffer is full.
    fn send_request_frame(&mut self, platform: &mut impl Platform) -> Option<()> {
        let caller = self.server.service().caller()?;
        let conn = self
            .client
            .stream_conn()
            .filter(|&conn| is_writable(platform, conn))?;

        let now = platform.now();
        let length = self
            .client
            .transmit_stream(now, caller, platform.message_buffer());
        // The client disconnects when its keys are exhausted.
        self.has_input |= self.client.stream_conn().is_none();
        let length = length?;

        if conn == ConnId::LOCAL {
            self.has_input = true;
            self.server
                .handle_bytes(now, conn, &mut platform.message_buffer()[..length]);
        } else if let Err(Closed) = platform.send(conn, length) {
            self.handle_closed(now, conn);
        }
        Some(())
    }

    /// Lets the backend produce one frame. `None` if it has none for a writable connection.
    fn send_response_frame(&mut self, platform: &mut impl Platform) -> Option<()> {
        let now = platform.now();
        if !self.may_act(now) {
            return None;
        }

        let conn = self
            .server
            .choose_stream(&mut |conn| is_writable(platform, conn))?;
        let Some(length) = self.server.transmit_stream(now, conn, platform.message_buffer()) else {
            return Some(());
        };

        if conn == ConnId::LOCAL {
            self.has_input = true;
            self.give_to_client(now, conn, &mut platform.message_buffer()[..length]);
        } else if let Err(Closed) = platform.send(conn, length) {
            self.handle_closed(now, conn);
        }
        Some(())
    }
}

/// Passes the leader's stream frame, or its refusal of the stream, to the service's caller.
fn give_to_caller(service: &mut impl Service, message: &Message<'_>) -> Result<(), Violation> {
    let caller = service.caller().ok_or(Violation)?;
    if !message.answer {
        return Err(Violation);
    }
    if message.status != Status::Ok {
        caller.refused();
        return Ok(());
    }
    caller.take(message.body).map_err(|BadFrame| Violation)
}

fn is_writable(platform: &mut impl Platform, conn: ConnId) -> bool {
    conn == ConnId::LOCAL || platform.has_room(conn)
}
