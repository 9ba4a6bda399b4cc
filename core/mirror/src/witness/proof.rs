//! Carries the proof that the witness is shared from one pairing to the next (C8).
//!
//! If the hosts used two clones of the witness, each could win a claim on its own, which is split brain. So
//! a follower's header names the witness only after it has seen the leader's writes there. If the witness
//! is unreachable at the end of a resync, the proof of the previous pairing stands in.
//!
//! That proof lives in memory, because an invitation erases the witness from the follower's header. Losing
//! it in a crash is safe: until there is new proof, the replica can lead only with its peer's consent.

use crate::rules::{Head, PairId, WitnessId};

#[derive(Debug, Default)]
pub(crate) struct InheritedProof {
    witness: Option<WitnessId>,
    /// The leader's pairing and its invitation. After an interrupted resync, its header has one of them.
    pairs: [Option<PairId>; 2],
    /// The last conclusive check has shown that the hosts use different devices.
    is_refuted: bool,
}

impl InheritedProof {
    pub(crate) const fn witness(&self) -> Option<WitnessId> {
        self.witness
    }

    /// This host begins to follow `leader`, and replaces its header `own` by `next`.
    pub(crate) fn begin_session(&mut self, own: &Head, next: &Head, leader: &Head) {
        let is_resumed = leader.pair.is_some() && self.pairs.contains(&leader.pair);
        // A leader that names no witness has seen the proof refuted.
        let remembered = if is_resumed && leader.witness == self.witness {
            self.witness
        } else {
            None
        };
        self.witness = if self.is_refuted {
            None
        } else {
            own.witness_shared_with(leader).or(remembered)
        };
        self.pairs = [leader.pair, next.pair];
    }

    pub(super) fn note_check(&mut self, is_shared: Option<bool>) {
        self.is_refuted = is_shared.map_or(self.is_refuted, |is_shared| !is_shared);
        if self.is_refuted {
            self.witness = None;
        }
    }
}
