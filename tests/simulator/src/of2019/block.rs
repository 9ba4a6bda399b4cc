//! The two blocks of the 2019 rules. Their weaknesses are intended: the checksum of a quorum block covers
//! only its head, and the superblock has one copy without a checksum.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use ostrakon_core::bounds::BLOCK_BYTES;

const SUPER_MAGIC: u32 = u32::from_le_bytes(*b"S019");
const QUORUM_MAGIC: u32 = u32::from_le_bytes(*b"Q019");
const HEAD_BYTES: usize = 64;
const ENTRY_BYTES: usize = 32;
/// Largest number of entries.
pub(super) const ENTRIES_MAX: usize = (BLOCK_BYTES - HEAD_BYTES) / ENTRY_BYTES;

/// The superblock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Super {
    /// Every leader up to this term is gone.
    pub fenced_term: u64,
    /// Term of the server.
    pub server_term: u64,
    /// Rid of the server's node, by which the simulator names servers.
    pub server_rid: u64,
    /// Address of the server.
    pub addr: Option<SocketAddr>,
}

/// A leader that was elected, and may not be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    /// Term of the leader.
    pub term: u64,
    /// Rid of the leader's node.
    pub rid: u64,
}

/// A vote with its log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Vote {
    /// Term.
    pub term: u64,
    /// Number of the write. It starts again at each election.
    pub write_nr: u64,
    /// Rid of the voter.
    pub voter: u64,
    /// Rid of the chosen candidate. 0 for none.
    pub vote_for: u64,
    /// Leaders in the log.
    pub log: Vec<Entry>,
}

fn number(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn put(bytes: &mut [u8], at: usize, number: u64) {
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

fn magic(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes[..4].try_into().expect("four bytes"))
}

fn head_crc(bytes: &[u8]) -> u32 {
    crc32c::crc32c(&bytes[8..HEAD_BYTES])
}

impl Super {
    /// Decodes a superblock. A volume that was never mounted gives an empty one.
    pub fn decode(bytes: &[u8]) -> Self {
        if magic(bytes) != SUPER_MAGIC {
            return Self::default();
        }
        let ip = number(bytes, 32) as u32;
        let port = number(bytes, 40) as u16;
        let addr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::from(ip), port));
        Self {
            fenced_term: number(bytes, 8),
            server_term: number(bytes, 16),
            server_rid: number(bytes, 24),
            addr: (port != 0).then_some(addr),
        }
    }

    /// Encodes the superblock.
    pub fn encode(&self, bytes: &mut [u8]) {
        bytes.fill(0);
        bytes[..4].copy_from_slice(&SUPER_MAGIC.to_le_bytes());
        put(bytes, 8, self.fenced_term);
        put(bytes, 16, self.server_term);
        put(bytes, 24, self.server_rid);
        if let Some(SocketAddr::V4(addr)) = self.addr {
            put(bytes, 32, u64::from(u32::from(*addr.ip())));
            put(bytes, 40, u64::from(addr.port()));
        }
    }
}

impl Vote {
    /// Decodes a vote if its head is valid. Its log is not checked.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let crc = u32::from_le_bytes(bytes[4..8].try_into().expect("four bytes"));
        if magic(bytes) != QUORUM_MAGIC || crc != head_crc(bytes) {
            return None;
        }
        let count = (number(bytes, 40) as usize).min(ENTRIES_MAX);
        let (entries, _) = bytes[HEAD_BYTES..].as_chunks::<ENTRY_BYTES>();
        let entry = |bytes: &[u8; ENTRY_BYTES]| Entry {
            term: number(bytes, 0),
            rid: number(bytes, 8),
        };
        let mut log: Vec<Entry> = entries[..count].iter().map(entry).collect();
        log.retain(|entry| entry.rid != 0);
        Some(Self {
            term: number(bytes, 8),
            write_nr: number(bytes, 16),
            voter: number(bytes, 24),
            vote_for: number(bytes, 32),
            log,
        })
    }

    /// Encodes the vote.
    pub(super) fn encode(&self, bytes: &mut [u8]) {
        bytes.fill(0);
        put(bytes, 8, self.term);
        put(bytes, 16, self.write_nr);
        put(bytes, 24, self.voter);
        put(bytes, 32, self.vote_for);
        put(bytes, 40, self.log.len() as u64);
        for (index, entry) in self.log.iter().enumerate() {
            put(bytes, HEAD_BYTES + index * ENTRY_BYTES, entry.term);
            put(bytes, HEAD_BYTES + index * ENTRY_BYTES + 8, entry.rid);
        }
        bytes[..4].copy_from_slice(&QUORUM_MAGIC.to_le_bytes());
        let crc = head_crc(bytes);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    }
}
