//! A replica's header, and the invitation that replaces it.
//!
//! The header is the durable state from which a host decides, also after a crash, whether its replica may
//! lead: a standalone one may, a paired one must first exclude its peer, and an out-of-date one may not.

use core::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::Lineage;

/// Identifies a witness. A recreated witness gets a new id.
pub type WitnessId = NonZeroU64;

/// Identifies an invitation, and the pairing that results from it.
pub type PairId = NonZeroU64;

/// Identifies a sync point: a position in the write stream that both replicas record (C11).
pub type SyncPointId = NonZeroU64;

/// Rejects an epoch or sequence number so large that incrementing it might overflow.
pub(crate) fn checked_counter(number: u64) -> Option<u64> {
    (number < 1 << 62).then_some(number)
}

/// The replica state: out of date, paired or standalone.
#[doc(alias = "replica state")]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// Out of date, or blank.
    #[doc(alias = "out of date")]
    #[default]
    Behind,
    /// It was in sync in its epoch. The other replica may have gone standalone since.
    Paired,
    /// Standalone: the only up-to-date replica.
    #[doc(alias = "standalone")]
    Alone,
}

/// The replica header: its durable replication state. The default describes a blank replica.
#[doc(alias = "replica header")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    /// The replica state.
    pub standing: Standing,
    /// Increases with each pairing, and with a promotion.
    pub epoch: u64,
    /// The id of the last pairing or accepted invitation.
    pub pair: Option<PairId>,
    /// The witness at which this replica may claim, or `rank::PROMOTED`.
    pub witness: Option<WitnessId>,
}

/// Orders the replica headers of one history by recency. Only unmigrated replicas yield to it (C18).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Rank {
    /// The header's epoch.
    pub epoch: u64,
    /// Standalone ranks above paired, because it comes later within an epoch.
    pub is_alone: bool,
}

impl Head {
    /// `None` for an out-of-date replica.
    pub fn rank(&self) -> Option<Rank> {
        (self.standing != Standing::Behind).then_some(Rank {
            epoch: self.epoch,
            is_alone: self.standing == Standing::Alone,
        })
    }

    /// C8: the witness that this header and the leader's name for the same pairing. One of the two hosts
    /// was the peer then, and had proof that it is shared.
    pub fn witness_shared_with(&self, leader: &Self) -> Option<WitnessId> {
        let is_same_pairing = Lineage::of_heads(leader, self) == Lineage::SamePairing;
        if is_same_pairing && self.witness == leader.witness {
            self.witness
        } else {
            None
        }
    }

    /// The same header with another replica state.
    #[must_use]
    pub const fn with(self, replica_state: Standing) -> Self {
        Self {
            standing: replica_state,
            ..self
        }
    }

    /// The header of a superseded replica. Without its pair id, it cannot consent to another stale one.
    #[must_use]
    pub const fn out_of_date(self) -> Self {
        Self {
            pair: None,
            ..self.with(Standing::Behind)
        }
    }
}

/// A leader's offer to resync its peer and then pair with it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Invitation {
    /// The epoch of the new pair.
    pub epoch: u64,
    /// Its id.
    pub pair: PairId,
}

impl Invitation {
    /// The header that a replica records after the resync (C8).
    pub const fn paired(self, witness: Option<WitnessId>) -> Head {
        Head {
            standing: Standing::Paired,
            epoch: self.epoch,
            pair: Some(self.pair),
            witness,
        }
    }
}
