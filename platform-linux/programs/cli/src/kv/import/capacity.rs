//! Capacity checks that `kv import` runs before its first write: request limits and the store's quota.
//! Also finds the point at which an interrupted import can resume.

use ostrakon_core::Geometry;
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::{LEASE_CHARGE, Packing, put_charge};
use ostrakon_host::kv::{
    Connection, Detail, Entry, Error, Extension, Failure, Keys, LeaseId, Op, Part, Range, Request, USERS_SLOT,
};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::archive::Users;
use ostrakon_offline::store::declaration::{Declaration, FORMAT_AGAIN};
use ostrakon_offline::store::growth::volume_mib_for;
use ostrakon_offline::store::limit::Limit;

use super::reader::Origin;
use super::refused;
use super::spool::{KeyIndex, SpooledKey, Values};
use crate::kv::limits;
use crate::kv::session::CommandError;

/// The length of a request that puts only this key.
pub(super) fn request_bytes(key: &[u8], value: &[u8]) -> usize {
    // Encoding into an empty buffer writes nothing, and returns the length that is needed.
    let (Ok(length) | Err(length)) = Request::of(&[Op::put(key, value)]).encode(&mut []);
    length
}

pub(super) fn check_put(key: &[u8], value: &[u8], size: StoreSize) -> Result<(), CommandError> {
    const SHOWN_BYTES: usize = 60;
    let checked = (size.declaration())
        .map_or(Ok(()), |declared| declared.check_put(key.len(), value.len()))
        .and_then(|()| limits::check_key(key, Some(size.layout)))
        .and_then(|()| check_request(request_bytes(key, value), size.layout));
    checked.map_err(|why| {
        refused(format!(
            "key \"{}\": {why}",
            printable(&key[..key.len().min(SHOWN_BYTES)])
        ))
    })
}

fn check_request(needed: usize, layout: Layout) -> Result<(), String> {
    match layout.request_bytes() {
        allowed if needed <= allowed => Ok(()),
        allowed => Err(format!(
            "it needs a request of {needed} bytes, but this store allows {allowed}. {}",
            Limit::Request.remedy(&layout, needed)
        )),
    }
}

pub(super) fn check_users(users: &Users, layout: Layout) -> Result<(), CommandError> {
    let slot = USERS_SLOT;
    let value = &users.directory[..];
    let (Ok(needed) | Err(needed)) = Extension::SetPrivate { slot, value }.encode(&mut []);
    if users.is_empty() || layout.has_private_values() {
        check_request(needed, layout)
    } else {
        Err(format!(
            "a store of format {} cannot hold it: {}",
            layout.version(),
            limits::UPGRADE
        ))
    }
    .map_err(|why| refused(format!("cannot import the user list: {why}")))
}

/// The dimensions of the store and of its volume.
#[derive(Clone, Copy)]
pub(super) struct StoreSize {
    pub(super) layout: Layout,
    pub(super) geometry: Geometry,
}

impl StoreSize {
    /// Why keys of `needed` bytes do not fit beside `kept` bytes, with a volume size at which they do.
    pub(super) fn shortage(&self, needed: u64, kept: u64) -> String {
        // Leave a quarter of the quota free, so that the store does not warn of low space at once.
        let quota = (needed + kept) / 3 * 4;
        let remedy = self.enlargement(quota);
        let remedy = remedy
            .as_deref()
            .unwrap_or("it cannot grow that far, so import fewer keys");
        format!("{}: {remedy}", self.comparison(needed, kept))
    }

    /// How to get a store with this quota, if there is a way.
    fn enlargement(&self, quota_bytes: u64) -> Option<String> {
        if let Some(declared) = self.declaration() {
            let mib = declared.volume_mib_for(quota_bytes)?;
            return Some(format!("raise volume_bytes to {mib}M {FORMAT_AGAIN}"));
        }

        let mib = volume_mib_for(&self.layout, self.geometry, quota_bytes)?;
        let mut remedy = format!("format a larger one, or use `ostrakon grow --size {mib}M`");
        if self.layout.is_for_small_caches() || self.layout.may_have_firmware_leader() {
            remedy += ". If firmware leads the store, its memory declaration must cover that size";
        }
        Some(remedy)
    }

