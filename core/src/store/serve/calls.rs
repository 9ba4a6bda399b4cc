//! The leader's table of calls (requests with their responses). Each call is in exactly one queue, which
//! says what it is waiting for.
//!
//! `client_no` is a client table index, and a `lane` is one of that client's request slots. A request
//! that finds no memory is dropped, and its client is later asked to resend it.

use super::key_buffers::KeyBuffers;
use super::requests::{Extent, RequestPool};
use crate::store::data::{CallId, FilterBit, ResponseCursor};
use crate::store::lane_set::LaneSet;
use crate::store::limits::{NONE, SERVES_LARGE, SMALL_REQUEST_BYTES};
use crate::store::protocol::response::Failure;

/// The call slot reserved for the leader's internal requests.
pub(super) const INTERNAL_CALL: u32 = 0;

/// The state of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Queue {
    Free,
    /// The call waits for the rest of its request.
    Receiving,
    /// The call waits for memory for its long request.
    NeedsBuffer,
    /// The call waits to be executed. The head of this queue is the current request.
    Due,
    /// The call waits for its log records to be durable, and for a leadership check to start.
    Unconfirmed,
    /// The call waits for that check to pass.
    Confirming,
    /// The call may send a frame.
    Ready,
    /// The connection's send buffer is full. The call retries after each poll.
    Blocked,
    /// The response needs an uncached page. The call retries after each disk completion.
    Stalled,
    /// The watch waits for a further revision.
    CaughtUp,
    /// The call waits for the deletion of a key, and then for its turn.
    AwaitsDeletion,
    /// The client has paused the response. The internal slot also stays here while it is idle.
    Paused,
}

const QUEUES: usize = Queue::Paused as usize + 1;

/// The state of the store that a response reflects. No client may see it before it is durable, and a
/// leadership check has passed: a failover could otherwise undo an acknowledged result (S5).
#[derive(Clone, Copy, Debug)]
pub(super) struct Dependency {
    pub(super) revision: u64,
    /// The log blocks below this one must be durable.
    pub(super) log_end: u64,
}

/// The leader's memory for one request and its response.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct CallSlot {
    queue: Queue,
    previous: u32,
    next: u32,
    /// The previous and next call of the same client.
    siblings: (u32, u32),
    /// [`NONE`] if no client is waiting for the response.
    pub(super) client_no: u32,
    pub(super) call_id: CallId,
    /// The length of the request, of which `received` bytes have arrived.
    pub(super) length: usize,
    pub(super) received: usize,
    /// The buffer of a request that does not fit in `short`.
    pub(super) extent: Option<Extent>,
    /// The client was, or is about to be, asked to resend its request.
    pub(super) awaits_resend: bool,
    pub(super) is_paused: bool,
    /// The client has identified itself as release 0.4.0 or later, so `Extension::Guard` does not lock it
    /// out.
    pub(super) has_greeted: bool,
    /// The client may use the keys of an unfinished import.
    pub(super) accepts_unfinished_import: bool,
    /// The call may stay for ever: it is a watch, or waits for a deletion.
    pub(super) is_watch: bool,
    /// The Bloom filter bit for the watch's keys.
    pub(super) filter_bit: FilterBit,
    /// The request's first leaf was prefetched.
    pub(super) is_read_ahead: bool,
    /// The client is resuming a response, and already has the outcome.
    pub(super) resumes: bool,
    pub(super) depends_on: Dependency,
    /// The failure to send instead of a response.
    pub(super) failure: Option<Failure>,
    pub(super) response: ResponseCursor,
    pub(super) short: [u8; SMALL_REQUEST_BYTES],
}

impl CallSlot {
    /// A value to fill memory with.
    pub const EMPTY: Self = Self {
        queue: Queue::Free,
        previous: 0,
        next: 0,
        siblings: (0, 0),
        client_no: 0,
        call_id: CallId {
            client: None,
            session: 0,
            lane: 0,
            ticket: 0,
        },
        length: 0,
        received: 0,
        extent: None,
        awaits_resend: false,
        is_paused: false,
        has_greeted: false,
        accepts_unfinished_import: false,
        is_watch: false,
        filter_bit: FilterBit::ANY,
        is_read_ahead: false,
        resumes: false,
        depends_on: Dependency {
            revision: 0,
            log_end: 0,
        },
        failure: None,
        response: ResponseCursor::NEW,
        short: [0; _],
    };

