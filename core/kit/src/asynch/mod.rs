//! Runs an elector or a mount in one async task, on any executor.
//!
//! A run is one future that polls up to three sub-futures: core's event loop (whose iterations are called
//! *turns*), the disk driver and the serial port. The event loop therefore keeps running during I/O, and
//! never has to cancel a driver call.

#[cfg(feature = "blocking")]
mod blocking;
mod disk;
#[cfg(feature = "async-link")]
mod port;
mod servicing;

use core::cell::{Cell, RefCell};
use core::convert::Infallible;
use core::future::{pending, poll_fn};
use core::ops::ControlFlow;
use core::pin::pin;
use core::task::{Context, Poll};

use ostrakon_core::volume::{Opened, Opener, Slot};
use ostrakon_core::{Config, Duration, Elector, Instant, Unmounted};

use crate::{Board, Clock, Disk, Error, Kit, StartError};
#[cfg(feature = "blocking")]
pub use blocking::Blocking;
pub use disk::{AsyncDisk, AsyncDriver};
/// The version of `embedded-io-async` whose traits a port must implement.
#[cfg(feature = "async-link")]
pub use embedded_io_async;
#[cfg(feature = "async-link")]
pub use port::AsyncPort;

type AsyncKit<'a, C, D, B, N> = Kit<C, AsyncDisk<'a, D>, B, N>;

/// State shared by the sub-futures of a run.
struct RunState<'k, 'a, C, D, B, N> {
    kit: RefCell<&'k mut AsyncKit<'a, C, D, B, N>>,
    /// The disk or the port has input for the next turn.
    has_input: Cell<bool>,
    /// The future returns although the run continues, so a leader keeps its work.
    is_paused: Cell<bool>,
}

impl<'k, 'a, C, D, B, N> RunState<'k, 'a, C, D, B, N> {
    const fn new(kit: &'k mut AsyncKit<'a, C, D, B, N>) -> Self {
        Self {
            kit: RefCell::new(kit),
            has_input: Cell::new(false),
            is_paused: Cell::new(false),
        }
    }

