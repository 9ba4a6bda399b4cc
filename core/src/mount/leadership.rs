//! Commands the platform to lead or step down, and waits for its confirmation. The *right* to act as
//! leader ends when the lease expires, if there is one.
//!
//! Several functions say whether this node leads. Each answers another question:
//!
//! | function | question |
//! |---|---|
//! | `Election::elected` | Under which ballot should the server run? |
//! | `Election::right` | Under which ballot may this node write and answer at this moment? |
//! | `Mount::may_act` | Does this right belong to the ballot of the server that runs? |
//! | [`Mount::writes_until`] | Until when does the right last? For a watchdog |
//! | `Server::state` | How far is the server: starting, serving, stopping? |
//! | [`Mount::leadership`] | What must the platform do? |

use super::{Eagerness, Lifecycle, Mount, Timer};
use crate::bounds::DEPOSED_TIME;
use crate::format::ids::Ballot;
use crate::platform::event::Unmounted;
use crate::platform::leadership::{AfterStepDown, Leadership, PlatformRole, Remains};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::server::service::Service;
use crate::server::{Memory, State};

/// A ballot of this node, from the start of its server until the server is off and the platform
/// has stepped down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ServedBallot {
    pub(super) ballot: Ballot,
    server: ServerPhase,
    platform: PlatformRole,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ServerPhase {
    /// The server does not serve yet.
    Starting,
    /// The server is serving.
    Serving,
    /// The server was asked to stop.
    Stopping,
}

impl ServedBallot {
    pub(super) const fn begin(ballot: Ballot) -> Self {
        Self {
            ballot,
            server: ServerPhase::Starting,
            platform: PlatformRole::Idle,
        }
    }

    pub(super) const fn platform_acts(&self) -> bool {
        self.platform.is_active()
    }

    /// When the platform's answer is due, if it was asked to step down.
    pub(super) const fn steps_down_by(&self) -> Option<Instant> {
        self.platform.steps_down_by()
    }

    /// Whether the server has begun to serve, and nothing has begun to end this leadership.
    pub(super) fn is_steady(&self) -> bool {
        self.server == ServerPhase::Serving && self.steps_down_by().is_none()
    }

    /// Whether the leadership ends as soon as the server is off.
    pub(super) fn is_over(&self) -> bool {
        let stepped_down = !self.platform_acts() || safety::left_out(Rule::StopAfterPlatform);
        self.server == ServerPhase::Stopping && stepped_down
    }
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// Says what this host has to do as leader at this moment. Each turn passes it to
    /// [`Platform::follow`](super::Platform::follow).
    ///
    /// After `Lead`, this host counts as leading until the platform calls
    /// [`stepped_down`](Self::stepped_down). Until then its clean stop (R9) is not written, and
    /// this node does not become a candidate, because it may have only one ballot (R3).
    pub fn leadership(&self, now: Instant) -> Leadership {
        let (Some(served), Some(election), false) = (&self.served, &self.election, self.has_ended()) else {
            return Leadership::None;
        };
        let ballot = served.ballot;
        let replaced = election.is_replaced(ballot);
        served
            .platform
            .leadership(now, ballot, election.right_until(), replaced)
    }

    /// Confirms a [`Leadership::StepDown`], and says what is still running under this ballot.
    ///
    /// The node ends as [`Unmounted::NotSteppedDown`] if the answer is [`Remains::Something`], or
    /// is [`STEP_DOWN_LATE_MAX`](crate::bounds::STEP_DOWN_LATE_MAX) late. The next leader then
    /// fences this host, or waits for the end of its lease.
    ///
    /// If the lease has merely expired, no confirmation is needed, because it may be renewed.
    pub fn stepped_down(&mut self, now: Instant, ballot: Ballot, remains: Remains) {
        let asked = self.leadership(now);
        let Some(served) = self.served.as_mut() else {
            return;
        };
        if !matches!(asked, Leadership::StepDown { ballot: asked, .. } if asked == ballot) {
            return;
        }

        if remains == Remains::Something {
            return self.end_not_stepped_down();
        }
        let Some(then) = served.platform.end() else {
            return;
        };

        self.has_input = true;
        match then {
            AfterStepDown::Stop => {}
            AfterStepDown::Resign => self.resign_and_hold_off(now),
            AfterStepDown::Unmount => self.client.unmount(now),
        }
    }

