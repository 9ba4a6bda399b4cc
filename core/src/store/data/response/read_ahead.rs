//! The read-ahead policy for responses. It runs after each frame, and decides whether to start a
//! `ReadAheadScan` from the response's cursor. The scan gets a copy of the cursor, so it affects only
//! latency. It is not started for every frame, because that would slow down a fully cached response.

use super::{Query, ResponseCursor, ResponseStage};
use crate::store::data::Data;
use crate::store::data::read_ahead::ReadAheadScan;
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::parsed::Parsed;
use crate::store::protocol::request::Detail;
use crate::store::tree::skip_row;

impl ResponseCursor {
    /// Reads ahead after a cache miss (`waits`), then periodically for as long as it finds uncached pages.
    pub(in crate::store) fn read_ahead(
        &mut self,
        data: &mut Data<'_, '_>,
        request: &Parsed<'_>,
        waits: bool,
    ) {
        let is_due = waits || self.ahead_in == 1;
        self.ahead_in = self.ahead_in.saturating_sub(1);
        if !is_due {
            return;
        }

        let (rest, is_undoing) = match self.stage {
            ResponseStage::Chunk(value, index) => (Some((value, index)), false),
            ResponseStage::Scan => (None, false),
            ResponseStage::Before(_) if SERVES_LARGE => (None, true),
            _ => return,
        };

        // A leaf fills about four frames, so this repeats after a quarter of the window. A response that
        // emits nothing scans many leaves per frame, and repeats every time.
        let frames = data.tree.cache.state.leaves_ahead() as u8;
        let frames_if = |sends: bool| if sends { frames } else { 1 };
        let scan = ReadAheadScan::new(data);
        let mut cursor = self.cursor.clone();

        if SERVES_LARGE && let Parsed::Watch(watch) = request {
            self.ahead_in = frames_if(self.count > 0) * u8::from(scan.search_history(watch, rest, cursor));
        } else if let Parsed::Txn(txn) = request
            && let Some((op, _)) = txn.ops(self.outcome().succeeded).at(self.offset)
            && let Some(Query { range, before, .. }) = self.query(op)
        {
            if self.items > 0 {
                skip_row(&mut cursor);
            }
            let keys_left = match range.limit {
                0 => u64::MAX,
                limit => limit - self.count,
            };
            self.ahead_in = if SERVES_LARGE && range.detail != Detail::Values && !is_undoing {
                frames_if(range.detail == Detail::Keys)
                    * u8::from(scan.search_leaves(range.keys, cursor, keys_left))
            } else {
                frames * u8::from(scan.search(&range, before, rest, cursor, keys_left))
            };
        }
    }
}
