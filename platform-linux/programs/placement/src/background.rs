//! Runs blocking jobs, such as file writes and self-checks, outside the event loop, which must never
//! block. The loop is woken when a job finishes, and polls for its result.

use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, TryRecvError};

use ostrakon_host::Orders;

/// Runs one job at a time, in a thread.
#[derive(Debug)]
pub(super) struct Background<T> {
    orders: Orders,
    /// The mutex keeps the public `Member` `Sync`.
    result: Option<Mutex<Receiver<T>>>,
}

impl<T: Send + 'static> Background<T> {
    /// `orders` wakes the loop when a job has ended.
    pub(super) const fn new(orders: Orders) -> Self {
        Self { orders, result: None }
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.result.is_some()
    }

    /// Starts a job. Does nothing while another one is pending, or if no thread can be spawned.
    pub(super) fn begin(&mut self, job: impl FnOnce() -> T + Send + 'static) {
        if self.is_busy() {
            return;
        }

        let (send, result) = mpsc::channel();
        let orders = self.orders.clone();
        let thread = std::thread::Builder::new().name("ostrakon-chore".to_owned());
        let spawned = thread.spawn(move || {
            if send.send(job()).is_ok() {
                orders.wake_up();
            }
        });
        self.result = spawned.ok().map(|_| Mutex::new(result));
    }

    /// The result of a job that has ended.
    pub(super) fn take(&mut self) -> Option<T> {
        let result = self.result.as_mut()?.get_mut().ok()?.try_recv();
        if !matches!(result, Err(TryRecvError::Empty)) {
            self.result = None;
        }
        result.ok()
    }
}
