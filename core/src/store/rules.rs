//! The store's safety-critical decisions, as pure functions that the store and the model checker share.
//! Rules S1 to S10 always apply, G1 to G5 cover online growth, and F1 to F8 a store without a fence.
//!
//! The public names use older words for the terms of a [generation](crate::store#generations): a *turn* is
//! a block set, a *marker* is an epoch record, a *look* is a leadership check, and a *root* is a checkpoint
//! record.
//!
//! A store without a fence has two *seats*. Each belongs to one host, which leads only in that seat's
//! block sets. A term such as `|| !self.hold(rule)` matters only to a test that disables the rule.

/// The number of block sets. Generations rotate through them, so that delayed writes hit nothing live.
pub const TURNS: u64 = 4;

/// Checkpoint record slots per block set.
pub const SLOTS: u64 = 2;

/// A part of a safety rule. Tests disable one at a time, to show that it is needed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Rule {
    /// S1: each generation writes only to its own block set.
    OwnTurn,
    /// S1: each checkpoint preserves the allocation zones of the other block sets.
    KeepZones,
    /// S1: a generation skips the block set that holds the newest checkpoint record.
    SkipTurn,
    /// S2: a generation serves only after its first checkpoint is settled.
    ServeAfterRoot,
    /// S3: checkpoint records are ordered by generation first.
    GenerationFirst,
    /// S3: a log block must have the checkpoint record's generation.
    LogGeneration,
    /// S3: a log block must have the expected number.
    LogNumber,
    /// S4: a checkpoint record is written only after its pages and allocation map are durable.
    RootAfterPages,
    /// S4: a checkpoint record is written only after the log records applied to its tree are durable.
    RootAfterLog,
    /// S4: a checkpoint record never overwrites the newest one.
    TwoSlots,
    /// S4: a checkpoint is *settled* by a leadership check that started after its record was durable.
    SettleAfterLook,
    /// S5: a response reflects only durable log records.
    AnswerDurable,
    /// S5: a leadership check that finds a later generation ends this one.
    LookForSuccessor,
    /// S6: a request's result is saved atomically with its changes, to deduplicate retries.
    KeepResult,
    /// S3: recovery accepts either copy of a log block.
    EitherLogCopy,
    /// S5: a log block is durable only when both copies are.
    BothLogCopies,
    /// S7: corruption is reported only after a leadership check that started after the bad read.
    DoubtDamage,
    /// S7: a log that seems to end early is read again, because it may have grown.
    ReadLogAgain,
    /// S8: a write is rejected unless its session still exists.
    CheckSession,
    /// S8: session numbers are unique.
    NumberSessions,
    /// S8: a client keeps the first session number that it receives.
    FirstSessionNumber,
    /// S8: a client whose session has ended gives up all its open requests.
    EndCallsWithSession,
    /// Lease clock: every keep-alive is logged.
    RecordRenewal,
    /// Lease clock: a new leader continues from the last recorded time.
    ClockFromLog,
    /// Lease clock, and F8: lease expiry does not depend on the election term.
    NoTerm,
    /// F1: a host uses only the two block sets of its seat.
    OwnSeat,
    /// F1: if its block set holds the newest checkpoint record, a generation moves to the seat's other set.
    OtherTurn,
    /// S1 and F1: while the newest checkpoint record has only one copy, the previous one's block set is
    /// not reused.
    SpareFallback,
    /// F1: a host refuses a seat whose epoch records name another host.
    OwnHost,
    /// F1: a host refuses a seat whose epoch records name no host.
    NamedSeat,
    /// F1: a seat handover preserves the generation numbers in its epoch records.
    KeepNumbers,
    /// F2: a host runs one process for its seat.
    LockSeat,
    /// F2: a host claims a block set only after its earlier writes to that set have completed.
    WaitForOwnWrites,
    /// F2: a handover starts only after the old host's writes have completed.
    WaitForOldHost,
    /// F3: a leadership check reads all epoch records.
    LookAtAll,
    /// F3: an epoch record's value is the highest number among its valid copies.
    EitherMarkerCopy,
    /// F3: an epoch record is durable only when both copies are.
    BothMarkerCopies,
    /// F3: the copies of an epoch record are written one after the other.
    OneCopyAtATime,
    /// F3: an invalid copy of an epoch record is overwritten first.
    InvalidCopyFirst,
    /// F3: an epoch record without a valid copy stops every generation.
    DoubtMarker,
    /// F4: recovery checks its leadership after reading the checkpoint records, before any further write.
    LookBeforeCopy,
    /// F5: recovery checks its leadership after reading the old log, before its first checkpoint.
    LookBeforeRoot,
    /// S9: a log block beyond those copied in recovery proves that its generation had a checkpoint record.
    LogShowsRoot,
    /// G1: a settled checkpoint announces a growth before any new block is written.
    AnnounceGrowth,
    /// G1: an announced growth is committed before any other.
    KeepPlan,
    /// G2: the blocks of former allocation maps and log rings are never reused for pages.
    RetireBlocks,
    /// G3: the newest checkpoint record overrides the label's layout.
    RootDecidesLayout,
    /// G4: the checkpoint that commits a growth has an empty log.
    CommitEmptyLog,
    /// S10: a request is logged only if its rows fit into the packed tree, and the packing reaches
    /// every gap.
    RecordFits,
}

