//! A safe wrapper around the non-blocking calls of the virtio-blk driver, for `requests.rs`. It tracks
//! which DMA buffers the device owns, so that none is accessed during a transfer.

#![allow(unsafe_code, reason = "the driver's calls that do not block are unsafe")]

use core::mem::MaybeUninit;

use heapless::Vec;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES, TRANSFER_BLOCKS_MAX};
use virtio_drivers::Hal;
use virtio_drivers::device::blk::{BlkReq, BlkResp, VirtIOBlk};
use virtio_drivers::transport::{DeviceType, Transport};

use super::requests::{Device, Transfer};
use super::{Plain, REQUESTS_MAX};
use crate::Error;

const SECTORS_IN_BLOCK: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

/// DMA memory for one request of up to `BLOCKS` blocks.
#[repr(C, align(512))]
pub struct RequestMemory<const BLOCKS: usize> {
    blocks: [[u8; BLOCK_BYTES]; BLOCKS],
    // Uninitialized, so that a static is placed in `.bss`.
    head: MaybeUninit<(BlkReq, BlkResp)>,
}

impl<const BLOCKS: usize> RequestMemory<BLOCKS> {
    /// The initial value for a static.
    pub const EMPTY: Self = Self {
        blocks: [[0; BLOCK_BYTES]; BLOCKS],
        head: MaybeUninit::uninit(),
    };
}

struct Slot {
    buffer: &'static mut [u8],
    head: &'static mut (BlkReq, BlkResp),
    /// The driver's token and the transfer, while the device owns this slot.
    in_flight: Option<(u16, Transfer)>,
}

pub(super) struct Virtio<H: Hal, T: Transport> {
    driver: VirtIOBlk<H, Plain<T>>,
    slots: Vec<Slot, REQUESTS_MAX>,
    transfer_blocks: u32,
}

impl<H: Hal, T: Transport> Virtio<H, T> {
    pub(super) fn start<const BLOCKS: usize>(
        transport: Plain<T>,
        memory: &'static mut [RequestMemory<BLOCKS>],
    ) -> Result<Self, Error> {
        if BLOCKS == 0 || memory.is_empty() {
            return Err(Error::Buffer);
        }
        if transport.device_type() != DeviceType::Block {
            return Err(Error::NoDisk);
        }

        let mut driver = VirtIOBlk::new(transport).map_err(|_| Error::NoDisk)?;
        if driver.readonly() {
            return Err(Error::ReadOnlyDisk);
        }
        driver.enable_interrupts();

        let slots = memory.iter_mut().take(REQUESTS_MAX).map(|memory| Slot {
            buffer: memory.blocks.as_flattened_mut(),
            head: memory.head.write(Default::default()),
            in_flight: None,
        });
        Ok(Self {
            driver,
            slots: slots.collect(),
            transfer_blocks: BLOCKS.min(TRANSFER_BLOCKS_MAX as usize) as u32,
        })
    }
}

impl<H: Hal, T: Transport> Device for Virtio<H, T> {
    fn blocks(&self) -> u64 {
        self.driver.capacity() / SECTORS_IN_BLOCK
    }

    fn slots(&self) -> usize {
        self.slots.len()
    }

    fn transfer_blocks(&self) -> u32 {
        self.transfer_blocks
    }

    fn buffer(&mut self, slot: usize) -> &mut [u8] {
        let slot = &mut self.slots[slot];
        assert!(slot.in_flight.is_none(), "the device has returned the buffer");
        slot.buffer
    }

    fn begin(&mut self, slot: usize, transfer: Transfer) -> bool {
        let Ok(sector) = usize::try_from(transfer.first * SECTORS_IN_BLOCK) else {
            return false;
        };

        let slot = &mut self.slots[slot];
        assert!(slot.in_flight.is_none(), "the device has returned the buffer");
        let (header, response) = &mut *slot.head;
        let bytes = &mut slot.buffer[..transfer.bytes];

        let token = if transfer.is_read {
            // SAFETY: the memory is static, and `in_flight` prevents access until `next_completed`.
            unsafe { self.driver.read_blocks_nb(sector, header, bytes, response) }
        } else {
            // SAFETY: as for reading.
            unsafe { self.driver.write_blocks_nb(sector, header, bytes, response) }
        };
        slot.in_flight = token.ok().map(|token| (token, transfer));
        slot.in_flight.is_some()
    }

    fn next_completed(&mut self) -> Option<(usize, bool)> {
        // Acknowledge first, so that a later completion raises a new interrupt.
        self.driver.ack_interrupt();
        let token = self.driver.peek_used()?;

        // An unknown token blocks the queue. The requests then time out, and the disk is lost.
        let holds = |slot: &Slot| slot.in_flight.is_some_and(|(slot_token, _)| slot_token == token);
        let index = self.slots.iter().position(holds)?;
        let slot = &mut self.slots[index];
        let (_, transfer) = slot.in_flight.take()?;

        let (header, response) = &mut *slot.head;
        let bytes = &mut slot.buffer[..transfer.bytes];
        let ended = if transfer.is_read {
            // SAFETY: the same header, bytes and response that this token was given for.
            unsafe { self.driver.complete_read_blocks(token, header, bytes, response) }
        } else {
            // SAFETY: as for reading.
            unsafe { self.driver.complete_write_blocks(token, header, bytes, response) }
        };

        if let Err(error) = ended {
            log::warn!("disk: a request for block {} failed: {error}", transfer.first);
        }
        Some((index, ended.is_ok()))
    }
}
