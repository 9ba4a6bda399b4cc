//! The on-disk lock that lets only one of two boards format (V2, V3). `opener` does its I/O.
//!
//! Each board sets a flag in its own block, and then reads the other's. If both are set, the second slot
//! backs off. A lock block is encoded as a superblock without a key. While its board wants or holds the
//! lock, it names that board as leader, and its `seq` rises. A board whose `seq` stalls is fenced.

use super::control_reads::LOCK_READINGS;
use super::survey::is_blank;
use crate::format::ids::{BootId, HostId};
use crate::format::{LogEntry, VolumeFormat};
use crate::platform::checksum::Checksum;
use crate::{BlockNo, Duration, FenceParam, Geometry, Rid, SuperBlock, VolumeId, VolumeKey};

/// A board that wants the lock rewrites its block this often.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two reads of the other board's block.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The position of a board in its pair, usually from a strapping pin. The two must differ.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Slot {
    /// This board formats if both begin together.
    First,
    /// The other board.
    Second,
}

impl Slot {
    pub(super) const ALL: [Self; 2] = [Self::First, Self::Second];

    /// No geometry uses the blocks between the two superblocks.
    pub(super) const fn block(self) -> BlockNo {
        BlockNo(24 + self as u64)
    }

    pub(super) const fn other(self) -> Self {
        Self::ALL[1 - self as usize]
    }

    /// Whether this is a lock block.
    pub(super) fn owns(at: BlockNo) -> bool {
        (Self::First.block()..=Self::Second.block()).contains(&at)
    }
}

/// The content of a lock block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LockBlock {
    Free,
    /// The board `by` wants or holds the lock.
    Wanted {
        by: LogEntry,
        seq: u64,
    },
    /// Torn, being written, or unreadable.
    Invalid,
}

impl LockBlock {
    pub(super) fn decode(bytes: &[u8], slot: Slot, checksum: Checksum) -> Self {
        match (
            &SuperBlock::decode(bytes, slot.block(), None, checksum),
            SuperBlock::leader(bytes),
        ) {
            (Ok(state), Some(entry)) => Self::Wanted {
                by: entry.unpack(),
                seq: state.seq,
            },
            (Err(_), _) if !is_blank(bytes) => Self::Invalid,
            _ => Self::Free,
        }
    }
}

/// What a board does after it has read the other's block.
pub(super) enum LockAction {
    /// Holds the lock from now on.
    Acquire,
    /// Sets whether it wants the lock, and reads again.
    Want(bool),
    /// Reads again at once, because one read may be wrong (V5).
    Confirm,
    Wait,
    Fence(LogEntry),
}

/// One board's part in the lock.
#[derive(Clone, Debug)]
pub(super) struct Lock {
    pub(super) slot: Slot,
    pub(super) own: LogEntry,
    pub(super) is_wanted: bool,
    /// This board's block is from an earlier boot. The other board may be waiting for it to change.
    pub(super) is_stale: bool,
    /// How often this board has written its block since it started.
    pub(super) seq: u64,
    /// The checksum and magic number of the last lock block that this board wrote.
    head: [u8; 8],
    /// Consecutive reads that would have allowed this board to take the lock.
    clear_readings: u8,
    /// The other board was fenced under this rid, so a block with that rid is ignored.
    pub(super) fenced: Option<Rid>,
    /// The other board's block, as last read.
    seen: LockBlock,
    /// The sum of the pauses between equal reads. A freeze of this board adds nothing.
    unchanged_for: Duration,
}

impl Lock {
    pub(super) const fn new(slot: Slot, own: LogEntry) -> Self {
        Self {
            slot,
            own,
            is_wanted: false,
            is_stale: false,
            seq: 0,
            head: [0; _],
            clear_readings: 0,
            fenced: None,
            seen: LockBlock::Free,
            unchanged_for: Duration::ZERO,
        }
    }

    /// The other board as the victim of a fence, if only its parameter is known.
    pub(super) fn peer(&self, fence_param: FenceParam) -> LogEntry {
        LogEntry {
            host: HostId(0),
            boot: BootId([0; 16]),
            addr: ([0; 4], 0).into(),
            fence_param,
            ..self.own
        }
    }

    pub(super) fn encode(&mut self, geometry: Geometry, checksum: Checksum, block: &mut [u8]) {
        self.seq += 1;
        self.is_stale = false;

        // A board of an older release must see this lock too.
        let geometry = geometry.in_format(VolumeFormat::Original);
        let mut state = SuperBlock::of_new_volume(VolumeId([0; 16]), VolumeKey([0; 32]), 1, geometry);
        state.seq = self.seq;
        state.server = self.is_wanted.then_some(self.own.ballot);
        state.encode_led(Some(&(&self.own).into()), self.slot.block(), checksum, block);
        self.head = block.first_chunk().copied().unwrap_or_default();
    }

    /// Whether a read at `first` has wrongly returned this board's lock block.
    pub(super) fn is_echoed(&self, first: BlockNo, bytes: &[u8]) -> bool {
        self.seq > 0 && first != self.slot.block() && bytes.starts_with(&self.head)
    }

    /// Decides on the other board's block. That read must have begun after this board's last lock write
    /// completed, so that at least one of two contenders sees the other.
    pub(super) fn next_action(&mut self, other: LockBlock, write_time_max: Duration) -> LockAction {
        self.unchanged_for = if core::mem::replace(&mut self.seen, other) == other {
            self.unchanged_for + WATCH_INTERVAL
        } else {
            Duration::ZERO
        };
        // The longest time for which a live board leaves its block unchanged, with a margin. A renewal
        // waits for one request in flight, and then takes a read and a write: three requests in all.
        let has_stalled = self.unchanged_for > RENEWAL_INTERVAL.times(2) + write_time_max.times(3);
        // Count this read. The stored count is reset, unless the `Confirm` arm below keeps it.
        let clear_readings = core::mem::take(&mut self.clear_readings) + 1;

        if self.is_stale {
            return LockAction::Want(true);
        }
        // The order matters. A live contender comes first. The later arms see a block that is free,
        // invalid or a fenced board's, and this board must have set its own flag before it acquires.
        match other {
            LockBlock::Wanted { by, .. } if self.fenced != Some(by.ballot.rid) => {
                if self.slot == Slot::Second && self.is_wanted {
                    LockAction::Want(false)
                } else if has_stalled {
                    LockAction::Fence(by)
                } else {
                    LockAction::Wait
                }
            }
            _ if !self.is_wanted => LockAction::Want(true),
            // No write takes longer, so the writer of a block that stays invalid has died (R10).
            LockBlock::Invalid if !has_stalled => LockAction::Wait,
            _ if clear_readings < LOCK_READINGS => {
                self.clear_readings = clear_readings;
                LockAction::Confirm
            }
            _ => LockAction::Acquire,
        }
    }
}
