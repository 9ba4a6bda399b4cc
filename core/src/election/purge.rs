//! R11: purges fenced leaders from an election log that is filling up.
//!
//! Normally the log empties when the next leader claims the superblock. But that leader needs a free
//! entry, and winners that are reset before their claims can use up all of them. `cycle` advances the
//! purge after each collect (a read of the whole quorum region).

use super::observed::Observed;
use super::rules::seal::Blocks;
use crate::format::PackedEntry;
use crate::format::ids::Rid;
use crate::platform::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub(super) struct Purge {
    /// Another fence was confirmed in the log since the last collect ended.
    pub(super) has_new_fence: bool,
    /// The next write leaves the fenced leaders out.
    is_on: bool,
    /// The voters that were active in the last collect, including this one.
    pub(super) voters: u8,
    /// No write of a fenced leader in the log can land after this time (A4).
    quiet_at: Instant,
    /// The blocks that may list a fenced leader.
    holders: Blocks,
}

impl Purge {
    pub(super) const NEW: Self = Self {
        has_new_fence: false,
        is_on: false,
        voters: 1,
        quiet_at: Instant(0),
        holders: Blocks::ALL,
    };
}

impl Observed {
    /// Whether a purge drops this entry. The server that the superblock names stays, because each read of
    /// the superblock brings its entry back.
    fn is_purged(&self, entry: &PackedEntry) -> bool {
        entry.fence_confirmed() && Some(entry.ballot().rid) != self.named_rid()
    }

    pub(super) fn named_rid(&self) -> Option<Rid> {
        self.server().map(|server| server.rid)
    }

    /// Whether the log will get shorter without a claim.
    pub(super) fn may_purge(&self) -> bool {
        self.overflow.is_evicting() || self.purges(None)
    }

    /// Whether `rid` is to be purged, or with `None`, whether any is. Each block that lists it must be
    /// overwritten, even if the entry there lacks the fence confirmation.
    #[inline(never)]
    pub(super) fn purges(&self, rid: Option<Rid>) -> bool {
        let is_match =
            |entry: &PackedEntry| rid.is_none_or(|rid| entry.ballot().rid == rid) && self.is_purged(entry);
        self.log.needs_purge(self.purge.voters.into()) && self.log.entries().iter().any(is_match)
    }

    /// Starts a collect's search for the blocks that list a fenced leader.
    pub(super) fn begin_purge_scan(&mut self) {
        self.purge.is_on = false;
        // A collect that does not search must assume that every block lists one.
        self.purge.holders = if self.may_purge() {
            Blocks::NONE
        } else {
            Blocks::ALL
        };
    }

    /// Records that block `index` lists a leader that is being purged.
    pub(super) const fn note_holder(&mut self, index: usize) {
        self.purge.holders.set(index, true);
    }

    /// Advances the purge after a collect. It starts only `write_time` after the latest fence
    /// confirmation, when the victim's claim can no longer land. A voter that `seals` or leads does not
    /// purge, because its claim empties the log.
    ///
    /// The voter remembers the entries until no block lists them. Otherwise it would take them
    /// from the next block again, perhaps without their confirmation.
    ///
    /// After a partial collect, a voter that `may_evict` frees its log at once. Its list of victims
    /// remembers the entries instead (R12).
    pub(super) fn advance_purge(&mut self, now: Instant, write_time: Duration, seals: bool, may_evict: bool) {
        if core::mem::take(&mut self.purge.has_new_fence) {
            self.purge.quiet_at = now + write_time;
        }

        let is_due = !seals && self.collect_began > self.purge.quiet_at && self.may_purge();
        self.purge.holders = self.purge.holders.and(self.writable());
        self.purge.is_on = is_due && self.purge.holders != Blocks::NONE;

        let evicts = is_due && may_evict && self.overflow.is_partial && !self.overflow.is_evicting();
        // The set only shrinks, so the eviction ends even if another voter writes the entries back.
        self.overflow.evicting = match (evicts, may_evict) {
            (true, _) => self.seal.refused().complement(),
            (false, true) => self
                .overflow
                .evicting
                .and(self.purge.holders)
                .and(self.seal.refused().complement()),
            (false, false) => Blocks::NONE,
        };
        // A purge that is due but not on has found no block left to overwrite.
        if evicts || (is_due && !self.purge.is_on) {
            self.log.forget_fenced(self.named_rid());
        }
    }

    /// The blocks to overwrite, during a purge.
    pub(super) fn blocks_to_purge(&self) -> Option<Blocks> {
        if self.overflow.is_evicting() {
            Some(self.overflow.evicting)
        } else {
            self.purge.is_on.then_some(self.purge.holders)
        }
    }

    /// The log of the next write.
    pub(super) fn entries_to_write(&self) -> impl Iterator<Item = &PackedEntry> {
        // The victim of a fence confirmed since the collect may still have a write in flight.
        let purges = self.purge.is_on && !self.purge.has_new_fence;
        let entries = self.log.entries().iter();
        entries.filter(move |entry| !(purges && self.is_purged(entry)))
    }
}
