//! A *flaw* is a corrupt block that the offline scan, `Survey`, has found in the store.
//!
//! Its kind decides whether data is lost, and what the operator reads. `kv repair` and a forced promotion
//! discard lost data. Upgrade, growth and rekey must not, so they stop if their scan finds such a flaw.
//!
//! The *label* holds the store's layout. For *generation*, see [`ostrakon_core::store`].

use std::fmt;

use ostrakon_core::BlockNo;
use ostrakon_core::store::tools::keys_between;
use ostrakon_linux_shim::untrusted::printable;

/// What a corrupt block held.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum FlawKind {
    /// One copy of the label or of a checkpoint record, or an epoch record.
    Header,
    /// The label is still closed to leaders, because an upgrade or growth was interrupted.
    ClosedLabel,
    /// All copies of the label. The layout was inferred from the other blocks.
    Label,
    /// All copies of a generation's first checkpoint record, which only repeats the previous one.
    FirstCheckpoint,
    /// All copies of any other checkpoint record. A full survey tries to reconstruct it.
    Checkpoint,
    /// A block of the page allocation map.
    Map,
    /// One copy of a log block. The other is intact.
    LogCopy,
    /// All copies of a log block.
    Log,
    /// An inner B+tree page. The allocation map still leads to its leaves.
    Inner,
    /// The rows in a half-open key range. `None` means no upper bound.
    Rows(Vec<u8>, Option<Vec<u8>>),
    /// A page that the checkpoint record reports as corrupt, and that this survey has not read.
    Reported,
}

/// A corrupt or unreadable block.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Flaw {
    pub block: BlockNo,
    pub kind: FlawKind,
    /// Distinguishes the expected content from a later use of the same block.
    pub(super) version: u64,
}

impl FlawKind {
    /// Whether the block's content is gone. The other kinds have a second copy or can be rebuilt, except for
    /// `Reported`, which only a full survey can classify.
    pub const fn loses_data(&self) -> bool {
        matches!(self, Self::Checkpoint | Self::Log | Self::Rows(..))
    }

    /// Whether rows from `first` to `last`, inclusive, may be among the lost ones.
    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        matches!(self, Self::Rows(from, below) if last >= &from[..] && below.as_deref().is_none_or(|below| first < below))
    }

    /// The range of keys that is lost.
    pub fn keys(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let Self::Rows(from, below) = self else {
            return None;
        };
        keys_between(from, below.as_deref())
    }
}

impl fmt::Display for FlawKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match (self, self.keys()) {
            (_, Some(([], None))) => "all keys",
            (_, Some((from, None))) => return write!(f, "the keys from \"{}\" onward", printable(from)),
            (_, Some((from, Some(below)))) => {
                return write!(
                    f,
                    "the keys from \"{}\" up to but excluding \"{}\"",
                    printable(from),
                    printable(below)
                );
            }
            (Self::Header, _) => {
                "an epoch record, or one copy of the store label or of a checkpoint \
                record; no keys are lost"
            }
            (Self::ClosedLabel, _) => {
                "the store label, left incomplete by an interrupted `upgrade` or \
                `grow`; run that command again"
            }
            (Self::Label, _) => {
                "the store label; no keys are lost, but the store needs a repair, after which `kv usage` \
                 may show different limits"
            }
            (Self::FirstCheckpoint, _) => {
                "a leader's first checkpoint record; no keys are lost, but the store needs a repair"
            }
            (Self::Checkpoint, _) => "the latest checkpoint record, and the revision history",
            (Self::Map, _) => "the page allocation map; no keys are lost, but the store needs a repair",
            (Self::LogCopy, _) => "one of two copies of a write-ahead log block; no keys are lost",
            (Self::Log, _) => "the write-ahead log, which holds the latest changes",
            (Self::Inner, _) => "an inner B+tree page; no keys are lost, but the store needs a repair",
            (Self::Rows(..), _) => "a page with history, leases, users or parts of long keys or values",
            (Self::Reported, _) => {
                "a page that a leader reported as corrupt; `kv verify` lists the affected keys"
            }
        };
        f.write_str(text)
    }
}
