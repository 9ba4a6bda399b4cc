//! When a block was written, as the block itself states it. Replication orders two versions by this.

use super::blocks::{LogBlock, counter, read_name};
use super::checkpoint::SEQ_BITS;
use crate::format::Kind;
use crate::format::header::{HEADER_BYTES, has_kind};
use crate::store::limits::Block;
use crate::store::protocol::bytes::Input;
use crate::store::rules::{LogName, RootName};
use crate::store::tree::Page;

/// The write that a block of the store comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Origin {
    /// A marker with this generation.
    Marker(u64),
    /// A root.
    Root(RootName),
    /// A part of this root's map.
    Map(RootName),
    /// A log block.
    Log(LogName),
    /// A page, with its first root's sequence number modulo [`Self::PAGE_SEQ_MODULUS`].
    Page(u64),
}

impl Origin {
    /// A page has only the low bits of its root's sequence number.
    pub const PAGE_SEQ_MODULUS: u64 = 1 << SEQ_BITS;

    /// `None` for any other kind of block. The caller verifies the checksum and the place.
    pub fn of(block: &Block) -> Option<Self> {
        let fields = &mut Input(&block[HEADER_BYTES..]);
        if has_kind(block, Kind::StorePage) {
            let birth: u64 = Page::of(block).birth.get().into();
            Some(Self::Page(birth % Self::PAGE_SEQ_MODULUS))
        } else if has_kind(block, Kind::StoreLog) {
            Some(Self::Log(LogBlock::of(block).name()))
        } else if has_kind(block, Kind::StoreMap) {
            read_name(fields).map(Self::Map)
        } else if has_kind(block, Kind::StoreRoot) {
            read_name(fields).map(Self::Root)
        } else if has_kind(block, Kind::StoreMarker) {
            counter(fields).map(Self::Marker)
        } else {
            None
        }
    }
}
