//! The health check behind `ostrakon status`: queries the leader, and compares its view with the volume.
//!
//! - `leader`: finds the leader, and asks it.
//! - `import`: whether the store has an unfinished import.
//! - `summary`: one sentence on the service or the leader.
//! - `report`: the verdict, the host table and the recommended actions.
//! - `application`: what both say about a durable application.
//! - `json`: the same as JSON.

mod application;
mod import;
mod json;
mod leader;
mod report;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ostrakon_daemon::setup::recovery::{leaderless_advice, split_brain_advice};
use ostrakon_offline::seats::{SeatOwner, Seats};
use ostrakon_offline::{StoreHead, Table, Volume};
use ostrakon_placement::roster::{AdminClient, Roster, sends_challenge, serves_other_volume};
use ostrakon_placement::{CloneRecord, ClusterView, HostView, LeaderReply, MountId, Subject};

pub(super) use json::service_document;
pub(crate) use report::Verdict;

use self::application::StoredApplication;
use self::import::Import;
use self::leader::LeaderStatus;
use super::file::ServiceFile;
use crate::status::corruption::DiskState;

/// Within this time, a new leader is in the superblock, and its predecessor has noticed that.
const HANDOVER_TIME: Duration = Duration::from_secs(1);

/// The result of one check.
pub(crate) struct Health<'a> {
    name: &'a str,
    file: &'a ServiceFile,
    /// `Undetermined` if neither the configuration nor a leader says whether there is a service.
    pub(super) subject: Subject,
    volume: Volume,
    leader: LeaderStatus,
    pub(super) has_store: bool,
    application: Option<StoredApplication>,
    store_format: Option<u32>,
    import: Import,
    /// The voters that are recorded on the volume, but not connected to the leader.
    absent: BTreeSet<SocketAddr>,
    /// The absent voters that answer as leaders themselves, which suggests a cloned disk.
    other_leaders: BTreeSet<SocketAddr>,
    /// Advice derived from the on-disk state alone.
    device_advice: Option<String>,
}

/// A voter's address, and its ID if it is from the client table and not from a seat.
type KnownVoter = (SocketAddr, Option<MountId>);

/// The voters recorded on the volume: the holders of its seats (leader slots), and those in its client table.
fn known_voters(volume: &Volume, table: &Table) -> Vec<KnownVoter> {
    let owners = Seats::owners(volume).ok().flatten().into_iter().flatten();
    let seats = owners.filter_map(|owner| match owner {
        SeatOwner::Host(holder) => Some((holder.addr, None)),
        _ => None,
    });
    let mounted = table
        .records(volume.state().unmount_barrier)
        .filter(|record| !record.evicted);
    seats
        .chain(mounted.filter_map(|record| Some((record.addr?, Some(record.rid.value())))))
        .collect()
}

/// The addresses of the known voters that are not connected to the leader.
fn absent_voters(view: &ClusterView<'_>, known: &[KnownVoter]) -> BTreeSet<SocketAddr> {
    let is_connected = |addr, id| {
        view.hosts
            .iter()
            .any(|host| host.addr() == Some(addr) || Some(host.id) == id)
    };
    // A roster that lacks even its leader says nothing about the others.
    let is_complete = view.roster.and_then(Roster::leading).is_some();
    let absent = known
        .iter()
        .filter(|&&(addr, id)| is_complete && !is_connected(addr, id));
    absent.map(|&(addr, _)| addr).collect()
}

/// Whether the leader's view agrees with the volume, or there is no point in waiting for that.
fn is_settled(view: &ClusterView<'_>, known: &[KnownVoter], has_store: bool, is_replicated: bool) -> bool {
    // A voter that has left cleanly has no record in the client table, and will not report.
    let is_mounted = |addr: &SocketAddr| known.iter().any(|(other, id)| other == addr && id.is_some());
    let leader = view.leader().and_then(|host| host.voter);

    // A stopping leader waits for this client to leave.
    // Otherwise wait until all registered voters have reported and finished their self-checks, and the
    // leader reports the store and the replicas that the volume shows.
    view.is_leader_stopping()
        || (!absent_voters(view, known).iter().any(is_mounted)
            && !view.hosts.iter().copied().any(HostView::is_checking)
            && leader.is_none_or(|voter| voter.store.is_some() == has_store)
            && view.replicas().is_some() == is_replicated)
}

fn is_in_sync(reply: &LeaderReply) -> bool {
    reply
        .view()
        .replicas()
        .is_some_and(|replicas| replicas.count == 2)
}

