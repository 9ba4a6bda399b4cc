//! Allocates the server's connection slots, and queues connections for sending and closing.
//!
//! The queues are intrusive lists through the slots, so they need no allocation. Unauthenticated
//! connections are capped, and the oldest is displaced first, so that they cannot lock out clients.

use crate::base::least;
use crate::bounds::{UNAUTHENTICATED_GRACE, UNAUTHENTICATED_GRACE_MAX, UNAUTHENTICATED_MAX};
use crate::format::ids::Fingerprint;
use crate::platform::net::ConnId;
use crate::platform::time::{Duration, Instant};
use crate::server::memory::{ConnSlot, Due, NONE, Queue, Role};
use crate::session::handshake::Responder;

/// First and last connection of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ListEnds {
    head: u32,
    tail: u32,
}

impl ListEnds {
    const EMPTY: Self = Self {
        head: NONE,
        tail: NONE,
    };
}

/// The queues through the connection slots, and the unauthenticated connections by age.
#[derive(Clone, Debug)]
pub(crate) struct Conns {
    free: ListEnds,
    /// Connections of admitted clients with a message to send.
    established: ListEnds,
    /// New connections with a message to send.
    ready: ListEnds,
    /// New connections that wait for their session keys, which are costly to compute.
    key_exchange: ListEnds,
    /// Among the new connections, `key_exchange` is served next.
    key_exchange_next: bool,
    /// A new connection is served next, if one is waiting.
    new_conn_next: bool,
    closing: ListEnds,
    /// Unauthenticated connections by age. This list has its own links, because its members can be
    /// in a queue too.
    unauthenticated: ListEnds,
    unauthenticated_count: u32,
    unauthenticated_max: u32,
    /// Connections had to wait or were displaced since the last call of `take_congested`.
    pub(in crate::server) congested: bool,
    /// Slots that are not free.
    open: u32,
}

/// The id of a slot's connection. The last slot is reserved for the leader's own client.
pub(crate) const fn conn_id(slot: u32, slots: usize) -> ConnId {
    if slot as usize + 1 == slots {
        ConnId::LOCAL
    } else {
        ConnId(slot)
    }
}

/// The slot of a connection id.
pub(crate) fn slot(conn: ConnId, slots: usize) -> Option<u32> {
    let last = u32::try_from(slots).ok()?.checked_sub(1)?;
    match conn {
        ConnId::LOCAL => Some(last),
        ConnId(slot) => (slot < last).then_some(slot),
    }
}

impl Conns {
    /// For a server that was never started: no slots.
    pub(crate) const NONE: Self = Self {
        free: ListEnds::EMPTY,
        established: ListEnds::EMPTY,
        ready: ListEnds::EMPTY,
        key_exchange: ListEnds::EMPTY,
        key_exchange_next: false,
        new_conn_next: false,
        closing: ListEnds::EMPTY,
        unauthenticated: ListEnds::EMPTY,
        unauthenticated_count: 0,
        unauthenticated_max: 0,
        congested: false,
        open: 0,
    };

    /// Frees all slots. Unauthenticated connections may take only as many slots as exceed the
    /// number of `clients`, so they cannot keep clients out.
    pub(crate) fn new(slots: &mut [ConnSlot], clients: usize) -> Self {
        let unauthenticated_max = slots.len().saturating_sub(clients).max(1);
        let mut conns = Self {
            unauthenticated_max: u32::try_from(unauthenticated_max).unwrap_or(u32::MAX),
            ..Self::NONE
        };

        assert!(u32::try_from(slots.len()).is_ok_and(|slots| slots < NONE));
        slots.fill_with(ConnSlot::default);
        // The last slot stays out of the free list, because only `open_local` may take it.
        for slot in 0..slots.len().saturating_sub(1) {
            conns.push(slots, slot as u32, Queue::Free);
        }
        conns
    }

