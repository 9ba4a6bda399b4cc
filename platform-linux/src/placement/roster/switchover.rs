//! The operator's side of a planned switchover, as in `ostrakon move`. It asks the leader to hand over,
//! and polls until the target leads and its service and store, if any, are ready.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Instant;

use ostrakon_core::platform::time::Duration;

use super::{ARRIVAL_TIME, AdminClient, NoReplyReason, Port};
use crate::placement::{Blocker, ClusterView, HostView, LeaderReply, Message, MountId, Progress, Subject};

const HAND_OVER_TIME: Duration = Duration::from_secs(30);

/// A target that no other voter reaches tries to hand back until this long after its election.
pub(crate) const HANDBACK_TIME: Duration = Duration::from_secs(20);

/// The limit for connecting to the target's port. It allows for two retransmissions.
const CONNECT_TIME: std::time::Duration = std::time::Duration::from_secs(4);

/// The times of a completed switchover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Switchover {
    pub(crate) begun: Instant,
    pub(crate) elected: Instant,
    pub(crate) ready: Instant,
}

/// Whether to move although the leader is known to be unable to stop cleanly, and will be fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UncleanStop {
    Refused,
    Accepted,
}

#[derive(Debug)]
pub(crate) enum MoveError {
    /// Nothing was changed.
    Refused(String),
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

impl AdminClient<'_> {
    /// Gives the target time to become eligible. Fails if the leader cannot be asked to move.
    pub(crate) fn await_target(
        &self,
        name: Option<&str>,
        arrival: Duration,
    ) -> Result<LeaderReply, MoveError> {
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
    pub(crate) fn switch_over(
        &self,
        name: Option<&str>,
        arrival: Duration,
        timeout: Duration,
        unclean_stop: UncleanStop,
    ) -> Result<Option<Switchover>, MoveError> {
        let reply = self.await_target(name, arrival)?;
        let view: ClusterView<'_> = reply.view();
        let target: HostView<'_> = view.move_target(name).map_err(MoveError::Refused)?;
        if unclean_stop == UncleanStop::Refused && !target.leads {
            view.require_clean_stop().map_err(MoveError::Refused)?;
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

        let serves_store =
            |view: &ClusterView<'_>| -> Option<bool> { Some(view.leader()?.voter?.store.is_some()) };
        let has_store = serves_store(&view) == Some(true);
        let mut is_alone = false;
        // `requested` holds the leader at the time of the request, the target, and that time.
        let mut requested = None::<(Option<MountId>, MountId, Instant)>;
        let mut elected = None::<Instant>;
        let step = |view: &ClusterView<'_>| {
            let now = Instant::now();
            let leader = view.leader().map(|host| host.id);
            match requested {
                None => match view.move_target(name) {
                    Ok(target) if target.leads => Progress::Done(Ok(None)),
                    Ok(target) => {
                        requested = Some((leader, target.id, now));
                        Progress::Send(Message::Move(target.id))
                    }
                    Err(why) => Progress::Done(Err(refused(&why))),
                },
                Some((_, to, begun)) if leader == Some(to) => {
                    let elected = *elected.get_or_insert(now);
                    is_alone = port.is_some() && view.hosts.len() == 1;
                    let is_opening = (has_store && serves_store(view) == Some(false))
                        || view
                            .leader()
                            .and_then(|leader| leader.voter)
                            .is_some_and(|voter| voter.is_application_down);
                    if !is_opening && (view.service_works() || !view.has_service()) {
                        Progress::Done(Ok(Some(Switchover {
                            begun,
                            elected,
                            ready: now,
                        })))
                    } else {
                        Progress::Wait
                    }
                }
                Some((_, to, _)) if view.target() == Some(to) => Progress::Wait,
                Some((from, to, _)) if leader == from => {
                    Progress::Done(Err(failed(&view.why_handed_back(to, &target_name))))
                }
                Some(_) => Progress::Done(Err(failed("another host has taken over"))),
            }
        };

        let (_, result) = self.run_session(None, timeout, step).map_err(MoveError::Failed)?;
        if let (Some(Ok(_)), Some((_, to, _)), true) = (&result, requested, is_alone) {
            self.await_follower((to, &target_name), timeout.min(HANDBACK_TIME))?;
        }

        result.unwrap_or_else(|| match requested {
            Some(_) => Err(failed(
                "the switchover did not finish in time, and may still complete",
            )),
            None => Err(refused("no leader responds")),
        })
    }

    /// Fails if the new leader hands back. A command on its own host reaches it even if no other host does.
    fn await_follower(&self, (target, name): (MountId, &str), timeout: Duration) -> Result<(), MoveError> {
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
