//! Runs a board's future inside its coroutine, and sleeps whenever that future is pending.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};

use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant};

use super::{sleep, with_world};
use crate::world::{SLOTS, index};

thread_local! {
    /// Counters, unlike flags, can be shared by all pairs on a thread: another pair only causes a spurious poll.
    static WAKEUPS: [Cell<u64>; 2] = const { [Cell::new(0), Cell::new(0)] };
}

/// A node leaves wakers in its memory, which is never dropped. One waker per boot would therefore leak.
static WAKERS: LazyLock<[Waker; 2]> = LazyLock::new(|| SLOTS.map(|slot| Arc::new(SlotWaker(slot)).into()));

struct SlotWaker(Slot);

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        WAKEUPS.with(|counts| counts[index(self.0)].update(|count| count + 1));
    }
}

/// How often the executor in this slot was woken.
pub(crate) fn wakeups(slot: Slot) -> u64 {
    WAKEUPS.with(|counts| counts[index(slot)].get())
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let slot = with_world(|_, slot| slot);
    let mut context = Context::from_waker(&WAKERS[index(slot)]);
    let mut future = pin!(future);

    loop {
        let seen = wakeups(slot);
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }

        if wakeups(slot) == seen {
            sleep_until_event(seen);
        } else {
            sleep(Duration::ZERO);
        }
        wake_due_tasks();
    }
}

fn sleep_until_event(wakeups_seen: u64) {
    let time_max = with_world(|world, slot| {
        let now = world.now;
        let session = &mut world.board(slot).session;
        session.wakeups_seen = Some(wakeups_seen);

        let deadline = session.timers.iter().map(|(deadline, _)| *deadline).min();
        deadline.unwrap_or(Instant::NEVER).since(now)
    });

    sleep(time_max);
    with_world(|world, slot| world.board(slot).session.wakeups_seen = None);
}

fn wake_due_tasks() {
    // A waker is the firmware's code, so it must not run while the world is borrowed.
    let due = with_world(|world, slot| {
        let now = world.now;
        let session = &mut world.board(slot).session;
        let timers = session.timers.extract_if(.., |(deadline, _)| *deadline <= now);
        let mut due: Vec<_> = timers.map(|(_, waker)| waker).collect();

        if session.incoming.next_arrival() <= now {
            due.extend(session.reader.take());
        }
        due
    });

    for waker in due {
        waker.wake();
    }
}

pub(crate) async fn wait_until_async(time: Instant) {
    poll_fn(|context| {
        with_world(|world, slot| {
            if world.now >= time {
                return Poll::Ready(());
            }

            // A task registers its later deadlines again when it is polled for the earliest one.
            let timers = &mut world.board(slot).session.timers;
            match timers
                .iter_mut()
                .find(|(_, waker)| waker.will_wake(context.waker()))
            {
                Some((deadline, _)) => *deadline = time.min(*deadline),
                None => timers.push((time, context.waker().clone())),
            }
            Poll::Pending
        })
    })
    .await;
}
