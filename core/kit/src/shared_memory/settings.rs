//! The settings record: two copies, each committed by a header that is written after its data.
//!
//! The record is transferred in chunks, and the elector runs between them, so neither a save nor the
//! peer's load holds up the heartbeat.

use core::ops::ControlFlow;
use core::pin::pin;

use ostrakon_core::{Ballot, Elector, Leadership};

use super::bus::{Bus, run_blocking};
use super::frame::{self, PAYLOAD_AT};
use super::hash::{FNV_BASIS, extend_hash};
use super::layout::{HEADER_FRAME, HEADER_FRAME_BYTES, read_u32};
use super::verify::{Operation, Proof, Streak};
use super::{Area, Error, MemoryDisk, SharedMemory};
use crate::retry::Effect;
use crate::{Board, Clock, Disk, Kit};

const CHUNK_BYTES: usize = 128;
/// The most turns between two chunks. A heartbeat needs three: to submit, to read and to write.
const TURNS_MAX: u8 = 3;
/// How often a load starts over because the leader has saved meanwhile, or bits were misread.
const ATTEMPTS_MAX: u8 = 8;
/// Failed attempts that read the same bytes. A save may explain the last one, and a bus outage one more.
const FAILURES_TO_CORRUPTION: u8 = 3;
const HEADER_BYTES: usize = 16;

/// Describes one copy. Sequence number 0 means that nothing was ever saved.
#[derive(Clone, Copy)]
struct Header {
    sequence: u64,
    length: usize,
    hash: u32,
}

impl Header {
    fn decode(area: &Area, copy: usize, tail: &[u8]) -> Option<Self> {
        let payload = frame::payload(HEADER_FRAME + copy as u8, &tail[copy * HEADER_FRAME_BYTES..])?;
        if payload.len() != HEADER_BYTES {
            return payload.is_empty().then_some(Self {
                sequence: 0,
                length: 0,
                hash: FNV_BASIS,
            });
        }
        let header = Self {
            sequence: u64::from_le_bytes(*payload.first_chunk()?),
            length: read_u32(payload, 8) as usize,
            hash: read_u32(payload, 12),
        };
        (header.length <= area.settings_bytes() && header.sequence < u64::MAX).then_some(header)
    }

    fn encode(frame: u8, sequence: u64, settings: &[u8]) -> [u8; PAYLOAD_AT + HEADER_BYTES] {
        let mut bytes: [u8; PAYLOAD_AT + HEADER_BYTES] = [0; _];
        let payload = &mut bytes[PAYLOAD_AT..];
        payload[..8].copy_from_slice(&sequence.to_le_bytes());
        payload[8..12].copy_from_slice(&(settings.len() as u32).to_le_bytes());
        payload[12..].copy_from_slice(&extend_hash(FNV_BASIS, settings).to_le_bytes());
        frame::finish(frame, &mut bytes);
        bytes
    }
}

/// Whether both headers are valid or clearly unused. A misread one could hide the newest record.
fn are_proven(headers: &[u8]) -> bool {
    frame::is_proven(HEADER_FRAME, headers)
        && frame::is_proven(
            HEADER_FRAME + 1,
            headers.get(HEADER_FRAME_BYTES..).unwrap_or_default(),
        )
}

/// The record with the highest sequence number.
struct Newest {
    sequence: u64,
    /// A copy that holds it, which a save must overwrite last.
    copy: usize,
    /// `None` if no copy of it is intact.
    length: Option<usize>,
}

