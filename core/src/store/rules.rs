//! The decisions that the store's safety rests on, without I/O. `docs/internals/store.md` has the
//! rules S1 to S10, and the reasons.
//!
//! The decisions of the rules F1 to F8 stand last. `docs/internals/store-without-fence.md` has them.

/// Sets of places that successive generations use in turn.
pub const TURNS: u64 = 4;

/// Root slots of each turn.
pub const SLOTS: u64 = 2;

/// A part of a rule, which a test can leave out.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Rule {
    /// S1: each generation writes only to the places of its turn.
    OwnTurn,
    /// S1: the zones of other turns are kept from root to root.
    KeepZones,
    /// S1: a generation whose turn holds the newest root takes the next turn.
    SkipTurn,
    /// S2: a generation serves only when its first root is settled.
    ServeAfterRoot,
    /// S3: roots are ordered by generation first.
    GenerationFirst,
    /// S3: a log block must be of the root's generation.
    LogGeneration,
    /// S3: a log block must have the expected number.
    LogNumber,
    /// S4: a root is written when its pages and its map are durable.
    RootAfterPages,
    /// S4: a root is written when the records of its tree are durable.
    RootAfterLog,
    /// S4: a root goes to the slot that does not hold the newest one.
    TwoSlots,
    /// S4: a root is settled by a look that began after the root was durable.
    SettleAfterLook,
    /// S5: an answer shows only durable records.
    AnswerDurable,
    /// S5: a look ends this generation if it shows a later one.
    LookForSuccessor,
    /// S6: the result of a request is kept with its changes.
    KeepResult,
    /// S3: the recovery takes either copy of a log block.
    EitherLogCopy,
    /// S5: a log block is durable only when both copies are.
    BothLogCopies,
    /// S7: damage is reported only after a look that began after the read.
    DoubtDamage,
    /// S7: a log that seems to end early is read again, because it may have grown.
    ReadLogAgain,
    /// S8: a change is refused unless the store has its session.
    CheckSession,
    /// S8: each session has another number.
    NumberSessions,
    /// S8: a client keeps the first number that it gets.
    FirstSessionNumber,
    /// S8: a client whose session has ended gives up all its open requests.
    EndCallsWithSession,
    /// The clock of leases: a keep-alive is a record.
    RecordRenewal,
    /// The clock of leases: a leader goes on from the time in the last record.
    ClockFromLog,
    /// The clock of leases, and F8: the end of a lease does not depend on a term.
    NoTerm,
    /// F1: a host uses only the two turns of its seat.
    OwnSeat,
    /// F1: a generation whose turn holds the newest root takes the other turn of its seat.
    OtherTurn,
    /// S1 and F1: while the newest root has only one copy, the turn of the root before is not used.
    SpareFallback,
    /// F1: a host refuses a seat whose markers name another host.
    OwnHost,
    /// F1: a host refuses a seat whose markers name no host.
    NamedSeat,
    /// F1: the hand-over of a seat keeps the numbers in its markers.
    KeepNumbers,
    /// F2: a host runs one process for its seat.
    LockSeat,
    /// F2: a host takes a turn only when its earlier writes to that turn have ended.
    WaitForOwnWrites,
    /// F2: a hand-over begins only when the writes of the old host have ended.
    WaitForOldHost,
    /// F3: a look reads all markers.
    LookAtAll,
    /// F3: a marker has the highest number in its valid copies.
    EitherMarkerCopy,
    /// F3: a marker is durable only when both copies are.
    BothMarkerCopies,
    /// F3: the copies of a marker are written one after the other.
    OneCopyAtATime,
    /// F3: an invalid copy of a marker is written first.
    InvalidCopyFirst,
    /// F3: a marker without a valid copy stops every generation.
    DoubtMarker,
    /// F4: a generation looks after it has read the roots, and before it writes on.
    LookBeforeCopy,
    /// F5: a generation looks after it has read the old log, and before its first checkpoint.
    LookBeforeRoot,
    /// S9: a log block behind the copied ones shows that its generation had a root.
    LogShowsRoot,
    /// G1: a settled root announces a growth before any new block is written.
    AnnounceGrowth,
    /// G1: an announced growth is committed before any other.
    KeepPlan,
    /// G2: the blocks of earlier maps and rings never take a page.
    RetireBlocks,
    /// G3: the newest root decides the layout, and not the label.
    RootDecidesLayout,
    /// G4: the root that commits a growth has an empty log.
    CommitEmptyLog,
    /// S10: a request is logged only if its rows fit into the packed tree, and the packing reaches
    /// every gap.
    RecordFits,
}

impl Rule {
    /// The rules that the store asks [`Rules`] about.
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

    /// The rules that the store follows without asking. Only the model can leave one out.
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

    /// The rules of an online growth. `docs/internals/growth.md` has them.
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

/// One leader's use of the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Generation {
    /// Counts the generations. It decides the turn.
    pub number: u64,
    /// The leader's term. A damaged marker can repeat a number, but not a term.
    pub term: u64,
}

