//! Reads a store's blocks from its device, with as few requests as possible. If a request for several blocks
//! fails, each is read alone and retried, so that only the bad ones count as lost.

use std::cell::{Cell, RefCell};
use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_linux_shim::disk::{AlignedBuffer, IoError};

use super::Result;
use crate::{Volume, change};

/// The pauses after the failed reads of a block.
const PAUSES: [Duration; 3] = [
    Duration::from_millis(200),
    Duration::from_millis(800),
    Duration::ZERO,
];

/// The limit on the blocks of one request.
const BATCH_BLOCKS: u64 = 256;

/// A request spans gaps of up to this many blocks, which cost less than another request.
const GAP_BLOCKS_MAX: u64 = 8;

/// A [`ReadAhead`] starts with this many blocks, and doubles them with each request.
const WINDOW_BLOCKS_MIN: u64 = 16;

/// How many requests a `ReadAhead` keeps. A scan of the log alternates between its two copies.
const WINDOWS: usize = 2;

/// The blocks of a store on the device.
#[derive(Clone)]
pub(super) struct Device<'a> {
    pub(super) volume: &'a Volume,
    /// Known bad blocks. They are not retried, because each attempt may take seconds.
    pub(super) unreadable: Rc<RefCell<HashSet<u64>>>,
    /// Reused, because each new buffer costs system calls and page faults.
    spare_buffer: Rc<Cell<Option<AlignedBuffer>>>,
}

impl<'a> Device<'a> {
    pub(super) fn new(volume: &'a Volume) -> Self {
        Self {
            volume,
            unreadable: Rc::default(),
            spare_buffer: Rc::default(),
        }
    }

    pub(super) const fn read_ahead(&self) -> ReadAhead<'_> {
        ReadAhead {
            device: self,
            windows: VecDeque::new(),
            window_blocks: WINDOW_BLOCKS_MIN,
        }
    }

    /// Passes the bytes of each wanted block to `visit`, with the index that accompanies its address.
    pub(super) fn read_each(
        &self,
        mut wanted: Vec<(u64, usize)>,
        visit: &mut impl FnMut(usize, &[u8]),
    ) -> Result<()> {
        wanted.sort_unstable();
        // A batch stays within one aligned run of `BATCH_BLOCKS`, so that it fits into the buffer.
        let shares_request = |(one, _): &(u64, usize), (next, _): &(u64, usize)| {
            next - one <= GAP_BLOCKS_MAX + 1 && one / BATCH_BLOCKS == next / BATCH_BLOCKS
        };

        for batch in wanted.chunk_by(shares_request) {
            let visited = match *batch {
                [(first, _), .., (last, _)] => self.try_read(first..last + 1, |bytes| {
                    for &(at, index) in batch {
                        visit(index, block_of(bytes, at - first));
                    }
                }),
                _ => None,
            };
            if visited.is_none() {
                for &(at, index) in batch {
                    visit(index, &self.read(at)?);
                }
            }
        }
        Ok(())
    }

    /// Makes one attempt, unless a block is known to be bad.
    fn try_read<T>(&self, blocks: Range<u64>, use_bytes: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if blocks.clone().any(|at| self.unreadable.borrow().contains(&at)) {
            return None;
        }

        let first = BlockNo(self.volume.state().geometry.reserved.0 + blocks.start);
        self.read_once(first, blocks.end - blocks.start, use_bytes).ok()
    }

    fn read_once<T>(
        &self,
        first: BlockNo,
        count: u64,
        use_bytes: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, IoError> {
        let spare = self.spare_buffer.take();
        let mut buffer = spare.unwrap_or_else(|| AlignedBuffer::blocks(BATCH_BLOCKS as usize));
        let bytes = &mut buffer.bytes_mut()[..count as usize * BLOCK_BYTES];

        let read = self
            .volume
            .device()
            .read_at(first, bytes)
            .map(|()| use_bytes(bytes));
        self.spare_buffer.set(Some(buffer));
        read
    }

    /// Returns no bytes only if every attempt fails while the superblock stays readable. So neither a
    /// lost path nor a transient error is mistaken for data loss.
    pub(super) fn read(&self, at: u64) -> Result<Vec<u8>> {
        let device = self.volume.device();
        let number = self.volume.state().geometry.reserved.0 + at;
        if self.unreadable.borrow().contains(&at) {
            return Ok(Vec::new());
        }

        for pause in PAUSES {
            let error = match self.read_once(BlockNo(number), 1, <[u8]>::to_vec) {
                Ok(block) => return Ok(block),
                Err(error) => error,
            };

            // Skip the pauses if the previous block was bad too.
            if !self.unreadable.borrow().contains(&at.wrapping_sub(1)) {
                std::thread::sleep(pause);
            }
            let is_readable = |copy| self.read_once(copy, 1, |_| ()).is_ok();
            if !SUPER_COPIES.into_iter().any(is_readable) {
                return Err(change::io_error(device, number, error).into());
            }
        }

        self.unreadable.borrow_mut().insert(at);
        Ok(Vec::new())
    }
}

/// Reads blocks in mostly ascending order. It returns what it has read earlier, so use each for one scan only.
pub(super) struct ReadAhead<'a> {
    device: &'a Device<'a>,
    /// The latest requests, each with its bytes unless it has failed.
    windows: VecDeque<(Range<u64>, Option<Vec<u8>>)>,
    window_blocks: u64,
}

impl ReadAhead<'_> {
    /// Like [`Device::read`].
    pub(super) fn read(&mut self, at: u64) -> Result<Vec<u8>> {
        let known = self.windows.iter().position(|(window, _)| window.contains(&at));
        if known.is_none() {
            self.add_window(at);
        }

        // A window that was just added is at the front.
        match &self.windows[known.unwrap_or(0)] {
            (window, Some(bytes)) => Ok(block_of(bytes, at - window.start).to_vec()),
            (_, None) => self.device.read(at),
        }
    }

    fn add_window(&mut self, first: u64) {
        let window = first..first + self.window_blocks;
        self.window_blocks = (2 * self.window_blocks).min(BATCH_BLOCKS);

        let bytes = self.device.try_read(window.clone(), <[u8]>::to_vec);
        self.windows.truncate(WINDOWS - 1);
        self.windows.push_front((window, bytes));
    }
}

fn block_of(bytes: &[u8], index: u64) -> &[u8] {
    &bytes[index as usize * BLOCK_BYTES..][..BLOCK_BYTES]
}
