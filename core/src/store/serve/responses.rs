//! Confirms responses, sends them frame by frame, and wakes watches.
//!
//! A response, even to a read, waits until the log records that it reflects are durable, and then for a
//! *leadership check*: a read that shows that no successor has started (S5). So any successor recovers what
//! was acknowledged, and a deposed leader serves no stale data. One check confirms a whole batch. A `Seat`
//! here is a client's connection.

use super::Engine;
use super::calls::Queue;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{FrameBuffer, Seat};
use crate::store::data::{ChangeFilter, Data, Progress, StepError};
use crate::store::limits::NONE;
use crate::store::protocol::bytes::Output;
use crate::store::protocol::frames::{PIECES_FROM, ServerFrame};
use crate::store::protocol::parsed::Parsed;
use crate::store::protocol::response::Failure;
use crate::store::tree::Stall;

/// The work limit per frame. After this many steps, the frame is sent even if it is not full.
const STEPS_PER_FRAME: usize = 16;

/// Microseconds per watch between two wakeups. A wakeup visits every watch, so without this pause many
/// watches would delay every put.
const PAUSE_PER_WATCH: Duration = Duration(8);

impl Engine<'_> {
    /// Starts a leadership check for the responses whose log records are durable.
    ///
    /// The order matters (S5). A successor writes its epoch record before it reads the log, so one that
    /// this check misses will find those records. If the check overlapped the log write, a successor could
    /// read the log between the two, and lose a write that is then acknowledged.
    pub(super) fn begin_check(&mut self) {
        if !self.disk.may_begin_check() {
            return;
        }

        let rules = self.disk.context.rules;
        let durable = self.disk.log.state.durable;
        while let Some(call) = self.calls.state.first(Queue::Unconfirmed)
            && rules.look_confirms(durable, self.calls.slot(call).depends_on.log_end)
        {
            self.calls.move_to(call, Queue::Confirming);
        }

        self.disk
            .begin_check(self.calls.state.first(Queue::Confirming).is_some());
    }

    /// Releases the responses whose leadership check has passed.
    pub(super) fn confirm(&mut self) {
        let mut has_advanced = false;
        while let Some(call) = self.calls.state.first(Queue::Confirming) {
            let others_wait = self.calls.state.first(Queue::Unconfirmed).is_some();
            self.work.unconfirmed_since = others_wait.then_some(self.work.times.now);

            let slot = self.calls.slot(call);
            debug_assert!(
                self.disk
                    .context
                    .rules
                    .look_confirms(self.disk.log.state.durable, slot.depends_on.log_end),
                "a response reflects only durable log records (S5)"
            );

            has_advanced |= slot.depends_on.revision > self.work.confirmed;
            self.work.confirmed = self.work.confirmed.max(slot.depends_on.revision);
            match slot.client_no {
                // No client waits: the request was internal, or its client has cancelled it or gone.
                NONE => self.calls.close(call),
                _ => self.calls.move_to(call, Queue::Ready),
            }
        }

        // A compaction wakes the watches too, because their history may be gone.
        let oldest = self.counters.oldest();
        has_advanced |= core::mem::replace(&mut self.work.oldest_seen, oldest) != oldest;
        self.work.watches_are_due |= has_advanced;
    }

    /// Wakes watches for newly confirmed changes, subject to the rate limit.
    pub(super) fn wake_watches(&mut self, now: Instant) {
        if now >= self.work.watch_after && core::mem::take(&mut self.work.watches_are_due) {
            self.work.watch_after = now + PAUSE_PER_WATCH.times(self.calls.state.watches as u64);
            self.wake_matching_watches();
        }
        self.wake_next_waiters(now);
    }

    /// Builds a Bloom filter of the new changes, and wakes the watches that match or owe a progress
    /// notification. This relies on every caught-up watch having reached `dispatched`.
    fn wake_matching_watches(&mut self) {
        let confirmed = self.work.confirmed;
        let oldest = self.counters.oldest();
        let above = core::mem::replace(&mut self.work.dispatched, confirmed);
        debug_assert!(
            above <= confirmed,
            "watches never pass the confirmed revision (S5)"
        );

        let mut data = Data::new(&mut self.disk, self.counters, self.work.times);
        // A single watch is simply woken. Without a filter, every watch counts as matching.
        let filter = if self.calls.state.watches > 1 {
            ChangeFilter::of(&mut data, above, confirmed)
        } else {
            None
        };
        self.wake_waiters(filter.as_ref());

        let Some(filter) = filter else {
            return self.calls.move_all(Queue::CaughtUp, Queue::Ready);
        };
        let mut next = self.calls.state.first(Queue::CaughtUp);
        while let Some(call) = next {
            next = self.calls.next_call(call);
            let slot = self.calls.slot(call);
            if filter.may_have(slot.filter_bit) || slot.response.skip_to(confirmed, oldest) {
                self.calls.move_to(call, Queue::Ready);
            }
        }
    }

    /// The connection that gets the next frame. Parks calls that are paused, or whose connection is full.
    pub(in crate::store) fn choose_seat(&mut self, can_send: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        loop {
            let call = self.calls.state.first(Queue::Ready)?;
            let slot = self.calls.slot(call);
            let seat = Seat(slot.client_no);
            let queue = if slot.is_paused && !slot.awaits_resend {
                Queue::Paused
            } else if can_send(seat) {
                return Some(seat);
            } else {
                Queue::Blocked
            };
            self.calls.move_to(call, queue);
        }
    }

    /// Writes the next frame of the first call that is ready.
    pub(in crate::store) fn next_frame(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        let call = self.calls.state.first(Queue::Ready)?;
        let slot = self.calls.slot(call);
        let lane = slot.call_id.lane;
        let ticket = slot.call_id.ticket;

        if slot.awaits_resend {
            self.calls.move_to(call, Queue::Receiving);
            return Some(ServerFrame::Resend.encode(lane, frame));
        }

        let slot = &self.calls.slots[call as usize];
        let is_locked_out = self.counters.is_guarded && !slot.has_greeted;
        if let Some(failure) = is_locked_out.then_some(Failure::NoStore).or(slot.failure) {
            self.end_call(call);
            return Some(ServerFrame::Failed { ticket, failure }.encode(lane, frame));
        }

        // The pieces are encoded first, behind the space for the header, which is filled in last.
        let mut out = Output::new(&mut frame[PIECES_FROM..]);
        let read = self.fill_frame(call, &mut out);
        let length = out.length;

        let slot = self.calls.slot(call);
        // Only the last frame of a response has no mark, so that one is sent even if it is empty.
        let mark = (!matches!(read, Ok(Progress::Ended))).then(|| slot.response.mark());
        slot.failure = match read {
            Err(StepError::Stall(Stall::Corrupt(page_no))) => {
                Some(Failure::Damaged(self.disk.context.page_block(page_no)))
            }
            Err(StepError::Failure(failure)) => Some(failure),
            _ => None,
        };

        match read {
            Ok(Progress::Ended) => self.end_call(call),
            Ok(Progress::CaughtUp) => self.calls.move_to(call, Queue::CaughtUp),
            Err(StepError::Stall(Stall::Wait)) => self.calls.move_to(call, Queue::Stalled),
            _ => self.calls.move_to(call, Queue::Ready),
        }
        // A page read may need a checkpoint to free cache frames, and only a poll starts one.
        self.work.is_busy |= read.is_err() && self.disk.is_checkpoint_due(0, false);

        if length == 0 && mark.is_some() {
            return None;
        }
        let header = ServerFrame::Pieces {
            ticket,
            mark,
            pieces: &[],
        };
        Some(header.encode(lane, frame) + length)
    }

    fn end_call(&mut self, call: u32) {
        self.calls.close(call);
        self.calls.assign_free_slots();
        self.calls.assign_free_buffers();
    }

    /// Fills one frame with the next pieces of a call's response.
    fn fill_frame(&mut self, call: u32, out: &mut Output<'_>) -> Result<Progress, StepError> {
        let slot = &mut self.calls.slots[call as usize];
        if self.disk.context.layout.is_large() && self.calls.clients[slot.client_no as usize].takes_long_keys
        {
            slot.response.allow_long_keys();
        }
        slot.response
            .set_bare_items(self.calls.clients[slot.client_no as usize].takes_bare_items);

        let (bytes, list, response) = slot.split_with_list(self.calls.long);
        let request = Parsed::read(bytes).ok_or(Failure::Malformed)?;
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times)
            .with_key_buffer(self.calls.key_buffers.of_call(call))
            .with_list_buffer(list);
        // An import may have begun since the watch did. No client needs its events, so there is no exception.
        if let Parsed::Watch(_) = request {
            data.require_finished_import()?;
        }

        // A watch stops at `confirmed`. The tree may hold later revisions, which a failover could undo.
        let read = (0..STEPS_PER_FRAME)
            .map(|_| response.step(&mut data, &request, self.work.confirmed, out))
            .find(|read| !matches!(read, Ok(Progress::More)))
            .unwrap_or(Ok(Progress::More));
        if response.is_refused() {
            return Err(Failure::Malformed.into());
        }

        // Read-ahead must not overwrite the key buffer, which the response's cursor still needs.
        response.read_ahead(
            &mut data.with_key_buffer(&mut []),
            &request,
            matches!(read, Err(StepError::Stall(Stall::Wait))),
        );
        read
    }
}
