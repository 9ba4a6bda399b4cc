//! Reads the superblock for clients that look for a server.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::disk::{DiskError, DiskRequest, IoId};
use ostrakon_harness::failure::{Failure, Result};
use ostrakon_linux::disk::{AlignedBuffer, DeviceFile};

/// A read that a client asked for.
#[derive(Clone, Copy)]
struct Wish {
    unit: usize,
    id: IoId,
    first: BlockNo,
    count: u32,
}

/// The device, and the reads that clients wait for.
pub(super) struct Device {
    file: DeviceFile,
    wishes: Vec<Wish>,
}

/// The response to a read: the client, the id of its request, and the bytes or an error.
pub(super) type Answer<'a> = (usize, IoId, std::result::Result<&'a [u8], DiskError>);

impl Device {
    pub(super) const fn new(file: DeviceFile) -> Self {
        Self {
            file,
            wishes: Vec::new(),
        }
    }

    /// Notes a request of a client. A plain client only reads.
    pub(super) fn ask(&mut self, unit: usize, request: DiskRequest) -> Result<()> {
        match request {
            DiskRequest::Read { id, first, count, .. } => {
                self.wishes.push(Wish {
                    unit,
                    id,
                    first,
                    count,
                });
                Ok(())
            }
            _ => Err(Failure::new(format!("a plain client asked for {request:?}"))),
        }
    }

    /// Reads each wanted range once, and hands it to every client that asked for it.
    pub(super) fn serve(&mut self, mut answer: impl FnMut(Answer<'_>)) {
        let mut wishes = std::mem::take(&mut self.wishes);
        wishes.sort_by_key(|wish| (wish.first, wish.count));
        for group in wishes.chunk_by(|one, other| (one.first, one.count) == (other.first, other.count)) {
            let (first, count) = (group[0].first, group[0].count as usize);
            let mut buffer = AlignedBuffer::blocks(count);
            let read = self.file.read_at(first, buffer.bytes_mut());
            for wish in group {
                let bytes = &buffer.bytes()[..count * BLOCK_BYTES];
                answer((
                    wish.unit,
                    wish.id,
                    read.map(|()| bytes).map_err(|error| error.class()),
                ));
            }
        }
    }
}