    const fn ends(&mut self, queue: Queue) -> Option<&mut ListEnds> {
        match queue {
            Queue::None => None,
            Queue::Free => Some(&mut self.free),
            Queue::Established => Some(&mut self.established),
            Queue::Ready => Some(&mut self.ready),
            Queue::KeyExchange => Some(&mut self.key_exchange),
            Queue::Closing => Some(&mut self.closing),
        }
    }

    /// Appends a slot to a queue. The slot must not be in any queue.
    fn push(&mut self, slots: &mut [ConnSlot], slot: u32, queue: Queue) {
        debug_assert!(
            slots[slot as usize].queue == Queue::None,
            "a slot is in at most one queue"
        );

        let Some(ends) = self.ends(queue) else { return };
        let last = core::mem::replace(&mut ends.tail, slot);
        if last == NONE {
            ends.head = slot;
        } else {
            slots[last as usize].queue_next = slot;
        }

        let conn = &mut slots[slot as usize];
        conn.queue_previous = last;
        conn.queue_next = NONE;
        conn.queue = queue;
    }

    /// Removes a slot from its queue, if it is in one.
    fn unlink(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &mut slots[slot as usize];
        let previous = conn.queue_previous;
        let next = conn.queue_next;
        let Some(ends) = self.ends(core::mem::take(&mut conn.queue)) else {
            return;
        };

        if previous == NONE {
            ends.head = next;
        } else {
            slots[previous as usize].queue_next = next;
        }
        if next == NONE {
            ends.tail = previous;
        } else {
            slots[next as usize].queue_previous = previous;
        }
    }

    /// Allocates a slot for an unauthenticated connection. If there are too many of these, the oldest is
    /// closed. Its slot becomes free only when the platform has fetched the close request.
    pub(crate) fn open(&mut self, now: Instant, slots: &mut [ConnSlot]) -> Option<u32> {
        if self.at_unauthenticated_limit() {
            self.congested = true;
            self.close(slots, self.unauthenticated.head);
        }

        let slot = self.free.head;
        if slot == NONE {
            return None;
        }

        self.begin(now, slots, slot);
        self.add_unauthenticated(slots, slot);
        self.mark(slots, slot, |due| due.challenge = true);

        // This connection took the last free slot. Make room now, because closing a connection frees its
        // slot only later.
        if self.free.head == NONE {
            self.congested = true;
            if !self.will_free_a_slot(slots) {
                self.close_idle(slots);
            }
        }
        Some(slot)
    }

    /// Whether a new connection replaces the oldest unauthenticated one. On a full volume the limit
    /// is one lower, because the new connection needs a slot while the old one is being closed.
    fn at_unauthenticated_limit(&self) -> bool {
        // Head and tail are equal if at most one slot is free.
        let spare = u32::from(self.free.head == self.free.tail);
        self.unauthenticated_count >= self.unauthenticated_max.saturating_sub(spare).max(1)
    }

    /// Whether a remote connection is being closed. The local one has the last slot, which is reserved.
    fn will_free_a_slot(&self, slots: &[ConnSlot]) -> bool {
        // There is only one local connection. So if the queue has a remote one, one of its ends is remote.
        // `NONE` is above every slot, so an empty queue fails the test below too.
        let lower = self.closing.head.min(self.closing.tail);
        (lower as usize) < slots.len().saturating_sub(1)
    }

    /// Closes the longest idle authenticated connection that has no client record, so that such peers
    /// cannot lock out clients.
    fn close_idle(&mut self, slots: &mut [ConnSlot]) {
        let remote = slots.iter().take(slots.len() - 1).zip(0..);
        let idle = remote.filter(|(conn, _)| {
            // A peer that waits for the key exchange cannot send anything.
            matches!(conn.role, Role::Authenticated | Role::Departing) && !conn.due.reply
        });
        if let Some((_, slot)) = least(idle, |(conn, _)| conn.last_seen) {
            self.close(slots, slot);
        }
    }