impl Rule {
    /// The basic rules for which the store consults [`Rules`].
    pub const ALL: [Self; 14] = [
        Self::OwnTurn,
        Self::KeepZones,
        Self::SkipTurn,
        Self::ServeAfterRoot,
        Self::GenerationFirst,
        Self::LogGeneration,
        Self::LogNumber,
        Self::RootAfterPages,
        Self::RootAfterLog,
        Self::TwoSlots,
        Self::SettleAfterLook,
        Self::AnswerDurable,
        Self::LookForSuccessor,
        Self::KeepResult,
    ];

    /// The rules that are hard-coded in the store. Only the model can disable them.
    pub const BUILT_IN: [Self; 11] = [
        Self::EitherLogCopy,
        Self::BothLogCopies,
        Self::DoubtDamage,
        Self::ReadLogAgain,
        Self::CheckSession,
        Self::NumberSessions,
        Self::FirstSessionNumber,
        Self::EndCallsWithSession,
        Self::RecordRenewal,
        Self::ClockFromLog,
        Self::NoTerm,
    ];

    /// The rules against a disk that loses a write.
    pub const OF_LOST_WRITES: [Self; 1] = [Self::LogShowsRoot];

    /// The rules for online growth.
    pub const OF_GROWTH: [Self; 5] = [
        Self::AnnounceGrowth,
        Self::KeepPlan,
        Self::RetireBlocks,
        Self::RootDecidesLayout,
        Self::CommitEmptyLog,
    ];

    /// The further rules of a store without a fence.
    pub const OF_SEATS: [Self; 17] = [
        Self::OwnSeat,
        Self::OtherTurn,
        Self::SpareFallback,
        Self::OwnHost,
        Self::NamedSeat,
        Self::KeepNumbers,
        Self::LockSeat,
        Self::WaitForOwnWrites,
        Self::WaitForOldHost,
        Self::LookAtAll,
        Self::EitherMarkerCopy,
        Self::BothMarkerCopies,
        Self::OneCopyAtATime,
        Self::InvalidCopyFirst,
        Self::DoubtMarker,
        Self::LookBeforeCopy,
        Self::LookBeforeRoot,
    ];
}

/// The identity of a [generation](crate::store#generations).
#[doc(alias = "epoch")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Generation {
    /// Increases with each generation, and selects its block set.
    pub number: u64,
    /// The leader's election term. A corrupt epoch record can cause a number to repeat, but not a term.
    pub term: u64,
}

/// The identity of a checkpoint record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct RootName {
    /// The generation that wrote it.
    pub generation: Generation,
    /// The sequence number, one above the previous checkpoint's.
    pub seq: u64,
}

/// The identity of a log block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogName {
    /// The generation that wrote the block.
    pub generation: Generation,
    /// Counts the log blocks of the generation, from 0.
    pub number: u64,
}

/// The rules in force. Only a build with the feature `testing` can leave one out.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Rules {
    #[cfg(any(test, feature = "testing"))]
    left_out: Option<Rule>,
}

impl Rules {
    /// Every rule holds.
    pub const ALL: Self = Self {
        #[cfg(any(test, feature = "testing"))]
        left_out: None,
    };

    /// All rules but one.
    #[cfg(any(test, feature = "testing"))]
    pub const fn without(rule: Rule) -> Self {
        Self { left_out: Some(rule) }
    }

