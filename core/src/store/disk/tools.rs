//! Block-level access to a store, for offline tools such as verify, repair and upgrade. It runs recovery's
//! own scans, so that a tool and a leader agree on the newest checkpoint and on the end of its log.
//!
//! [`Codec`] writes nothing itself, so the caller must keep the order of a checkpoint: the pages and the
//! map are durable before the checkpoint record ([`Root`]) is written. Otherwise a crash leaves a record
//! that points to missing blocks (S4).
//!
//! Block numbers are relative to the store. In the public names, a `marker` is the epoch record of a
//! [generation](crate::store#generations), and a `root` is a checkpoint record.

use core::ops::Range;

use super::blocks::{Headers, LOG_BYTES, MAP_BYTES};
pub use super::blocks::{Label, Root};
use super::checkpoint::{SEQ_BITS, checkpoint_tag};
pub use super::checkpoint_scan::LostRoot;
use super::checkpoint_scan::{CheckpointScan, LossScan};
pub use super::head::HeadEvidence;
use super::layout::{
    CHECKPOINT_RECORDS, CHECKPOINT_SLOTS, EPOCH_RECORDS, LAST_LABEL, Layout, MAPS, SEAT_CLAIMS,
    SEAT_EPOCH_RECORDS, SEATS_END,
};
use super::log::RecordHeader;
use super::log_scan::{LogScan, LogStep};
pub use super::origin::Origin;
use super::seat::{SeatHolder, SeatNumber, seat_epoch_block};
use super::{Context, WriteBatch};
use crate::bounds::COUNTER_MAX;
use crate::format::{Kind, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::store::limits::Block;
use crate::store::protocol::bytes::Input;
use crate::store::rules::{Generation, LogName, Marker, RootName, Rules, SLOTS, TURNS};
use crate::store::tree::Link;
use crate::store::tree::tools::{self, Sheet};

/// A block's address and content.
pub type Placed = (u64, Block);

/// The counters in a write-ahead log record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RecordSummary {
    /// Counts the records of the store.
    pub index: u64,
    /// The revision after the record.
    pub revision: u64,
    /// The lease clock.
    pub clock: u64,
    /// How many later log blocks hold the rest of the record.
    pub later_blocks: u64,
}

/// Encodes and decodes the blocks of one store. Pass an unreadable block as an empty slice.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    headers: Headers,
    layout: Layout,
    reserved_blocks: u64,
}

fn placed(at: u64, fill: impl FnOnce(&mut Block)) -> Placed {
    let mut block = [0; _];
    fill(&mut block);
    (at, block)
}

fn block_set_of(checkpoint: RootName) -> u64 {
    Rules::ALL.turn(checkpoint.generation.number)
}

impl Codec {
    /// The blocks in which a leader looks for the label.
    pub const LABELS: [u64; 3] = [0, 1, LAST_LABEL];
    /// The epoch records.
    pub const MARKERS: Range<u64> = EPOCH_RECORDS..CHECKPOINT_RECORDS;
    /// The checkpoint records at the start of the store.
    pub const ROOTS: Range<u64> = CHECKPOINT_RECORDS..MAPS;

    /// The store that a copy of the label describes, if it fits into its volume.
    pub fn of_label(state: &SuperBlock, checksum: Checksum, bytes: &[u8], at: u64) -> Option<(Self, Label)> {
        let label = Headers::of(state, checksum).read_any_label(bytes, at)?;
        Some((Self::of_layout(state, checksum, label.layout)?, label))
    }

    /// A store with this layout, if it fits into its volume.
    pub fn of_layout(state: &SuperBlock, checksum: Checksum, layout: Layout) -> Option<Self> {
        let reserved_blocks = state.geometry.reserved_blocks;
        layout.fits(reserved_blocks).then_some(Self {
            headers: Headers::of(state, checksum),
            layout,
            reserved_blocks,
        })
    }

    /// Whether this is a valid block of any store of the volume.
    pub fn is_of_store(state: &SuperBlock, checksum: Checksum, bytes: &[u8], at: u64) -> bool {
        [Kind::StoreMap, Kind::StoreLog, Kind::StorePage]
            .into_iter()
            .any(|kind| Headers::of(state, checksum).verify(bytes, kind, at).is_some())
    }

    /// The size and the limits.
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The same store in the newest format. Its pages stay, but an upgrade from format 1 or 2 removes the
    /// lowest [page numbers](Self::places).
    #[must_use]
    pub const fn upgraded(mut self) -> Self {
        self.layout = self.layout.upgraded();
        self
    }

