//! The header that commits a copy of the settings.
//!
//! A save writes it after the copy's data. Its sequence number tells a load which of the two copies is
//! newer, and its hash whether the data belongs to it. A torn header fails its frame's checksum, and
//! commits nothing.

use ostrakon_core::DiskError;

use super::Area;
use super::bus::{Bus, Chip, UNREAD};
use super::frame::{self, MARKER_AT, PAYLOAD_AT};
use super::hash::{FNV_BASIS, hash};
use super::layout::{HEADER_FRAME, HEADER_FRAME_BYTES, read_u32};
use super::verify::Operation;
use crate::Clock;

const HEADER_BYTES: usize = 16;
/// Reading the headers fails if they have not repeated after this many reads.
const READS_MAX: u8 = 64;

/// Describes one copy. Sequence number 0 means that nothing was ever saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) sequence: u64,
    pub(super) length: u32,
    pub(super) hash: u32,
}

impl Header {
    pub(super) const UNUSED: Self = Self {
        sequence: 0,
        length: 0,
        hash: FNV_BASIS,
    };

    pub(super) fn new(sequence: u64, settings: &[u8]) -> Self {
        Self {
            sequence,
            length: settings.len() as u32,
            hash: hash(settings),
        }
    }

    fn decode(area: &Area, copy: usize, tail: &[u8]) -> Option<Self> {
        let payload = frame::payload(HEADER_FRAME + copy as u8, &tail[copy * HEADER_FRAME_BYTES..])?;
        if payload.len() != HEADER_BYTES {
            return payload.is_empty().then_some(Self::UNUSED);
        }

        let header = Self {
            sequence: u64::from_le_bytes(*payload.first_chunk()?),
            length: read_u32(payload, 8),
            hash: read_u32(payload, 12),
        };
        // A longer record would reach beyond its copy, and a save must be able to add 1 to the sequence
        // number.
        (header.length <= area.settings_bytes() as u32 && header.sequence < u64::MAX).then_some(header)
    }

    pub(super) fn encode(&self, frame: u8) -> [u8; PAYLOAD_AT + HEADER_BYTES] {
        let mut bytes = [0; PAYLOAD_AT + HEADER_BYTES];
        bytes[MARKER_AT] = frame::marker(frame);
        if self.sequence > 0 {
            let payload = &mut bytes[PAYLOAD_AT..];
            payload[..8].copy_from_slice(&self.sequence.to_le_bytes());
            payload[8..12].copy_from_slice(&self.length.to_le_bytes());
            payload[12..].copy_from_slice(&self.hash.to_le_bytes());
            frame::finish(frame, &mut bytes);
        }
        bytes
    }
}

/// What the chip's headers say about the newest record.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    /// `None` if no valid header is known.
    pub(super) header: Option<Header>,
    /// Whether each copy has that header.
    pub(super) is_in_copy: [bool; 2],
}

impl Commit {
    pub(super) const UNKNOWN: Self = Self {
        header: None,
        is_in_copy: [false; _],
    };

    /// Finds the newest header in the two frames in `bytes`. A corrupt frame counts as holding the
    /// previous result.
    fn update(&mut self, area: &Area, bytes: &[u8]) {
        let mut newest: Option<Header> = None;
        self.is_in_copy = [false; _];
        for copy in 0..2 {
            let found = Header::decode(area, copy, bytes);
            let Some(header) = found.as_ref().or(self.header.as_ref()) else {
                continue;
            };

            let sequence = newest.map(|newest| newest.sequence);
            if Some(header.sequence) > sequence {
                self.is_in_copy[0] = false;
            }
            if Some(header.sequence) >= sequence {
                newest = Some(*header);
                self.is_in_copy[copy] = found.is_some();
            }
        }
        self.header = newest;
    }
}

impl<M: Bus> Chip<'_, M> {
    /// Updates `self.commit`, and returns a hash of both frames.
    ///
    /// The headers are read in turn, until each has repeated. They then held these values at the same instant,
    /// although the peer may be saving. The repetition also exposes a misread bit that completes a torn header,
    /// whose record the next load would not return.
    pub(super) fn read_headers(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
    ) -> impl Future<Output = Result<u32, DiskError>> {
        async move {
            let mut frames = [[UNREAD; HEADER_FRAME_BYTES]; 2];
            let mut repeats = 0;
            for read in 0..READS_MAX {
                let frame = HEADER_FRAME + read % 2;
                let offset = self.area.frame_offset(frame);
                let proof = &move |bytes: &[u8], _| frame::is_proven(frame, bytes);
                self.read(clock, operation, offset, HEADER_FRAME_BYTES, proof)
                    .await?;

                let found = &self.buffer[..HEADER_FRAME_BYTES];
                let known = &mut frames[usize::from(read % 2)];
                repeats = if found == known { repeats + 1 } else { 0 };
                known.copy_from_slice(found);
                if repeats == frames.len() {
                    self.commit.update(&self.area, frames.as_flattened());
                    return Ok(hash(frames.as_flattened()));
                }
            }
            Err(DiskError::Failed)
        }
    }
}
