//! The shared disk. Core's requests become virtio requests, a few at a time, each with a time
//! limit.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use ostrakon_core::platform::time::{Duration, Instant};
use ostrakon_devices::{IdentityMapped, Medium, Plain, TakeOnce};
use virtio_drivers::device::blk::{BlkReq, BlkResp, RespStatus, VirtIOBlk};

use crate::log::{Debug, trace, warning};

/// Largest number of blocks in a request.
pub(crate) const TRANSFER_BLOCKS: usize = 16;

/// Largest number of requests under way. The driver's queue has 16 descriptors, and a request takes
/// three.
const REQUESTS_MAX: usize = 5;

/// Size of a request's buffer.
pub(crate) const BUFFER_BYTES: usize = TRANSFER_BLOCKS * BLOCK_BYTES;

/// A request that the device has.
#[derive(Clone, Copy)]
struct UnderWay {
    request: DiskRequest,
    token: u16,
    bytes: usize,
    deadline: Instant,
    /// Whether core was told that the request timed out. The device may still use the buffer.
    given_up: bool,
}

#[derive(Default)]
struct Slot {
    header: BlkReq,
    response: BlkResp,
    under_way: Option<UnderWay>,
}

#[repr(C, align(4096))]
struct Buffer([u8; BUFFER_BYTES]);

static BUFFERS: TakeOnce<[Buffer; REQUESTS_MAX]> = TakeOnce::new();
static SLOTS: TakeOnce<[Slot; REQUESTS_MAX]> = TakeOnce::new();

/// Memory for the requests of disks.
pub(crate) struct Memory {
    slots: &'static mut [Slot],
    buffers: &'static mut [Buffer],
}

impl Memory {
    /// Takes all of the static memory.
    ///
    /// # Panics
    /// If it was taken before.
    pub(crate) fn take() -> Self {
        Self {
            slots: SLOTS.fill_each(Slot::default),
            buffers: BUFFERS.fill_each(|| Buffer([0; BUFFER_BYTES])),
        }
    }

    /// Splits the memory: one part for this many requests, and one for the rest.
    pub(crate) fn split(self, requests: usize) -> (Self, Self) {
        let (slots, other_slots) = self.slots.split_at_mut(requests);
        let (buffers, other_buffers) = self.buffers.split_at_mut(requests);
        let other = Self {
            slots: other_slots,
            buffers: other_buffers,
        };
        (Self { slots, buffers }, other)
    }

    /// The first buffer, for another use.
    pub(crate) fn into_buffer(self) -> Option<&'static mut [u8]> {
        self.buffers.first_mut().map(|buffer| &mut buffer.0[..])
    }
}

/// The shared disk.
pub(crate) struct Disk {
    device: VirtIOBlk<IdentityMapped, Plain>,
    slots: &'static mut [Slot],
    buffers: &'static mut [Buffer],
    /// Requests with a known answer: the device has nothing to do, or did not accept them.
    at_once: heapless::Deque<(IoId, Result<(), DiskError>), REQUESTS_MAX>,
    /// Time of the first and the last failure since the last success.
    failing: Option<(Instant, Instant)>,
    medium: Medium,
}

impl Disk {
    /// Starts the device. `None` if it does not work.
    pub(crate) fn start(transport: Plain, memory: Memory) -> Option<Self> {
        let mut device = VirtIOBlk::new(transport).ok()?;
        device.enable_interrupts();
        Some(Self {
            device,
            slots: memory.slots,
            buffers: memory.buffers,
            at_once: heapless::Deque::new(),
            failing: None,
            medium: Medium::default(),
        })
    }

    /// Number of blocks.
    pub(crate) fn blocks(&self) -> u64 {
        self.device.capacity() / (BLOCK_BYTES / SECTOR_BYTES) as u64
    }

    /// Whether the device refuses writes.
    pub(crate) fn is_read_only(&self) -> bool {
        self.device.readonly()
    }

    /// Acknowledges an interrupt, so that the device can send the next one.
    pub(crate) fn acknowledge(&mut self) {
        self.device.ack_interrupt();
    }

    /// A buffer for the next request. `None` while all are in use.
    pub(crate) fn buffer(&mut self) -> Option<&mut [u8]> {
        if self.at_once.is_full() {
            return None;
        }
        let free = self.slots.iter().position(|slot| slot.under_way.is_none())?;
        Some(&mut self.buffers[free].0)
    }

    /// Passes a request to the device. The last buffer from [`buffer`](Self::buffer) holds the
    /// bytes of a write.
    pub(crate) fn submit(&mut self, now: Instant, request: DiskRequest) {
        trace!("disk: {}", Debug(&request));
        let (id, first, count, limit) = match request {
            // Every write is durable when it completes. See `Plain`.
            DiskRequest::Flush { id, .. } => return self.answer_at_once(id, Ok(())),
            DiskRequest::Read {
                id,
                first,
                count,
                limit,
            }
            | DiskRequest::Write {
                id,
                first,
                count,
                limit,
                ..
            } => (id, first, count, limit),
        };
        let bytes = count as usize * BLOCK_BYTES;
        let in_device = first
            .0
            .checked_add(u64::from(count))
            .is_some_and(|end| end <= self.blocks());
        let free = self.slots.iter().position(|slot| slot.under_way.is_none());
        match free.filter(|_| in_device && bytes <= BUFFER_BYTES) {
            Some(slot) => self.begin(slot, now + limit, request, first, bytes),
            None => self.answer_at_once(id, Err(DiskError::Failed)),
        }
    }

