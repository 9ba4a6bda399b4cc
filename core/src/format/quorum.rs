//! The on-disk format of a quorum region block: one voter's vote (the *head*), followed by its copy of
//! the election log, which lists the elected leaders that a successor may have to fence.

use core::mem::offset_of;
use core::net::SocketAddr;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::field::{self, AddrBytes, BadField, check, zero, zero_array};
use super::header::{self, Header};
use super::ids::{Ballot, BlockNo, BootId, HostId, Rid, Term, VolumeId, WriteNr};
use super::{BlockError, Field, Kind};
use crate::base::checksum::{Checksum, PaddedChecksum, ZeroRuns, padded};
use crate::base::time::Duration;
use crate::bounds::{BLOCK_BYTES, DOUBLINGS_MAX, FENCE_PARAM_BYTES, LOG_ENTRIES_MAX, QUIET_MS_MAX};

/// Tells other hosts how to fence this voter. UTF-8 by convention, padded with zeros.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FenceParam(pub [u8; FENCE_PARAM_BYTES]);

impl Default for FenceParam {
    fn default() -> Self {
        Self([0; FENCE_PARAM_BYTES])
    }
}

/// A leader that was elected and is not yet known to be gone.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogEntry {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The machine it runs on.
    pub host: HostId,
    /// The boot of that machine.
    pub boot: BootId,
    /// Where it will listen.
    pub addr: SocketAddr,
    /// Milliseconds (lease + watchdog time + write timeout) after which the leader has stopped writing
    /// even without a fence. At most [`QUIET_MS_MAX`]; 0 without a lease.
    pub quiet_ms: u32,
    /// The fence of this leader was confirmed, so no later candidate repeats it.
    pub fence_confirmed: bool,
    /// How to fence it.
    pub fence_param: FenceParam,
}

/// What the writer of a quorum block does at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum VoteKind {
    /// Votes for `vote_for` in `term`, or has not voted. A candidate votes for itself.
    Vote = 1,
    /// Asks whether a quorum would vote for it (pre-vote).
    Ask = 2,
    /// Grants the pre-vote of `vote_for`.
    Yes = 3,
    /// Leads: was elected and fences, starts or serves.
    Leader = 4,
}

/// A leader's answer to the doorbell.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Answer {
    /// Voters that answered a ping sent after the bell, including the leader.
    pub voters: u16,
    /// The leader answers again within this time.
    pub interval: Duration,
}

/// Everything in a quorum block but its log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct QuorumHead {
    /// The voter.
    pub writer: Rid,
    /// The writer's machine.
    pub host: HostId,
    /// The boot of its machine.
    pub boot: BootId,
    /// Counts the writer's region writes.
    pub write_nr: WriteNr,
    /// The writer's term.
    pub term: Term,
    /// What the writer does at the moment.
    pub kind: VoteKind,
    /// The voter that gets the writer's vote or pre-vote.
    pub vote_for: Option<Rid>,
    /// The writer's ballot that is neither void nor stopped cleanly. The rid is the writer's.
    pub own: Option<Ballot>,
    /// The writer has given up its ballots up to this term, so they need no fence.
    pub void_term: Term,
    /// The writer's own ballot won the votes.
    pub won: bool,
    /// The writer's own ballot is sealed.
    pub sealed: bool,
    /// The writer is cut off from the network, or no other voter reached it when it last led.
    pub unreachable: bool,
    /// The backoff exponent for leader changes that did not help. At most [`DOUBLINGS_MAX`].
    pub doublings: u8,
    /// The writer's pre-vote round. A `Yes` repeats the round that it grants.
    pub round: u32,
    /// A leader's answer to the doorbell.
    pub answer: Option<Answer>,
    /// How long the writer takes to read the region and write one block.
    pub cycle: Duration,
}

#[cfg(test)]
impl QuorumHead {
    /// A voter's first write, in term 1 and without a vote.
    pub(crate) fn first_of(writer: Rid) -> Self {
        Self {
            writer,
            host: HostId(900),
            boot: BootId([9; 16]),
            write_nr: WriteNr(1),
            term: Term(1),
            kind: VoteKind::Vote,
            vote_for: None,
            own: None,
            void_term: Term(0),
            won: false,
            sealed: false,
            unreachable: false,
            doublings: 0,
            round: 0,
            answer: None,
            cycle: Duration(1_000),
        }
    }
}

