//! Reads and writes the election's 4 KiB blocks as packed [frames](super::frame), so that they fit a small
//! chip.
//!
//! A power failure can tear a frame at any byte. The election tolerates that, except in a superblock, which
//! therefore has two frames that are written one after the other.

use core::ops::Range;

use ostrakon_core::format::{Doorbell, encode_empty};
use ostrakon_core::platform::checksum;
use ostrakon_core::{BlockNo, DiskError, Geometry, SuperBlock, VolumeId, VolumeKey};

use super::bus::{Bus, Chip};
use super::frame::{self, PAYLOAD_AT};
use super::hash::hash;
use super::layout::{
    DOORBELL_FRAME, DOORBELL_FRAME_BYTES, Layout, REGION_FRAME_BYTES, SECOND_SUPER_FRAME, SMALL_FRAME_BYTES,
    SUPER_FRAME,
};
use super::packing::{pack, unpack};
use super::swap::{Claim, SwapDetector};
use super::verify::{Operation, Proof};
use crate::Clock;
use crate::open::ELECTOR_VOLUME_BLOCKS;
use crate::retry::Effect;
use crate::sectors::{DiskOp, PendingRequest};

/// The ID and key are constant, so that both boards format the same volume. Electors do not use the key.
const VOLUME: VolumeId = VolumeId([0; _]);
const GEOMETRY: Geometry = match Geometry::plan(ELECTOR_VOLUME_BLOCKS, 0) {
    Ok(geometry) => geometry,
    Err(_) => panic!("the smallest volume has a geometry"),
};

/// A block's first read grows to the longest frame seen, between these lengths. They cover a vote block with
/// one log entry, and one with two.
pub(super) const FIRST_READ_BYTES_MIN: u8 = 80;
const FIRST_READ_BYTES_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockKind {
    /// A block of the quorum region, which holds a vote.
    Region,
    /// Has two frames, of which the first valid one counts. Core relies on atomic superblock writes once
    /// a write to the other copy has failed.
    Super,
    /// Carries an elector's heartbeat.
    Doorbell,
}

impl BlockKind {
    /// The number of frames, and the size of each.
    const fn frames(self) -> (u8, usize) {
        match self {
            Self::Region => (1, REGION_FRAME_BYTES),
            Self::Super => (2, SMALL_FRAME_BYTES),
            Self::Doorbell => (1, DOORBELL_FRAME_BYTES),
        }
    }
}

/// A block's kind and its first frame. The numbers are those of the volume's layout: the two superblock
/// copies, the quorum region, and the two doorbells.
const fn locate(block: u64) -> Option<(BlockKind, u8)> {
    Some(match block {
        16 => (BlockKind::Super, SUPER_FRAME),
        32 => (BlockKind::Super, SECOND_SUPER_FRAME),
        64..128 => (BlockKind::Region, block as u8 - 64),
        128..130 => (BlockKind::Doorbell, block as u8 - 128 + DOORBELL_FRAME),
        _ => return None,
    })
}

/// The length of the next read, if `bytes` end within the block's first frame, or if a superblock needs its
/// second frame.
fn longer_read(kind: BlockKind, first: u8, bytes: &[u8]) -> Option<usize> {
    let (_, frame_bytes) = kind.frames();
    let claimed = frame::claimed_length(bytes);
    let length = if claimed > bytes.len() && claimed <= frame_bytes {
        claimed
    } else if kind == BlockKind::Super && frame::payload(first, bytes).is_none() {
        2 * frame_bytes
    } else {
        0
    };
    (length > bytes.len()).then_some(length)
}

