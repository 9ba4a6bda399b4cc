//! Tests of the formats: samples, golden bytes, refusals, round trips.

extern crate std;

mod any;
mod blocks;
mod geometry;
mod golden;
mod golden_fields;
mod round_trip;
mod wire;

use core::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::vec;
use std::vec::Vec;

use super::ids::{
    Ballot, BlockNo, BootId, Fingerprint, HostId, Mark, Rid, Term, VolumeId, VolumeKey, WriteNr,
};
use super::{
    Answer, BlockError, ClientRecord, Doorbell, FenceParam, Field, Geometry, LogEntry, PackedEntry,
    QuorumHead, RegionBlock, SuperBlock, TableBlock, VoteKind, encode_empty, encode_quorum,
    encode_table_block,
};
use crate::base::time::Duration;
use crate::bounds::BLOCK_BYTES;

/// An alternative checksum routine, so that every block test also shows that the routine is pluggable.
fn hardware(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

const VOLUME: VolumeId = VolumeId(counting_from(0x10));
const BOOT: BootId = BootId(counting_from(0xb0));
const LEADER: u64 = 0xa1a2_a3a4_a5a6_a7a8;

const fn counting_from<const N: usize>(first: u8) -> [u8; N] {
    let mut bytes = [0; N];
    let mut index = 0;
    while index < N {
        bytes[index] = first + index as u8;
        index += 1;
    }
    bytes
}

fn rid(value: u64) -> Rid {
    Rid::new(value).expect("a rid that is not 0")
}

fn ballot(term: u64, rid_value: u64) -> Ballot {
    Ballot {
        term: Term(term),
        rid: rid(rid_value),
    }
}

fn fence_param() -> FenceParam {
    let mut bytes = [0; 40];
    bytes[..6].copy_from_slice(b"plug=7");
    FenceParam(bytes)
}

fn link_local() -> SocketAddr {
    let ip = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0xa);
    SocketAddrV6::new(ip, 7001, 0, 4).into()
}

fn sample_super() -> SuperBlock {
    SuperBlock {
        volume: VOLUME,
        seq: 0x0102_0304_0506_0708,
        quorum_count: 2,
        alone: true,
        silent_up_to: Mark {
            term: Term(6),
            rid: 0xfeed,
        },
        server: Some(ballot(7, LEADER)),
        server_addr: Some(([192, 0, 2, 1], 7000).into()),
        unmount_barrier: 3,
        geometry: Geometry::plan(256, 100).expect("room for 100 clients"),
        key: VolumeKey(counting_from(0x20)),
        server_fingerprint: Fingerprint(counting_from(0x50)),
    }
}

/// The log entry of the server that the sample names.
fn sample_leader() -> PackedEntry {
    PackedEntry::from(&LogEntry {
        ballot: ballot(7, LEADER),
        host: HostId(0x77),
        boot: BOOT,
        addr: ([192, 0, 2, 1], 7000).into(),
        quiet_ms: 2500,
        fence_confirmed: false,
        fence_param: fence_param(),
    })
}

fn sample_head() -> QuorumHead {
    QuorumHead {
        writer: rid(LEADER),
        host: HostId(0x77),
        boot: BOOT,
        write_nr: WriteNr(0x1234),
        term: Term(9),
        kind: VoteKind::Leader,
        vote_for: Some(rid(LEADER)),
        own: Some(ballot(9, LEADER)),
        void_term: Term(5),
        won: true,
        sealed: true,
        unreachable: false,
        doublings: 0,
        round: 0x0a0b_0c0d,
        answer: Some(Answer {
            voters: 3,
            interval: Duration::from_secs(1),
        }),
        cycle: Duration(12_500),
    }
}

fn sample_log() -> [LogEntry; 2] {
    let first = LogEntry {
        ballot: ballot(8, 0x0505),
        host: HostId(0x77),
        boot: BOOT,
        addr: ([10, 0, 0, 5], 7000).into(),
        quiet_ms: 0,
        fence_confirmed: false,
        fence_param: fence_param(),
    };
    let second = LogEntry {
        ballot: ballot(9, LEADER),
        addr: link_local(),
        quiet_ms: 2500,
        fence_confirmed: true,
        ..first
    };
    [first, second]
}

