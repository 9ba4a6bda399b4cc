//! The replication protocol: the messages that the two hosts exchange through a `Tunnel`.
//!
//! They are encoded with `postcard`, which numbers variants by position, so variants and fields may only be
//! appended. Decoding is strict: the status of a release before 0.9.1 is too short, and that peer is refused.

#[cfg(test)]
mod tests;

use alloc::vec;
use alloc::vec::Vec;
use core::net::SocketAddr;

use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::blocks::{blocks_in, nth_block};
use crate::history::{History, Position};
use crate::regions::Regions;
use crate::report::{Fallback, Refusal};
use crate::rules::{Head, Invitation, PairId, Rank, SyncPointId, WitnessId, checked_counter};
use crate::version::Version;

/// Identifies a session or an operation. A `Mirror` never reuses a ticket.
pub(crate) type Ticket = u64;

/// A message between the two mirrors.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Message(pub(crate) Body);

impl Message {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        postcard::from_bytes(bytes).map_err(|error| match error {
            DeserializerError::Decode(DecodeError::Pop(UnexpectedEnd { .. })) => Refusal::OlderRelease,
            _ => Refusal::UnknownMessage,
        })
    }
}

/// The content of a variant that only keeps the numbers of the later ones. It cannot be sent or decoded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Reserved {}

/// Encodes a required field that is an `Option` on the wire.
mod always_some {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_some(value)
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        Option::deserialize(from)?.ok_or_else(|| D::Error::custom("a required field is absent"))
    }
}

/// The largest disk transfer, plus one block for the other fields.
pub(crate) const MESSAGE_BYTES_MAX: usize = (TRANSFER_BLOCKS_MAX as usize + 1) * BLOCK_BYTES;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    /// The policy is the sender's own.
    Status(Status, HistoryUpdate, #[serde(with = "always_some")] UndoPolicy),
    ShadowWrite(ShadowWrite),
    ShadowAck(Ticket),
    /// The ticket of a command or reply is the session id, which the leader chose.
    Command(Ticket, Command),
    Reply(Ticket, Reply),
}

impl Body {
    /// Whether the epoch and history that this host may adopt from the message fit the disk format.
    pub(crate) fn is_valid(&self) -> bool {
        // The history is checked first, so that a status with a valid one still reaches the epoch check.
        match self {
            Self::Status(_, HistoryUpdate::Changed(history), _)
            | Self::Command(_, Command::Pair(_, history))
                if !history.is_valid() =>
            {
                false
            }
            Self::Status(
                Status {
                    highest_rank: Rank { epoch, .. },
                    ..
                },
                ..,
            )
            | Self::Command(_, Command::Open(SessionRequest::Invite(Invitation { epoch, .. }), _)) => {
                checked_counter(*epoch).is_some()
            }
            Self::ShadowWrite(_) | Self::ShadowAck(_) | Self::Command(..) | Self::Reply(..) => true,
        }
    }
}

/// The sender's state. It doubles as the heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) addr: SocketAddr,
    /// The sender's replica header. `None` while its replica is unusable.
    pub(crate) header: Option<Head>,
    pub(crate) is_slow: bool,
    /// The highest rank that the sender knows of (C18).
    pub(crate) highest_rank: Rank,
    /// The witness id, and the stamp of the sender's status record on that witness. The receiver looks for
    /// that stamp on its own witness, to prove that both use the same device (C8).
    pub(crate) record: Option<(WitnessId, u64)>,
    /// Whether the sender finds the witness healthy and fast enough for the election.
    pub(crate) can_use_witness: bool,
    /// Whether the sender leads, and has sent all its election blocks on this connection.
    pub(crate) is_serving: bool,
    pub(crate) resync_percent: Option<u8>,
    #[serde(with = "always_some")]
    pub(crate) fallback: Fallback,
    /// The sender is shutting down, and waits for its peer to go standalone.
    pub(crate) is_shutting_down: bool,
    /// See [`CopyLabel::extent`](crate::blocks::CopyLabel::extent).
    pub(crate) extent: u64,
}

/// The history of the sender's replica (C10).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HistoryUpdate {
    Reserved(Reserved),
    /// The replica is blank, unmigrated or unusable.
    Absent,
    /// It has the same tip as in the previous status.
    Advanced(Position),
    Changed(History),
}

