//! The server's volatile memory for each client: its current request, and later the response.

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
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Slot {
    pub(super) state: SlotState,
    pub(super) has_session: u8,
    length: U16,
    /// While queued: why the request must be refused, or 0.
    pub(super) result: U32,
    pub(super) client: U64,
    pub(super) sequence: U64,
    memory: [u8],
}

impl Slot {
    pub(super) fn message(&self) -> &[u8] {
        &self.memory[..self.length.get().into()]
    }

    pub(super) fn set(&mut self, state: SlotState, result: u32, message: &[u8]) {
        (self.state, self.result, self.length) = (state, result.into(), (message.len() as u16).into());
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
