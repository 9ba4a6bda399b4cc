//! Names the election's safety rules, so that tests can disable one and verify that the checkers catch it.
//!
//! Only the `rules-off` feature allows that. In any other build `holds` is a constant, and this module
//! generates no code. A platform asserts that with [`FOR_TESTS_ONLY`].
//!
//! # How an election works
//!
//! *Voters* write their votes to random blocks among the 64 of the disk's *quorum region*. A candidacy is
//! identified by its *ballot*: a term and the node's random ID, the *rid*.
//!
//! Each block also holds the *election log*, which lists the elected ballots. A voter merges the logs of all
//! blocks that it reads, and writes the result with its vote, so a winner knows every predecessor. The winner
//! then takes three steps:
//!
//! 1. It *seals* its ballot: writes it to so many blocks that every later candidate will see it.
//! 2. It *silences* every earlier leader that has not stopped cleanly: fences it, or waits out its lease.
//! 3. It *claims* the superblock, which then names it as *server*.
//!
//! A leader's last write is its *clean stop*, which saves it from being fenced. *W* is the longest time that a
//! write may take, [`Config::write_time_max`](crate::Config::write_time_max).
//!
//! # Rules and assumptions
//!
//! This crate's documentation cites both by number. [`Rule`] describes the rules R1 to R10. R11 purges
//! fenced leaders from a long election log, and R12 recovers from one that overflows. The assumptions
//! are:
//!
//! - A1: a read returns the last completed write. During a write, it may return a mix of old and new sectors.
//! - A2: data that any host has read is durable.
//! - A3: a write takes effect within W (`Config::write_time_max`), or never.
//! - A4: a fenced host issues no more writes. One that is in flight lands within W, or never.
//! - A5: at most [P](crate::format::VolumeFormat::voters_max) voters take part in an election at once.