    /// Returns and clears the congestion flag. If it was set, a client may have been unable to reconnect.
    pub(crate) const fn take_congested(&mut self) -> bool {
        core::mem::replace(&mut self.congested, false)
    }

    /// Whether a connection can be accepted without displacing one that is still in its grace period. It
    /// must also wait if it needs the slot of a connection that is being closed.
    pub(crate) fn can_accept(&self, now: Instant, slots: &[ConnSlot]) -> bool {
        if self.free.head == NONE && self.will_free_a_slot(slots) {
            return false;
        }
        let oldest = self.oldest_unauthenticated(slots);
        !self.at_unauthenticated_limit() || oldest.is_none_or(|(since, _)| now.since(since) >= self.grace())
    }

    /// How long a new connection is protected from displacement. More slots allow a longer time, because
    /// more connections are admitted in parallel.
    fn grace(&self) -> Duration {
        const SHARE: Duration = UNAUTHENTICATED_GRACE.divided(UNAUTHENTICATED_MAX as u16);
        const SHARES_MAX: u32 = (UNAUTHENTICATED_GRACE_MAX.0 / SHARE.0) as u32;
        let shares = self
            .unauthenticated_max
            .clamp(UNAUTHENTICATED_MAX as u32, SHARES_MAX);
        SHARE.times(u64::from(shares))
    }

    fn add_unauthenticated(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let last = core::mem::replace(&mut self.unauthenticated.tail, slot);
        if last == NONE {
            self.unauthenticated.head = slot;
        } else {
            slots[last as usize].age_younger = slot;
        }

        let conn = &mut slots[slot as usize];
        conn.age_older = last;
        conn.age_younger = NONE;
        self.unauthenticated_count += 1;
    }

    /// Opens the slot for the leader's own client. It counts as authenticated, so a connection flood
    /// cannot displace it.
    pub(crate) fn open_local(
        &mut self,
        now: Instant,
        slots: &mut [ConnSlot],
        own: Fingerprint,
    ) -> Option<u32> {
        let slot = slot(ConnId::LOCAL, slots.len())?;
        if slots[slot as usize].role != Role::Free {
            return None;
        }

        self.begin(now, slots, slot);
        let conn = &mut slots[slot as usize];
        conn.role = Role::Authenticated;
        conn.crypto = Responder::Plain(own);
        Some(slot)
    }

    /// Resets a free slot for a new connection.
    fn begin(&mut self, now: Instant, slots: &mut [ConnSlot], slot: u32) {
        self.unlink(slots, slot);
        slots[slot as usize] = ConnSlot {
            last_seen: now,
            role: Role::Unauthenticated,
            client: NONE,
            ..ConnSlot::default()
        };
        self.open += 1;
    }

    /// Removes a connection from the unauthenticated ones, when it has proved the key or closes.
    pub(crate) fn remove_unauthenticated(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &mut slots[slot as usize];
        if conn.role != Role::Unauthenticated {
            return;
        }

        conn.role = Role::Authenticated;
        let older = conn.age_older;
        let younger = conn.age_younger;
        if older == NONE {
            self.unauthenticated.head = younger;
        } else {
            slots[older as usize].age_younger = younger;
        }
        if younger == NONE {
            self.unauthenticated.tail = older;
        } else {
            slots[younger as usize].age_older = older;
        }

        self.unauthenticated_count -= 1;
    }

    /// Queues a connection for closing.
    pub(crate) fn close(&mut self, slots: &mut [ConnSlot], slot: u32) {
        if matches!(slots[slot as usize].role, Role::Free | Role::Closing) {
            return;
        }

        self.remove_unauthenticated(slots, slot);
        self.unlink(slots, slot);
        slots[slot as usize].role = Role::Closing;
        slots[slot as usize].due = Due::default();
        self.push(slots, slot, Queue::Closing);
    }

