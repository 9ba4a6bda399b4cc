//! Runs an elector or a mount in one async task, on any executor.
//!
//! A run is one future with several parts: the turns, the calls of the disk's driver, and those of
//! the serial port. So turns go on while the disk works, and no call is dropped to make a turn.

mod disk;
#[cfg(feature = "async-link")]
mod port;

use core::cell::{Cell, RefCell};
use core::convert::Infallible;
use core::future::{pending, poll_fn};
use core::ops::ControlFlow;
use core::pin::pin;
use core::task::Poll;

use ostrakon_core::{Duration, Elector, Instant, Unmounted};

use crate::{Board, Clock, Disk, Error, Kit};
pub use disk::{AsyncDisk, AsyncDriver};
/// The version of `embedded-io-async` whose traits a port must implement.
#[cfg(feature = "async-link")]
pub use embedded_io_async;
#[cfg(feature = "async-link")]
pub use port::AsyncPort;

type Outcome = Result<Unmounted, Error>;
type AsyncKit<'a, C, D, B, N> = Kit<C, AsyncDisk<'a, D>, B, N>;

/// The state that the parts of a run share.
struct Shared<'k, 'a, C, D, B, N> {
    kit: RefCell<&'k mut AsyncKit<'a, C, D, B, N>>,
    /// The disk or the port has input for the next turn.
    has_news: Cell<bool>,
}

impl<'k, 'a, C, D, B, N> Shared<'k, 'a, C, D, B, N> {
    const fn new(kit: &'k mut AsyncKit<'a, C, D, B, N>) -> Self {
        Self {
            kit: RefCell::new(kit),
            has_news: Cell::new(false),
        }
    }

    /// No part can await while it has the kit.
    fn with<R>(&self, work: impl FnOnce(&mut AsyncKit<'a, C, D, B, N>) -> R) -> R {
        work(&mut self.kit.borrow_mut())
    }

    /// Waits for news, or until `sleep` ends. Other tasks run meanwhile, also if `sleep` is ready.
    async fn rest(&self, sleep: impl Future<Output = ()>) {
        let (mut sleep, mut is_over) = (pin!(sleep), false);
        poll_fn(|context| {
            if is_over || self.has_news.take() {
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

impl<C: Clock, D: AsyncDriver, B: Board, N> Shared<'_, '_, C, D, B, N> {
    /// Polls `turns` until it ends, and beside it the disk and the `port`.
    async fn drive(
        &self,
        turns: impl Future<Output = Outcome>,
        port: impl Future<Output = Infallible>,
    ) -> Outcome {
        let _step_down = OnDrop(|| self.with(Kit::end));
        let mut driver = self.with(|kit| kit.disk.driver.take()).ok_or(Error::DiskLost)?;
        let outcome = {
            let (mut turns, mut port) = (pin!(turns), pin!(port));
            let mut disk = pin!(disk::serve(self, &mut driver));
            poll_fn(|context| {
                // The other parts come after the turns, and so see each request without a waker.
                let outcome = turns.as_mut().poll(context);
                if outcome.is_pending() {
                    let (Poll::Pending, Poll::Pending) =
                        (disk.as_mut().poll(context), port.as_mut().poll(context));
                    if self.has_news.get() {
                        context.waker().wake_by_ref();
                    }
                }
                outcome
            })
            .await
        };
        // A dropped call may still use the device.
        self.with(|kit| kit.disk.driver = (!kit.disk.is_busy()).then_some(driver));
        outcome
    }

    /// Waits after the last turn until the driver has no request, because a write of this start must
    /// not land among those of the next one. Also waits while `port_until` gives a time to look again.
    async fn wind_up(
        &self,
        sleep: &mut impl AsyncFnMut(Duration),
        port_until: impl Fn(&mut N, Instant) -> Option<Instant>,
    ) -> Result<(), Error> {
        loop {
            let time = self.with(|kit| {
                kit.disk.cancel();
                kit.disk.complete(&kit.clock, |_, _| ());
                let port = port_until(&mut kit.network, kit.clock.now());
                match kit.outcome(None) {
                    Some(Err(error)) => Err(error),
                    _ => Ok((kit.disk.is_busy() || port.is_some()).then(|| kit.time_to_sleep(None, port))),
                }
            })?;
            let Some(time) = time else { return Ok(()) };
            self.rest(sleep(time)).await;
        }
    }
}

impl<C: Clock, D: AsyncDriver, B: Board> Kit<C, AsyncDisk<'_, D>, B> {
    /// [`run_elector`](Self::run_elector) for an async task.
    ///
    /// `sleep` replaces [`Board::sleep`]. It must end after the given time, and sooner if the board
    /// has an order. The kit drops it when the disk answers.
    ///
    /// If you drop this future, a leading board is told once to step down, and the disk is lost. To
    /// leave cleanly, give [`Order::Unmount`](crate::Order::Unmount).
    ///
    /// # Errors
    /// If the disk or the clock is lost. Reset the machine then.
    pub async fn run_elector_async(
        &mut self,
        elector: &mut Elector,
        mut sleep: impl AsyncFnMut(Duration),
    ) -> Result<Unmounted, Error> {
        let shared = Shared::new(self);
        let turns = async {
            let how = loop {
                match shared.with(|kit| kit.poll_elector(elector)) {
                    ControlFlow::Continue(time) => shared.rest(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome?,
                }
            };
            shared.wind_up(&mut sleep, |(), _| None).await?;
            Ok(how)
        };
        shared.drive(turns, pending()).await
    }
}

/// Waits until `look` finds something. It sets no waker, so only a turn may change what it finds.
async fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| look().map_or(Poll::Pending, Poll::Ready)).await
}

pub(crate) struct OnDrop<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
