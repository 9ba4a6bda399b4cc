//! The on-disk encoding of the store's metadata and write-ahead log blocks: the [`Label`], the epoch record
//! of a [generation](crate::store#generations), the checkpoint record ([`Root`]) with its page allocation
//! *map*, and the [`LogBlock`]. `seat` encodes the epoch records of a store without a fence.
//!
//! No block write is assumed to be atomic. A torn or misdirected block fails its header's checks, and
//! decodes as `None`. A lost write leaves an intact older block, so maps and log blocks also name their
//! checkpoint or log position, which the caller must compare.
//!
//! S9, G1 and the like are rules in `docs/internals/store.md`.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use super::layout::{Layout, MAPS, OLD_LABEL};
use crate::bounds::{BLOCK_BYTES, COUNTER_MAX};
use crate::format::header::{self, HEADER_BYTES};
use crate::format::ids::{BlockNo, VolumeId};
use crate::format::{Kind, SuperBlock};
use crate::platform::checksum::{Checksum, all_zero};
use crate::store::counters::Counters;
use crate::store::large_only::LargeOnly;
use crate::store::limits::{Block, Format, KEY_BYTES_MAX, LIST_LENGTH_MAX, SERVES_LARGE};
use crate::store::protocol::bytes::{Input, Output};
use crate::store::rules::{Generation, LogName, RootName};
use crate::store::tree::{Link, Retired};

/// Bytes of records in a log block. The other fields of [`LogBlock`] take 40 bytes after the header.
pub(super) const LOG_BYTES: usize = BLOCK_BYTES - HEADER_BYTES - 40;

/// Bytes of the map in one block. The name of its checkpoint takes 24 bytes after the header.
pub(super) const MAP_BYTES: usize = BLOCK_BYTES - HEADER_BYTES - 24;

/// Label flag: an offline tool is changing the store, so no leader may open it.
const CLOSED: u32 = 1;

/// Label flag: the allocation zones stay small when the store grows.
const SMALL_CACHES: u32 = 2;

/// Label flag: the store runs without a fence.
const SEATS: u32 = 4;

/// Label flag: the history may use free space. Format 4 only.
const ELASTIC_HISTORY: u32 = 8;

/// The store's label, which describes its layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Label {
    /// The size and the limits.
    pub layout: Layout,
    /// An offline tool is changing the layout. The log is empty, and the allocation map may not be
    /// written yet.
    pub is_closed: bool,
}

impl Label {
    fn encode(&self, out: &mut Output<'_>) {
        let Self { layout, is_closed } = *self;
        out.u32(layout.version()).u32(layout.pages).u32(layout.zone_pages);
        out.u32(layout.ring_blocks)
            .u32(layout.request_bytes)
            .u64(layout.history_bytes);

        if layout.format >= Format::Two {
            let flags = u32::from(is_closed) * CLOSED
                + u32::from(layout.has_small_caches) * SMALL_CACHES
                + u32::from(layout.has_seats) * SEATS
                + u32::from(layout.has_elastic_history) * ELASTIC_HISTORY;
            out.u32(layout.maps_from).u32(layout.pages_from).u32(flags);
        }
        if layout.format == Format::Four {
            out.u32(layout.key_bytes.into()).u32(layout.list_length.into());
            layout.retired.encode(out);
        }
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        let format = match input.u32()? {
            1 => Format::One,
            2 => Format::Two,
            3 => Format::Three,
            4 => Format::Four,
            _ => return None,
        };
        let mut layout = Layout {
            format,
            key_bytes: format.key_bytes() as u16,
            list_length: LIST_LENGTH_MAX as u16,
            has_elastic_history: false,
            pages: input.u32()?,
            zone_pages: input.u32()?,
            ring_blocks: input.u32()?,
            request_bytes: input.u32()?,
            history_bytes: input.u64()?,
            maps_from: MAPS as u32,
            pages_from: 0,
            retired: Retired::NONE,
            has_small_caches: false,
            has_seats: false,
        };

        let mut is_closed = false;
        match layout.format {
            Format::One => layout = layout.with_pages_after_rings()?,
            Format::Two | Format::Three | Format::Four => {
                layout.maps_from = input.u32()?;
                layout.pages_from = input.u32()?;
                let flags = input.u32()?;
                let mut known = CLOSED | SMALL_CACHES | SEATS;
                if format == Format::Four {
                    known |= ELASTIC_HISTORY;
                    layout.has_elastic_history = flags & ELASTIC_HISTORY != 0;
                    layout.key_bytes = limit(input, KEY_BYTES_MAX, format.key_bytes())?;
                    layout.list_length = limit(input, LIST_LENGTH_MAX, format.list_length())?;
                    layout.retired = Retired::decode(input, layout.pages)?;
                }

                // An unknown flag marks a kind of store whose rules this release would break by writing.
                if flags & !known != 0 {
                    return None;
                }
                is_closed = flags & CLOSED != 0;
                layout.has_small_caches = flags & SMALL_CACHES != 0;
                layout.has_seats = flags & SEATS != 0;
            }
        }

        layout.is_valid().then_some(Self { layout, is_closed })
    }
}

