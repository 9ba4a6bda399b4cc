//! Decides what becomes of the input's leases whose IDs the store has already.
//!
//! A lease keeps its ID, so that its holder can renew it. But every store counts its IDs up from the same
//! number, and keys that joined an unrelated lease would be deleted with it.

use std::collections::BTreeSet;

use ostrakon_host::kv::{Connection, Detail, Error, Failure, LeaseId};
use ostrakon_offline::archive::lease_name;

use super::capacity::entries;
use super::input::Content;
use super::mark::Unfinished;
use super::refused;
use super::spool::KeyIndex;
use crate::kv::session::CommandError;

/// How many IDs a refusal lists. An interrupted import leaves fewer leases without a key.
const LISTED_MAX: usize = 100;

/// The store's leases before the import.
#[derive(Default)]
pub(super) struct StoredLeases {
    /// The input's own, which it uses as they are.
    pub(super) reused: BTreeSet<LeaseId>,
    /// Those of an unfinished import that must be granted anew, in the order of their revocation.
    abandoned: Vec<LeaseId>,
    /// Whether any may belong to a client.
    pub(super) may_be_in_use: bool,
}

impl StoredLeases {
    /// Refuses the import if an unrelated lease has one of its IDs. Writes nothing.
    pub(super) fn check(
        store: &Connection,
        content: &mut Content,
        unfinished: Unfinished,
        is_offline: bool,
    ) -> Result<Self, CommandError> {
        let mut taken = BTreeSet::new();
        let mut with_other_ttl = BTreeSet::new();
        let mut has_leases = false;
        store.each_lease(|lease| {
            has_leases = true;
            if let Some(&time_ms) = content.leases.get(&lease.id) {
                taken.insert(lease.id);
                if time_ms != lease.time_ms {
                    with_other_ttl.insert(lease.id);
                }
            }
            Ok::<_, Error>(())
        })?;

        let mut leases = Self {
            may_be_in_use: has_leases,
            ..Self::default()
        };
        match unfinished {
            Unfinished::OtherInput {
                owns_all_leases: true,
            } => {
                leases.abandoned.extend(taken);
                leases.may_be_in_use = false;
            }
            Unfinished::SameInput if with_other_ttl.is_empty() => leases.reused = taken,
            // The mark does not cover TTLs, so these were edited. All leases start over, or a lock's waiter
            // could stay ahead of its holder. The edited ones end last, in case this run is interrupted too.
            Unfinished::SameInput => {
                leases.abandoned.extend(taken.difference(&with_other_ttl));
                leases.abandoned.extend(with_other_ttl);
            }
            Unfinished::None | Unfinished::OtherInput { .. } if taken.is_empty() => {}
            Unfinished::None | Unfinished::OtherInput { .. } => {
                let unrelated = unrelated(store, &mut content.index, &taken, with_other_ttl)?;
                if !unrelated.is_empty() {
                    return Err(refusal(&unrelated, is_offline));
                }
                leases.reused = taken;
            }
        }
        Ok(leases)
    }

    pub(super) fn revoke_abandoned(&self, store: &Connection) -> Result<(), Error> {
        for &id in &self.abandoned {
            match store.revoke(id) {
                Err(Error::Store(Failure::NoSuchLease)) => {}
                revoked => revoked?,
            }
        }
        Ok(())
    }
}

/// The leases of `taken` that may not be the input's. A lease is the input's if it has the same TTL, it has
/// keys, and the input has them all on it.
fn unrelated(
    store: &Connection,
    index: &mut KeyIndex,
    taken: &BTreeSet<LeaseId>,
    with_other_ttl: BTreeSet<LeaseId>,
) -> Result<Vec<LeaseId>, CommandError> {
    let mut with_input_key = BTreeSet::new();
    let mut differing = with_other_ttl;

    // Both lists are sorted, so one pass compares them.
    let mut input = index.by_key();
    let mut next = input.next().transpose()?;
    for entry in entries(store, b"", Detail::Keys) {
        let entry = entry?;
        if !taken.contains(&entry.lease) {
            continue;
        }

        while next.as_ref().is_some_and(|spooled| spooled.key < entry.key) {
            next = input.next().transpose()?;
        }
        match &next {
            Some(spooled) if spooled.key == entry.key && spooled.lease == entry.lease => {
                with_input_key.insert(entry.lease)
            }
            _ => differing.insert(entry.lease),
        };
    }

    let is_unrelated = |id: &LeaseId| differing.contains(id) || !with_input_key.contains(id);
    Ok(taken.iter().copied().filter(is_unrelated).collect())
}

fn refusal(unrelated: &[LeaseId], is_offline: bool) -> CommandError {
    let names: Vec<String> = unrelated
        .iter()
        .take(LISTED_MAX)
        .copied()
        .map(lease_name)
        .collect();
    let mut names = names.join(", ");
    if unrelated.len() > LISTED_MAX {
        names += &format!(" and {} more", unrelated.len() - LISTED_MAX);
    }

    let leases = if unrelated.len() == 1 { "lease" } else { "leases" };
    let needs_leader = if is_offline { " Both need a leader." } else { "" };
    refused(format!(
        "the store's {leases} {names} must end first, so nothing was imported. The input has the same ID with \
         other keys, no keys or another TTL, so it may be another lease, and the end of either would delete the \
         keys of both. Stop the holder and let the lease expire, or end it with `kv lease revoke DEVICE ID`, \
         which deletes its keys.{needs_leader} You can also import into a newly formatted volume"
    ))
}
