//! The commands that start and stop a leader's service, and the platform's confirmation.

use crate::format::ids::Ballot;
use crate::platform::event::{Fault, Unmounted};
use crate::platform::time::Instant;

/// What this host must do as leader. This is a state, not an event: read it after each poll.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// This host does not lead, and has nothing to stop.
    None,
    /// Act as leader under this ballot. Terms only grow, so the term serves as a fencing token.
    Lead {
        /// The ballot.
        ballot: Ballot,
        /// When the lease expires, unless it is renewed. Everything that runs because this host leads
        /// must stop by itself at that time. [`Instant::NEVER`] without a lease.
        until: Instant,
    },
    /// Stop everything that runs because this host leads, then say what [`Remains`].
    StepDown {
        /// The ballot.
        ballot: Ballot,
        /// The deadline for the confirmation. It may move earlier if a successor appears.
        by: Instant,
        /// When the lease expires, as for `Lead`. A leader that resigns or unmounts still renews it.
        until: Instant,
    },
}

/// The result of stepping down: what is left running on this host.
#[doc(alias = "leftovers")]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remains {
    /// No process, no mounted filesystem, no address, and no write that is still to reach the
    /// device.
    Nothing,
    /// Something that cannot be stopped.
    Something,
}

/// The platform's clock went backwards, its rid is not unique, or it cannot enforce its lease. Safety depends
/// on each, so the node ends at once. It records no clean stop, so the next leader fences it or waits out its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ContractBreach {
    Clock,
    Rid,
    Watchdog,
}

impl ContractBreach {
    pub(crate) fn find(
        now: Instant,
        polled_at: Instant,
        is_rid_in_use: bool,
        lacks_watchdog: bool,
    ) -> Option<Self> {
        if now < polled_at {
            Some(Self::Clock)
        } else if is_rid_in_use {
            Some(Self::Rid)
        } else if lacks_watchdog {
            Some(Self::Watchdog)
        } else {
            None
        }
    }

    pub(crate) const fn fault(self) -> Fault {
        match self {
            Self::Clock => Fault::ClockWentBack,
            Self::Rid => Fault::RidInUse,
            Self::Watchdog => Fault::LeaseWithoutWatchdog,
        }
    }

    /// Gives a leading platform a single chance to step down. Returns how the node ends.
    pub(crate) fn step_down(
        now: Instant,
        acts_under: Option<Ballot>,
        follow: impl FnOnce(Leadership) -> Option<Remains>,
    ) -> Unmounted {
        let by = now;
        let until = now;
        // The outer `None` means that the platform did not lead. The inner one means that it is still
        // stopping, and this node cannot wait for it.
        match acts_under.map(|ballot| follow(Leadership::StepDown { ballot, by, until })) {
            None | Some(Some(Remains::Nothing)) => Unmounted::Superseded,
            Some(None | Some(Remains::Something)) => Unmounted::NotSteppedDown,
        }
    }
}

/// The last command that the platform got under one ballot. Shared by `Mount` and `Elector`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PlatformRole {
    /// The platform does not lead yet, or has stepped down.
    Idle,
    /// The platform may have read that it leads.
    Leading,
    /// The platform must answer by this time.
    SteppingDown { by: Instant, then: AfterStepDown },
}

/// The next step when the platform has stepped down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterStepDown {
    /// The election has already ended the leadership.
    Stop,
    /// The next election is left to others.
    Resign,
    /// The node leaves.
    Unmount,
}

impl PlatformRole {
    /// Whether something of the leadership may run on this host.
    pub(crate) const fn is_active(self) -> bool {
        matches!(self, Self::Leading | Self::SteppingDown { .. })
    }

    /// When the platform's answer is due, if it was asked to step down.
    pub(crate) const fn steps_down_by(self) -> Option<Instant> {
        match self {
            Self::SteppingDown { by, .. } => Some(by),
            Self::Idle | Self::Leading => None,
        }
    }

    /// Tells a leading platform to step down. An earlier deadline stays in force.
    pub(crate) fn request_step_down(&mut self, by: Instant, then: AfterStepDown) {
        let (by, then) = match *self {
            Self::Idle => return,
            Self::Leading => (by, then),
            Self::SteppingDown {
                by: before,
                then: kept,
            } => (
                by.min(before),
                // `Stop` asks for no further step, so it must not cancel a resignation or an unmount.
                if then == AfterStepDown::Stop { kept } else { then },
            ),
        };
        *self = Self::SteppingDown { by, then };
    }

    /// Records that the platform has stepped down. `None` if the lease had merely expired.
    pub(crate) const fn end(&mut self) -> Option<AfterStepDown> {
        match core::mem::replace(self, Self::Idle) {
            Self::SteppingDown { then, .. } => Some(then),
            Self::Idle | Self::Leading => None,
        }
    }

    /// The current command, given a lease that expires at `until`. Once a successor has `replaced` the
    /// ballot, the platform must stop writing at once.
    pub(crate) fn leadership(
        self,
        now: Instant,
        ballot: Ballot,
        until: Instant,
        replaced: bool,
    ) -> Leadership {
        let until = if replaced { now } else { until };
        let by = match self {
            Self::Idle => return Leadership::None,
            Self::Leading if now < until => return Leadership::Lead { ballot, until },
            // The lease has expired. If it is renewed later, the platform leads again.
            Self::Leading => until,
            Self::SteppingDown { by, .. } if replaced => by.min(now),
            Self::SteppingDown { by, .. } => by,
        };
        Leadership::StepDown { ballot, by, until }
    }
}
