//! Building blocks for executors in virtual time.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Waits until the condition holds. It registers no waker, so the executor must keep polling.
pub async fn until(mut holds: impl FnMut() -> bool) {
    poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Lets the executor run other tasks once.
pub async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Polls the future, and ignores its wakeups.
pub fn poll_once<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Records whether a task was woken.
pub struct WakeFlag {
    flag: Arc<Flag>,
    waker: Waker,
}

impl WakeFlag {
    /// A flag with this initial state.
    pub fn new(is_set: bool) -> Self {
        let flag = Arc::new(Flag(is_set.into()));
        Self {
            waker: flag.clone().into(),
            flag,
        }
    }

    /// Whether a wakeup is pending.
    pub fn is_set(&self) -> bool {
        self.flag.0.load(Ordering::Relaxed)
    }

    /// Sets the state, and returns the previous one.
    pub fn replace(&self, is_set: bool) -> bool {
        self.flag.0.swap(is_set, Ordering::Relaxed)
    }

    /// Polls the future with a waker that sets this flag.
    pub fn poll<F: Future + ?Sized>(&self, future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(&self.waker))
    }
}
