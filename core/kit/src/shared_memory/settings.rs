//! Loads and saves the application's settings record, atomically across power failures.
//!
//! The chip holds two copies. Each is committed by a header with a sequence number and a hash, which is
//! written after its data. Only the leader saves, and it commits one copy before it overwrites the one that a
//! load would have used. So a crash leaves the old record or the new one.
//!
//! The record is transferred in chunks, and the elector runs between them, so neither a save nor the peer's
//! load holds up the heartbeat.
//!
//! One stray write can damage both copies. A load therefore also tries their *splice*: the start of the first
//! copy, and the second from [`SPLICE_AT`] on.

use core::ops::ControlFlow;
use core::pin::pin;

use ostrakon_core::{Ballot, ChipPart, DiskError, Elector, Fault, Leadership};

use super::bus::{Bus, run_blocking};
use super::hash::{FNV_BASIS, extend_hash};
use super::header::{Commit, Header};
use super::layout::{CHUNK_BYTES, HEADER_FRAME, SPLICE_AT, ZEROS};
use super::verify::{Operation, Proof, Streak};
use super::{Error, MemoryDisk, SharedMemory};
use crate::retry::Effect;
use crate::{Board, Clock, Disk, Kit};

/// The most turns between two chunks. A heartbeat needs three: to submit, to read and to write.
const TURNS_MAX: u8 = 3;
/// How often a load starts over because the leader has saved meanwhile, or bits were misread.
const ATTEMPTS_MAX: u8 = 8;
/// Failed attempts that read the same bytes. A save may explain the last one, and a bus outage one more.
const FAILURES_TO_CORRUPTION: u8 = 3;
/// How often a copy is verified and rewritten before its write fails.
const PASSES_MAX: u8 = 8;

/// The record with the highest sequence number.
struct Newest {
    header: Header,
    /// A copy that holds it, which a save must overwrite last.
    copy: usize,
    /// Data with the header's hash was found.
    is_intact: bool,
    /// That copy lacks the header, or part of the data. The other one is then damaged too.
    is_incomplete: bool,
}

/// A leader in an outage keeps its work, but writes no data.
fn check_medium(elector: &Elector) -> Result<(), Error> {
    if elector.has_outage() {
        return Err(DiskError::Failed.into());
    }
    Ok(())
}

