//! Checks a label, a superblock frame or the settings on the shared chip, and prepares its repair. `scrub`
//! runs these on the leader.
//!
//! A *frame* is a checksummed record that one transfer writes. Bus noise can flip an address bit, so that
//! such a write lands as a *stray frame* on something else, such as one of the two *labels* that identify
//! the area.
//!
//! A repair writes only to a structure that is damaged or out of date, so a crash during one loses nothing.

use ostrakon_core::{DiskError, Elector};

use super::MemoryDisk;
use super::bus::Bus;
use super::frame::{self, MARKER_AT, PAYLOAD_AT};
use super::hash::{FNV_BASIS, extend_hash};
use super::layout::{
    CHUNK_BYTES, HEADER_FRAME, LABEL_BYTES, Label, SETTINGS_BYTES_MAX, SMALL_FRAME_BYTES, SPLICE_AT,
    SUPER_FRAME,
};
use super::packing::pack;
use super::verify::Operation;
use crate::Clock;

/// The bytes around a label in which a stray frame is searched. On I²C, noise in the read/write bit turns a
/// read into a write of about the same length at the start of the chip. An area may begin at byte 256, so
/// this frequent read must not be longer.
const WINDOW_BYTES: usize = 256;
/// The window's reach on each side of the label, which exceeds the length of a heartbeat.
const MARGIN_BYTES: usize = (WINDOW_BYTES - LABEL_BYTES) / 2;

/// The result of one step of a check.
#[derive(Clone, Copy)]
pub(super) struct Finding {
    /// This many bytes from the start of the disk's block buffer must be written to `offset`.
    pub(super) length: usize,
    pub(super) offset: u32,
    /// The structure needs no further step.
    pub(super) is_last: bool,
    /// The structure was damaged, and is intact after this step.
    pub(super) is_repaired: bool,
}

impl Finding {
    /// Nothing is wrong, and the check is complete.
    pub(super) const fn new() -> Self {
        Self {
            length: 0,
            offset: 0,
            is_last: true,
            is_repaired: false,
        }
    }

    const fn repair(&mut self, offset: u32, length: usize) {
        self.offset = offset;
        self.length = length;
        self.is_repaired = true;
    }
}

/// Whether the label in the middle of `window` has wrong bytes, and one valid frame covers them all.
fn holds_stray_frame(window: &[u8; WINDOW_BYTES], label: &Label) -> bool {
    // The label does not begin the window, so 0 stands for none.
    let mut first_wrong = 0;
    let mut last_wrong = 0;
    for (at, &byte) in (MARGIN_BYTES..).zip(label) {
        if window[at] != byte {
            last_wrong = at;
            if first_wrong == 0 {
                first_wrong = at;
            }
        }
    }

    // Try each start up to the first wrong byte. A stray frame may have any number, so take it from the
    // marker.
    first_wrong > 0
        && (0..first_wrong + 1).any(|start| {
            let number = window[start + MARKER_AT] & !frame::marker(0);
            frame::payload(number, &window[start..])
                .is_some_and(|payload| !payload.is_empty() && last_wrong < start + PAYLOAD_AT + payload.len())
        })
}

// `differing_chunks` needs a bit for each chunk.
const _: () = assert!(SETTINGS_BYTES_MAX <= CHUNK_BYTES * u32::BITS as usize);

/// What a [`SettingsCheck`] does next. A check passes through these in order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckStage {
    /// Whatever else changes `Chip::commit` must return the check to this stage.
    ReadHeaders,
    Compare,
    /// Only the source is intact, and the other copy is being rewritten from it.
    Copy,
}

