//! Converts an area from layout 1 to layout 2, in place. The kit never calls this.
//!
//! Both layouts have most of the region, the first superblock copy, and the second copy of the settings with its
//! header in the same places. These carry the data through the conversion, so after a power failure at any byte the
//! area opens in one layout or the other, with damage that its leader repairs:
//!
//! 1. In layout 1, make sure that the second copy has the newest record, and that the first label is intact.
//! 2. Copy the second superblock copy to its new place. That overwrites only one vote block, and the
//!    election tolerates the loss of several.
//! 3. Replace the last label, which decides the layout. While it is torn, the first one does.
//! 4. In layout 2, write both copies and the unused frames. Zero the old parts, and write the first label.

use core::pin::pin;

use super::bus::{Bus, Chip, run_blocking};
use super::format::{new_operation, stopped_clock};
use super::frame::{MARKER_AT, marker};
use super::hash::hash;
use super::header::Header;
use super::layout::{
    CHUNK_BYTES, DOORBELL_FRAME, DOORBELL_FRAME_BYTES, HEADER_FRAME, HEADER_FRAME_BYTES, LABEL_BYTES, Layout,
    MOVED_FRAME, REGION_FRAME_BYTES, SECOND_SUPER_FRAME, SETTINGS_BYTES_MAX, SMALL_FRAME_BYTES, SPLICE_AT,
    ZEROS,
};
use super::{Area, BUFFER_BYTES, Error, SharedMemory, TRANSFER_BYTES_MAX};
use crate::DiskError;
use crate::pins::ResetPeer;

/// A flipped address bit can send a write onto an earlier one. So a step is repeated until it has nothing left to
/// write, at most this often.
const PASSES_MAX: u8 = 8;

const _: () = assert!(BUFFER_BYTES >= TRANSFER_BYTES_MAX + SETTINGS_BYTES_MAX);

/// Converts a chip that release 0.9.1 or earlier has formatted to the layout in which one stray write cannot
/// destroy the settings. **Those releases cannot open it afterwards,** so update both boards first.
///
/// Call this before you open the chip. It holds `peer` in reset meanwhile, and then lets it boot. The settings
/// and the election's state are kept, also if the power fails at any byte. The chip then opens as usual, and
/// another call completes the conversion.
///
/// Both labels are rewritten if necessary. If the chip has the new layout and both labels, the call neither
/// writes nor resets the peer.
///
/// The range and the capacity stay the same. The pair has no leader until the next election.
///
/// Both boards run the same image, so check the slot, or they would reset each other. Call this function at each
/// boot until it returns `Ok`. After an error, log it and open the chip as usual.
///
/// ```
/// use ostrakon_kit::pins::ResetPeer;
/// use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, Borrowed, Error, SharedMemory, convert_area};
/// use ostrakon_kit::volume::Slot;
///
/// fn convert(
///     slot: Slot,
///     fram: &mut impl SharedMemory,
///     reset: impl ResetPeer, // Such as `&ResetLine`.
///     buffer: &mut [u8; BUFFER_BYTES],
/// ) -> Result<(), Error> {
///     if slot != Slot::First {
///         return Ok(());
///     }
///     convert_area(Borrowed::new(fram), Area::new(32_768, 0..32_768)?, buffer, reset)
/// }
/// ```
///
/// # Errors
/// As for [`open_or_format`](super::MemoryDisk::open_or_format). Also if the settings are corrupt, or `peer`
/// cannot be held in reset. Corrupt settings, and a `peer` that [can never hold](ResetPeer::can_hold_peer), such as
/// a closure, are refused without a reset. Trying again is safe.
pub fn convert_area(
    memory: impl SharedMemory,
    area: Area,
    buffer: &mut [u8; BUFFER_BYTES],
    peer: impl ResetPeer,
) -> Result<(), Error> {
    run_blocking(pin!(convert(memory, area, buffer, peer)))
}