    pub(super) const fn queue(&self) -> Queue {
        self.queue
    }

    pub(super) fn request<'a>(&'a self, long: &'a [u8]) -> &'a [u8] {
        &self
            .extent
            .map_or(&self.short[..], |extent| &long[extent.offset..])[..self.length]
    }

    /// The request bytes and the response cursor.
    pub(super) fn split<'a>(&'a mut self, long: &'a [u8]) -> (&'a [u8], &'a mut ResponseCursor) {
        let bytes = self
            .extent
            .map_or(&self.short[..], |extent| &long[extent.offset..]);
        (&bytes[..self.length], &mut self.response)
    }

    /// Like [`split`](Self::split), with the buffer of a long list. That is empty for other requests.
    pub(super) fn split_with_list<'a>(
        &'a mut self,
        long: &'a mut [u8],
    ) -> (&'a [u8], &'a mut [u8], &'a mut ResponseCursor) {
        if SERVES_LARGE && let Some(extent) = self.extent {
            let (request, list) = long[extent.offset..][..extent.length].split_at_mut(self.length);
            return (request, list, &mut self.response);
        }

        let (request, response) = self.split(long);
        (request, &mut [], response)
    }
}

/// The leader's memory for one client table entry. It tracks that client's calls.
#[derive(Clone, Copy, Debug)]
pub struct SeatSlot {
    /// The lanes whose request was dropped, because no call slot was free.
    refused: LaneSet,
    /// The lanes that have a call.
    busy: LaneSet,
    /// Round-robin position among the refused lanes.
    next_lane: u8,
    /// The head of the list of this client's calls.
    first: u32,
    /// Whether the client has sent a greeting on its current connection. The next fields are what
    /// it has announced there.
    pub(super) has_greeted: bool,
    pub(super) takes_long_keys: bool,
    pub(super) takes_bare_items: bool,
    pub(super) accepts_unfinished_import: bool,
}

impl SeatSlot {
    /// A value to fill memory with.
    pub const EMPTY: Self = Self {
        refused: LaneSet::EMPTY,
        busy: LaneSet::EMPTY,
        next_lane: 0,
        first: 0,
        has_greeted: false,
        takes_long_keys: false,
        takes_bare_items: false,
        accepts_unfinished_import: false,
    };
}

#[derive(Clone, Debug)]
pub(super) struct CallsState {
    /// The first and the last call of each queue.
    ends: [(u32, u32); QUEUES],
    /// The slots from this one on were never used. So their memory is not touched before it is needed.
    unused: u32,
    /// The number of refused lanes.
    refused: usize,
    /// The round-robin position among their clients.
    next_refused: usize,
    pub(super) watches: usize,
    pub(super) pool: RequestPool,
}

impl CallsState {
    pub(super) fn new(slots: &mut [CallSlot], clients: &mut [SeatSlot], long_bytes: usize) -> Self {
        clients.fill(SeatSlot {
            first: NONE,
            ..SeatSlot::EMPTY
        });

        // The internal call starts out idle, which is `Queue::Paused`.
        let internal = &mut slots[INTERNAL_CALL as usize];
        *internal = CallSlot::EMPTY;
        internal.queue = Queue::Paused;
        internal.previous = NONE;
        internal.next = NONE;
        internal.client_no = NONE;
        internal.has_greeted = true;

        let mut ends = [(NONE, NONE); QUEUES];
        ends[Queue::Paused as usize] = (INTERNAL_CALL, INTERNAL_CALL);
        Self {
            ends,
            unused: INTERNAL_CALL + 1,
            refused: 0,
            next_refused: 0,
            watches: 0,
            pool: RequestPool::new(long_bytes),
        }
    }

    pub(super) fn first(&self, queue: Queue) -> Option<u32> {
        Some(self.ends[queue as usize].0).filter(|&call| call != NONE)
    }
}

pub(super) struct Calls<'a> {
    pub(super) state: &'a mut CallsState,
    pub(super) slots: &'a mut [CallSlot],
    pub(super) clients: &'a mut [SeatSlot],
    /// The memory for long requests.
    pub(super) long: &'a mut [u8],
    pub(super) key_buffers: KeyBuffers<'a>,
}

