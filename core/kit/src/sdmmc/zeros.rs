//! Remembers which sectors the leader has itself zeroed, so that it need not write them again.
//!
//! Only a write adds to this knowledge. A read could be wrong, and then an acknowledged block would be corrupt.

use ostrakon_core::{Duration, Instant};

use super::BLOCK_SECTORS;

/// How many blocks are remembered. The two copies of the log have as many on a volume of 32 MiB.
const BLOCKS_MAX: usize = 128;

/// After this time each block is written in full again, so that no zero sector ages unnoticed.
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// One in this many heartbeats is written in full. No read shows this board a corrupt tail there, but a peer that
/// reads all sectors would stop reporting. The number is odd, because heartbeats alternate between two blocks.
const HEARTBEAT_PERIOD: u8 = 63;

const WHOLE: u8 = BLOCK_SECTORS as u8;

pub(super) struct KnownZeros {
    /// `None` unless this board leads.
    since: Option<Instant>,
    heartbeats: u8,
    /// The first sector of each remembered block. A block has one possible place, and displaces the earlier one.
    firsts: [u32; BLOCKS_MAX],
    /// The sectors of that block that precede its zeros.
    used: [u8; BLOCKS_MAX],
}

const fn place_of(first: u32) -> usize {
    first as usize / BLOCK_SECTORS % BLOCKS_MAX
}

impl KnownZeros {
    pub(super) const NONE: Self = Self {
        since: None,
        heartbeats: 0,
        firsts: [0; _],
        used: [WHOLE; _],
    };

    pub(super) fn note_leadership(&mut self, now: Option<Instant>) {
        let continues = match (self.since, now) {
            (Some(since), Some(now)) => now.since(since) < AGE_MAX,
            (since, now) => since == now,
        };
        if !continues {
            self.forget_all();
            self.since = now;
        }
    }

    pub(super) const fn forget_all(&mut self) {
        self.used = [WHOLE; _];
    }

    /// Forgets each block that overlaps these sectors.
    pub(super) fn forget(&mut self, first: u32, count: usize) {
        let end = u64::from(first) + count as u64;
        for (&known, used) in self.firsts.iter().zip(&mut self.used) {
            if u64::from(known) < end && first.saturating_sub(known) < u32::from(WHOLE) {
                *used = WHOLE;
            }
        }
    }

    /// Returns whether this heartbeat must be written in full.
    pub(super) const fn count_heartbeat(&mut self) -> bool {
        self.heartbeats = (self.heartbeats + 1) % HEARTBEAT_PERIOD;
        self.heartbeats == 0
    }

    /// How many leading sectors of this block may hold anything else than zeros.
    pub(super) const fn used_sectors(&self, first: u32) -> usize {
        let place = place_of(first);
        if self.firsts[place] == first {
            self.used[place] as usize
        } else {
            BLOCK_SECTORS
        }
    }

    /// Records a completed write of a block that has only zeros after `used` sectors.
    pub(super) const fn note_write(&mut self, first: u32, used: usize) {
        if self.since.is_some() && used < BLOCK_SECTORS {
            let place = place_of(first);
            self.firsts[place] = first;
            self.used[place] = used as u8;
        }
    }
}