pub(super) async fn convert(
    bus: impl Bus,
    area: Area,
    buffer: &mut [u8; BUFFER_BYTES],
    peer: impl ResetPeer,
) -> Result<(), Error> {
    let Some((buffer, record)) = buffer.split_first_chunk_mut() else {
        unreachable!()
    };
    let mut chip = Chip::new(bus, area, buffer);
    if open(&mut chip).await? {
        return Ok(());
    }

    if !peer.can_hold_peer() {
        return Err(Error::PeerNotHeld);
    }

    // From here on, dropping the conversion releases the peer if it was reset.
    let mut conversion = Conversion {
        chip,
        peer,
        must_release: false,
        has_written: false,
    };
    conversion.check_settings(record).await?;

    conversion.must_release = true;
    if !conversion.peer.hold_peer_in_reset() {
        return Err(Error::PeerNotHeld);
    }
    conversion.run(record).await
}

/// Opens the area, and returns whether its conversion is complete.
async fn open(chip: &mut Chip<'_, impl Bus>) -> Result<bool, Error> {
    chip.is_formatted = false;
    chip.open_or_format().await?;

    let area = chip.area.in_layout(chip.area.layout.converted());
    for offset in area.label_offsets() {
        if chip
            .differs(&stopped_clock, &mut new_operation(), offset, &area.label())
            .await?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

struct Conversion<'a, M, R: ResetPeer> {
    chip: Chip<'a, M>,
    peer: R,
    /// The conversion has driven the reset line, if only in a failed attempt.
    must_release: bool,
    /// The current pass has written to the chip.
    has_written: bool,
}

impl<M, R: ResetPeer> Drop for Conversion<'_, M, R> {
    fn drop(&mut self) {
        if self.must_release {
            self.peer.release_peer();
        }
    }
}

#[derive(Clone, Copy)]
enum Step {
    Prepare,
    Complete,
}

