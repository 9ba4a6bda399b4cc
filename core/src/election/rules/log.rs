//! The merged election log (R1): the union of the elected ballots that the quorum region's blocks list.
//!
//! A voter merges every block in each *collect* (a read of the whole region), and writes the result back
//! with its vote, so a new leader finds every predecessor that it must fence. An entry is obsolete when
//! its owner has declared it *void*, or the superblock's `silent_up_to` shows that it writes no more.

use crate::bounds::{Limits, VOTERS_MAX};
use crate::format::ids::{Ballot, Mark, Rid, Term};
use crate::format::{LogEntry, PackedEntry};

/// The merged log had more live entries than its limit. Nothing was dropped to make them fit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogFull;

/// Returns the term up to which a rid has declared its ballots void.
pub type Voids<'a> = &'a dyn Fn(Rid) -> Term;

/// The elected leaders that are not known to be gone. The log holds the highest ballot of each rid,
/// sorted by rid.
///
/// Each collect merges into the log of the collect before it, unless the voter has cleared the log on
/// rejoining the election or after an overflow. R1 needs only the union of one collect; more is safe.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Log {
    /// The most entries that this log takes.
    limit: u8,
    /// An entry did not fit during the present merge.
    overflowed: bool,
    // Packed as in a block, which saves memory and conversions.
    entries: heapless::Vec<PackedEntry, { Limits::CAPACITY.log_entries }>,
}

impl Default for Log {
    fn default() -> Self {
        Self::new()
    }
}

impl Log {
    /// A log without entries.
    pub const fn new() -> Self {
        Self::with_limits(Limits::CAPACITY)
    }

    /// An empty log for at most `entries` entries, for the small regions of the model.
    pub fn with_limit(entries: usize) -> Self {
        Self::with_limits(Limits {
            log_entries: entries.min(Limits::CAPACITY.log_entries),
            ..Limits::CAPACITY
        })
    }

    /// An empty log with these limits.
    // Inlined to build the value in place, like `Voter::new`.
    #[inline(always)]
    pub(crate) const fn with_limits(limits: Limits) -> Self {
        Self {
            entries: heapless::Vec::new(),
            limit: limits.log_entries as u8,
            overflowed: false,
        }
    }

    /// Lowers the limit of a log that is still empty.
    pub(crate) fn lower_limit(&mut self, entries: u8) {
        self.limit = self.limit.min(entries);
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.overflowed = false;
    }

    /// Removes all entries during a merge, which is then partial (R12).
    pub(crate) fn displace_all(&mut self) {
        self.entries.clear();
        self.overflowed = true;
    }

    /// The entries, sorted by rid.
    pub(crate) fn entries(&self) -> &[PackedEntry] {
        &self.entries
    }

    /// The ballots of the entries.
    pub fn ballots(&self) -> impl Iterator<Item = Ballot> {
        self.entries.iter().map(PackedEntry::ballot)
    }

    /// The entry of this rid.
    pub(crate) fn of_rid(&self, rid: Rid) -> Option<LogEntry> {
        self.index_of(rid).map(|at| self.entries[at].unpack())
    }

    /// The highest ballot whose fence has not been confirmed.
    pub fn highest(&self) -> Option<Ballot> {
        let live = self.entries.iter().filter(|entry| !entry.fence_confirmed());
        Ballot::highest(live.map(PackedEntry::ballot))
    }

    /// Whether the fence of exactly this ballot was confirmed.
    pub fn fence_confirmed(&self, ballot: Ballot) -> bool {
        let confirms = |entry: &PackedEntry| entry.fence_confirmed() && entry.ballot() == ballot;
        self.entries.iter().any(confirms)
    }