/// The identity of a root.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct RootName {
    /// The generation that wrote the root.
    pub generation: Generation,
    /// One higher than that of the root before.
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
        #[cfg(any(test, feature = "testing"))]
        if self.left_out == Some(_rule) {
            return false;
        }
        true
    }

    /// The turn whose root slots, ring and zone a generation uses (S1).
    pub fn turn(self, generation: u64) -> u64 {
        if self.hold(Rule::OwnTurn) {
            generation % TURNS
        } else {
            0
        }
    }

    /// The number that a generation must take instead of its `own`, after it has found the `newest`
    /// root. `None` if it may go on (S1).
    pub fn renumber(self, own: u64, newest: u64) -> Option<u64> {
        let shares_turn = own % TURNS == newest % TURNS && self.hold(Rule::SkipTurn);
        (own <= newest || shares_turn).then(|| own.max(newest) + 1)
    }

    /// Like [`renumber`](Self::renumber). While the newest root has one copy, the generation also
    /// leaves the turn of the root before, whose log would count again without that copy (S1).
    pub fn number_after_roots(self, own: u64, found: FoundRoots) -> Option<u64> {
        let holds_fallback = found
            .fallback
            .is_some_and(|fallback| fallback % TURNS == own % TURNS);
        self.renumber(own, found.newest)
            .or((holds_fallback && self.hold(Rule::SpareFallback)).then_some(own + 1))
    }

    /// Whether a generation may carry out requests (S2).
    pub fn may_serve(self, first_root_is_settled: bool) -> bool {
        first_root_is_settled || !self.hold(Rule::ServeAfterRoot)
    }

    /// Whether one valid root is newer than another (S3).
    pub fn is_newer(self, one: RootName, other: RootName) -> bool {
        let order = |root: RootName| {
            (
                self.hold(Rule::GenerationFirst).then_some(root.generation.number),
                root.seq,
            )
        };
        order(one) > order(other)
    }

    /// Whether a valid block is the one that the log goes on with (S3).
    pub fn continues_log(self, expected: LogName, found: LogName) -> bool {
        (found.generation == expected.generation || !self.hold(Rule::LogGeneration))
            && (found.number == expected.number || !self.hold(Rule::LogNumber))
    }

    /// Whether a valid block shows that an `heir` has served, although no root of it is found (S9). It
    /// has `copied` so many log blocks at most.
    pub fn has_served(self, heir: Generation, copied: u64, found: LogName) -> bool {
        found.generation == heir && found.number >= copied && self.hold(Rule::LogShowsRoot)
    }

    /// The slot of a root in its turn (S4).
    pub fn slot(self, seq: u64) -> u64 {
        if self.hold(Rule::TwoSlots) { seq % SLOTS } else { 0 }
    }

    /// Whether a root may be written (S4). Its tree has records from the log blocks below `log_until`.
    pub fn may_write_root(self, pages_are_durable: bool, log_durable: u64, log_until: u64) -> bool {
        (pages_are_durable || !self.hold(Rule::RootAfterPages))
            && (log_durable >= log_until || !self.hold(Rule::RootAfterLog))
    }

    /// Whether a durable root is settled, so that its zone and the log blocks that it frees may be
    /// written (S4).
    pub fn is_settled(self, has_looked: bool) -> bool {
        has_looked || !self.hold(Rule::SettleAfterLook)
    }

    /// Whether a look that begins now confirms an answer (S5). The answer shows records from the log
    /// blocks below `log_until`.
    pub fn look_confirms(self, log_durable: u64, log_until: u64) -> bool {
        log_durable >= log_until || !self.hold(Rule::AnswerDurable)
    }

    /// Whether a look lets this generation go on (S5). `marker` is the number in the marker of the
    /// next turn, or `None` if that block is invalid.
    pub fn look_succeeds(self, own: u64, marker: Option<u64>) -> bool {
        marker.is_some_and(|marker| marker <= own) || !self.hold(Rule::LookForSuccessor)
    }
}

/// The decisions of an online growth.
impl Rules {
    /// Whether a growth to `wanted` may begin, if the newest root has announced `planned` (G1).
    pub fn may_announce<L: Eq>(self, planned: Option<L>, wanted: L) -> bool {
        planned.is_none_or(|planned| planned == wanted) || !self.hold(Rule::KeepPlan)
    }

    /// Whether the new map and its root may follow a settled root (G1, G4).
    pub fn may_commit_growth(self, is_announced: bool, is_log_empty: bool) -> bool {
        (is_announced || !self.hold(Rule::AnnounceGrowth))
            && (is_log_empty || !self.hold(Rule::CommitEmptyLog))
    }
}

/// Turns of each seat, in a store without a fence. Seat 0 owns turns 0 and 1, and seat 1 the
/// others.
pub const SEAT_TURNS: u64 = 2;

/// A valid copy of a marker, in a store without a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marker<H = u64> {
    /// The last generation that took this turn.
    pub number: u64,
    /// The host that has the seat, if the operator has named one.
    pub host: Option<H>,
}

/// The two copies of a marker. An invalid copy is `None`.
pub type MarkerCopies<H = u64> = [Option<Marker<H>>; 2];