    /// Whether this rule holds.
    pub fn hold(self, _rule: Rule) -> bool {
        cfg_select! {
            any(test, feature = "testing") => self.left_out != Some(_rule),
            _ => true,
        }
    }

    /// The block set whose checkpoint slots, log ring and allocation zone a generation uses (S1).
    pub fn turn(self, generation: u64) -> u64 {
        if self.hold(Rule::OwnTurn) {
            generation % TURNS
        } else {
            0
        }
    }

    /// The number that generation `own` must switch to, given the generation of the `newest` checkpoint
    /// record. It must be later, and in another block set. `None` if `own` already is (S1). In the same
    /// set, its log copy would overwrite the log that it is recovering.
    pub(crate) fn renumber(self, own: u64, newest: u64) -> Option<u64> {
        let shares_block_set = own % TURNS == newest % TURNS && self.hold(Rule::SkipTurn);
        (own <= newest || shares_block_set).then(|| own.max(newest) + 1)
    }

    /// Like [`renumber`](Self::renumber). While the newest checkpoint record has only one copy, this also
    /// skips the previous one's block set, whose log is needed if that copy fails (S1).
    pub fn number_after_roots(self, own: u64, found: FoundRoots) -> Option<u64> {
        let holds_fallback = found
            .fallback
            .is_some_and(|fallback| fallback % TURNS == own % TURNS);
        self.renumber(own, found.newest)
            .or((holds_fallback && self.hold(Rule::SpareFallback)).then_some(own + 1))
    }

    /// Whether a generation may execute requests (S2). Before its first checkpoint, the next recovery would
    /// read the old log ring, and miss them.
    pub fn may_serve(self, first_checkpoint_is_settled: bool) -> bool {
        first_checkpoint_is_settled || !self.hold(Rule::ServeAfterRoot)
    }

    /// Whether one valid checkpoint record is newer than another (S3). The generation comes first, because
    /// a deposed leader's delayed record may have a sequence number as high as its successor's.
    pub fn is_newer(self, one: RootName, other: RootName) -> bool {
        self.sort_key(one) > self.sort_key(other)
    }

    /// A checkpoint record's generation, if that counts, and its sequence number.
    fn sort_key(self, checkpoint: RootName) -> (Option<u64>, u64) {
        let generation = checkpoint.generation.number;
        (
            self.hold(Rule::GenerationFirst).then_some(generation),
            checkpoint.seq,
        )
    }

    /// Whether a valid block is the log's next one, and not a leftover in the ring (S3).
    pub fn continues_log(self, expected: LogName, found: LogName) -> bool {
        (found.generation == expected.generation || !self.hold(Rule::LogGeneration))
            && (found.number == expected.number || !self.hold(Rule::LogNumber))
    }

    /// Whether a valid log block proves that `successor` has served, although none of its
    /// checkpoint records survives (S9). Its recovery copied at most `copied` log blocks.
    pub fn has_served(self, successor: Generation, copied: u64, found: LogName) -> bool {
        found.generation == successor && found.number >= copied && self.hold(Rule::LogShowsRoot)
    }

    /// The slot of a checkpoint record within its block set (S4). The slots alternate, so that a torn write
    /// cannot destroy the newest record.
    pub fn slot(self, seq: u64) -> u64 {
        if self.hold(Rule::TwoSlots) { seq % SLOTS } else { 0 }
    }

    /// Whether a checkpoint record may be written (S4). Its tree reflects log blocks below `log_until`.
    /// Written earlier, a crash could leave it pointing to missing pages, or to half a transaction that the
    /// log cannot finish.
    pub fn may_write_root(self, pages_are_durable: bool, log_durable: u64, log_until: u64) -> bool {
        (pages_are_durable || !self.hold(Rule::RootAfterPages))
            && (log_durable >= log_until || !self.hold(Rule::RootAfterLog))
    }

    /// Whether a durable checkpoint is settled, so that its allocation zone and the log blocks that it
    /// frees may be written (S4). Without the check, a successor might be recovering from the previous
    /// checkpoint, which still uses those blocks.
    pub fn is_settled(self, check_has_passed: bool) -> bool {
        check_has_passed || !self.hold(Rule::SettleAfterLook)
    }

