//! The drivers that the kit gets: board, disk and serial port, blocking and async.

use std::cell::{Cell, RefCell, RefMut};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use corosensei::Yielder;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{
    DiskError, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, PeerSignal,
    Remains,
};
use ostrakon_kit::asynch::{AsyncDriver, embedded_io_async};
use ostrakon_kit::link::embedded_io;
use ostrakon_kit::{Board, Clock, Driver, Order};

use super::BLOCKS;
use super::chassis::{Chassis, Setup};
use super::medium::Write;

const SECTORS_PER_BLOCK: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

/// The CPU time of one poll of an async runner that catches up.
const SPIN_TIME: Duration = Duration(200);

pub(super) const fn fence_param(board: usize) -> FenceParam {
    FenceParam([board as u8 + 1; _])
}

/// All devices of one board, for one boot.
#[derive(Clone, Copy)]
pub(super) struct Hardware<'a> {
    pub(super) board: usize,
    /// The board's count of resets at this boot.
    pub(super) resets: u32,
    pub(super) chassis: &'a RefCell<Chassis>,
    pub(super) scheduler: &'a Yielder<(), ()>,
    /// The earliest time for which an async driver waits.
    pub(super) alarm: &'a Cell<Instant>,
}

impl<'a> Hardware<'a> {
    pub(super) fn chassis(self) -> RefMut<'a, Chassis> {
        self.chassis.borrow_mut()
    }

    /// Lets virtual time pass. A board that `is_asleep` also wakes on input.
    pub(super) fn suspend(self, until: Instant, is_asleep: bool) {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        chassis.boards[self.board].wakes_at = until;
        chassis.boards[self.board].boot.is_asleep = is_asleep;
        let now = chassis.now;
        let controller = &mut chassis.boards[self.board];
        let awake = now.since(*controller.boot.awake_since.get_or_insert(now));
        controller.awake_max = controller.awake_max.max(awake);
        if is_asleep && until > now {
            controller.boot.awake_since = None;
        }
        drop(chassis);
        self.scheduler.suspend(());
    }

    pub(super) fn setup(self) -> Setup {
        self.chassis().boards[self.board].setup
    }

    /// The rest of the main loop.
    pub(super) fn work(self) {
        if self.setup().work > Duration::ZERO {
            self.suspend(self.now() + self.setup().work, false);
        }
    }

    /// Records the duration of a poll.
    pub(super) fn time_poll<T>(self, poll: impl FnOnce() -> T) -> T {
        let began = self.now();
        let result = poll();
        let time = self.now().since(began);
        let longest = &mut self.chassis().boards[self.board].poll_max;
        *longest = time.max(*longest);
        result
    }

    async fn await_disk(self, end: Instant) {
        let mut timer: Pin<&mut _> = pin!(self.until(end));
        poll_fn(|context| {
            if self.setup().driver_blocks {
                self.suspend(end, false);
            } else if self.setup().work > Duration::ZERO {
                self.suspend(end.min(self.now() + SPIN_TIME), false);
            }
            timer.as_mut().poll(context)
        })
        .await;
    }

    pub(super) async fn until(self, at: Instant) {
        poll_fn(|_| {
            if self.now() >= at {
                return Poll::Ready(());
            }
            self.alarm.set(self.alarm.get().min(at));
            Poll::Pending
        })
        .await;
    }

    fn begin_read(self, sector: u64, bytes: &[u8], limit: Duration) -> (Instant, Result<(), DiskError>) {
        self.chassis()
            .begin_transfer(self.board, (sector / SECTORS_PER_BLOCK, bytes), limit)
    }

    fn begin_write(self, sector: u64, bytes: &[u8], limit: Duration) -> (Instant, Result<(), DiskError>) {
        let board = self.board;
        let first = sector / SECTORS_PER_BLOCK;
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        chassis.boards[board].boot.write = Some(Write {
            board,
            first,
            bytes: bytes.into(),
        });
        let stall = chassis.stall.take().unwrap_or_default().min(limit);
        let (end, result) = chassis.begin_transfer(board, (first, bytes), limit - stall);
        (end + stall, result)
    }

    /// Only a disk with a write cache needs time for a flush.
    fn begin_flush(self, limit: Duration) -> (Instant, Result<(), DiskError>) {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        if chassis.disk.has_write_cache {
            chassis.begin_request(limit)
        } else {
            (chassis.now, Ok(()))
        }
    }

    fn receive(self, buffer: &mut [u8]) -> usize {
        let now = self.now();
        self.chassis().boards[self.board].boot.input.receive(now, buffer)
    }
}

impl Clock for Hardware<'_> {
    fn now(&self) -> Instant {
        self.chassis.borrow().now
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}

