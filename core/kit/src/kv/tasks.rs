//! Blocking calls from any task of an RTOS. One task runs the node. A caller only copies its request into
//! the engine and its result out, as a superloop does, so it needs little stack.

use core::ops::ControlFlow;

use ostrakon_core::store::Maintenance;
use ostrakon_core::{FenceParam, Unmounted};

use super::callers::{CallerHooks, call_in_order};
use super::engine::Engine;
use super::engine::servicing::Procedure;
use super::job::Progress;
use super::jobs::{CALL, Call};
use super::results::{ValueBuffer, copy_change, damage_visitor, entry_visitor, usage_visitor};
use super::update::{PutIfChanged, Transaction};
use super::{Change, Damage, Error, Node, PairState, Step, Usage, Watch};
use crate::{Board, Clock, Disk, Kit, Network};

/// Two mutexes and two binary semaphores of your RTOS, for one node.
///
/// The mutexes need not be recursive. Do not use a [`Client`] in a callback or in your `Board`, where it would
/// deadlock. This example uses the threads of `std`:
///
/// ```
/// use std::sync::{Condvar, Mutex};
/// use std::{thread, time::Duration};
///
/// use ostrakon_kit::kv::{Error, Node, Rtos, SharedNode, Step};
/// use ostrakon_kit::{Board, Clock, Disk, Network};
///
/// struct Semaphore(Mutex<bool>, Condvar);
///
/// impl Semaphore {
///     fn give(&self) {
///         *self.0.lock().unwrap() = true;
///         self.1.notify_one();
///     }
///     fn take(&self, limit: Duration) {
///         *self.1.wait_timeout_while(self.0.lock().unwrap(), limit, |given| !*given).unwrap().0 = false;
///     }
/// }
///
/// static NODE: Mutex<SharedNode> = Mutex::new(SharedNode::EMPTY);
/// static CALL: Mutex<()> = Mutex::new(());
/// static RESULT: Semaphore = Semaphore(Mutex::new(false), Condvar::new());
/// /// Your `Board::sleep` calls `WAKE.take(Duration::from_micros(time_max.0))`.
/// static WAKE: Semaphore = Semaphore(Mutex::new(false), Condvar::new());
///
/// struct Threads;
///
/// impl Rtos for Threads {
///     const SLEEP_ONE_TICK: Option<fn(&Self)> = Some(|_| thread::sleep(Duration::from_millis(1)));
///
///     fn lock_node<T>(&self, work: impl FnOnce(&mut SharedNode) -> T) -> T { work(&mut NODE.lock().unwrap()) }
///     fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T {
///         let _guard = CALL.lock().unwrap();
///         work()
///     }
///     fn wait_for_result(&self) { RESULT.take(Duration::from_secs(60)) }
///     fn signal_result(&self) { RESULT.give() }
///     fn wake_node(&self) { WAKE.give() }
/// }
///
/// /// Reset the machine when this returns.
/// fn run(node: Node<impl Clock, impl Disk, impl Board, impl Network>) -> Result<(), Error> {
///     let (store, node_task) = node.share(&Threads)?;
///     thread::spawn(move || {
///         let steps = [Step::Put(b"net/address", &[10, 0, 0, 7]), Step::Put(b"net/gateway", &[10, 0, 0, 1])];
///         if let Err(error) = store.transaction(&steps) {
///             eprintln!("{error}");
///         }
///     });
///     thread::spawn(move || loop {
///         thread::sleep(Duration::from_secs(30));
///         if !store.pair_state().is_standby_ready {
///             eprintln!("no standby");
///         }
///     });
///     node_task.run().map(drop)
/// }
/// ```
pub trait Rtos {
    /// Blocks the calling task briefly, so that lower priorities run. With it, callers are served in order of
    /// arrival, whatever their priority. A caller that has slept 100 times overtakes the others.
    ///
    /// It must be `Some`. With `None` a caller could starve, so the calls of a [`Client`] do not build:
    ///
    /// ```compile_fail,E0080
    /// # use ostrakon_kit::kv::{Client, Rtos, SharedNode};
    /// struct Unordered;
    ///
    /// impl Rtos for Unordered {
    ///     const SLEEP_ONE_TICK: Option<fn(&Self)> = None;
    /// #   fn lock_node<T>(&self, _: impl FnOnce(&mut SharedNode) -> T) -> T { loop {} }
    /// #   fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T { work() }
    /// #   fn wait_for_result(&self) {}
    /// #   fn signal_result(&self) {}
    /// #   fn wake_node(&self) {}
    /// }
    ///
    /// let put: fn(Client<'_, Unordered>) = |store| drop(store.put(b"cfg/fan", b"70"));
    /// # std::hint::black_box(put);
    /// ```
    const SLEEP_ONE_TICK: Option<fn(&Self)>;

