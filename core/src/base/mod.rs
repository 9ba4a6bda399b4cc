//! The lowest layer of core: time, checksums and small helpers. It imports no other module.
//!
//! `format` and `platform` both depend on it. The public paths of its modules are in `platform`.

pub mod checksum;
pub(crate) mod time;

/// The first item with the least key. [`Iterator::min_by_key`] takes more code.
pub(crate) fn least<T, K: Ord>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Option<T> {
    let mut least = None;
    for item in items {
        if least.as_ref().is_none_or(|least| key(&item) < key(least)) {
            least = Some(item);
        }
    }
    least
}

/// [`Ord::clamp`] for a `const fn`.
pub(crate) const fn clamp(value: u64, low: u64, high: u64) -> u64 {
    if value < low {
        low
    } else if value > high {
        high
    } else {
        value
    }
}
