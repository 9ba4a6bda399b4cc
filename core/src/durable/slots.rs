//! The server's volatile memory for each client: its current request, and later the response. An unused
//! slot may remember a departed client until the image can be changed.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

pub(super) const HEAD_BYTES: usize = 24;

/// Not an enum, because a slot is a view of memory that may hold any bytes.
#[derive(Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(transparent)]
pub(super) struct SlotState(u8);

impl SlotState {
    pub(super) const IDLE: Self = Self(0);
    /// The request waits for the next batch.
    pub(super) const QUEUED: Self = Self(1);
    /// The response waits for the running commit.
    pub(super) const COMMITTING: Self = Self(2);
    /// The response may be sent.
    pub(super) const READY: Self = Self(3);
    /// `client` has unmounted. It need not have had this slot.
    pub(super) const LEFT: Self = Self(4);
    /// `client` was absent for its whole recovery time, or was fenced as a leader.
    pub(super) const EVICTED: Self = Self(5);
    /// The registration waits until the entry of a confirmed client is removed.
    pub(super) const WAITING: Self = Self(6);

    pub(super) fn is_departure(self) -> bool {
        self == Self::LEFT || self == Self::EVICTED
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Slot {
    pub(super) state: SlotState,
    pub(super) flags: u8,
    length: U16,
    /// While queued: why the request must be refused, or 0.
    pub(super) result: U32,
    pub(super) client: U64,
    pub(super) sequence: U64,
    memory: [u8],
}

impl Slot {
    /// An earlier request of the client has succeeded.
    pub(super) const HAS_SESSION: u8 = 1;
    /// The request is an entry for the table of fenced clients.
    pub(super) const FOR_TABLE: u8 = 2;
    /// The registration was [`SlotState::WAITING`] before.
    pub(super) const HAS_WAITED: u8 = 4;

    pub(super) fn message(&self) -> &[u8] {
        &self.memory[..self.length.get().into()]
    }

    pub(super) fn set(&mut self, state: SlotState, result: u32, message: &[u8]) {
        self.state = state;
        self.result = result.into();
        self.length = (message.len() as u16).into();
        self.memory[..message.len()].copy_from_slice(message);
    }
}

/// The slots, by their clients' indices in the client table.
pub(super) struct Slots<'a> {
    pub(super) memory: &'a mut [u8],
    pub(super) slot_bytes: usize,
    /// Only this many are initialized, so that a large and mostly empty table costs no time.
    pub(super) used: &'a mut usize,
}

impl Slots<'_> {
    pub(super) fn get(&mut self, index: usize) -> Option<&mut Slot> {
        let end = index.checked_add(1)?.checked_mul(self.slot_bytes)?;
        if index >= *self.used {
            self.memory.get_mut(*self.used * self.slot_bytes..end)?.fill(0);
            *self.used = index + 1;
        }
        Slot::mut_from_bytes(&mut self.memory[end - self.slot_bytes..end]).ok()
    }

    /// Returns the slot for a new request, and moves a departure out of it.
    pub(super) fn claim(&mut self, index: usize) -> Option<&mut Slot> {
        let slot = self.get(index)?;
        let state = core::mem::replace(&mut slot.state, SlotState::QUEUED);
        if state.is_departure() {
            let client = slot.client.get();
            self.remember_departure(state, client);
        }
        self.get(index)
    }

    /// Does nothing if all slots are in use. The client is then reclaimed like one of an earlier leader.
    pub(super) fn remember_departure(&mut self, state: SlotState, client: u64) {
        let idle = self.in_state(SlotState::IDLE).next().map(|(index, _)| index);
        if let Some(slot) = self.get(idle.unwrap_or(*self.used)) {
            slot.state = state;
            slot.client = client.into();
        }
    }

    /// The slots in this state, with their indices.
    pub(super) fn in_state(&mut self, state: SlotState) -> impl Iterator<Item = (usize, &mut Slot)> {
        let slots = self
            .memory
            .chunks_exact_mut(self.slot_bytes)
            .take(*self.used)
            .enumerate();
        slots
            .filter(move |(_, bytes)| bytes[0] == state.0)
            .filter_map(|(index, bytes)| Some((index, Slot::mut_from_bytes(bytes).ok()?)))
    }
}
