//! etcd's ids of leases, and those of the store.
//!
//! In the store, an id with the highest bit names a mount. Some clients need negative ids all the
//! same: a hash of 32 bits gives those near 0, and a count without a sign gives those near -2^63.
//! So both kinds are kept in a band of the positive ids.

use std::ops::Range;

use ostrakon_linux::kv::LeaseId;

use crate::error::{Error, Result};

const WIDTH: i64 = 1 << 32;
const BAND: Range<i64> = 0x7fff_fffd_0000_0000..0x7fff_ffff_0000_0000;

/// The first of [`WIDTH`] ids in etcd, and the first of their ids in the store.
const NEGATIVE: [(i64, i64); 2] = [(i64::MIN, BAND.start), (-WIDTH, BAND.start + WIDTH)];

/// No lease has this id, and no mount.
const UNUSED: LeaseId = LeaseId(1 << 63);

/// Moves an id from one run of [`WIDTH`] ids to another. `None` if it is not in the first run.
fn moved(id: i64, from: i64, to: i64) -> Option<i64> {
    (from..from + WIDTH).contains(&id).then(|| to + (id - from))
}

/// The id of a new lease in the store.
pub(crate) fn chosen(id: i64) -> Result<LeaseId> {
    match NEGATIVE.iter().find_map(|&(etcd, store)| moved(id, etcd, store)) {
        Some(kept) => Ok(LeaseId(kept as u64)),
        None if id >= 0 && !BAND.contains(&id) => Ok(LeaseId(id as u64)),
        None => Err(Error::Invalid(format!(
            "found the lease id {id}, which the store cannot keep. Choose one from {} to {}, or give 0",
            -WIDTH,
            BAND.start - 1
        ))),
    }
}

/// The id under which the store would have this lease.
pub(crate) fn in_store(id: i64) -> LeaseId {
    chosen(id).unwrap_or(UNUSED)
}

/// The reverse of [`in_store`]. The lease of a mount is a negative id too.
pub(crate) fn in_etcd(lease: LeaseId) -> i64 {
    let id = lease.0 as i64;
    let negative = NEGATIVE.iter().find_map(|&(etcd, store)| moved(id, store, etcd));
    negative.unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_comes_back_and_never_names_a_mount() {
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
