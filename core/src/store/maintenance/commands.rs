//! The queue of maintenance commands for `Maintained`, and their responses.
//!
//! Commands need no call slot, so they also reach a store that cannot start. Findings are sent one at a
//! time, and the client acknowledges each, so that a repair does not begin to discard data unnoticed (M5).
//! A `Seat` here identifies a client's connection, a `lane` its request slot, and a `ticket` the request.

use crate::format::ids::Rid;
use crate::server::stream::{FrameBuffer, Seat};
use crate::store::protocol::bytes::Output;
use crate::store::protocol::frames::{ClientFrame, PIECES_FROM, ResumeMark, ServerFrame};
use crate::store::protocol::maintenance::{Finding, Maintenance};
use crate::store::protocol::response::Piece;

/// Requests that may wait at once. A further one fails with `NoStore`.
const COMMANDS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Queued,
    /// The client receives the findings of the current inspection.
    Listening,
    /// A finding was sent. A `Resend` frame follows, to request an acknowledgement.
    FindingSent,
    /// The client acknowledges the finding by resending its request (M5).
    AwaitingAck,
    Ended {
        revision: u64,
        succeeded: bool,
    },
}

#[derive(Clone, Copy, Debug)]
struct Command {
    kind: Maintenance,
    state: State,
    /// `None` after a disconnect or the final response. Only a reset is kept then, to deduplicate a retry.
    seat: Option<Seat>,
    client: Rid,
    lane: u8,
    ticket: u64,
    /// A finding for this client alone.
    note: Option<Finding<'static>>,
}

impl Command {
    const fn listens(&self) -> bool {
        matches!(
            self.state,
            State::Listening | State::FindingSent | State::AwaitingAck
        )
    }

    const fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended { .. })
    }
}

/// The classification of an incoming frame.
pub(super) enum FrameKind {
    ForStore,
    Command,
    /// The client has acknowledged the last finding.
    Confirmation,
}

#[derive(Clone, Debug)]
pub(super) struct Commands {
    all: heapless::Vec<Command, COMMANDS_MAX>,
    /// The command that sends the next frame.
    chosen: Option<usize>,
}

/// The maintenance request in a frame, if any.
pub(super) fn kind_of(frame: &ClientFrame<'_>) -> Option<Maintenance> {
    match *frame {
        ClientFrame::Begin { bytes, length, .. } if bytes.len() == length as usize => {
            Maintenance::decode(bytes)
        }
        _ => None,
    }
}

impl Commands {
    pub(super) const NONE: Self = Self {
        all: heapless::Vec::new(),
        chosen: None,
    };

    pub(super) fn has_capacity(&self) -> bool {
        !self.all.is_full() || self.all.iter().any(|command| command.seat.is_none())
    }

    pub(super) fn handle_frame(
        &mut self,
        seat: Seat,
        client: Rid,
        lane: u8,
        frame: &ClientFrame<'_>,
    ) -> FrameKind {
        let (
            Some(kind),
            &ClientFrame::Begin {
                ticket,
                is_requested_resend,
                mark,
                ..
            },
        ) = (kind_of(frame), frame)
        else {
            // The client has cancelled its request, or reused the slot for an ordinary one.
            if matches!(frame, ClientFrame::Cancel | ClientFrame::Begin { .. }) {
                self.all
                    .retain(|command| (command.client, command.lane) != (client, lane));
            }
            return FrameKind::ForStore;
        };

        // Another ticket in the same slot means that the client has finished with its earlier command.
        self.all
            .retain(|command| (command.client, command.lane) != (client, lane) || command.ticket == ticket);
        match self
            .all
            .iter_mut()
            .find(|command| (command.client, command.lane) == (client, lane))
        {
            Some(command) if command.state == State::AwaitingAck => {
                command.state = State::Listening;
                return FrameKind::Confirmation;
            }
            // A retry after a reconnect joins its command instead of running it again.
            Some(command) => command.seat = Some(seat),
            // A late acknowledgement for a command that is gone must not start a new one.
            None if is_requested_resend => {}
            None => {
                // A full queue makes room by forgetting the oldest reset that was kept only for a retry.
                if let Some(oldest) = self
                    .all
                    .iter()
                    .position(|command| self.all.is_full() && command.seat.is_none())
                {
                    self.all.remove(oldest);
                }

                // A resume mark shows that an earlier attempt sent findings. The client may have missed
                // some.
                let note = (kind == Maintenance::Repair && mark.is_some()).then_some(Finding::Interrupted);
                let _ = self.all.push(Command {
                    kind,
                    state: State::Queued,
                    seat: Some(seat),
                    client,
                    lane,
                    ticket,
                    note,
                });
            }
        }
        FrameKind::Command
    }