    /// Runs `work` under the mutex that holds the [`SharedNode`]. It is held during disk requests, so it
    /// must not mask interrupts. It should have priority inheritance.
    fn lock_node<T>(&self, work: impl FnOnce(&mut SharedNode) -> T) -> T;

    /// Runs `work` under a second mutex, which is held for a whole call.
    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T;

    /// Takes the result semaphore. It may return early.
    fn wait_for_result(&self);

    /// Gives the result semaphore.
    fn signal_result(&self);

    /// Gives the semaphore on which [`Board::sleep`] waits, to end the current or the next sleep.
    fn wake_node(&self);
}

/// The contents of the mutex of [`Rtos::lock_node`].
pub struct SharedNode(Option<&'static mut Engine>);

impl SharedNode {
    /// The initial value.
    pub const EMPTY: Self = Self(None);
}

fn with_engine<T>(rtos: &impl Rtos, work: impl FnOnce(&mut Engine) -> T) -> T {
    rtos.lock_node(|node| {
        work(
            node.0
                .as_mut()
                .expect("lock_node always passes the same SharedNode"),
        )
    })
}

impl<C, D, B, N> Node<C, D, B, N> {
    /// Splits a node into a client for the application's tasks, and the task that runs it.
    ///
    /// # Errors
    /// [`Error::Busy`] if a call is in progress, or `rtos` already has a node.
    #[allow(clippy::type_complexity)]
    pub fn share<R: Rtos>(self, rtos: &R) -> Result<(Client<'_, R>, NodeTask<'_, R, C, D, B, N>), Error> {
        rtos.lock_node(|node| {
            if node.0.is_some() || self.engine.has_call() {
                return Err(Error::Busy);
            }
            node.0 = Some(self.engine);
            Ok(())
        })?;
        Ok((Client(rtos), NodeTask { rtos, kit: self.kit }))
    }
}

/// Runs a node for its [`Client`]s. If it is dropped, their calls fail with [`Error::Stopped`].
#[must_use]
pub struct NodeTask<'a, R: Rtos, C, D, B, N> {
    rtos: &'a R,
    kit: Kit<C, D, B, N>,
}

impl<R: Rtos, C: Clock, D: Disk, B: Board, N: Network> NodeTask<'_, R, C, D, B, N> {
    /// Runs the node until it has shut down.
    ///
    /// # Errors
    /// If the disk or the clock has failed. Reset the machine.
    pub fn run(mut self) -> Result<Unmounted, Error> {
        loop {
            let (polled, has_result) = with_engine(self.rtos, |engine| {
                // `announce` is true only if the call has a result for which its caller was not yet woken.
                (engine.poll(&mut self.kit), engine.announce(CALL))
            });
            if has_result {
                self.rtos.signal_result();
            }
            match polled {
                ControlFlow::Continue(time) => self.kit.board.sleep(time),
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }
}

impl<R: Rtos, C, D, B, N> Drop for NodeTask<'_, R, C, D, B, N> {
    fn drop(&mut self) {
        with_engine(self.rtos, |engine| engine.end(Ok(Unmounted::Forced)));
        self.rtos.signal_result();
    }
}

/// The store for the tasks of an RTOS. Copy it to any task except that of the [`NodeTask`].
///
/// The methods match those of [`Node`]. Calls run one at a time, and time spent queued does not count
/// towards the timeout. See [`Rtos::SLEEP_ONE_TICK`] for their order.
///
/// A callback blocks the node, so it must be short and must not use a client.
pub struct Client<'a, R>(&'a R);

impl<R> Clone for Client<'_, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Client<'_, R> {}