/// The progress of a comparison of both copies of the settings.
pub(super) struct SettingsCheck {
    stage: CheckStage,
    /// The copy that is read first, and from which a repair takes its data.
    source: u8,
    /// Neither copy is intact. Their parts from [`SPLICE_AT`] on therefore count as exchanged.
    is_spliced: bool,
    /// A step of this check has asked for a write.
    has_written: bool,
    /// One bit for each chunk in which the copies have differed.
    differing_chunks: u32,
    /// The bytes compared so far.
    at: u32,
    /// Their hash in each copy, as it is after the repairs so far.
    hashes: [u32; 2],
}

impl SettingsCheck {
    pub(super) const NEW: Self = Self {
        stage: CheckStage::ReadHeaders,
        source: 0,
        is_spliced: false,
        has_written: false,
        differing_chunks: 0,
        at: 0,
        hashes: [FNV_BASIS; _],
    };

    pub(super) const fn restart(&mut self) {
        self.stage = CheckStage::ReadHeaders;
    }
}

impl<M: Bus> MemoryDisk<'_, M> {
    /// A label is repaired only if a stray frame has replaced it. Anything else may be someone's data.
    pub(super) fn check_label(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        found: &mut Finding,
        index: usize,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let chip = &mut self.chip;
            // `index` is the number of the scrub step. The two labels have consecutive ones.
            let offset = chip.area.label_offsets()[index % 2];
            let window = self
                .block
                .first_chunk_mut::<WINDOW_BYTES>()
                .ok_or(DiskError::Failed)?;

            let mut at = 0;
            while at < WINDOW_BYTES {
                // A stray write wraps at the end of the chip, so the window does too.
                let chip_bytes = chip.area.chip_bytes;
                let from = (offset + at as u32).wrapping_add(chip_bytes - MARGIN_BYTES as u32) % chip_bytes;
                let length = (chip_bytes - from).min((WINDOW_BYTES - at) as u32) as usize;
                // One read is enough, because a misread bit spoils the frame's checksum.
                chip.read(clock, operation, from, length, &|_: &[u8], _| true)
                    .await?;
                window[at..][..length].copy_from_slice(&chip.buffer[..length]);
                at += length;
            }

            let label = chip.area.label();
            if !holds_stray_frame(window, &label) {
                return Ok(());
            }

            window[..LABEL_BYTES].copy_from_slice(&label);
            found.repair(offset, LABEL_BYTES);
            Ok(())
        }
    }

    /// A corrupt frame is rewritten with the superblock that names this leader (its *claim*). A valid frame
    /// with other content means a swapped chip, and stays for `swap` to find.
    pub(super) fn check_superblock(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        found: &mut Finding,
        elector: &Elector,
        frame: u8,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let chip = &mut self.chip;
            let offset = chip.area.frame_offset(frame);
            let proof = &move |bytes: &[u8], _| frame::is_proven(frame, bytes);
            chip.read(clock, operation, offset, SMALL_FRAME_BYTES, proof)
                .await?;

            let bytes = &mut chip.buffer[..SMALL_FRAME_BYTES];
            // Each copy of the superblock has two frames.
            let copy = usize::from(frame >= SUPER_FRAME + 2);
            if frame::payload(frame, bytes).is_some() || !elector.encode_claim(copy, self.block) {
                return Ok(());
            }

            // Build the frame in the transfer buffer, and move it to the block buffer, where `scrub` expects
            // it.
            let length = PAYLOAD_AT + pack(self.block, &mut bytes[PAYLOAD_AT..]).ok_or(DiskError::Failed)?;
            frame::finish(frame, &mut bytes[..length]);
            self.block[..SMALL_FRAME_BYTES].copy_from_slice(bytes);
            found.repair(offset, length);
            Ok(())
        }
    }

    /// Runs one step of the check of the settings. A step must be short, so a check takes many:
    ///
    /// 1. Read the headers, to find the newest record.
    /// 2. Hash both copies, one chunk per step, and note the chunks in which they differ.
    /// 3. If a copy has the record's hash but lacks its header, write the header.
    /// 4. If neither has that hash, repeat step 2 with their *splice*: the start of one copy, and the other
    ///    from [`SPLICE_AT`] on.
    /// 5. If only one has it, go through the chunks again, and rewrite those that have differed.
    pub(super) fn check_settings(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        found: &mut Finding,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let chip = &mut self.chip;
            let check = &mut self.scrub.settings;
            if check.stage != CheckStage::ReadHeaders
                && let Some(header) = chip.commit.header
            {
                // The hashes are meaningful only once all chunks were compared.
                let is_intact = [check.hashes[0] == header.hash, check.hashes[1] == header.hash];
                let has_source = is_intact[0] || is_intact[1];
                // The first copy that may lack the header.
                let copy = usize::from(chip.commit.is_in_copy[0]);

                if check.at < header.length {
                    // Read the source's chunk into the block buffer, from which a repair would be written.
                    let source = usize::from(check.source % 2);
                    let length = CHUNK_BYTES.min((header.length - check.at) as usize);
                    let chunk = &mut self.block[..length];
                    // In a splice, the two copies exchange their roles from `SPLICE_AT` on.
                    let from = source ^ usize::from(check.is_spliced && check.at >= SPLICE_AT as u32);
                    let offset = chip.area.settings_offset(from) + check.at;
                    chip.read(clock, operation, offset, length, &|_: &[u8], reads: u8| reads > 1)
                        .await?;
                    chunk.copy_from_slice(&chip.buffer[..length]);

                    // Compare it with the other copy. `other` is what that copy holds after this step.
                    found.offset = chip.area.settings_offset(1 - from) + check.at;
                    let mut other = &*chunk;
                    if chip.differs(clock, operation, found.offset, chunk).await? {
                        // Rewrite only a chunk that also differed when the source's hash was verified. A new
                        // difference may mean that the source itself has been damaged since.
                        let bit = 1 << (check.at / CHUNK_BYTES as u32 % u32::BITS);
                        if check.stage == CheckStage::Copy && check.differing_chunks & bit != 0 {
                            found.length = length;
                        } else {
                            other = &chip.buffer[..length];
                        }
                        check.differing_chunks |= bit;
                    }

                    check.hashes[source] = extend_hash(check.hashes[source], chunk);
                    check.hashes[1 - source] = extend_hash(check.hashes[1 - source], other);
                    check.at += CHUNK_BYTES as u32;
                } else if is_intact[copy] && !check.is_spliced && !chip.commit.is_in_copy[copy] {
                    // This copy's data has the right hash, so the header may commit it. A splice proves neither.
                    let frame = HEADER_FRAME + copy as u8;
                    let bytes = header.encode(frame);
                    self.block[..bytes.len()].copy_from_slice(&bytes);
                    found.offset = chip.area.frame_offset(frame);
                    found.length = bytes.len();
                    chip.commit.is_in_copy[copy] = true;
                } else if is_intact != [true; 2]
                    && check.stage == CheckStage::Compare
                    && (has_source || !check.is_spliced)
                {
                    // Only the corrupt copy is rewritten, so a crash in the repair leaves the intact one. If
                    // neither is intact, their splice is compared first.
                    if has_source {
                        check.stage = CheckStage::Copy;
                    } else {
                        check.is_spliced = true;
                    }
                    check.source = is_intact[1].into();
                    check.at = 0;
                    check.hashes = [FNV_BASIS; _];
                } else {
                    // The check ends: both copies are intact, or nothing is left to try.
                    found.is_repaired = check.has_written && is_intact[0] && is_intact[1];
                    return Ok(());
                }
            } else {
                // A check begins.
                chip.read_headers(clock, operation).await?;
                *check = SettingsCheck {
                    stage: CheckStage::Compare,
                    ..SettingsCheck::NEW
                };
            }

            check.has_written |= found.length > 0;
            // Without a valid header, there is no record to compare.
            found.is_last = chip.commit.header.is_none();
            Ok(())
        }
    }
}