impl<C: Clock, M: SharedMemory, B: Board> Kit<C, MemoryDisk<'_, M>, B> {
    /// Reads the settings into `buffer`, on either board. Returns `None` if none were ever saved. The
    /// result is never older than an acknowledged save, or than an earlier load on either board.
    ///
    /// The leader also checks the second copy, and repairs it. A repair that fails does not fail the load.
    ///
    /// The elector keeps running during the call. Poll it again before you sleep.
    ///
    /// # Errors
    /// If the buffer is too small, the record is corrupt, or the chip fails. The content of `buffer` is
    /// then unspecified.
    pub fn load<'b>(
        &mut self,
        elector: &mut Elector,
        buffer: &'b mut [u8],
    ) -> Result<Option<&'b [u8]>, Error> {
        run_blocking(pin!(self.load_settings(elector, buffer)))
    }

    /// Replaces the settings atomically and durably, and zeroes what remains of longer records. The elector runs
    /// as during a [`load`](Self::load).
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::TooLong`] and [`Error::Stale`] leave the settings unchanged. After
    /// any other error they are either the old or the new ones.
    pub fn save(&mut self, elector: &mut Elector, settings: &[u8]) -> Result<(), Error> {
        run_blocking(pin!(self.save_settings(elector, settings)))
    }
}

impl<C: Clock, M: Bus, B: Board> Kit<C, MemoryDisk<'_, M>, B> {
    pub(super) fn load_settings<'b>(
        &mut self,
        elector: &mut Elector,
        buffer: &'b mut [u8],
    ) -> impl Future<Output = Result<Option<&'b [u8]>, Error>> {
        async move {
            // Only a board that led during the whole read knows that no save is in progress.
            let ballot = self.leads_under(elector);
            let newest = self.read_newest(elector, buffer).await?;
            let needed = if newest.is_intact {
                newest.header.length as usize
            } else {
                0
            };
            let settings = buffer.get(..needed).ok_or(Error::BufferTooSmall { needed })?;

            // A caller that has seen the record, or its corruption, may replace it.
            self.disk.known_sequence = newest.header.sequence;
            if !newest.is_intact {
                return Err(Error::SettingsCorrupt);
            }
            // Nothing was ever saved.
            if newest.header.sequence == 0 {
                return Ok(None);
            }

            // The leader repairs the copies. The load has succeeded, so only the end of the run fails it now.
            if let Some(ballot) = ballot
                && holds!(RepairChip)
            {
                match self
                    .write_copies(elector, ballot, &newest, &newest.header, settings)
                    .await
                {
                    Err(error @ Error::Kit(_)) => return Err(error),
                    Err(Error::Unwritable { .. }) => self.disk.has_refused = true,
                    _ => {}
                }
            }
            Ok(Some(settings))
        }
    }

    pub(super) fn save_settings(
        &mut self,
        elector: &mut Elector,
        settings: &[u8],
    ) -> impl Future<Output = Result<(), Error>> {
        async move {
            let found = settings.len();
            let capacity = self.disk.chip.area.settings_bytes();
            if found > capacity {
                return Err(Error::TooLong { found, capacity });
            }
            check_medium(elector)?;
            let ballot = self.leads_under(elector).ok_or(Error::NotLeader)?;

            let newest = self.read_newest(elector, &mut []).await?;
            // The caller has not seen the newest record, so its save could undo a change that the peer
            // made.
            if newest.header.sequence != self.disk.known_sequence {
                return Err(Error::Stale);
            }

            let header = Header::new(newest.header.sequence + 1, settings);
            // Until the save has succeeded, a copy may have data up to the longer record's end.
            self.disk.used_bytes = self.disk.used_bytes.max(found as u16);
            self.write_copies(elector, ballot, &newest, &header, settings)
                .await?;

            self.disk.used_bytes = found as u16;
            self.disk.known_sequence = header.sequence;
            self.disk.chip.commit.header = Some(header);
            Ok(())
        }
    }

    /// Makes both copies hold this record. That is a save if it succeeds `newest`, and otherwise a repair.
    ///
    /// The steps are ordered so that a crash at any byte leaves a record that a load can return:
    ///
    /// - Step 0 restores what the copy of `newest` lacks, if anything. Until then, the record depends on the
    ///   other copy, which step 1 overwrites. A save does not have the old data, and restores only the header.
    /// - Step 1 writes the other copy, whose header commits a save. After a crash before that, the copy of
    ///   `newest` still has the old record.
    /// - Step 2, only in a save, overwrites the copy of `newest`. After a crash in it, the other copy has
    ///   the new record.
    fn write_copies(
        &mut self,
        elector: &mut Elector,
        ballot: Ballot,
        newest: &Newest,
        header: &Header,
        settings: &[u8],
    ) -> impl Future<Output = Result<(), Error>> {
        async move {
            let is_save = header.sequence != newest.header.sequence;
            let first_step = usize::from(!newest.is_incomplete);
            let steps = 2 + usize::from(is_save);

            for step in first_step..steps {
                let (header, settings) = if step == 0 && is_save {
                    (&newest.header, &[][..])
                } else {
                    (header, settings)
                };
                let is_new = is_save && step > 0;
                // Steps 0 and 2 write the copy of `newest`, and step 1 writes the other.
                let copy = newest.copy ^ (step % 2);

                let has_written = self
                    .write_copy(elector, ballot, copy, is_new, header, settings)
                    .await?;
                if has_written && !is_new {
                    elector.report_fault(Fault::Repaired(ChipPart::Settings));
                }
            }
            Ok(())
        }
    }

    /// Writes a copy's data, and then its header. Unless the record is new, it writes only what differs.
    /// A new record is followed by zeros. Returns whether it wrote anything.
    ///
    /// If the header came first, a crash could leave the highest sequence number on incomplete data. A load
    /// never falls back to an older record, so it would report corruption.
    fn write_copy(
        &mut self,
        elector: &mut Elector,
        ballot: Ballot,
        copy: usize,
        is_new: bool,
        header: &Header,
        settings: &[u8],
    ) -> impl Future<Output = Result<bool, Error>> {
        async move {
            let frame = HEADER_FRAME + copy as u8;
            let header = header.encode(frame);
            let mut has_written = false;

            // A flipped address bit can send a chunk onto an earlier one. So the header follows only a pass
            // that has found every chunk right.
            for pass in 0..PASSES_MAX {
                // A new record is first written without a comparison. Later passes also cover the zeros that
                // replace the rest of a longer record.
                let is_first_write = is_new && pass == 0;
                let length = if is_new && !is_first_write {
                    usize::from(self.disk.used_bytes).min(self.disk.chip.area.settings_bytes())
                } else {
                    settings.len()
                };
                // Stays true while the pass has had nothing to write. The loop then runs once more, for the
                // header.
                let mut is_verified = !is_first_write;

                let mut at = 0;
                while at < length || is_verified {
                    self.run_due_turns(elector).await?;
                    check_medium(elector)?;
                    // Those turns may have ended the leadership. A successor may be saving, or may have
                    // saved, so one more chunk could corrupt its record.
                    if self.leads_under(elector) != Some(ballot) {
                        return Err(Error::Deposed);
                    }

                    let is_header = at >= length;
                    let area = &self.disk.chip.area;
                    let (offset, bytes) = if is_header {
                        (area.frame_offset(frame), &header[..])
                    } else {
                        let rest = match settings.get(at..) {
                            None | Some([]) => &ZEROS[..CHUNK_BYTES.min(length - at)],
                            Some(rest) => rest,
                        };
                        (
                            area.settings_offset(copy) + at as u32,
                            &rest[..CHUNK_BYTES.min(rest.len())],
                        )
                    };

                    // No turn runs between the retries, so the peer cannot take over without a fence.
                    let operation = &mut self.new_operation();
                    let chip = &mut self.disk.chip;
                    let is_known_to_differ = is_first_write || (is_new && is_header);
                    if is_known_to_differ || chip.differs(&self.clock, operation, offset, bytes).await? {
                        chip.write(&self.clock, operation, offset, bytes, Effect::Harmless)
                            .await
                            .map_err(|error| Error::of_write(offset, error))?;
                        has_written = true;
                        is_verified = false;
                    }

                    if is_header {
                        return Ok(has_written);
                    }
                    at += bytes.len();
                }
            }
            Err(DiskError::Failed.into())
        }
    }

    fn new_operation(&self) -> Operation {
        Operation::until(self.clock.now() + self.disk.write_time_max)
    }

    fn leads_under(&self, elector: &Elector) -> Option<Ballot> {
        match elector.leadership(self.clock.now()) {
            Leadership::Lead { ballot, .. } => Some(ballot),
            Leadership::None | Leadership::StepDown { .. } => None,
        }
    }

    /// Verifies the newest record, and copies it into `buffer` if it fits. It never falls back to an
    /// older record, because someone may have loaded the newer one.
    fn read_newest(
        &mut self,
        elector: &mut Elector,
        buffer: &mut [u8],
    ) -> impl Future<Output = Result<Newest, Error>> {
        async move {
            // This call rereads the headers, and a save may follow, so the scrubber's comparison is void.
            self.disk.scrub.skip_settings();
            let area = self.disk.chip.area;
            let mut failures = Streak::NEW;
            for attempt in 0..ATTEMPTS_MAX {
                self.run_due_turns(elector).await?;
                let operation = &mut self.new_operation();
                // A hash of all that this attempt reads. Corruption gives the same one each time, unlike a
                // save or bus noise.
                let mut all_reads = self.disk.chip.read_headers(&self.clock, operation).await?;
                let Commit { header, is_in_copy } = self.disk.chip.commit;

                // The record's hash verifies its chunks, so the first attempt reads each once. That may
                // keep failing on a noisy bus, so later attempts need two equal reads of each chunk.
                let proof: Proof<'_> = &|_: &[u8], reads: u8| attempt == 0 || reads > 1;
                let mut newest = Newest {
                    header: header.unwrap_or(Header::UNUSED),
                    copy: usize::from(!is_in_copy[0]),
                    is_intact: false,
                    is_incomplete: false,
                };
                let record_bytes = newest.header.length as usize;

                // Each copy is tried, and then their splice. Only the newest header's hash counts, even if an
                // older copy is intact: a load must never go back in time. A save cannot tell which copy of a
                // splice is complete, so a single misread must not lead there.
                let sources = match header {
                    None => 0,
                    Some(_) => 2 + usize::from(attempt > 0 && record_bytes > SPLICE_AT),
                };
                for source in 0..sources {
                    let is_spliced = source == 2;
                    let copy = newest.copy ^ (source % 2);
                    let mut hash = FNV_BASIS;
                    let mut at: usize = 0;
                    while at < record_bytes {
                        let length = CHUNK_BYTES.min(record_bytes - at);
                        self.run_due_turns(elector).await?;
                        let operation = &mut self.new_operation();
                        let from = if is_spliced {
                            usize::from(at >= SPLICE_AT)
                        } else {
                            copy
                        };
                        let offset = area.settings_offset(from) + at as u32;
                        self.disk
                            .chip
                            .read(&self.clock, operation, offset, length, proof)
                            .await?;

                        let chunk = self.disk.chip.received(length);
                        hash = extend_hash(hash, chunk);
                        if let Some(target) = buffer.get_mut(at..at + length) {
                            target.copy_from_slice(chunk);
                        }
                        at += length;
                    }

                    all_reads = extend_hash(all_reads, &hash.to_le_bytes());
                    if hash == newest.header.hash {
                        newest.copy = copy;
                        newest.is_intact = true;
                        newest.is_incomplete = is_spliced || !is_in_copy[copy % 2];
                        return Ok(newest);
                    }
                }

                // A save changes a header before it touches the last intact copy. So the previous attempt did
                // not fail because of a save, unless the headers have changed.
                if failures.extend(all_reads) == FAILURES_TO_CORRUPTION {
                    return Ok(newest);
                }
            }
            Err(Error::Busy)
        }
    }

    /// Lets the elector run between two chunks, until it has no disk request left, or for [`TURNS_MAX`]
    /// turns.
    fn run_due_turns(&mut self, elector: &mut Elector) -> impl Future<Output = Result<(), Error>> {
        async move {
            for _ in 0..TURNS_MAX {
                // A blocking driver's request is executed within the poll.
                if !M::IS_BLOCKING {
                    self.disk.execute(&self.clock).await;
                }
                // To the scrubber, a save in progress would look like damage.
                self.disk.scrub.is_paused = true;
                let polled = self.poll_elector(elector);
                self.disk.scrub.is_paused = false;
                if let ControlFlow::Break(Err(error)) = polled {
                    // The board has stepped down, and the caller's next poll must not make it lead again.
                    elector.force();
                    self.has_lost_chip |= error == crate::Error::DiskLost;
                    return Err(error.into());
                }
                // Each further timeout would keep a standby that still reaches the chip off the bus.
                if self.disk.has_failed_read {
                    check_medium(elector)?;
                }
                // The disk has a deadline only while a request is pending.
                if self.disk.next_deadline().is_none() {
                    break;
                }
            }
            Ok(())
        }
    }
}
