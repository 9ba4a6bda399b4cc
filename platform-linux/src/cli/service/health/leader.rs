//! Finds the leader for `ostrakon status`, and asks it. If it does not reply, looks for evidence that it is
//! alive, because silence alone may be this host's fault.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ostrakon_core::format::ids::{Ballot, WriteNr};

use crate::offline::store::{Scope, Source, Survey};
use crate::offline::{Region, Volume};
use crate::placement::roster::{ARRIVAL_TIME, AdminClient, NoReplyReason, answering_leader, sends_challenge};
use crate::placement::{ClusterView, LeaderReply, Subject};
use crate::setup::network::is_cut_off_from;
use crate::setup::recovery::{live_standalone_leader, local_replicas};

/// How long the store's log is watched for new writes.
const WATCH_TIME: Duration = Duration::from_secs(1);

pub(super) enum LeaderStatus {
    /// The superblock names no live leader.
    None,
    Answers(SocketAddr, Box<LeaderReply>),
    /// It does not reply to this host, but is alive: it wrote to the device, or began a handshake.
    Unreachable(SocketAddr),
    /// This host has no network path to it, so its silence proves nothing.
    CutOff(SocketAddr),
    /// It cannot admit this command, because the client table is full.
    TableFull(SocketAddr),
    /// It admits nobody, because all nodes are leaving.
    Stopping(SocketAddr),
    /// It neither responds nor writes.
    Unresponsive(SocketAddr),
}

fn leader_addr(volume: &Volume) -> Option<SocketAddr> {
    volume.view().live_server().and(volume.state().server_addr)
}

fn last_write(volume: &Volume) -> Option<(Ballot, WriteNr)> {
    let server = volume.view().live_server()?;
    Some((server, Region::read(volume).voters().get(&server.rid)?.write_nr))
}

/// Whether connections to the leader get no response, although its store's log grows. A firewall that drops
/// packets otherwise looks like a host without power.
fn serves_behind_firewall(volume: &mut Volume, addr: SocketAddr) -> bool {
    let replica = local_replicas(volume, None).pop();
    let log_end = || {
        let source = Source::open(replica.as_ref().unwrap_or(volume)).ok()?;
        Some(Survey::scan(&source, Scope::Quick, &mut |_, _| {}).ok()?.log_end)
    };
    let Some(before) = log_end() else { return false };
    TcpStream::connect_timeout(&addr, WATCH_TIME).is_err_and(|error| error.kind() == ErrorKind::TimedOut)
        && log_end() > Some(before)
        && volume.reread().is_ok()
        && leader_addr(volume) == Some(addr)
}

impl LeaderStatus {
    /// Waits briefly for a view that `is_settled`. Rereads the volume's superblock.
    pub(super) fn query(
        volume: &mut Volume,
        client: &AdminClient<'_>,
        is_settled: impl Fn(&ClusterView<'_>) -> bool,
    ) -> Result<Self, String> {
        let before = last_write(volume);
        let named = leader_addr(volume).and(volume.view().live_server());
        // For a service, wait out an election in progress. A witness may be stale, so ask the replicas too.
        let may_have_leader =
            named.is_some() || client.subject != Subject::Voters || volume.mirror().is_some();
        let mut reply = if may_have_leader {
            client.await_view(ARRIVAL_TIME, &is_settled)?
        } else {
            None
        };
        volume.reread().map_err(|error| error.to_string())?;
        if reply.is_none() && leader_addr(volume).is_some() && volume.view().live_server() != named {
            // This leader was elected meanwhile, and has had no time to reply.
            reply = client.await_view(ARRIVAL_TIME, &is_settled)?;
            volume.reread().map_err(|error| error.to_string())?;
        }
        if let Some(reply) = reply {
            return Ok(Self::Answers(reply.addr, Box::new(reply)));
        }
        let silent = match (leader_addr(volume), client.no_reply.get()) {
            (None, _) => Self::None,
            (Some(addr), NoReplyReason::TableFull) => return Ok(Self::TableFull(addr)),
            (Some(addr), NoReplyReason::Stopping) => return Ok(Self::Stopping(addr)),
            // Write numbers of two leaders cannot be compared.
            (Some(addr), _) if volume.view().live_server() == named && last_write(volume) > before => {
                return Ok(Self::Unreachable(addr));
            }
            (Some(addr), _) if is_cut_off_from(addr) => Self::CutOff(addr),
            (Some(addr), NoReplyReason::Unexplained)
                if sends_challenge(addr) || serves_behind_firewall(volume, addr) =>
            {
                return Ok(Self::Unreachable(addr));
            }
            (Some(addr), _) => Self::Unresponsive(addr),
        };
        let standalone = live_standalone_leader(volume).map(|addr| leader_addr(volume).unwrap_or(addr));
        let alive = standalone.or_else(|| answering_leader(volume));
        Ok(alive.map_or(silent, Self::Unreachable))
    }
}
