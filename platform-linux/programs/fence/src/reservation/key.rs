//! Derives a node's persistent reservation key, and the fingerprint of its set of disks. Other hosts get
//! both from the node's election log entry when they fence it, so all must compute them identically.

use std::collections::BTreeSet;

use ostrakon_core::{FenceParam, LogEntry};

/// A reservation key. The upper half identifies the host. The lower half comes from the rid, the random
/// id of this run of the node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key(pub(super) u64);

impl Key {
    /// The host hash includes the address, because cloned machines may share a machine id. The top bit is
    /// set, because 0 is not a valid key.
    pub(super) fn of(mount: &LogEntry) -> Self {
        let host = hash(&format!("{:x} {}", mount.host.0, mount.addr.ip()));
        Self(1 << 63 | host << 32 | mount.ballot.rid.value() & u64::from(u32::MAX))
    }

    /// Another key of the same host.
    pub(super) const fn sibling(self) -> Self {
        Self(self.0 ^ 1)
    }

    pub(super) const fn is_of_same_host(self, other: Self) -> bool {
        self.0 >> 32 == other.0 >> 32
    }
}

/// The fence parameter to publish: a fingerprint of the logical units with these WWNs.
pub(super) fn param<'a>(ids: impl Iterator<Item = &'a str>) -> FenceParam {
    let ids: Vec<_> = ids.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
    let text = format!("scsi-{}-{:016x}", ids.len(), hash(&ids.join("\n")));
    crate::fence_param(&text).expect("a short and plain name")
}

/// FNV-1a, folded so that each half depends on all bytes. All hosts must compute the same.
pub(super) fn hash(text: &str) -> u64 {
    let hash = ostrakon_linux_shim::machine::fnv1a(text.as_bytes());
    hash ^ hash >> 32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::victim;
    use crate::published;

    /// A host that computed a different key would consider its victim unregistered.
    #[test]
    fn reservation_key_derivation_is_stable() {
        assert_eq!(Key::of(&victim("10.0.0.2:70", "")), Key(0xb246_f509_0000_001f));
        let param = param(["b", "a", "b"].into_iter());
        assert_eq!(published(&param), b"scsi-2-e5beb119e1ab5769");
    }
}
