//! Runs one boot of a firmware as a coroutine, so that a blocking call can wait in virtual time.
//!
//! Devices hold no state. Like real peripherals, they belong to the board whose code is running, which a
//! thread-local variable names.

#![allow(unsafe_code)]

mod executor;
mod ram;

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant, Trace};

use crate::world::{Power, World};
pub(crate) use executor::{block_on, wait_until_async, wakeups};
use ram::Ram;

/// An unoptimized build copies large values, such as a store's memory, through the stack. Unused pages cost nothing.
const STACK_BYTES: usize = 32 << 20;

/// After this many polls without a wait, the firmware counts as busy-polling, and its polls take time.
const FREE_POLLS: u32 = 2_000;
/// From then on, every this many polls advance the virtual time by `POLLING_STEP`.
const POLLS_PER_STEP: u32 = 16;
const POLLING_STEP: Duration = Duration::from_millis(1);

struct Context {
    world: RefCell<Rc<RefCell<World>>>,
    slot: Slot,
    /// Set while the coroutine's function runs.
    yielder: Cell<Option<NonNull<Yielder<(), ()>>>>,
    ram: RefCell<Vec<Ram>>,
}

thread_local! {
    /// Set only while `Boot` has switched to that context's coroutine.
    static RUNNING: RefCell<Option<Rc<Context>>> = const { RefCell::new(None) };
}

/// Restores the previous value of `RUNNING` when dropped, also after a panic of the firmware.
struct Entered(Option<Rc<Context>>);

impl Entered {
    fn new(context: &Rc<Context>) -> Self {
        Self(RUNNING.replace(Some(context.clone())))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        RUNNING.set(self.0.take());
    }
}

/// One run of a firmware function. Dropping it unwinds that function, and then frees any `Ram`.
pub(crate) struct Boot {
    coroutine: Coroutine<(), (), String>,
    context: Rc<Context>,
}

impl Boot {
    /// The firmware starts at the first `resume`.
    pub(crate) fn new(
        world: &Rc<RefCell<World>>,
        slot: Slot,
        firmware: impl FnOnce() -> String + 'static,
    ) -> Self {
        Trace::observe(record_trace);
        let context = Rc::new(Context {
            world: RefCell::new(world.clone()),
            slot,
            yielder: Cell::new(None),
            ram: RefCell::default(),
        });

        let stack = DefaultStack::new(STACK_BYTES).expect("cannot allocate the stack of a simulated board");
        let coroutine = Coroutine::with_stack(stack, |yielder: &Yielder<(), ()>, ()| {
            running().yielder.set(Some(NonNull::from(yielder)));
            firmware()
        });
        Self { coroutine, context }
    }

    /// Runs the firmware until it waits. Returns its result if it has ended, and passes its panic on.
    pub(crate) fn resume(&mut self) -> Option<String> {
        let _entered = Entered::new(&self.context);
        match self.coroutine.resume(()) {
            CoroutineResult::Yield(()) => None,
            CoroutineResult::Return(result) => Some(result),
        }
    }
}

impl Drop for Boot {
    fn drop(&mut self) {
        // A real board runs no destructors when it loses its power, so these must not reach the hardware.
        let detached = self.context.world.borrow().borrow().detached();
        self.context.world.replace(Rc::new(RefCell::new(detached)));

        let _entered = Entered::new(&self.context);
        self.coroutine.force_unwind();
    }
}

fn running() -> Rc<Context> {
    RUNNING.with_borrow(Clone::clone).expect(
        "a simulated device was used outside the firmware function. Only the firmware may use its `Hardware`, \
         and only on the test's thread",
    )
}

/// Gives access to the hardware, and names the running board.
pub(crate) fn with_world<T>(access: impl FnOnce(&mut World, Slot) -> T) -> T {
    let context = running();
    let world = context.world.borrow();
    access(&mut world.borrow_mut(), context.slot)
}

/// Another test in this process may run a kit outside any simulated board.
fn record_trace(trace: Trace<'_>) {
    if RUNNING.with_borrow(Option::is_some) {
        with_world(|world, slot| world.trace(slot, trace));
    }
}

/// Moves `value` into memory that replaces a `static`.
pub(crate) fn allocate<T>(value: T) -> &'static mut T {
    if !with_world(|world, _| world.frees_memory) {
        return Box::leak(Box::new(value));
    }

    // SAFETY: the `Ram` lasts until this boot has unwound. The caller of `Pair::free_memory_after_each_boot` has
    // promised that the reference does not last longer.
    let (ram, place) = unsafe { Ram::with_value(value) };
    running().ram.borrow_mut().push(ram);
    place
}

/// Blocks the running board until `time`. If it `is_sleeping`, serial input or an interrupt also ends the wait.
fn suspend(time: Instant, is_sleeping: bool) {
    // Destructors must run to their end: no other code may run on this thread in the middle of a panic.
    if std::thread::panicking() {
        return with_world(|world, _| world.advance_to(time.min(world.now + Duration::from_secs(1))));
    }

    with_world(|world, slot| {
        let session = &mut world.board(slot).session;
        session.wakes_at = time;
        session.is_sleeping = is_sleeping;
    });

    let yielder = running().yielder.get().expect("set when the coroutine starts");
    // SAFETY: `RUNNING` names a context only while its coroutine runs, and a coroutine reaches this line only from
    // within its function. The yielder is that function's argument, so it is alive, and belongs to this stack.
    unsafe { yielder.as_ref() }.suspend(());
}

/// Blocks the running board until `time`.
pub(crate) fn wait_until(time: Instant) {
    with_world(|world, slot| world.board(slot).session.polls = 0);
    suspend(time, false);
}

/// Blocks the running board for `time_max`, or until serial input or an interrupt.
pub(crate) fn sleep(time_max: Duration) {
    if time_max == Duration::ZERO {
        count_poll();
    }

    // Even the shortest sleep takes time, so that a loop around it reaches its deadline.
    let end = with_world(|world, _| world.now + time_max + Duration(1));
    suspend(end, true);

    with_world(|world, slot| {
        let now = world.now;
        let session = &mut world.board(slot).session;
        session.has_interrupt = false;
        session.input_noticed_at = now;
        if time_max > Duration::ZERO {
            session.polls = 0;
        }
    });
}

/// Computing takes no time, so a firmware that never sleeps would stop the clock. This lets time pass for it.
pub(crate) fn count_poll() {
    let (polls, now) = with_world(|world, slot| {
        let polls = &mut world.board(slot).session.polls;
        // On overflow, restart at the threshold, so that the firmware still counts as busy-polling.
        *polls = polls.checked_add(1).unwrap_or(FREE_POLLS);
        (*polls, world.now)
    });

    if polls > FREE_POLLS && polls.is_multiple_of(POLLS_PER_STEP) {
        suspend(now + POLLING_STEP, false);
    }
}

/// Does not return if the running board's own action has stopped it.
pub(crate) fn halt_if_stopped() {
    if with_world(|world, slot| world.board(slot).power != Power::Running) {
        suspend(Instant::NEVER, false);
    }
}
