//! Keeps the delivery of a large revision from starving other clients, which share the gateway's thread.

/// A task yields after about this many steps, each of which handles one event for one watch.
const STEPS_PER_TURN: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Pacer {
    steps: usize,
}

impl Pacer {
    /// Counts steps that were done, and yields to other tasks if they add up to a turn.
    pub(crate) async fn count(&mut self, steps: usize) {
        self.steps += steps;
        if self.steps >= STEPS_PER_TURN {
            self.steps = 0;
            tokio::task::yield_now().await;
        }
    }
}
