//! Checks that a store which accepts puts still does so in format 4, where long keys count for more.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::row_charge;

use super::{Draft, Result, Source, StoreError};

pub(super) fn check_conversion(source: &Source<'_>, draft: &Draft, new: &Layout) -> Result<()> {
    let pages_bytes: u64 = u64::from(draft.root.used) * BLOCK_BYTES as u64;
    let used: u64 = pages_bytes.saturating_sub(draft.root.counters.history_bytes);
    let quota: u64 = new.capacity_bytes();
    // No row counts twice its size, and a store that is full already loses nothing.
    let is_at_risk: bool = (quota / 2..quota / 20 * 19).contains(&used);
    if source.codec.layout().is_large() || !new.is_large() || !is_at_risk {
        return Ok(());
    }
    // The leader's recount skips damaged leaves too.
    let sheets = draft.leaves.iter().filter_map(|(_, leaf)| leaf.read(source).ok());
    let usage: u64 = sheets
        .map(|sheet| {
            sheet
                .rows()
                .map(|(key, value)| row_charge(key, value))
                .sum::<u64>()
        })
        .sum();
    match usage < quota {
        true => Ok(()),
        false => Err(StoreError::ExceedsQuota { usage, quota }),
    }
}
