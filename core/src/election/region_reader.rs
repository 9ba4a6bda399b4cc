//! Performs one *collect* for `cycle`: reads every block of the quorum region, and merges their logs.
//!
//! An invalid block may be in the middle of a write, so it is read again. It counts as *damaged*, and
//! thus as empty, only when it has stayed the same for longer than a write can take (W, rule R10).

use crate::bounds::{BLOCK_BYTES, LEFT_OUT_MAX, REGION_BLOCKS, REREADS};
use crate::election::rules::seal::Blocks;
use crate::format::{RegionBlock, RegionEntries, VolumeFormat, has_short_block};
use crate::platform::disk::{DiskError, DiskOutcome, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};

use super::voter::Voter;

/// First pause before blocks that stay invalid are read again. Doubles each time.
const REREAD_PAUSE: Duration = Duration::from_millis(2);

/// How often that pause doubles. It ends at 64 ms, far below the W after which damage is certain.
const REREAD_PAUSE_DOUBLES_MAX: u8 = 5;

/// The content fingerprint of an unreadable block.
const MEDIUM_FINGERPRINT: u32 = u32::MAX;

/// Which blocks are still to be read, and which were invalid.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Collect {
    /// Blocks that this collect has yet to read, or to read again.
    due: Blocks,
    /// Blocks that this collect has found invalid.
    bad: Blocks,
    /// Blocks that were invalid when the collect began.
    bad_before: Blocks,
    /// Blocks that the device could not read last time. Each is read alone, so that it cannot fail
    /// the read of other blocks.
    unreadable: Blocks,
    /// How often this collect has reread its invalid blocks.
    round: u8,
    /// While bisecting a failed read: the number of upcoming blocks that contain the unreadable one.
    suspects: u8,
    /// The read in flight: its ID, first block index and block count.
    issued: Option<(IoId, usize, usize)>,
    /// When the newest read was issued.
    issued_at: Instant,
    /// Damaged blocks that were reported, and have not been valid since.
    reported: Blocks,
}

/// The next step of a collect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CollectProgress {
    /// More reads.
    Read,
    /// Reads again after this pause. Too many blocks are invalid and do not count as damaged yet.
    Pause(Duration),
    /// The collect is complete.
    Complete,
}

impl Collect {
    pub(super) const fn new() -> Self {
        Self {
            due: Blocks::NONE,
            bad: Blocks::NONE,
            bad_before: Blocks::NONE,
            unreadable: Blocks::NONE,
            round: 0,
            suspects: 0,
            issued: None,
            issued_at: Instant(0),
            reported: Blocks::NONE,
        }
    }

    pub(super) const fn begin(&mut self, region: Blocks, invalid: Blocks) {
        *self = Self {
            due: region,
            bad_before: invalid,
            unreadable: self.unreadable,
            reported: self.reported,
            ..Self::new()
        };
    }

    /// Blocks that were invalid in two consecutive collects.
    pub(super) const fn persistently_bad(&self) -> Blocks {
        self.bad.and(self.bad_before)
    }

    /// The next run of blocks to read: first block of the region, and count.
    pub(super) fn request(&mut self, now: Instant, id: IoId, transfer: usize) -> Option<(usize, usize)> {
        if self.issued.is_some() {
            return None;
        }

        let first = self.due.nth(0)?;
        let longest = if self.unreadable.has(first) {
            1
        } else {
            match self.suspects {
                0 => transfer,
                // Read half of the suspect run, to narrow down its unreadable block.
                suspects => transfer.min(suspects.div_ceil(2).into()),
            }
        };
        let count = (first..REGION_BLOCKS)
            .take(longest)
            .take_while(|&index| self.due.has(index) && (index == first || !self.unreadable.has(index)))
            .count();

        self.issued = Some((id, first, count));
        self.issued_at = now;
        Some((first, count))
    }

    /// The run whose read has completed.
    fn completed(&mut self, id: IoId) -> Option<(usize, usize)> {
        let (_, first, count) = self.issued.take_if(|(issued, ..)| *issued == id)?;
        for index in first..first + count {
            self.due.set(index, false);
        }
        self.suspects = self.suspects.saturating_sub(count as u8);
        Some((first, count))
    }

    /// Reads a failed run again in halves, to find its unreadable block.
    fn bisect(&mut self, first: usize, count: usize) {
        for index in first..first + count {
            self.due.set(index, true);
        }
        self.suspects = count as u8;
    }

    /// Decides whether to read on, pause or finish. `damaged` blocks count as empty. Up to `LEFT_OUT_MAX`
    /// other invalid blocks may be skipped once they were reread.
    fn next(&mut self, damaged: Blocks) -> CollectProgress {
        if self.due.count() > 0 {
            return CollectProgress::Read;
        }

        let unsure = self.bad.and(damaged.complement());
        // A block that was already invalid in the previous collect needs no immediate reread.
        let fresh = unsure.and(self.bad_before.complement());
        let enough = self.round > REREADS || fresh.count() == 0;
        if unsure.count() == 0 || (enough && unsure.count() <= LEFT_OUT_MAX) {
            return CollectProgress::Complete;
        }

        // The first rereads follow at once, because a concurrent write ends soon. Later ones back off.
        let pauses = self.round.checked_sub(REREADS + 1);
        self.round = self.round.saturating_add(1);
        self.due = unsure;
        pauses.map_or(CollectProgress::Read, |pauses| {
            CollectProgress::Pause(REREAD_PAUSE.times(1 << pauses.min(REREAD_PAUSE_DOUBLES_MAX)))
        })
    }
}