    /// Stops leading cleanly, and leaves the next election to others for a while. The node stays mounted.
    /// Does nothing if it does not lead.
    ///
    /// The platform must step down within [`step_down_time`](crate::Config::step_down_time). The
    /// server serves until the platform has answered.
    pub fn resign(&mut self, now: Instant) {
        self.resign_within(now, self.client.config().step_down_time);
    }

    /// Converts a volume of format version 1 to [short blocks](crate::format::VolumeFormat::Short), which spare an SD
    /// card most of its writes. **Release 0.10.0 cannot open it afterwards,** so update all nodes first.
    ///
    /// A leader converts the volume with a clean stop, as after [`resign`](Self::resign). Any other voter does so
    /// when it next becomes leader. A power failure at any point is safe. On a volume that has seats or is converted, the call does nothing.
    pub fn convert_volume(&mut self, now: Instant) {
        if let Some(election) = &mut self.election
            && election.request_conversion(&self.supers)
        {
            self.resign(now);
        }
    }

    /// Like [`resign`](Self::resign), but gives the platform this long to step down. A step-down that has
    /// already begun keeps its deadline.
    #[inline]
    pub fn resign_within(&mut self, now: Instant, step_down_time: Duration) {
        let Some(served) = self
            .served
            .as_mut()
            .filter(|served| served.server != ServerPhase::Stopping)
        else {
            return;
        };

        match served.platform {
            PlatformRole::Idle => self.resign_and_hold_off(now),
            PlatformRole::Leading => served
                .platform
                .request_step_down(now + step_down_time, AfterStepDown::Resign),
            PlatformRole::SteppingDown { .. } => {}
        }
    }

