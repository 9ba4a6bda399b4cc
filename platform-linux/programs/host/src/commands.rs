//! Commands (*orders*) from other threads, such as the signal handler, to a node's event loop: unmount,
//! or forward a signal. They stay in effect when the node remounts after an eviction.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

/// A command to the event loop, in order of increasing urgency.
#[doc(alias = "command")]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Order {
    /// Stay mounted.
    Stay = 0,
    /// Leave cleanly.
    Unmount = 1,
    /// Leave at once.
    Force = 2,
}

type Wake = Arc<dyn Fn() + Send + Sync>;

/// A handle through which other threads command the event loop. The command can only escalate.
#[doc(alias = "commands")]
#[derive(Clone, Default)]
pub struct Orders {
    current: Arc<AtomicU8>,
    /// The node has begun to leave by itself.
    is_unrequested: Arc<AtomicBool>,
    signals: Arc<Mutex<Vec<i32>>>,
    wake: Arc<Mutex<Option<Wake>>>,
}

impl Orders {
    /// Escalates to this command, and wakes the loop.
    pub fn give(&self, order: Order) {
        self.current.fetch_max(order as u8, Ordering::SeqCst);
        self.wake_up();
    }

    /// Unmounts although nobody has asked for it, as after the program's failure.
    pub(super) fn leave_unrequested(&self) {
        self.is_unrequested
            .fetch_or(self.standing() == Order::Stay, Ordering::SeqCst);
        self.give(Order::Unmount);
    }

    /// Whether a signal or the embedding program has begun the stop.
    #[doc(hidden)]
    pub fn is_stop_requested(&self) -> bool {
        self.standing() != Order::Stay && !self.is_unrequested.load(Ordering::SeqCst)
    }

    /// The command in effect.
    #[doc(alias = "current")]
    pub fn standing(&self) -> Order {
        match self.current.load(Ordering::SeqCst) {
            0 => Order::Stay,
            1 => Order::Unmount,
            _ => Order::Force,
        }
    }

    /// Forwards a signal to the program that runs while this node leads.
    pub fn pass_on(&self, signal: i32) {
        let mut signals = locked(&self.signals);
        // A signal that is waiting already is not added again.
        if !signals.contains(&signal) {
            signals.push(signal);
        }
        drop(signals);
        self.wake_up();
    }

    pub(super) fn take_signals(&self) -> Vec<i32> {
        std::mem::take(&mut *locked(&self.signals))
    }

    #[doc(hidden)]
    pub fn set_wake(&self, wake: Wake) {
        *self.slot() = Some(wake);
    }

    /// Wakes the event loop.
    #[doc(hidden)]
    pub fn wake_up(&self) {
        if let Some(wake) = self.slot().as_ref() {
            wake();
        }
    }

    fn slot(&self) -> std::sync::MutexGuard<'_, Option<Wake>> {
        locked(&self.wake)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl std::fmt::Debug for Orders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Orders({:?})", self.standing())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_signals_are_deduplicated_and_drained() {
        let orders = Orders::default();
        for signal in [1, 10, 1] {
            orders.clone().pass_on(signal);
        }
        assert_eq!(orders.take_signals(), [1, 10]);
        assert!(orders.take_signals().is_empty());
    }

    #[test]
    fn only_the_first_cause_of_a_stop_counts() {
        let [failed, signalled] = [(); 2].map(|()| Orders::default());
        signalled.give(Order::Unmount);
        for orders in [&failed, &signalled] {
            orders.leave_unrequested();
            orders.give(Order::Unmount);
        }
        assert!(!failed.is_stop_requested() && signalled.is_stop_requested());
    }

    #[test]
    fn shutdown_commands_only_escalate() {
        let orders = Orders::default();
        assert_eq!(orders.standing(), Order::Stay);
        orders.give(Order::Unmount);
        assert_eq!(orders.standing(), Order::Unmount);
        orders.clone().give(Order::Force);
        orders.give(Order::Unmount);
        assert_eq!(orders.standing(), Order::Force);
    }
}