    /// Frees the slot of a closed connection.
    pub(crate) fn closed(&mut self, slots: &mut [ConnSlot], slot: u32) {
        if slots[slot as usize].role == Role::Free {
            return;
        }

        self.remove_unauthenticated(slots, slot);
        self.unlink(slots, slot);
        slots[slot as usize] = ConnSlot::default();
        self.open -= 1;
        if conn_id(slot, slots.len()) != ConnId::LOCAL {
            self.push(slots, slot, Queue::Free);
        }
    }

    /// The connection that [`next_to_close`](Self::next_to_close) will return.
    #[cfg(feature = "store")]
    pub(crate) fn peek_closing<'a>(&self, slots: &'a [ConnSlot]) -> Option<(ConnId, &'a ConnSlot)> {
        let conn = slots.get(self.closing.head as usize)?;
        Some((conn_id(self.closing.head, slots.len()), conn))
    }

    /// The next connection to close. Its id is free from now on.
    pub(crate) fn next_to_close(&mut self, slots: &mut [ConnSlot]) -> Option<ConnId> {
        let slot = self.closing.head;
        if slot == NONE {
            return None;
        }
        self.closed(slots, slot);
        Some(conn_id(slot, slots.len()))
    }

    /// Marks a message as due, and queues the connection for sending.
    pub(crate) fn mark(&mut self, slots: &mut [ConnSlot], slot: u32, change: fn(&mut Due)) {
        let conn = &mut slots[slot as usize];
        if matches!(conn.role, Role::Free | Role::Closing) {
            return;
        }

        change(&mut conn.due);
        if conn.queue == Queue::None {
            self.enqueue(slots, slot);
        }
    }

    /// Appends a connection to the send queue that suits its due messages.
    fn enqueue(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &slots[slot as usize];
        // The first arm must stay first. A client that still awaits its welcome counts as new.
        let queue = match (conn.role, conn.due) {
            (_, Due { reply: true, .. }) => Queue::KeyExchange,
            (Role::Client, Due { welcome: false, .. }) => Queue::Established,
            _ => Queue::Ready,
        };
        self.push(slots, slot, queue);
    }

    /// The next connection to send. Established and new connections alternate, and among the new ones,
    /// key exchanges alternate with other messages. Otherwise thousands of handshakes could delay a ping
    /// response until its client times out.
    pub(crate) const fn first_ready(&self) -> Option<u32> {
        let new_conn = pick_head(self.ready.head, self.key_exchange.head, self.key_exchange_next);
        match pick_head(self.established.head, new_conn, self.new_conn_next) {
            NONE => None,
            slot => Some(slot),
        }
    }

    /// Dequeues a connection after one message, and appends it again if it has `more`.
    pub(crate) fn rotate(&mut self, slots: &mut [ConnSlot], slot: u32, more: bool) {
        // The next turn goes to the kind of connection that did not have this one: see `first_ready`.
        let queue = slots[slot as usize].queue;
        self.new_conn_next = queue == Queue::Established;
        if queue != Queue::Established {
            self.key_exchange_next = queue != Queue::KeyExchange;
        }

        self.unlink(slots, slot);
        if more {
            self.enqueue(slots, slot);
        }
    }

    /// The opening time and the slot of the oldest unauthenticated connection.
    pub(crate) fn oldest_unauthenticated(&self, slots: &[ConnSlot]) -> Option<(Instant, u32)> {
        // No slot has the index `NONE`.
        let slot = self.unauthenticated.head;
        Some((slots.get(slot as usize)?.last_seen, slot))
    }

    /// Connections that the platform may still know.
    pub(crate) const fn open_count(&self) -> u32 {
        self.open
    }
}

/// Chooses the head of the preferred queue, or of the other one if that is empty.
const fn pick_head(one: u32, other: u32, prefer_other: bool) -> u32 {
    if one == NONE || (prefer_other && other != NONE) {
        other
    } else {
        one
    }
}

#[cfg(test)]
mod tests;