/// A quorum block as read.
#[derive(Clone, Copy, Debug)]
pub enum RegionBlock<'a> {
    /// Formatted and never written since.
    Empty,
    /// A voter's vote and log.
    Written(QuorumHead, RegionEntries<'a>),
}

/// The log of a verified quorum block: every entry was checked when the block was decoded.
/// Yields the entries sorted by rid, skipping those whose term is impossibly high.
#[derive(Clone, Copy, Debug)]
pub struct RegionEntries<'a> {
    entries: &'a [PackedEntry],
    rest: &'a [PackedEntry],
    invalid_terms: usize,
    repeats: bool,
}

const FLAG_WON: u8 = 1;
const FLAG_SEALED: u8 = 2;
const FLAG_UNREACHABLE: u8 = 4;
const FLAG_ANSWER: u8 = 8;
const FLAGS_KNOWN: u8 = FLAG_WON | FLAG_SEALED | FLAG_UNREACHABLE | FLAG_ANSWER;

/// This bit of `quiet` means "fence confirmed". The other bits are milliseconds.
const FENCED: u32 = QUIET_MS_MAX + 1;

/// A log entry in its layout on the device. It comes from a verified block or from a [`LogEntry`].
/// The unused entries of a block are all zero.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Debug,
)]
#[repr(C)]
pub struct PackedEntry {
    term: U64,
    rid: U64,
    host: U64,
    boot: [u8; 16],
    addr: AddrBytes,
    quiet: U32,
    fence_param: [u8; FENCE_PARAM_BYTES],
}

