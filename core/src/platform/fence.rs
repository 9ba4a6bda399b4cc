//! Fence requests of core, and their outcomes from the platform.
//!
//! [`FenceOutcome::Done`] guarantees that the victim's process issues no write any more (assumption
//! A4). No later candidate fences this victim again. Core may repeat a request. Answer every
//! request: with [`FenceOutcome::Failed`] if the fence takes too long.

use crate::format::LogEntry;

/// Ask the platform to fence a mount.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceRequest {
    /// The victim's log entry: ballot, host, boot, address, fencing parameter.
    pub victim: LogEntry,
    /// 1 for the first try.
    pub attempt: u32,
}

/// The outcome of a fence request.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FenceOutcome {
    /// The victim is silent for good. The storage may still carry out its last write, within W. So
    /// the platform is not told to lead before that time, and there is no clean stop.
    Done,
    /// Like `Done`, and no write of the victim is under way any more. The same must hold for the
    /// leaders that the victim had fenced.
    Drained,
    /// The fence was refused or not confirmed, so the victim may still write.
    Failed,
}
