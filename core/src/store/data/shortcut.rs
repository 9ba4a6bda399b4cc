//! Speeds up MVCC reads at an old revision, for `response` and `read_ahead`.
//!
//! A key's old version is in the history row of its first change after that revision. Walking back
//! from the newest change finds that row quickly if the key seldom changes. Scanning the history
//! forward finds it quickly if the key changes often. So each backward hop that falls short pays for
//! a little forward scanning, and both leave their findings in the cache's *hints*: a lossy table that
//! maps a hash of the snapshot and a key to the stamp of the history row to read next.
//!
//! A backward hop pays for two forward reads. The table grows with the cache, up to 1/32 of a limit of
//! 1 MiB or more. A wrong or lost hint costs only time. Keys above 592 bytes get neither hints nor
//! read-ahead. A count needs no history for a key that was created before its revision and still exists.

use super::Data;
use super::rows::{Change, Stamp, StoredValue, Table};
use crate::store::limits::KEY_BYTES_MAX;
use crate::store::protocol::bytes::{Input, Output};
use crate::store::protocol::request::Keys;
use crate::store::tree::{Flow, Hint, Scanned, Stall};

/// Cached leaves that the forward scan passes per hop.
const LEAVES_PER_HOP: usize = 4;
/// Reads that it starts per hop.
const READS_PER_HOP: usize = 2;
/// The most matches that it buffers before storing them as hints.
const FINDS_MAX: usize = 32;

/// A key range as it was just before a stamp.
#[derive(Clone, Copy)]
pub(super) struct Snapshot<'a> {
    pub(super) keys: Keys<'a>,
    pub(super) before: Stamp,
}

/// A change of a key, at or after the stamp of a [`Snapshot`].
#[derive(Clone, Copy)]
pub(super) struct FoundChange {
    pub(super) stamp: Stamp,
    /// If it is known to be the first such change: the value that it replaced.
    pub(super) replaced: Option<StoredValue>,
}

impl Snapshot<'_> {
    fn hint_key(&self, parts: &[&[u8]]) -> u64 {
        let mix = |hash: u64, word: u64| {
            let product = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            product ^ (product >> 32)
        };
        let word = |bytes: &[u8]| bytes.iter().fold(0, |word, &byte| (word << 8) | u64::from(byte));
        let seed = mix(mix(0, self.before.revision), self.before.op.into());
        parts.iter().fold(seed, |hash, part| {
            mix(part.chunks(8).map(word).fold(hash, mix), part.len() as u64)
        })
    }

    /// The hint key under which the forward scan saves its position. It always hashes two parts, to
    /// differ from the hint key of a single key, which hashes one.
    fn scan_hint_key(&self) -> u64 {
        match self.keys {
            Keys::One(key) => self.hint_key(&[key, key]),
            Keys::Between(start, end) => self.hint_key(&[start, end]),
            Keys::From(start) => self.hint_key(&[start, &[]]),
            Keys::Prefix(prefix) => self.hint_key(&[&[], prefix]),
        }
    }
}

impl Data<'_, '_> {
    /// Hops back from the change at `stamp`, towards this key's first change after the snapshot.
    pub(super) fn shortcut(
        &mut self,
        past: Snapshot<'_>,
        row: &[u8],
        stamp: Stamp,
    ) -> Result<FoundChange, Stall> {
        let unknown = |stamp: Stamp| FoundChange {
            stamp,
            replaced: None,
        };
        let key = Table::Keys.within(row).filter(|key| key.len() <= KEY_BYTES_MAX);
        let (Some(_), Some(key)) = (self.tree.cache.hints(), key) else {
            return Ok(unknown(stamp));
        };

        let hash = past.hint_key(&[key]);
        // A hint may be arbitrary bytes. It counts only if it lies between the snapshot and the known
        // change, and the history has a row for this key there. So a wrong hint costs only time.
        let hint = self.hint(hash).filter(|hint| (past.before..stamp).contains(hint));
        let nearest = hint.unwrap_or(stamp);

        let row = nearest.history(key);
        let replaced = self.row(&row, |value| {
            Change::decode(&row, value).map(|Change { old, .. }| old.stored_value())
        });
        match replaced {
            Ok(Some(StoredValue { stamp: earlier, .. })) if earlier >= past.before => {
                self.set_hint(hash, earlier);
                self.scan_forward(past);
                Ok(unknown(earlier))
            }
            // The replaced version predates the snapshot, so this is the first change after it.
            Ok(replaced @ Some(_)) => Ok(FoundChange {
                stamp: nearest,
                replaced,
            }),
            Err(Stall::Wait) => Err(Stall::Wait),
            // Fall back to the plain version chain. The hint was wrong, or that path will report the
            // corruption.
            Ok(None) | Err(Stall::Corrupt(_)) => Ok(unknown(stamp)),
        }
    }

    /// Advances the forward scan a little, and stores each key's first change after the snapshot as a hint.
    fn scan_forward(&mut self, past: Snapshot<'_>) {
        let hash = past.scan_hint_key();
        let from = self
            .hint(hash)
            .map_or(past.before, |stamp| stamp.max(past.before));
        let mut cursor = from.history(&[]);
        let mut position = from;
        let mut scanned = Ok(Scanned::More);

        for _ in 0..LEAVES_PER_HOP {
            let mut finds = heapless::Vec::<(u64, Stamp), FINDS_MAX>::new();
            scanned = self.tree.scan(&mut cursor, &mut |row, value| {
                let Some(Change { key, new, old }) = Change::decode(row, value) else {
                    return Some(Flow::Next);
                };
                position = new.stamp;
                // This is the key's first change since the snapshot if the version it replaced is older.
                let is_first = old.stamp < past.before && past.keys.contains(key);
                let is_full = is_first && finds.push((past.hint_key(&[key]), new.stamp)).is_err();
                Some(if is_full { Flow::Stop } else { Flow::Next })
            });

            for (hash, stamp) in finds {
                self.set_hint(hash, stamp);
            }
            if matches!(scanned, Ok(Scanned::End) | Err(_)) {
                break;
            }
        }

        match scanned {
            Err(Stall::Wait) => {
                let leaves = self.tree.cache.state.leaves_ahead();
                self.tree
                    .read_leaves_ahead(cursor, &|_| true, leaves, READS_PER_HOP);
            }
            // All keys of one deletion share a stamp, so a saved position cannot point into their rows.
            // If the scan did not get past that stamp, skip the revision, or it would repeat for ever.
            Ok(Scanned::More | Scanned::Stopped) if position == from => {
                position = Stamp::after(from.revision);
            }
            _ => {}
        }
        self.set_hint(hash, position);
    }

    fn hint(&mut self, hash: u64) -> Option<Stamp> {
        let hint = self.tree.cache.hints()?.get(hash)?;
        let mut input = Input(&hint);
        Some(Stamp {
            revision: input.u64()?,
            op: input.u16()?,
        })
    }

    fn set_hint(&mut self, hash: u64, stamp: Stamp) {
        let mut hint = Hint::default();
        Output::new(&mut hint)
            .u64(stamp.revision)
            .bytes(&stamp.op.to_le_bytes());
        if let Some(mut hints) = self.tree.cache.hints() {
            hints.set(hash, hint);
        }
    }
}
