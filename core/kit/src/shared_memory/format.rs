//! Recognizes a formatted area of the chip, formats a blank one, and refuses one that holds other data.
//!
//! The area holds *frames*: checksummed records at fixed offsets. Each has a *marker* byte, which tells an
//! unused frame from the zeros or ones of a dead bus.
//!
//! A format writes the first *label*, the marker byte of each frame, and then the label at the area's
//! end. These bytes are constant, and nothing changes them later. A format therefore needs no lock:
//! both boards may run it at once, and a late write cannot harm a running leader. After a power failure, the
//! next open finds only blank bytes and these constants, and formats again.

use ostrakon_core::{DiskError, Duration, Instant};

use super::bus::{Bus, Chip};
use super::frame::{MARKER_AT, is_written_as, marker};
use super::layout::{FRAMES, LABEL_BYTES, Layout};
use super::verify::{Operation, Proof};
use super::{Area, Error, TRANSFER_BYTES_MAX};
use crate::retry::Effect;

/// The time limit of each transfer until an elector sets its `write_time_max`.
pub(super) const TRANSFER_TIME_MAX: Duration = Duration::from_secs(4);

/// Consecutive reads of a scan overlap, so that each label lies within one of them.
const SCAN_STEP_BYTES: usize = TRANSFER_BYTES_MAX - LABEL_BYTES;

/// A format needs two scans, and so does a refusal. The limit is higher, so that scans which a bus outage has
/// spoiled can be repeated, also after one that has found a narrower area.
const SCANS_MAX: u8 = 7;

/// With only one label, an area opens if at most this many markers are wrong. One stray write reaches five.
const WRONG_MARKERS_MAX: u8 = 8;

/// No clock runs yet. Each transfer therefore gets the full limit, and only immediate retries.
pub(super) const fn stopped_clock() -> Instant {
    Instant(0)
}

pub(super) const fn new_operation() -> Operation {
    Operation::until(Instant(TRANSFER_TIME_MAX.0))
}

/// What the labels and the last scan show about the area.
enum AreaState {
    /// Both labels are intact. Or the area is in use, and one label and nearly all markers prove its format.
    /// The other label is not repaired here, because someone's data may have replaced it.
    Formatted,
    /// A label is missing, and no data was found: the area is blank, partly formatted or not yet scanned.
    Unformatted,
    /// It has no label, but data at this offset, which a format could destroy.
    Foreign { offset: u32 },
    /// It has data and one label, but more wrong markers than bus noise explains.
    OverwrittenBeyondLabel,
}

/// The state of a search for foreign data.
#[derive(Default)]
struct Scan {
    /// The value of a blank byte. A mix of 0x00 and 0xff could be someone's data.
    blank: Option<u8>,
    checked_markers: u8,
    wrong_markers: u8,
    /// The first byte that is neither blank nor a constant of the format. An area in use has such bytes too.
    first_foreign: Option<u32>,
    /// The first copy of the area's label at a wrong offset.
    first_alias: Option<u32>,
}

impl Scan {
    const fn area_state(&self, intact_labels: u8) -> AreaState {
        if intact_labels > 1 {
            return AreaState::Formatted;
        }
        match self.first_foreign {
            None => AreaState::Unformatted,
            Some(offset) if intact_labels == 0 => AreaState::Foreign { offset },
            Some(_) if self.wrong_markers > WRONG_MARKERS_MAX => AreaState::OverwrittenBeyondLabel,
            Some(_) => AreaState::Formatted,
        }
    }

    /// Checks the next bytes of the chip. Each byte of the area must be blank, or as a format writes it.
    fn check(&mut self, area: &Area, first: u32, bytes: &[u8]) -> Result<(), Error> {
        let label = area.label();
        let [first_label, last_label] = area.label_offsets();

        for (index, &byte) in bytes.iter().enumerate().take(SCAN_STEP_BYTES) {
            let offset = first + index as u32;
            match area.reject_other_label(offset, &bytes[index..]) {
                Err(Error::Aliased { .. }) => self.first_alias = self.first_alias.or(Some(offset)),
                result => result?,
            }
            if offset < area.start || offset >= area.end {
                continue;
            }

            // What a format writes at this offset, if anything: a byte of a label, or a frame's marker.
            // The index within a label. Outside both labels, it is too large or wraps, and `get` fails.
            let in_label = offset
                .checked_sub(last_label)
                .unwrap_or(offset.wrapping_sub(first_label));
            let mut formatted = label.get(in_label as usize).copied();
            if let Some(frame) = area.frame_at_position(self.checked_markers)
                && offset == area.frame_offset(frame) + MARKER_AT as u32
            {
                formatted = Some(marker(frame));
                self.wrong_markers += u8::from(!is_written_as(byte, marker(frame)));
                self.checked_markers += 1;
            }

            // A byte is foreign unless a format writes it, or it equals the first blank value seen.
            if formatted.is_none_or(|written| !is_written_as(byte, written))
                && !(matches!(byte, 0 | 0xff) && *self.blank.get_or_insert(byte) == byte)
            {
                self.first_foreign.get_or_insert(offset);
            }
        }
        Ok(())
    }
}

