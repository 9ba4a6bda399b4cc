//! Decides which of two intact versions of a block is newer, so that the leader can repair a lost write
//! (C13).
//!
//! A disk that drops a write keeps the older block, whose checksum is still valid. Only the counters in the
//! store's blocks tell the two apart: the [generation](ostrakon_core::store), and then the number of the
//! checkpoint (`seq`) or log block.

use core::cmp::Ordering;

use ostrakon_core::store::tools::Origin;
use serde::{Deserialize, Serialize};

use crate::rules::Newer;

/// A page is written at most this many checkpoints ahead of the newest checkpoint record.
const CHECKPOINTS_AHEAD_MAX: u64 = 2;

/// A store block's kind, and its position in the write history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Version {
    EpochRecord { generation: u64 },
    CheckpointRecord { generation: u64, seq: u64 },
    Map { generation: u64, seq: u64 },
    Log { generation: u64, number: u64 },
    Page { wrapped_seq: u64 },
}

/// The checkpoint numbers on the leader's replica against which versions are interpreted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpoints {
    pub(crate) newest: u64,
    /// Both disks have acknowledged all blocks of this checkpoint. `None` if their histories may differ.
    pub(crate) shared: Option<u64>,
}

impl Version {
    /// The result is meaningful only for an intact block.
    pub(crate) fn of(block: &[u8]) -> Option<Self> {
        Some(match Origin::of(block.try_into().ok()?)? {
            Origin::Marker(generation) => Self::EpochRecord { generation },
            Origin::Root(name) => Self::CheckpointRecord {
                generation: name.generation.number,
                seq: name.seq,
            },
            Origin::Map(name) => Self::Map {
                generation: name.generation.number,
                seq: name.seq,
            },
            Origin::Log(name) => Self::Log {
                generation: name.generation.number,
                number: name.number,
            },
            Origin::Page(wrapped_seq) => Self::Page { wrapped_seq },
            _ => return None,
        })
    }

    /// `None` for a page, which stores too few bits of its generation.
    pub(crate) const fn generation(self) -> Option<u64> {
        match self {
            Self::EpochRecord { generation }
            | Self::CheckpointRecord { generation, .. }
            | Self::Map { generation, .. }
            | Self::Log { generation, .. } => Some(generation),
            Self::Page { .. } => None,
        }
    }
}

impl Checkpoints {
    /// The checkpoint of a page or a map. A page gets the latest one that its low bits allow.
    fn checkpoint(self, version: Version) -> Option<u64> {
        match version {
            Version::Map { seq, .. } => Some(seq),
            Version::Page { wrapped_seq } => {
                let latest = self.newest + CHECKPOINTS_AHEAD_MAX;
                latest.checked_sub(latest.wrapping_sub(wrapped_seq) % Origin::PAGE_SEQ_MODULUS)
            }
            Version::EpochRecord { .. } | Version::CheckpointRecord { .. } | Version::Log { .. } => None,
        }
    }

    fn sort_key(self, version: Version) -> Option<(u64, u64)> {
        Some(match version {
            Version::EpochRecord { generation } => (generation, 0),
            Version::CheckpointRecord { generation, seq } | Version::Map { generation, seq } => {
                (generation, seq)
            }
            Version::Log { generation, number } => (generation, number),
            Version::Page { .. } => (0, self.checkpoint(version)?),
        })
    }

    /// `None` if the versions do not say which is newer.
    pub(crate) fn newer(self, ours: Option<Version>, theirs: Option<Version>) -> Option<Newer> {
        let ours = ours?;
        let theirs = theirs?;
        // The counters of different kinds of block are not comparable.
        if core::mem::discriminant(&ours) != core::mem::discriminant(&theirs) {
            return None;
        }

        match self.sort_key(ours)?.cmp(&self.sort_key(theirs)?) {
            Ordering::Greater => Some(Newer::Ours),
            Ordering::Equal => None,
            Ordering::Less => Some(Newer::Theirs {
                was_acknowledged: self
                    .checkpoint(theirs)
                    .is_some_and(|seq| Some(seq) <= self.shared),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRAP: u64 = Origin::PAGE_SEQ_MODULUS;

    #[test]
    fn page_versions_are_ordered_across_wraparound() {
        let checkpoints = Checkpoints {
            newest: WRAP + 50,
            shared: Some(WRAP + 10),
        };
        let page = |seq: u64| {
            Some(Version::Page {
                wrapped_seq: seq % WRAP,
            })
        };
        let theirs = |was_acknowledged: bool| Some(Newer::Theirs { was_acknowledged });
        assert_eq!(
            checkpoints.newer(page(WRAP + 1), page(WRAP - 1)),
            Some(Newer::Ours)
        );
        assert_eq!(checkpoints.newer(page(WRAP - 1), page(WRAP + 10)), theirs(true));
        assert_eq!(checkpoints.newer(page(WRAP - 1), page(WRAP + 11)), theirs(false));
        // An ancient page looks new, but never beats one that the leader wrote while standalone.
        assert_eq!(checkpoints.newer(page(WRAP + 20), page(30)), theirs(false));
        assert_eq!(
            checkpoints.newer(page(7), Some(Version::EpochRecord { generation: 9 })),
            None
        );
    }
}
