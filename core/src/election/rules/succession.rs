//! The decisions that prevent split brain, one small function per rule. Both the election stages and the
//! model checker call them.
//!
//! A leader is *silent* when it issues no more writes, as are all ballots up to the superblock's
//! `silent_up_to`. A *void* ballot was given up before it served. The *claim* names a leader in the
//! superblock.
//!
//! `own` is always this node's ballot. The `safety` module describes the numbered rules, and W, the longest
//! time that a write may take. Outside tests, `safety::holds` is always true and `safety::left_out` false.

use crate::bounds::READINGS_TO_VOID;
use crate::election::rules::log::Log;
use crate::format::ids::{Ballot, Mark, Term};
use crate::format::{PackedEntry, SuperBlock};
use crate::platform::event::Silenced;
use crate::platform::time::Duration;
use crate::safety::{self, Rule};
use crate::superblock::{Copies, SuperView};

/// R5: the higher ballot in the log for which `own` must be given up. A ballot whose fence was
/// confirmed counts too, because its claim may still land.
pub fn aborts_for(log: &Log, own: Ballot) -> Option<Ballot> {
    let highest = if safety::holds(Rule::AbortForFenced) {
        Ballot::highest(log.ballots())
    } else {
        log.highest()
    };
    highest.filter(|&highest| highest > own && safety::holds(Rule::Abort))
}

/// R6 and R8: whether `silent_up_to` covers `own`, which then must not serve.
pub const fn is_overtaken(view: &SuperView, own: Ballot) -> bool {
    view.state.silent_up_to.covers(own)
}

/// R6 and R8: whether a lower ballot of the same term has claimed the superblock. `own` then must
/// not claim it, because programs use the term as a fencing token.
pub(crate) fn is_term_taken(view: &SuperView, own: Ballot) -> bool {
    let server = view.state.server;
    server.is_some_and(|server| server.term == own.term && server.rid < own.rid)
}

/// R7: the lower ballots of other nodes in the merged log. Each must be silent before `own` is claimed.
pub fn victims(log: &Log, own: Ballot) -> impl Iterator<Item = &PackedEntry> {
    let lower = move |entry: &&PackedEntry| entry.ballot() < own && entry.ballot().rid != own.rid;
    // A test can disable the rule, which leaves only the highest of them.
    let only = if safety::holds(Rule::SilenceAll) {
        None
    } else {
        log.entries()
            .iter()
            .filter(lower)
            .map(|entry| entry.ballot())
            .max()
    };
    log.entries()
        .iter()
        .filter(lower)
        .filter(move |entry| only.is_none_or(|only| entry.ballot() == only))
}

/// R7: why a predecessor is silent without a new fence, if it is.
///
/// `quiet_ms` is the time within which its lease guarantees that it stops writing, or 0 without a lease.
/// `waited` is the time since the seal.
pub fn is_silent(
    victim: Ballot,
    quiet_ms: u32,
    fence_confirmed: bool,
    void_term: Term,
    silent_up_to: Mark,
    waited: Duration,
    clock_error_ppm: u32,
) -> Option<Silenced> {
    if void_term >= victim.term {
        Some(Silenced::Void)
    } else if silent_up_to.covers(victim) {
        Some(Silenced::Stopped)
    } else if fence_confirmed {
        Some(Silenced::FencedBefore)
    } else if quiet_ms > 0 && waited > quiet_time(quiet_ms, clock_error_ppm) {
        Some(Silenced::LeaseRanOut)
    } else {
        None
    }
}

/// How long to wait for `quiet_ms` if both clocks may be wrong by `clock_error_ppm`.
pub const fn quiet_time(quiet_ms: u32, clock_error_ppm: u32) -> Duration {
    let quiet = Duration::from_millis(quiet_ms as u64);
    // The two clocks may differ by `error` microseconds per second. The divisions turn microseconds into
    // whole seconds and round down, so the error of one more second is added.
    let error = 2 * clock_error_ppm as u64;
    Duration(quiet.0 + quiet.divided(1_000).divided(1_000).0 * error + error)
}

/// R8: whether the superblock names another live server that was not silenced. If so, `own` may
/// not claim yet.
pub(crate) fn is_named_beside(
    view: &SuperView,
    own: Ballot,
    mut silenced: impl Iterator<Item = Ballot>,
) -> bool {
    let named = view.live_server().filter(|named| named.rid != own.rid);
    named.is_some_and(|named| !silenced.any(|victim| victim.rid == named.rid))
        && safety::holds(Rule::SilenceNamed)
}

