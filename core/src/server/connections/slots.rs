//! Assigns connections to slots, and queues them for sending and closing.

use crate::bounds::{UNAUTHENTICATED_GRACE, UNAUTHENTICATED_GRACE_MAX, UNAUTHENTICATED_MAX};
use crate::format::ids::Fingerprint;
use crate::least;
use crate::platform::net::ConnId;
use crate::platform::time::{Duration, Instant};
use crate::server::memory::{ConnSlot, Due, NONE, Queue, Role};
use crate::session::handshake::Responder;

/// First and last connection of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ends {
    head: u32,
    tail: u32,
}

impl Ends {
    const EMPTY: Self = Self {
        head: NONE,
        tail: NONE,
    };
}

/// The queues through the connection slots, and the unauthenticated connections by age.
#[derive(Clone, Debug)]
pub(crate) struct Conns {
    free: Ends,
    /// Welcomed connections with a message to send.
    inside: Ends,
    /// New connections with a message to send.
    ready: Ends,
    /// New connections that wait for their session keys, which are costly to compute.
    keyless: Ends,
    /// Among the new connections, `keyless` has the next turn.
    keyless_next: bool,
    /// A new connection has the next turn, if one waits.
    door_next: bool,
    closing: Ends,
    /// Unauthenticated connections by age. This list has its own links, because its members can be
    /// in a queue too.
    unauthenticated: Ends,
    unauthenticated_count: u32,
    unauthenticated_max: u32,
    /// Connections had to wait or were pushed out since the last call of `was_crowded`.
    pub(in crate::server) crowded: bool,
    /// Slots that are not free.
    open: u32,
}

/// The id of a slot's connection. The last slot is kept for the server's own mount.
pub(crate) const fn name(slot: u32, slots: usize) -> ConnId {
    if slot as usize + 1 == slots {
        ConnId::LOCAL
    } else {
        ConnId(slot)
    }
}

/// The slot of a connection id.
pub(crate) fn slot(name: ConnId, slots: usize) -> Option<u32> {
    let last = u32::try_from(slots).ok()?.checked_sub(1)?;
    match name {
        ConnId::LOCAL => Some(last),
        ConnId(slot) => (slot < last).then_some(slot),
    }
}

impl Conns {
    /// For a server that was never started: no slots.
    pub(crate) const NONE: Self = Self {
        free: Ends::EMPTY,
        inside: Ends::EMPTY,
        ready: Ends::EMPTY,
        keyless: Ends::EMPTY,
        keyless_next: false,
        door_next: false,
        closing: Ends::EMPTY,
        unauthenticated: Ends::EMPTY,
        unauthenticated_count: 0,
        unauthenticated_max: 0,
        crowded: false,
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
        for slot in 0..slots.len().saturating_sub(1) {
            conns.push(slots, slot as u32, Queue::Free);
        }
        conns
    }

    const fn ends(&mut self, queue: Queue) -> Option<&mut Ends> {
        match queue {
            Queue::None => None,
            Queue::Free => Some(&mut self.free),
            Queue::Inside => Some(&mut self.inside),
            Queue::Ready => Some(&mut self.ready),
            Queue::Keyless => Some(&mut self.keyless),
            Queue::Closing => Some(&mut self.closing),
        }
    }

    /// Appends a slot to a queue. The slot must not be in any queue.
    fn push(&mut self, slots: &mut [ConnSlot], slot: u32, queue: Queue) {
        let Some(ends) = self.ends(queue) else { return };
        let last = core::mem::replace(&mut ends.tail, slot);
        if last == NONE {
            ends.head = slot;
        } else {
            slots[last as usize].queue_next = slot;
        }
        let conn = &mut slots[slot as usize];
        (conn.queue_previous, conn.queue_next, conn.queue) = (last, NONE, queue);
    }

