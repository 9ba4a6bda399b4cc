//! The identifiers and counters that blocks and messages contain, and their ordering. Each has its own
//! type, so that they cannot be mixed up.

use core::cmp::Ordering;
use core::fmt;

/// A volume's random ID, generated when it is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct VolumeId(pub [u8; 16]);

/// A node's random 64-bit ID. It is never 0, and must be new at every start.
#[doc(alias = "node id")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Rid(core::num::NonZeroU64);

impl Rid {
    /// The rid with this value; `None` for 0, which means "nobody" on the device.
    pub const fn new(value: u64) -> Option<Self> {
        match core::num::NonZeroU64::new(value) {
            Some(value) => Some(Self(value)),
            None => None,
        }
    }

    /// The value as stored in a block or a message.
    pub const fn value(self) -> u64 {
        self.0.get()
    }
}

/// Identity of a machine across its boots; 0 where the platform has none.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct HostId(pub u64);

/// Identity of one boot of a machine; all zero where the platform has none.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct BootId(pub [u8; 16]);

impl BootId {
    /// Whether both ids are known, and name different boots.
    pub fn differs_from(&self, other: &Self) -> bool {
        self != other && [self, other].iter().all(|id| id.0.iter().any(|&byte| byte != 0))
    }
}

/// Number of an election. Grows only; 0 means that none was ever held.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Term(pub u64);

impl Term {
    /// The next term. The caller must check it against [`crate::bounds::TERM_MAX`].
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// One candidacy: ordered by term, then rid, and used once (rule R3).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ballot {
    /// Term the candidate raised.
    pub term: Term,
    /// The candidate.
    pub rid: Rid,
}

impl Ballot {
    /// Like `==`. On 32-bit targets a call is shorter.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn same(one: &Option<Self>, other: &Option<Self>) -> bool {
        one == other
    }

    /// The highest of these ballots. [`Iterator::max`] takes twice the code.
    pub(crate) fn highest(ballots: impl Iterator<Item = Self>) -> Option<Self> {
        // No rid is 0, so the lowest mark stands for no ballot.
        let mut highest = Mark::NONE;
        for ballot in ballots {
            highest.raise_to(ballot);
        }
        let term = highest.term;
        Rid::new(highest.rid).map(|rid| Self { term, rid })
    }
}

impl Ord for Ballot {
    fn cmp(&self, other: &Self) -> Ordering {
        Mark::at(*self).cmp(&Mark::at(*other))
    }
}

impl PartialOrd for Ballot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A high-water mark over ballots. It need not be a valid [`Ballot`].
///
/// The superblock's `silent_up_to` is such a mark: no ballot that it covers writes any more.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Mark {
    /// Term of the highest ballot covered.
    pub term: Term,
    /// Highest rid covered in that term; 0 covers none of them.
    pub rid: u64,
}

impl Ord for Mark {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Mark {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Mark {
    /// Covers nothing.
    pub const NONE: Self = Self {
        term: Term(0),
        rid: 0,
    };

    /// Whether `ballot` is at or below this mark.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub const fn covers(self, ballot: Ballot) -> bool {
        Self::at(ballot).rank() <= self.rank()
    }

    /// Term and rid as one number. Comparing it takes less code than two comparisons.
    const fn rank(self) -> u128 {
        (self.term.0 as u128) << 64 | self.rid as u128
    }

    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn raise_to(&mut self, ballot: Ballot) {
        if Self::at(ballot) > *self {
            *self = Self::at(ballot);
        }
    }

    /// Like [`at`](Self::at). These marks are ordered as the optional ballots are, with less code.
    pub(crate) fn of(ballot: Option<Ballot>) -> Self {
        ballot.map_or(Self::NONE, Self::at)
    }

    /// The mark that covers `ballot` and everything below it.
    pub const fn at(ballot: Ballot) -> Self {
        Self {
            term: ballot.term,
            rid: ballot.rid.value(),
        }
    }

    /// The mark that covers everything below `ballot`, but not `ballot` itself.
    pub const fn below(ballot: Ballot) -> Self {
        Self {
            term: ballot.term,
            // No rid is 0, so this cannot underflow.
            rid: ballot.rid.value() - 1,
        }
    }
}

/// Number of a 4 KiB block from the start of the device.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct BlockNo(pub u64);

/// Grows with each region write of one rid. The high bits may announce its failure-detection time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct WriteNr(pub u64);

/// Fingerprint of a node's public key. It takes 2^128 tries to find another key with the same
/// fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Fingerprint(pub [u8; 16]);

/// A volume's shared secret, generated when it is formatted. Never printed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct VolumeKey(pub [u8; 32]);

impl fmt::Debug for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeKey(..)")
    }
}

fn hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for byte in bytes {
        write!(f, "{byte:02x}")?;
    }
    Ok(())
}

macro_rules! show {
    ($($name:ty: |$this:ident, $f:ident| $body:expr;)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, $f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $this = self;
                $body
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

show! {
    VolumeId: |this, f| hex(&this.0, f);
    Rid: |this, f| write!(f, "{:016x}", this.value());
    HostId: |this, f| write!(f, "{:016x}", this.0);
    BootId: |this, f| hex(&this.0, f);
    Fingerprint: |this, f| hex(&this.0, f);
    Term: |this, f| write!(f, "{}", this.0);
    Ballot: |this, f| write!(f, "{}.{}", this.term, this.rid);
    Mark: |this, f| write!(f, "{}.{:016x}", this.term, this.rid);
    BlockNo: |this, f| write!(f, "{}", this.0);
    WriteNr: |this, f| write!(f, "{}", this.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballots_and_marks_are_ordered_by_term_and_then_by_node_id() {
        let numbers = [0, 1, 2, u32::MAX.into(), 1 << 32, 1 << 63, u64::MAX];
        let pairs = || {
            numbers
                .into_iter()
                .flat_map(|term| numbers.map(|rid| (term, rid)))
        };
        let mark = |(term, rid)| Mark {
            term: Term(term),
            rid,
        };
        let ballot = |(term, rid)| {
            Rid::new(rid).map(|rid| Ballot {
                term: Term(term),
                rid,
            })
        };
        for (one, other) in pairs().flat_map(|one| pairs().map(move |other| (one, other))) {
            assert_eq!(mark(one).cmp(&mark(other)), one.cmp(&other));
            let first = ballot(one);
            let second = ballot(other);
            assert_eq!(Mark::of(first).cmp(&Mark::of(second)), first.cmp(&second));
            assert_eq!(
                Ballot::highest(first.into_iter().chain(second)),
                first.max(second)
            );
            if let Some(second) = second {
                assert_eq!(mark(one).covers(second), other <= one);
                assert!(first.is_none_or(|first| first.cmp(&second) == one.cmp(&other)));
            }
        }
    }
}