impl Collect {
    /// Handles the outcome of a region read. Returns `None` if `id` belongs to another request.
    pub(super) fn handle(
        &mut self,
        now: Instant,
        id: IoId,
        outcome: DiskOutcome<'_>,
        voter: &mut Voter,
    ) -> Option<Result<CollectProgress, DiskError>> {
        let (first, count) = self.completed(id)?;
        let allows_short = voter.seen.seal.format != VolumeFormat::Original;
        match outcome {
            // The platform has not expanded a short block. Its vote must not pass for corruption (R10).
            DiskOutcome::Read(bytes) if allows_short && has_short_block(bytes) => {
                return Some(Err(DiskError::Failed));
            }
            DiskOutcome::Read(bytes) if bytes.len() == count * BLOCK_BYTES => {
                // A block that was unreadable is always read alone, so only `first` can be one.
                self.unreadable.set(first, false);
                let mut newest = None;
                for (offset, block) in bytes.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
                    self.merge_block(now, first + offset, block, &mut newest, voter);
                }
            }
            DiskOutcome::Failed(DiskError::Medium) if count > 1 => self.bisect(first, count),
            DiskOutcome::Failed(DiskError::Medium) => {
                self.suspects = 0;
                self.unreadable.set(first, true);
                self.block_is_invalid(now, first, MEDIUM_FINGERPRINT, voter);
            }
            DiskOutcome::Failed(error) => return Some(Err(error)),
            DiskOutcome::Read(_) | DiskOutcome::Done => return Some(Err(DiskError::Failed)),
        }
        Some(Ok(self.next(voter.seen.seal.damage())))
    }

    /// Decodes a block and merges its log.
    ///
    /// `newest` holds the log that was merged last, and what it lists. After an election most
    /// blocks have the same log, which is then merged only once.
    fn merge_block<'a>(
        &mut self,
        now: Instant,
        index: usize,
        bytes: &'a [u8],
        newest: &mut Option<(RegionEntries<'a>, LogSummary)>,
        voter: &mut Voter,
    ) {
        let (Some(at), Some(volume)) = (voter.seen.region_block(index), voter.seen.volume) else {
            return;
        };

        let before = newest.as_ref().map(|(entries, _)| entries);
        let checksum = voter.config.checksum;
        let padded = voter.config.padded;
        match RegionBlock::decode_after(bytes, at, volume.id, checksum, padded, before) {
            Err(_) if safety::left_out(Rule::InvalidIsNotEmpty) => voter.seen.seal.empty(index),
            Err(_) => self.block_is_invalid(now, index, checksum(bytes), voter),
            Ok(RegionBlock::Empty) => {
                self.block_is_valid(index);
                voter.seen.seal.empty(index);
            }
            Ok(RegionBlock::Written(head, entries)) => {
                self.block_is_valid(index);
                if head.writer != voter.config.rid {
                    // Protected blocks (R12) are not overwritten, so their dead writers would displace
                    // live ones from the peer table in every collect.
                    let is_stale = voter.seen.overflow.is_partial
                        && voter.seen.seal.has_seen(index, head.writer, head.write_nr);
                    if !(is_stale && voter.seen.peers.is_full_for(head.writer)) {
                        voter.seen.peers.note(now, &head);
                    }
                } else if !voter.published.blocks.has(index) || head.write_nr.0 > voter.published.write_nr.0 {
                    // This node has not written that block, so another one uses its rid.
                    voter.is_rid_in_use = true;
                }

                if entries.absurd() > 0 {
                    voter.emit(Event::Fault(Fault::AbsurdTerm(at)));
                }

                let merges = safety::holds(Rule::MergeAllTerms) || head.term >= voter.published.term;
                let lists = if !merges {
                    LogSummary::default()
                } else if let Some((_, lists)) = *newest
                    && entries.repeats()
                {
                    lists
                } else {
                    let lists = voter.merge_all(entries);
                    *newest = Some((entries, lists));
                    lists
                };

                if lists.purged {
                    voter.seen.note_holder(index);
                }
                if lists.unmerged {
                    voter.seen.overflow.protect(index);
                }
                voter
                    .seen
                    .seal
                    .valid(index, head.writer, head.write_nr, lists.target);
            }
        }
    }

    const fn block_is_valid(&mut self, index: usize) {
        self.bad.set(index, false);
        self.reported.set(index, false);
    }

    fn block_is_invalid(&mut self, now: Instant, index: usize, fingerprint: u32, voter: &mut Voter) {
        self.bad.set(index, true);
        let write_time_max = voter.config.write_time_max;
        let damaged = voter
            .seen
            .seal
            .invalid(index, fingerprint, self.issued_at..now, write_time_max);
        if damaged
            && !self.reported.has(index)
            && let Some(at) = voter.seen.region_block(index)
        {
            self.reported.set(index, true);
            voter.emit(Event::Fault(Fault::DamagedBlock(at)));
        }
    }
}