impl<C: Clock, M: SharedMemory, B: Board> Kit<C, MemoryDisk<'_, M>, B> {
    /// Reads the settings into `buffer`, on either board. Returns `None` if none were ever saved. The
    /// result is never older than an acknowledged save, or than an earlier load on either board.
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
        let newest = run_blocking(pin!(self.read_newest(elector, buffer)))?;
        self.accept(&newest, buffer)
    }

    /// Replaces the settings atomically and durably. The elector runs as during a [`load`](Self::load).
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::TooLong`] and [`Error::Stale`] leave the settings unchanged. After
    /// any other error they are either the old or the new ones.
    pub fn save(&mut self, elector: &mut Elector, settings: &[u8]) -> Result<(), Error> {
        run_blocking(pin!(self.save_settings(elector, settings)))
    }
}

impl<C: Clock, M: Bus, B: Board> Kit<C, MemoryDisk<'_, M>, B> {
    #[cfg(feature = "async")]
    pub(super) async fn load_settings<'b>(
        &mut self,
        elector: &mut Elector,
        buffer: &'b mut [u8],
    ) -> Result<Option<&'b [u8]>, Error> {
        let newest = self.read_newest(elector, buffer).await?;
        self.accept(&newest, buffer)
    }

    /// Ends a load. A caller that has seen the record, or its corruption, may replace it.
    fn accept<'b>(&mut self, newest: &Newest, buffer: &'b [u8]) -> Result<Option<&'b [u8]>, Error> {
        let needed = newest.length.unwrap_or(0);
        let settings = buffer.get(..needed).ok_or(Error::BufferTooSmall { needed })?;
        self.disk.known_sequence = newest.sequence;
        newest.length.ok_or(Error::SettingsCorrupt)?;
        Ok((newest.sequence > 0).then_some(settings))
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
            let ballot = self.leads_under(elector).ok_or(Error::NotLeader)?;
            let newest = self.read_newest(elector, &mut []).await?;
            if newest.sequence != self.disk.known_sequence {
                return Err(Error::Stale);
            }
            for step in 0..2 {
                let copy = (1 - newest.copy) ^ step;
                let frame = HEADER_FRAME + copy as u8;
                let header = Header::encode(frame, newest.sequence + 1, settings);
                // One more write than there are chunks: the header.
                for chunk in 0..found.div_ceil(CHUNK_BYTES) + 1 {
                    self.run_due_turns(elector).await?;
                    if self.leads_under(elector) != Some(ballot) {
                        return Err(Error::Deposed);
                    }
                    let area = &self.disk.chip.area;
                    let at = chunk * CHUNK_BYTES;
                    let (offset, bytes): (u32, &[u8]) = if at < found {
                        (
                            area.settings_offset(copy) + at as u32,
                            &settings[at..found.min(at + CHUNK_BYTES)],
                        )
                    } else {
                        (area.frame_offset(frame), &header)
                    };
                    // No turn runs between the retries, so the peer cannot take over without a fence.
                    let operation = &mut self.new_operation();
                    self.disk
                        .chip
                        .write(&self.clock, operation, (offset, bytes), Effect::Harmless)
                        .await
                        .map_err(|error| Error::of_write(offset, error))?;
                }
            }
            self.disk.known_sequence = newest.sequence + 1;
            Ok(())
        }
    }

    fn new_operation(&self) -> Operation {
        Operation::until(self.clock.now() + self.disk.write_time_max)
    }

    /// Lets the elector run, and then reads into the chip's buffer.
    fn read_chunk(
        &mut self,
        elector: &mut Elector,
        place: (u32, usize),
        proof: Proof<'_>,
    ) -> impl Future<Output = Result<(), Error>> {
        async move {
            self.run_due_turns(elector).await?;
            let operation = &mut self.new_operation();
            Ok(self.disk.chip.read(&self.clock, operation, place, proof).await?)
        }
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
            let area = self.disk.chip.area;
            let mut failures = Streak::NEW;
            for attempt in 0..ATTEMPTS_MAX {
                // One transfer shows both headers at the same instant. Even valid ones need a second read: a
                // misread bit can complete a torn header, whose record the next load would not return.
                let place = (area.frame_offset(HEADER_FRAME), 2 * HEADER_FRAME_BYTES);
                self.read_chunk(elector, place, &|bytes, reads| reads > 1 && are_proven(bytes))
                    .await?;
                let tail = &self.disk.chip.buffer[..2 * HEADER_FRAME_BYTES];
                let headers = [0, 1].map(|copy| Header::decode(&area, copy, tail));
                let mut all_reads = extend_hash(FNV_BASIS, tail);
                // The record's hash proves its chunks. On a noisy bus, a long record needs two equal reads of each.
                let proof: Proof<'_> = &|_, reads| attempt == 0 || reads > 1;
                let sequence_of = |copy: usize| -> u64 { headers[copy].map_or(0, |header| header.sequence) };
                let sequence = sequence_of(0).max(sequence_of(1));
                let mut newest = Newest {
                    sequence,
                    copy: 0,
                    length: None,
                };
                for (copy, header) in headers.iter().enumerate() {
                    let Some(header) = header.as_ref().filter(|header| header.sequence == sequence) else {
                        continue;
                    };
                    let mut hash = FNV_BASIS;
                    let mut at: usize = 0;
                    while at < header.length {
                        let length = CHUNK_BYTES.min(header.length - at);
                        self.read_chunk(elector, (area.settings_offset(copy) + at as u32, length), proof)
                            .await?;
                        let chunk = self.disk.chip.received(length);
                        hash = extend_hash(hash, chunk);
                        if let Some(target) = buffer.get_mut(at..at + length) {
                            target.copy_from_slice(chunk);
                        }
                        at += length;
                    }
                    all_reads = extend_hash(all_reads, &hash.to_le_bytes());
                    newest.copy = copy;
                    if hash == header.hash {
                        newest.length = Some(header.length);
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

    fn run_due_turns(&mut self, elector: &mut Elector) -> impl Future<Output = Result<(), Error>> {
        async move {
            for _ in 0..TURNS_MAX {
                if !M::IS_BLOCKING {
                    self.disk.execute(&self.clock).await;
                }
                if let ControlFlow::Break(Err(error)) = self.poll_elector(elector) {
                    // The board has stepped down, and the caller's next poll must not make it lead again.
                    elector.force();
                    self.has_lost_chip |= error == crate::Error::DiskLost;
                    return Err(error.into());
                }
                if self.disk.next_deadline().is_none() {
                    break;
                }
            }
            Ok(())
        }
    }
}
