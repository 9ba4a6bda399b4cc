//! A *frame* is the unit that one transfer writes: a checksum, a length, a marker and a payload.
//!
//! The format writes only the marker, which never changes. It distinguishes a frame that was never
//! written from the zeros or ones that a dead bus returns.

use ostrakon_core::platform::checksum;

use super::layout::{TRANSFER_BYTES_MAX, read_u32};

const LENGTH_AT: usize = 4;
pub(super) const MARKER_AT: usize = 6;
pub(super) const PAYLOAD_AT: usize = 7;

pub(super) const fn marker(frame: u8) -> u8 {
    0x80 + frame
}

/// Whether a write of `written` can have left `found`. A reset releases the I²C clock, whose rising edge
/// shifts in an arbitrary bit. If that is the last bit of a byte, the chip stores the byte.
pub(super) const fn is_written_as(found: u8, written: u8) -> bool {
    found | 1 == written | 1
}

/// The frame's total length according to its unverified length field.
pub(super) fn claimed_length(bytes: &[u8]) -> usize {
    PAYLOAD_AT + usize::from(u16::from_le_bytes([bytes[LENGTH_AT], bytes[LENGTH_AT + 1]]))
}

/// Completes a frame that fills `bytes`, and whose payload is in place.
pub(super) fn finish(frame: u8, bytes: &mut [u8]) {
    let length = (bytes.len() - PAYLOAD_AT) as u16;
    bytes[LENGTH_AT..MARKER_AT].copy_from_slice(&length.to_le_bytes());
    bytes[MARKER_AT] = marker(frame);
    let sum = checksum::compact(&bytes[LENGTH_AT..]);
    bytes[..LENGTH_AT].copy_from_slice(&sum.to_le_bytes());
}

/// The payload, which is empty if the frame was never written. `None` if it is torn or corrupt.
pub(super) fn payload(frame: u8, bytes: &[u8]) -> Option<&[u8]> {
    if !is_written_as(*bytes.get(MARKER_AT)?, marker(frame)) {
        return None;
    }
    if bytes.starts_with(&[0; MARKER_AT]) || bytes.starts_with(&[0xff; MARKER_AT]) {
        return Some(&[]);
    }

    let bytes = bytes.get(..claimed_length(bytes))?;
    // A late format can tear the marker of a frame that is in use, so the checksum covers the expected one.
    let mut buffer: [u8; TRANSFER_BYTES_MAX] = [0; _];
    let repaired = buffer.get_mut(..bytes.len())?;
    repaired.copy_from_slice(bytes);
    repaired[MARKER_AT] = marker(frame);
    (read_u32(bytes, 0) == checksum::compact(&repaired[LENGTH_AT..])).then(|| &bytes[PAYLOAD_AT..])
}

/// Whether a single read proves the frame's content. An unused frame has no checksum, and a bus that recovers
/// within a transfer can imitate its start. So its payload must begin blank too, which no written one does.
pub(super) fn is_proven(frame: u8, bytes: &[u8]) -> bool {
    payload(frame, bytes)
        .is_some_and(|payload| !payload.is_empty() || bytes[PAYLOAD_AT..].starts_with(&[bytes[0]; 8]))
}
