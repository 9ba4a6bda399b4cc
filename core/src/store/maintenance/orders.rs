//! The queue of maintenance commands for `Maintained`, and their responses.
//!
//! Commands need no call slot, so they also reach a store that cannot start. Findings are sent one at a
//! time, and the client acknowledges each. A `Seat` here identifies a client's connection, a `lane` its
//! request slot, and a `ticket` the request.

use crate::format::ids::Rid;
use crate::server::stream::{FrameBuffer, Seat};
use crate::store::protocol::answer::Piece;
use crate::store::protocol::bytes::Output;
use crate::store::protocol::frames::{Down, Mark, PIECES_FROM, Up};
use crate::store::protocol::maintenance::{Finding, Maintenance};

/// Requests that may wait at once. A further one fails with `NoStore`.
const ORDERS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waits,
    /// The client receives the findings of the current inspection.
    Listens,
    /// A finding was sent. An `Again` frame follows, to request an acknowledgement.
    Told,
    /// The client acknowledges the finding by resending its request (M5).
    Confirms,
    Ended {
        revision: u64,
        succeeded: bool,
    },
}

#[derive(Clone, Copy, Debug)]
struct Order {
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

impl Order {
    const fn listens(&self) -> bool {
        matches!(self.state, State::Listens | State::Told | State::Confirms)
    }

    const fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended { .. })
    }
}

/// The classification of an incoming frame.
pub(super) enum Taken {
    ForStore,
    Order,
    /// The client has acknowledged the last finding.
    Confirmation,
}

#[derive(Clone, Debug)]
pub(super) struct Orders {
    all: heapless::Vec<Order, ORDERS_MAX>,
    /// The command that sends the next frame.
    chosen: Option<usize>,
}

/// The maintenance request in a frame, if any.
pub(super) fn kind_of(frame: &Up<'_>) -> Option<Maintenance> {
    match *frame {
        Up::Begin { bytes, length, .. } if bytes.len() == length as usize => Maintenance::decode(bytes),
        _ => None,
    }
}

impl Orders {
    pub(super) const NONE: Self = Self {
        all: heapless::Vec::new(),
        chosen: None,
    };

    pub(super) fn has_room(&self) -> bool {
        !self.all.is_full() || self.all.iter().any(|order| order.seat.is_none())
    }

    pub(super) fn take(&mut self, seat: Seat, client: Rid, lane: u8, frame: &Up<'_>) -> Taken {
        let (
            Some(kind),
            &Up::Begin {
                ticket,
                is_again,
                mark,
                ..
            },
        ) = (kind_of(frame), frame)
        else {
            if matches!(frame, Up::Cancel | Up::Begin { .. }) {
                self.all
                    .retain(|order| (order.client, order.lane) != (client, lane));
            }
            return Taken::ForStore;
        };
        self.all
            .retain(|order| (order.client, order.lane) != (client, lane) || order.ticket == ticket);
        match self
            .all
            .iter_mut()
            .find(|order| (order.client, order.lane) == (client, lane))
        {
            Some(order) if order.state == State::Confirms => {
                order.state = State::Listens;
                return Taken::Confirmation;
            }
            Some(order) => order.seat = Some(seat),
            None if is_again => {}
            None => {
                if let Some(oldest) = self
                    .all
                    .iter()
                    .position(|order| self.all.is_full() && order.seat.is_none())
                {
                    self.all.remove(oldest);
                }
                let note = (kind == Maintenance::Repair && mark.is_some()).then_some(Finding::Interrupted);
                let _ = self.all.push(Order {
                    kind,
                    state: State::Waits,
                    seat: Some(seat),
                    client,
                    lane,
                    ticket,
                    note,
                });
            }
        }
        Taken::Order
    }

    pub(super) fn end_stream(&mut self, seat: Seat) {
        self.all
            .iter_mut()
            .for_each(|order| _ = order.seat.take_if(|own| *own == seat));
        self.drop_unreachable();
    }

    fn drop_unreachable(&mut self) {
        self.all
            .retain(|order| order.seat.is_some() || order.kind == Maintenance::FactoryReset);
    }

    /// The kind of the first request that waits.
    pub(super) fn next(&self) -> Option<Maintenance> {
        self.all
            .iter()
            .find(|order| order.state == State::Waits)
            .map(|order| order.kind)
    }

    /// Subscribes the first queued command of this kind to the findings, unless there is a listener.
    pub(super) fn listen(&mut self, kind: Maintenance, note: Option<Finding<'static>>) {
        if !self.has_listener()
            && let Some(order) = self
                .all
                .iter_mut()
                .find(|order| (order.kind, order.state) == (kind, State::Waits))
        {
            (order.state, order.note) = (State::Listens, order.note.or(note));
        }
    }

    pub(super) fn unlisten(&mut self) {
        self.all
            .iter_mut()
            .filter(|order| order.listens())
            .for_each(|order| order.state = State::Waits);
    }

    pub(super) fn has_listener(&self) -> bool {
        self.all.iter().any(Order::listens)
    }

    /// Completes the listening command, and all commands of the kind `also`.
    pub(super) fn end(
        &mut self,
        also: Option<Maintenance>,
        revision: u64,
        succeeded: bool,
        note: Option<Finding<'static>>,
    ) {
        for order in &mut self.all {
            if order.listens() || Some(order.kind) == also && !order.has_ended() {
                (order.state, order.note) = (State::Ended { revision, succeeded }, note.or(order.note));
            }
        }
    }

    pub(super) fn choose_seat(
        &mut self,
        has_finding: bool,
        has_room: &mut dyn FnMut(Seat) -> bool,
    ) -> Option<Seat> {
        self.chosen = self.all.iter().position(|order| {
            let is_due = order.has_ended()
                || order.state == State::Told
                || order.state == State::Listens && has_finding;
            is_due && order.seat.is_some_and(&mut *has_room)
        });
        self.all[self.chosen?].seat
    }

    /// Writes the next frame of the command that `choose_seat` selected, if any.
    pub(super) fn give(&mut self, finding: Option<Finding<'_>>, frame: &mut FrameBuffer) -> Option<usize> {
        let order = self.all.get_mut(self.chosen.take()?)?;
        let mut out = Output::new(&mut frame[PIECES_FROM..]);
        match order.state {
            State::Ended { revision, succeeded } => {
                order.note.inspect(|note| note.to_piece().encode(&mut out));
                Piece::Outcome { revision, succeeded }.encode(&mut out);
                order.seat = None;
            }
            State::Told => {
                order.state = State::Confirms;
                return Some(Down::Again.encode(order.lane, frame));
            }
            _ => {
                finding?.to_piece().encode(&mut out);
                order.state = State::Told;
            }
        }
        let (pieces_bytes, mark) = (out.length, order.seat.map(|_| Mark::default()));
        let head_bytes = Down::Pieces {
            ticket: order.ticket,
            mark,
            pieces: &[],
        }
        .encode(order.lane, frame);
        self.drop_unreachable();
        Some(head_bytes + pieces_bytes)
    }
}