    const fn declaration(&self) -> Option<Declaration> {
        Declaration::of(&self.layout, &self.geometry)
    }

    pub(super) fn comparison(&self, needed: u64, kept: u64) -> String {
        format!(
            "the keys need at least {} KiB, but this store has room for {} KiB",
            needed.div_ceil(1024),
            self.layout.capacity_bytes().saturating_sub(kept) >> 10
        )
    }
}

/// Sums the space needed by keys that are added in sorted order.
#[derive(Default)]
struct SpaceEstimate {
    /// The physical space in the tree's pages.
    packing: Packing,
    /// The logical size, which a store of format 4 charges to its quota instead.
    charged_bytes: u64,
    last: Vec<u8>,
}

impl SpaceEstimate {
    fn add(
        &mut self,
        SpooledKey {
            key,
            value_bytes,
            lease,
            ..
        }: SpooledKey,
    ) {
        let shared = key
            .iter()
            .zip(&self.last)
            .take_while(|(one, other)| one == other)
            .count();
        self.packing.add(key.len(), shared, value_bytes);
        if lease != LeaseId::NONE {
            self.packing.attach(key.len(), shared, value_bytes);
        }
        self.charged_bytes += put_charge(key.len(), value_bytes, lease);
        self.last = key;
    }

    /// What the keys count against this store's quota.
    const fn usage_bytes(&self, layout: Layout) -> u64 {
        if layout.is_large() {
            self.charged_bytes
        } else {
            self.packing.bytes()
        }
    }
}

/// Checks that the input fits into an empty store. A backup may exceed the quota if it physically fits,
/// because its source may have had another format or smaller logs.
pub(super) fn check_empty_store(
    index: &mut KeyIndex,
    leases: usize,
    origin: &Origin,
    size: StoreSize,
) -> Result<Option<OverQuota>, CommandError> {
    let layout = size.layout;
    let mut estimate = SpaceEstimate {
        charged_bytes: leases as u64 * LEASE_CHARGE,
        ..SpaceEstimate::default()
    };
    // The row of a lease is about as long as that of an empty key.
    for _ in 0..leases {
        estimate.packing.add(0, 0, 0);
    }
    if !origin.users.is_empty() {
        estimate.packing.add(1, 0, origin.users.directory.len() as u32);
    }
    for spooled in index.by_key() {
        estimate.add(spooled?);
    }

    let needed = estimate.usage_bytes(layout);
    let quota = layout.capacity_bytes();
    if needed <= quota {
        return Ok(None);
    }

    let refusal = size.shortage(needed, 0);
    // Only input with a revision counts as a backup.
    if origin.revision.is_none() || estimate.packing.bytes() > layout.restore_capacity_bytes() {
        return Err(refused(refusal));
    }
    Ok(Some(OverQuota {
        needed,
        quota,
        is_exact: layout.is_large(),
        refusal,
    }))
}

/// A backup that fits only with the store's reserved space.
pub(super) struct OverQuota {
    needed: u64,
    quota: u64,
    /// Before format 4, `needed` is only an estimate.
    is_exact: bool,
    /// The message if the reserve is not granted.
    refusal: String,
}

impl OverQuota {
    /// Refuses the import unless the leader has granted the reserve.
    pub(super) fn check_grant(&self, grant: Result<(), Error>) -> Result<(), CommandError> {
        match grant {
            // A firmware leader has no reserve, and rejects the request for it as malformed.
            Err(Error::Store(Failure::Malformed)) => return Err(refused(self.refusal.clone())),
            other => other?,
        }

        let verb = if self.is_exact { "will" } else { "may" };
        log_error(format_args!(
            "the keys need {} KiB, and the quota is {} KiB. They are restored, but the store {verb} refuse \
             puts until you delete keys or enlarge it",
            self.needed.div_ceil(1024),
            self.quota >> 10
        ));
        Ok(())
    }
}

