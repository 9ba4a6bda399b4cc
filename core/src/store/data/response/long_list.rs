//! Collects a long list of keys or leases in its buffer, and sends that as one value.
//!
//! The cursor's `count` holds the number of entries, `reported` their bytes, `offset` the bytes that were sent,
//! and `items` whether the list was cut short.

use super::{Progress, ResponseCursor, ResponseStage};
use crate::store::data::rows::Version;
use crate::store::limits::CHUNK_BYTES;
use crate::store::protocol::bytes::Output;
use crate::store::protocol::response::{Piece, Role};

impl ResponseCursor {
    /// Appends an entry if it fits, and otherwise marks the list as cut short.
    pub(in crate::store::data) fn add_to_list(
        &mut self,
        list: &mut [u8],
        encode: impl FnOnce(&mut Output<'_>),
    ) -> bool {
        let mut out = Output::new(&mut list[self.reported as usize..]);
        encode(&mut out);
        if !out.fits() {
            self.cut_list_short();
            return false;
        }

        self.reported += out.length as u64;
        self.count += 1;
        true
    }

    pub(in crate::store::data) const fn listed_entries(&self) -> u64 {
        self.count
    }

    pub(in crate::store::data) const fn cut_list_short(&mut self) {
        self.items = 1;
    }

    /// Emits the item, the next part of its value, or the end of the list.
    pub(super) fn long_list(&mut self, buffer: &[u8], out: &mut Output<'_>) -> Progress {
        let list = &buffer[..self.reported as usize];
        if self.stage == ResponseStage::Begin {
            let version = Version {
                value_bytes: list.len() as u32,
                ..Version::default()
            };
            let item = Piece::Item(version.item(Role::Found, &[], true));
            return self.emit(out, &item, ResponseStage::Scan);
        }

        if let Some(part) = list[self.offset as usize..].chunks(CHUNK_BYTES).next() {
            if !self.emitter.emit(out, &Piece::Value(part)) {
                return Progress::Full;
            }
            self.offset += part.len() as u32;
            return Progress::More;
        }

        let done = Piece::Done {
            count: self.count,
            more: self.items > 0,
        };
        if self.emitter.emit(out, &done) {
            Progress::Ended
        } else {
            Progress::Full
        }
    }
}
