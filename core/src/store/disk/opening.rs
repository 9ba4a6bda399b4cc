//! Finds out whether a volume has a store. This needs none of the store's memory.

use super::blocks::Headers;
use super::layout::{Layout, MARKERS, ROOTS};
use super::reader::BlockReader;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Site, Transfer};

/// Reads the label and the markers.
#[derive(Clone, Debug)]
pub(in crate::store) struct Opening {
    pub(in crate::store) site: Site,
    pub(in crate::store) headers: Headers,
    reader: BlockReader,
    next: u64,
    pub(in crate::store) layout: Option<Layout>,
    /// The highest generation in a valid marker.
    pub(in crate::store) marker: Option<u64>,
}

impl Opening {
    pub(in crate::store) fn new(site: &Site) -> Self {
        let Site {
            volume,
            first,
            checksum,
            ..
        } = *site;
        Self {
            site: *site,
            headers: Headers {
                volume,
                first,
                checksum,
            },
            reader: BlockReader::default(),
            next: if site.blocks < ROOTS { ROOTS } else { 0 },
            layout: None,
            marker: None,
        }
    }

    pub(in crate::store) fn is_done(&mut self, now: Instant) -> bool {
        self.reader.wake(now);
        self.next == ROOTS
    }

    pub(in crate::store) const fn next_deadline(&self) -> Option<Instant> {
        self.reader.retry_at
    }

    pub(in crate::store) fn poll_disk(&mut self, now: Instant, blocks_max: u64) -> Option<Transfer> {
        self.reader
            .read(now, self.next, (ROOTS - self.next).min(blocks_max))
    }

    pub(in crate::store) fn handle_disk(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        for (at, bytes) in self.reader.blocks(now, outcome) {
            if at < MARKERS {
                let layout = self.headers.read_label(bytes, at);
                self.layout = self
                    .layout
                    .or(layout.filter(|layout| layout.blocks() <= self.site.blocks));
            } else {
                self.marker = self.marker.max(self.headers.read_marker(bytes, at));
            }
            self.next = at + 1;
        }
    }
}