const _: () = assert!(size_of::<PackedEntry>() == 108);
const _: () = assert!(offset_of!(PackedEntry, rid) == 8);
const _: () = assert!(offset_of!(PackedEntry, host) == 16);
const _: () = assert!(offset_of!(PackedEntry, boot) == 24);
const _: () = assert!(offset_of!(PackedEntry, addr) == 40);
const _: () = assert!(offset_of!(PackedEntry, quiet) == 64);
const _: () = assert!(offset_of!(PackedEntry, fence_param) == 68);

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HeadBytes {
    writer: U64,
    host: U64,
    boot: [u8; 16],
    write_nr: U64,
    term: U64,
    vote_for: U64,
    own_term: U64,
    void_term: U64,
    cycle_us: U64,
    answer_interval_us: U64,
    round: U32,
    answer_voters: U16,
    kind: u8,
    flags: u8,
    log_count: U16,
    doublings: u8,
    reserved_163: [u8; 45],
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct QuorumBytes {
    header: Header,
    head: HeadBytes,
    log: [PackedEntry; LOG_ENTRIES_MAX],
}

const _: () = assert!(size_of::<QuorumBytes>() == BLOCK_BYTES);
// The offsets are from the start of the block, so those in the head subtract the 64-byte header.
const _: () = assert!(offset_of!(QuorumBytes, head) == 64);
const _: () = assert!(offset_of!(HeadBytes, host) == 72 - 64);
const _: () = assert!(offset_of!(HeadBytes, boot) == 80 - 64);
const _: () = assert!(offset_of!(HeadBytes, write_nr) == 96 - 64);
const _: () = assert!(offset_of!(HeadBytes, term) == 104 - 64);
const _: () = assert!(offset_of!(HeadBytes, vote_for) == 112 - 64);
const _: () = assert!(offset_of!(HeadBytes, own_term) == 120 - 64);
const _: () = assert!(offset_of!(HeadBytes, void_term) == 128 - 64);
const _: () = assert!(offset_of!(HeadBytes, cycle_us) == 136 - 64);
const _: () = assert!(offset_of!(HeadBytes, answer_interval_us) == 144 - 64);
const _: () = assert!(offset_of!(HeadBytes, round) == 152 - 64);
const _: () = assert!(offset_of!(HeadBytes, answer_voters) == 156 - 64);
const _: () = assert!(offset_of!(HeadBytes, kind) == 158 - 64);
const _: () = assert!(offset_of!(HeadBytes, flags) == 159 - 64);
const _: () = assert!(offset_of!(HeadBytes, log_count) == 160 - 64);
const _: () = assert!(offset_of!(HeadBytes, doublings) == 162 - 64);
const _: () = assert!(offset_of!(HeadBytes, reserved_163) == 163 - 64);
const _: () = assert!(offset_of!(QuorumBytes, log) == 208);

impl<'a> RegionBlock<'a> {
    /// Verifies and decodes a block read at `at`.
    ///
    /// # Errors
    /// The first fault found in the block. Every log entry is checked.
    pub fn decode(
        bytes: &'a [u8],
        at: BlockNo,
        volume: VolumeId,
        checksum: Checksum,
    ) -> Result<Self, BlockError> {
        Self::decode_after(bytes, at, volume, checksum, padded, None)
    }

    /// Like [`decode`](Self::decode), but skips the check of a log that equals the verified log
    /// `before`.
    ///
    /// # Errors
    /// Those of [`decode`](Self::decode).
    pub fn decode_after(
        bytes: &'a [u8],
        at: BlockNo,
        volume: VolumeId,
        checksum: Checksum,
        padded: PaddedChecksum,
        before: Option<&RegionEntries<'a>>,
    ) -> Result<Self, BlockError> {
        // `sum` is `Some` only if nothing but zeros follows the log. Later steps then skip that check.
        let sum = sum_of_padded(bytes, checksum, padded);
        let block = header::verify_summed(bytes, at, Kind::Quorum, Some(&volume), checksum, sum)?;
        let bytes: &QuorumBytes = transmute_ref!(block);

        let Some(writer) = Rid::new(bytes.head.writer.get()) else {
            zero(Field::Head, bytes.head.as_bytes())?;
            // The block has an empty log, so the zeros begin where the log would.
            if sum.is_none() {
                zero(Field::Log, bytes.log.as_bytes())?;
            }
            return Ok(Self::Empty);
        };

        let kind = bytes.head.validate()?;
        let count = bytes.head.log_count.get();
        let log = bytes.log.get(..usize::from(count)).unwrap_or(&[]);
        // Most blocks hold the same log. One that equals the verified log needs no second check.
        let alike = before.filter(|before| sum.is_some() && before.entries.as_bytes() == log.as_bytes());
        let entries = match alike {
            Some(before) => RegionEntries {
                repeats: true,
                rest: before.entries,
                ..*before
            },
            None => read_log(&bytes.log, count, sum.is_some())?,
        };
        Ok(Self::Written(bytes.head.read(writer, kind), entries))
    }
}

/// The checksum of an unverified block, if only zeros follow its log.
fn sum_of_padded(bytes: &[u8], checksum: Checksum, padded: PaddedChecksum) -> Option<u32> {
    let block: &[u8; BLOCK_BYTES] = bytes.try_into().ok()?;
    let QuorumBytes { head, log, .. } = transmute_ref!(block);
    let unused = log.len().checked_sub(usize::from(head.log_count.get()))?;
    padded(header::covered(block), UNUSED.get(unused), checksum)
}

/// `UNUSED.get(n)` stands for the zeros of `n` unused log entries.
const UNUSED: ZeroRuns<{ size_of::<PackedEntry>() }, { LOG_ENTRIES_MAX + 1 }> = ZeroRuns::new();

impl HeadBytes {
    /// Validates all fields, and returns the kind of the vote.
    fn validate(&self) -> Result<VoteKind, BadField> {
        zero_array(Field::Reserved163, &self.reserved_163)?;
        check(
            self.doublings <= DOUBLINGS_MAX,
            Field::Doublings,
            self.doublings.into(),
        )?;
        field::flags(Field::Flags, u64::from(self.flags), u64::from(FLAGS_KNOWN))?;
        field::term(Field::OwnTerm, self.own_term)?;
        field::term(Field::Term, self.term)?;
        let kind = self.vote_kind()?;
        field::term(Field::VoidTerm, self.void_term)?;
        self.validate_answer()?;
        Ok(kind)
    }

    /// Converts a head that [`validate`](Self::validate) has accepted.
    fn read(&self, writer: Rid, kind: VoteKind) -> QuorumHead {
        let own_term = Term(self.own_term.get());
        QuorumHead {
            writer,
            host: HostId(self.host.get()),
            boot: BootId(self.boot),
            write_nr: WriteNr(self.write_nr.get()),
            term: Term(self.term.get()),
            kind,
            vote_for: Rid::new(self.vote_for.get()),
            own: (own_term > Term(0)).then_some(Ballot {
                term: own_term,
                rid: writer,
            }),
            void_term: Term(self.void_term.get()),
            won: self.flags & FLAG_WON != 0,
            sealed: self.flags & FLAG_SEALED != 0,
            unreachable: self.flags & FLAG_UNREACHABLE != 0,
            doublings: self.doublings,
            round: self.round.get(),
            answer: (self.flags & FLAG_ANSWER != 0).then_some(Answer {
                voters: self.answer_voters.get(),
                interval: Duration(self.answer_interval_us.get()),
            }),
            cycle: Duration(self.cycle_us.get()),
        }
    }

    fn vote_kind(&self) -> Result<VoteKind, BadField> {
        const KINDS: [VoteKind; 4] = [VoteKind::Vote, VoteKind::Ask, VoteKind::Yes, VoteKind::Leader];
        KINDS
            .iter()
            .copied()
            .find(|&kind| kind as u8 == self.kind)
            .ok_or(BadField {
                name: Field::Kind,
                found: u64::from(self.kind),
            })
    }

    fn validate_answer(&self) -> Result<(), BadField> {
        if self.flags & FLAG_ANSWER == 0 {
            zero(Field::AnswerVoters, self.answer_voters.as_bytes())?;
            return zero(Field::AnswerIntervalUs, self.answer_interval_us.as_bytes());
        }
        // The leader counts itself.
        check(self.answer_voters.get() > 0, Field::AnswerVoters, 0)
    }
}

impl From<&QuorumHead> for HeadBytes {
    fn from(head: &QuorumHead) -> Self {
        let flag = |set, flag| if set { flag } else { 0 };
        let flags = flag(head.won, FLAG_WON)
            | flag(head.sealed, FLAG_SEALED)
            | flag(head.unreachable, FLAG_UNREACHABLE)
            | flag(head.answer.is_some(), FLAG_ANSWER);
        Self {
            writer: head.writer.value().into(),
            host: head.host.0.into(),
            boot: head.boot.0,
            write_nr: head.write_nr.0.into(),
            term: head.term.0.into(),
            vote_for: head.vote_for.map_or(0, Rid::value).into(),
            own_term: head.own.map_or(0, |own| own.term.0).into(),
            void_term: head.void_term.0.into(),
            cycle_us: head.cycle.0.into(),
            answer_interval_us: head.answer.map_or(0, |answer| answer.interval.0).into(),
            round: head.round.into(),
            answer_voters: head.answer.map_or(0, |answer| answer.voters).into(),
            kind: head.kind as u8,
            flags,
            log_count: 0.into(),
            doublings: head.doublings,
            reserved_163: [0; 45],
        }
    }
}

/// Validates a log's entries and their order, and unless `tail_is_zero`, that only zeros follow.
fn read_log(
    log: &[PackedEntry; LOG_ENTRIES_MAX],
    count: u16,
    tail_is_zero: bool,
) -> Result<RegionEntries<'_>, BadField> {
    let Some((entries, unused)) = log.split_at_checked(usize::from(count)) else {
        return Err(BadField {
            name: Field::LogCount,
            found: u64::from(count),
        });
    };
    if !tail_is_zero {
        zero(Field::Log, unused.as_bytes())?;
    }

    let mut invalid_terms = 0;
    let mut last_rid = 0;
    for bytes in entries {
        bytes.validate()?;
        let rid = bytes.rid.get();
        check(rid > last_rid, Field::LogRid, rid)?;
        last_rid = rid;
        invalid_terms += usize::from(field::exceeds_term_max(bytes.term));
    }

    Ok(RegionEntries {
        entries,
        rest: entries,
        invalid_terms,
        repeats: false,
    })
}

