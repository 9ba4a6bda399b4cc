//! An elector's `switch_over` and `leave_for_update` for an async task, and the run that can pause for them.

use core::future::pending;
use core::ops::ControlFlow;

use ostrakon_core::elector::servicing::Goal;
use ostrakon_core::{Duration, Elector, Unmounted};

use super::{AsyncDisk, AsyncDriver, RunState};
use crate::servicing::{result_of_end, result_of_verdict};
use crate::{Board, Clock, Error, HandoverError, Kit};

impl<C: Clock, D: AsyncDriver, B: Board> Kit<C, AsyncDisk<'_, D>, B> {
    /// Like [`run_elector_async`](Self::run_elector_async), but returns `None` once `is_due`, which it asks before
    /// each event loop iteration. The elector then keeps its role, so await its next call or run at once.
    ///
    /// # Errors
    /// As for `run_elector_async`.
    pub async fn run_elector_until_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
        mut is_due: impl FnMut() -> bool,
    ) -> Result<Option<Unmounted>, Error> {
        let check = |_: &mut Self, _: &mut Elector| is_due().then_some(());
        Ok(self.run_until(elector, sleep, check).await?.break_value())
    }

    /// [`switch_over`](Self::switch_over) for an async task. `sleep` and cancellation work as in
    /// [`run_elector_async`](Self::run_elector_async).
    ///
    /// # Errors
    /// As for `switch_over`.
    pub async fn switch_over_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<(), HandoverError> {
        self.run_call_async(elector, sleep, Goal::SwitchOver).await
    }

    /// [`leave_for_update`](Self::leave_for_update) for an async task. `sleep` and cancellation work as in
    /// [`run_elector_async`](Self::run_elector_async).
    ///
    /// # Errors
    /// As for `leave_for_update`.
    pub async fn leave_for_update_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<(), HandoverError> {
        self.run_call_async(elector, sleep, Goal::LeaveForUpdate).await
    }

    async fn run_call_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
        goal: Goal,
    ) -> Result<(), HandoverError> {
        let advance = |kit: &mut Self, elector: &mut Elector| kit.advance_call(elector, goal);

        match self.run_until(elector, sleep, advance).await? {
            ControlFlow::Continue(verdict) => result_of_verdict(verdict),
            ControlFlow::Break(how) => result_of_end(elector, Ok(how)),
        }
    }

    /// Runs the elector until it ends (`Break`), or until `before_turn` has a result (`Continue`).
    async fn run_until<T>(
        &mut self,
        elector: &mut Elector,
        mut sleep: impl AsyncFnMut(Duration),
        mut before_turn: impl FnMut(&mut Self, &mut Elector) -> Option<T>,
    ) -> Result<ControlFlow<Unmounted, T>, Error> {
        let shared = RunState::new(self);

        let turns = async {
            let mut result = None;
            let how = loop {
                result = result.or_else(|| shared.with(|kit| before_turn(kit, elector)));
                // Even an immediate result waits once, or a caller's retries would starve the disk and other tasks.
                match shared.with(|kit| kit.poll_elector(elector)) {
                    ControlFlow::Continue(time) => shared.wait_for_input(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome?,
                }

                // Returning during a driver call would cancel it.
                if let Some(result) = result.take_if(|_| !shared.with(|kit| kit.disk.is_busy())) {
                    shared.is_paused.set(true);
                    return Ok(ControlFlow::Continue(result));
                }
            };
            shared.drain_io(&mut sleep, |(), _| None).await?;
            Ok(ControlFlow::Break(how))
        };

        shared.drive(turns, pending()).await
    }
}
