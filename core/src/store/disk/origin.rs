//! Extracts the logical write time from a store block's own fields.
//!
//! Replication uses it to tell which of two versions of a block is newer.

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
    /// An epoch record of this [generation](crate::store#generations).
    Marker(u64),
    /// A checkpoint record.
    Root(RootName),
    /// A part of this checkpoint's allocation map.
    Map(RootName),
    /// A log block.
    Log(LogName),
    /// A B+tree page, with its checkpoint's sequence number modulo [`Self::PAGE_SEQ_MODULUS`].
    Page(u64),
}

impl Origin {
    /// A page stores only the low bits of its checkpoint's sequence number.
    pub const PAGE_SEQ_MODULUS: u64 = 1 << SEQ_BITS;

    /// `None` for any other kind of block. The caller verifies the checksum and the address.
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