impl<R: Rtos> Client<'_, R> {
    /// See [`Node::get`].
    pub fn get<'a>(self, key: &[u8], buffer: &'a mut [u8]) -> Result<Option<&'a [u8]>, Error> {
        let mut found = ValueBuffer::new(buffer);
        self.call(&Call::Get(key), &mut entry_visitor(|_, value| found.set(value)))?;
        found.finish()
    }

    /// See [`Node::put`].
    pub fn put(self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.write(&Call::Put(key, value)).map(drop)
    }

    /// See [`Node::put_if_changed`].
    pub fn put_if_changed(self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        self.write(&Call::Update(&PutIfChanged(key, value)))
    }

    /// See [`Node::transaction`].
    pub fn transaction(self, steps: &[Step<'_>]) -> Result<bool, Error> {
        self.write(&Call::Update(&Transaction(steps.iter().copied())))
    }

    /// See [`Node::delete`].
    pub fn delete(self, key: &[u8]) -> Result<bool, Error> {
        self.write(&Call::Delete(key))
    }

    /// See [`Node::delete_prefix`].
    pub fn delete_prefix(self, prefix: &[u8]) -> Result<(), Error> {
        self.write(&Call::DeletePrefix(prefix)).map(drop)
    }

    /// See [`Node::compare_and_swap`].
    pub fn compare_and_swap(self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Result<bool, Error> {
        self.write(&Call::CompareAndSwap(key, old, new))
    }

    /// See [`Node::list`].
    pub fn list(self, prefix: &[u8], visit: impl FnMut(&[u8], &[u8])) -> Result<(), Error> {
        self.call(&Call::List(prefix), &mut entry_visitor(visit))
            .map(drop)
    }

    /// See [`Node::list_from`].
    pub fn list_from(
        self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        self.call(&Call::ListFrom(prefix, from, limit), &mut entry_visitor(visit))
            .map(drop)
    }

    /// See [`Node::usage`].
    pub fn usage(self) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        self.call(&Call::Usage, &mut usage_visitor(&mut usage))?;
        Ok(usage)
    }

    /// See [`Node::watch`].
    pub fn watch(self, prefix: &[u8]) -> Result<Watch, Error> {
        self.with_and_wake(|engine| engine.watch(prefix)).map(Watch)
    }

    /// Like [`Node::next_change`], but copies the key and the value into `buffer`.
    /// [`Error::BufferTooSmall`] consumes the change that did not fit.
    pub fn next_change<'a>(self, watch: &Watch, buffer: &'a mut [u8]) -> Result<Option<Change<'a>>, Error> {
        self.with_and_wake(|engine| copy_change(engine.progress(watch.0)?, buffer))
    }

    /// See [`Node::unwatch`].
    pub fn unwatch(self, watch: Watch) {
        self.with_and_wake(|engine| engine.free(watch.0));
    }

    /// See [`Node::verify`].
    pub fn verify(self, report: impl FnMut(Damage<'_>)) -> Result<bool, Error> {
        self.call(&Call::Maintain(Maintenance::Verify), &mut damage_visitor(report))
    }

    /// See [`Node::repair`].
    pub fn repair(self, report: impl FnMut(Damage<'_>)) -> Result<(), Error> {
        self.call(&Call::Maintain(Maintenance::Repair), &mut damage_visitor(report))
            .map(drop)
    }

    /// See [`Node::factory_reset`].
    pub fn factory_reset(self) -> Result<(), Error> {
        self.write(&Call::Maintain(Maintenance::FactoryReset)).map(drop)
    }

    /// See [`Node::reformat`].
    pub fn reformat(self, peer: FenceParam) -> Result<(), Error> {
        self.write(&Call::Reformat(&peer)).map(drop)
    }

    /// See [`Node::pair_state`]. This does not wait for other tasks' calls.
    pub fn pair_state(self) -> PairState {
        with_engine(self.0, Engine::pair_state)
    }

    /// See [`Node::switch_over`].
    pub fn switch_over(self) -> Result<(), Error> {
        self.write(&Call::Service(Procedure::SWITCH_OVER)).map(drop)
    }

    /// See [`Node::leave_for_update`]. [`NodeTask::run`] returns at the same time, so its task must not reset the
    /// board before this caller has acted.
    pub fn leave_for_update(self) -> Result<(), Error> {
        self.write(&Call::Service(Procedure::LEAVE_FOR_UPDATE)).map(drop)
    }

    /// See [`Node::convert_volume`].
    pub fn convert_volume(self) {
        self.with_and_wake(Engine::convert_volume);
    }

    /// See [`Node::resign`].
    pub fn resign(self) {
        self.with_and_wake(Engine::resign);
    }

    /// Starts a clean shutdown. [`NodeTask::run`] returns when it completes.
    pub fn unmount(self) {
        self.with_and_wake(Engine::unmount);
    }

    fn with_and_wake<T>(self, work: impl FnOnce(&mut Engine) -> T) -> T {
        let result = with_engine(self.0, work);
        self.0.wake_node();
        result
    }

    fn write(self, call: &Call<'_>) -> Result<bool, Error> {
        self.call(call, &mut |_| ())
    }

    fn call(self, call: &Call<'_>, visit: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Error> {
        let sleep =
            const { R::SLEEP_ONE_TICK.expect("Rtos::SLEEP_ONE_TICK must be Some, or a caller can starve") };
        call_in_order(&self, || sleep(self.0), call, visit)
    }
}

impl<R: Rtos> CallerHooks for Client<'_, R> {
    type Error = Error;

    fn with_engine<T>(&self, work: impl FnOnce(&mut Engine) -> T) -> Result<T, Error> {
        Ok(self.with_and_wake(work))
    }

    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.lock_call(work)
    }

    fn wait_for_result(&self) {
        self.0.wait_for_result();
    }
}
