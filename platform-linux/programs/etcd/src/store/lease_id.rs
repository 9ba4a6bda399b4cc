//! Maps etcd's signed lease ids to the store's, and back.
//!
//! The store reserves ids with the top bit set for the session leases of nodes. But some clients choose
//! negative ids: near 0 from a 32-bit hash, or near -2^63 from an unsigned counter. Those two ranges are
//! mapped to a reserved band of positive ids.

use std::ops::Range;

use ostrakon_host::kv::LeaseId;

use crate::error::{Error, Result};

const WIDTH: i64 = 1 << 32;
const BAND: Range<i64> = 0x7fff_fffd_0000_0000..0x7fff_ffff_0000_0000;

/// For each negative range of [`WIDTH`] ids: its start in etcd, and its start in the store.
const NEGATIVE: [(i64, i64); 2] = [(i64::MIN, BAND.start), (-WIDTH, BAND.start + WIDTH)];

/// An id that never exists in the store.
const UNUSED: LeaseId = LeaseId(1 << 63);

/// Translates an id between two ranges of [`WIDTH`] ids. `None` if it is outside the first.
fn moved(id: i64, from: i64, to: i64) -> Option<i64> {
    (from..from + WIDTH).contains(&id).then(|| to + (id - from))
}

/// Maps a client-chosen id for a new lease. Fails if the store cannot represent it.
pub(crate) fn chosen(id: i64) -> Result<LeaseId> {
    match NEGATIVE.iter().find_map(|&(etcd, store)| moved(id, etcd, store)) {
        Some(kept) => Ok(LeaseId(kept as u64)),
        None if id >= 0 && !BAND.contains(&id) => Ok(LeaseId(id as u64)),
        None => Err(Error::Invalid(format!(
            "lease id {id} is outside the store's range. Choose one from {} to {}, or 0 to have one assigned",
            -WIDTH,
            BAND.start - 1
        ))),
    }
}

/// Maps an id for a lookup. An unrepresentable one maps to an id that is never found.
pub(crate) fn in_store(id: i64) -> LeaseId {
    chosen(id).unwrap_or(UNUSED)
}

/// The inverse of [`in_store`]. A node's session lease also appears as a negative id.
pub(crate) fn in_etcd(lease: LeaseId) -> i64 {
    let id = lease.0 as i64;
    let negative = NEGATIVE.iter().find_map(|&(etcd, store)| moved(id, store, etcd));
    negative.unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_id_round_trips_and_avoids_reserved_range() {
        let negative = [i64::MIN, i64::MIN + WIDTH - 1, -WIDTH, -1];
        for id in [0, 1, BAND.start - 1, BAND.end, i64::MAX]
            .into_iter()
            .chain(negative)
        {
            assert_eq!(in_etcd(chosen(id).unwrap()), id);
            assert!(!in_store(id).is_of_mount());
        }
        for id in [-WIDTH - 1, i64::MIN + WIDTH, BAND.start, BAND.end - 1] {
            assert!(chosen(id).is_err());
            assert_eq!(in_store(id), UNUSED);
        }
    }
}