impl<M: Bus> Chip<'_, M> {
    pub(super) fn open_or_format(&mut self) -> impl Future<Output = Result<(), Error>> {
        async move {
            let mut blank_scans: u8 = 0;
            // The first foreign byte of the scan before the last one.
            let mut foreign_before: Option<u32> = None;
            let mut scan = Scan::default();

            for _ in 0..=SCANS_MAX {
                // The labels are read after each scan. The peer may have finished its format meanwhile, and
                // begun an election, whose frames the scan took for foreign data.
                let scanned = self.area.layout;
                let intact_labels = self.detect_layout().await?;
                if self.area.layout != scanned {
                    scan = Scan::default();
                    blank_scans = 0;
                }

                // The advice for both errors is to erase or repair the chip, so two scans must agree.
                let is_confirmed =
                    core::mem::replace(&mut foreign_before, scan.first_foreign) == scan.first_foreign;
                match scan.area_state(intact_labels) {
                    AreaState::Foreign { offset } if is_confirmed => return Err(Error::Foreign { offset }),
                    AreaState::OverwrittenBeyondLabel if is_confirmed => return Err(Error::LabelCorrupt),
                    AreaState::Unformatted
                    | AreaState::Foreign { .. }
                    | AreaState::OverwrittenBeyondLabel => {}
                    AreaState::Formatted => {
                        self.is_formatted = true;
                        return Ok(());
                    }
                }

                // If the chip is smaller than declared, its addresses wrap, and the second scan finds the
                // first label at another offset too. That scan also finds the label of a peer that is
                // formatting a different area, unless that peer finds ours. Either finding fails the format.
                scan = match self.scan(blank_scans == 0).await {
                    Err(error @ Error::OtherArea { start, end }) if intact_labels == 0 => {
                        self.area = self.area.narrowed_to(start..end).ok_or(error)?;
                        scan = Scan::default();
                        continue;
                    }
                    scanned => scanned?,
                };

                // A single blank scan does not overrule one that found data.
                if scan.first_foreign.or(foreign_before).is_none() {
                    blank_scans += 1;
                    // The first blank scan allows only the first label, for the second scan to find. A
                    // later one allows the whole format.
                    self.write_constants(if blank_scans == 1 { 1 } else { FRAMES + 2 })
                        .await?;
                }
            }
            Err(DiskError::Failed.into())
        }
    }

    /// Writes the first `count` of these: the first label, each frame's marker, and the last label.
    ///
    /// Two labels mean that the format is complete. If the last one preceded a marker, a crash between them
    /// would leave an area that opens, with a frame that reads as corrupt.
    fn write_constants(&mut self, count: u8) -> impl Future<Output = Result<(), Error>> {
        async move {
            let label = self.area.label();
            let [first, last] = self.area.label_offsets();
            for index in 0..count {
                let (offset, bytes): (u32, &[u8]) = match index.checked_sub(1) {
                    None => (first, &label),
                    Some(frame @ ..FRAMES) => {
                        (self.area.frame_offset(frame) + MARKER_AT as u32, &[marker(frame)])
                    }
                    Some(_) => (last, &label),
                };
                self.write_unclocked(offset, bytes).await?;
            }
            Ok(())
        }
    }

    /// Writes before an elector and its clock run.
    pub(super) fn write_unclocked(
        &mut self,
        offset: u32,
        bytes: &[u8],
    ) -> impl Future<Output = Result<(), Error>> {
        async move {
            self.write(
                &stopped_clock,
                &mut new_operation(),
                offset,
                bytes,
                Effect::Harmless,
            )
            .await
            .map_err(|error| Error::of_write(offset, error))
        }
    }

    /// Adopts the layout of the chip's labels, and returns how many of them are intact.
    ///
    /// The last label decides, because writing it completes a format and commits a conversion. Without any
    /// label, the layout is the newest.
    pub(super) fn detect_layout(&mut self) -> impl Future<Output = Result<u8, DiskError>> {
        async move {
            let (mut best_weight, mut best_count, mut best_layout) = (0, 0, Layout::Three);
            for layout in [Layout::Three, Layout::Two, Layout::One] {
                let area = self.area.in_layout(layout);
                let mut count: u8 = 0;
                let mut weight = 0;
                for index in 0..2 {
                    let offset = area.label_offsets()[index];
                    let proof = &|bytes: &[u8], _| area.has_label(bytes);
                    self.read(&stopped_clock, &mut new_operation(), offset, LABEL_BYTES, proof)
                        .await?;
                    if area.has_label(self.buffer) {
                        count += 1;
                        // The last label outweighs the first.
                        weight += 1 + index;
                    }
                }

                if weight > best_weight {
                    (best_weight, best_count, best_layout) = (weight, count, layout);
                }
                if count == 2 {
                    break;
                }
            }

            self.area.layout = best_layout;
            Ok(best_count)
        }
    }

    /// Scans the whole chip, because a peer that uses another part of it would elect a second leader.
    fn scan(&mut self, is_first: bool) -> impl Future<Output = Result<Scan, Error>> {
        async move {
            let mut scan = Scan::default();
            let mut offset: u32 = 0;
            while offset < self.area.chip_bytes {
                let length = TRANSFER_BYTES_MAX.min((self.area.chip_bytes - offset) as usize);
                // Noise can corrupt a read, so two reads must agree. For bytes that are blank again, the
                // earlier scan counts as the other read.
                let proof: Proof<'_> = &|bytes: &[u8], reads: u8| {
                    reads > 1 || (!is_first && bytes.iter().all(|&byte| Some(byte) == scan.blank))
                };
                self.read(&stopped_clock, &mut new_operation(), offset, length, proof)
                    .await?;
                scan.check(&self.area, offset, self.received(length))?;
                offset = offset.saturating_add(SCAN_STEP_BYTES as u32);
            }

            // A chip whose addresses wrap never gets its markers, because the format fails first. So if the
            // markers are present, a label at a wrong offset is only a stray write.
            match scan.first_alias {
                Some(offset) if scan.wrong_markers > WRONG_MARKERS_MAX => Err(Error::Aliased { offset }),
                _ => Ok(scan),
            }
        }
    }
}