impl Board for Hardware<'_> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        let chassis = &mut *self.chassis();
        let repeating = chassis.boards[self.board].boot.repeating_dice.as_mut();
        repeating.unwrap_or(&mut chassis.dice).fill(bytes);
        true
    }

    fn fence_param(&self) -> FenceParam {
        fence_param(self.board)
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        if request.victim.fence_param == super::cards::FOREIGN_FENCE_PARAM {
            return Some(FenceOutcome::Failed);
        }
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        let is_peer = request.victim.fence_param == fence_param(1 - self.board);
        chassis.require(is_peer, "a fence names no other board");
        let outcome = chassis.fence_peer(self.board);
        let time = chassis.fence_time;
        if time == Duration::ZERO {
            return Some(outcome);
        }
        let order = Order::Fenced(request.victim.ballot, outcome);
        chassis.boards[self.board]
            .boot
            .orders
            .push_back((now + time, order));
        None
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        // The destructors of a dead firmware run, but a real reset would skip them.
        if chassis.boards[self.board].resets == self.resets {
            let leads = matches!(leadership, Leadership::Lead { .. });
            chassis.step_downs += u32::from(chassis.boards[self.board].boot.leads && !leads);
            chassis.boards[self.board].boot.leads = leads;
            let is_split = chassis.boards.iter().all(|board| board.boot.leads);
            chassis.require(!is_split, "two boards lead");
        }
        Some(Remains::Nothing)
    }

    fn sleep(&mut self, time_max: Duration) {
        self.suspend(self.now() + time_max, true);
    }

    fn next_order(&mut self, now: Instant) -> Option<Order> {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        if chassis.next_order_at(self.board) > now {
            return None;
        }
        chassis.boards[self.board]
            .boot
            .orders
            .pop_front()
            .map(|order| order.1)
    }

    /// The kit asks only for a mount, so the first call shows that the volume is open.
    fn peer_signal(&mut self) -> Option<PeerSignal> {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        if !chassis.boards[self.board].boot.is_mounted {
            chassis.note_mount(self.board);
        }
        None
    }

    fn tell(&mut self, event: &Event) {
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        chassis.trace(self.board, format_args!("{event:?}"));
        if let Event::Connected { .. } | Event::Disconnected { .. } | Event::Unmounted(_) = event {
            chassis.boards[self.board].boot.is_connected = matches!(event, Event::Connected { .. });
        }
    }

    fn warn(&mut self, error: ostrakon_kit::Error) {
        self.chassis().write_time_warnings += u32::from(error == ostrakon_kit::Error::WriteTime);
        self.chassis().boards[self.board].listen_warnings +=
            u32::from(error == ostrakon_kit::Error::CannotListen);
        self.chassis().trace(self.board, format_args!("warns: {error:?}"));
    }
}

impl Driver for Hardware<'_> {
    fn sector_bytes(&self) -> u32 {
        SECTOR_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        (BLOCKS * SECTORS_PER_BLOCK).max((self.chassis.borrow().disk.bytes.len() / SECTOR_BYTES) as u64)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_read(sector, bytes, limit);
        self.suspend(end, false);
        result.and_then(|()| {
            self.chassis()
                .end_read(self.board, sector / SECTORS_PER_BLOCK, bytes)
        })
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_write(sector, bytes, limit);
        self.suspend(end, false);
        self.chassis().end_write(self.board, result.is_err());
        result
    }

    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_flush(limit);
        if end > self.now() {
            self.suspend(end, false);
        }
        result.map(|()| self.chassis().disk.flush())
    }
}

impl AsyncDriver for Hardware<'_> {
    fn sector_bytes(&self) -> u32 {
        Driver::sector_bytes(self)
    }

    fn sectors(&self) -> u64 {
        Driver::sectors(self)
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_read(sector, bytes, limit);
        self.await_disk(end).await;
        result.and_then(|()| {
            self.chassis()
                .end_read(self.board, sector / SECTORS_PER_BLOCK, bytes)
        })
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_write(sector, bytes, limit);
        self.await_disk(end).await;
        self.chassis().end_write(self.board, result.is_err());
        result
    }

    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        let (end, result) = self.begin_flush(limit);
        self.await_disk(end).await;
        result.map(|()| self.chassis().disk.flush())
    }
}

impl embedded_io::ErrorType for Hardware<'_> {
    type Error = Infallible;
}

impl embedded_io::ReadReady for Hardware<'_> {
    fn read_ready(&mut self) -> Result<bool, Infallible> {
        let now = self.now();
        Ok(self.chassis().boards[self.board].boot.input.next_arrival() <= now)
    }
}

impl embedded_io::Read for Hardware<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Infallible> {
        Ok(self.receive(buffer))
    }
}

impl embedded_io::WriteReady for Hardware<'_> {
    fn write_ready(&mut self) -> Result<bool, Infallible> {
        Ok(true)
    }
}

impl embedded_io::Write for Hardware<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        self.chassis().send(self.board, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}

impl embedded_io_async::Read for Hardware<'_> {
    async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Infallible> {
        poll_fn(|_| match self.receive(buffer) {
            0 => Poll::Pending,
            length => Poll::Ready(Ok(length)),
        })
        .await
    }
}

impl embedded_io_async::Write for Hardware<'_> {
    async fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        embedded_io::Write::write(self, bytes)
    }

    async fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}
