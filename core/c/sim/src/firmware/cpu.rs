//! Runs the firmware on a stack of its own.
//!
//! The test kit ends a boot by unwinding it, which C frames do not allow. So the firmware leaves its stack for each
//! use of a device, and a reset simply abandons that stack.

use std::cell::Cell;
use std::ptr::NonNull;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use ostrakon_kit::Clock;

use super::Board;
use super::image::Loaded;
use super::traps::{self, Trap};

/// As much as a main thread has. Unused pages cost nothing.
const STACK_BYTES: usize = 8 << 20;

/// Why the firmware runs no further.
pub(crate) enum End {
    Returned(i32),
    Restarted,
    Failed(String),
    Trapped(Trap),
}

/// Why the firmware leaves its stack.
enum Exit {
    /// The closure is on that stack, and valid until the firmware resumes.
    Call(NonNull<dyn FnMut(&mut Board)>),
    End(End),
}

thread_local! {
    /// Set only while this thread is on a firmware's stack.
    static RUNNING: Cell<Option<NonNull<Yielder<(), Exit>>>> = const { Cell::new(None) };
}

struct Cpu(Coroutine<(), Exit, i32>);

impl Drop for Cpu {
    fn drop(&mut self) {
        // SAFETY: the stack holds only C frames, and Rust frames that own nothing: the C API never allocates.
        unsafe { self.0.force_reset() };
    }
}

pub(super) fn run(firmware: &Loaded, board: &mut Board) -> End {
    traps::arm();
    let entry = firmware.entry;
    let stack = DefaultStack::new(STACK_BYTES).expect("cannot allocate the stack of a simulated board");
    let mut cpu = Cpu(Coroutine::with_stack(stack, move |yielder, ()| {
        RUNNING.set(Some(NonNull::from(yielder)));
        // SAFETY: the firmware stays loaded for longer than this coroutine exists.
        let code = unsafe { entry() };
        RUNNING.set(None);
        code
    }));

    loop {
        traps::feed_watchdog();
        match cpu.0.resume(()) {
            // SAFETY: see `Exit::Call`.
            CoroutineResult::Yield(Exit::Call(mut call)) => unsafe { call.as_mut()(board) },
            CoroutineResult::Yield(Exit::End(end)) => return end,
            CoroutineResult::Return(code) => return End::Returned(code),
        }

        // This counts as a poll, so that time passes even in a loop that only logs or sets a pin.
        board.hw.clock.now();
    }
}

pub(super) fn is_in_firmware() -> bool {
    RUNNING.get().is_some()
}

fn leave_stack(exit: Exit) {
    let Some(yielder) = RUNNING.take() else {
        traps::exit_with(
            "the firmware uses a simulated device outside ostrakon_sim_main. Do not call one from another thread, \
             or from the constructor or destructor of a static",
        );
    };

    // SAFETY: `RUNNING` names the yielder of the stack that this code is on.
    unsafe { yielder.as_ref() }.suspend(exit);
    RUNNING.set(Some(yielder));
}

/// Runs `access` for the calling firmware. This never returns if the board is reset meanwhile, so neither the
/// caller nor the closure may own memory.
pub(crate) fn on_board<T>(mut access: impl FnMut(&mut Board) -> T) -> T {
    let mut result = None;
    let call: &mut dyn FnMut(&mut Board) = &mut |board| result = Some(access(board));

    // SAFETY: this only erases the lifetime. `run` uses the closure before this function continues.
    let call =
        unsafe { std::mem::transmute::<&mut dyn FnMut(&mut Board), NonNull<dyn FnMut(&mut Board)>>(call) };
    leave_stack(Exit::Call(call));
    result.expect("the firmware resumes only after the call")
}

/// Ends the calling firmware's boot.
pub(crate) fn end_boot(end: End) -> ! {
    leave_stack(Exit::End(end));
    unreachable!("a boot that has ended is not resumed")
}