/// The absent voters that answer as leaders, while the leader that has replied is still in office.
fn rivals(volume: &mut Volume, reply: &LeaderReply, absent: &BTreeSet<SocketAddr>) -> BTreeSet<SocketAddr> {
    let id = volume.state().volume;
    let answers =
        |addr: &SocketAddr| *addr != reply.addr && sends_challenge(*addr) && !serves_other_volume(id, *addr);
    let mut found: BTreeSet<SocketAddr> = absent.iter().copied().filter(answers).collect();
    if !found.is_empty() {
        // During a failover, this may be the predecessor or the successor.
        std::thread::sleep(HANDOVER_TIME);
        let is_in_office = volume.reread().is_ok() && volume.view().live_server() == Some(reply.server);
        found.retain(|&addr| is_in_office && sends_challenge(addr));
    }
    found
}

impl<'a> Health<'a> {
    pub(crate) fn check(
        name: &'a str,
        file: &'a ServiceFile,
        mut volume: Volume,
        disk: &DiskState,
        client: &AdminClient<'_>,
    ) -> Result<Self, String> {
        let head = disk.head.as_ref();
        let known = known_voters(&volume, &disk.table);
        let has_store = head.is_some();
        let is_replicated = volume.mirror().is_some();
        let is_ready = |view: &ClusterView<'_>| is_settled(view, &known, has_store, is_replicated);
        let leader = LeaderStatus::query(&mut volume, client, is_ready)?;

        let mut subject = client.subject;
        let mut absent = BTreeSet::new();
        let mut other_leaders = BTreeSet::new();
        let mut import = Import::None;
        if let LeaderStatus::Answers(_, reply) = &leader {
            import = Import::query(client.device, &reply.view());
            absent = absent_voters(&reply.view(), &known);
            other_leaders = rivals(&mut volume, reply, &absent);
            if subject == Subject::Undetermined && reply.view().has_service() {
                subject = Subject::Service;
            } else if subject == Subject::Undetermined
                && reply.roster.as_ref().is_some_and(Roster::lacks_service)
            {
                subject = Subject::Voters;
            }
        }

        Ok(Self {
            device_advice: match &leader {
                LeaderStatus::None | LeaderStatus::Unresponsive(_) => CloneRecord::find(&volume)
                    .map(|record| record.to_string())
                    .or_else(|| leaderless_advice(&volume, None)),
                LeaderStatus::Answers(_, reply) if is_in_sync(reply) => disk.advice(&volume),
                _ => split_brain_advice(&volume).or_else(|| disk.advice(&volume)),
            },
            other_leaders,
            import,
            application: StoredApplication::read(&volume),
            subject,
            name,
            file,
            volume,
            leader,
            has_store,
            store_format: head.and_then(StoreHead::layout).map(|layout| layout.version()),
            absent,
        })
    }

    fn reply(&self) -> Option<&LeaderReply> {
        match &self.leader {
            LeaderStatus::Answers(_, reply) => Some(reply),
            _ => None,
        }
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        self.reply().map(LeaderReply::view).unwrap_or_default()
    }

    /// Whether the leader responded, and for a service, whether it published the service's status.
    pub(super) fn has_responded(&self) -> bool {
        match self.subject {
            Subject::Voters => matches!(
                self.leader,
                LeaderStatus::Answers(..) | LeaderStatus::TableFull(_)
            ),
            _ => self.view().snapshot.is_some(),
        }
    }

    fn store_fault(&self) -> Option<&'static str> {
        let leader = self.view().leader()?.voter?;
        // A leader does not know that it lacks the application if the label was written after its start.
        let lacks_application = self.application.is_some() && leader.application.is_none();

        if leader.write_failure.is_some() {
            return Some("its store fails every write");
        }
        match leader.store {
            None if leader.is_application_down || lacks_application => Some("its application is not serving"),
            None if self.has_store => Some("its store is not serving: see its log"),
            Some(_) if self.import == Import::Unfinished => Some("its store has an unfinished import"),
            Some(fill) if fill.is_full => Some("its store is full"),
            _ if self.view().has_lost_all_gateways() => Some("no voter's etcd gateway is serving"),
            _ => None,
        }
    }

    /// Whether the service, or else the leader and its store, is serving. Determines the exit code.
    pub(super) fn works(&self) -> bool {
        match self.subject {
            Subject::Voters => self.reply().is_some() && self.store_fault().is_none(),
            // A leader that only wraps a `Board` responds without its own report, and nothing indicates a service.
            Subject::Undetermined if self.view().lacks_leader_report() => true,
            _ => self.view().service_works(),
        }
    }
}
