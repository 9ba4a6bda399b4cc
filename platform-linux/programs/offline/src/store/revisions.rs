//! A revision from the wall clock, for a store that must exceed a history of which it knows nothing.
//!
//! Clients use revisions as fencing tokens, so revisions must not go back after an import or a forced
//! promotion. The clock's revision rises faster than that of any measured store, to stay ahead of the lost
//! history.

/// The start of 2025, in UTC.
pub const EPOCH_MS: u64 = 1_735_689_600_000;

/// Three times the rate of the fastest store in `docs/benchmarks.md`. A higher rate would sooner
/// need more than the 14 digits that Lua prints.
const REVISIONS_PER_MS: u64 = 250;

/// The highest revision to which a store can be advanced.
pub const REVISION_MAX: u64 = 1 << 52;

/// A wrong clock gives 0, or more than [`REVISION_MAX`].
pub const fn by_clock(unix_ms: u64) -> u64 {
    unix_ms.saturating_sub(EPOCH_MS).saturating_mul(REVISIONS_PER_MS)
}