/// A position in the order of a session's writes (C11).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SyncPoint {
    pub(crate) id: SyncPointId,
    /// The newest point that both replicas know already.
    pub(crate) previous: Option<SyncPointId>,
}

/// The content of a write-intent bitmap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BitmapSummary {
    /// The older and the newer sync point, and the marks since each.
    pub(crate) points: [Option<SyncPointId>; 2],
    pub(crate) since: [Regions; 2],
    /// Whether these points descend from a time when the replicas were in sync.
    pub(crate) was_in_sync: bool,
}

/// A write to the election blocks, forwarded to the peer's copy of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShadowWrite {
    /// Set if the sender waits for an acknowledgement.
    pub(crate) ticket: Option<Ticket>,
    pub(crate) first: u64,
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
    /// If false, the receiver must also write these blocks to the witness.
    pub(crate) is_on_witness: bool,
}

/// The leader's request to open a session.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum SessionRequest {
    /// Asks the peer to mark itself out of date, so that the leader may run standalone (C5). The ballot
    /// is a term and a rid. If two leaders ask each other, the lower ballot consents.
    RequestConsent {
        pair: PairId,
        ballot: (u64, u64),
    },
    Reserved(Reserved),
    /// Offers a resync (C6). The peer accepts with its [`BitmapSummary`].
    Invite(Invitation),
}

/// Whether a resync may continue after its target's undo file has failed (C21). The stricter host decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UndoPolicy {
    /// It may, and then overwrites the replica in place.
    #[default]
    Optional,
    /// It waits for the file. A leader asks for this until it has verified its store.
    Required,
}

/// A message from the leader to its follower.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Open(SessionRequest, UndoPolicy),
    Operation(Ticket, Operation),
    Reserved(Reserved),
    End,
    /// The resync is complete, and the leader has recorded the pairing with this witness (C8). Both replicas
    /// have this history now.
    Pair(Option<WitnessId>, History),
}

/// An operation on the follower's replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    Write {
        first: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
        durable: bool,
    },
    Flush,
    /// Accompanies a read on the leader. The reply proves that the peer still follows this session (C3).
    Confirm,
    Reserved(Reserved),
    Fetch {
        first: u64,
        count: u32,
    },
    /// Asks for the hash and the version of each block, to compare the replicas.
    Digest {
        first: u64,
        count: u32,
        seed: u64,
    },
    SyncPoint(SyncPoint),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// Consents: the peer has durably marked its replica out of date.
    MarkedOutOfDate,
    Done(Ticket, OperationResult),
    /// The peer refuses the session, or leaves it.
    End,
    /// Accepts an invitation, also after the replica is durably out of date.
    Accepted(BitmapSummary),
    /// Like `End`, because of [`UndoPolicy::Required`]. The peer has overwritten no unsaved block.
    UndoFailed(BitmapSummary),
}

/// The result of an [`Operation`]. An unreadable block has no hash.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OperationResult {
    Nothing,
    Reserved(Reserved),
    Blocks(Blocks),
    Digests(Vec<Option<u64>>, Vec<Option<Version>>),
}

/// One bit for each block of a transfer.
pub(crate) type Mask = u128;

const _: () = assert!(TRANSFER_BLOCKS_MAX <= Mask::BITS);

/// The result of a read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Blocks {
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
    pub(crate) unreadable: Mask,
}

impl Blocks {
    pub(crate) fn unreadable(count: u32) -> Self {
        Self {
            bytes: vec![0; count as usize * BLOCK_BYTES],
            unreadable: Mask::MAX >> (Mask::BITS - count),
        }
    }

    pub(crate) fn count(&self) -> usize {
        blocks_in(&self.bytes) as usize
    }

    /// `None` if the block is unreadable.
    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        (self.unreadable >> index & 1 == 0).then(|| nth_block(&self.bytes, index))
    }

    pub(crate) fn version(&self, index: usize) -> Option<Version> {
        Version::of(self.get(index)?)
    }

    /// The seed is secret, so no client can choose a value whose block has a given hash.
    pub(crate) fn hashes(&self, seed: u64) -> Vec<Option<u64>> {
        let hash = |index| Some(xxh3_64_with_seed(self.get(index)?, seed));
        (0..self.count()).map(hash).collect()
    }
}
