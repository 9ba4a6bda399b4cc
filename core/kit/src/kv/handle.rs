//! The async key-value API. One task runs the node through a `Runner`, and other tasks on the same
//! executor make calls through a `Handle`.
//!
//! The engine has one request slot (*lane*) for calls, so callers queue for it with FIFO tickets. Each
//! watch has its own lane. A *turn* is one iteration of the runner's event loop.

use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};

use embedded_io_async::{Read, Write};
use ostrakon_core::store::Maintenance;
use ostrakon_core::{Duration, FenceParam, Unmounted};

use super::engine::Engine;
use super::engine::servicing::Procedure;
use super::job::Progress;
use super::jobs::{CALL, Call, LANES};
use super::results::{ValueBuffer, copy_change, damage_visitor, entry_visitor, usage_visitor};
use super::update::{PutIfChanged, Transaction};
use super::{Change, Damage, Error, Node, PairState, Step, Usage};
use crate::asynch::{AsyncDisk, AsyncDriver, AsyncPort, OnDrop};
use crate::link::Link;
use crate::{Board, Clock, Kit};

/// Maximum number of concurrent calls per controller. Further calls fail with [`Error::Busy`].
pub const WAITING_CALLS_MAX: usize = 16;

/// State shared by the runner and the handles. Only `engine` is borrowed during application callbacks, so
/// a callback may drop a call or a watch.
pub(super) struct SharedEngine {
    engine: RefCell<&'static mut Engine>,
    /// Tickets of the pending calls, in arrival order. The first one owns lane `CALL`.
    calls: RefCell<heapless::Vec<(u32, Waker), WAITING_CALLS_MAX>>,
    next_ticket: Cell<u32>,
    /// The tasks that wait for the results of each lane.
    readers: [Cell<Option<Waker>>; LANES],
    /// Lanes whose call or watch was dropped. The next `with` frees them.
    abandoned: [Cell<bool>; LANES],
    runner: Cell<Option<Waker>>,
    is_turn_due: Cell<bool>,
}

