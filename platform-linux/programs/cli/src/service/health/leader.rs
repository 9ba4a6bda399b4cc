//! Finds the leader for `ostrakon status`, and asks it. If it does not reply, looks for evidence that it is
//! alive, because silence alone may be this host's fault.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ostrakon_core::Ballot;
use ostrakon_core::format::WriteNr;
use ostrakon_daemon::setup::network::is_cut_off_from;
use ostrakon_daemon::setup::recovery::{live_standalone_leader, local_replicas};
use ostrakon_offline::store::{Scope, Source, Survey};
use ostrakon_offline::{Region, Volume};
use ostrakon_placement::roster::{
    ARRIVAL_TIME, AdminClient, NoReplyReason, answering_leader, sends_challenge,
};
use ostrakon_placement::{ClusterView, LeaderReply, Subject};

/// How long the store's log is watched for new writes.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// A standby that has lost its link asks the leader through the disk, but the answers can be seconds apart. This
/// covers such a gap, and still gives a monitor its verdict within ten seconds.
const DISK_ANSWER_TIME: Duration = Duration::from_secs(6);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

/// Waits until the deadline for a later write of the leader to the quorum region.
fn writes_after(volume: &Volume, written: Option<(Ballot, WriteNr)>, deadline: Instant) -> bool {
    while last_write(volume) <= written {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Whether connections to the leader get no response, although it writes to the disk. A cut link, or a firewall
/// that drops packets, otherwise looks like a host without power.
fn serves_behind_cut(
    volume: &mut Volume,
    addr: SocketAddr,
    written: Option<(Ballot, WriteNr)>,
    deadline: Instant,
) -> bool {
    let replica = local_replicas(volume, None).pop();
    let log_end = || {
        let source = Source::open(replica.as_ref().unwrap_or(volume)).ok()?;
        Some(Survey::scan(&source, Scope::Quick, &mut |_, _| {}).ok()?.log_end)
    };
    let before = log_end();

    let is_cut = TcpStream::connect_timeout(&addr, WATCH_TIME)
        .is_err_and(|error| matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable));
    is_cut
        && ((before.is_some() && log_end() > before) || writes_after(volume, written, deadline))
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
        // A leader with a replica has a heartbeat on the witness instead.
        let patience = if volume.mirror().is_some() {
            Duration::ZERO
        } else {
            DISK_ANSWER_TIME
        };
        let deadline = Instant::now() + patience;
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

        let written = last_write(volume);
        let silent = match (leader_addr(volume), client.no_reply.get()) {
            (None, _) => Self::None,
            (Some(addr), NoReplyReason::TableFull) => return Ok(Self::TableFull(addr)),
            (Some(addr), NoReplyReason::Stopping) => return Ok(Self::Stopping(addr)),
            // Write numbers of two leaders cannot be compared.
            (Some(addr), _) if volume.view().live_server() == named && written > before => {
                return Ok(Self::Unreachable(addr));
            }
            (Some(addr), _) if is_cut_off_from(addr) => Self::CutOff(addr),
            (Some(addr), NoReplyReason::Unexplained)
                if sends_challenge(addr) || serves_behind_cut(volume, addr, written, deadline) =>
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