    /// Records that the fence of this ballot was confirmed.
    pub(crate) fn confirm_fence(&mut self, ballot: Ballot) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.ballot() == ballot) {
            entry.confirm_fence();
        }
    }

    /// Whether a rid may begin a candidacy. A rid without an entry needs a free entry for each
    /// `active` voter, including itself, up to P (`VOTERS_MAX`).
    ///
    /// If P free entries were always required, some twenty failed elections would lock out even a
    /// lone voter that could fence them all.
    pub(crate) fn has_room_for(&self, rid: Rid, active: usize) -> bool {
        self.entries.len() + active.clamp(1, VOTERS_MAX) <= self.limit.into() || self.index_of(rid).is_some()
    }

    /// Whether the log is so full that a winner fences its predecessors before it adds its own
    /// entry.
    pub(crate) fn is_crowded(&self) -> bool {
        self.entries.len() >= usize::from(self.limit / 4)
    }

    /// Whether the log is so full that voters purge fenced leaders from it (R11): it is more than half
    /// full, or may lack [room](Self::has_room_for) for the `active` voters.
    ///
    /// Those count twice, because a voter that sees fewer of them than the winner does must not write the
    /// purged entries back.
    pub(crate) fn needs_purge(&self, active: usize) -> bool {
        let limit = usize::from(self.limit);
        self.entries.len() > limit / 2 || self.entries.len() + (2 * active).min(VOTERS_MAX) > limit
    }

    /// Drops the entries whose fence was confirmed, except that of the `named` server (R11).
    pub(crate) fn forget_fenced(&mut self, named: Option<Rid>) {
        self.retain(&|entry| !entry.fence_confirmed() || Some(entry.ballot().rid) == named);
    }

    /// Adds an entry unless `silent_up_to` covers it or its rid declared it void. The higher ballot
    /// of a rid stays. A fence counts as confirmed if any block says so.
    ///
    /// A void covers every ballot of the rid up to its term. So it is enough to keep the highest
    /// ballot now, and to drop it in [`settle`](Self::settle) when the voids of this collect are
    /// known. Rule R1's order gives the same result.
    pub fn add(&mut self, entry: &PackedEntry, silent_up_to: Mark, void_term: Voids<'_>) {
        self.try_add(entry, silent_up_to, void_term);
    }

    /// Like [`add`](Self::add). Returns `false` if the entry is needed and does not fit. Its block
    /// must then not be overwritten (R12).
    pub fn try_add(&mut self, entry: &PackedEntry, silent_up_to: Mark, void_term: Voids<'_>) -> bool {
        let ballot = entry.ballot();
        if !is_live(ballot, silent_up_to, void_term) {
            return true;
        }

        match self.index_of(ballot.rid) {
            // The rids are equal, so the terms decide.
            Some(at) if self.entries[at].ballot().term < ballot.term => self.entries[at] = *entry,
            Some(at) if self.entries[at].ballot().term == ballot.term && entry.fence_confirmed() => {
                self.entries[at].confirm_fence();
            }
            Some(_) => {}
            None => {
                // Entries may have become obsolete since they were merged. Never drop a live one for space.
                if self.is_full() {
                    self.drop_obsolete(silent_up_to, void_term);
                }
                if self.is_full() || self.entries.push(*entry).is_err() {
                    self.overflowed = true;
                    return false;
                }

                // Sort the entry in by swaps, which takes less code than an insertion.
                let mut at = self.entries.len().saturating_sub(1);
                while at > 0 && self.entries[at - 1].ballot().rid > self.entries[at].ballot().rid {
                    self.entries.swap(at - 1, at);
                    at -= 1;
                }
            }
        }
        true
    }

    /// Ends a collect: drops void entries and those that `silent_up_to` covers, then adds this node's
    /// live ballot. Dropping comes first, to free space.
    ///
    /// # Errors
    /// [`LogFull`] if an entry did not fit. No write may be based on that collect. The log is cleared, so
    /// the next collect starts from the device alone.
    pub fn settle(
        &mut self,
        silent_up_to: Mark,
        void_term: Voids<'_>,
        own: Option<&LogEntry>,
    ) -> Result<(), LogFull> {
        self.settle_partial(silent_up_to, void_term, own)
            .inspect_err(|LogFull| self.clear())
    }

    /// Like [`settle`](Self::settle), but keeps the entries that fit (R12).
    ///
    /// # Errors
    /// [`LogFull`] if an entry did not fit. That collect must neither seal a ballot nor renew a lease.
    pub(crate) fn settle_partial(
        &mut self,
        silent_up_to: Mark,
        void_term: Voids<'_>,
        own: Option<&LogEntry>,
    ) -> Result<(), LogFull> {
        self.drop_obsolete(silent_up_to, void_term);
        if let Some(own) = own {
            // This node's live ballot is never void, so no void terms apply.
            self.add(&own.into(), silent_up_to, &|_| Term(0));
        }
        if core::mem::take(&mut self.overflowed) {
            return Err(LogFull);
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= self.limit.into()
    }

    fn index_of(&self, rid: Rid) -> Option<usize> {
        self.entries.iter().position(|entry| entry.ballot().rid == rid)
    }

    fn drop_obsolete(&mut self, silent_up_to: Mark, void_term: Voids<'_>) {
        self.retain(&|entry| is_live(entry.ballot(), silent_up_to, void_term));
    }

    // Not generic, so that both callers share the code.
    fn retain(&mut self, stays: &dyn Fn(&PackedEntry) -> bool) {
        self.entries.retain(stays);
    }
}