/// R8: names `own` as server, and marks all lower ballots as silent.
pub const fn claim(state: &mut SuperBlock, own: Ballot) {
    state.alone = false;
    state.silent_up_to = Mark::below(own);
    state.server = Some(own);
    state.server_addr = None;
}

/// R9: the result of a read of the superblock for a leader that stops.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Stopping {
    /// Nothing is left to write.
    Over {
        /// This leader's own clean stop is completely written.
        clean: bool,
    },
    /// The superblock does not name the ballot: its claim has not landed.
    Unnamed,
    /// The superblock names the ballot: the clean stop is to be written.
    Named,
}

/// R9: decides the next step of a leader that stops.
pub fn stopping(view: &SuperView, own: Ballot) -> Stopping {
    let named = view.names(own);
    // A ballot that is named and also marked as silent has begun its own clean stop, which counts only once
    // the update is complete. If it is marked but not named, a successor has silenced it.
    if is_overtaken(view, own) && (!named || view.is_complete()) {
        Stopping::Over { clean: named }
    } else if named {
        Stopping::Named
    } else {
        Stopping::Unnamed
    }
}

/// R9: marks `own` as silent, and removes the server's address.
pub fn stop(state: &mut SuperBlock, own: Ballot) {
    state.silent_up_to = state.silent_up_to.max(Mark::at(own));
    state.server_addr = None;
}

/// R3: counts a read that does not name a ballot whose claim failed. The count restarts unless
/// both copies are equal.
pub const fn unnamed_readings(copies: Copies, before: u8) -> u8 {
    match copies {
        Copies::Equal => before.saturating_add(1),
        Copies::Newer(_) | Copies::Only(_) => 0,
    }
}

/// R3: whether a ballot may be declared void. That is allowed before its claim is issued. After a
/// failed claim and W, it takes enough consecutive reads that do not name the ballot.
pub fn may_void(claimed: bool, unnamed: u8) -> bool {
    !claimed || unnamed >= READINGS_TO_VOID || safety::left_out(Rule::NoVoidAfterClaim)
}

