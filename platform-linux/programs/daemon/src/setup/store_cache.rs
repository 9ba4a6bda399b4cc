//! Sizes the store's page cache, from `--store-cache` or the usable memory.
//! The preflight check rejects a size above half of that memory.

use ostrakon_host::CacheSize;
use ostrakon_sys::memory_size::usable_bytes;

use super::{Cause, Findings, Options, Topic};

impl Options {
    pub(crate) fn cache_size(&self) -> CacheSize {
        let automatic = || CacheSize::Automatic {
            memory_bytes: usable_bytes(&self.root).unwrap_or(0),
        };
        self.store_cache_bytes.map_or_else(automatic, CacheSize::Bytes)
    }
}

/// The cache fills only in a leader, so a wrong size would show only after a failover.
pub(super) fn examine(options: &Options, findings: &mut Findings) {
    if let Some(bytes) = options.store_cache_bytes
        && let Some(usable) = usable_bytes(&options.root).filter(|usable| bytes > usable / 2)
    {
        findings.about(Topic::Machine).on("store-cache").refuse(
            Cause::Host,
            format!(
                "--store-cache is {} MiB, more than half of the {} MiB of memory that this process can use",
                bytes >> 20,
                usable >> 20
            ),
            format!("Set at most {}M, or omit the option", usable >> 21),
        );
    }
}
