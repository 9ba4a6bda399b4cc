//! R12: recovery from a region that lists more ballots than the merged log can hold.
//!
//! A collect (a read of the whole region) is then *partial*. It can neither seal a ballot nor renew a
//! lease, and the next write may replace only a block whose entries were all merged. A winner fences the
//! ballots that fit, and then *evicts* them from its log, so that the next ones fit.

use super::observed::Observed;
use super::rules::seal::Blocks;
use super::voter::Voter;
use crate::format::ids::{Ballot, Term};
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};

/// The shortest time between two reports of [`Fault::LogFull`].
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Overflow {
    /// An entry did not fit into the log during the last completed collect.
    pub(super) is_partial: bool,
    /// The blocks that the next write must not overwrite.
    protected: Blocks,
    /// The blocks that may still list an evicted ballot. Empty unless an eviction runs.
    pub(super) evicting: Blocks,
    /// The highest term that did not fit. A new ballot must be above it.
    pub(super) highest_term: Term,
    /// The earliest time of the next [`Fault::LogFull`].
    report_at: Instant,
}

impl Overflow {
    pub(super) const NONE: Self = Self {
        is_partial: false,
        protected: Blocks::NONE,
        evicting: Blocks::NONE,
        highest_term: Term(0),
        report_at: Instant(0),
    };

    pub(super) fn is_evicting(&self) -> bool {
        self.evicting != Blocks::NONE
    }

    /// Block `index` has an entry that did not fit.
    pub(super) const fn protect(&mut self, index: usize) {
        self.protected.set(index, true);
    }
}

impl super::Election {
    pub(crate) fn limit_log(&mut self, entries: u8) {
        self.voter.seen.log.lower_limit(entries);
        self.conversion = super::Conversion::Pointless;
    }
}

impl Observed {
    /// The blocks that a write after the last collect may overwrite.
    pub(super) const fn writable(&self) -> Blocks {
        self.seal.region().and(self.overflow.protected.complement())
    }

    /// Starts a collect's merge. If no block fitted last time, a voter without a ballot empties its log.
    /// The first block then fits, which gives it somewhere to write its votes.
    pub(super) fn begin_merge(&mut self, has_ballot: bool) {
        if self.writable() == Blocks::NONE && !has_ballot {
            self.log.displace_all();
        }
        self.overflow.protected = Blocks::NONE;
    }
}

impl Voter {
    /// Ends the merge of a collect. Returns whether the voter may act on it.
    ///
    /// The first overflow may come from entries that only this voter remembers, or from a void that
    /// it read too late. So it collects once more, from the device alone.
    pub(super) fn end_merge(&mut self, now: Instant, own: Option<Ballot>) -> bool {
        let is_partial = self.settle_log(own).is_err();
        let seen = &mut self.seen;
        let was_partial = core::mem::replace(&mut seen.overflow.is_partial, is_partial);
        if !is_partial {
            return true;
        }

        // A skipped invalid block may list one of the ballots that did not fit, so protect it too.
        let left_out = seen.seal.invalid_blocks().and(seen.seal.damage().complement());
        seen.overflow.protected = seen.overflow.protected.or(left_out);

        if was_partial && now >= seen.overflow.report_at {
            seen.overflow.report_at = now + REPORT_INTERVAL;
            self.emit(Event::Fault(Fault::LogFull));
        }

        let acts = was_partial && crate::safety::recovers_from_overflow();
        if !acts {
            self.seen.log.clear();
            self.seen.seal.fail();
            self.seen.overflow.protected = Blocks::NONE;
        }
        acts
    }

    /// Whether a collect skips this ballot. This voter had it fenced more than W ago, so it may be purged
    /// from the region (R11). The named server stays, as in any purge.
    pub(super) fn has_evicted(&self, ballot: Ballot) -> bool {
        self.seen.overflow.is_evicting()
            && Some(ballot.rid) != self.seen.named_rid()
            && self
                .victims
                .iter()
                .any(|victim| victim.ballot == ballot && victim.fence_confirmed())
    }
}