/// Whether a ballot is above `silent_up_to` and not void.
fn is_live(ballot: Ballot, silent_up_to: Mark, void_term: Voids<'_>) -> bool {
    !silent_up_to.covers(ballot) && void_term(ballot.rid) < ballot.term
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::LOG_ENTRIES_MAX;
    use crate::format::FenceParam;
    use crate::format::ids::{BootId, HostId};

    fn entry(term: u64, rid: u64) -> PackedEntry {
        PackedEntry::from(&LogEntry {
            ballot: Ballot {
                term: Term(term),
                rid: Rid::new(rid).unwrap(),
            },
            host: HostId(0),
            boot: BootId::default(),
            addr: core::net::SocketAddr::from(([10, 0, 0, 1], 1)),
            quiet_ms: 0,
            fence_confirmed: false,
            fence_param: FenceParam::default(),
        })
    }

    fn no_void(_: Rid) -> Term {
        Term(0)
    }

    fn ballots(log: &Log) -> heapless::Vec<(u64, u64), LOG_ENTRIES_MAX> {
        log.entries()
            .iter()
            .map(|entry| (entry.ballot().term.0, entry.ballot().rid.value()))
            .collect()
    }

    /// Covers safety rule R1.
    #[test]
    fn log_keeps_highest_ballot_per_node_id_in_any_order() {
        for order in [
            [(5, 1), (3, 1), (4, 2)],
            [(3, 1), (4, 2), (5, 1)],
            [(4, 2), (5, 1), (3, 1)],
        ] {
            let mut log = Log::new();
            for &(term, rid) in &order {
                log.add(&entry(term, rid), Mark::NONE, &no_void);
            }
            log.settle(Mark::NONE, &no_void, None).unwrap();
            assert_eq!(ballots(&log), [(5, 1), (4, 2)]);
        }
    }

    /// Covers safety rule R1.
    #[test]
    fn log_drops_quiesced_and_void_ballots() {
        let mut log = Log::new();
        for &(t, r) in &[(1, 9), (2, 3), (2, 4), (6, 5)] {
            log.add(&entry(t, r), Mark::NONE, &no_void);
        }
        let silent_up_to = Mark {
            term: Term(2),
            rid: 3,
        };
        log.settle(
            silent_up_to,
            &|rid| Term(if rid.value() == 5 { 6 } else { 0 }),
            None,
        )
        .unwrap();
        assert_eq!(ballots(&log), [(2, 4)]);
    }

    /// Covers safety rule R1.
    #[test]
    fn log_always_contains_own_live_ballot() {
        let mut log = Log::new();
        log.settle(Mark::NONE, &no_void, Some(&entry(7, 7).unpack()))
            .unwrap();
        assert_eq!(ballots(&log), [(7, 7)]);
    }

    #[test]
    fn log_overflow_is_reported_and_void_entries_free_space() {
        let mut log = Log::new();
        for rid in 1..=LOG_ENTRIES_MAX as u64 {
            log.add(&entry(1, rid), Mark::NONE, &no_void);
        }
        assert!(!log.has_room_for(Rid::new(99).unwrap(), 1));
        assert!(log.has_room_for(Rid::new(3).unwrap(), 1));
        let void_one = |rid: Rid| Term(u64::from(rid.value() == 5));
        log.add(&entry(2, 99), Mark::NONE, &void_one);
        log.clone()
            .settle(Mark::NONE, &void_one, None)
            .expect("a void entry made room");
        log.add(&entry(2, 98), Mark::NONE, &void_one);
        assert_eq!(log.settle(Mark::NONE, &void_one, None), Err(LogFull));
        assert_eq!(log, Log::new(), "the next collect starts from the device alone");
    }

    fn fenced(term: u64, rid: u64) -> PackedEntry {
        let mut entry = entry(term, rid);
        entry.confirm_fence();
        entry
    }

    /// Covers safety rule R1.
    #[test]
    fn fence_confirmation_applies_only_to_its_ballot() {
        for order in [[entry(4, 1), fenced(4, 1)], [fenced(4, 1), entry(4, 1)]] {
            let mut log = Log::new();
            for entry in &order {
                log.add(entry, Mark::NONE, &no_void);
            }
            log.add(&entry(3, 2), Mark::NONE, &no_void);
            assert!(log.fence_confirmed(entry(4, 1).ballot()));
            assert!(!log.fence_confirmed(entry(3, 2).ballot()));
            assert_eq!(
                log.highest(),
                Some(entry(3, 2).ballot()),
                "the highest that lives"
            );
            log.add(&entry(5, 1), Mark::NONE, &no_void);
            assert!(!log.fence_confirmed(entry(4, 1).ballot()) && !log.fence_confirmed(entry(5, 1).ballot()));
            log.confirm_fence(entry(4, 1).ballot());
            assert!(
                !log.fence_confirmed(entry(5, 1).ballot()),
                "another ballot of this rid"
            );
            log.confirm_fence(entry(5, 1).ballot());
            assert!(log.fence_confirmed(entry(5, 1).ballot()));
        }
    }

    /// Covers safety rule R7.
    #[test]
    fn fence_of_older_ballot_does_not_cover_newer_one() {
        let mut log = Log::new();
        for entry in [entry(5, 1), fenced(4, 1), entry(5, 1)] {
            log.add(&entry, Mark::NONE, &no_void);
            assert!(!log.fence_confirmed(entry.ballot()));
            assert_eq!(log.highest(), Some(self::entry(5, 1).ballot()));
        }
    }

    #[test]
    fn finds_each_node_id_regardless_of_insertion_order() {
        let mut log = Log::new();
        for &rid in &[9, 5, 7, 1, 3] {
            log.add(&entry(1, rid), Mark::NONE, &no_void);
        }
        assert_eq!(ballots(&log), [(1, 1), (1, 3), (1, 5), (1, 7), (1, 9)]);
        for &rid in &[1, 9, 5] {
            log.add(&entry(2, rid), Mark::NONE, &no_void);
        }
        assert_eq!(ballots(&log), [(2, 1), (1, 3), (2, 5), (1, 7), (2, 9)]);
    }

    #[test]
    fn log_reserves_space_for_voters_that_can_fence() {
        let mut log = Log::new();
        for rid in 1..LOG_ENTRIES_MAX as u64 {
            log.add(&entry(1, rid), Mark::NONE, &no_void);
        }
        let newcomer = Rid::new(99).unwrap();
        assert!(log.has_room_for(newcomer, 1));
        assert!(
            !log.has_room_for(newcomer, 2),
            "the other voter may want the last entry"
        );
    }
}
