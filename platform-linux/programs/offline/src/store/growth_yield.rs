//! Sizes the write-ahead log of an online growth, so that most of the step becomes capacity.
//!
//! Each online growth needs a new log and cannot reuse the old one (G2). A log that is in proportion to
//! the whole store would use up a small step. Such a step takes the log, the allocation zones and the
//! default request limit of a smaller store, and a later large step catches up.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;

/// The yield from which a step counts as adding most of its size. A new store has about 64%.
pub(super) const MOST_PERCENT: u64 = 50;

/// A log that is held back grows only within this yield, so that further equal steps stay above
/// [`MOST_PERCENT`].
const HELD_BACK_PERCENT: u64 = 57;

/// The label has no field that tells a default request limit from a chosen one. A default is whole
/// blocks, and is recognized by the store's size. One that is held back exceeds whole blocks by this much.
const HELD_BACK_BYTES: usize = 13;

/// From this size on, 1 GiB, a new store's log and zones are at their maximum.
const MODEL_BLOCKS_MAX: u64 = 1 << 18;

/// The added capacity, as a percentage of the added space.
pub(super) fn yield_percent(old: &Layout, new: &Layout) -> u64 {
    let space = new.blocks().saturating_sub(old.blocks()) * BLOCK_BYTES as u64;
    100 * new.capacity_bytes().saturating_sub(old.capacity_bytes()) / space.max(1)
}

/// Whether the request limit is a default that lags behind the store's size.
pub(super) const fn is_held_back(layout: &Layout) -> bool {
    layout.is_large() && layout.request_bytes() % BLOCK_BYTES == HELD_BACK_BYTES
}

/// The limit to store for the operator's choice: one byte more if it would count as held back.
pub const fn as_chosen(bytes: usize) -> usize {
    bytes + (bytes % BLOCK_BYTES == HELD_BACK_BYTES) as usize
}

/// The lowest request limit from `bytes` on that counts as held back.
pub(super) const fn held_back(bytes: usize) -> usize {
    bytes
        .saturating_sub(HELD_BACK_BYTES)
        .next_multiple_of(BLOCK_BYTES)
        + HELD_BACK_BYTES
}

/// The growth with the largest log that the step affords, or else with the smallest one.
///
/// `kept` is the growth with the present log, which never shrinks. `model` plans a new store of a given
/// size, and `grow` applies its log, zones and request limit.
pub(super) fn with_affordable_log(
    present: &Layout,
    kept: &Layout,
    model: impl Fn(u64) -> Option<Layout>,
    grow: impl Fn(&Layout) -> Option<Layout>,
) -> Option<Layout> {
    let candidates: Vec<Layout> =
        std::iter::successors(Some(MODEL_BLOCKS_MAX), |blocks| Some(blocks / 16 * 15))
            .skip_while(|&blocks| blocks > kept.blocks())
            .map_while(model)
            .filter_map(|like| grow(&like))
            .take_while(|new| new.capacity_bytes() <= kept.capacity_bytes())
            .collect();
    (candidates.iter())
        .find(|new| yield_percent(present, new) >= HELD_BACK_PERCENT)
        .or(candidates.last())
        .copied()
}