    /// Whether a leadership check that starts now can confirm a response which depends on the log blocks
    /// below `log_until` (S5). If they became durable only after the check, a successor could read the log
    /// in between, and miss an acknowledged write.
    pub fn look_confirms(self, log_durable: u64, log_until: u64) -> bool {
        log_durable >= log_until || !self.hold(Rule::AnswerDurable)
    }

    /// Whether a leadership check passes (S5). `next_epoch` is the generation in the next block set's epoch
    /// record, or `None` if that block is invalid. That fails too, because it may be a successor's torn
    /// write.
    pub fn look_succeeds(self, own: u64, next_epoch: Option<u64>) -> bool {
        next_epoch.is_some_and(|next_epoch| next_epoch <= own) || !self.hold(Rule::LookForSuccessor)
    }
}

/// The decisions of an online growth.
impl Rules {
    /// Whether a growth to `wanted` may start, if the newest checkpoint has announced `planned` (G1). A
    /// paused leader may still write to the blocks of that plan, so no other plan may give them another
    /// role.
    pub fn may_announce<L: Eq>(self, planned: Option<L>, wanted: L) -> bool {
        planned.is_none_or(|planned| planned == wanted) || !self.hold(Rule::KeepPlan)
    }

    /// Whether the new layout may be committed after a settled checkpoint (G1, G4). The new layout has new
    /// log rings, so a record left in the old ring would be lost.
    pub fn may_commit_growth(self, is_announced: bool, is_log_empty: bool) -> bool {
        (is_announced || !self.hold(Rule::AnnounceGrowth))
            && (is_log_empty || !self.hold(Rule::CommitEmptyLog))
    }
}

/// Block sets per seat, in a store without a fence. Seat 0 owns sets 0 and 1, and seat 1 the others.
pub const SEAT_TURNS: u64 = 2;

/// A valid copy of an epoch record, in a store without a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marker<H = u64> {
    /// The last generation that claimed this block set.
    pub number: u64,
    /// The host that has the seat, if the operator has named one.
    pub host: Option<H>,
}

/// The two copies of an epoch record. An invalid copy is `None`.
pub type MarkerCopies<H = u64> = [Option<Marker<H>>; 2];

/// The epoch records of all block sets.
pub type Markers<H = u64> = [MarkerCopies<H>; TURNS as usize];

/// The order in which an epoch record's copies are written. Each write waits for the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MarkerWrites {
    /// The first copy, and then the second.
    Forward,
    /// The second copy, and then the first.
    Backward,
    /// Both copies in one write. This breaks [`Rule::OneCopyAtATime`].
    Together,
    /// The first copy alone. This breaks [`Rule::BothMarkerCopies`].
    FirstOnly,
}

/// What recovery found in the checkpoint record slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FoundRoots {
    /// The generation of the newest checkpoint record.
    pub newest: u64,
    /// If that record has only one valid copy: the generation of the next newest.
    pub fallback: Option<u64>,
}

/// What recovery with a seat does after reading the checkpoint records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterRoots {
    /// Copy the newest checkpoint's log.
    CopyLog,
    /// Restart in the seat's other block set.
    OtherTurn,
    /// Rewrite the newest checkpoint record, which is this seat's and lacks a copy. Then re-read them all.
    CompleteRoot,
    /// Stop, because a successor exists.
    Stop,
}

/// The decisions of a store without a fence. `seat` is 0 or 1.
impl Rules {
    /// The generation in an epoch record, or `None` if no copy is valid (F3).
    pub fn marker_number<H>(self, copies: &MarkerCopies<H>) -> Option<u64> {
        let count = if self.hold(Rule::EitherMarkerCopy) { 2 } else { 1 };
        let highest = copies[..count].iter().flatten().map(|copy| copy.number).max();
        // The fallback to 0 exists only for the test that disables `DoubtMarker`.
        highest.or((!self.hold(Rule::DoubtMarker)).then_some(0))
    }

    /// How to replace an epoch record, so that a torn write leaves a valid copy (F3).
    pub fn marker_writes<H>(self, old: &MarkerCopies<H>) -> MarkerWrites {
        if !self.hold(Rule::BothMarkerCopies) {
            MarkerWrites::FirstOnly
        } else if !self.hold(Rule::OneCopyAtATime) {
            MarkerWrites::Together
        } else if old[1].is_none() && self.hold(Rule::InvalidCopyFirst) {
            MarkerWrites::Backward
        } else {
            MarkerWrites::Forward
        }
    }

