//! etcd's ids of leases, and those of the store.
//!
//! In the store, an id with the highest bit names a mount. Clients that derive an id from a hash of
//! 32 bits need negative ids all the same. So these are kept in a band of the positive ones.

use std::ops::Range;

use ostrakon_linux::kv::LeaseId;

use crate::error::{Error, Result};

const NEGATIVE: Range<i64> = -(1 << 32)..0;
const BAND: Range<i64> = 0x7fff_fffe_0000_0000..0x7fff_ffff_0000_0000;

/// No lease has this id, and no mount.
const UNUSED: LeaseId = LeaseId(1 << 63);

/// The id of a new lease in the store.
pub(crate) fn chosen(id: i64) -> Result<LeaseId> {
    match id {
        _ if NEGATIVE.contains(&id) => Ok(LeaseId((BAND.end + id) as u64)),
        _ if id >= 0 && !BAND.contains(&id) => Ok(LeaseId(id as u64)),
        _ => Err(Error::Invalid(format!(
            "found the lease id {id}, expected one from {} to {}. Choose another, or give 0",
            NEGATIVE.start,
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
    match lease.0 as i64 {
        id if BAND.contains(&id) => id - BAND.end,
        id => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_comes_back_and_never_names_a_mount() {
        for id in [0, 1, -1, NEGATIVE.start, BAND.start - 1, BAND.end, i64::MAX] {
            assert_eq!(in_etcd(chosen(id).unwrap()), id);
            assert!(!in_store(id).is_of_mount());
        }
        for id in [NEGATIVE.start - 1, i64::MIN + 7, BAND.start, BAND.end - 1] {
            assert!(chosen(id).is_err());
            assert_eq!(in_store(id), UNUSED);
        }
    }
}
