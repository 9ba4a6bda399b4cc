//! The rules that safety rests on, by name, so that a test can leave one out and see that the
//! checks notice.
//!
//! Only a build with the feature `rules-off` can leave a rule out. In every other build `holds` is
//! a constant, and this module leaves no code. A platform asserts that with [`FOR_TESTS_ONLY`].

/// Whether this build can leave a rule out, or has the simulator's insecure keys. Every platform
/// refuses to compile if this is true.
pub const FOR_TESTS_ONLY: bool = cfg!(any(feature = "rules-off", ostrakon_sim));

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal $(if $only:meta)?,)*) => {
        /// A rule, or the part of a rule that can be left out by itself.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Rule {
            $($(#[$doc])* $(#[cfg($only)])? $rule,)*
        }

        impl Rule {
            /// All rules.
            pub const ALL: &'static [Self] = &[$($(#[cfg($only)])? Self::$rule),*];

            /// The name on a command line. It begins with the number of the rule in the design
            /// document.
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
    /// R4: a candidate that has won seals its ballot before it goes on.
    Seal = "r4-seal",
    /// R5: a higher live ballot ends a candidacy.
    Abort = "r5-abort",
    /// R5: a higher ballot ends a candidacy even if it was fenced, because its claim may still
    /// land.
    AbortForFenced = "r5-abort-for-fenced",
    /// R6 and R8: a ballot that `silent_up_to` covers is given up.
    CheckSilent = "r6-check-silent",
    /// R7: predecessors are silenced.
    Silence = "r7-silence",
    /// R7: all predecessors are silenced, not only the highest of them.
    SilenceAll = "r7-silence-all",
    /// R7: the server that the super block names is a predecessor, whatever the region says.
    SilenceNamed = "r7-silence-named",
    /// R7: a clean stop counts only if both copies of the super block have it.
    StopInBoth = "r7-stop-in-both",
    /// R7: a log entry says that its ballot is fenced only when that was confirmed.
    FenceConfirmed = "r7-fence-confirmed",
    /// R8: the super block is read again after the predecessors were silenced.
    ReadAgain = "r8-read-again",
    /// R8: an update goes first to the copy that does not hold the newest state.
    CopyOrder = "r8-copy-order",
    /// R8: of two states the one with the higher ballot is the newer, whatever their numbers.
    BallotBeforeNumber = "r8-ballot-before-number",
    /// R8: an update may rest on one copy if the other takes no write.
    OneCopyIsEnough = "r8-one-copy-is-enough",
    /// R9: a leader reads the super block first, and writes its clean stop only if it is still
    /// named.
    StopReads = "r9-stop-reads",
    /// R9: the clean stop waits for every other write.
    StopLast = "r9-stop-last",
    /// R9: the clean stop waits until the platform has stepped down.
    StopAfterPlatform = "r9-stop-after-platform",
    /// R10: a block that does not verify is not empty.
    InvalidIsNotEmpty = "r10-invalid-is-not-empty",
    /// R10: a single valid copy of the super block counts only if two passes in a row show it.
    TwoPasses = "r10-two-passes",
    /// Read lease: a look ends with the super block.
    LookEndsWithSuper = "lease-look-ends-with-super",
    /// Read lease: a leader acts only within the right.
    WithinRight = "lease-within-right",
    /// Read lease: the clean stop, too, is written within the right.
    StopWithinRight = "lease-stop-within-right",
    /// R12: elections go on after a partial collect.
    OverflowRecovery = "r12-overflow-recovery" if feature = "rules-off",
}

/// Whether R12 holds. Only test builds name that rule, because the released [`Rule`] cannot grow.
#[inline(always)]
pub(crate) fn recovers_from_overflow() -> bool {
    #[cfg(feature = "rules-off")]
    return holds(Rule::OverflowRecovery);
    #[cfg(not(feature = "rules-off"))]
    true
}

/// Whether this rule holds.
#[cfg(not(feature = "rules-off"))]
#[inline(always)]
pub(crate) const fn holds(_rule: Rule) -> bool {
    true
}

/// Whether a test has left this rule out. Code that depends on this is for tests only.
#[cfg(not(feature = "rules-off"))]
#[inline(always)]
pub(crate) const fn left_out(_rule: Rule) -> bool {
    false
}

#[cfg(feature = "rules-off")]
pub use off::{holds, left_out, switch_off, switch_on_all};

#[cfg(feature = "rules-off")]
mod off {
    use core::sync::atomic::{AtomicU32, Ordering};

    use super::Rule;

    /// One bit for each rule that is off, in the whole process: a test sets it before anything
    /// runs.
    static OFF: AtomicU32 = AtomicU32::new(0);

    const fn bit(rule: Rule) -> u32 {
        1 << rule as u32
    }

    /// Whether this rule holds.
    pub fn holds(rule: Rule) -> bool {
        OFF.load(Ordering::Relaxed) & bit(rule) == 0
    }

    /// Whether a test has left this rule out. Code that depends on this is for tests only.
    pub fn left_out(rule: Rule) -> bool {
        !holds(rule)
    }

    /// From now on this rule does not hold in this process.
    pub fn switch_off(rule: Rule) {
        OFF.fetch_or(bit(rule), Ordering::Relaxed);
    }

    /// From now on all rules hold again.
    pub fn switch_on_all() {
        OFF.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_has_a_name_of_its_own() {
        for (index, rule) in Rule::ALL.iter().enumerate() {
            assert!(
                Rule::ALL[..index].iter().all(|other| other.name() != rule.name()),
                "{}",
                rule.name()
            );
        }
        assert!(Rule::ALL.len() <= 32, "one bit each");
    }

    #[test]
    fn an_ordinary_build_cannot_leave_a_rule_out() {
        assert!(FOR_TESTS_ONLY || Rule::ALL.iter().all(|&rule| holds(rule)));
    }
}
