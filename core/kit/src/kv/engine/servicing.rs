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

use super::calls::OwnCall;
use super::pair::{PairState, Role};
use super::{Engine, StoreMount, expect_mount};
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

#[derive(Clone, Copy)]
enum Stage {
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

/// The progress of a [`Procedure`].
pub(super) struct Servicing {
    procedure: Procedure,
    stage: Stage,
    /// This node has resigned, and has not seen its peer work yet.
    is_handing_over: bool,
}

/// This node, as a procedure sees it in one turn.
struct Controller<'a> {
    mount: &'a mut StoreMount,
    now: Instant,
    pair: PairState,
    /// How long a leader may be silent.
    silence_max: Duration,
    backoff: &'a mut HandoverBackoff,
}

/// What the engine must do after a step of a procedure.
enum Action {
    Wait,
    /// A request or a ping waits to be sent.
    TurnAtOnce,
    Resign,
    /// The peer works, so the call has reached its goal, or the node may leave.
    PeerWorks,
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
        if let OwnCall::Service(Servicing { procedure, .. }) = self.own_call
            && self.jobs().lanes[CALL].is_active()
        {
            match procedure.0(self) {
                Ok(has_acted) => is_turn_due = has_acted,
                Err(error) => self.jobs().lanes[CALL].finish(Err(error)),
            }
        }

        // A call that has failed or was dropped ignores a late permission, so the standby stays.
        let is_asking = matches!(
            self.own_call,
            OwnCall::Service(Servicing {
                stage: Stage::Asking(..),
                ..
            })
        ) && self.jobs().lanes[CALL].is_active();
        expect_mount(self.mount).set_asks_to_leave(is_asking);
        is_turn_due
    }

    /// Runs one step, and applies its action. Returns whether a turn is due at once.
    fn drive_call(&mut self, goal: Goal) -> Result<bool, Error> {
        let pair = self.pair_state();
        let OwnCall::Service(servicing) = &mut self.own_call else {
            return Ok(false);
        };
        let mut controller = Controller {
            mount: expect_mount(self.mount),
            now: self.polled_at,
            pair,
            silence_max: self.config.silence_max,
            backoff: &mut self.handover_backoff,
        };

        match (servicing.step(goal, &mut controller)?, goal) {
            (Action::Wait, _) => return Ok(false),
            (Action::TurnAtOnce, _) => {}
            (Action::Resign, Goal::SwitchOver) => {
                self.jobs().lanes[CALL].advance_to(Operation::Handover);
                self.resign();
            }
            // A departure that times out stays `Unavailable`, after which an update loop asks again.
            (Action::Resign, Goal::LeaveForUpdate) => self.resign(),
            (Action::PeerWorks, Goal::SwitchOver) => {
                self.jobs().lanes[CALL].finish(Ok(true));
                return Ok(false);
            }
            (Action::PeerWorks, Goal::LeaveForUpdate) => {
                servicing.stage = Stage::Leaving(newest_leader(controller.mount));
                self.jobs().lanes[CALL].advance_to(Operation::Departure);
                self.unmount();
            }
        }
        Ok(true)
    }

    /// Completes a departure whose mount has ended. The other controller has not stayed after all if there was a
    /// failover meanwhile.
    pub(super) fn confirm_departure(&mut self, outcome: Result<Unmounted, crate::Error>) {
        if let OwnCall::Service(Servicing {
            stage: Stage::Leaving(leader),
            ..
        }) = self.own_call
            && matches!(outcome, Ok(Unmounted::Farewell))
            && newest_leader(expect_mount(self.mount)) == leader
        {
            self.jobs().lanes[CALL].finish(Ok(true));
        }
    }
}

fn newest_leader(mount: &StoreMount) -> Option<Ballot> {
    mount.super_view()?.state.server
}

impl Servicing {
    pub(super) const fn new(procedure: Procedure) -> Self {
        Self {
            procedure,
            stage: Stage::Start,
            is_handing_over: false,
        }
    }

    fn step(&mut self, goal: Goal, node: &mut Controller<'_>) -> Result<Action, Error> {
        if let Stage::Leaving(_) = self.stage {
            return Ok(Action::Wait);
        }

        match node.pair.role {
            Role::Active => self.hand_over(goal, node),
            Role::Standby | Role::Disconnected => self.await_consent(goal, node),
        }
    }

