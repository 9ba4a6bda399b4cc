//! Checks before `ostrakon upgrade` that the store will still accept puts.
//!
//! Format 4 compares the quota with the sum of the rows' estimated sizes (*charges*), instead of the page
//! count. For keys of several hundred bytes, that sum can be the higher one. So a store that has free space
//! now could be full after the upgrade, and the command refuses before it changes anything.

use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::{Sheet, row_charge};
use ostrakon_linux_shim::disk::Access;

use super::{Draft, Result, Scope, Source, StoreError, Survey};
use crate::Volume;

/// A read-only check. It ignores other errors, because the upgrade meets them too and explains them better.
pub fn check_upgrade(path: &Path) -> Result<()> {
    match check(path) {
        full @ Err(StoreError::ExceedsQuota { .. }) => full,
        _ => Ok(()),
    }
}

fn check(path: &Path) -> Result<()> {
    let volume = Volume::open(path, Access::Read)?;
    let mut source: Source<'_> = Source::open(&volume)?;
    let new = *source.codec.upgraded().layout();
    if source.codec.layout().is_large() || !new.is_large() {
        return Ok(());
    }

    let survey = Survey::scan(&source, Scope::WithoutLeaves, &mut |_, _| {})?;
    let draft = Draft::build(&mut source, &survey)?;
    let quota = new.capacity_bytes();
    // No row is charged twice its size, so a store under half its quota always fits.
    if u64::from(draft.checkpoint.used) * (BLOCK_BYTES as u64) < quota / 2 {
        return Ok(());
    }

    // The leader's recount skips corrupt leaves too.
    let pages = draft
        .leaves
        .iter()
        .filter_map(|(_, leaf)| leaf.read(&source).ok());
    let charge = |page: Sheet| {
        page.rows()
            .map(|(key, value)| row_charge(key, value))
            .sum::<u64>()
    };
    match pages.map(charge).sum() {
        usage if usage < quota => Ok(()),
        usage => Err(StoreError::ExceedsQuota { usage, quota }),
    }
}