/// Space reserved in a checkpoint record for two member devices. This release writes zeros.
const MEMBERS_BYTES: usize = 32;

/// Writes and verifies block headers, which bind each block to its volume, address and kind.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Headers {
    pub(in crate::store) volume: VolumeId,
    pub(in crate::store) first: BlockNo,
    pub(in crate::store) checksum: Checksum,
}

impl Headers {
    pub(super) const fn of(state: &SuperBlock, checksum: Checksum) -> Self {
        Self {
            volume: state.volume,
            first: state.geometry.reserved,
            checksum,
        }
    }

    /// Converts a store-relative block number to a volume block number.
    pub(in crate::store) const fn block(&self, at: u64) -> BlockNo {
        BlockNo(self.first.0 + at)
    }

    pub(super) fn finish(&self, block: &mut Block, kind: Kind, at: u64) {
        header::finish(block, kind, self.block(at), self.volume, self.checksum);
    }

    /// `bytes` is empty for a block that the device cannot read.
    pub(super) fn verify<'a>(&self, bytes: &'a [u8], kind: Kind, at: u64) -> Option<&'a Block> {
        header::verify(bytes, self.block(at), kind, Some(&self.volume), self.checksum).ok()
    }

    /// Whether a block is not intact, although it names this volume or `must_exist`. Other invalid blocks
    /// are normal, because a format leaves most blocks unwritten.
    pub(super) fn is_corrupt(&self, bytes: &[u8], at: u64, must_exist: bool) -> bool {
        (must_exist || header::names_volume(bytes, &self.volume))
            && !header::is_whole(bytes, self.block(at), &self.volume, self.checksum)
    }

    pub(super) fn write(&self, block: &mut Block, kind: Kind, at: u64, fields: impl FnOnce(&mut Output<'_>)) {
        fields(&mut Output::new(&mut header::begin(block)[HEADER_BYTES..]));
        self.finish(block, kind, at);
    }

    /// Verifies a block and decodes its fields. The remaining bytes must be zero, so that a field of a
    /// newer release is never silently ignored.
    pub(super) fn read<'a, T>(
        &self,
        bytes: &'a [u8],
        kind: Kind,
        at: u64,
        fields: impl FnOnce(&mut Input<'a>) -> Option<T>,
    ) -> Option<T> {
        let mut input = Input(&self.verify(bytes, kind, at)?[HEADER_BYTES..]);
        let decoded = fields(&mut input)?;
        all_zero(input.0).then_some(decoded)
    }

    /// Encodes a label copy. In format 3, the one at `OLD_LABEL` may show a layout for older clients,
    /// which depends on the volume's `reserved_blocks`.
    pub(super) fn write_label(&self, block: &mut Block, at: u64, label: Label, reserved_blocks: u64) {
        let layout = match label.layout.for_older_clients(reserved_blocks) {
            Some(shown) if at == OLD_LABEL => shown,
            _ => label.layout,
        };
        let is_closed = label.is_closed;
        self.write(block, Kind::StoreLabel, at, |out| {
            Label { layout, is_closed }.encode(out);
        });
    }

    /// The layout of a store that a leader may open.
    pub(super) fn read_label(&self, bytes: &[u8], at: u64) -> Option<Layout> {
        self.read_any_label(bytes, at)
            .filter(|label| !label.is_closed)
            .map(|label| label.layout)
    }

    pub(super) fn read_any_label(&self, bytes: &[u8], at: u64) -> Option<Label> {
        self.read(bytes, Kind::StoreLabel, at, Label::decode)
    }

    /// The bytes depend only on the generation number. So if two leaders take the same number, a delayed
    /// or torn write by one cannot corrupt the other's epoch record.
    pub(super) fn write_epoch_record(&self, block: &mut Block, at: u64, generation: u64) {
        self.write(block, Kind::StoreMarker, at, |out| _ = out.u64(generation));
    }

    pub(super) fn read_epoch_record(&self, bytes: &[u8], at: u64) -> Option<u64> {
        self.read(bytes, Kind::StoreMarker, at, counter)
    }

    pub(super) fn write_checkpoint(&self, block: &mut Block, at: u64, checkpoint: &Root) {
        let Counters {
            applied,
            revision,
            compacted,
            swept,
            history_bytes,
            clock,
            last_lease,
            private_version,
            is_guarded,
        } = checkpoint.counters;

        self.write(block, Kind::StoreRoot, at, |out| {
            write_name(out, checkpoint.name)
                .u32(checkpoint.tree.place)
                .u32(checkpoint.tree.birth);
            out.u32(checkpoint.used)
                .u64(checkpoint.log_from)
                .u64(checkpoint.log_until);
            out.u64(applied)
                .u64(revision)
                .u64(compacted)
                .u64(swept)
                .u64(history_bytes);
            out.bytes(&[0; MEMBERS_BYTES])
                .u64(clock)
                .u64(last_lease)
                .u32(checkpoint.damaged);
            out.u64(private_version).u8(is_guarded.into());

            // A build without `store-large` leaves these fields zero, which decodes as absent.
            if SERVES_LARGE {
                write_layout(out, checkpoint.layout.get());
                write_layout(out, checkpoint.planned.get());
                out.u32(checkpoint.usage_pages).u64(checkpoint.charged_bytes);
            }
        });
    }

    pub(super) fn read_checkpoint(&self, bytes: &[u8], at: u64) -> Option<Root> {
        self.read(bytes, Kind::StoreRoot, at, |input| {
            let mut checkpoint = Root {
                name: read_name(input)?,
                tree: Link {
                    place: input.u32()?,
                    birth: input.u32()?,
                },
                used: input
                    .u32()
                    .filter(|&used| used <= crate::store::limits::PAGES_LIMIT)?,
                log_from: counter(input)?,
                log_until: counter(input)?,
                counters: Counters {
                    applied: counter(input)?,
                    revision: counter(input)?,
                    compacted: counter(input)?,
                    swept: counter(input)?,
                    history_bytes: counter(input)?,
                    ..Counters::default()
                },
                has_mirror: !all_zero(input.bytes(MEMBERS_BYTES)?),
                damaged: 0,
                layout: LargeOnly::NONE,
                planned: LargeOnly::NONE,
                usage_pages: 0,
                charged_bytes: 0,
            };
            checkpoint.counters.clock = counter(input)?;
            checkpoint.counters.last_lease = counter(input)?;
            checkpoint.damaged = input.u32()?;
            checkpoint.counters.private_version = counter(input)?;
            checkpoint.counters.is_guarded = input.flag()?;

            if SERVES_LARGE {
                checkpoint.layout = read_layout(input)?;
                checkpoint.planned = read_layout(input)?;
                checkpoint.usage_pages = input.u32()?;
                checkpoint.charged_bytes = counter(input)?;
            }
            Some(checkpoint)
        })
    }

    pub(super) fn write_map(&self, block: &mut Block, at: u64, checkpoint: RootName, part: &[u8]) {
        self.write(block, Kind::StoreMap, at, |out| {
            _ = write_name(out, checkpoint).bytes(part);
        });
    }

    /// Returns the checkpoint that a map block belongs to, and its part of the map.
    pub(super) fn read_map<'a>(&self, bytes: &'a [u8], at: u64) -> Option<(RootName, &'a [u8])> {
        self.read(bytes, Kind::StoreMap, at, |input| {
            Some((read_name(input)?, input.bytes(MAP_BYTES)?))
        })
    }

    pub(super) fn read_log<'a>(&self, bytes: &'a [u8], at: u64) -> Option<&'a LogBlock> {
        let block: &LogBlock = transmute_ref!(self.verify(bytes, Kind::StoreLog, at)?);
        (block.continued <= block.used && usize::from(block.used.get()) <= LOG_BYTES).then_some(block)
    }
}