    /// Removes a slot from its queue, if it is in one.
    fn unlink(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &mut slots[slot as usize];
        let (previous, next) = (conn.queue_previous, conn.queue_next);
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

    /// Takes a free slot for an unauthenticated connection. If there are too many of these, the
    /// oldest is closed. Its slot is free only when the platform has taken that request.
    pub(crate) fn open(&mut self, now: Instant, slots: &mut [ConnSlot]) -> Option<u32> {
        if self.has_most_unauthenticated() {
            self.crowded = true;
            self.close(slots, self.unauthenticated.head);
        }
        let slot = self.free.head;
        if slot == NONE {
            return None;
        }
        self.begin(now, slots, slot);
        self.add_unauthenticated(slots, slot);
        self.mark(slots, slot, |due| due.challenge = true);
        self.crowded |= self.free.head == NONE;
        if self.free.head == NONE && !self.will_free_a_slot(slots) {
            self.close_idle(slots);
        }
        Some(slot)
    }

    /// Whether a new connection replaces the oldest unauthenticated one. On a full volume the limit
    /// is one lower, because the new connection needs a slot while the old one is being closed.
    fn has_most_unauthenticated(&self) -> bool {
        let spare = u32::from(self.free.head == self.free.tail);
        self.unauthenticated_count >= self.unauthenticated_max.saturating_sub(spare).max(1)
    }

    /// Whether a connection other than that of the own mount is being closed.
    fn will_free_a_slot(&self, slots: &[ConnSlot]) -> bool {
        let lower = self.closing.head.min(self.closing.tail);
        lower != NONE && name(lower, slots.len()) != ConnId::LOCAL
    }

    /// Closes the authenticated connection without a client that has been silent longest. So a peer
    /// that has the key but no record cannot keep clients out.
    fn close_idle(&mut self, slots: &mut [ConnSlot]) {
        let remote = slots.iter().take(slots.len() - 1).zip(0..);
        let idle = remote.filter(|(conn, _)| {
            // A peer that waits for its keys cannot say anything.
            matches!(conn.role, Role::Authenticated | Role::Departing) && !conn.due.reply
        });
        if let Some((_, slot)) = least(idle, |(conn, _)| conn.heard) {
            self.close(slots, slot);
        }
    }

    /// Whether connections were pushed out since the last call. A client that is away may have been
    /// among them, again and again.
    pub(crate) const fn was_crowded(&mut self) -> bool {
        core::mem::replace(&mut self.crowded, false)
    }

    /// Whether another connection may come in without pushing out one that had no time to greet
    /// yet. It also waits if it needs the slot of a connection that is being closed.
    pub(crate) fn has_room(&self, now: Instant, slots: &[ConnSlot]) -> bool {
        if self.free.head == NONE && self.will_free_a_slot(slots) {
            return false;
        }
        let oldest = self.oldest_unauthenticated(slots);
        !self.has_most_unauthenticated() || oldest.is_none_or(|(since, _)| now.since(since) >= self.grace())
    }

    /// How long a new connection is left alone while others wait. The time is longer where there is
    /// room for many, because more of them are admitted anyway.
    fn grace(&self) -> Duration {
        let share = UNAUTHENTICATED_GRACE.divided(UNAUTHENTICATED_MAX as u16);
        let grace = share
            .times(u64::from(self.unauthenticated_max))
            .min(UNAUTHENTICATED_GRACE_MAX);
        grace.max(UNAUTHENTICATED_GRACE)
    }

    fn add_unauthenticated(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let last = core::mem::replace(&mut self.unauthenticated.tail, slot);
        if last == NONE {
            self.unauthenticated.head = slot;
        } else {
            slots[last as usize].age_younger = slot;
        }
        let conn = &mut slots[slot as usize];
        (conn.age_older, conn.age_younger) = (last, NONE);
        self.unauthenticated_count += 1;
    }

    /// Takes the slot of the server's own mount. The connection counts as authenticated, so that a
    /// flood cannot push it out.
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
        (conn.role, conn.line) = (Role::Authenticated, Responder::Plain(own));
        Some(slot)
    }

    fn begin(&mut self, now: Instant, slots: &mut [ConnSlot], slot: u32) {
        self.unlink(slots, slot);
        slots[slot as usize] = ConnSlot {
            heard: now,
            role: Role::Unauthenticated,
            client: NONE,
            ..ConnSlot::default()
        };
        self.open += 1;
    }

    /// Removes a connection from the unauthenticated ones, when it has proved the key or closes.
    pub(crate) fn introduced(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &mut slots[slot as usize];
        if conn.role != Role::Unauthenticated {
            return;
        }
        conn.role = Role::Authenticated;
        let (older, younger) = (conn.age_older, conn.age_younger);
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
        self.introduced(slots, slot);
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
        self.introduced(slots, slot);
        self.unlink(slots, slot);
        slots[slot as usize] = ConnSlot::default();
        self.open -= 1;
        if name(slot, slots.len()) != ConnId::LOCAL {
            self.push(slots, slot, Queue::Free);
        }
    }

