//! A node's single access path to the superblock: one reader, one writer and a cached view, which
//! election, server and client share so that updates never overlap. Unrelated to the key-value store.
//!
//! The *claim* and the *clean stop* are the first and last updates of a leadership.

use super::{Reading, Refused, SuperError, SuperReader, SuperView, SuperWriter};
use crate::format::ids::Mark;
use crate::format::{PackedEntry, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;
use crate::safety::{self, Rule};

/// Reads and writes the superblock for one node.
///
/// | who | reads | writes |
/// |---|---|---|
/// | election | in its cycle, and before the client | the claim and the clean stop |
/// | server | never | between these two: its address and the unmount barrier; again if late writes undo them |
/// | client | while the election does not | never |
#[derive(Clone, Debug)]
pub struct SuperStore {
    reader: SuperReader,
    /// Recreated from a fresh read for each claim and each clean stop.
    writer: Option<SuperWriter>,
    view: Option<SuperView>,
    /// `view` was set since the last call of [`take_new_view`](Self::take_new_view).
    has_new_view: bool,
}

impl SuperStore {
    /// A store that has read nothing yet.
    // Not a constant, which would take its whole size in a firmware's flash.
    #[inline(always)]
    pub fn empty() -> Self {
        Self {
            reader: SuperReader::new(None),
            writer: None,
            view: None,
            has_new_view: false,
        }
    }

    /// The newest read, claim or clean stop. It never goes back to an older server, although a delayed
    /// write can make the device do so.
    ///
    /// A volume with *seats*, which has no fence, is the exception: its next leader may have a lower ballot.
    pub(crate) const fn view(&self) -> Option<&SuperView> {
        self.view.as_ref()
    }

    /// Returns the view once after each time that it was set.
    pub(crate) fn take_new_view(&mut self) -> Option<&SuperView> {
        let is_new = core::mem::take(&mut self.has_new_view);
        if is_new { self.view() } else { None }
    }

    pub(crate) fn cache_view(&mut self, view: &SuperView) {
        let rank = |view: &SuperView| Mark::of(view.state.server);
        if view.state.geometry.has_seats() || self.view().is_none_or(|kept| rank(view) >= rank(kept)) {
            self.view = Some(*view);
            self.has_new_view = true;
        }
    }

    /// Begins a fresh read, and drops the one that is in progress.
    pub(crate) const fn restart_read(&mut self) {
        self.reader.start();
        if let Some(writer) = &mut self.writer {
            writer.reading_begins();
        }
    }

    /// The next read to issue. Begins a read if none is in progress.
    pub(crate) fn poll_read(&mut self, id: IoId, limit: Duration) -> Option<DiskRequest> {
        if !self.reader.is_running() {
            self.reader.start();
        }
        self.reader.poll_disk(id, limit)
    }

    /// Handles the completion of a read; see [`SuperReader::handle_disk_and`].
    pub(crate) fn handle_read(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
        checksum: Checksum,
        merge: &mut dyn FnMut(&PackedEntry),
    ) -> Option<Result<Reading, SuperError>> {
        let result = self.reader.handle_disk_and(id, outcome, checksum, merge);
        if let Some(Ok(reading)) = &result {
            self.cache_view(reading);
            if let Some(writer) = &mut self.writer {
                writer.compare(reading);
            }
        }
        result
    }

    /// Lets the next update start from this read.
    ///
    /// # Panics
    /// If a write is in flight, because the next update could overtake it.
    pub(crate) fn write_from(&mut self, reading: Reading) -> &mut SuperWriter {
        let writes = self.writer.as_ref().is_some_and(SuperWriter::is_writing);
        assert!(
            !writes || safety::left_out(Rule::StopLast),
            "one writer at a time"
        );

        let mut writer = SuperWriter::new(&reading);
        if let Some(earlier) = &self.writer {
            writer.continue_after(earlier.current());
        }
        self.writer.insert(writer)
    }

    /// Begins a claim or a clean stop. A copy that `refused` a write is left out.
    pub(crate) fn update(
        &mut self,
        reading: Reading,
        refused: Option<usize>,
        change: impl FnOnce(&mut SuperBlock),
    ) {
        let writer = self.write_from(reading);
        if let Some(copy) = refused {
            writer.leave_out(copy);
        }
        writer.start(change);
    }

    /// Handles a completion for the claim or the clean stop. Returns the result when the update has
    /// ended.
    pub(crate) fn handle_update(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
    ) -> Option<Result<SuperView, Refused>> {
        let writer = self.writer.as_mut()?;
        if let Err(refused) = writer.handle_disk(id, outcome)? {
            return Some(Err(refused));
        }
        let view = writer.view();
        *writer = SuperWriter::new(&view);
        // A read that the client has in progress may have seen the state before the update, so drop it.
        self.reader.stop();
        self.cache_view(&view);
        Some(Ok(view))
    }

    /// The writer. `None` before the first claim.
    pub(crate) const fn writer(&mut self) -> Option<&mut SuperWriter> {
        self.writer.as_mut()
    }
}
