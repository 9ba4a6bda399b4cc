//! Recovers a store's layout for `Source::open`, if the first copies of the *label* that holds it are lost.
//!
//! Formats 3 and 4 have a backup label at the start of the page area. Failing that, each layout that
//! `format` and one `grow` could have produced is tested against the allocation maps and pages.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{HeadBlock, Layout, REQUEST_BYTES_LIMIT};
use ostrakon_core::{BlockNo, SuperBlock};
use ostrakon_linux_shim::disk::AlignedBuffer;

use super::device::Device;
use super::{Result, Source, StoreHead, rescue};
use crate::checksum;

/// If none of this many first blocks belongs to a store, the volume has no store.
const PROBE_BLOCKS: u64 = 1024;

/// The pages of any store begin below this block.
const PAGES_FROM_MAX: u64 = 25_000;

const MIB_BLOCKS: u64 = (1 << 20) / BLOCK_BYTES as u64;

/// The largest store, including its allocation maps and log rings.
pub(super) const STORE_BLOCKS_MAX: u64 = 33 * 1024 * MIB_BLOCKS;

/// Whether the volume has a store's maps, log blocks or pages after the header blocks.
pub(super) fn has_store_blocks(device: &Device<'_>) -> bool {
    const STEP: u64 = 16;
    let state = device.volume.state();
    let mut buffer = AlignedBuffer::blocks(STEP as usize);
    let end = PROBE_BLOCKS
        .min(state.geometry.reserved_blocks)
        .saturating_sub(STEP);
    (HeadBlock::COUNT..end).step_by(STEP as usize).any(|first| {
        let number = BlockNo(state.geometry.reserved.0 + first);
        let is_read = device.volume.device().read_at(number, buffer.bytes_mut()).is_ok();
        let mut blocks = buffer.bytes().chunks(BLOCK_BYTES).zip(first..);
        is_read && blocks.any(|(bytes, at)| Codec::is_of_store(state, checksum, bytes, at))
    })
}

/// A store's layout, and where it came from.
pub(super) struct FoundLayout {
    pub(super) codec: Codec,
    /// The block of the label copy. `None` if the layout was inferred.
    pub(super) label: Option<u64>,
    /// An interrupted layout change has locked out leaders.
    pub(super) is_closed: bool,
}

/// Looks for a backup label, and then for a layout that fits the blocks on disk.
pub(super) fn search(device: &Device<'_>) -> Result<Option<FoundLayout>> {
    let state = device.volume.state();
    let is_of_later_release = StoreHead::read(device.volume).is_some_and(|head| {
        let mut labels = head.blocks.iter().take(2);
        labels.any(|(_, block)| matches!(block, Ok(Some(HeadBlock::Unknown))))
    });
    // Such a label is intact, but not understood. A repair with a guessed layout could destroy that store.
    if is_of_later_release {
        return Ok(None);
    }

    let mut blocks = device.read_ahead();
    for at in HeadBlock::COUNT..PAGES_FROM_MAX.min(state.geometry.reserved_blocks) {
        if let Some((codec, label)) = Codec::of_label(state, checksum, &blocks.read(at)?, at) {
            return Ok(Some(FoundLayout {
                codec,
                label: Some(at),
                is_closed: label.is_closed,
            }));
        }
    }

    for codec in candidates(device) {
        let source = Source::with(device.clone(), codec);
        if rescue::fits_layout(&source)? {
            return Ok(Some(FoundLayout {
                codec: with_format(&source)?,
                label: None,
                is_closed: false,
            }));
        }
    }
    Ok(None)
}

/// The possible layouts, the likely ones first. All have format 2, until `with_format` detects the real one.
fn candidates<'a>(device: &Device<'a>) -> impl Iterator<Item = Codec> + 'a {
    let state = device.volume.state();
    let first = state.geometry.reserved.0;
    let all = state.geometry.reserved_blocks;

    let whole_mib = move || (1..=all.min(STORE_BLOCKS_MAX) / MIB_BLOCKS).map(|mib| mib * MIB_BLOCKS);
    // Largest first: of the request limits that give the same log size, only that can read every record.
    let limits = (1..=REQUEST_BYTES_LIMIT / 1024).rev().map(|kib| Some(kib * 1024));
    // First come the stores that fill the device, with any request limit. Then those with a size in
    // whole MiB, and last those that were formatted on a smaller device and have grown to fill this one.
    let of_device = [None]
        .into_iter()
        .chain(limits)
        .flat_map(move |limit| plans(state, all, limit));
    let of_chosen_size = whole_mib().flat_map(move |blocks| plans(state, blocks, None));
    let grown = whole_mib()
        .flat_map(move |device| plans(state, device.saturating_sub(first), None))
        .flat_map(move |old| {
            plans(state, all, None).filter_map(move |like| old.grown(all, like.layout(), None))
        });
    of_device.chain(of_chosen_size).chain(grown)
}

/// The layouts that `format` could have chosen for this size and request limit.
fn plans(state: &SuperBlock, blocks: u64, request_bytes: Option<usize>) -> impl Iterator<Item = Codec> {
    let seats = u64::from(state.geometry.has_seats()) * Layout::SEAT_BLOCKS;
    let blocks = blocks.saturating_sub(seats);
    let small = request_bytes.map_or_else(|| Layout::plan(blocks), |bytes| Layout::plan_for(blocks, bytes));
    let large = if request_bytes.is_none() {
        Layout::plan_large(blocks, None).ok()
    } else {
        None
    };

    let both = small
        .into_iter()
        .flat_map(|small| [small.for_large_caches(), small])
        .chain(large);
    both.map(move |layout| if seats > 0 { layout.with_seats() } else { layout })
        .filter_map(move |layout| Codec::of_layout(state, checksum, layout.in_second_format()))
}

/// Detects the format version from the blocks on disk. Formats 3 and 4 have the same layout, so it picks
/// 4, which is safe for the rows of both.
fn with_format(source: &Source<'_>) -> Result<Codec> {
    let codec = source.codec;
    let newest = source.codec.upgraded();
    // Only formats 3 and 4 keep copies of the checkpoint records outside the fixed area, `ROOTS`.
    for at in newest.root_blocks().filter(|at| !Codec::ROOTS.contains(at)) {
        if codec.read_root(&source.read(at)?, at).is_some() {
            return Ok(newest);
        }
    }

    // Otherwise look for a log block's second copy where only the newest format puts it.
    for name in source.maps()? {
        for at in newest.log_blocks(name, 1).skip(1) {
            let found = codec.read_log(&source.read(at)?, at);
            if found.is_some_and(|(found, _)| found.generation == name.generation && found.number == 1) {
                return Ok(newest);
            }
        }

        let at = codec.log_block(name, 0) + 1;
        // Format 1 has no copies, so the first two blocks of a ring differ there.
        let read =
            |at| Ok::<_, super::StoreError>(codec.read_log(&source.read(at)?, at).map(|(name, _)| name));
        if let (Some(first), Some(second)) = (read(at - 1)?, read(at)?) {
            if first == second {
                return Ok(codec);
            }
            let older = codec.layout().in_first_format();
            let older = older.and_then(|layout| Codec::of_layout(source.volume.state(), checksum, layout));
            return Ok(older.unwrap_or(codec));
        }
    }
    Ok(codec)
}
