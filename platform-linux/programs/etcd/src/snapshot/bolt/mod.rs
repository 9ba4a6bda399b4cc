//! The file format of bbolt, etcd's storage engine: version 2, little-endian.
//!
//! The meta pages, 0 and 1, point to a root B+tree, whose values point to the buckets' trees. A node
//! fills consecutive pages with a header, one element per key, and then the keys and values.
//!
//! No existing crate fits: `bbolt-rs` maps the whole file, so it cannot stream, and it trusts the file's
//! offsets. `jammdb` has a different format.

mod read;
mod write;

use std::io;

use ostrakon_linux_shim::machine::fnv1a;
pub(super) use read::{Item, Reader};
pub(super) use write::Writer;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The size of a page header, of an element, and of a bucket header.
const UNIT_BYTES: usize = 16;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;

/// Flags an element whose value is a bucket.
const BUCKET: u32 = 0x01;

/// The used length of a meta page, which ends with the checksum.
pub(super) const META_BYTES: usize = UNIT_BYTES + 64;

/// The page of the (empty) freelist in the files that we write.
const FREE_LIST_PAGE: u64 = 2;

/// The contents of a meta page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Meta {
    pub(super) page_bytes: u32,
    root: u64,
    pages: u64,
    /// The meta page with the higher transaction id is current.
    transaction: u64,
}

impl Meta {
    pub(super) const fn file_bytes(&self) -> u64 {
        self.pages.saturating_mul(self.page_bytes as u64)
    }

    pub(super) fn decode(page: &[u8; META_BYTES]) -> io::Result<Self> {
        let body = &page[UNIT_BYTES..];
        let meta = Self {
            page_bytes: u32_at(body, 8),
            root: u64_at(body, 16),
            pages: u64_at(body, 40),
            transaction: u64_at(body, 48),
        };

        if u32_at(body, 0) != MAGIC || u64_at(body, 56) != fnv1a(&body[..56]) {
            Err(corrupt("header checksum mismatch"))
        } else if u32_at(body, 4) != VERSION {
            let found = u32_at(body, 4);
            Err(io::Error::other(format!(
                "found bbolt format version {found}, expected {VERSION}"
            )))
        } else if !(512..=1 << 20).contains(&meta.page_bytes) {
            Err(corrupt(format_args!(
                "invalid page size of {} bytes",
                meta.page_bytes
            )))
        } else {
            Ok(meta)
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::from(
            [MAGIC, VERSION, self.page_bytes, 0]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
        let numbers = [self.root, 0, FREE_LIST_PAGE, self.pages, self.transaction];
        body.extend(numbers.map(u64::to_le_bytes).as_flattened());
        body.extend(fnv1a(&body).to_le_bytes());
        body
    }
}

pub(super) fn corrupt(what: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the snapshot is corrupt: {what}. Use another copy"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..].as_chunks().0[0])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..].as_chunks().0[0])
}

#[cfg(test)]
mod tests;
