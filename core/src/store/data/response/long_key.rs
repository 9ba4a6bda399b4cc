//! Emits a response item whose key does not fit in a frame: first the key in parts, then the item with an
//! empty key. Only clients that have announced support can receive these.

use super::{DONE_BYTES, Emitter, Progress, ResponseCursor};
use crate::store::data::Data;
use crate::store::data::rows::{Table, Version};
use crate::store::limits::{CHUNK_BYTES, SERVES_LARGE};
use crate::store::protocol::bytes::Output;
use crate::store::protocol::request::LeaseId;
use crate::store::protocol::response::{ITEM_HEADER_BYTES, Item, KeyPart, Piece, Role};
use crate::store::tree::RowKey;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LongKeys {
    Unsupported,
    Supported,
    /// The response reached a long key, and the client does not support them.
    Refused,
}

impl Emitter {
    /// Continues where the last frame filled up. Each part counts as a piece, so a response can resume
    /// mid-key.
    pub(super) fn emit_in_parts(&mut self, out: &mut Output<'_>, item: &Item<'_>) -> bool {
        // An older client cannot decode the parts, and omitting the key would be a wrong result. So the
        // response stops here, and then fails: see `is_refused`.
        if self.long_keys != LongKeys::Supported {
            self.long_keys = LongKeys::Refused;
            return false;
        }

        for (index, bytes) in item
            .key
            .chunks(CHUNK_BYTES)
            .enumerate()
            .skip(self.key_parts.into())
        {
            let offset = index * CHUNK_BYTES;
            if self.skip == 0 && !(KeyPart { offset, bytes }).encode_if_fits(out) {
                return false;
            }
            self.count_piece();
            self.key_parts += 1;
        }

        // A lease's key list restarts after a reconnect, so its item and `Done` must share a frame.
        if self.skip == 0 && out.remaining() < ITEM_HEADER_BYTES + item.value.len() + DONE_BYTES {
            return false;
        }
        self.key_parts = 0;
        self.emit(out, &Piece::Item(Item { key: &[], ..*item }))
    }
}

impl ResponseCursor {
    pub(in crate::store) const fn allow_long_keys(&mut self) {
        self.emitter.long_keys = LongKeys::Supported;
    }

    /// Whether the response must fail, because its client does not support long keys.
    pub(in crate::store) fn is_refused(&self) -> bool {
        SERVES_LARGE && self.emitter.long_keys == LongKeys::Refused
    }

    /// Ends a lease's key list at a long key. Such a key is listed alone, because it occupies the key buffer.
    pub(in crate::store::data) fn end_at_long_key(&mut self, cursor: &RowKey) {
        if self.count == 0 {
            self.cursor.clone_from(cursor);
        }
        self.items = 1;
    }

    pub(super) fn emit_long_key(
        &mut self,
        data: &mut Data<'_, '_>,
        lease: LeaseId,
        out: &mut Output<'_>,
    ) -> Progress {
        let version = Version {
            lease,
            ..Version::default()
        };
        let is_emitted = data.with_row(&self.cursor, |_, row| {
            let (_, key) = Table::Attached.number(row).unwrap_or_default();
            self.emitter
                .emit(out, &Piece::Item(version.item(Role::Found, key, false)))
        });

        if is_emitted && self.emitter.emit(out, &Piece::Done { count: 1, more: true }) {
            Progress::Ended
        } else {
            Progress::Full
        }
    }
}