    /// The next connection to close. Its id is free from now on.
    pub(crate) fn next_to_close(&mut self, slots: &mut [ConnSlot]) -> Option<ConnId> {
        let slot = self.closing.head;
        if slot == NONE {
            return None;
        }
        self.closed(slots, slot);
        Some(name(slot, slots.len()))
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

    fn enqueue(&mut self, slots: &mut [ConnSlot], slot: u32) {
        let conn = &slots[slot as usize];
        let queue = match (conn.role, conn.due) {
            (_, Due { reply: true, .. }) => Queue::Keyless,
            (Role::Client, Due { welcome: false, .. }) => Queue::Inside,
            _ => Queue::Ready,
        };
        self.push(slots, slot, queue);
    }

    /// The connection whose turn it is to send. Welcomed connections and new ones take turns. Among
    /// the new ones, those with keys and those without take turns too. Otherwise thousands of
    /// handshakes could delay the answer to a ping until its client gives up.
    pub(crate) const fn first_ready(&self) -> Option<u32> {
        let door = in_turn(self.ready.head, self.keyless.head, self.keyless_next);
        match in_turn(self.inside.head, door, self.door_next) {
            NONE => None,
            slot => Some(slot),
        }
    }

    /// The connection sent one message. The others have their turn before it sends another one.
    pub(crate) fn had_its_turn(&mut self, slots: &mut [ConnSlot], slot: u32, more: bool) {
        let queue = slots[slot as usize].queue;
        self.door_next = queue == Queue::Inside;
        if queue != Queue::Inside {
            self.keyless_next = queue != Queue::Keyless;
        }
        self.unlink(slots, slot);
        if more {
            self.enqueue(slots, slot);
        }
    }

    /// The opening time and the slot of the oldest unauthenticated connection.
    pub(crate) fn oldest_unauthenticated(&self, slots: &[ConnSlot]) -> Option<(Instant, u32)> {
        match self.unauthenticated.head {
            NONE => None,
            slot => Some((slots[slot as usize].heard, slot)),
        }
    }

    /// Connections that the platform may still know.
    pub(crate) const fn open_count(&self) -> u32 {
        self.open
    }
}

/// Chooses the head of the queue that has the turn. If that queue is empty, chooses the other head.
const fn in_turn(one: u32, other: u32, others_turn: bool) -> u32 {
    if one == NONE || (others_turn && other != NONE) {
        other
    } else {
        one
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots<const N: usize>() -> [ConnSlot; N] {
        core::array::from_fn(|_| ConnSlot::default())
    }

    fn authenticate(conns: &mut Conns, slots: &mut [ConnSlot], count: u32) {
        for _ in 0..count {
            let slot = conns.open(Instant(0), slots).unwrap();
            conns.introduced(slots, slot);
        }
    }

    #[test]
    fn names_and_slots_belong_together() {
        assert_eq!(slot(ConnId::LOCAL, 0), None);
        assert_eq!(slot(ConnId::LOCAL, 3), Some(2));
        assert_eq!(slot(ConnId(1), 3), Some(1));
        assert_eq!(slot(ConnId(2), 3), None, "the last slot has another name");
        assert_eq!(slot(ConnId::CLIENT, 3), None);
        assert_eq!(name(2, 3), ConnId::LOCAL);
        assert_eq!(name(1, 3), ConnId(1));
    }

    #[test]
    fn the_oldest_unauthenticated_makes_room() {
        let mut slots = slots::<{ UNAUTHENTICATED_MAX + 4 }>();
        let mut conns = Conns::new(&mut slots, 4);
        let mut first = None;
        for second in 0..UNAUTHENTICATED_MAX as u64 + 1 {
            let slot = conns.open(Instant(second), &mut slots).unwrap();
            first = first.or(Some(slot));
        }
        assert_eq!(conns.oldest_unauthenticated(&slots), Some((Instant(1), 1)));
        assert_eq!(conns.next_to_close(&mut slots), first.map(ConnId));
        assert_eq!(conns.next_to_close(&mut slots), None);
        assert_eq!(conns.open_count(), UNAUTHENTICATED_MAX as u32);
    }

    #[test]
    fn memory_for_fewer_strangers_than_usual_lets_clients_in_all_the_same() {
        const CLIENTS: usize = 8;
        const STRANGERS: u64 = 4;
        let mut slots = slots::<{ CLIENTS + STRANGERS as usize }>();
        let mut conns = Conns::new(&mut slots, CLIENTS);
        conns
            .open_local(Instant(0), &mut slots, Fingerprint::default())
            .unwrap();
        // Each client arrives in a flood of unauthenticated connections.
        for client in 1..CLIENTS as u64 {
            for _ in 0..STRANGERS {
                let _ = conns.open(Instant(client), &mut slots);
                while conns.next_to_close(&mut slots).is_some() {}
            }
            let later = Instant(client) + UNAUTHENTICATED_GRACE;
            assert!(conns.has_room(later, &slots));
            let slot = conns.open(later, &mut slots).unwrap();
            while conns.next_to_close(&mut slots).is_some() {}
            conns.introduced(&mut slots, slot);
            slots[slot as usize].role = Role::Client;
        }
        for second in 10..100 {
            let _ = conns.open(Instant(second), &mut slots);
            while conns.next_to_close(&mut slots).is_some() {}
        }
        let strangers = slots.iter().filter(|slot| slot.role == Role::Unauthenticated);
        assert_eq!(
            strangers.count() as u64,
            STRANGERS - 1,
            "the oldest made room each time"
        );
        let clients = slots.iter().filter(|slot| slot.role == Role::Client);
        assert_eq!(clients.count(), CLIENTS - 1, "no client did");
    }

    #[test]
    fn memory_for_more_strangers_holds_more_and_a_young_one_is_not_pushed_out() {
        const CLIENTS: usize = 4;
        const MAX: usize = 3 * UNAUTHENTICATED_MAX;
        let mut slots = slots::<{ CLIENTS + MAX }>();
        let mut conns = Conns::new(&mut slots, CLIENTS);
        for second in 0..MAX as u64 {
            assert!(conns.has_room(Instant(second), &slots));
            conns.open(Instant(second), &mut slots).unwrap();
        }
        assert_eq!(conns.next_to_close(&mut slots), None);
        let grown_old = Instant(0) + UNAUTHENTICATED_GRACE.times(3);
        assert!(!conns.has_room(Instant(grown_old.0 - 1), &slots));
        assert!(conns.has_room(grown_old, &slots), "it had its time");
        // A connection in the middle authenticates. Its neighbours stay linked.
        conns.introduced(&mut slots, 1);
        assert!(conns.has_room(Instant(MAX as u64), &slots));
        conns.closed(&mut slots, 0);
        assert_eq!(conns.oldest_unauthenticated(&slots), Some((Instant(2), 2)));
        let next = |&slot: &u32| Some(slots[slot as usize].age_younger).filter(|&younger| younger != NONE);
        assert_eq!(core::iter::successors(Some(2), next).count(), MAX - 2);
    }

    #[test]
    fn however_many_strangers_there_is_room_for_none_keeps_the_door_shut_for_longer_than_the_bound() {
        const MAX: usize = 16 * UNAUTHENTICATED_MAX;
        let mut slots = slots::<{ 4 + MAX }>();
        let mut conns = Conns::new(&mut slots, 4);
        (0..MAX).for_each(|_| assert!(conns.open(Instant(0), &mut slots).is_some()));
        let bound = Instant(0) + UNAUTHENTICATED_GRACE_MAX;
        assert!(!conns.has_room(Instant(bound.0 - 1), &slots));
        assert!(conns.has_room(bound, &slots));
    }

    #[test]
    fn many_accepts_in_one_turn_close_only_old_strangers() {
        // With three clients and the own mount, the volume is full.
        for clients in 1..=3 {
            let mut slots = slots::<{ 4 + UNAUTHENTICATED_MAX }>();
            let mut conns = Conns::new(&mut slots, 4);
            authenticate(&mut conns, &mut slots, clients);
            for turn in 0..4 {
                let now = Instant(0) + UNAUTHENTICATED_GRACE.times(turn);
                assert!(conns.has_room(now, &slots));
                while conns.has_room(now, &slots) {
                    conns.open(now, &mut slots).expect("there was room");
                }
                while let Some(ConnId(closed)) = conns.next_to_close(&mut slots) {
                    assert!(
                        turn > 0 && closed >= clients,
                        "{clients} clients: closed {closed}"
                    );
                }
            }
        }
    }

    #[test]
    fn closing_the_own_mount_makes_no_room_for_others() {
        let mut slots = slots::<8>();
        let mut conns = Conns::new(&mut slots, 4);
        let own = conns.open_local(Instant(0), &mut slots, Fingerprint::default());
        conns.close(&mut slots, own.unwrap());
        authenticate(&mut conns, &mut slots, 7);
        while conns.next_to_close(&mut slots).is_some() {}
        assert!(conns.open(Instant(0), &mut slots).is_some());
    }

    #[test]
    fn turns_go_round() {
        let mut slots = slots::<8>();
        let mut conns = Conns::new(&mut slots, 3);
        for _ in 0..3 {
            let slot = conns.open(Instant(0), &mut slots).unwrap();
            conns.mark(&mut slots, slot, |due| due.ping = true);
            conns.mark(&mut slots, slot, |due| due.pong = true);
        }
        conns.had_its_turn(&mut slots, 0, true);
        assert_eq!(conns.first_ready(), Some(1));
        conns.close(&mut slots, 1);
        assert_eq!(conns.first_ready(), Some(2));
        conns.had_its_turn(&mut slots, 2, false);
        assert_eq!(conns.first_ready(), Some(0));
        conns.closed(&mut slots, 0);
        assert_eq!(conns.first_ready(), None);
        assert_eq!(conns.next_to_close(&mut slots), Some(ConnId(1)));
        assert_eq!(conns.open_count(), 1);
    }

    #[test]
    fn a_crowd_that_waits_for_keys_holds_up_nobody_who_has_them() {
        let mut slots = slots::<10>();
        let mut conns = Conns::new(&mut slots, 3);
        for slot in 0..7 {
            assert_eq!(conns.open(Instant(0), &mut slots), Some(slot));
            conns.had_its_turn(&mut slots, slot, false);
            slots[slot as usize].due = Due::default();
        }
        (0..5).for_each(|slot| conns.mark(&mut slots, slot, |due| due.reply = true));
        (5..7).for_each(|slot| conns.mark(&mut slots, slot, |due| due.pong = true));
        let mut turns = heapless::Vec::<u32, 8>::new();
        while let Some(slot) = conns.first_ready() {
            turns.push(slot).unwrap();
            conns.had_its_turn(&mut slots, slot, false);
        }
        // In the order of arrival on either side.
        assert_eq!(turns, [0, 5, 1, 6, 2, 3, 4]);
    }

    #[test]
    fn a_crowd_at_the_door_holds_up_nobody_inside_and_those_inside_do_not_close_the_door() {
        let mut slots = slots::<12>();
        let mut conns = Conns::new(&mut slots, 4);
        for slot in 0..9 {
            assert_eq!(conns.open(Instant(0), &mut slots), Some(slot));
            if slot < 3 {
                // This client is not welcomed yet.
                conns.had_its_turn(&mut slots, slot, false);
                conns.introduced(&mut slots, slot);
                (slots[slot as usize].role, slots[slot as usize].due) = (Role::Client, Due::default());
            }
        }
        conns.mark(&mut slots, 0, |due| due.welcome = true);
        conns.mark(&mut slots, 1, |due| due.pong = true);
        conns.mark(&mut slots, 2, |due| due.answers = true);
        let mut turns = heapless::Vec::<u32, 12>::new();
        while let Some(slot) = conns.first_ready() {
            turns.push(slot).unwrap();
            // The client that got an answer asks again.
            conns.had_its_turn(&mut slots, slot, slot == 2 && turns.len() < 8);
        }
        assert_eq!(turns, [1, 3, 2, 4, 2, 5, 2, 6, 2, 7, 8, 0]);
    }

    #[test]
    fn a_full_house_takes_nobody_and_keeps_the_place_of_the_own_mount() {
        let mut slots = slots::<3>();
        let mut conns = Conns::new(&mut slots, 3);
        authenticate(&mut conns, &mut slots, 2);
        assert_eq!(conns.open(Instant(0), &mut slots), None);
        assert_eq!(
            conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
            Some(2)
        );
        assert_eq!(
            conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
            None
        );
        conns.closed(&mut slots, 2);
        assert_eq!(conns.open(Instant(0), &mut slots), None, "it is nobody else's");
        assert_eq!(
            conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
            Some(2)
        );
    }
}