impl PackedEntry {
    /// The leader's ballot.
    pub fn ballot(&self) -> Ballot {
        Ballot {
            term: Term(self.term.get()),
            rid: field::verified_rid(self.rid),
        }
    }

    /// See [`LogEntry::quiet_ms`].
    pub const fn quiet_ms(&self) -> u32 {
        self.quiet.get() & !FENCED
    }

    /// Whether its fence was confirmed.
    pub const fn fence_confirmed(&self) -> bool {
        self.quiet.get() & FENCED != 0
    }

    pub(crate) fn has_fence_param(&self, param: &FenceParam) -> bool {
        self.fence_param == param.0
    }

    /// Marks that the fence of this ballot was confirmed.
    pub fn confirm_fence(&mut self) {
        self.quiet = (self.quiet.get() | FENCED).into();
    }

    /// Decodes the entry.
    pub(crate) fn unpack(&self) -> LogEntry {
        LogEntry {
            ballot: self.ballot(),
            host: HostId(self.host.get()),
            boot: BootId(self.boot),
            addr: self.addr.verified(),
            quiet_ms: self.quiet_ms(),
            fence_confirmed: self.fence_confirmed(),
            fence_param: FenceParam(self.fence_param),
        }
    }

    /// Validates an entry of a block whose checksum is correct. Its term may still exceed `TERM_MAX`.
    pub(super) fn validate(&self) -> Result<(), BadField> {
        check(self.term.get() > 0, Field::LogTerm, 0)?;
        field::rid(Field::LogRid, self.rid)?;
        self.addr.validate_present()
    }
}