/// Which entries of interest a block's log contains.
#[derive(Clone, Copy, Default)]
struct LogSummary {
    /// The ballot whose seal is checked.
    target: bool,
    /// A fenced leader that is being purged (R11) or evicted (R12).
    purged: bool,
    /// An entry that did not fit into the merged log (R12).
    unmerged: bool,
}

impl Voter {
    /// Merges a block's log (R1).
    fn merge_all(&mut self, entries: RegionEntries<'_>) -> LogSummary {
        let target = self.seen.seal.target();
        let mut lists = LogSummary::default();
        for entry in entries.packed() {
            lists.target |= Some(entry.ballot()) == target;
            if self.has_evicted(entry.ballot()) {
                lists.purged = true;
                continue;
            }
            lists.unmerged |= !self.merge(entry);
            lists.purged |= self.seen.purges(Some(entry.ballot().rid));
        }
        lists
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often persistently invalid blocks are re-read, and the outcome.
    fn rereads(bad: usize) -> (u8, CollectProgress) {
        let mut collect = Collect::new();
        collect.due = Blocks::NONE;
        for index in 0..bad {
            collect.bad.set(index, true);
        }
        let mut reads = 0;
        loop {
            match collect.next(Blocks::NONE) {
                CollectProgress::Read => reads += 1,
                then => return (reads, then),
            }
            assert_eq!(collect.due.count(), bad, "they and no other");
            collect.due = Blocks::NONE;
        }
    }

    /// Covers safety rule R10.
    #[test]
    fn invalid_blocks_are_reread_before_being_skipped() {
        assert_eq!(rereads(0), (0, CollectProgress::Complete));
        for bad in 1..=LEFT_OUT_MAX {
            assert_eq!(rereads(bad), (REREADS + 1, CollectProgress::Complete), "{bad}");
        }
        assert_eq!(
            rereads(LEFT_OUT_MAX + 1),
            (REREADS + 1, CollectProgress::Pause(REREAD_PAUSE))
        );
    }

    #[test]
    fn rereads_of_invalid_blocks_back_off() {
        let mut collect = Collect::new();
        for index in 0..REGION_BLOCKS {
            collect.bad.set(index, true);
        }
        let mut reads = 0;
        let mut waited = Duration::ZERO;
        while waited < Duration::from_secs(6) {
            collect.due = Blocks::NONE;
            if let CollectProgress::Pause(pause) = collect.next(Blocks::NONE) {
                waited = waited + pause;
            }
            reads += 1;
        }
        assert!(reads < 110, "{reads}");
        let all = Some((0, REGION_BLOCKS));
        assert_eq!(
            collect.request(Instant(0), IoId(1), REGION_BLOCKS),
            all,
            "in one read"
        );
    }

    /// Covers safety rule R10.
    #[test]
    fn known_invalid_blocks_are_skipped_up_to_limit() {
        for (bad, next) in [
            (1, CollectProgress::Complete),
            (LEFT_OUT_MAX, CollectProgress::Complete),
            (LEFT_OUT_MAX + 1, CollectProgress::Read),
        ] {
            let mut collect = Collect::new();
            for index in 0..bad {
                collect.bad.set(index, true);
            }
            collect.bad_before = collect.bad;
            assert_eq!(collect.next(Blocks::NONE), next, "{bad}");
        }
    }

    /// Reads the region where `bad` cannot be read; returns how many reads that takes.
    fn reads(bad: usize, alone: Blocks) -> usize {
        let mut collect = Collect::new();
        collect.unreadable = alone;
        collect.begin(Blocks::ALL, Blocks::NONE);
        let mut reads = 0;
        loop {
            reads += 1;
            let id = IoId(reads as u32);
            let (first, count) = collect
                .request(Instant(0), id, REGION_BLOCKS)
                .expect("more is due");
            assert_eq!(collect.completed(id), Some((first, count)));
            let has_failed = (first..first + count).contains(&bad);
            if has_failed && count > 1 {
                collect.bisect(first, count);
            } else if has_failed {
                collect.suspects = 0;
                collect.bad.set(bad, true);
            }
            if collect.due.count() == 0 {
                assert!(collect.bad.has(bad));
                return reads;
            }
        }
    }

    #[test]
    fn unreadable_block_is_isolated_in_few_reads() {
        for bad in 0..REGION_BLOCKS {
            assert!(
                reads(bad, Blocks::NONE) <= 10,
                "{bad}: {}",
                reads(bad, Blocks::NONE)
            );
            let mut known = Blocks::NONE;
            known.set(bad, true);
            assert!(reads(bad, known) <= 3);
        }
    }
}
