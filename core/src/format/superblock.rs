//! The on-disk format of one copy of the superblock, which describes the volume and names its leader (the
//! *server*). `crate::superblock` has the protocol for reading and updating both copies.

use core::mem::offset_of;
use core::net::SocketAddr;

use zerocopy::little_endian::{U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::field::{self, AddrBytes, BadField, BallotBytes, check, zero};
use super::geometry::GeometryBytes;
use super::header::{self, Header};
use super::ids::{Ballot, BlockNo, Fingerprint, Mark, Term, VolumeId, VolumeKey};
use super::{BlockError, Field, Geometry, Kind, PackedEntry, VERSION, VolumeFormat};
use crate::base::checksum::{Checksum, all_zero};
use crate::bounds::BLOCK_BYTES;
use crate::bounds::COUNTER_MAX;

/// The content of one copy of the superblock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SuperBlock {
    /// The volume.
    pub volume: VolumeId,
    /// One higher with each update, such as a leader's claim (rule R8).
    pub seq: u64,
    /// Votes that elect a leader, from 1.
    pub quorum_count: u16,
    /// A write to the other copy failed. Only this copy holds the state, and no second write
    /// follows.
    pub alone: bool,
    /// No leader with a ballot up to here will ever issue another write.
    pub silent_up_to: Mark,
    /// The newest ballot that was claimed. It has stopped cleanly if `silent_up_to` covers it.
    pub server: Option<Ballot>,
    /// The server's address; `None` before it listens and after it has stopped.
    pub server_addr: Option<SocketAddr>,
    /// Incremented when the last voters unmount together. It deletes every client record with a lower value.
    pub unmount_barrier: u64,
    /// The volume's layout.
    pub geometry: Geometry,
    /// Secret of the volume.
    pub key: VolumeKey,
    /// The fingerprint of the server's public key. It is stored only together with `server_addr`.
    pub server_fingerprint: Fingerprint,
}

impl SuperBlock {
    /// The superblock of a new volume: nobody has led, and nobody is mounted. `volume` and `key`
    /// are fresh random bytes.
    pub const fn of_new_volume(
        volume: VolumeId,
        key: VolumeKey,
        quorum_count: u16,
        geometry: Geometry,
    ) -> Self {
        Self {
            volume,
            seq: 1,
            quorum_count,
            alone: false,
            silent_up_to: Mark::NONE,
            server: None,
            server_addr: None,
            unmount_barrier: 0,
            geometry,
            key,
            server_fingerprint: Fingerprint([0; 16]),
        }
    }
}

const FLAG_ALONE: u8 = 1;

const RESERVED_FROM: usize = 356;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct SuperBytes {
    header: Header,
    seq: U64,
    silent_term: U64,
    silent_rid: U64,
    server: BallotBytes,
    unmount_barrier: U64,
    server_addr: AddrBytes,
    quorum_count: U16,
    flags: u8,
    voters_max: u8,
    reserved_140: [u8; 4],
    geometry: GeometryBytes,
    key: [u8; 32],
    leader: PackedEntry,
    server_fingerprint: [u8; 16],
    reserved_356: [u8; BLOCK_BYTES - RESERVED_FROM],
}

const _: () = assert!(size_of::<SuperBytes>() == BLOCK_BYTES);
const _: () = assert!(offset_of!(SuperBytes, seq) == 64);
const _: () = assert!(offset_of!(SuperBytes, silent_term) == 72);
const _: () = assert!(offset_of!(SuperBytes, silent_rid) == 80);
const _: () = assert!(offset_of!(SuperBytes, server) == 88);
const _: () = assert!(offset_of!(SuperBytes, unmount_barrier) == 104);
const _: () = assert!(offset_of!(SuperBytes, server_addr) == 112);
const _: () = assert!(offset_of!(SuperBytes, quorum_count) == 136);
const _: () = assert!(offset_of!(SuperBytes, flags) == 138);
const _: () = assert!(offset_of!(SuperBytes, geometry) == 144);
const _: () = assert!(offset_of!(SuperBytes, key) == 200);
const _: () = assert!(offset_of!(SuperBytes, leader) == 232);
const _: () = assert!(offset_of!(SuperBytes, server_fingerprint) == 340);
const _: () = assert!(offset_of!(SuperBytes, reserved_356) == RESERVED_FROM);

/// The original format leaves the field zero.
const fn stored_voters_max(format: VolumeFormat) -> u8 {
    match format {
        VolumeFormat::Original => 0,
        VolumeFormat::Short | VolumeFormat::Pair => format.voters_max() as u8,
    }
}

impl SuperBytes {
    const fn format(&self) -> VolumeFormat {
        if self.header.version.get() == VERSION {
            VolumeFormat::Original
        } else if self.voters_max == stored_voters_max(VolumeFormat::Pair) {
            VolumeFormat::Pair
        } else {
            VolumeFormat::Short
        }
    }

    const fn silent_up_to(&self) -> Mark {
        Mark {
            term: Term(self.silent_term.get()),
            rid: self.silent_rid.get(),
        }
    }

    /// Validates everything after the header.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn validate(&self) -> Result<(), BadField> {
        field::flags(Field::Flags, u64::from(self.flags), u64::from(FLAG_ALONE))?;
        check(
            self.voters_max == stored_voters_max(self.format()),
            Field::VotersMax,
            self.voters_max.into(),
        )?;
        zero(Field::Reserved140, &self.reserved_140)?;
        zero(Field::Reserved356, &self.reserved_356)?;

