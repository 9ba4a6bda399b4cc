//! Carves the buffers for format 4's long keys from the end of [`Areas::requests`].
//!
//! Each client call gets its own space for a long watch request, which would otherwise occupy the shared
//! pool indefinitely. Each call, and garbage collection, also gets a buffer to reassemble keys.

use crate::store::disk::Layout;
use crate::store::limits::{KEY_BUFFER_BYTES, LONG_KEY_CALL_BYTES, LONG_WATCH_BYTES, SERVES_LARGE};
use crate::store::memory::Areas;

// Garbage collection's buffer takes the space of the internal call's watch request, which never exists.
const _: () = assert!(
    KEY_BUFFER_BYTES <= LONG_WATCH_BYTES,
    "garbage collection's key buffer must fit into a watch request"
);

/// The calls that have memory for long keys. 0 if the store has none.
fn calls_with_buffers(areas: &Areas<'_>, layout: &Layout) -> usize {
    if !SERVES_LARGE || !layout.is_large() {
        return 0;
    }
    (areas.requests.len().saturating_sub(layout.request_bytes()) / LONG_KEY_CALL_BYTES).min(areas.calls.len())
}

/// The bytes that long requests share. The watch requests follow.
pub(super) fn shared_bytes(areas: &Areas<'_>, layout: &Layout) -> usize {
    areas.requests.len() - calls_with_buffers(areas, layout) * LONG_KEY_CALL_BYTES
}

pub(super) struct KeyBuffers<'a>(&'a mut [[u8; KEY_BUFFER_BYTES]]);

impl<'a> KeyBuffers<'a> {
    /// Splits the key buffers off `areas`, and drops the call slots that get none.
    pub(super) fn split_from(areas: &mut Areas<'a>, layout: &Layout) -> Self {
        let calls @ 1.. = calls_with_buffers(areas, layout) else {
            return Self(&mut []);
        };

        let from = areas.requests.len() - (calls + 1) * KEY_BUFFER_BYTES;
        let _ = areas.calls.split_off_mut(calls..);
        Self(
            areas
                .requests
                .split_off_mut(from..)
                .unwrap_or_default()
                .as_chunks_mut()
                .0,
        )
    }

    pub(super) fn of_call(&mut self, call: u32) -> &mut [u8] {
        self.at(call as usize + 1)
    }

    pub(super) fn of_gc(&mut self) -> &mut [u8] {
        self.at(0)
    }

    fn at(&mut self, index: usize) -> &mut [u8] {
        match self.0.get_mut(index) {
            Some(buffer) if SERVES_LARGE => buffer,
            _ => &mut [],
        }
    }
}