fn limit(input: &mut Input<'_>, low: usize, high: usize) -> Option<u16> {
    let limit = input.u32()?;
    (low as u32..=high as u32)
        .contains(&limit)
        .then_some(limit as u16)
}

fn write_layout(out: &mut Output<'_>, layout: Option<&Layout>) {
    out.u8(layout.is_some().into());
    if let Some(&layout) = layout {
        Label {
            layout,
            is_closed: false,
        }
        .encode(out);
    }
}

fn read_layout(input: &mut Input<'_>) -> Option<LargeOnly<Layout>> {
    let mut found = LargeOnly::NONE;
    if input.flag()? {
        let label = Label::decode(input).filter(|label| label.layout.is_large() && !label.is_closed)?;
        found.set(Some(label.layout));
    }
    Some(found)
}

/// Decodes a counter. A value above `COUNTER_MAX` is rejected, so that later arithmetic cannot overflow.
pub(super) fn counter(input: &mut Input<'_>) -> Option<u64> {
    input.u64().filter(|&number| number <= COUNTER_MAX)
}

fn write_name<'a, 'b>(out: &'a mut Output<'b>, name: RootName) -> &'a mut Output<'b> {
    out.u64(name.generation.number)
        .u64(name.generation.term)
        .u64(name.seq)
}