/// The markers of all turns.
pub type Markers<H = u64> = [MarkerCopies<H>; TURNS as usize];

/// The writes that make a marker durable. Each begins when the one before has completed.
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

/// The findings of a generation in the root slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FoundRoots {
    /// The generation of the newest root.
    pub newest: u64,
    /// If that root has only one valid copy: the generation of the root that would count without
    /// it.
    pub fallback: Option<u64>,
}

/// How a generation with a seat goes on after it has read the roots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterRoots {
    /// It copies the log of the newest root.
    CopyLog,
    /// It begins again, in the other turn of its seat.
    OtherTurn,
    /// It writes the newest root again, which is of its own seat, and reads the roots again.
    CompleteRoot,
    /// It has a successor.
    Stop,
}

/// The decisions of a store without a fence. `seat` is 0 or 1.
impl Rules {
    /// The number in a marker, or `None` if it is unknown (F3).
    pub fn marker_number<H>(self, copies: &MarkerCopies<H>) -> Option<u64> {
        let count = if self.hold(Rule::EitherMarkerCopy) { 2 } else { 1 };
        let highest = copies[..count].iter().flatten().map(|copy| copy.number).max();
        highest.or((!self.hold(Rule::DoubtMarker)).then_some(0))
    }

    /// How to replace a marker, so that a torn write leaves a valid copy (F3).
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
    pub fn has_seat<H: Copy + Eq>(self, seat: u64, host: H, markers: &Markers<H>) -> bool {
        let of_seat = &markers[(seat * SEAT_TURNS) as usize..][..SEAT_TURNS as usize];
        of_seat.iter().flatten().flatten().all(|copy| match copy.host {
            Some(named) => named == host || !self.hold(Rule::OwnHost),
            None => !self.hold(Rule::NamedSeat),
        })
    }

    /// The number of a new generation, or `None` if a marker is unknown (F1, F3). `before` is its
    /// number so far, after [`AfterRoots::OtherTurn`].
    pub fn seat_number<H>(self, seat: u64, markers: &Markers<H>, before: Option<u64>) -> Option<u64> {
        let number = |turn: u64| self.marker_number(&markers[turn as usize]);
        let next = (0..TURNS).try_fold(0, |highest, turn| Some(number(turn)?.max(highest)))? + 1;
        let first = seat * SEAT_TURNS;
        let turn = match before {
            _ if !self.hold(Rule::OwnSeat) => next % TURNS,
            Some(before) => first + (before + 1) % SEAT_TURNS,
            // The turn with the lower marker seldom holds the newest root.
            None => first + u64::from(number(first + 1) <= number(first)),
        };
        Some(next + (turn + TURNS - next % TURNS) % TURNS)
    }

    /// Whether a host may read the markers from which it takes a turn (F2).
    pub fn may_take_turn(self, own_writes_have_ended: bool) -> bool {
        own_writes_have_ended || !self.hold(Rule::WaitForOwnWrites)
    }

    /// Whether a look lets this generation go on (F3).
    pub fn seat_look_succeeds<H>(self, own: u64, markers: &Markers<H>) -> bool {
        (0..TURNS)
            .filter(|&turn| turn == (own + 1) % TURNS || self.hold(Rule::LookAtAll))
            .all(|turn| self.look_succeeds(own, self.marker_number(&markers[turn as usize])))
    }

    /// The next step of generation `own` (F1, F4). The look began after the roots were read.
    pub fn after_roots(self, own: u64, found: FoundRoots, look_has_succeeded: bool) -> AfterRoots {
        let (turn, newest) = (own % TURNS, found.newest % TURNS);
        let holds_fallback = found.fallback.is_some_and(|fallback| fallback % TURNS == turn);
        if found.newest >= own || !look_has_succeeded && self.hold(Rule::LookBeforeCopy) {
            AfterRoots::Stop
        } else if newest == turn && self.hold(Rule::OtherTurn) {
            AfterRoots::OtherTurn
        } else if !holds_fallback || !self.hold(Rule::SpareFallback) {
            AfterRoots::CopyLog
        } else if newest / SEAT_TURNS == turn / SEAT_TURNS {
            AfterRoots::CompleteRoot
        } else {
            AfterRoots::OtherTurn
        }
    }

    /// Whether the first checkpoint may begin (F5). The look began after the old log was read.
    pub fn may_begin_first_root(self, look_has_succeeded: bool) -> bool {
        look_has_succeeded || !self.hold(Rule::LookBeforeRoot)
    }

    /// Whether the hand-over of a seat may read the markers (F2).
    pub fn may_hand_over(self, old_writes_have_ended: bool) -> bool {
        old_writes_have_ended || !self.hold(Rule::WaitForOldHost)
    }

    /// The marker that gives a turn to this host, or `None` if the old one is unknown (F1).
    pub fn handed_over<H>(self, old: &MarkerCopies<H>, host: H) -> Option<Marker<H>> {
        let number = self.marker_number(old)?;
        Some(Marker {
            number: if self.hold(Rule::KeepNumbers) { number } else { 0 },
            host: Some(host),
        })
    }
}