    pub(super) fn end_stream(&mut self, seat: Seat) {
        for command in &mut self.all {
            command.seat.take_if(|own| *own == seat);
        }
        self.drop_unreachable();
    }

    /// Forgets the commands without a connection, except resets: running a retried reset again would erase
    /// what was written since the first.
    fn drop_unreachable(&mut self) {
        self.all
            .retain(|command| command.seat.is_some() || command.kind == Maintenance::FactoryReset);
    }

    /// The kind of the first request that waits.
    pub(super) fn next(&self) -> Option<Maintenance> {
        self.all
            .iter()
            .find(|command| command.state == State::Queued)
            .map(|command| command.kind)
    }

    /// Subscribes the first queued command of this kind to the findings, unless there is a listener.
    pub(super) fn listen(&mut self, kind: Maintenance, note: Option<Finding<'static>>) {
        if !self.has_listener()
            && let Some(command) = self
                .all
                .iter_mut()
                .find(|command| (command.kind, command.state) == (kind, State::Queued))
        {
            command.state = State::Listening;
            command.note = command.note.or(note);
        }
    }

    pub(super) fn unlisten(&mut self) {
        for command in self.all.iter_mut().filter(|command| command.listens()) {
            command.state = State::Queued;
        }
    }

    pub(super) fn has_listener(&self) -> bool {
        self.all.iter().any(Command::listens)
    }

    /// Completes the listening command, and all commands of the kind `also`.
    pub(super) fn end(
        &mut self,
        also: Option<Maintenance>,
        revision: u64,
        succeeded: bool,
        note: Option<Finding<'static>>,
    ) {
        for command in &mut self.all {
            if command.listens() || (Some(command.kind) == also && !command.has_ended()) {
                command.state = State::Ended { revision, succeeded };
                command.note = note.or(command.note);
            }
        }
    }

    pub(super) fn choose_seat(
        &mut self,
        has_finding: bool,
        can_send: &mut dyn FnMut(Seat) -> bool,
    ) -> Option<Seat> {
        self.chosen = self.all.iter().position(|command| {
            let is_due = command.has_ended()
                || command.state == State::FindingSent
                || (command.state == State::Listening && has_finding);
            is_due && command.seat.is_some_and(&mut *can_send)
        });
        self.all[self.chosen?].seat
    }

    /// Writes the next frame of the command that `choose_seat` selected, if any.
    pub(super) fn next_frame(
        &mut self,
        finding: Option<Finding<'_>>,
        frame: &mut FrameBuffer,
    ) -> Option<usize> {
        let command = self.all.get_mut(self.chosen.take()?)?;
        // The pieces are encoded first, behind the space for the header, which is filled in last.
        let mut out = Output::new(&mut frame[PIECES_FROM..]);
        match command.state {
            State::Ended { revision, succeeded } => {
                if let Some(note) = command.note {
                    note.to_piece().encode(&mut out);
                }
                Piece::Outcome { revision, succeeded }.encode(&mut out);
                command.seat = None;
            }
            State::FindingSent => {
                command.state = State::AwaitingAck;
                return Some(ServerFrame::Resend.encode(command.lane, frame));
            }
            _ => {
                finding?.to_piece().encode(&mut out);
                command.state = State::FindingSent;
            }
        }

        let pieces_bytes = out.length;
        // The final response has cleared `seat` above, and a frame without a resume mark is the last.
        let mark = command.seat.map(|_| ResumeMark::default());
        let header_bytes = ServerFrame::Pieces {
            ticket: command.ticket,
            mark,
            pieces: &[],
        }
        .encode(command.lane, frame);
        self.drop_unreachable();
        Some(header_bytes + pieces_bytes)
    }
}