    /// Borrows the kit for a synchronous closure, so that no borrow is held across an await.
    fn with<R>(&self, work: impl FnOnce(&mut AsyncKit<'a, C, D, B, N>) -> R) -> R {
        work(&mut self.kit.borrow_mut())
    }

    /// Waits for I/O input or the end of `sleep`. Yields to other tasks even if `sleep` is already ready.
    async fn wait_for_input(&self, sleep: impl Future<Output = ()>) {
        let mut sleep = pin!(sleep);
        // The end of the sleep takes effect only in the next poll, so that other tasks run first.
        let mut is_over = false;
        poll_fn(|context| {
            if is_over || self.has_input.take() {
                return Poll::Ready(());
            }
            is_over = sleep.as_mut().poll(context).is_ready();
            if is_over {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }
}

impl<C: Clock, D: AsyncDriver, B: Board, N> RunState<'_, '_, C, D, B, N> {
    /// Polls `turns` to completion, concurrently with the disk and `port`.
    async fn drive<T, E: From<Error>>(
        &self,
        turns: impl Future<Output = Result<T, E>>,
        port: impl Future<Output = Infallible>,
    ) -> Result<T, E> {
        let _step_down = OnDrop(|| {
            if !self.is_paused.get() {
                self.with(Kit::final_step_down);
            }
        });
        // The driver is missing if an earlier run was dropped, or ended during a driver call.
        let mut driver = self.with(|kit| kit.disk.driver.take()).ok_or(Error::DiskLost)?;

        let outcome = {
            let mut turns = pin!(turns);
            let mut port = pin!(port);
            let mut disk = pin!(disk::serve(self, &mut driver));
            let mut poll_all = |context: &mut Context<'_>| {
                // Poll the I/O futures after `turns`, so that they see new requests without needing a waker.
                let outcome = turns.as_mut().poll(context);
                if outcome.is_pending() {
                    // These patterns cannot fail, because the output of both futures is `Infallible`.
                    let Poll::Pending = disk.as_mut().poll(context);
                    let Poll::Pending = port.as_mut().poll(context);
                    if self.has_input.get() {
                        context.waker().wake_by_ref();
                    }
                }
                outcome
            };
            poll_fn(|context| match poll_all(context) {
                // A read has just confirmed that the disk was not swapped. Poll again at once for the write,
                // because that confirmation could expire while other tasks run.
                Poll::Pending if self.with(|kit| kit.disk.is_write_cleared()) => poll_all(context),
                polled => polled,
            })
            .await
        };

        // If a driver call was cancelled, the device may still be busy, so the driver is not reused.
        self.with(|kit| kit.disk.driver = (!kit.disk.is_busy()).then_some(driver));
        outcome
    }

    /// After the last turn, waits for the in-flight disk request, so that a write from this run cannot
    /// land during the next one. Also waits for as long as `port_until` returns a time to poll again.
    async fn drain_io(
        &self,
        sleep: &mut impl AsyncFnMut(Duration),
        port_until: impl Fn(&mut N, Instant) -> Option<Instant>,
    ) -> Result<(), Error> {
        loop {
            let time = self.with(|kit| {
                kit.disk.complete(&kit.clock, |_, _| ());
                kit.disk.cancel();
                let port = port_until(&mut kit.network, kit.clock.now());
                match kit.outcome(None) {
                    Some(Err(error)) => Err(error),
                    _ => Ok((kit.disk.is_busy() || port.is_some()).then(|| kit.time_to_sleep(None, port))),
                }
            })?;
            let Some(time) = time else { return Ok(()) };
            self.wait_for_input(sleep(time)).await;
        }
    }
}

impl<C: Clock, D: AsyncDriver, B: Board> Kit<C, AsyncDisk<'_, D>, B> {
    /// [`open_or_format`](Self::open_or_format) for an async task. `sleep` and cancellation work as in
    /// [`run_elector_async`](Self::run_elector_async).
    ///
    /// # Errors
    /// As for `open_or_format`.
    pub async fn open_or_format_async(
        &mut self,
        slot: Slot,
        adjust: impl FnOnce(&mut Config),
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<Opened, StartError> {
        let mut opener = self.start_opener(slot, adjust)?;
        self.run_opener_async(&mut opener, sleep).await
    }

    /// [`reformat`](Self::reformat) for an async task, with the `sleep` of
    /// [`open_or_format_async`](Self::open_or_format_async).
    ///
    /// # Errors
    /// As for `reformat`.
    pub async fn reformat_async(
        &mut self,
        slot: Slot,
        peer: ostrakon_core::FenceParam,
        adjust: impl FnOnce(&mut Config),
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<Opened, StartError> {
        let mut opener = self.start_reformat(slot, peer, adjust)?;
        self.run_opener_async(&mut opener, sleep).await
    }

    async fn run_opener_async(
        &mut self,
        opener: &mut Opener,
        mut sleep: impl AsyncFnMut(Duration),
    ) -> Result<Opened, StartError> {
        let shared: RunState<'_, '_, C, D, B, ()> = RunState::new(self);

        let turns = async {
            let outcome = loop {
                match shared.with(|kit| kit.poll_opener(opener)) {
                    ControlFlow::Continue(time) => shared.wait_for_input(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome,
                }
            };
            shared.drain_io(&mut sleep, |(), _| None).await?;
            outcome
        };

        shared.drive(turns, pending()).await
    }

    /// [`run_elector`](Self::run_elector) for an async task.
    ///
    /// `sleep` replaces [`Board::sleep`]. It must complete after the given time, or sooner if the board
    /// has a command. The kit drops it when a disk request completes.
    ///
    /// If you drop this future, a leading board receives one final step-down request, and the disk
    /// becomes unusable. To shut down cleanly, send [`Order::Unmount`](crate::Order::Unmount).
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    ///
    /// # Errors
    /// If the disk or the clock has failed. Reset the machine.
    pub async fn run_elector_async(
        &mut self,
        elector: &mut Elector,
        mut sleep: impl AsyncFnMut(Duration),
    ) -> Result<Unmounted, Error> {
        let shared = RunState::new(self);

        let turns = async {
            let how = loop {
                match shared.with(|kit| kit.poll_elector(elector)) {
                    ControlFlow::Continue(time) => shared.wait_for_input(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome?,
                }
            };
            shared.drain_io(&mut sleep, |(), _| None).await?;
            Ok(how)
        };

        shared.drive(turns, pending()).await
    }
}

/// Waits until `check` returns `Some`. It registers no waker, so only a turn may change the condition.
async fn poll_until<T>(mut check: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| check().map_or(Poll::Pending, Poll::Ready)).await
}

/// Like [`poll_until`], for a condition without a result.
#[cfg(feature = "async-link")]
async fn wait_until(mut is_met: impl FnMut() -> bool) {
    poll_fn(|_| if is_met() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Runs a closure when dropped, for cleanup that must also happen if a future is cancelled.
pub(crate) struct OnDrop<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
