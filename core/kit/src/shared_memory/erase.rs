//! Erases the kit's area of the shared chip, for commissioning. The kit never calls this.

use core::pin::pin;

use super::bus::{Bus, Chip, run_blocking};
use super::layout::{CHUNK_BYTES, LABEL_BYTES, ZEROS};
use super::{Area, Error, SharedMemory, TRANSFER_BYTES_MAX};

/// Fills the area with zeros, so that the next open formats it. **Whatever it holds is lost,** including the
/// settings of a formatted area. That is the whole given range, even if an open would adopt a narrower one.
///
/// Call this on an operator's command, while the peer is off or in reset, and never in response to an error.
/// `buffer` is used for the transfers, and needs [`TRANSFER_BYTES_MAX`] bytes.
///
/// # Errors
/// If the buffer is too small, or the chip fails or is write-protected. Repeat an interrupted erase.
pub fn erase_area(memory: impl SharedMemory, area: Area, buffer: &mut [u8]) -> Result<(), Error> {
    run_blocking(pin!(erase(memory, area, buffer)))
}

pub(super) async fn erase(bus: impl Bus, area: Area, buffer: &mut [u8]) -> Result<(), Error> {
    let needed = TRANSFER_BYTES_MAX;
    let buffer = buffer.first_chunk_mut().ok_or(Error::BufferTooSmall { needed })?;
    let mut chip = Chip::new(bus, area, buffer);

    // The labels of both layouts, which mark the area as formatted, go first. After a crash the area then opens intact,
    // is refused as someone else's data, or is blank. It never opens half erased.
    let [first, last] = area.label_offsets();
    let labels = [area.start, first, last].map(|offset| (offset, LABEL_BYTES));
    let chunks = (area.start..area.end)
        .step_by(CHUNK_BYTES)
        .map(|offset| (offset, (area.end - offset).min(CHUNK_BYTES as u32) as usize));

    for (offset, length) in labels.into_iter().chain(chunks) {
        chip.write_unclocked(offset, &ZEROS[..length]).await?;
    }
    Ok(())
}
