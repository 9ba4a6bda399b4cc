//! Keeps a process's clients from moving to a history that lacks the writes that they have seen (C20).
//!
//! That applies in split brain, and also before the hosts know of it: a leader that has outlived a
//! promotion may have acknowledged writes that nobody gave up. A promotion first watches the witness for
//! seconds, so one that shows soon after a leader's last response began while that leader served.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ostrakon_core::{Ballot, Instant, VolumeId};
use ostrakon_mirror::history::BRANCH_LEASE;
use ostrakon_offline::mirror::Rivalry;

/// What this process's clients of one volume have followed.
#[derive(Debug, Default)]
pub(super) struct Followed {
    /// The last leader that one was connected to.
    leader: Option<Ballot>,
    /// That leader's last response, and whether the witness was read since.
    responded_at: Option<Instant>,
    has_seen_witness: bool,
    has_outlived_promotion: bool,
    /// The last copies of the superblock that named no rival.
    pub(super) superblocks: [Vec<u8>; 2],
    /// The clients are kept from a rival, and that was logged.
    pub(super) is_held: bool,
}

/// It outlives a mount, because an evicted gateway rejoins with the same clients.
static VOLUMES: Mutex<BTreeMap<[u8; 16], Followed>> = Mutex::new(BTreeMap::new());

impl Followed {
    pub(super) fn with<T>(volume: VolumeId, access: impl FnOnce(&mut Self) -> T) -> T {
        let mut volumes = VOLUMES.lock().unwrap_or_else(PoisonError::into_inner);
        access(volumes.entry(volume.0).or_default())
    }

    pub(super) fn note_response(&mut self, leader: Ballot, at: Instant) {
        if self.leader.replace(leader) != Some(leader) {
            self.has_outlived_promotion = false;
            self.is_held = false;
        }
        if self.responded_at < Some(at) {
            self.responded_at = Some(at);
            self.has_seen_witness = false;
        }
    }

    /// Whether [`note_witness`](Self::note_witness) is due. A promotion watches for longer than the lease.
    pub(super) fn needs_witness(&self, now: Instant) -> bool {
        !self.has_seen_witness && self.responded_at.is_some_and(|at| now.since(at) < BRANCH_LEASE)
    }

    pub(super) fn note_witness(&mut self, now: Instant, rivalry: Rivalry) {
        if self.needs_witness(now) {
            self.has_seen_witness = true;
            let is_below_floor =
                (self.leader.zip(rivalry.promotion)).is_some_and(|(leader, floor)| leader.term <= floor);
            self.has_outlived_promotion |= is_below_floor;
        }
    }

    pub(super) fn is_other(&self, named: Option<Ballot>) -> bool {
        self.leader.is_some() && named != self.leader
    }

    /// Whether another leader, whose device shows `rivalry`, may lack writes that these clients have seen.
    pub(super) fn is_rival(&self, named: Option<Ballot>, rivalry: Rivalry) -> bool {
        let is_promoted = (named.zip(rivalry.promotion)).is_some_and(|(named, floor)| named.term > floor);
        rivalry.is_split || (self.has_outlived_promotion && is_promoted)
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Duration, Rid, Term};

    use super::*;

    #[test]
    fn clients_follow_a_promotion_only_if_it_came_after_their_leader_stopped() {
        let [old, promoted] = [5, 101].map(|term| {
            Rid::new(1).map(|rid| Ballot {
                term: Term(term),
                rid,
            })
        });
        let pending = Rivalry {
            promotion: Some(Term(100)),
            ..Rivalry::default()
        };
        for (leader, promoted_at_s, is_held) in [(old, 0, true), (old, 4, false), (promoted, 0, false)] {
            let mut followed = Followed::default();
            followed.note_response(leader.unwrap(), Instant(0));
            followed.note_witness(Instant(0) + Duration::from_secs(promoted_at_s), pending);
            assert_eq!(followed.is_rival(promoted, pending), is_held);
            assert!(!followed.is_rival(promoted, Rivalry::default()));
        }
    }
}