    /// Whether this voter leaves the election to others for now, because it has resigned or could not serve. The
    /// pause doubles with each consecutive failure, up to a minute.
    pub fn is_holding_off(&self, now: Instant) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.is_holding_off(now))
    }

    /// Sets how soon this voter becomes a candidate in later elections. Does not end a leadership
    /// or a candidacy.
    pub fn set_eagerness(&mut self, eagerness: Eagerness) {
        if let Some(election) = &mut self.election {
            election.set_eagerness(eagerness);
        }
    }

    /// For the Linux platform: ends the pause of [`is_holding_off`](Self::is_holding_off), and resets its backoff.
    #[doc(hidden)]
    pub fn end_holdoff(&mut self) {
        if let Some(election) = &mut self.election {
            election.end_holdoff();
        }
    }

    /// For the Linux platform: this voter still rings the doorbell for the leader that the superblock names, but does
    /// not challenge it before `until`.
    #[doc(hidden)]
    pub fn presume_leader_alive(&mut self, until: Instant) {
        if let Some(election) = &mut self.election {
            election.presume_leader_alive(until);
        }
    }

    /// Sets the longest [`write_time_max`](crate::Config::write_time_max) of the other voters, which
    /// the device does not show. After a later fence, this voter waits for the longer of that time
    /// and its own.
    pub fn set_others_write_time(&mut self, time: Duration) {
        if let Some(election) = &mut self.election {
            election.set_others_write_time(time);
        }
    }

    /// How much longer a write of a predecessor that this voter has fenced may land.
    pub fn settling_time(&self, now: Instant) -> Duration {
        self.election
            .as_ref()
            .map_or(Duration::ZERO, |election| election.settles_at().since(now))
    }

    /// Sets whether this leader does useful work even if no other node reaches it. It then does
    /// not yield because its `server_addr` may be wrong.
    ///
    /// By default, a leader that no node has ever reached yields. The firmware kit keeps a store node and a voter
    /// on a serial link active.
    pub const fn set_useful_alone(&mut self, useful: bool) {
        self.useful_alone = useful;
    }

    /// For the firmware kit: lets the last leader go first after a power-on, and limits the writes while
    /// a fence keeps failing.
    #[doc(hidden)]
    pub fn use_board_timing(&mut self, is_power_on: bool) {
        if let Some(election) = &mut self.election {
            election.use_board_timing(is_power_on);
        }
    }

    /// Leaves cleanly. [`Event::Unmounted`](crate::Event::Unmounted) reports the end.
    ///
    /// Call this at any time, also while the node waits for a quorum. A leader steps down first,
    /// as for [`resign`](Self::resign), and serves meanwhile.
    #[doc(alias("shutdown", "leave"))]
    pub fn unmount(&mut self, now: Instant) {
        self.unmount_within(now, self.client.config().step_down_time);
    }

    /// Like [`unmount`](Self::unmount), but gives the platform this long to step down. An earlier deadline
    /// stays in force.
    #[inline]
    pub fn unmount_within(&mut self, now: Instant, step_down_time: Duration) {
        if !self.is_leaving() && self.client.ended().is_none() {
            self.events.begin_unmounting();
        }

        let by = now + step_down_time;
        match &mut self.served {
            Some(served) if served.platform_acts() => {
                served.platform.request_step_down(by, AfterStepDown::Unmount);
            }
            _ => self.client.unmount(now),
        }
    }

    /// Whether an unmount is in progress.
    pub(super) fn is_leaving(&self) -> bool {
        let platform = self.served.map(|served| served.platform);
        let waits = matches!(
            platform,
            Some(PlatformRole::SteppingDown {
                then: AfterStepDown::Unmount,
                ..
            })
        );
        waits || self.client.is_leaving()
    }

    pub(super) fn resign_and_hold_off(&mut self, now: Instant) {
        if let Some(election) = &mut self.election {
            election.resign(now);
            election.leave_to_others(now);
        }
    }

    /// Lets the platform lead once the server serves. Returns whether the server has just begun to
    /// serve. The platform does not lead in these cases:
    ///
    /// - This node serves only to leave.
    /// - The local server has not responded to this node's greeting yet. An earlier server may have
    ///   evicted it.
    /// - The last write of a fenced predecessor may still land over the platform's data.
    /// - The lease has expired.
    /// - The volume has *seats* (two leader slots instead of a fence), so an earlier leader may
    ///   still run.
    pub(super) fn lead_if_serving(&mut self, now: Instant) -> bool {
        let may_lead = self.lifecycle == Lifecycle::Mounted
            && !self.has_seats()
            && !self.client.is_leaving()
            && self.client.has_local_response()
            && self.is_due(Timer::Settled)
            && self.may_act(now);
        if self.server.state() != State::Serving {
            return false;
        }
        let Some(served) = &mut self.served else {
            return false;
        };

        let begins = served.server == ServerPhase::Starting;
        if begins {
            served.server = ServerPhase::Serving;
        }
        if may_lead && (served.server, served.platform) == (ServerPhase::Serving, PlatformRole::Idle) {
            served.platform = PlatformRole::Leading;
        }
        begins
    }

    /// Tells the platform to step down, and marks the server as stopping. Returns `false` if that
    /// was done before.
    pub(super) fn depose(&mut self, now: Instant) -> bool {
        let Some(served) = self
            .served
            .as_mut()
            .filter(|served| served.server != ServerPhase::Stopping)
        else {
            return false;
        };

        served.server = ServerPhase::Stopping;
        let by = now + DEPOSED_TIME + self.client.config().write_time_max;
        served.platform.request_step_down(by, AfterStepDown::Stop);
        true
    }

    /// Ends the node because the platform has not stepped down. The ballot stays live.
    pub(super) fn end_not_stepped_down(&mut self) {
        self.force();
        self.lifecycle = Lifecycle::Ended(Unmounted::NotSteppedDown);
    }
}