fn sample_bell() -> Doorbell {
    Doorbell {
        rid: Some(rid(0x0505)),
        ring: 0x21,
        term: Term(9),
    }
}

fn sample_records() -> [Option<ClientRecord>; 3] {
    let voter = ClientRecord {
        rid: rid(0x0505),
        barrier: 3,
        voter: true,
        evicted: false,
        host: HostId(0x77),
        boot: BOOT,
        addr: Some(([10, 0, 0, 5], 7000).into()),
        fingerprint: Fingerprint(counting_from(0x40)),
    };
    let evicted = ClientRecord {
        rid: rid(0x0606),
        barrier: 2,
        voter: false,
        evicted: true,
        addr: None,
        ..voter
    };
    [Some(voter), None, Some(evicted)]
}

/// One block of each kind, with its position and its validator.
struct Sample {
    name: &'static str,
    at: BlockNo,
    bytes: Vec<u8>,
    validate: fn(&[u8], BlockNo, VolumeId) -> Result<(), BlockError>,
}

impl Sample {
    fn new(
        name: &'static str,
        at: u64,
        encode: impl FnOnce(BlockNo, &mut [u8]),
        validate: fn(&[u8], BlockNo, VolumeId) -> Result<(), BlockError>,
    ) -> Self {
        // Not zeros, so that an encoder that leaves bytes untouched is detected.
        let mut bytes = vec![0xa5; BLOCK_BYTES];
        encode(BlockNo(at), &mut bytes);
        Self {
            name,
            at: BlockNo(at),
            bytes,
            validate,
        }
    }

    /// Decodes the sample after replacing some bytes and recomputing the checksum.
    fn tampered(&self, offset: usize, replacement: &[u8]) -> Result<(), BlockError> {
        let mut bytes = self.bytes.clone();
        bytes[offset..offset + replacement.len()].copy_from_slice(replacement);
        correct_checksum(&mut bytes);
        (self.validate)(&bytes, self.at, VOLUME)
    }
}

fn correct_checksum(block: &mut [u8]) {
    let crc = hardware(&block[4..]);
    block[..4].copy_from_slice(&crc.to_le_bytes());
}

fn super_sample() -> Sample {
    Sample::new(
        "super",
        32,
        |at, block| sample_super().encode_led(Some(&sample_leader()), at, hardware, block),
        |bytes, at, volume| SuperBlock::decode(bytes, at, Some(volume), hardware).map(drop),
    )
}

fn validate_quorum(bytes: &[u8], at: BlockNo, volume: VolumeId) -> Result<(), BlockError> {
    RegionBlock::decode(bytes, at, volume, hardware).map(drop)
}

fn quorum_sample() -> Sample {
    Sample::new(
        "quorum",
        70,
        |at, block| encode_quorum(&sample_head(), &sample_log(), at, VOLUME, hardware, block),
        validate_quorum,
    )
}

fn empty_sample() -> Sample {
    Sample::new(
        "empty",
        64,
        |at, block| encode_empty(at, VOLUME, hardware, block),
        validate_quorum,
    )
}

fn bell_sample() -> Sample {
    Sample::new(
        "doorbell",
        128,
        |at, block| sample_bell().encode(at, VOLUME, hardware, block),
        |bytes, at, volume| Doorbell::decode(bytes, at, volume, hardware).map(drop),
    )
}

fn clients_sample() -> Sample {
    Sample::new(
        "clients",
        129,
        |at, block| {
            encode_table_block(0x99, sample_records().into_iter(), at, VOLUME, hardware, block);
        },
        |bytes, at, volume| TableBlock::decode(bytes, at, volume, hardware).map(drop),
    )
}

fn samples() -> [Sample; 5] {
    [
        super_sample(),
        quorum_sample(),
        empty_sample(),
        bell_sample(),
        clients_sample(),
    ]
}