pub(super) fn read_name(input: &mut Input<'_>) -> Option<RootName> {
    Some(RootName {
        generation: Generation {
            number: counter(input)?,
            term: input.u64()?,
        },
        seq: counter(input)?,
    })
}

/// A *checkpoint record*: points to the B+tree, and to the write-ahead log to replay on top of it.
///
/// Writing it commits a checkpoint, so everything that it refers to must be durable first. Recovery starts
/// from the valid record with the highest generation, and then sequence number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Root {
    /// Identifies and orders checkpoint records.
    pub name: RootName,
    /// The B+tree's root page.
    pub tree: Link,
    /// The number of pages in the tree.
    pub used: u32,
    /// Where replay starts: the log block of the first record that is not fully applied.
    pub log_from: u64,
    /// The log blocks below this one were durable before this record was written.
    pub log_until: u64,
    /// The state of the tree.
    pub counters: Counters,
    /// The reserved member fields are set, which this release does not support. Unrelated to replicas.
    pub has_mirror: bool,
    /// The number of a page that a leader found corrupt, or 0. Always 0 in format 1.
    /// See also [`UNDER_REPAIR`](Self::UNDER_REPAIR).
    pub damaged: u32,
    /// Overrides the label, from the announcement of an online growth on (G3).
    pub(super) layout: LargeOnly<Layout>,
    /// The layout of a growth that is announced, and not committed yet (G1).
    pub(super) planned: LargeOnly<Layout>,
    /// The usage of a format 4 store, for display. 0 until a leader has checkpointed in that format.
    pub usage_pages: u32,
    /// The sum of the rows' charges plus one, or 0 if the next leader must recount it.
    pub charged_bytes: u64,
}

impl Root {
    /// The value of `damaged` during an online repair. The allocation map may then include unreachable
    /// leaves, and rows may refer to lost ones.
    pub const UNDER_REPAIR: u32 = u32::MAX;

    /// The term that marks a factory reset's intent record. No election reaches it.
    pub const RESET_TERM: u64 = u64::MAX;

    /// Lets the label decide the layout again, and drops an unfinished growth. No earlier write may
    /// be able to land.
    pub const fn forget_growth(&mut self) {
        self.layout = LargeOnly::NONE;
        self.planned = LargeOnly::NONE;
    }
}

/// A write-ahead log block. Records may span blocks.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct LogBlock {
    header: [u8; HEADER_BYTES],
    generation: U64,
    term: U64,
    number: U64,
    /// The blocks below this one were durable when this one was written. If recovery finds one of them
    /// invalid, that is corruption, and not the log's end.
    pub(super) durable: U64,
    pub(super) used: U16,
    /// The number of leading bytes that continue a record from the previous block.
    pub(super) continued: U16,
    /// 1 if written after the generation's first checkpoint settled (S9). Always 0 before format 3.
    pub(super) has_checkpoint: U32,
    pub(super) bytes: [u8; LOG_BYTES],
}

impl LogBlock {
    pub(super) fn of(block: &Block) -> &Self {
        transmute_ref!(block)
    }

    pub(super) fn of_mut(block: &mut Block) -> &mut Self {
        transmute_mut!(block)
    }

    pub(super) fn records(&self) -> &[u8] {
        &self.bytes[..self.used.get().into()]
    }

    pub(super) fn name(&self) -> LogName {
        LogName {
            generation: Generation {
                number: self.generation.get(),
                term: self.term.get(),
            },
            number: self.number.get(),
        }
    }

    pub(super) fn set_name(&mut self, LogName { generation, number }: LogName) {
        self.generation = generation.number.into();
        self.term = generation.term.into();
        self.number = number.into();
    }
}