impl Calls<'_> {
    pub(super) fn slot(&mut self, call: u32) -> &mut CallSlot {
        &mut self.slots[call as usize]
    }

    /// The next call in the same queue.
    pub(super) fn next_call(&self, call: u32) -> Option<u32> {
        Some(self.slots[call as usize].next).filter(|&next| next != NONE)
    }

    /// The calls that have a request.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &CallSlot> {
        let slots = self.slots[..self.state.unused as usize].iter().skip(1);
        slots.filter(|slot| slot.queue != Queue::Free)
    }

    /// Puts a call at the end of a queue.
    pub(super) fn move_to(&mut self, call: u32, queue: Queue) {
        let CallSlot {
            previous,
            next,
            queue: old,
            ..
        } = self.slots[call as usize];
        // No slot has the index `NONE`, so a missing neighbour selects that end of the queue instead.
        let ends = &mut self.state.ends[old as usize];
        *self
            .slots
            .get_mut(previous as usize)
            .map_or(&mut ends.0, |slot| &mut slot.next) = next;
        *self
            .slots
            .get_mut(next as usize)
            .map_or(&mut ends.1, |slot| &mut slot.previous) = previous;

        self.enter(call, queue);
    }

    fn enter(&mut self, call: u32, queue: Queue) {
        let ends = &mut self.state.ends[queue as usize];
        let last = core::mem::replace(&mut ends.1, call);
        *self
            .slots
            .get_mut(last as usize)
            .map_or(&mut ends.0, |slot| &mut slot.next) = call;

        let slot = self.slot(call);
        slot.queue = queue;
        slot.previous = last;
        slot.next = NONE;
    }

    pub(super) fn move_all(&mut self, from: Queue, to: Queue) {
        while let Some(call) = self.state.first(from) {
            self.move_to(call, to);
        }
    }

    /// The call on a lane.
    pub(super) fn find(&self, client_no: u32, lane: u8) -> Option<u32> {
        let client = &self.clients[client_no as usize];
        if !client.busy.contains(lane) {
            return None;
        }

        let mut call = client.first;
        while let Some(slot) = self
            .slots
            .get(call as usize)
            .filter(|slot| slot.call_id.lane != lane)
        {
            call = slot.siblings.1;
        }
        Some(call).filter(|&call| call != NONE)
    }

    /// Allocates a call slot, unless none is free or others are waiting. The client then resends later.
    pub(super) fn open(&mut self, client_no: u32, lane: u8) -> Option<u32> {
        let call = if self.state.refused == 0 {
            self.assign(client_no, lane)
        } else {
            None
        };
        self.set_refused(client_no, lane, call.is_none());
        call
    }

    /// Sets whether a lane waits for a call slot, and keeps the total in step.
    pub(super) fn set_refused(&mut self, client_no: u32, lane: u8, is_refused: bool) {
        let refused = &mut self.clients[client_no as usize].refused;
        self.state.refused -= usize::from(refused.contains(lane));
        refused.remove(lane);
        if is_refused {
            refused.insert(lane);
            self.state.refused += 1;
        }
    }

    fn has_free_slot(&self) -> bool {
        self.state.first(Queue::Free).is_some() || (self.state.unused as usize) < self.slots.len()
    }

    /// Takes a free slot for this lane, and puts it at the head of the client's list.
    fn assign(&mut self, client_no: u32, lane: u8) -> Option<u32> {
        // Touch a new slot only if no used one is free.
        if self.state.first(Queue::Free).is_none() && self.has_free_slot() {
            self.enter(self.state.unused, Queue::Free);
            self.state.unused += 1;
        }

        let call = self.state.first(Queue::Free)?;
        self.move_to(call, Queue::Receiving);

        let sibling = core::mem::replace(&mut self.clients[client_no as usize].first, call);
        self.clients[client_no as usize].busy.insert(lane);
        if let Some(after) = self.slots.get_mut(sibling as usize) {
            after.siblings.0 = call;
        }

        let slot = &mut self.slots[call as usize];
        slot.has_greeted = self.clients[client_no as usize].has_greeted;
        slot.accepts_unfinished_import = self.clients[client_no as usize].accepts_unfinished_import;
        slot.client_no = client_no;
        slot.siblings = (NONE, sibling);
        slot.call_id.lane = lane;
        slot.extent = None;
        slot.is_watch = false;
        slot.is_paused = false;
        slot.is_read_ahead = false;
        slot.response.reset(None);
        Some(call)
    }

    /// Assigns free slots to refused lanes, round-robin across clients and across each client's lanes.
    pub(super) fn assign_free_slots(&mut self) {
        while self.state.refused > 0 && self.has_free_slot() {
            let client_no = self.state.next_refused;
            self.state.next_refused = (client_no + 1) % self.clients.len();
            let client = &self.clients[client_no];
            let client_no = client_no as u32;
            if let Some(lane) = client.refused.first_from(client.next_lane)
                && let Some(call) = self.assign(client_no, lane)
            {
                self.clients[client_no as usize].next_lane = lane + 1;
                self.set_refused(client_no, lane, false);
                self.request_resend(call);
            }
        }
    }

    /// Gives memory to the long requests that wait, in the order of their arrival.
    pub(super) fn assign_free_buffers(&mut self) {
        while let Some(call) = self.state.first(Queue::NeedsBuffer)
            && let Some(extent) = self.state.pool.allocate(self.slots[call as usize].length)
        {
            self.slot(call).extent = Some(extent);
            self.request_resend(call);
        }
    }

    fn request_resend(&mut self, call: u32) {
        self.slot(call).awaits_resend = true;
        self.move_to(call, Queue::Ready);
    }

    /// Cancels a call. One that is executing continues without its client, because a logged record must be
    /// applied in full. So does one that awaits confirmation, because watches wait for its revision.
    pub(super) fn cancel(&mut self, call: u32) {
        let is_running = self.state.first(Queue::Due) == Some(call);
        if is_running || matches!(self.slot(call).queue, Queue::Unconfirmed | Queue::Confirming) {
            self.detach(call);
        } else {
            self.close(call);
        }
    }

    /// Reports a failure to the current call's client through another slot, while the call itself is kept
    /// without a client. If no slot is free, the client is asked to resend its request.
    pub(super) fn detach_and_fail(&mut self, call: u32, failure: Failure) {
        let client_no = self.slot(call).client_no;
        let call_id = self.slot(call).call_id;
        self.detach(call);

        if client_no != NONE
            && let Some(other) = self.open(client_no, call_id.lane)
        {
            let slot = self.slot(other);
            slot.call_id = call_id;
            slot.failure = Some(failure);
            slot.awaits_resend = false;
            self.move_to(other, Queue::Ready);
        }
    }

    pub(super) fn cancel_all(&mut self, client_no: u32) {
        let Some(slot) = self.clients.get_mut(client_no as usize) else {
            return;
        };

        slot.has_greeted = false;
        slot.takes_long_keys = false;
        slot.takes_bare_items = false;
        slot.accepts_unfinished_import = false;
        self.state.refused -= core::mem::replace(&mut slot.refused, LaneSet::EMPTY).len();

        while self.clients[client_no as usize].first != NONE {
            self.cancel(self.clients[client_no as usize].first);
        }
    }

    /// Removes a call from its client's list, which frees the lane. The call stays in its queue.
    fn detach(&mut self, call: u32) {
        let slot = &mut self.slots[call as usize];
        // A call without a client has the number `NONE`, which is no valid index.
        let Some(client) = self
            .clients
            .get_mut(core::mem::replace(&mut slot.client_no, NONE) as usize)
        else {
            return;
        };

        let (before, after) = slot.siblings;
        client.busy.remove(slot.call_id.lane);
        *self
            .slots
            .get_mut(before as usize)
            .map_or(&mut client.first, |slot| &mut slot.siblings.1) = after;
        if let Some(slot) = self.slots.get_mut(after as usize) {
            slot.siblings.0 = before;
        }
    }

    pub(super) fn close(&mut self, call: u32) {
        self.detach(call);
        self.release_extent(call);
        self.state.watches -= usize::from(core::mem::take(&mut self.slots[call as usize].is_watch));
        self.move_to(
            call,
            if call == INTERNAL_CALL {
                Queue::Paused
            } else {
                Queue::Free
            },
        );
    }

    pub(super) fn release_extent(&mut self, call: u32) {
        if let Some(extent) = self.slot(call).extent.take() {
            self.state.pool.release(extent);
        }
    }
}
