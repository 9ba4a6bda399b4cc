//! The state of each *frame*: a slot of the B+tree's page cache that holds one page.
//!
//! A changed page goes from `Dirty` to `Frozen` when a checkpoint starts, and to `Clean` once that
//! checkpoint's pages are durable. Until then the frame has the only reliable copy, and cannot be evicted.

use crate::store::tree::page::Link;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Empty,
    Loading,
    /// The device has the same bytes, so the page may be evicted.
    Clean,
    /// The device has no valid page for this link.
    Corrupt,
    /// The page has changed since the last checkpoint began.
    Dirty,
    /// The page was dirty, and has left the tree. No checkpoint refers to it, so it is never written.
    Dropped,
    /// The current checkpoint is writing this page. Changes go to a copy, because the checkpoint must save
    /// the tree as it was at its start.
    Frozen,
    /// The page is frozen, and has left the live tree. It must still be written, because the current
    /// checkpoint's tree refers to it.
    Replaced,
}

/// The descriptor of one page in the store's cache.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    pub(super) link: Link,
    pub(super) state: State,
    /// How many more passes of the CLOCK hand the page survives. Each access renews this.
    pub(super) passes: u8,
    /// The last search result in this page. A request looks up the same keys several times.
    pub(super) guess: u16,
    /// The first frame whose page number hashes to this frame, and the next frame with the same hash.
    pub(super) bucket: u32,
    pub(super) chain: u32,
    /// The next frame in the list of empty, dirty or frozen frames.
    pub(super) next: u32,
}

impl Frame {
    /// A value to fill memory with.
    pub const EMPTY: Self = Self {
        link: Link { place: 0, birth: 0 },
        state: State::Empty,
        passes: 0,
        guess: 0,
        bucket: 0,
        chain: 0,
        next: 0,
    };
}
