//! The serial link's wire format. Frames are COBS-encoded, with a zero byte at each end.
//!
//! A decoded frame has one byte for the version (bits 4 to 7), kind (1 to 3) and sender role (0), then
//! the connection number (4 bytes), stream offset (2), acknowledged offset (2), payload (0 to 64) and a
//! CRC-32C of all that (4). Integers are little-endian.

use heapless::Vec;
use ostrakon_core::platform::checksum;

/// Kept small, because a single bit error loses the entire frame.
pub(super) const PAYLOAD_BYTES_MAX: usize = 64;
const HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 4;
const PLAIN_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX + CHECKSUM_BYTES;
/// Maximum encoded frame size, including both delimiters.
pub(super) const WIRE_BYTES_MAX: usize = cobs::max_encoding_length(PLAIN_BYTES_MAX) + 2;

/// The high nibble of the first byte. Frames of another version count as corrupt.
const VERSION: u8 = 1;

/// An encoded frame, or part of one.
pub(super) type EncodedFrame = Vec<u8, WIRE_BYTES_MAX>;

/// A controller's role in a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Client = 0,
    Server = 1,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FrameKind {
    /// The client asks for a connection.
    Open = 0,
    /// Carries bytes and an acknowledgement. The server's first one accepts the connection.
    Data = 1,
    /// The sender does not have this connection.
    Reset = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Frame<'a> {
    pub(super) kind: FrameKind,
    pub(super) from: Role,
    /// The connection number, chosen by the client.
    pub(super) number: u32,
    /// Offset of the payload in the sender's stream.
    pub(super) position: u16,
    /// Cumulative acknowledgement: the offset of the next byte that the sender expects.
    pub(super) received: u16,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The leading zero separates the frame from any preceding line noise.
    pub(super) fn encode(&self) -> EncodedFrame {
        let mut plain = [0; PLAIN_BYTES_MAX];
        plain[0] = VERSION << 4 | (self.kind as u8) << 1 | self.from as u8;
        plain[1..5].copy_from_slice(&self.number.to_le_bytes());
        plain[5..7].copy_from_slice(&self.position.to_le_bytes());
        plain[7..9].copy_from_slice(&self.received.to_le_bytes());
        let end = HEADER_BYTES + self.payload.len();
        plain[HEADER_BYTES..end].copy_from_slice(self.payload);

        let sum = checksum::compact(&plain[..end]);
        plain[end..][..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());

        let mut wire = EncodedFrame::from_array([0; WIRE_BYTES_MAX]);
        let length = cobs::encode(&plain[..end + CHECKSUM_BYTES], &mut wire[1..]);
        wire.truncate(length + 2);
        wire
    }

    /// Decodes the bytes between two delimiters in place. `None` if they are corrupt.
    pub(super) fn decode(wire: &'a mut [u8]) -> Option<Self> {
        let length = cobs::decode_in_place(wire).ok()?;
        let (plain, sum) = wire.get(..length)?.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (header, payload) = plain.split_first_chunk::<HEADER_BYTES>()?;
        if checksum::compact(plain) != u32::from_le_bytes(*sum) || header[0] >> 4 != VERSION {
            return None;
        }

        let kinds = [FrameKind::Open, FrameKind::Data, FrameKind::Reset];
        Some(Self {
            kind: *kinds.get(usize::from(header[0] >> 1 & 7))?,
            from: [Role::Client, Role::Server][usize::from(header[0] & 1)],
            number: u32::from_le_bytes([header[1], header[2], header[3], header[4]]),
            position: u16::from_le_bytes([header[5], header[6]]),
            received: u16::from_le_bytes([header[7], header[8]]),
            payload,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: Frame<'_> = Frame {
        kind: FrameKind::Data,
        from: Role::Server,
        number: 0x0403_0201,
        position: 5,
        received: 0x0706,
        payload: b"ok",
    };

    #[test]
    fn version_1_frame_matches_golden_bytes() {
        let mut golden = [0, 7, 19, 1, 2, 3, 4, 5, 9, 6, 7, 111, 107, 136, 187, 134, 97, 0];
        assert_eq!(FRAME.encode(), golden);
        assert_eq!(Frame::decode(&mut golden[1..]), Some(FRAME));
    }

    #[test]
    fn detects_every_bit_flip_and_dropped_byte() {
        let wire = Frame {
            payload: &[0xa5; PAYLOAD_BYTES_MAX],
            ..FRAME
        }
        .encode();
        let inner = EncodedFrame::from_slice(&wire[1..wire.len() - 1]).unwrap();
        assert!(Frame::decode(&mut inner.clone()).is_some());
        for index in 0..inner.len() {
            for bit in 0..8 {
                let mut wrong = inner.clone();
                wrong[index] ^= 1 << bit;
                assert_eq!(Frame::decode(&mut wrong), None, "bit {bit} of byte {index}");
            }
            let mut short = inner.clone();
            short.remove(index);
            assert_eq!(Frame::decode(&mut short), None, "without byte {index}");
        }
    }
}