/// Whether this build can disable rules, or has the simulator's insecure keys. Every platform refuses to
/// compile if this is true.
pub const FOR_TESTS_ONLY: bool = cfg!(any(feature = "rules-off", ostrakon_sim));

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal $(if $only:meta)?,)*) => {
        /// A rule, or a part of one that can be disabled separately.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Rule {
            $($(#[$doc])* $(#[cfg($only)])? $rule,)*
        }

        impl Rule {
            /// All rules.
            pub const ALL: &'static [Self] = &[$($(#[cfg($only)])? Self::$rule),*];

            /// The rule's command-line name, which begins with its number if it has one.
            pub const fn name(self) -> &'static str {
                match self {
                    $($(#[cfg($only)])? Self::$rule => $name,)*
                }
            }
        }
    };
}

rules! {
    /// R1: logs are merged whatever the term of their block.
    MergeAllTerms = "r1-merge-all-terms",
    /// R2: a write that failed is outstanding until W has passed.
    OneWrite = "r2-one-write",
    /// R3: no second candidacy after a stop that was not clean.
    OneBallot = "r3-one-ballot",
    /// R3: a ballot is not declared void after its claim was issued.
    NoVoidAfterClaim = "r3-no-void-after-claim",
    /// R4: a winner first seals its ballot: it writes it to so many blocks that every later reader sees it.
    Seal = "r4-seal",
    /// R5: a higher live ballot ends a candidacy.
    Abort = "r5-abort",
    /// R5: a higher ballot ends a candidacy even if it was fenced, because its claim may still
    /// land.
    AbortForFenced = "r5-abort-for-fenced",
    /// R6 and R8: a ballot that `silent_up_to` covers is given up.
    CheckSilent = "r6-check-silent",
    /// R7: predecessors are silenced: the winner makes sure that they issue no more writes.
    Silence = "r7-silence",
    /// R7: all predecessors are silenced, not only the highest of them.
    SilenceAll = "r7-silence-all",
    /// R7: the server that the superblock names is a predecessor, whatever the region says.
    SilenceNamed = "r7-silence-named",
    /// R7: a clean stop counts only if both copies of the superblock have it.
    StopInBoth = "r7-stop-in-both",
    /// R7: a log entry says that its ballot is fenced only when that was confirmed.
    FenceConfirmed = "r7-fence-confirmed",
    /// R8: the superblock is read again after the predecessors were silenced.
    ReadAgain = "r8-read-again",
    /// R8: an update goes first to the copy that does not hold the newest state.
    CopyOrder = "r8-copy-order",
    /// R8: of two superblock states, the one with the higher ballot is newer, whatever their sequence
    /// numbers.
    BallotBeforeNumber = "r8-ballot-before-number",
    /// R8: an update may rely on one copy if the other is unwritable.
    OneCopyIsEnough = "r8-one-copy-is-enough",
    /// R9: a leader reads the superblock first, and writes its clean stop only if it is still
    /// named.
    StopReads = "r9-stop-reads",
    /// R9: the clean stop waits for every other write.
    StopLast = "r9-stop-last",
    /// R9: the clean stop waits until the platform has stepped down.
    StopAfterPlatform = "r9-stop-after-platform",
    /// R10: a block that does not verify is not empty.
    InvalidIsNotEmpty = "r10-invalid-is-not-empty",
    /// R10: a single valid copy of the superblock counts only if two passes in a row show it.
    TwoPasses = "r10-two-passes",
    /// Read lease: a renewal reads the superblock last.
    LookEndsWithSuper = "lease-look-ends-with-super",
    /// Read lease: a leader acts only while its lease is valid.
    WithinRight = "lease-within-right",
    /// Read lease: the clean stop also needs a valid lease.
    StopWithinRight = "lease-stop-within-right",
    /// R12: elections continue when the region lists more ballots than the merged log can hold.
    OverflowRecovery = "r12-overflow-recovery" if feature = "rules-off",
    /// A durable application's fenced client keeps what it holds until it can no longer write.
    ClientQuarantine = "client-quarantine" if feature = "rules-off",
    /// A fenced client that has closed keeps what it holds for W, because a failed write may still land.
    ClientCloseWait = "client-close-wait" if feature = "rules-off",
    /// A new leader fences no client during its first recovery time, because an outage may just have ended.
    ClientFenceDelay = "client-fence-delay" if feature = "rules-off",
    /// Other clients can at most double the wait for a fenced client's reclaim.
    ClientWaitBound = "client-wait-bound" if feature = "rules-off",
    /// Firmware kit: the leader repairs the redundant structures of a shared memory chip.
    RepairChip = "fram-repair" if feature = "rules-off",
    /// Firmware kit: a read of an SPI chip's status register sends a harmless argument.
    HarmlessStatusRead = "fram-harmless-status-read" if feature = "rules-off",
    /// Firmware kit: the arbiter suspends a peer that keeps hanging on the bus.
    SuspendPeer = "fram-suspend-peer" if feature = "rules-off",
    /// Firmware kit: a board that has worked through an outage keeps its ballot until its work has stopped.
    KeepBallot = "outage-keep-ballot" if feature = "rules-off",
    /// Firmware kit: a board fences its peer before it claims a volume that has had no server.
    FenceFirst = "outage-fence-first" if feature = "rules-off",
}

/// Whether each of these rules holds. Only test builds name them, because the released [`Rule`] cannot grow.
macro_rules! later_rules {
    ($($function:ident = $rule:ident $(if $only:meta)?,)*) => {
        $($(#[cfg($only)])?
        #[inline(always)]
        pub(crate) fn $function() -> bool {
            #[cfg(feature = "rules-off")]
            return holds(Rule::$rule);
            #[cfg(not(feature = "rules-off"))]
            true
        })*
    };
}

later_rules! {
    recovers_from_overflow = OverflowRecovery,
    keeps_ballot = KeepBallot,
    fences_first = FenceFirst,
    quarantines_clients = ClientQuarantine if feature = "store",
    waits_after_close = ClientCloseWait if feature = "store",
    delays_client_fences = ClientFenceDelay if feature = "store",
    bounds_client_waits = ClientWaitBound if feature = "store",
}

/// Whether this rule holds.
#[cfg(not(feature = "rules-off"))]
#[inline(always)]
pub(crate) const fn holds(_rule: Rule) -> bool {
    true
}

/// Whether a test has disabled this rule. Code that depends on this is for tests only.
#[cfg(not(feature = "rules-off"))]
#[inline(always)]
pub(crate) const fn left_out(_rule: Rule) -> bool {
    false
}

#[cfg(feature = "rules-off")]
pub use off::{holds, left_out, switch_off, switch_on_all};

#[cfg(feature = "rules-off")]
mod off {
    use core::sync::atomic::{AtomicU64, Ordering};

    use super::Rule;

    /// One bit for each rule that is off, in the whole process: a test sets it before anything
    /// runs.
    static OFF: AtomicU64 = AtomicU64::new(0);

    const fn bit(rule: Rule) -> u64 {
        1 << rule as u32
    }

    /// Whether this rule holds.
    pub fn holds(rule: Rule) -> bool {
        OFF.load(Ordering::Relaxed) & bit(rule) == 0
    }

    /// Whether a test has disabled this rule. Code that depends on this is for tests only.
    pub fn left_out(rule: Rule) -> bool {
        !holds(rule)
    }

    /// Disables this rule for the whole process.
    pub fn switch_off(rule: Rule) {
        OFF.fetch_or(bit(rule), Ordering::Relaxed);
    }

    /// Enables all rules again.
    pub fn switch_on_all() {
        OFF.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safety_rule_names_are_unique() {
        for (index, rule) in Rule::ALL.iter().enumerate() {
            assert!(
                Rule::ALL[..index].iter().all(|other| other.name() != rule.name()),
                "{}",
                rule.name()
            );
        }
        assert!(Rule::ALL.len() <= 64, "one bit each");
    }

    #[test]
    fn production_build_cannot_disable_safety_rules() {
        assert!(FOR_TESTS_ONLY || Rule::ALL.iter().all(|&rule| holds(rule)));
    }
}
