//! Lists the keys of a lease, and the leases, page by page. Each page is a long list if the leader can send
//! one, and a short one otherwise.

use ostrakon_core::store::{ListedLease, LongList};

use super::{Connection, Control, Error, Extension, Failure, Lease, LeaseId, Part, Request};

/// A part of a list.
struct Page<T> {
    entries: Vec<T>,
    has_more: bool,
}

impl From<ListedLease> for Lease {
    fn from(ListedLease { id, time_ms, left_ms }: ListedLease) -> Self {
        Self { id, time_ms, left_ms }
    }
}

/// Collects a response. `entries_of` returns the entries that one part contains.
fn collect_page<T>(
    parts: impl Iterator<Item = Result<Part, Error>>,
    entries_of: impl Fn(Part) -> Vec<T>,
) -> Result<Page<T>, Error> {
    let mut page = Page {
        entries: Vec::new(),
        has_more: false,
    };

    for part in parts {
        match part? {
            Part::Done { more, .. } => page.has_more = more,
            part => page.entries.extend(entries_of(part)),
        }
    }
    Ok(page)
}

fn keys_in(part: Part) -> Vec<Vec<u8>> {
    match part {
        Part::Entry(_, list) if list.key.is_empty() => LongList(&list.value).keys().map(Vec::from).collect(),
        Part::Entry(_, entry) => vec![entry.key],
        _ => Vec::new(),
    }
}

fn leases_in(part: Part) -> Vec<Lease> {
    match part {
        Part::Entry(_, list) => LongList(&list.value).leases().map(Lease::from).collect(),
        Part::Lease(lease) => vec![lease],
        _ => Vec::new(),
    }
}

/// Each method returns an [`Error`] if the store refuses a request, or if the connection ends.
impl Connection {
    /// The keys attached to this lease, sorted. The list is paginated, so a key that is attached or
    /// detached meanwhile may or may not appear.
    pub fn keys_of(&self, lease: LeaseId) -> Result<Vec<Vec<u8>>, Error> {
        let mut keys = Vec::new();
        loop {
            let page = self.page_of_keys(lease, keys.last().map_or(&[], Vec::as_slice))?;
            keys.extend(page.entries);
            if !page.has_more {
                return Ok(keys);
            }
        }
    }

    /// Visits all leases, by ascending id.
    #[doc(hidden)]
    pub fn each_lease<E: From<Error>>(&self, mut visit: impl FnMut(Lease) -> Result<(), E>) -> Result<(), E> {
        let mut above = LeaseId::NONE;
        loop {
            let page = self.page_of_leases(above)?;
            for lease in page.entries {
                above = lease.id;
                visit(lease)?;
            }
            if !page.has_more {
                return Ok(());
            }
        }
    }

    fn page_of_keys(&self, lease: LeaseId, above: &[u8]) -> Result<Page<Vec<u8>>, Error> {
        match collect_page(
            self.send_extension(&Extension::ManyKeysOf { lease, above }),
            keys_in,
        ) {
            Err(Error::Store(Failure::Malformed)) => {
                collect_page(self.send_extension(&Extension::KeysOf { lease, above }), keys_in)
            }
            page => page,
        }
    }

    fn page_of_leases(&self, above: LeaseId) -> Result<Page<Lease>, Error> {
        match collect_page(self.send_extension(&Extension::ManyLeases { above }), leases_in) {
            Err(Error::Store(Failure::Malformed)) => {
                collect_page(self.send(&Request::Control(Control::Leases(above))), leases_in)
            }
            page => page,
        }
    }
}
