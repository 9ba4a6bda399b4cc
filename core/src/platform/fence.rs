//! Fence requests and their outcomes. [`crate::platform`] states the guarantees.

use crate::format::LogEntry;

/// A request to fence a former leader.
#[doc(alias = "STONITH")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceRequest {
    /// The victim's log entry: ballot, host, boot, address, fencing parameter.
    pub victim: LogEntry,
    /// 1 for the first attempt.
    pub attempt: u32,
}

/// The outcome of a fence request.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FenceOutcome {
    /// The victim will never issue another write. The storage may still execute its last one, so core
    /// waits for W (`Config::write_time_max`) before it lets the platform lead, or records a clean stop.
    Done,
    /// Like `Done`, and no write of the victim is in flight any more. The same must hold for the
    /// leaders that the victim had fenced.
    Drained,
    /// The fence was refused or not confirmed, so the victim may still write.
    Failed,
}

/// Whether a requested fence is still needed. See [`Mount::fence_status`](crate::Mount::fence_status).
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum FenceStatus {
    /// The attempt may start.
    Needed,
    /// This node must read the device again first. Ask again after the next turn.
    Unchecked,
    /// The victim has stopped by itself. Start nothing, and report [`FenceOutcome::Failed`]. An attempt that
    /// has started may finish.
    VictimSilent,
    /// This node gives up its ballot. Cancel the attempt, and report [`FenceOutcome::Failed`] when it cannot
    /// act any more, or at its timeout. The next leader waits for that report.
    Withdrawn,
    /// This node is leaving. Cancel the attempt, and report [`FenceOutcome::Failed`] at once.
    Leaving,
}