        let term = field::term(Field::SilentTerm, self.silent_term)?;
        let rid = self.silent_rid.get();
        check(term.0 > 0 || rid == 0, Field::SilentRid, rid)?;

        field::ballot(Field::Server, &self.server)?;
        self.server_addr.validate()?;
        if self.server_addr.is_some() {
            check(self.server.get().is_some(), Field::ServerAddr, 0)?;
        } else {
            zero(Field::ServerFingerprint, &self.server_fingerprint)?;
        }

        check(self.quorum_count.get() > 0, Field::QuorumCount, 0)?;
        let seq = self.seq.get();
        let barrier = self.unmount_barrier.get();
        check(seq <= COUNTER_MAX, Field::Seq, seq)?;
        check(barrier <= COUNTER_MAX, Field::UnmountBarrier, barrier)?;
        self.geometry.validate()?;

        // `leader` is the server's log entry, or all zero if there is none. An entry must belong to
        // the named server, which must be neither stopped nor fenced.
        if all_zero(self.leader.as_bytes()) {
            return Ok(());
        }
        self.leader.validate()?;
        let leader = self.leader.ballot();
        let is_live = !self.silent_up_to().covers(leader) && !self.leader.fence_confirmed();
        check(
            self.server.get() == Some(leader) && is_live,
            Field::Leader,
            leader.term.0,
        )
    }
}

impl SuperBlock {
    /// Writes the copy that belongs at block `at` into `block` (one whole block), for a volume that
    /// nobody leads.
    ///
    /// # Panics
    /// If `block` is not one whole block long.
    pub fn encode(&self, at: BlockNo, checksum: Checksum, block: &mut [u8]) {
        self.encode_led(None, at, checksum, block);
    }

    /// Like [`encode`](Self::encode), with the server's log entry. The entry is left out once the
    /// server has stopped.
    ///
    /// # Panics
    /// If `block` is not one whole block long.
    #[doc(hidden)]
    pub fn encode_led(
        &self,
        leader: Option<&PackedEntry>,
        at: BlockNo,
        checksum: Checksum,
        block: &mut [u8],
    ) {
        let block = header::begin(block);
        let bytes: &mut SuperBytes = transmute_mut!(&mut *block);

        bytes.header.version = self.geometry.format.version().into();
        bytes.voters_max = stored_voters_max(self.geometry.format);
        bytes.seq = self.seq.into();
        bytes.silent_term = self.silent_up_to.term.0.into();
        bytes.silent_rid = self.silent_up_to.rid.into();
        bytes.server = self.server.into();
        bytes.unmount_barrier = self.unmount_barrier.into();
        bytes.server_addr = self.server_addr.into();
        bytes.quorum_count = self.quorum_count.into();
        bytes.flags = if self.alone { FLAG_ALONE } else { 0 };
        if let Some(leader) = leader
            && self.live_server().is_some()
        {
            bytes.leader = *leader;
        }
        bytes.geometry = (&self.geometry).into();
        bytes.key = self.key.0;
        if self.server_addr.is_some() {
            bytes.server_fingerprint = self.server_fingerprint.0;
        }

        header::finish(block, Kind::Super, at, self.volume, checksum);
    }

    /// Verifies and decodes a copy read at `at`. If `volume` is given, the copy must belong to it.
    ///
    /// # Errors
    /// The first fault found in the block.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn decode(
        bytes: &[u8],
        at: BlockNo,
        volume: Option<VolumeId>,
        checksum: Checksum,
    ) -> Result<Self, BlockError> {
        let block = header::verify(bytes, at, Kind::Super, volume.as_ref(), checksum)?;
        let bytes: &SuperBytes = transmute_ref!(block);
        bytes.validate()?;
        Ok(Self {
            volume: header::volume_of(block),
            seq: bytes.seq.get(),
            quorum_count: bytes.quorum_count.get(),
            alone: bytes.flags & FLAG_ALONE != 0,
            silent_up_to: bytes.silent_up_to(),
            server: bytes.server.get(),
            server_addr: bytes.server_addr.get(),
            unmount_barrier: bytes.unmount_barrier.get(),
            geometry: bytes.geometry.get(bytes.format()),
            key: VolumeKey(bytes.key),
            server_fingerprint: Fingerprint(bytes.server_fingerprint),
        })
    }

    /// The log entry of the server, in a verified copy. A server that has stopped has none.
    #[doc(hidden)]
    pub fn leader(copy: &[u8]) -> Option<&PackedEntry> {
        let copy: &[u8; BLOCK_BYTES] = copy.try_into().ok()?;
        let SuperBytes { leader, .. } = transmute_ref!(copy);
        (!all_zero(leader.as_bytes())).then_some(leader)
    }

    /// For the kit: the server that the first sector of an unverified copy names, and whether it has stopped cleanly.
    #[doc(hidden)]
    pub fn peek_server(sector: &[u8]) -> Option<(Ballot, bool)> {
        let fields = sector.get(offset_of!(SuperBytes, silent_term)..)?;
        let ([silent_up_to, server], _) = <[BallotBytes; 2]>::ref_from_prefix(fields).ok()?;
        Some((server.get()?, silent_up_to.as_bytes() == server.as_bytes()))
    }

    /// The ballot named as server, unless it has stopped cleanly. It may have crashed or been fenced.
    pub fn live_server(&self) -> Option<Ballot> {
        self.server.filter(|&server| !self.silent_up_to.covers(server))
    }
}
