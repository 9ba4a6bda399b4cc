//! Turns the election's result into `Lead` and `StepDown` commands for an elector's platform, and handles
//! resignation and shutdown. The election may record a clean stop, which saves this host from being
//! fenced, only after the platform has stepped down (R9).

use super::{Elector, Life};
use crate::bounds::{DEPOSED_TIME, STEP_DOWN_LATE_MAX};
use crate::format::ids::Ballot;
use crate::platform::event::{Event, Unmounted};
use crate::platform::leadership::{Duty, Leadership, Remains, Then};
use crate::platform::time::{Instant, earliest};
use crate::safety::{self, Rule};

/// A ballot of this elector, from its claim until the platform has stepped down.
#[derive(Clone, Copy, Debug)]
pub(super) struct Office {
    ballot: Ballot,
    duty: Duty,
    /// The election has ended this leadership.
    ends: bool,
}

impl Elector {
    /// Says what this host has to do as leader at this moment. Each turn passes it to
    /// [`ElectorPlatform::follow`](super::ElectorPlatform::follow).
    pub fn leadership(&self, now: Instant) -> Leadership {
        let Some(Office { ballot, duty, .. }) = self.office.filter(|_| !self.has_ended()) else {
            return Leadership::None;
        };
        let election = &self.election;
        duty.leadership(now, ballot, election.right_until(), election.is_replaced(ballot))
    }

    /// The ballot under which this host may write, and the end of that right. A watchdog must reset
    /// a host that hangs beyond this time.
    pub fn writes_until(&self, now: Instant) -> Option<(Ballot, Instant)> {
        self.election.writes_until(now).filter(|_| !self.has_ended())
    }

    /// For the simulator: the ballot of `writes_until`, but only between claim and clean stop.
    #[doc(hidden)]
    pub fn acting_ballot(&self, now: Instant) -> Option<Ballot> {
        self.election.right(now).filter(|_| !self.has_ended())
    }

    /// Stops leading cleanly, and leaves the next election to others for a while. Does nothing if
    /// this elector does not lead.
    pub fn resign(&mut self, now: Instant) {
        let Some(office) = self.office.as_mut().filter(|office| !office.ends) else {
            return;
        };
        match office.duty {
            Duty::Waits => self.give_up_election(now),
            Duty::Leads => office.duty.ask(now + self.step_down_time, Then::Resign),
            Duty::StepsDown { .. } => {}
        }
    }

    /// Leaves cleanly, as [`Unmounted::Farewell`]. A leader steps down first. An elector needs no
    /// other host to leave.
    pub fn unmount(&mut self, now: Instant) {
        if self.life != Life::Stays {
            return;
        }
        self.election.tell(Event::Unmounting);
        let mut begins = now;
        if let Some(office) = self.office.as_mut().filter(|office| office.duty.acts()) {
            begins += self.step_down_time;
            office.duty.ask(begins, Then::Unmount);
        }
        // A leader that has just fenced another one must wait for W before it can stop cleanly.
        let wait = self.election.config().write_time_max;
        let until = self.unmount_time_max.map(|time| begins + time + wait);
        self.life = Life::Leaves { until };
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
        let then = self.office.as_mut().and_then(|office| office.duty.end());
        self.has_input |= then.is_some();
        if then == Some(Then::Resign) {
            self.give_up_election(now);
        }
    }

    fn give_up_election(&mut self, now: Instant) {
        self.election.resign(now);
        self.election.leave_to_others(now);
    }

    /// The ballot under which the platform acts as leader.
    pub(super) fn acts_under(&self) -> Option<Ballot> {
        self.office
            .filter(|office| office.duty.acts())
            .map(|office| office.ballot)
    }

    /// Whether this elector is unmounting, and its platform no longer acts as leader.
    pub(super) fn is_leaving(&self) -> bool {
        self.life != Life::Stays && self.acts_under().is_none()
    }

    /// Starts or ends the platform's leadership to match the election.
    pub(super) fn keep_office(&mut self, now: Instant) {
        if self.is_leaving() {
            self.election.leave(now);
        }
        let election = &mut self.election;
        if let (None, Some(ballot)) = (self.office, election.elected()) {
            election.set_server_off(now, false);
            let (duty, ends) = (Duty::Waits, false);
            self.office = Some(Office { ballot, duty, ends });
        }
        let Some(office) = &mut self.office else { return };
        if election.elected() == Some(office.ballot) {
            // The last write of a fenced predecessor must not land over the platform's data.
            if office.duty == Duty::Waits && now >= election.settles_at() && election.right(now).is_some() {
                office.duty = Duty::Leads;
            }
        } else if !core::mem::replace(&mut office.ends, true) {
            let by = now + DEPOSED_TIME + election.config().write_time_max;
            office.duty.ask(by, Then::Stop);
        }
        if office.ends && (!office.duty.acts() || safety::left_out(Rule::StopAfterPlatform)) {
            self.office = None;
            election.set_server_off(now, true);
        }
    }

    /// The deadline for the platform to confirm that it has stepped down.
    fn late_at(&self) -> Option<Instant> {
        Some(self.office?.duty.steps_down_by()? + STEP_DOWN_LATE_MAX)
    }

    /// When a leaving elector stops waiting for its device.
    fn gives_up_at(&self) -> Option<Instant> {
        match self.life {
            Life::Leaves { until } if self.is_leaving() => until,
            _ => None,
        }
    }

    pub(super) fn office_deadline(&self) -> Option<Instant> {
        let settles_at = self.office.map(|_| self.election.settles_at());
        let settles_at = settles_at.filter(|&at| at > self.polled_at);
        earliest(&[settles_at, self.late_at(), self.gives_up_at()])
    }

    pub(super) fn end_if_due(&mut self, now: Instant) {
        let is_over = |time: Option<Instant>| time.is_some_and(|time| now >= time);
        let is_off = self.election.is_off() && self.office.is_none() && !self.heartbeat.is_writing();
        if is_over(self.late_at()) {
            self.end(Unmounted::NotSteppedDown);
        } else if self.is_leaving() && (is_off || is_over(self.gives_up_at())) {
            let left = self.election.own().map(|_| Unmounted::LeftRecord);
            self.end(left.unwrap_or(Unmounted::Farewell));
        } else if is_off && self.election.is_abandoned() {
            self.end(Unmounted::Superseded);
        }
    }

    pub(super) fn end(&mut self, how: Unmounted) {
        if !self.has_ended() {
            self.life = Life::Ended(how);
            self.election.tell(Event::Unmounted(how));
        }
    }
}
