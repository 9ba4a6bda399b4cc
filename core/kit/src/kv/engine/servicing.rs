//! A switchover, and a departure for an update. **A controller leaves only while its peer works:**
//!
//! - A leader resigns if its disk takes a write, and its standby is ready and responds to a new ping. It is
//!   then a standby itself.
//! - A standby asks the leader, which agrees only while it works, and then stops counting on that standby. The
//!   standby's pings say "not ready" from the request on, so the leader does not hand over to it meanwhile.
//!
//! The departure itself is an ordinary unmount.

use ostrakon_core::elector::servicing::Goal;
use ostrakon_core::platform::handover::{HandoverBackoff, PROBATION};
use ostrakon_core::server::{Command, Reply, Request, RequestId, Status};
use ostrakon_core::{Ballot, Duration, Instant, Rid, Unmounted};

use super::pair::Role;
use super::{Engine, expect_mount};
use crate::kv::Error;
use crate::kv::job::Operation;
use crate::kv::jobs::CALL;

/// A standby's request for permission to leave, which also confirms a switchover. A leader that does not know it responds with an empty body.
const MAY_LEAVE: Command = Command(0xf200);
const GRANTED: u8 = 1;
const REFUSED: u8 = 0;

/// A refusal is reported this late. A standby that asked in a tight loop would never be ready, and so would keep
/// a faulty leader from handing over.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// A call that the engine executes, without the store. It is a function pointer, so that the linker drops
/// the code unless the firmware makes the call. The function returns whether a turn is due at once.
#[derive(Clone, Copy)]
pub struct Procedure(fn(&mut Engine) -> Result<bool, Error>);

impl Procedure {
    /// See [`Node::switch_over`](crate::kv::Node::switch_over).
    pub const SWITCH_OVER: Self = Self(|engine| engine.drive_call(Goal::SwitchOver));
    /// See [`Node::leave_for_update`](crate::kv::Node::leave_for_update).
    pub const LEAVE_FOR_UPDATE: Self = Self(|engine| engine.drive_call(Goal::LeaveForUpdate));
}

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Start,
    /// The leader waits for a write that tests the disk, because its successor could not win without writes.
    TestingDisk,
    /// The leader waits for a response to the ping that it sent at this time.
    Pinging(Instant),
    /// The standby waits for the response to this request, which it made under this node ID.
    Asking(Rid, RequestId),
    /// The leader has refused at this time.
    Refused(Instant),
    /// The node unmounts, with the consent of this leader.
    Leaving(Option<Ballot>),
}

/// The progress of the current call, if it is a [`Procedure`].
#[derive(Default)]
pub(super) struct Servicing {
    procedure: Option<Procedure>,
    stage: Stage,
    /// This node has resigned, and has not seen its peer work yet.
    is_handing_over: bool,
}

impl Servicing {
    pub(super) const fn new(procedure: Procedure) -> Self {
        Self {
            procedure: Some(procedure),
            stage: Stage::Start,
            is_handing_over: false,
        }
    }
}

/// The leader's side of [`MAY_LEAVE`]. A service cannot see its mount, so the engine sets the answer before
/// each turn, and collects the result after it.
#[derive(Default)]
pub(super) struct LeavePermits {
    /// This node, once it has worked for long enough.
    grantor: Option<Rid>,
    works_since: Option<Instant>,
    pub(super) granted_to: Option<Rid>,
}

impl LeavePermits {
    /// Sets whether the node `own` does the work, and could carry on alone.
    pub(super) fn prepare(&mut self, now: Instant, own: Rid, is_working: bool) {
        let since = self.works_since.unwrap_or(now);
        self.works_since = is_working.then_some(since);
        self.grantor = (is_working && now.since(since) >= PROBATION).then_some(own);
    }

    pub(super) fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        if request.command != MAY_LEAVE {
            return Reply::Unknown;
        }

        // After a failover, a standby that has become leader receives its own resent request. It must not
        // permit itself to leave.
        let is_granted = self.grantor.is_some_and(|own| own != request.client);
        if is_granted {
            self.granted_to = Some(request.client);
        }
        answer[0] = if is_granted { GRANTED } else { REFUSED };
        Reply::Now(Status::Ok, 1)
    }
}

impl Engine {
    /// Advances the current procedure, if any. Returns whether a turn is due at once.
    pub(super) fn drive_servicing(&mut self) -> bool {
        let mut is_turn_due = false;
        if let Some(Procedure(drive)) = self.servicing.procedure
            && self.jobs().lanes[CALL].is_active()
        {
            match drive(self) {
                Ok(has_acted) => is_turn_due = has_acted,
                Err(error) => self.jobs().lanes[CALL].finish(Err(error)),
            }
        }

        // A call that has failed or was dropped ignores a late permission, so the standby stays.
        let is_asking =
            matches!(self.servicing.stage, Stage::Asking(..)) && self.jobs().lanes[CALL].is_active();
        expect_mount(self.mount).set_asks_to_leave(is_asking);
        is_turn_due
    }

