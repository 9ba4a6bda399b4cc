//! The decisions that the store's safety rests on, without I/O. `docs/internals/store.md` has the
//! rules S1 to S8, and the reasons.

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
    pub const BUILT_IN: [Self; 8] = [
        Self::EitherLogCopy,
        Self::BothLogCopies,
        Self::DoubtDamage,
        Self::ReadLogAgain,
        Self::CheckSession,
        Self::NumberSessions,
        Self::FirstSessionNumber,
        Self::EndCallsWithSession,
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
