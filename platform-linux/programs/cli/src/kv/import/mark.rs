//! The *mark* of an unfinished import: a private value that identifies its input.
//!
//! It has the input's key count, and a checksum of its keys and values. A checksum of its lease IDs follows if
//! the store had leases before the import. Otherwise every lease in a marked store is an import's, because no
//! other client can grant one.

use ostrakon_offline::archive::Leases;

const KEYS_BYTES: usize = size_of::<u64>() + size_of::<u32>();

/// What a store's mark says about an earlier import.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unfinished {
    None,
    SameInput,
    OtherInput { owns_all_leases: bool },
}

/// Tells a rerun from the import of another input.
pub(super) struct Fingerprint(Vec<u8>);

impl Fingerprint {
    pub(super) fn new(keys: u64, keys_checksum: u32, leases: &Leases) -> Self {
        let add = |checksum, id: u64| crc32c::crc32c_append(checksum, &id.to_le_bytes());
        let leases_checksum = leases.keys().map(|id| id.0).fold(0, add);

        let mut bytes = keys.to_le_bytes().to_vec();
        bytes.extend(keys_checksum.to_le_bytes());
        bytes.extend(leases_checksum.to_le_bytes());
        Self(bytes)
    }

    /// The mark for this input. It is never empty.
    pub(super) fn mark(&self, has_other_leases: bool) -> &[u8] {
        if has_other_leases {
            &self.0
        } else {
            &self.0[..KEYS_BYTES]
        }
    }

    pub(super) fn compare(&self, mark: &[u8]) -> Unfinished {
        if mark.is_empty() {
            Unfinished::None
        } else if mark == self.mark(false) || mark == self.mark(true) {
            Unfinished::SameInput
        } else {
            Unfinished::OtherInput {
                owns_all_leases: mark.len() == KEYS_BYTES,
            }
        }
    }
}