    /// Whether this host may use the seat (F1).
    pub fn has_seat<H: Copy + Eq>(self, seat: u64, host: H, records: &Markers<H>) -> bool {
        let of_seat = &records[(seat * SEAT_TURNS) as usize..][..SEAT_TURNS as usize];
        of_seat.iter().flatten().flatten().all(|copy| match copy.host {
            Some(named) => named == host || !self.hold(Rule::OwnHost),
            None => !self.hold(Rule::NamedSeat),
        })
    }

    /// The number for a new generation, or `None` if an epoch record has no valid copy (F1, F3). After
    /// [`AfterRoots::OtherTurn`], `before` is the number that it abandons.
    pub fn seat_number<H>(self, seat: u64, records: &Markers<H>, before: Option<u64>) -> Option<u64> {
        let number = |block_set: u64| self.marker_number(&records[block_set as usize]);
        // One above the highest number in any epoch record.
        let next = (0..TURNS).try_fold(0, |highest, block_set| Some(number(block_set)?.max(highest)))? + 1;

        let first = seat * SEAT_TURNS;
        let block_set = if !self.hold(Rule::OwnSeat) {
            next % TURNS
        } else {
            match before {
                // Switch to the other one of the seat's two block sets.
                Some(before) => first + (before + 1) % SEAT_TURNS,
                // The less recently used block set rarely holds the newest checkpoint record.
                None => first + u64::from(number(first + 1) <= number(first)),
            }
        };

        // The first number from `next` on that maps to this block set.
        Some(next + (block_set + TURNS - next % TURNS) % TURNS)
    }

    /// Whether a host may read the epoch records in order to claim a block set (F2). A delayed write of its
    /// previous process could otherwise land in the set that it has claimed.
    pub fn may_take_turn(self, own_writes_have_ended: bool) -> bool {
        own_writes_have_ended || !self.hold(Rule::WaitForOwnWrites)
    }

    /// Whether a leadership check passes (F3).
    pub fn seat_look_succeeds<H>(self, own: u64, records: &Markers<H>) -> bool {
        (0..TURNS)
            .filter(|&block_set| block_set == (own + 1) % TURNS || self.hold(Rule::LookAtAll))
            .all(|block_set| self.look_succeeds(own, self.marker_number(&records[block_set as usize])))
    }

    /// The next recovery step (F1, F4). The leadership check must have started after `found` was read.
    pub fn after_roots(self, own: u64, found: FoundRoots, check_has_passed: bool) -> AfterRoots {
        let block_set = own % TURNS;
        let newest = found.newest % TURNS;
        let holds_fallback = found
            .fallback
            .is_some_and(|fallback| fallback % TURNS == block_set);

        if found.newest >= own || (!check_has_passed && self.hold(Rule::LookBeforeCopy)) {
            AfterRoots::Stop
        } else if newest == block_set && self.hold(Rule::OtherTurn) {
            AfterRoots::OtherTurn
        } else if !holds_fallback || !self.hold(Rule::SpareFallback) {
            AfterRoots::CopyLog
        } else if newest / SEAT_TURNS == block_set / SEAT_TURNS {
            // This set holds the fallback's log, and the seat's other set holds the newest record. So neither
            // is free until that record has both copies, which makes the fallback unnecessary.
            AfterRoots::CompleteRoot
        } else {
            AfterRoots::OtherTurn
        }
    }

    /// Whether the first checkpoint may start (F5). The leadership check must follow the old log's last
    /// read. Otherwise a successor may have reused that ring, and the copy may lack acknowledged writes.
    pub fn may_begin_first_root(self, check_has_passed: bool) -> bool {
        check_has_passed || !self.hold(Rule::LookBeforeRoot)
    }

    /// Whether a seat handover may read the epoch records (F2).
    pub fn may_hand_over(self, old_writes_have_ended: bool) -> bool {
        old_writes_have_ended || !self.hold(Rule::WaitForOldHost)
    }

    /// The epoch record that assigns a block set to `host`. `None` if `old` has no valid copy (F1). The
    /// number stays, because a deposed leader on the other seat detects its successor by it.
    pub fn handed_over<H>(self, old: &MarkerCopies<H>, host: H) -> Option<Marker<H>> {
        let number = self.marker_number(old)?;
        Some(Marker {
            number: if self.hold(Rule::KeepNumbers) { number } else { 0 },
            host: Some(host),
        })
    }
}
