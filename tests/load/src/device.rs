//! Reads the superblock for clients that look for a server.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, DiskRequest, IoId};
use ostrakon_harness::failure::{Failure, Result};
use ostrakon_linux::disk::{AlignedBuffer, DeviceFile};

/// A read that a client asked for.
#[derive(Clone, Copy)]
struct PendingRead {
    unit: usize,
    id: IoId,
    first: BlockNo,
    count: u32,
}

/// The device, and the reads that clients wait for.
pub(super) struct Device {
    file: DeviceFile,
    pending: Vec<PendingRead>,
}

/// The response to a read: the client, the id of its request, and the bytes or an error.
pub(super) type Response<'a> = (usize, IoId, std::result::Result<&'a [u8], DiskError>);

impl Device {
    pub(super) const fn new(file: DeviceFile) -> Self {
        Self {
            file,
            pending: Vec::new(),
        }
    }

    /// Notes a request of a client. A non-voting client only reads.
    pub(super) fn enqueue(&mut self, unit: usize, request: DiskRequest) -> Result<()> {
        match request {
            DiskRequest::Read { id, first, count, .. } => {
                self.pending.push(PendingRead {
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
    pub(super) fn serve(&mut self, mut response: impl FnMut(Response<'_>)) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.sort_by_key(|pending_read| (pending_read.first, pending_read.count));
        for group in pending.chunk_by(|one, other| (one.first, one.count) == (other.first, other.count)) {
            let first = group[0].first;
            let count = group[0].count as usize;
            let mut buffer = AlignedBuffer::blocks(count);
            let read = self.file.read_at(first, buffer.bytes_mut());
            for pending_read in group {
                let bytes = &buffer.bytes()[..count * BLOCK_BYTES];
                response((
                    pending_read.unit,
                    pending_read.id,
                    read.map(|()| bytes).map_err(|error| error.class()),
                ));
            }
        }
    }
}