    /// Like [`upgraded`](Self::upgraded), but it stops at format 3, the newest that firmware can lead.
    #[must_use]
    pub const fn upgraded_to_third_format(mut self) -> Self {
        if !self.layout.is_large() {
            self.layout = self.layout.in_third_format();
        }
        self
    }

    /// The same store, marked as one for firmware. Format 4 cannot become that.
    pub const fn for_small_caches(mut self) -> Option<Self> {
        self.layout.has_small_caches = true;
        if self.layout.is_large() { None } else { Some(self) }
    }

    /// The store grown to at most `blocks`, with the limits of `like`. `None` if that adds no capacity.
    pub fn grown(self, blocks: u64, like: &Layout, history_bytes: Option<u64>) -> Option<Self> {
        let layout = self.layout.grown(blocks, like)?;
        let layout = history_bytes.map_or(layout, |bytes| layout.with_history(bytes));
        let reserved_blocks = self.reserved_blocks.max(blocks);
        Some(Self {
            layout,
            reserved_blocks,
            ..self
        })
    }

    /// Adopts the layout in the newest checkpoint record, if it has one (G3).
    ///
    /// # Errors
    /// Those of `read`.
    pub fn following_roots<B: AsRef<[u8]>, E>(
        mut self,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<Self, E> {
        if self.layout.is_large() {
            let newest = self.scan_checkpoints(&mut read)?.newest;
            let named = newest.and_then(|checkpoint| self.context(0).other_layout(&checkpoint));
            self.layout = named.unwrap_or(self.layout);
        }
        Ok(self)
    }

    fn scan_checkpoints<B: AsRef<[u8]>, E>(
        &self,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<CheckpointScan, E> {
        let context = self.context(0);
        let mut checkpoints = CheckpointScan::NEW;
        // The scan ends with a read of length 0.
        while let (at, 1..) = checkpoints.next_read(&context) {
            checkpoints.handle_block(&context, at, read(at)?.as_ref());
        }
        Ok(checkpoints)
    }

    /// The blocks of all copies of the label.
    pub fn label_blocks(&self) -> impl Iterator<Item = u64> + use<> {
        self.layout.labels()
    }

    /// The addresses of all checkpoint record copies.
    pub fn root_blocks(&self) -> impl Iterator<Item = u64> {
        (0..CHECKPOINT_SLOTS).flat_map(|slot| self.layout.checkpoint_copies(slot))
    }

    /// A context for running recovery's scans as generation `number`.
    const fn context(&self, number: u64) -> Context {
        Context {
            headers: self.headers,
            layout: self.layout,
            generation: Generation { number, term: 0 },
            rules: Rules::ALL,
            batch: WriteBatch { writes: 0, blocks: 0 },
            seat: None,
        }
    }

    /// Finds the newest valid checkpoint record, and any newer one that is lost, as recovery would in
    /// generation `number`.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn judge_roots<B: AsRef<[u8]>, E>(
        &self,
        number: u64,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<Option<(Root, Option<LostRoot>)>, E> {
        let context = self.context(number);
        let checkpoints = self.scan_checkpoints(&mut read)?;
        let Some(newest) = checkpoints.newest else {
            return Ok(None);
        };

        let mut losses = LossScan::new(&checkpoints);
        loop {
            let (at, _) = losses.next_read(&context);
            if let Some(verdict) = losses.handle_block(&context, &newest, at, read(at)?.as_ref()) {
                return Ok(Some((newest, verdict.err())));
            }
        }
    }

    /// Finds the exclusive end of a checkpoint's log, and whether the log is intact, as recovery would.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn judge_log<B: AsRef<[u8]>, E>(
        &self,
        checkpoint: &Root,
        mut read: impl FnMut(u64) -> Result<B, E>,
    ) -> Result<(u64, bool), E> {
        let context = self.context(0);
        let mut scan = LogScan::new(checkpoint);
        loop {
            let (at, _) = scan.next_read(&context, 1);
            match scan.handle_block(&context, at, read(at)?.as_ref()) {
                LogStep::Ends(end) => return Ok((end, true)),
                LogStep::Lost(end) => return Ok((end, false)),
                _ => {}
            }
        }
    }

    /// Encodes a label copy.
    pub fn label(&self, at: u64, is_closed: bool) -> Placed {
        placed(at, |block| {
            self.headers.write_label(
                block,
                at,
                Label {
                    layout: self.layout,
                    is_closed,
                },
                self.reserved_blocks,
            );
        })
    }

    /// Encodes an epoch record.
    pub fn marker(&self, at: u64, generation: u64) -> Placed {
        placed(at, |block| self.headers.write_epoch_record(block, at, generation))
    }

    /// Decodes the generation in an epoch record.
    pub fn read_marker(&self, bytes: &[u8], at: u64) -> Option<u64> {
        self.headers.read_epoch_record(bytes, at)
    }

    /// The seats' epoch records and claim blocks. Empty in a store with a fence.
    pub const fn seat_blocks(&self) -> Range<u64> {
        SEAT_EPOCH_RECORDS..if self.layout.has_seats {
            SEATS_END
        } else {
            SEAT_EPOCH_RECORDS
        }
    }

    /// The addresses of a block set's epoch record, in a store with seats.
    pub const fn seat_marker_blocks(block_set: u64) -> [u64; 2] {
        [seat_epoch_block(block_set, 0), seat_epoch_block(block_set, 1)]
    }

    /// The two blocks for a seat's first claim. They are encoded like epoch records.
    pub const fn claim_blocks(seat: SeatNumber) -> [u64; 2] {
        let first = SEAT_CLAIMS + 2 * seat.index();
        [first, first + 1]
    }

    /// Encodes one of the [`seat_blocks`](Self::seat_blocks).
    pub fn seat_marker(&self, at: u64, record: Marker<SeatHolder>) -> Placed {
        placed(at, |block| {
            self.headers.write_seat_epoch_record(block, at, record);
        })
    }

    /// Decodes one of the [`seat_blocks`](Self::seat_blocks).
    pub fn read_seat_marker(&self, bytes: &[u8], at: u64) -> Option<Marker<SeatHolder>> {
        self.headers.read_seat_epoch_record(bytes, at)
    }

    /// The same store without seats, so that a tool can replay its log in memory.
    #[must_use]
    pub const fn without_seats(mut self) -> Self {
        self.layout.has_seats = false;
        self
    }

    /// Encodes both copies of a checkpoint record.
    pub fn root(&self, checkpoint: &Root) -> impl Iterator<Item = Placed> {
        let slot = block_set_of(checkpoint.name) * SLOTS + Rules::ALL.slot(checkpoint.name.seq);
        self.layout
            .checkpoint_copies(slot)
            .into_iter()
            .map(|at| placed(at, |block| self.headers.write_checkpoint(block, at, checkpoint)))
    }

    /// Decodes a checkpoint record.
    pub fn read_root(&self, bytes: &[u8], at: u64) -> Option<Root> {
        self.headers.read_checkpoint(bytes, at)
    }

    /// The addresses of a checkpoint's allocation map.
    pub fn map_blocks(&self, checkpoint: RootName) -> Range<u64> {
        let first = self
            .layout
            .map(block_set_of(checkpoint), Rules::ALL.slot(checkpoint.seq));
        first..first + self.layout.map_blocks()
    }

    /// Encodes a map with these pages in use, and empty allocation zones. `buffer` must hold
    /// [`Layout::map_bytes`] zeros.
    pub fn map(
        &self,
        checkpoint: RootName,
        pages: impl Iterator<Item = u32>,
        buffer: &mut [u8],
    ) -> impl Iterator<Item = Placed> {
        for (byte, bit) in pages.map(|page_no| tools::bit_of(page_no, self.layout.zone_pages)) {
            buffer[byte] |= bit;
        }
        let parts = self.map_blocks(checkpoint).zip(buffer.chunks(MAP_BYTES));
        parts.map(move |(at, part)| placed(at, |block| self.headers.write_map(block, at, checkpoint, part)))
    }

    /// Decodes a map block, if it belongs to this checkpoint.
    pub fn read_map<'a>(&self, bytes: &'a [u8], at: u64, checkpoint: RootName) -> Option<&'a [u8]> {
        self.headers
            .read_map(bytes, at)
            .filter(|&(name, _)| name == checkpoint)
            .map(|(_, part)| part)
    }

    /// The first block of each slot's map.
    pub fn map_slots(&self) -> impl Iterator<Item = u64> {
        (0..CHECKPOINT_SLOTS).map(|slot| self.layout.map(slot / SLOTS, slot % SLOTS))
    }

    /// The checkpoint that a map block belongs to.
    pub fn read_map_name(&self, bytes: &[u8], at: u64) -> Option<RootName> {
        self.headers.read_map(bytes, at).map(|(name, _)| name)
    }

    /// The page numbers that a complete map assigns to the tree or to an allocation zone.
    pub fn taken(&self, map: &[u8]) -> impl Iterator<Item = u32> {
        self.places().filter(|&page_no| {
            let (byte, bit) = tools::bit_of(page_no, self.layout.zone_pages);
            map[byte] & bit != 0
        })
    }

    /// The page numbers in a map's allocation zones, with 0 for each empty entry.
    pub fn zones(&self, map: &[u8]) -> impl Iterator<Item = u32> {
        tools::zones(map, self.layout.zone_pages)
    }

    /// The possible block numbers of a checkpoint's log.
    pub const fn log_numbers(&self, checkpoint: &Root) -> Range<u64> {
        checkpoint.log_from..checkpoint.log_from + self.layout.ring()
    }

    /// How many blocks recovery reads past the log's end, for evidence that it was longer.
    pub fn log_overshoot(&self) -> u64 {
        LogScan::overshoot(&self.context(0))
    }

    /// The addresses of all copies of a log block.
    pub fn log_blocks(&self, checkpoint: RootName, number: u64) -> impl Iterator<Item = u64> + use<> {
        let layout = self.layout;
        (0..layout.log_copies()).map(move |copy| layout.log(block_set_of(checkpoint), number, copy).0)
    }

    /// The address of a log block's first copy.
    pub fn log_block(&self, checkpoint: RootName, number: u64) -> u64 {
        self.layout.log(block_set_of(checkpoint), number, 0).0
    }

    /// The name of a log block, and the number below which all were durable when it was written.
    pub fn read_log(&self, bytes: &[u8], at: u64) -> Option<(LogName, u64)> {
        self.headers
            .read_log(bytes, at)
            .map(|block| (block.name(), block.durable.get()))
    }

    /// The blocks of all rings.
    pub const fn ring_blocks(&self) -> Range<u64> {
        self.layout.map(TURNS, 0)..self.layout.rings_end()
    }

    /// The records whose headers lie entirely within a log block.
    pub fn read_records<'a>(
        &self,
        bytes: &'a [u8],
        at: u64,
    ) -> impl Iterator<Item = RecordSummary> + use<'a> {
        let block = self.headers.read_log(bytes, at);
        let format = self.layout.format;
        let mut input = Input(block.map_or(&[], |block| &block.records()[block.continued.get().into()..]));
        core::iter::from_fn(move || {
            let header = RecordHeader::decode(&mut input, format)?;
            let request_bytes = header.request_bytes as usize;
            let later_bytes = request_bytes.saturating_sub(input.0.len());
            // Skip the request, as far as it lies in this block.
            input.bytes(request_bytes - later_bytes);

            Some(RecordSummary {
                index: header.index.min(COUNTER_MAX),
                revision: header.outcome.revision.min(COUNTER_MAX),
                clock: header.clock.min(COUNTER_MAX),
                later_blocks: later_bytes.div_ceil(LOG_BYTES) as u64,
            })
        })
    }

    /// The valid page numbers.
    pub const fn places(&self) -> Range<u32> {
        self.layout.first_page()..self.layout.pages
    }

    /// The address of a page.
    pub const fn page_block(&self, page_no: u32) -> u64 {
        self.layout.page(page_no)
    }

    /// Encodes a page as written by `checkpoint`, and returns it with its link.
    pub fn page(&self, mut page: Sheet, page_no: u32, checkpoint: RootName) -> (Placed, Link) {
        let at = self.page_block(page_no);
        let birth = checkpoint_tag(checkpoint);
        page.set_checkpoint_tag(birth);
        self.headers.finish(&mut page.0, Kind::StorePage, at);
        (
            (at, page.0),
            Link {
                place: page_no,
                birth,
            },
        )
    }

    /// Whether one page was written before another. Valid if they are under two million checkpoints apart.
    pub const fn is_older(one: Link, other: Link) -> bool {
        // The low `SEQ_BITS` of a tag count checkpoints, and wrap. Shifting their difference to the top
        // drops the generation's bits, and turns its highest bit into the sign.
        ((one.birth.wrapping_sub(other.birth) << (u32::BITS - SEQ_BITS)) as i32) < 0
    }

    /// The sequence number of the checkpoint that wrote a page: the first from `least` on that matches
    /// its tag.
    pub const fn seq_of(link: Link, least: u64) -> u64 {
        // The tag holds only the low `SEQ_BITS` of the number, so add the distance to them from `least`.
        least + (link.birth as u64).wrapping_sub(least) % (1 << SEQ_BITS)
    }

    /// Decodes a page, and returns it with the link that would refer to it.
    pub fn read_page(&self, bytes: &[u8], page_no: u32) -> Option<(Sheet, Link)> {
        Sheet::of(
            self.headers
                .verify(bytes, Kind::StorePage, self.page_block(page_no))?,
            page_no,
        )
    }
}
