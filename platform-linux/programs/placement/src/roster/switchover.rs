//! The operator's side of a planned switchover, as in `ostrakon move`. It asks the leader to hand over,
//! and polls until the target leads and its service and store, if any, are ready.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Instant;

use ostrakon_core::Duration;

use super::{ARRIVAL_TIME, AdminClient, NoReplyReason, Port};
use crate::{Blocker, ClusterView, HostView, LeaderReply, Message, MountId, Progress, Subject};

/// How long [`hand_over`] waits for the target to lead and be ready.
const HAND_OVER_TIME: Duration = Duration::from_secs(30);

/// A target that no other voter can connect to tries to return the leadership until this long after its
/// election.
pub(crate) const HANDBACK_TIME: Duration = Duration::from_secs(20);

/// The limit for connecting to the target's port. It allows for two retransmissions.
const CONNECT_TIME: std::time::Duration = std::time::Duration::from_secs(4);

/// The times of a completed switchover.
#[derive(Clone, Copy, Debug)]
pub struct Switchover {
    /// When it was requested.
    pub begun: Instant,
    /// When the target was first seen to lead.
    pub elected: Instant,
    /// When its service and store were ready too.
    pub ready: Instant,
}

/// Whether to move although the leader is known to be unable to stop cleanly, and will be fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UncleanStop {
    Refused,
    Accepted,
}

#[derive(Debug)]
pub enum MoveError {
    /// Nothing was changed.
    Refused(String),
    /// The switchover may have begun.
    Failed(String),
}

impl From<MoveError> for String {
    fn from(error: MoveError) -> Self {
        match error {
            MoveError::Refused(why) => why,
            MoveError::Failed(why) => why + ". See `ostrakon status`, and the log of each host",
        }
    }
}

fn refused(why: &str) -> MoveError {
    MoveError::Refused(why.to_owned())
}

fn failed(why: &str) -> MoveError {
    MoveError::Failed(why.to_owned())
}

/// The server port of a target that does not lead yet, if a network lies between it and the leader.
fn remote_port(view: &ClusterView<'_>, target: HostView<'_>) -> Option<Port> {
    if target.leads {
        return None;
    }
    let voter = target.voter?;
    voter.ports_to_test(view.leader()?.addr()?).next()
}

/// Tests the port now, because the voters' last probe is some seconds old.
fn require_reachable(target: &str, port: Port) -> Result<(), MoveError> {
    let result = TcpStream::connect_timeout(&port.addr, CONNECT_TIME);
    if port.is_reached(result.map(drop).map_err(|error| error.kind())) {
        return Ok(());
    }

    let blocker: Blocker<'_> = Blocker::Unreachable {
        addr: port.addr,
        from: "this host",
    };
    Err(MoveError::Refused(format!("{target} cannot lead: {blocker}")))
}

/// Whether the leader serves the store. `None` if it has not reported.
fn serves_store(view: &ClusterView<'_>) -> Option<bool> {
    Some(view.leader()?.voter?.store.is_some())
}

/// A request to hand over.
#[derive(Clone, Copy)]
struct Request {
    /// The leader at the time of the request.
    from: Option<MountId>,
    to: MountId,
    at: Instant,
}

/// Requests a switchover, and follows it through the leaders' replies.
struct Tracker<'a> {
    /// The target as the operator has named it. `None` selects the best standby.
    name: Option<&'a str>,
    /// The target's name in messages.
    target_name: &'a str,
    /// Whether the previous leader served the store, which the target must then open too.
    has_store: bool,
    /// Whether a network lies between the target and the previous leader.
    is_remote: bool,
    request: Option<Request>,
    /// When the target was first seen to lead.
    elected: Option<Instant>,
    /// Whether a remote target leads, but no other host has reported to it. It may then still hand back.
    is_alone: bool,
}

impl Tracker<'_> {
    /// Ends with `Ok(None)` if the target already leads before the request.
    fn step(&mut self, view: &ClusterView<'_>) -> Progress<Result<Option<Switchover>, MoveError>> {
        let now = Instant::now();
        let leader = view.leader().map(|host| host.id);

        let Some(request) = self.request else {
            return match view.move_target(self.name) {
                Ok(target) if target.leads => Progress::Done(Ok(None)),
                Ok(target) => {
                    self.request = Some(Request {
                        from: leader,
                        to: target.id,
                        at: now,
                    });
                    Progress::Send(Message::Move(target.id))
                }
                Err(why) => Progress::Done(Err(refused(&why))),
            };
        };

        if leader == Some(request.to) {
            let elected = *self.elected.get_or_insert(now);
            self.is_alone = self.is_remote && view.hosts.len() == 1;
            if !self.is_ready(view) {
                return Progress::Wait;
            }
            Progress::Done(Ok(Some(Switchover {
                begun: request.at,
                elected,
                ready: now,
            })))
        } else if view.target() == Some(request.to) {
            // The switchover is still in progress.
            Progress::Wait
        } else if leader == request.from {
            // The previous leader leads and no longer names the target, so the switchover was abandoned.
            Progress::Done(Err(failed(&view.why_handed_back(request.to, self.target_name))))
        } else {
            Progress::Done(Err(failed("another host has taken over")))
        }
    }

    /// Whether the new leader serves its store, its application and its service, as far as it has them.
    fn is_ready(&self, view: &ClusterView<'_>) -> bool {
        let report = view.leader().and_then(|leader| leader.voter);
        let awaits_store = self.has_store && serves_store(view) == Some(false);
        let awaits_application = report.is_some_and(|voter| voter.is_application_down);
        let awaits_service = view.has_service() && !view.service_works();
        !awaits_store && !awaits_application && !awaits_service
    }
}