    /// The leader's part: it tests the disk, pings the standby, and resigns.
    fn hand_over(&mut self, goal: Goal, node: &mut Controller<'_>) -> Result<Action, Error> {
        // This node has resigned, and leads again.
        if self.is_handing_over {
            node.backoff.restart_delay(node.now);
            return Err(match goal {
                Goal::SwitchOver => Error::SwitchoverFailed,
                Goal::LeaveForUpdate => Error::PeerNotReady,
            });
        }
        if !node.may_hand_over(goal) {
            return Err(Error::PeerNotReady);
        }

        match self.stage {
            Stage::TestingDisk => Ok(self.await_test_write(node)),
            Stage::Pinging(since) => self.await_pong(since, node),
            _ => {
                node.mount.request_test_write(node.now);
                self.stage = Stage::TestingDisk;
                Ok(Action::TurnAtOnce)
            }
        }
    }

    fn await_test_write(&mut self, node: &mut Controller<'_>) -> Action {
        if node.mount.owes_test_write() {
            node.mount.request_test_write(node.now);
            return Action::Wait;
        }

        // A standby that has just lost its power still counts as ready for some seconds.
        node.mount.ping_standbys();
        self.stage = Stage::Pinging(node.now);
        Action::TurnAtOnce
    }

    /// Fails if the standby has ignored the ping for as long as a leader may be silent.
    fn await_pong(&mut self, since: Instant, node: &mut Controller<'_>) -> Result<Action, Error> {
        if node.mount.has_standby_since(since) {
            self.is_handing_over = true;
            node.backoff.begin_attempt(node.now);
            return Ok(Action::Resign);
        }

        if node.now >= since + node.silence_max {
            return Err(Error::PeerNotReady);
        }
        Ok(Action::Wait)
    }

    /// The part of a node that does not lead, or no longer does: it asks the leader whether that works.
    fn await_consent(&mut self, goal: Goal, node: &mut Controller<'_>) -> Result<Action, Error> {
        if goal == Goal::SwitchOver && !self.is_handing_over {
            return Err(Error::NotActive);
        }

        // A remount has dropped the request of an earlier node ID.
        if let Stage::Asking(rid, id) = self.stage
            && rid == node.mount.rid()
        {
            return self.take_answer(goal, id, node);
        }

        if let Stage::Refused(at) = self.stage {
            if node.now < at + REFUSAL_DELAY {
                return Ok(Action::Wait);
            }
            // A successor refuses until it has worked for long enough, so only that is asked again.
            if !self.is_handing_over {
                return Err(Error::PeerNotReady);
            }
        }

        // The mount takes no request while it is leaving, or has too many.
        if node.pair.role == Role::Standby
            && let Some(id) = node.mount.submit(MAY_LEAVE, &[])
        {
            self.stage = Stage::Asking(node.mount.rid(), id);
            return Ok(Action::TurnAtOnce);
        }
        Ok(Action::Wait)
    }

    fn take_answer(&mut self, goal: Goal, id: RequestId, node: &mut Controller<'_>) -> Result<Action, Error> {
        let Some(answer) = node.mount.poll_answer(id) else {
            return Ok(Action::Wait);
        };
        if answer == [REFUSED] {
            self.stage = Stage::Refused(node.now);
            return Ok(Action::Wait);
        }

        // A leader without the request cannot say whether it works, which only a departure must know.
        if answer != [GRANTED] && goal == Goal::LeaveForUpdate {
            return Err(Error::PeerTooOld);
        }
        *node.backoff = HandoverBackoff::NEW;
        Ok(Action::PeerWorks)
    }
}

impl Controller<'_> {
    /// Without a ready standby, not even the test write is made, because a caller's retries would wear the card.
    fn may_hand_over(&mut self, goal: Goal) -> bool {
        let is_backing_off = goal == Goal::LeaveForUpdate && self.backoff.is_waiting(self.now);
        // The standby must be ready both in the debounced count, and by its last message, of any age.
        let has_standby = self.pair.is_standby_ready && self.mount.has_standby_since(Instant(0));

        // Without a fence, this node could not take the work back from a successor that hangs.
        has_standby
            && !is_backing_off
            && !self.mount.is_medium_in_doubt(self.now)
            && !self.mount.is_fence_faulty()
    }
}
