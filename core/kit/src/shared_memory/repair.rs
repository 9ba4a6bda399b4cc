//! Checks a label or a superblock frame on the shared chip, and prepares its repair. `scrub`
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
use super::layout::{LABEL_BYTES, Label, SMALL_FRAME_BYTES, SUPER_FRAME};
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
}