/// A frame that was never written stands for the block of a new volume.
fn decode(
    kind: BlockKind,
    layout: Layout,
    at: BlockNo,
    payload: &[u8],
    block: &mut [u8],
) -> Result<(), DiskError> {
    if !payload.is_empty() {
        unpack(payload, block).ok_or(DiskError::Medium)?
    } else {
        match kind {
            BlockKind::Region => encode_empty(at, VOLUME, checksum::compact, block),
            BlockKind::Super => {
                let geometry = GEOMETRY.in_format(layout.volume_format());
                SuperBlock::of_new_volume(VOLUME, VolumeKey([0; _]), 1, geometry).encode(
                    at,
                    checksum::compact,
                    block,
                );
            }
            BlockKind::Doorbell => Doorbell::SILENT.encode(at, VOLUME, checksum::compact, block),
        }
    }
    Ok(())
}

/// Whether a superblock names a live leader. Only that leader writes it, until it is fenced (R7:
/// a successor silences it before serving).
fn is_claim(at: BlockNo, block: &[u8]) -> bool {
    matches!(&SuperBlock::decode(block, at, None, checksum::compact), Ok(state) if state.live_server().is_some())
}

/// A request for one block, and what its attempts have learned.
pub(super) struct BlockRequest {
    pub(super) request: PendingRequest,
    pub(super) operation: Operation,
    /// Whether another attempt is allowed.
    pub(super) effect: Effect,
    /// For a superblock write: the copy's hash before the first attempt. It is zero for a corrupt copy.
    replaces: Option<u32>,
}

impl BlockRequest {
    pub(super) const fn new(request: PendingRequest) -> Self {
        Self {
            operation: Operation::until(request.deadline),
            request,
            effect: Effect::Harmless,
            replaces: None,
        }
    }
}

