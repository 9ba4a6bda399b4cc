//! Decodes the fencing history that the oldest volume layout kept in a ring of blocks.
//!
//! An upgrade leaves these records in place, and nothing adds to them. They are only shown to the operator.

use std::net::{SocketAddr, SocketAddrV6};

use ostrakon_core::{Ballot, BlockNo, Rid, Term, VolumeId};
use serde::Serialize;

use super::is_intact;
use crate::Volume;

const RING_BLOCKS: usize = 32;

/// The magic number, version 1 and kind 5, which follow the checksum.
const BLOCK_SIGNATURE: &[u8; 8] = b"OSTR\x01\0\x05\0";

/// A leader's attempt to fence a node, or otherwise ensure that it has stopped writing.
#[derive(Clone, Debug)]
pub struct FenceRecord {
    /// The newest record has the highest number.
    pub seq: u64,
    /// The node's random ID, which is new each time that it joins the cluster.
    pub victim: Rid,
    /// 0 if the victim was never elected.
    pub term: Term,
    /// The victim's machine ID, or 0.
    pub host: u64,
    pub addr: Option<SocketAddr>,
    /// The leader that made the attempt.
    pub by: Ballot,
    /// 0 if the leader had no wall clock.
    pub unix_s: u64,
    pub attempts: u32,
    /// Further victims, which have no record of their own.
    pub others: u32,
    pub why: Reason,
    pub how: Mechanism,
    pub result: Outcome,
    /// The fence method, as up to 16 bytes of text.
    pub method: Vec<u8>,
}

/// Why the victim had to be stopped. The variant names of these three enums appear in JSON output.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Reason {
    /// It was an earlier leader.
    Predecessor,
    /// Its voter slot was needed for another node.
    Place,
    /// It was disconnected, and did not return.
    Absent,
}

/// How the victim was stopped: by a fence, by waiting for its lease to expire, or by eviction.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mechanism {
    Fence,
    Lease,
    Evicted,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Done,
    Failed,
}

/// The valid records of a volume, the newest first.
#[derive(Debug, Default)]
pub struct FenceRing {
    pub records: Vec<(BlockNo, FenceRecord)>,
}

impl FenceRing {
    /// Only an upgraded volume has a gap for the ring. Others have no records.
    pub fn read(volume: &Volume) -> Self {
        let geometry = volume.state().geometry;
        let id = volume.state().volume;
        let first = geometry.clients.0 + 2 * u64::from(geometry.clients_blocks);
        if geometry.reserved.0 != first + RING_BLOCKS as u64 {
            return Self::default();
        }

        let decode_block = |at, bytes: &[u8]| Ok(decode(bytes, at, id).map(|record| (at, record)));
        let blocks = volume.read_with_retries(BlockNo(first), RING_BLOCKS, decode_block);
        let mut records: Vec<_> = blocks.into_iter().flatten().flatten().collect();
        records.sort_by_key(|(_, record)| std::cmp::Reverse(record.seq));
        Self { records }
    }
}

fn field<const BYTES: usize>(block: &[u8], offset: usize) -> [u8; BYTES] {
    std::array::from_fn(|index| block[offset + index])
}

/// Decodes an enum whose variants are numbered from 1.
fn decode_enum<T: Copy>(number: u8, choices: &[T]) -> Option<T> {
    choices.get(usize::from(number).checked_sub(1)?).copied()
}

/// `None` for a block that is empty or damaged. docs/internals/formats.md has the offsets.
fn decode(block: &[u8], at: BlockNo, volume: VolumeId) -> Option<FenceRecord> {
    let u64_at = |offset| u64::from_le_bytes(field(block, offset));
    let u32_at = |offset| u32::from_le_bytes(field(block, offset));
    if !is_intact(block)
        || field(block, 4) != *BLOCK_SIGNATURE
        || field(block, 16) != volume.0
        || u64_at(32) != at.0
    {
        return None;
    }

    let port = u16::from_le_bytes(field(block, 98));
    Some(FenceRecord {
        seq: u64_at(64),
        term: Term(u64_at(72)),
        victim: Rid::new(u64_at(80))?,
        host: u64_at(88),
        addr: match block[96] {
            4 => Some((field::<4>(block, 104), port).into()),
            6 => Some(SocketAddrV6::new(field::<16>(block, 104).into(), port, 0, u32_at(100)).into()),
            _ => None,
        },
        by: Ballot {
            term: Term(u64_at(120)),
            rid: Rid::new(u64_at(128))?,
        },
        unix_s: u64_at(136),
        attempts: u32_at(144),
        others: u32_at(148),
        why: decode_enum(block[152], &[Reason::Predecessor, Reason::Place, Reason::Absent])?,
        how: decode_enum(
            block[153],
            &[Mechanism::Fence, Mechanism::Lease, Mechanism::Evicted],
        )?,
        result: decode_enum(block[154], &[Outcome::Done, Outcome::Failed])?,
        method: field::<16>(block, 160)
            .into_iter()
            .take_while(|&byte| byte != 0)
            .collect(),
    })
}