impl<M: Bus, R: ResetPeer> Conversion<'_, M, R> {
    /// Fails if the settings cannot be loaded, so that a hopeless conversion does not reset the peer.
    async fn check_settings(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        let headers = self.read_headers().await?;
        let loaded = self.load(buffer).await.map(drop);

        // The peer still runs. If it has saved meanwhile, the copies only differed from the outdated header,
        // and are not corrupt.
        if loaded == Err(Error::SettingsCorrupt) && self.read_headers().await? != headers {
            return Ok(());
        }
        loaded
    }

    /// Returns a hash of both headers.
    async fn read_headers(&mut self) -> Result<u32, DiskError> {
        self.chip.read_headers(&stopped_clock, &mut new_operation()).await
    }

    async fn run(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        // The peer may have begun a conversion before its reset.
        open(&mut self.chip).await?;
        let (header, record) = self.load(buffer).await?;
        if self.chip.area.layout == Layout::One {
            self.repeat(Step::Prepare, &header, record).await?;
        }

        // From here on, all data comes from RAM, and a stray write may hit the only label. So reads need no label
        // to prove that the bus works.
        self.chip.is_formatted = false;
        self.chip.area.layout = self.chip.area.layout.converted();
        self.repeat(Step::Complete, &header, record).await
    }

    /// Reads the newest record from either copy, or from their splice.
    async fn load<'b>(&mut self, buffer: &'b mut [u8]) -> Result<(Header, &'b [u8]), Error> {
        self.read_headers().await?;
        let header = self.chip.commit.header.ok_or(Error::SettingsCorrupt)?;
        let record = &mut buffer[..header.length as usize];

        // The copy that supplies the bytes before `SPLICE_AT`, and the one that supplies the rest.
        for (head, tail) in [(0, 0), (1, 1), (0, 1)] {
            for (at, chunk) in (0..).step_by(CHUNK_BYTES).zip(record.chunks_mut(CHUNK_BYTES)) {
                let copy = if at < SPLICE_AT { head } else { tail };
                self.read(self.chip.area.settings_offset(copy) + at as u32, chunk)
                    .await?;
            }
            if hash(record) == header.hash {
                return Ok((header, record));
            }
        }
        Err(Error::SettingsCorrupt)
    }

    async fn repeat(&mut self, step: Step, header: &Header, record: &[u8]) -> Result<(), Error> {
        for _ in 0..PASSES_MAX {
            self.has_written = false;
            match step {
                Step::Prepare => self.prepare(header, record).await?,
                Step::Complete => self.complete(header, record).await?,
            }
            if !self.has_written {
                return Ok(());
            }
        }
        Err(DiskError::Failed.into())
    }

    /// Steps 1 and 2.
    async fn prepare(&mut self, header: &Header, record: &[u8]) -> Result<(), Error> {
        let old = self.chip.area;
        self.put_copy(1, header, record).await?;
        self.put(old.start, &old.label()).await?;

        for frame in SECOND_SUPER_FRAME..DOORBELL_FRAME {
            let mut bytes = [0; SMALL_FRAME_BYTES];
            self.read(old.frame_offset(frame), &mut bytes).await?;
            self.put(old.in_layout(Layout::Two).frame_offset(frame), &bytes)
                .await?;
        }
        Ok(())
    }

    /// Steps 3 and 4.
    async fn complete(&mut self, header: &Header, record: &[u8]) -> Result<(), Error> {
        let area = self.chip.area;
        let [first_label, last_label] = area.label_offsets();
        self.put(last_label, &area.label()).await?;

        // After an interrupted conversion, the boards may have run, and left the record in only one copy. Its data
        // does not differ, and so is not written.
        self.put_copy(1, header, record).await?;
        self.put_copy(0, header, record).await?;

        let doorbells = (DOORBELL_FRAME..HEADER_FRAME).map(|frame| (frame, DOORBELL_FRAME_BYTES));
        for (frame, length) in doorbells.chain([(MOVED_FRAME, REGION_FRAME_BYTES)]) {
            let mut unused = [0; REGION_FRAME_BYTES];
            unused[MARKER_AT] = marker(frame);
            self.put(area.frame_offset(frame), &unused[..length]).await?;
        }

        // The space between the first copy and that vote block may hold a part of the old copy.
        let gap = area.settings_offset(0) + area.settings_bytes() as u32..area.frame_offset(MOVED_FRAME);
        self.put(gap.start, &ZEROS[..gap.len()]).await?;

        let old_header = area.in_layout(Layout::One).frame_offset(HEADER_FRAME);
        self.put(old_header, &ZEROS[..HEADER_FRAME_BYTES]).await?;
        if first_label != area.start {
            self.put(area.start, &ZEROS[..LABEL_BYTES]).await?;
        }
        self.put(first_label, &area.label()).await
    }

    /// Makes a copy hold the record, followed by zeros, and then its header.
    async fn put_copy(&mut self, copy: usize, header: &Header, record: &[u8]) -> Result<(), Error> {
        let area = self.chip.area;
        let offset = area.settings_offset(copy);
        for (at, chunk) in (offset..).step_by(CHUNK_BYTES).zip(record.chunks(CHUNK_BYTES)) {
            self.put(at, chunk).await?;
        }
        for at in (record.len()..area.settings_bytes()).step_by(CHUNK_BYTES) {
            let length = CHUNK_BYTES.min(area.settings_bytes() - at);
            self.put(offset + at as u32, &ZEROS[..length]).await?;
        }

        let frame = HEADER_FRAME + copy as u8;
        self.put(area.frame_offset(frame), &header.encode(frame)).await
    }

    /// Writes `bytes`, unless the chip has them already.
    async fn put(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Error> {
        let operation = &mut new_operation();
        let differs = self
            .chip
            .differs(&stopped_clock, operation, offset, bytes)
            .await?;

        // The arbiter shares the reset line, and may have released it.
        if !self.peer.is_peer_in_reset() {
            return Err(Error::PeerNotHeld);
        }
        if differs {
            self.has_written = true;
            self.chip.write_unclocked(offset, bytes).await?;
        }
        Ok(())
    }

    async fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), DiskError> {
        // These bytes have no checksum of their own, so trust them only once two reads agree.
        let proof = &|_: &[u8], reads: u8| reads > 1;
        self.chip
            .read(&stopped_clock, &mut new_operation(), offset, bytes.len(), proof)
            .await?;
        bytes.copy_from_slice(self.chip.received(bytes.len()));
        Ok(())
    }
}
