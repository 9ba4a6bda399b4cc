//! Runs the blocking calls of RTOS tasks one at a time, for Rust's `Client` and for C.
//!
//! An RTOS gives a mutex to the task of highest priority, and the call mutex alone could starve the others. So a
//! caller that gets it out of turn releases it and sleeps for a tick. A semaphore
//! cannot replace that sleep, because its signals also go to the highest priority.

use super::Error;
use super::engine::Engine;
use super::job::Progress;
use super::jobs::Call;

/// After this many sleeps a caller overtakes the earlier ones, which may be suspended or get no CPU time.
const SLEEPS_MAX: u8 = 100;

/// Numbers the calls by arrival, and wraps around.
type Ticket = u32;

/// The callers that wait to begin have the tickets `first..end`, unless they were overtaken.
#[derive(Default)]
pub(super) struct CallerQueue {
    first: Ticket,
    end: Ticket,
}

impl CallerQueue {
    const fn join(&mut self) -> Ticket {
        let ticket = self.end;
        self.end = ticket.wrapping_add(1);
        ticket
    }

    /// Returns whether the caller may begin, and then removes it. One that was overtaken always may.
    const fn admit(&mut self, ticket: Ticket, may_overtake: bool) -> bool {
        let callers_ahead = ticket.wrapping_sub(self.first).cast_signed();
        let is_admitted = callers_ahead <= 0 || may_overtake;
        if is_admitted && callers_ahead >= 0 {
            self.first = ticket.wrapping_add(1);
        }
        is_admitted
    }
}

/// A calling task's access to a shared node. The methods correspond to those of [`Rtos`](super::Rtos).
#[allow(missing_docs)]
pub trait CallerHooks {
    type Error: From<Error>;

    /// Locks the node for `work`, and then wakes it.
    fn with_engine<T>(&self, work: impl FnOnce(&mut Engine) -> T) -> Result<T, Self::Error>;
    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T;
    fn wait_for_result(&self);
}

/// Blocks until the node's task has run `call`.
pub fn call_in_order<H: CallerHooks>(
    hooks: &H,
    sleep_one_tick: impl Fn(),
    call: &Call<'_>,
    visit: &mut dyn FnMut(Progress<'_>),
) -> Result<bool, H::Error> {
    // Refuse bad arguments at once, and not after the queue.
    let ticket = hooks.with_engine(|engine| engine.check(call).map(|()| engine.callers.join()))??;

    let mut sleeps: u8 = 0;
    loop {
        let may_overtake = sleeps == SLEEPS_MAX;
        if let Some(succeeded) = hooks.lock_call(|| try_call(hooks, ticket, may_overtake, call, visit))? {
            return Ok(succeeded);
        }
        sleep_one_tick();
        sleeps += 1;
    }
}

/// Runs under the call mutex. `None` means that it is an earlier caller's turn.
fn try_call<H: CallerHooks>(
    hooks: &H,
    ticket: Ticket,
    may_overtake: bool,
    call: &Call<'_>,
    visit: &mut dyn FnMut(Progress<'_>),
) -> Result<Option<bool>, H::Error> {
    if !hooks.with_engine(|engine| begin_in_turn(engine, ticket, may_overtake, call))?? {
        return Ok(None);
    }

    loop {
        hooks.wait_for_result();
        if let Some(result) = hooks.with_engine(|engine| engine.finish(visit))? {
            return Ok(Some(result?));
        }
    }
}

/// Begins `call` unless it is an earlier caller's turn, and returns whether it has.
fn begin_in_turn(
    engine: &mut Engine,
    ticket: Ticket,
    may_overtake: bool,
    call: &Call<'_>,
) -> Result<bool, Error> {
    if !engine.callers.admit(ticket, may_overtake) {
        return Ok(false);
    }
    engine.begin(call).map(|()| true)
}
