//! Turns the election's result into `Lead` and `StepDown` commands for an elector's platform, and handles
//! resignation and shutdown. The election may record a clean stop, which saves this host from being
//! fenced, only after the platform has stepped down (R9).

use super::{Elector, Lifecycle};
use crate::bounds::{DEPOSED_TIME, STEP_DOWN_LATE_MAX};
use crate::election::Election;
use crate::format::ids::Ballot;
use crate::platform::event::{Event, Unmounted};
use crate::platform::leadership::{AfterStepDown, Leadership, PlatformRole, Remains};
use crate::platform::time::{Instant, earliest};
use crate::safety::{self, Rule};

/// A ballot of this elector, from its claim until the platform has stepped down.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderState {
    ballot: Ballot,
    role: PlatformRole,
    /// The election has ended this leadership.
    ends: bool,
}

/// True only after an outage, in a test that has disabled the rule that a working board keeps its ballot.
fn works_without_ballot(election: &Election, now: Instant) -> bool {
    !safety::keeps_ballot() && election.is_medium_in_doubt(now)
}

impl Elector {
    /// Says what this host has to do as leader at this moment. Each turn passes it to
    /// [`ElectorPlatform::follow`](crate::ElectorPlatform::follow).
    pub fn leadership(&self, now: Instant) -> Leadership {
        if self.has_ended() {
            return Leadership::None;
        }
        let Some(LeaderState {
            ballot,
            role: platform_role,
            ..
        }) = self.leading
        else {
            return Leadership::None;
        };
        let election = &self.election;
        let is_replaced = election.is_replaced(ballot) && !works_without_ballot(election, now);
        platform_role.leadership(now, ballot, election.right_until(), is_replaced)
    }

