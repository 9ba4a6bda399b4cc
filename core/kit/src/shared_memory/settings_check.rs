//! Checks both copies of the settings on the shared chip, and prepares their repair. `scrub` runs this on the leader,
//! and makes the write that a step asks for.
//!
//! A step must be short, so a check takes many. It reads the headers, to find the newest record. Then it makes up to
//! three *passes* through both copies, one chunk per step:
//!
//! 1. The first hashes both copies, and notes the chunks in which they differ.
//! 2. If neither has the record's hash, the next does the same with their *splice*: the start of one copy, and the
//!    other from [`SPLICE_AT`] on.
//! 3. If only one has it, the last rewrites the other's chunks that have differed. A crash leaves the intact one.
//!
//! After any pass, a copy that has the record's hash but lacks its header gets the header.

use ostrakon_core::DiskError;

use super::MemoryDisk;
use super::bus::{Bus, Chip};
use super::hash::{FNV_BASIS, extend_hash};
use super::header::Header;
use super::layout::{CHUNK_BYTES, HEADER_FRAME, SETTINGS_BYTES_MAX, SPLICE_AT};
use super::repair::Finding;
use super::verify::Operation;
use crate::Clock;

// `differing_chunks` needs a bit for each chunk.
const _: () = assert!(SETTINGS_BYTES_MAX <= CHUNK_BYTES * u32::BITS as usize);

/// The progress of a check. Whatever else changes `Chip::commit` must [`restart`](Self::restart) it.
pub(super) enum SettingsCheck {
    ReadHeaders,
    Pass(Pass),
}

pub(super) struct Pass {
    /// This pass rewrites the other copy from the source. Otherwise it only compares them.
    rewrites: bool,
    /// The copy that is read first.
    source: u8,
    /// The copies' parts from [`SPLICE_AT`] on count as exchanged.
    is_spliced: bool,
    /// A step of this pass or of an earlier one has asked for a write.
    has_written: bool,
    /// One bit for each chunk in which the copies have differed, in this pass or an earlier one.
    differing_chunks: u32,
    /// The bytes compared so far.
    at: u32,
    /// Their hash in each copy, as it is after the repairs so far.
    hashes: [u32; 2],
}

enum Step {
    CompareChunk,
    /// Commits the data of this copy.
    WriteHeader(usize),
    BeginSplice,
    /// Begins to rewrite the other copy from this one.
    BeginRewrite(u8),
    /// Both copies are intact, or nothing is left to try.
    End {
        are_both_intact: bool,
    },
}

impl SettingsCheck {
    pub(super) const NEW: Self = Self::ReadHeaders;

    pub(super) const fn restart(&mut self) {
        *self = Self::ReadHeaders;
    }
}

impl Pass {
    const FIRST: Self = Self {
        rewrites: false,
        source: 0,
        is_spliced: false,
        has_written: false,
        differing_chunks: 0,
        at: 0,
        hashes: [FNV_BASIS; _],
    };

    /// `has_header` says which copies have the header of `record`.
    fn next_step(&self, record: &Header, has_header: [bool; 2]) -> Step {
        if self.at < record.length {
            return Step::CompareChunk;
        }

        let is_intact = [self.hashes[0] == record.hash, self.hashes[1] == record.hash];
        // The first copy that may lack the header. A splice proves the data of neither copy.
        let copy = usize::from(has_header[0]);
        if !has_header[copy] && is_intact[copy] && !self.is_spliced {
            return Step::WriteHeader(copy);
        }

        match is_intact {
            [false, false] if !self.rewrites && !self.is_spliced => Step::BeginSplice,
            [true, false] | [false, true] if !self.rewrites => Step::BeginRewrite(is_intact[1].into()),
            _ => Step::End {
                are_both_intact: is_intact[0] && is_intact[1],
            },
        }
    }

    const fn begin_next(&mut self, source: u8) {
        self.source = source;
        self.at = 0;
        self.hashes = [FNV_BASIS; _];
    }

    /// Reads the source's next chunk into `chunk`, and compares the other copy with it. `found` gets the write of
    /// `chunk`, if one is due.
    fn compare_chunk(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        chip: &mut Chip<'_, impl Bus>,
        chunk: &mut [u8],
        found: &mut Finding,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            // In a splice, the two copies exchange their roles from `SPLICE_AT` on.
            let source = usize::from(self.source % 2);
            let from = source ^ usize::from(self.is_spliced && self.at >= SPLICE_AT as u32);
            let offset = chip.area.settings_offset(from) + self.at;
            chip.read(clock, operation, offset, chunk.len(), &|_: &[u8], reads: u8| {
                reads > 1
            })
            .await?;
            chunk.copy_from_slice(&chip.buffer[..chunk.len()]);

            // `other` is what the other copy holds after this step.
            found.offset = chip.area.settings_offset(1 - from) + self.at;
            let mut other = &*chunk;
            if chip.differs(clock, operation, found.offset, chunk).await? {
                // Rewrite only a chunk that also differed when the source's hash was verified. A new
                // difference may mean that the source itself has been damaged since.
                let bit = 1 << (self.at / CHUNK_BYTES as u32 % u32::BITS);
                if self.rewrites && self.differing_chunks & bit != 0 {
                    found.length = chunk.len();
                } else {
                    other = &chip.buffer[..chunk.len()];
                }
                self.differing_chunks |= bit;
            }

            self.hashes[source] = extend_hash(self.hashes[source], chunk);
            self.hashes[1 - source] = extend_hash(self.hashes[1 - source], other);
            self.at += CHUNK_BYTES as u32;
            Ok(())
        }
    }
}

impl<M: Bus> MemoryDisk<'_, M> {
    /// Runs one step of the check.
    pub(super) fn check_settings(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        found: &mut Finding,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let chip = &mut self.chip;
            let (SettingsCheck::Pass(pass), Some(record)) = (&mut self.scrub.settings, chip.commit.header)
            else {
                chip.read_headers(clock, operation).await?;
                self.scrub.settings = SettingsCheck::Pass(Pass::FIRST);
                // Without a valid header, there is no record to compare.
                found.is_last = chip.commit.header.is_none();
                return Ok(());
            };

            match pass.next_step(&record, chip.commit.is_in_copy) {
                Step::CompareChunk => {
                    let length = CHUNK_BYTES.min((record.length - pass.at) as usize);
                    pass.compare_chunk(clock, operation, chip, &mut self.block[..length], found)
                        .await?;
                }
                Step::WriteHeader(copy) => {
                    let frame = HEADER_FRAME + copy as u8;
                    let bytes = record.encode(frame);
                    self.block[..bytes.len()].copy_from_slice(&bytes);
                    found.offset = chip.area.frame_offset(frame);
                    found.length = bytes.len();
                    chip.commit.is_in_copy[copy] = true;
                }
                Step::BeginSplice => {
                    pass.is_spliced = true;
                    pass.begin_next(0);
                }
                Step::BeginRewrite(source) => {
                    pass.rewrites = true;
                    pass.begin_next(source);
                }
                Step::End { are_both_intact } => {
                    found.is_repaired = pass.has_written && are_both_intact;
                    found.is_last = true;
                    return Ok(());
                }
            }

            pass.has_written |= found.length > 0;
            found.is_last = false;
            Ok(())
        }
    }
}