    fn drive_call(&mut self, goal: Goal) -> Result<bool, Error> {
        let role = self.pair_state().role;
        let mount = expect_mount(self.mount);
        let is_handing_over = self.servicing.is_handing_over;

        match (self.servicing.stage, role) {
            (Stage::Leaving(_), _) => Ok(false),
            (_, Role::Active) if is_handing_over => Err(self.fail_handover(goal)),
            (_, Role::Active) if mount.is_medium_in_doubt(self.polled_at) => Err(Error::PeerNotReady),
            (_, Role::Active) => self.hand_over(goal),
            _ if goal == Goal::SwitchOver && !is_handing_over => Err(Error::NotActive),
            (Stage::Refused(at), _) if self.polled_at < at + REFUSAL_DELAY => Ok(false),
            // A successor refuses until it has worked for long enough, so it is asked again.
            (Stage::Refused(_), _) if !is_handing_over => Err(Error::PeerNotReady),
            // A remount has dropped the request of an earlier node ID.
            (Stage::Asking(rid, id), _) if rid == mount.rid() => match mount.poll_answer(id) {
                None => Ok(false),
                Some([REFUSED]) => {
                    self.servicing.stage = Stage::Refused(self.polled_at);
                    Ok(false)
                }
                // A leader without the request cannot say whether it works, which only a departure must know.
                Some(answer) if answer != [GRANTED] && goal == Goal::LeaveForUpdate => Err(Error::PeerTooOld),
                Some(_) => Ok(self.reach_goal(goal)),
            },
            (_, Role::Standby) => Ok(self.ask_leader()),
            (_, Role::Disconnected) => Ok(false),
        }
    }

    fn hand_over(&mut self, goal: Goal) -> Result<bool, Error> {
        if goal == Goal::LeaveForUpdate && self.handover_backoff.is_waiting(self.polled_at) {
            return Err(Error::PeerNotReady);
        }
        // Without a fence, it could not take the work back from a successor that hangs.
        if expect_mount(self.mount).is_fence_faulty() {
            return Err(Error::PeerNotReady);
        }

        let since = match self.servicing.stage {
            Stage::Pinging(since) => since,
            Stage::TestingDisk if expect_mount(self.mount).owes_test_write() => return self.test_disk(),
            Stage::TestingDisk => return self.ping_standby(),
            _ => return self.test_disk(),
        };
        if !self.has_standby_responded(since)? {
            return Ok(false);
        }

        // A departure that times out stays `Unavailable`, after which an update loop asks again.
        if goal == Goal::SwitchOver {
            self.jobs().lanes[CALL].advance_to(Operation::Handover);
        }
        self.servicing.is_handing_over = true;
        self.handover_backoff.begin_attempt(self.polled_at);
        self.resign();
        Ok(true)
    }

    /// The error of a call after whose handover this node leads again.
    fn fail_handover(&mut self, goal: Goal) -> Error {
        self.handover_backoff.restart_delay(self.polled_at);
        match goal {
            Goal::SwitchOver => Error::SwitchoverFailed,
            Goal::LeaveForUpdate => Error::PeerNotReady,
        }
    }

    /// Acts on the news that the peer works. Returns whether a turn is due at once.
    fn reach_goal(&mut self, goal: Goal) -> bool {
        self.handover_backoff = HandoverBackoff::NEW;
        if goal == Goal::SwitchOver {
            self.jobs().lanes[CALL].finish(Ok(true));
            return false;
        }

        self.servicing.stage = Stage::Leaving(self.newest_leader());
        self.jobs().lanes[CALL].advance_to(Operation::Departure);
        self.unmount();
        true
    }

    /// Completes a departure whose mount has ended. The other controller has not stayed after all if there was a
    /// failover meanwhile.
    pub(super) fn confirm_departure(&mut self, outcome: Result<Unmounted, crate::Error>) {
        if let (Stage::Leaving(leader), Ok(Unmounted::Farewell)) = (self.servicing.stage, outcome)
            && self.newest_leader() == leader
        {
            self.jobs().lanes[CALL].finish(Ok(true));
        }
    }

    fn newest_leader(&mut self) -> Option<Ballot> {
        expect_mount(self.mount).super_view()?.state.server
    }

    /// Without a ready standby, nothing is written, because a caller's retries would wear the card.
    fn test_disk(&mut self) -> Result<bool, Error> {
        self.require_standby()?;
        expect_mount(self.mount).request_test_write(self.polled_at);
        let previous = core::mem::replace(&mut self.servicing.stage, Stage::TestingDisk);
        Ok(!matches!(previous, Stage::TestingDisk))
    }

    /// A standby that has just lost its power still counts as ready for some seconds.
    fn ping_standby(&mut self) -> Result<bool, Error> {
        self.require_standby()?;
        expect_mount(self.mount).ping_standbys();
        self.servicing.stage = Stage::Pinging(self.polled_at);
        Ok(true)
    }

    /// Fails if the standby is no longer ready, or has ignored the ping for as long as a leader may be silent.
    fn has_standby_responded(&mut self, since: Instant) -> Result<bool, Error> {
        self.require_standby()?;
        let has_responded = expect_mount(self.mount).has_standby_since(since);

        if !has_responded && self.polled_at >= since + self.config.silence_max {
            return Err(Error::PeerNotReady);
        }
        Ok(has_responded)
    }

    /// The standby must be ready both in the debounced count, and by its last message.
    fn require_standby(&mut self) -> Result<(), Error> {
        // `Instant(0)` accepts a last message of any age.
        if self.pair_state().is_standby_ready && expect_mount(self.mount).has_standby_since(Instant(0)) {
            Ok(())
        } else {
            Err(Error::PeerNotReady)
        }
    }

    /// Returns `false` if the mount takes no request now, because it is leaving or has too many.
    fn ask_leader(&mut self) -> bool {
        let mount = expect_mount(self.mount);
        let Some(id) = mount.submit(MAY_LEAVE, &[]) else {
            return false;
        };
        self.servicing.stage = Stage::Asking(mount.rid(), id);
        true
    }
}