impl<M: Bus> Chip<'_, M> {
    /// Reads a block's first valid frame, and returns where its payload is in the buffer. `None` if all its
    /// frames are torn. A misread must not look like that, because core eventually treats such a block as
    /// empty.
    pub(super) fn read_frames(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        kind: BlockKind,
        first: u8,
    ) -> impl Future<Output = Result<Option<Range<usize>>, DiskError>> {
        async move {
            let (frames, frame_bytes) = kind.frames();
            // A proof says whether the bytes can be trusted without a second read that agrees.
            // A read that calls for a longer one need not be repeated.
            let proof: Proof<'_> = &move |bytes: &[u8], _| {
                frame::is_proven(first, bytes) || longer_read(kind, first, bytes).is_some()
            };

            let mut length = self.first_read_bytes.into();
            // Each longer read starts over, because the peer may write between two transfers.
            loop {
                self.read(clock, operation, self.area.frame_offset(first), length, proof)
                    .await?;
                let bytes = self.received(length);
                for index in 0..frames {
                    let at = usize::from(index) * frame_bytes;
                    if let Some(payload) = frame::payload(first + index, bytes.get(at..).unwrap_or_default())
                    {
                        // Lengthen later first reads, so that such a frame needs only one transfer.
                        let end = PAYLOAD_AT + payload.len();
                        self.first_read_bytes =
                            self.first_read_bytes.max(end.min(FIRST_READ_BYTES_MAX) as u8);
                        return Ok(Some(at + PAYLOAD_AT..at + end));
                    }
                }

                let Some(next) = longer_read(kind, first, bytes) else {
                    return Ok(None);
                };
                length = next;
            }
        }
    }

    /// Fails unless a superblock copy shows that the chip is formatted.
    fn find_superblock(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            for first in [SUPER_FRAME, SECOND_SUPER_FRAME] {
                let payload = self
                    .read_frames(clock, operation, BlockKind::Super, first)
                    .await?;
                // A format may mark the second copy long before it ends.
                if payload.is_some_and(|payload| first == SUPER_FRAME || !payload.is_empty()) {
                    return Ok(());
                }
            }
            Err(DiskError::Failed)
        }
    }

    fn hash_of(&self, payload: Option<Range<usize>>) -> Option<u32> {
        self.buffer.get(payload?).map(hash)
    }

    /// Makes one attempt at a request. A torn frame and an ignored write are medium errors.
    pub(super) fn attempt(
        &mut self,
        clock: &impl Clock,
        pending: &mut BlockRequest,
        swap: &mut SwapDetector,
        block: &mut [u8],
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let action = pending.request.action;
            let at = BlockNo(pending.request.first_block);
            // The driver's writes are durable when they complete.
            if action == DiskOp::Flush {
                return Ok(());
            }

            let (kind, first) = locate(at.0).ok_or(DiskError::Failed)?;
            let operation = &mut pending.operation;

            // A leader regularly rereads its own claim, to detect a swapped chip before it acts on that chip.
            if let Some(claim) = swap.claim_to_check(clock.now()) {
                let payload = self
                    .read_frames(clock, operation, BlockKind::Super, claim.frame)
                    .await?;
                swap.check_claim(clock.now(), self.hash_of(payload))?;
            }
            if swap.is_swapped {
                return Err(DiskError::Failed);
            }

            // One write would turn a blank or partly formatted chip into foreign data.
            if swap.may_be_blank && action != DiskOp::Read {
                self.find_superblock(clock, operation).await?;
                swap.may_be_blank = false;
            }

            // A superblock write also needs the current frame, for the order of its writes and for its
            // retries.
            let mut current: Option<Range<usize>> = None;
            if action == DiskOp::Read || kind == BlockKind::Super {
                current = self.read_frames(clock, operation, kind, first).await?;
            }
            if action == DiskOp::Read {
                decode(
                    kind,
                    self.area.layout,
                    at,
                    current
                        .and_then(|payload| self.buffer.get(payload))
                        .ok_or(DiskError::Medium)?,
                    block,
                )?;
                if kind == BlockKind::Super {
                    swap.check_superblock(usize::from(first != SUPER_FRAME), block)?;
                }
                return Ok(());
            }

            let (frames, frame_bytes) = kind.frames();
            // The transfer buffer receives each read-back, so the frame is built on the stack.
            let mut bytes: [u8; REGION_FRAME_BYTES] = [0; _];
            let length =
                PAYLOAD_AT + pack(block, &mut bytes[PAYLOAD_AT..frame_bytes]).ok_or(DiskError::Failed)?;
            let bytes = &mut bytes[..length];

            // The frame that readers currently use is overwritten last. If it were torn first, they would
            // fall back to the other frame, which an earlier crash may have left corrupt or out of date.
            // A payload at `PAYLOAD_AT` is in frame 0, so the spare is then frame 1. Otherwise it is 0.
            let spare = u8::from(matches!(
                current,
                Some(Range {
                    start: PAYLOAD_AT,
                    ..
                })
            ));

            // A retry may undo a peer's write to a doorbell, on which safety does not depend. It may also
            // undo one to this region block, because the election allows for each voter's one write in flight
            // (R2). Only the superblock needs more care.
            let mut claim = swap.claim;
            let mut effect = Effect::Harmless;
            if kind == BlockKind::Super {
                let old = self.hash_of(current).unwrap_or(0);
                let new = hash(&bytes[PAYLOAD_AT..]);
                // While the write is incomplete, the chip may have either content, so no claim is checked.
                swap.claim = None;
                claim = is_claim(at, block).then_some(Claim {
                    frame: first,
                    hash: new,
                });

                // A write without a claim may be a clean stop. Once that is visible, the peer may claim
                // without a fence (R9), and a retry could undo its claim. So if an earlier attempt has
                // changed what readers see, nothing more is written: the request succeeds only if they see
                // this block.
                if claim.is_none() {
                    effect = Effect::Unknown;
                    if *pending.replaces.get_or_insert(old) != old {
                        pending.effect = Effect::Unknown;
                        return if old == new {
                            Ok(())
                        } else {
                            Err(DiskError::Failed)
                        };
                    }
                }
            }

            for step in 0..frames {
                // `spare` is the index of the frame that is written first.
                let frame = first + (step ^ spare);
                frame::finish(frame, bytes);
                self.write(clock, operation, self.area.frame_offset(frame), bytes, effect)
                    .await?;
            }
            swap.claim = claim;
            Ok(())
        }
    }
}