    fn answer_at_once(&mut self, id: IoId, result: Result<(), DiskError>) {
        let taken = self.at_once.push_back((id, result));
        assert!(taken.is_ok(), "no request is taken while this queue is full");
    }

    fn begin(&mut self, index: usize, deadline: Instant, request: DiskRequest, first: BlockNo, bytes: usize) {
        let sector = first.0 as usize * (BLOCK_BYTES / SECTOR_BYTES);
        let slot = &mut self.slots[index];
        let buffer = &mut self.buffers[index].0[..bytes];
        let (header, response) = (&mut slot.header, &mut slot.response);
        let token = if let DiskRequest::Read { .. } = request {
            // SAFETY: header, response and buffer are static and belong to this slot, which nobody
            // touches before `finish` takes the same ones back.
            unsafe { self.device.read_blocks_nb(sector, header, buffer, response) }
        } else {
            // SAFETY: as for reading.
            unsafe { self.device.write_blocks_nb(sector, header, buffer, response) }
        };
        match token {
            Ok(token) => {
                slot.under_way = Some(UnderWay {
                    request,
                    token,
                    bytes,
                    deadline,
                    given_up: false,
                });
            }
            Err(error) => {
                warning!("disk: the queue takes no request: {}", Debug(&error));
                self.answer_at_once(request.id(), Err(DiskError::Failed));
            }
        }
    }

    /// Reports all completions, then all time-outs.
    pub(crate) fn turn(&mut self, now: Instant, mut tell: impl FnMut(IoId, DiskOutcome<'_>)) {
        while let Some((id, result)) = self.at_once.pop_front() {
            tell(
                id,
                result.map_or_else(DiskOutcome::Failed, |()| DiskOutcome::Done),
            );
        }
        while let Some(token) = self.device.peek_used() {
            let holds = |slot: &Slot| slot.under_way.is_some_and(|under_way| under_way.token == token);
            let Some(index) = self.slots.iter().position(holds) else {
                panic!("the disk answers a request that it was never given");
            };
            self.finish(now, index, &mut tell);
        }
        for slot in self.slots.iter_mut() {
            let Some(under_way) = &mut slot.under_way else {
                continue;
            };
            if !under_way.given_up && under_way.deadline <= now {
                under_way.given_up = true;
                warning!("disk: no answer in time to {}", Debug(&under_way.request));
                tell(under_way.request.id(), DiskOutcome::Failed(DiskError::TimedOut));
            }
        }
    }

    fn finish(&mut self, now: Instant, index: usize, tell: &mut impl FnMut(IoId, DiskOutcome<'_>)) {
        let slot = &mut self.slots[index];
        let Some(under_way) = slot.under_way.take() else {
            return;
        };
        let buffer = &mut self.buffers[index].0[..under_way.bytes];
        let (header, response, token) = (&slot.header, &mut slot.response, under_way.token);
        let is_read = matches!(under_way.request, DiskRequest::Read { .. });
        let done = if is_read {
            // SAFETY: the same header, buffer and response that this token was given for.
            unsafe { self.device.complete_read_blocks(token, header, buffer, response) }
        } else {
            // SAFETY: as for reading.
            unsafe { self.device.complete_write_blocks(token, header, buffer, response) }
        };
        self.failing = match (&done, self.failing) {
            (Ok(()), _) => None,
            (Err(_), None) => Some((now, now)),
            (Err(_), Some((since, _))) => Some((since, now)),
        };
        if under_way.given_up {
            return;
        }
        let outcome = match done {
            Ok(()) if is_read => {
                self.medium.read(now);
                DiskOutcome::Read(buffer)
            }
            Ok(()) => DiskOutcome::Done,
            Err(error) => {
                let status: RespStatus = slot.response.status();
                warning!(
                    "disk: {} failed: {}, status {}",
                    Debug(&under_way.request),
                    Debug(&error),
                    Debug(&status)
                );
                DiskOutcome::Failed(if is_read {
                    self.medium.failed(now)
                } else {
                    DiskError::Failed
                })
            }
        };
        tell(under_way.request.id(), outcome);
    }

    /// When the next [`turn`](Self::turn) or check for a [lost](Self::is_lost) disk is due if no
    /// interrupt comes.
    pub(crate) fn next_deadline(&self, limit: Duration) -> Option<Instant> {
        if !self.at_once.is_empty() {
            return Some(Instant(0));
        }
        let waited_for = self.slots.iter().filter_map(|slot| slot.under_way);
        waited_for
            .map(|under_way| match under_way.given_up {
                false => under_way.deadline,
                true => under_way.deadline + limit,
            })
            .min()
    }

    /// Whether the disk is lost. It has not answered a request for `limit` after its time limit, or
    /// all requests have failed for that long.
    pub(crate) fn is_lost(&self, now: Instant, limit: Duration) -> bool {
        let mut waited_for = self.slots.iter().filter_map(|slot| slot.under_way);
        let silent = waited_for.any(|under_way| under_way.given_up && now >= under_way.deadline + limit);
        silent
            || self
                .failing
                .is_some_and(|(since, last)| last.since(since) >= limit)
    }
}
