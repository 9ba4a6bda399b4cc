//! Parks the calls that wait for a key's deletion, and wakes them one at a time.
//!
//! If all waiters of a lock were woken together, each handover would cost time in proportion to their
//! number. A woken call is decided again like a new one, so a needless wakeup costs only time.

use super::Engine;
use super::calls::Queue;
use crate::platform::time::{Duration, Instant};
use crate::store::data::{ChangeFilter, Data};
use crate::store::limits::{NONE, SERVES_LARGE};
use crate::store::protocol::parsed::Parsed;

/// How long a woken client has to create the key, before the next one is woken. It may have died or given up.
const TURN_TIME: Duration = Duration::from_millis(25);

impl Engine<'_> {
    /// Parks a call whose key exists.
    pub(super) fn park_waiter(&mut self, call: u32) {
        let slot = self.calls.slot(call);
        if slot.client_no == NONE {
            return self.calls.close(call);
        }

        // Without an outcome, it pins no history.
        slot.response.reset(None);
        self.calls.move_to(call, Queue::AwaitsDeletion);
    }

    /// Wakes the next waiters, once the turn of the previous ones has ended.
    pub(super) fn wake_next_waiters(&mut self, now: Instant) {
        if self.work.next_turn_at.get().is_some_and(|&at| now >= at) {
            self.work.next_turn_at.set(None);
            self.wake_waiters(None);
        }
    }

    /// Wakes the first waiter of each missing key. With `changes`, only keys that may have changed count.
    pub(super) fn wake_waiters(&mut self, changes: Option<&ChangeFilter>) {
        if !SERVES_LARGE {
            return;
        }

        // If two keys share a bit, the second one only waits for a turn.
        let mut woken = ChangeFilter::EMPTY;
        let mut next = self.calls.state.first(Queue::AwaitsDeletion);
        while let Some(call) = next {
            next = self.calls.next_call(call);
            let bit = self.calls.slot(call).filter_bit;
            if changes.is_some_and(|changes| !changes.may_have(bit)) {
                continue;
            }

            if woken.may_have(bit) {
                let at = self.work.next_turn_at.get().copied();
                self.work
                    .next_turn_at
                    .set(at.or(Some(self.work.times.now + TURN_TIME)));
            } else if !self.is_awaited_key_present(call) {
                woken.insert(bit);
                self.calls.move_to(call, Queue::Due);
                self.work.is_busy = true;
            }
        }
    }

    /// False if the key's page is not cached or is corrupt, because the decision handles both.
    fn is_awaited_key_present(&mut self, call: u32) -> bool {
        let request = Parsed::read(self.calls.slots[call as usize].request(self.calls.long));
        let key = request.and_then(|request| request.awaited_key());
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times);

        key.is_some_and(|key| data.has_key(key) == Ok(true))
    }
}