impl AdminClient<'_> {
    /// Gives the target time to become eligible. Fails if the leader cannot be asked to move.
    pub fn await_target(&self, name: Option<&str>, arrival: Duration) -> Result<LeaderReply, MoveError> {
        let reply = self.await_view(arrival, |view| view.move_target(name).is_ok());
        let Some(reply) = reply.map_err(MoveError::Failed)? else {
            return Err(refused(&match self.no_reply.get() {
                NoReplyReason::TableFull => {
                    format!("cannot query the leader, because {}", NoReplyReason::table_full())
                }
                _ => "no leader responds".to_owned(),
            }));
        };
        if reply.lacks_admin {
            return Err(refused(LeaderReply::LACKS_ADMIN));
        }

        match (self.subject, &reply.roster) {
            (Subject::Voters, None) => {
                Err("the leader does not support switchovers. Restart its voter instead")
            }
            (Subject::Voters, Some(roster)) if roster.has_service() => {
                Err("this volume has a service. Run `move` with the name of that service")
            }
            (Subject::Service, _) if reply.snapshot.is_none() => Err("the leader does not run the service"),
            _ => Ok(reply),
        }
        .map_err(refused)
    }

    /// Moves to the [target](ClusterView::move_target), which has `arrival` to become eligible.
    /// `None` if that host already leads.
    pub fn switch_over(
        &self,
        name: Option<&str>,
        arrival: Duration,
        timeout: Duration,
        unclean_stop: UncleanStop,
    ) -> Result<Option<Switchover>, MoveError> {
        // Check all that can refuse the switchover before the leader is asked for it.
        let reply = self.await_target(name, arrival)?;
        let view: ClusterView<'_> = reply.view();
        let target: HostView<'_> = view.move_target(name).map_err(MoveError::Refused)?;
        if unclean_stop == UncleanStop::Refused && !target.leads {
            view.require_clean_stop("move").map_err(MoveError::Refused)?;
        }
        if !target.leads
            && let Some(leader) = view.leader()
        {
            view.require_undo_file(leader).map_err(MoveError::Refused)?;
        }

        let target_name = view.name_of(target);
        let port = remote_port(&view, target);
        if let Some(port) = port {
            require_reachable(&target_name, port)?;
        }

        let mut tracker = Tracker {
            name,
            target_name: &target_name,
            has_store: serves_store(&view) == Some(true),
            is_remote: port.is_some(),
            request: None,
            elected: None,
            is_alone: false,
        };
        let (_, result) = self
            .run_session(None, timeout, |view| tracker.step(view))
            .map_err(MoveError::Failed)?;

        // A target that no other host reaches hands back, so do not report success before one has.
        if tracker.is_alone
            && matches!(result, Some(Ok(_)))
            && let Some(request) = tracker.request
        {
            self.await_follower(request.to, &target_name, timeout.min(HANDBACK_TIME))?;
        }

        // Without a result, the session has timed out or was interrupted.
        result.unwrap_or_else(|| match tracker.request {
            Some(_) => Err(failed(
                "the switchover did not finish in time, and may still complete",
            )),
            None => Err(refused("no leader responds")),
        })
    }

    /// Fails if the new leader hands back. A command on its own host reaches it even if no other host does.
    fn await_follower(&self, target: MountId, name: &str, timeout: Duration) -> Result<(), MoveError> {
        let has_left =
            |view: &ClusterView<'_>| -> bool { view.leader().is_some_and(|host| host.id != target) };
        let reply = self
            .await_view(timeout, |view| view.hosts.len() > 1 || has_left(view))
            .map_err(MoveError::Failed)?;
        match reply {
            Some(reply) if has_left(&reply.view()) => {
                Err(failed(&reply.view().why_handed_back(target, name)))
            }
            Some(_) => Ok(()),
            None => Err(failed("the new leader has stopped responding")),
        }
    }
}

/// Makes the voter with this server address lead, and waits for that.
///
/// # Errors
/// Why that voter does not lead, for the operator.
pub fn hand_over(device: &Path, to: SocketAddr) -> Result<(), String> {
    let moved = AdminClient::of(device).with_long_timeout().switch_over(
        Some(&to.to_string()),
        ARRIVAL_TIME,
        HAND_OVER_TIME,
        UncleanStop::Refused,
    );
    moved.map(drop).map_err(String::from)
}