/// The stored keys from `from` on, in order.
pub(super) fn entries(
    store: &Connection,
    from: &[u8],
    detail: Detail,
) -> impl Iterator<Item = Result<Entry, Error>> + use<> {
    let range = Range {
        detail,
        salvage: true,
        ..Range::of(Keys::From(from))
    };
    let parts = store.send(&Request::of(&[Op::Range(range)]));
    parts.filter_map(|part| match part {
        Ok(Part::Entry(_, entry)) => Some(Ok(entry)),
        other => other.err().map(Err),
    })
}

/// Checks that the new keys fit beside the stored ones. Assumes that overwriting a key needs no extra
/// space, and that the history can be discarded. Returns whether the store has keys that the input lacks.
pub(super) fn check_beside_keys(
    store: &Connection,
    index: &mut KeyIndex,
    size: StoreSize,
) -> Result<bool, CommandError> {
    let layout = size.layout;
    // Both lists are sorted, so one pass finds the keys that only one of them has.
    let mut stored = entries(store, b"", Detail::Keys);
    let mut next = stored.next().transpose()?;
    let mut new = SpaceEstimate::default();
    let mut has_others = false;

    for spooled in index.by_key() {
        let spooled = spooled?;
        while next.as_ref().is_some_and(|entry| entry.key < spooled.key) {
            next = stored.next().transpose()?;
            has_others = true;
        }
        if next.as_ref().is_some_and(|entry| entry.key == spooled.key) {
            next = stored.next().transpose()?;
        } else {
            new.add(spooled);
        }
    }
    drop(stored);

    if !has_others && next.is_none() {
        // The store will have just these keys, and they fit into an empty one.
        return Ok(false);
    }

    let usage = store.usage()?;
    // A history of fixed size is counted in the usage, but the import compacts it if the store is full.
    let kept = if layout.has_elastic_history() {
        usage.used_bytes
    } else {
        usage.used_bytes.saturating_sub(usage.history_bytes)
    };
    let needed = new.usage_bytes(layout);
    if needed > usage.used_bytes_max.saturating_sub(kept) {
        return Err(refused(size.shortage(needed, kept)));
    }
    Ok(true)
}

/// The number of leading puts that would change nothing, as after an interrupted import.
pub(super) fn count_done(
    store: &Connection,
    index: &mut KeyIndex,
    values: &Values,
) -> Result<u64, CommandError> {
    let mut stored = None;
    let mut done = 0;
    let mut value_of = values.reader()?;
    for spooled in index.in_order_of_puts() {
        let spooled = spooled?;
        // One range read, from the first key on, serves all comparisons: keys without a lease are put in
        // sorted order. Leased keys come last, and never count as done.
        let stored = stored.get_or_insert_with(|| entries(store, &spooled.key, Detail::Values));
        let is_ahead = |entry: &Result<Entry, _>| !entry.as_ref().is_ok_and(|entry| entry.key < spooled.key);
        let Some(entry) = stored.find(is_ahead).transpose()? else {
            break;
        };

        let is_same_key = entry.key == spooled.key && [entry.lease, spooled.lease] == [LeaseId::NONE; 2];
        if !is_same_key || entry.value != value_of(&spooled)? {
            break;
        }
        done += 1;
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;

    #[test]
    fn refuses_backup_over_quota_if_leader_has_no_reserve() {
        let backup = OverQuota {
            needed: 2048,
            quota: 1024,
            is_exact: false,
            refusal: String::new(),
        };
        assert!(backup.check_grant(Ok(())).is_ok());
        assert!(matches!(
            backup.check_grant(Err(Error::Store(Failure::Malformed))),
            Err(CommandError::Because(Exit::Refused, _))
        ));
    }
}