impl From<&Self> for PackedEntry {
    fn from(entry: &Self) -> Self {
        *entry
    }
}

impl From<&LogEntry> for PackedEntry {
    fn from(entry: &LogEntry) -> Self {
        let fenced = if entry.fence_confirmed { FENCED } else { 0 };
        Self {
            term: entry.ballot.term.0.into(),
            rid: entry.ballot.rid.value().into(),
            host: entry.host.0.into(),
            boot: entry.boot.0,
            addr: entry.addr.into(),
            quiet: (entry.quiet_ms.min(QUIET_MS_MAX) | fenced).into(),
            fence_param: entry.fence_param.0,
        }
    }
}

impl<'a> RegionEntries<'a> {
    /// The number of entries that are ignored because their term is above
    /// [`crate::bounds::TERM_MAX`].
    pub const fn absurd(&self) -> usize {
        self.invalid_terms
    }

    /// The entries in their on-disk form.
    pub(crate) fn packed(&self) -> impl Iterator<Item = &'a PackedEntry> + use<'a> {
        self.rest
            .iter()
            .filter(|entry| !field::exceeds_term_max(entry.term))
    }

    /// Whether the log equals the one that [`RegionBlock::decode_after`] was given.
    pub const fn repeats(&self) -> bool {
        self.repeats
    }
}

impl Iterator for RegionEntries<'_> {
    type Item = LogEntry;

    fn next(&mut self) -> Option<LogEntry> {
        while let Some((first, rest)) = self.rest.split_first() {
            self.rest = rest;
            if !field::exceeds_term_max(first.term) {
                return Some(first.unpack());
            }
        }
        None
    }
}

/// Writes an empty quorum block for block `at` into `block`.
///
/// # Panics
/// If `block` is not one whole block long.
pub fn encode_empty(at: BlockNo, volume: VolumeId, checksum: Checksum, block: &mut [u8]) {
    finish(header::begin(block), 0, at, volume, checksum);
}

/// Writes a vote and a log of at most [`crate::bounds::LOG_ENTRIES_MAX`] entries, sorted by rid,
/// for block `at`.
///
/// # Panics
/// On these mistakes of the caller:
///
/// - `block` is not one whole block long;
/// - the log is too long, is not sorted, or has two entries of one rid;
/// - the writer's own ballot has another rid.
pub fn encode_quorum<E>(
    head: &QuorumHead,
    log: &[E],
    at: BlockNo,
    volume: VolumeId,
    checksum: Checksum,
    block: &mut [u8],
) where
    for<'a> PackedEntry: From<&'a E>,
{
    encode_entries(head, log.iter().map(Into::into), at, volume, checksum, block);
}

/// Like [`encode_quorum`], for entries that are not in one slice.
pub(crate) fn encode_entries(
    head: &QuorumHead,
    log: impl Iterator<Item = PackedEntry>,
    at: BlockNo,
    volume: VolumeId,
    checksum: Checksum,
    block: &mut [u8],
) {
    assert!(
        head.own.is_none_or(|own| own.rid == head.writer),
        "an own ballot of another rid"
    );

    let block = header::begin(block);
    let bytes: &mut QuorumBytes = transmute_mut!(&mut *block);
    bytes.head = head.into();

    let mut count = 0;
    for entry in log {
        assert!(count < LOG_ENTRIES_MAX, "a log longer than a block can hold");
        bytes.log[count] = entry;
        count += 1;
    }
    bytes.head.log_count = (count as u16).into();
    assert!(
        bytes.log[..count].is_sorted_by(|a, b| a.rid.get() < b.rid.get()),
        "a log sorted by rid, one entry for each"
    );

    finish(block, count, at, volume, checksum);
}

/// Adds the header and the checksum to a block with this many log entries.
fn finish(block: &mut [u8; BLOCK_BYTES], entries: usize, at: BlockNo, volume: VolumeId, checksum: Checksum) {
    let zeros = UNUSED.get(LOG_ENTRIES_MAX - entries);
    header::finish_padded(block, Kind::Quorum, at, volume, checksum, zeros);
}