/// Whether a leadership check renews the read lease of `own`. The region must show no higher ballot, and
/// the superblock, read afterwards, must not have moved past `own`.
#[doc(alias = "lease renewal")]
pub fn look_gives_right(log: &Log, view: &SuperView, own: Ballot) -> bool {
    // On a new volume no ballot was named yet.
    let named = view.state.server.is_none_or(|server| server <= own);
    aborts_for(log, own).is_none() && named && !is_overtaken(view, own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ids::{BootId, Fingerprint, HostId, Rid, VolumeId, VolumeKey};
    use crate::format::{FenceParam, Geometry, LogEntry};

    fn ballot(term: u64, rid: u64) -> Ballot {
        Ballot {
            term: Term(term),
            rid: Rid::new(rid).unwrap(),
        }
    }

    fn entry(term: u64, rid: u64, quiet_ms: u32) -> PackedEntry {
        PackedEntry::from(&LogEntry {
            ballot: ballot(term, rid),
            host: HostId(0),
            boot: BootId::default(),
            addr: core::net::SocketAddr::from(([10, 0, 0, 1], 1)),
            quiet_ms,
            fence_confirmed: false,
            fence_param: FenceParam::default(),
        })
    }

    fn log(ballots: &[(u64, u64)]) -> Log {
        let mut log = Log::new();
        for &(term, rid) in ballots {
            log.add(&entry(term, rid, 0), Mark::NONE, &|_| Term(0));
        }
        log
    }

    fn view(server: Option<Ballot>, silent_up_to: Mark, copies: Copies) -> SuperView {
        let state = SuperBlock {
            volume: VolumeId([3; 16]),
            seq: 4,
            quorum_count: 2,
            alone: false,
            silent_up_to,
            server,
            server_addr: None,
            server_fingerprint: Fingerprint::default(),
            unmount_barrier: 0,
            geometry: Geometry::plan(4096, 64).unwrap(),
            key: VolumeKey([9; 32]),
        };
        SuperView { state, copies }
    }

    /// Covers safety rule R5.
    #[test]
    fn only_higher_ballot_aborts_candidacy() {
        let own = ballot(4, 5);
        assert_eq!(aborts_for(&log(&[(4, 5), (4, 4), (3, 9)]), own), None);
        assert_eq!(
            aborts_for(&log(&[(4, 5), (4, 6), (5, 1)]), own),
            Some(ballot(5, 1))
        );
    }

    /// Covers safety rule R5.
    #[test]
    fn fenced_higher_ballot_still_aborts_candidacy() {
        let own = ballot(4, 5);
        let mut log = log(&[(4, 5), (4, 6), (5, 1)]);
        log.confirm_fence(ballot(5, 1));
        assert_eq!(aborts_for(&log, own), Some(ballot(5, 1)));
    }

    /// Covers safety rule R7.
    #[test]
    fn all_lower_ballots_are_fence_targets() {
        let log = log(&[(4, 5), (4, 4), (3, 9), (4, 6)]);
        let mut found: heapless::Vec<Ballot, 4> =
            victims(&log, ballot(4, 5)).map(PackedEntry::ballot).collect();
        found.sort_unstable();
        assert_eq!(found, [ballot(3, 9), ballot(4, 4)]);
    }

    /// Covers safety rule R7.
    #[test]
    fn ballot_is_quiesced_only_if_void_stopped_fenced_or_expired() {
        let at = Mark::at(ballot(4, 5));
        let below = Mark::below(ballot(4, 5));
        let second = Duration::from_secs(1);
        for ((quiet_ms, fence_confirmed), void_term, silent_up_to, waited, silent) in [
            ((0, false), 3, below, second.times(99), None),
            ((0, false), 4, below, Duration::ZERO, Some(Silenced::Void)),
            ((0, false), 3, at, Duration::ZERO, Some(Silenced::Stopped)),
            ((0, true), 3, below, Duration::ZERO, Some(Silenced::FencedBefore)),
            ((1_000, false), 3, below, second, None),
            ((1_000, false), 3, below, second + Duration(200), None),
            (
                (1_000, false),
                3,
                below,
                second + Duration(201),
                Some(Silenced::LeaseRanOut),
            ),
        ] {
            let victim = ballot(4, 5);
            assert_eq!(
                is_silent(
                    victim,
                    quiet_ms,
                    fence_confirmed,
                    Term(void_term),
                    silent_up_to,
                    waited,
                    50
                ),
                silent
            );
        }
    }

    #[test]
    fn lease_wait_adds_twice_the_clock_error() {
        assert_eq!(quiet_time(10_000, 0), Duration::from_secs(10));
        assert_eq!(quiet_time(10_000, 100), Duration(10_000_000 + 2_000 + 200));
    }

    /// Covers safety rule R9.
    #[test]
    fn clean_stop_completes_when_both_copies_record_it() {
        let own = ballot(4, 5);
        let at = Mark::at(own);
        let below = Mark::below(own);
        let other = Some(ballot(5, 1));
        for (server, silent_up_to, copies, expected) in [
            (Some(own), below, Copies::Equal, Stopping::Named),
            (Some(own), at, Copies::Newer(1), Stopping::Named),
            (Some(own), at, Copies::Equal, Stopping::Over { clean: true }),
            (None, Mark::NONE, Copies::Equal, Stopping::Unnamed),
            (other, at, Copies::Only(0), Stopping::Over { clean: false }),
        ] {
            assert_eq!(stopping(&view(server, silent_up_to, copies), own), expected);
        }
    }

    /// Covers safety rule R3.
    #[test]
    fn leadership_claim_is_voided_only_if_absent_from_two_reads() {
        assert!(may_void(false, 0));
        let mut unnamed = 0;
        for (copies, may) in [
            (Copies::Equal, false),
            (Copies::Only(0), false),
            (Copies::Equal, false),
            (Copies::Equal, true),
        ] {
            unnamed = unnamed_readings(copies, unnamed);
            assert_eq!(may_void(true, unnamed), may);
        }
    }

    #[test]
    fn leadership_check_fails_if_superseded() {
        let own = ballot(4, 5);
        let named = view(Some(own), Mark::below(own), Copies::Equal);
        assert!(look_gives_right(&log(&[(4, 5), (3, 1)]), &named, own));
        assert!(!look_gives_right(&log(&[(4, 5), (5, 1)]), &named, own));
        let stopped = view(Some(own), Mark::at(own), Copies::Equal);
        assert!(!look_gives_right(&log(&[(4, 5)]), &stopped, own));
        let succeeded = view(Some(ballot(5, 1)), Mark::below(own), Copies::Equal);
        assert!(!look_gives_right(&log(&[(4, 5)]), &succeeded, own));
    }

    /// Covers safety rules R8 and R9.
    #[test]
    fn leadership_claim_and_clean_stop_advance_quiesced_watermark() {
        let own = ballot(4, 5);
        let mut state = view(None, Mark::NONE, Copies::Equal).state;
        claim(&mut state, own);
        assert_eq!((state.server, state.silent_up_to), (Some(own), Mark::below(own)));
        stop(&mut state, own);
        assert_eq!((state.server, state.silent_up_to), (Some(own), Mark::at(own)));
    }
}