    /// The ballot under which this host may write, and the end of that right. A watchdog must reset
    /// a host that hangs beyond this time.
    pub fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        if self.has_ended() {
            return None;
        }
        self.election.writes_until(now)
    }

    /// For the simulator: the ballot of `writes_until`, but only between claim and clean stop.
    #[doc(hidden)]
    pub fn acting_ballot(&self, now: Instant) -> Option<Ballot> {
        if self.has_ended() {
            return None;
        }
        self.election.right(now)
    }

    /// Stops leading cleanly, and leaves the next election to others for a while. Does nothing if
    /// this elector does not lead.
    pub fn resign(&mut self, now: Instant) {
        let Some(leading) = self.leading.as_mut().filter(|state| !state.ends) else {
            return;
        };
        match leading.role {
            PlatformRole::Idle => self.resign_and_hold_off(now),
            PlatformRole::Leading => leading
                .role
                .request_step_down(now + self.step_down_time, AfterStepDown::Resign),
            PlatformRole::SteppingDown { .. } => {}
        }
    }

    /// Converts a volume of format version 1 to [short blocks](crate::format::VolumeFormat::Short), which spare an SD
    /// card most of its writes. **Release 0.10.0 cannot open it afterwards,** so update all nodes first.
    ///
    /// A leader converts the volume with a clean stop, as after [`resign`](Self::resign). Any other voter does so
    /// when it next becomes leader. A power failure at any point is safe. On shared memory, or a converted volume, the call does nothing.
    pub fn convert_volume(&mut self, now: Instant) {
        if self.election.request_conversion(&self.supers) {
            self.resign(now);
        }
    }

    /// Leaves cleanly, as [`Unmounted::Farewell`]. A leader steps down first. A standby tells a live leader
    /// first, which takes up to six heartbeats.
    #[doc(alias("shutdown", "leave"))]
    pub fn unmount(&mut self, now: Instant) {
        if self.lifecycle != Lifecycle::Running {
            return;
        }

        self.election.emit(Event::Unmounting);
        self.heartbeat.begin_farewell();
        let mut begins = now;
        if let Some(state) = self.leading.as_mut().filter(|office| office.role.is_active()) {
            begins += self.step_down_time;
            state.role.request_step_down(begins, AfterStepDown::Unmount);
        }

        // A leader that has just fenced another one must wait for W before it can stop cleanly.
        let wait = self.election.config().write_time_max;
        let until = self.unmount_time_max.map(|time| begins + time + wait);
        self.lifecycle = Lifecycle::Leaving { until };
    }

    /// Leaves at once. The platform drops the outstanding requests. A leading ballot stays live, so
    /// the next leader fences it.
    pub fn force(&mut self) {
        self.end(Unmounted::Forced);
    }

    /// Takes the platform's answer to [`Leadership::StepDown`].
    pub(super) fn stepped_down(&mut self, now: Instant, remains: Remains) {
        if remains == Remains::Something {
            return self.end(Unmounted::NotSteppedDown);
        }

        let then = self.leading.as_mut().and_then(|state| state.role.end());
        self.has_input |= then.is_some();
        if then == Some(AfterStepDown::Resign) {
            self.resign_and_hold_off(now);
        }
    }

    fn resign_and_hold_off(&mut self, now: Instant) {
        self.election.resign(now);
        self.election.leave_to_others(now);
    }

    /// The ballot under which the platform acts as leader.
    pub(super) fn acts_under(&self) -> Option<Ballot> {
        self.leading
            .filter(|state| state.role.is_active())
            .map(|state| state.ballot)
    }

    /// Whether this elector is unmounting, and its platform no longer acts as leader.
    pub(super) fn is_leaving(&self) -> bool {
        self.lifecycle != Lifecycle::Running && self.acts_under().is_none()
    }

    /// Starts or ends the platform's leadership to match the election.
    pub(super) fn update_leadership(&mut self, now: Instant) {
        if self.is_leaving() {
            self.election.leave(now);
        }

        let election = &mut self.election;
        if let (None, Some(ballot)) = (self.leading, election.elected()) {
            election.set_server_off(now, false);
            let role = PlatformRole::Idle;
            self.leading = Some(LeaderState {
                ballot,
                role,
                ends: false,
            });
        }

        let Some(leading) = &mut self.leading else { return };
        if election.elected() == Some(leading.ballot) {
            // The last write of a fenced predecessor must not land over the platform's data.
            if leading.role == PlatformRole::Idle
                && now >= election.settles_at()
                && election.right(now).is_some()
            {
                leading.role = PlatformRole::Leading;
            }
        } else if works_without_ballot(election, now) {
            election.set_server_off(now, true);
        // The election no longer has this ballot as leader. Ask the platform to step down, but only once.
        } else if !core::mem::replace(&mut leading.ends, true) {
            let by = now + DEPOSED_TIME + election.config().write_time_max;
            leading.role.request_step_down(by, AfterStepDown::Stop);
        }

        // The election writes the clean stop once the server is off, so that must wait for the platform
        // (R9).
        if leading.ends && (!leading.role.is_active() || safety::left_out(Rule::StopAfterPlatform)) {
            self.leading = None;
            election.set_server_off(now, true);
        }
    }

    /// The deadline for the platform to confirm that it has stepped down.
    fn step_down_deadline(&self) -> Option<Instant> {
        Some(self.leading?.role.steps_down_by()? + STEP_DOWN_LATE_MAX)
    }

    /// When a leaving elector stops waiting for its device.
    fn gives_up_at(&self) -> Option<Instant> {
        match self.lifecycle {
            Lifecycle::Leaving { until } if self.is_leaving() => until,
            _ => None,
        }
    }

    pub(super) fn leadership_deadline(&self) -> Option<Instant> {
        let settles_at = self.leading.map(|_| self.election.settles_at());
        // A time that has passed was handled by the last poll, and would make the event loop spin.
        let settles_at = settles_at.filter(|&at| at > self.polled_at);
        earliest(&[settles_at, self.step_down_deadline(), self.gives_up_at()])
    }

    pub(super) fn end_if_due(&mut self, now: Instant) {
        let is_over = |time: Option<Instant>| time.is_some_and(|time| now >= time);
        let uses_doorbell = self.heartbeat.is_writing() || self.heartbeat.is_saying_farewell();
        let is_off = self.election.is_off() && self.leading.is_none() && !uses_doorbell;

        if is_over(self.step_down_deadline()) {
            self.end(Unmounted::NotSteppedDown);
        } else if self.is_leaving() && (is_off || is_over(self.gives_up_at())) {
            // If this elector still has a live ballot, it neither stopped cleanly nor voided it. The
            // ballot then stays on the disk, and the next leader fences this host.
            let left = self.election.own().map(|_| Unmounted::LeftRecord);
            self.end(left.unwrap_or(Unmounted::Farewell));
        } else if is_off && self.election.is_abandoned() {
            self.end(Unmounted::Superseded);
        }
    }

    pub(super) fn end(&mut self, how: Unmounted) {
        if !self.has_ended() {
            self.lifecycle = Lifecycle::Ended(how);
            self.election.emit(Event::Unmounted(how));
        }
    }
}
