//! The response to `Extension::GetPrivate`.
//!
//! Private values lie outside the key space and have no MVCC history, so the response fails as stale if
//! any of them changes while it is being sent.

use super::{Progress, ResponseCursor};
use crate::store::data::private::PrivatePart;
use crate::store::data::rows::{Stamp, Version};
use crate::store::data::{Data, StepError};
use crate::store::limits::CHUNK_BYTES;
use crate::store::protocol::bytes::Output;
use crate::store::protocol::response::{Failure, Piece, Role};

impl ResponseCursor {
    /// Remembers the version that the response reflects. `count` holds it, and `offset` the next part.
    pub(in crate::store::data) const fn note_private_version(&mut self, version: u64) {
        self.count = version;
    }

    /// Emits the item, or the next part of its value.
    pub(super) fn private(
        &mut self,
        data: &mut Data<'_, '_>,
        slot: u8,
        out: &mut Output<'_>,
    ) -> Result<Progress, StepError> {
        // Check before every part. An update overwrites the rows, so the client could otherwise get the
        // start of one value and the end of another.
        if data.counters.private_version != self.count {
            return Err(Failure::STALE.into());
        }

        let index = self.offset as u16;
        let key = PrivatePart::key(slot, index);
        if self.items == 0 {
            let length = data.row(&key, |row| Some(PrivatePart::decode(0, row)?.value_bytes))?;
            let version = Version {
                stamp: Stamp {
                    revision: self.count,
                    op: 0,
                },
                value_bytes: length.unwrap_or(0),
                ..Version::default()
            };

            if !self
                .emitter
                .emit(out, &Piece::Item(version.item(Role::Found, &[], true)))
            {
                return Ok(Progress::Full);
            }
            self.items = 1;
            return Ok(length.map_or(Progress::Ended, |_| Progress::More));
        }

        Ok(data.needed_row(&key, |row| {
            let part = PrivatePart::decode(index, row)?;
            if !self.emitter.emit(out, &Piece::Value(part.bytes)) {
                return Some(Progress::Full);
            }
            self.offset += 1;
            let has_more = self.offset as usize * CHUNK_BYTES < part.value_bytes as usize;
            Some(if has_more { Progress::More } else { Progress::Ended })
        })?)
    }
}
