//! An elector's `switch_over` and `leave_for_update`. Core decides them, before each turn of the call.

use core::fmt;
use core::ops::ControlFlow;

use ostrakon_core::elector::servicing::{Goal, Verdict};
use ostrakon_core::{Duration, Elector, Unmounted};

use crate::{Board, Clock, Disk, Error, Kit};

/// Why an elector's [`switch_over`](Kit::switch_over) or [`leave_for_update`](Kit::leave_for_update) has failed.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HandoverError {
    /// The disk or the clock has failed. Reset the machine.
    Kit(Error),
    /// The elector has ended for another reason than the call.
    Stopped(Unmounted),
    /// The other controller is absent, not ready or leaving, or did not start to work after a handover for an
    /// update. Or a disk request of the leader has failed in the last 10 s. The elector runs on.
    PeerNotReady,
    /// Only the active controller can switch over. Nothing has changed.
    NotActive,
    /// This controller has stopped its work, but the standby did not start to work. The elector runs on.
    SwitchoverFailed,
}

impl From<Error> for HandoverError {
    fn from(error: Error) -> Self {
        Self::Kit(error)
    }
}

impl fmt::Display for HandoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kit(error) => return error.fmt(f),
            Self::Stopped(_) => "the elector has ended: start another, and ask again",
            Self::PeerNotReady => "the other controller is absent, not ready or leaving: try again later",
            Self::NotActive => "this controller is not active: switch over on the active one",
            Self::SwitchoverFailed => "the standby did not take over: check the standby",
        })
    }
}

impl core::error::Error for HandoverError {}

/// A call's result, or the maximum time until its next turn.
pub(crate) type CallPoll = ControlFlow<Result<(), HandoverError>, Duration>;

impl<C: Clock, D: Disk, B: Board> Kit<C, D, B> {
    /// Hands the work to the standby, and runs the elector until that controller has worked for a second. This
    /// one stays as its standby.
    ///
    /// The work first continues until the standby's next report on the disk, usually for up to 3 s. If the standby
    /// has just failed, the call is refused after up to 20 s.
    ///
    /// # Errors
    /// [`HandoverError::NotActive`] and [`HandoverError::PeerNotReady`] change nothing, so the work has not
    /// stopped. After [`HandoverError::SwitchoverFailed`], this controller leads again, or has seen no leader work
    /// for a minute.
    #[doc(alias("switchover", "handover"))]
    pub fn switch_over(&mut self, elector: &mut Elector) -> Result<(), HandoverError> {
        self.run_call(elector, Goal::SwitchOver)
    }

    /// Ends the elector cleanly, but only while the other controller works. A leader first hands over, as in
    /// [`switch_over`](Self::switch_over). If both ask at once, at most one leaves. After `Ok`, the board may be
    /// updated or removed.
    ///
    /// A standby must have seen its leader work for `write_time_max` and a second. It waits for that for up to a
    /// minute. After a failed handover, the next one waits for a minute, and that delay doubles up to 64 minutes.
    ///
    /// # Errors
    /// After [`HandoverError::PeerNotReady`], the elector runs on: ask again. After any other error, restart
    /// without the update.
    #[doc(alias("drain", "upgrade"))]
    pub fn leave_for_update(&mut self, elector: &mut Elector) -> Result<(), HandoverError> {
        self.run_call(elector, Goal::LeaveForUpdate)
    }

    /// One event loop iteration of [`switch_over`](Self::switch_over). Call it instead of
    /// [`poll_elector`](Self::poll_elector), until it returns the result in `Break`. An ordinary iteration
    /// abandons the call.
    pub fn poll_switch_over(
        &mut self,
        elector: &mut Elector,
    ) -> ControlFlow<Result<(), HandoverError>, Duration> {
        self.poll_call(elector, Goal::SwitchOver)
    }

    /// One event loop iteration of [`leave_for_update`](Self::leave_for_update). Call it instead of
    /// [`poll_elector`](Self::poll_elector), until it returns the result in `Break`.
    pub fn poll_leave_for_update(
        &mut self,
        elector: &mut Elector,
    ) -> ControlFlow<Result<(), HandoverError>, Duration> {
        self.poll_call(elector, Goal::LeaveForUpdate)
    }

    fn run_call(&mut self, elector: &mut Elector, goal: Goal) -> Result<(), HandoverError> {
        loop {
            match self.poll_call(elector, goal) {
                ControlFlow::Continue(time) => self.board.sleep(time),
                ControlFlow::Break(result) => return result,
            }
        }
    }

    /// A refusal runs a turn too, so that a caller that only retries keeps the elector alive.
    fn poll_call(&mut self, elector: &mut Elector, goal: Goal) -> CallPoll {
        let verdict = self.advance_call(elector, goal);
        let turned = self.poll_elector(elector);
        conclude_turn(elector, verdict, turned)
    }

    pub(crate) fn advance_call(&mut self, elector: &mut Elector, goal: Goal) -> Option<Verdict> {
        elector.advance_call(self.clock.now(), goal, &mut self.handover_backoff)
    }
}

/// Combines the verdict of [`Kit::advance_call`] with the result of the turn that has followed it.
pub(crate) fn conclude_turn(
    elector: &Elector,
    verdict: Option<Verdict>,
    turned: ControlFlow<Result<Unmounted, Error>, Duration>,
) -> CallPoll {
    match (turned, verdict) {
        (ControlFlow::Break(outcome), _) => ControlFlow::Break(result_of_end(elector, outcome)),
        (_, Some(verdict)) => ControlFlow::Break(result_of_verdict(verdict)),
        (ControlFlow::Continue(time), None) => ControlFlow::Continue(time),
    }
}

/// The result of a call during which the elector has ended.
pub(crate) fn result_of_end(
    elector: &Elector,
    outcome: Result<Unmounted, Error>,
) -> Result<(), HandoverError> {
    match outcome? {
        Unmounted::Farewell if elector.is_leaving_for_update() => Ok(()),
        how => Err(HandoverError::Stopped(how)),
    }
}

pub(crate) const fn result_of_verdict(verdict: Verdict) -> Result<(), HandoverError> {
    match verdict {
        Verdict::SwitchedOver => Ok(()),
        Verdict::PeerNotReady => Err(HandoverError::PeerNotReady),
        Verdict::NotActive => Err(HandoverError::NotActive),
        Verdict::SwitchoverFailed => Err(HandoverError::SwitchoverFailed),
    }
}