fn wake(waker: &Cell<Option<Waker>>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if core::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A call can fail without ever awaiting. Yield, so that a tight retry loop cannot starve the runner.
async fn yield_on_error<T>(result: Result<T, Error>) -> Result<T, Error> {
    if result.is_err() {
        yield_now().await;
    }
    result
}

impl SharedEngine {
    /// Borrows the engine, after freeing the abandoned lanes.
    fn with<R>(&self, work: impl FnOnce(&mut Engine) -> R) -> R {
        let mut engine = self.engine.borrow_mut();
        for lane in (0..LANES).filter(|&lane| self.abandoned[lane].take()) {
            engine.free(lane);
        }
        work(&mut engine)
    }

    /// Like `with`, and also wakes the runner for a turn.
    fn with_and_wake<R>(&self, work: impl FnOnce(&mut Engine) -> R) -> R {
        self.wake_runner();
        self.with(work)
    }

    fn is_catching_up(&self) -> bool {
        self.engine.borrow().is_catching_up()
    }

    fn wake_runner(&self) {
        self.is_turn_due.set(true);
        wake(&self.runner);
    }

    fn abandon(&self, lane: usize) {
        self.abandoned[lane].set(true);
        self.wake_runner();
    }

    fn wake_readers(&self) {
        let is_ready = |&lane: &usize| self.with(|engine| engine.has_progress(lane));
        for lane in (0..LANES).filter(is_ready) {
            wake(&self.readers[lane]);
        }
    }

    async fn until_progress(&self, lane: usize) {
        poll_fn(|context| {
            if self.with(|engine| engine.has_progress(lane)) {
                return Poll::Ready(());
            }
            self.readers[lane].set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Ready once `ticket` is at the head of the queue.
    fn poll_ticket(&self, ticket: u32, context: &Context<'_>) -> Poll<()> {
        let mut calls = self.calls.borrow_mut();
        // The search skips the head of the queue, so a ticket that is not found is the head.
        let Some((_, waker)) = calls.iter_mut().skip(1).find(|call| call.0 == ticket) else {
            return Poll::Ready(());
        };
        waker.clone_from(context.waker());
        Poll::Pending
    }

    /// Removes a finished or dropped call from the queue. If it owned the lane, wakes the next call.
    fn return_ticket(&self, ticket: u32) {
        let mut calls = self.calls.borrow_mut();
        let had_lane = calls.first().is_some_and(|call| call.0 == ticket);
        calls.retain(|call| call.0 != ticket);
        if had_lane {
            self.abandon(CALL);
            if let Some((_, waker)) = calls.first() {
                waker.wake_by_ref();
            }
        }
    }

    async fn call(&self, call: Call<'_>, visit: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Error> {
        yield_on_error(self.queue_and_run(call, visit).await).await
    }

    async fn queue_and_run(
        &self,
        call: Call<'_>,
        visit: &mut dyn FnMut(Progress<'_>),
    ) -> Result<bool, Error> {
        self.with(|engine| engine.check(&call))?;

        let ticket = self.next_ticket.replace(self.next_ticket.get().wrapping_add(1));
        self.calls
            .borrow_mut()
            // `poll_ticket` replaces this placeholder waker if the call has to wait.
            .push((ticket, Waker::noop().clone()))
            .map_err(|_| Error::Busy)?;
        let _return = OnDrop(|| self.return_ticket(ticket));
        poll_fn(|context| self.poll_ticket(ticket, context)).await;

        self.with_and_wake(|engine| engine.begin(&call))?;
        loop {
            self.until_progress(CALL).await;
            if let Some(result) = self.with_and_wake(|engine| engine.collect(visit)) {
                return result;
            }
        }
    }

    /// Like `call`, for a call that returns no entries.
    async fn write(&self, call: Call<'_>) -> Result<bool, Error> {
        self.call(call, &mut |_| ()).await
    }
}

/// The store for async tasks. Copy it to any task on the executor of the [`Runner`].
///
/// The methods match those of [`Node`]. Calls run one at a time in arrival order, and time spent queued
/// does not count towards the timeout. A write whose future is dropped may still be applied.
#[derive(Clone, Copy)]
pub struct Handle(&'static SharedEngine);

impl Handle {
    /// See [`Node::get`].
    pub async fn get<'a>(self, key: &[u8], buffer: &'a mut [u8]) -> Result<Option<&'a [u8]>, Error> {
        let mut found = ValueBuffer::new(buffer);
        self.0
            .call(Call::Get(key), &mut entry_visitor(|_, value| found.set(value)))
            .await?;
        found.finish()
    }

    /// See [`Node::put`].
    pub async fn put(self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.0.write(Call::Put(key, value)).await.map(drop)
    }

    /// See [`Node::put_if_changed`].
    pub async fn put_if_changed(self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        self.0.write(Call::Update(&PutIfChanged(key, value))).await
    }

    /// See [`Node::transaction`].
    pub async fn transaction(self, steps: &[Step<'_>]) -> Result<bool, Error> {
        self.0
            .write(Call::Update(&Transaction(steps.iter().copied())))
            .await
    }

    /// See [`Node::delete`].
    pub async fn delete(self, key: &[u8]) -> Result<bool, Error> {
        self.0.write(Call::Delete(key)).await
    }

    /// See [`Node::delete_prefix`].
    pub async fn delete_prefix(self, prefix: &[u8]) -> Result<(), Error> {
        self.0.write(Call::DeletePrefix(prefix)).await.map(drop)
    }

    /// See [`Node::compare_and_swap`].
    pub async fn compare_and_swap(
        self,
        key: &[u8],
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<bool, Error> {
        self.0.write(Call::CompareAndSwap(key, old, new)).await
    }

    /// See [`Node::list`].
    pub async fn list(self, prefix: &[u8], visit: impl FnMut(&[u8], &[u8])) -> Result<(), Error> {
        self.0
            .call(Call::List(prefix), &mut entry_visitor(visit))
            .await
            .map(drop)
    }

    /// See [`Node::list_from`].
    pub async fn list_from(
        self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        self.0
            .call(Call::ListFrom(prefix, from, limit), &mut entry_visitor(visit))
            .await
            .map(drop)
    }

    /// See [`Node::usage`].
    pub async fn usage(self) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        self.0.call(Call::Usage, &mut usage_visitor(&mut usage)).await?;
        Ok(usage)
    }

    /// See [`Node::watch`]. The watch ends when it is dropped.
    pub async fn watch(self, prefix: &[u8]) -> Result<AsyncWatch, Error> {
        let lane = yield_on_error(self.0.with_and_wake(|engine| engine.watch(prefix))).await?;
        Ok(AsyncWatch { shared: self.0, lane })
    }

    /// See [`Node::verify`].
    pub async fn verify(self, report: impl FnMut(Damage<'_>)) -> Result<bool, Error> {
        self.0
            .call(Call::Maintain(Maintenance::Verify), &mut damage_visitor(report))
            .await
    }

    /// See [`Node::repair`].
    pub async fn repair(self, report: impl FnMut(Damage<'_>)) -> Result<(), Error> {
        self.0
            .call(Call::Maintain(Maintenance::Repair), &mut damage_visitor(report))
            .await
            .map(drop)
    }

    /// See [`Node::factory_reset`].
    pub async fn factory_reset(self) -> Result<(), Error> {
        self.0
            .write(Call::Maintain(Maintenance::FactoryReset))
            .await
            .map(drop)
    }

    /// See [`Node::reformat`]. Dropping the future does not stop an erasure that has begun.
    pub async fn reformat(self, peer: FenceParam) -> Result<(), Error> {
        self.0.write(Call::Reformat(&peer)).await.map(drop)
    }

    /// See [`Node::pair_state`]. This yields once, so that a loop that waits for a state lets the node run.
    pub async fn pair_state(self) -> PairState {
        yield_now().await;
        self.0.with(Engine::pair_state)
    }

    /// See [`Node::switch_over`]. Dropping the future does not stop a handover that has begun.
    pub async fn switch_over(self) -> Result<(), Error> {
        self.0
            .write(Call::Service(Procedure::SWITCH_OVER))
            .await
            .map(drop)
    }

    /// See [`Node::leave_for_update`]. [`Runner::run`] returns at the same time, so its task must not reset the
    /// board before this caller has acted. Dropping the future does not stop an unmount that has begun.
    pub async fn leave_for_update(self) -> Result<(), Error> {
        self.0
            .write(Call::Service(Procedure::LEAVE_FOR_UPDATE))
            .await
            .map(drop)
    }

    /// See [`Node::convert_volume`].
    pub async fn convert_volume(self) {
        self.0.with_and_wake(Engine::convert_volume);
    }

    /// See [`Node::resign`].
    pub async fn resign(self) {
        self.0.with_and_wake(Engine::resign);
    }

    /// Starts a clean shutdown. [`Runner::run`] returns when it completes.
    pub async fn unmount(self) {
        self.0.with_and_wake(Engine::unmount);
    }
}

/// A watch created by [`Handle::watch`].
pub struct AsyncWatch {
    shared: &'static SharedEngine,
    lane: usize,
}

impl AsyncWatch {
    /// Waits for the next change, and copies its key and value into `buffer`. Cancel-safe: dropping the
    /// future loses no change.
    ///
    /// # Errors
    /// [`Error::BufferTooSmall`] consumes the change that did not fit. [`Error::Kit`] and
    /// [`Error::Stopped`] are permanent. After any other error, the watch restarts with
    /// [`Change::Reset`].
    pub async fn next<'a>(&mut self, buffer: &'a mut [u8]) -> Result<Change<'a>, Error> {
        // Yield, so that a loop that only logs a persistent error cannot starve the runner.
        yield_now().await;
        self.shared.until_progress(self.lane).await;
        self.shared.with_and_wake(|engine| {
            copy_change(engine.progress(self.lane)?, buffer)?.ok_or(Error::Interrupted)
        })
    }
}

impl Drop for AsyncWatch {
    fn drop(&mut self) {
        self.shared.abandon(self.lane);
    }
}

/// Runs a node for its [`Handle`]s. If it is dropped, their calls fail with [`Error::Stopped`].
#[must_use]
pub struct Runner<C, D, B, N> {
    shared: &'static SharedEngine,
    kit: Kit<C, D, B, N>,
    busy_polls: bool,
}

impl<C, D, B, N> Runner<C, D, B, N> {
    /// Lets a late runner busy-poll its disk driver while it catches up, instead of yielding for each
    /// request. Use this if other tasks compute for long, unless the driver or the clock depends on them.
    /// In that case, move the long computations to an executor of lower priority instead.
    pub const fn with_busy_polling(mut self) -> Self {
        self.busy_polls = true;
        self
    }
}

impl<C, D, B, N> Node<C, D, B, N> {
    /// Splits a node with async drivers into a handle for the application, and the runner. This abandons
    /// a call of [`begin`](Self::begin).
    pub fn split(self) -> (Handle, Runner<C, D, B, N>) {
        self.engine.free(CALL);
        let shared = self.shared.write(SharedEngine {
            engine: RefCell::new(self.engine),
            calls: RefCell::default(),
            next_ticket: Cell::new(0),
            readers: Default::default(),
            abandoned: Default::default(),
            runner: Cell::new(None),
            is_turn_due: Cell::new(false),
        });
        (
            Handle(shared),
            Runner {
                shared,
                kit: self.kit,
                busy_polls: false,
            },
        )
    }
}

impl<C: Clock, D: AsyncDriver, B: Board, R: Read, W: Write>
    Runner<C, AsyncDisk<'_, D>, B, Link<'_, AsyncPort<R, W>>>
{
    /// Runs the node until it has shut down. `sleep` and cancellation work as in
    /// [`Kit::run_elector_async`].
    ///
    /// If other tasks delay the runner, it catches up like [`Node::wait`], but yields whenever the disk
    /// driver has to wait. See [`with_busy_polling`](Self::with_busy_polling).
    ///
    /// # Errors
    /// If the disk or the clock has failed. Reset the machine.
    pub async fn run(mut self, mut sleep: impl AsyncFnMut(Duration)) -> Result<Unmounted, Error> {
        let shared = self.shared;
        let busy_polls = self.busy_polls;
        let has_turned = Cell::new(false);

        let sleep_until_call = async |time: Duration| {
            let mut sleep = pin!(sleep(time));
            poll_fn(|context| {
                shared.runner.set(Some(context.waker().clone()));
                if shared.is_turn_due.take()
                    || (shared.is_catching_up() && (busy_polls || time == Duration::ZERO))
                {
                    Poll::Ready(())
                } else {
                    sleep.as_mut().poll(context)
                }
            })
            .await;
        };

        let run = self.kit.run_with_link(sleep_until_call, |kit| {
            has_turned.set(true);
            let polled = shared.with(|engine| engine.poll(kit));
            shared.wake_readers();
            polled
        });

        let mut run: Pin<&mut _> = pin!(run);
        poll_fn(|context| {
            loop {
                match run.as_mut().poll(context) {
                    // While the node catches up, poll again without yielding. Each repetition needs a new
                    // turn, and the pacer limits those even if the clock stalls, so this loop ends.
                    Poll::Pending if has_turned.take() && shared.is_catching_up() => {}
                    polled => return polled.map_err(Error::Kit),
                }
            }
        })
        .await
    }
}

impl<C, D, B, N> Drop for Runner<C, D, B, N> {
    fn drop(&mut self) {
        self.shared.with(|engine| engine.end(Ok(Unmounted::Forced)));
        self.shared.wake_readers();
    }
}
