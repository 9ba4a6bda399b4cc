//! Checks a cluster's health: asks the leader for its view, and compares that with the device.
//!
//! - `summary`: one sentence on the service or the leader.
//! - `report`: the verdict, the table of hosts, and what to do.
//! - `json`: the same for programs.

mod json;
mod report;
mod summary;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ostrakon_core::format::ids::Ballot;

pub(super) use json::service_document;
pub(in crate::cli) use report::Verdict;

use super::file::ServiceFile;
use crate::cli::status::{copies, damage};
use crate::offline::seats::{Seats, Tenant};
use crate::offline::{Region, StoreHead, Table, Volume};
use crate::placement::roster::{ARRIVAL_TIME, Caller, Silence, greets};
use crate::placement::{ClusterView, HostView, LeaderReply, MountId, Subject};

enum Leader {
    /// The device names none.
    None,
    Answers(SocketAddr, Box<LeaderReply>),
    /// It does not answer here, but has written to the device meanwhile.
    Unreachable(SocketAddr),
    TableFull(SocketAddr),
    Silent(SocketAddr),
}

/// The result of one check.
pub(in crate::cli) struct Health<'a> {
    name: &'a str,
    file: &'a ServiceFile,
    subject: Subject,
    volume: Volume,
    leader: Leader,
    pub(super) has_store: bool,
    /// The voters that the device names, and the leader does not.
    absent: BTreeSet<SocketAddr>,
    /// Those of them at which another leader listens.
    rivals: BTreeSet<SocketAddr>,
    /// What the device says to do.
    device_advice: Option<String>,
}

/// The seat holders and the mounted voters.
fn known_voters(volume: &Volume) -> Vec<(SocketAddr, Option<MountId>)> {
    let tenants = Seats::tenants(volume).ok().flatten().into_iter().flatten();
    let seats = tenants.filter_map(|tenant| match tenant {
        Tenant::Host(holder) => Some((holder.addr, None)),
        _ => None,
    });
    let table = Table::read(volume);
    let mounted = table
        .records(volume.state().unmount_barrier)
        .filter(|record| !record.evicted);
    seats
        .chain(mounted.filter_map(|record| Some((record.addr?, Some(record.rid.value())))))
        .collect()
}

impl<'a> Health<'a> {
    pub(in crate::cli) fn check(
        name: &'a str,
        file: &'a ServiceFile,
        mut volume: Volume,
        caller: &Caller<'_>,
    ) -> Result<Self, String> {
        let (known, has_store) = (known_voters(&volume), StoreHead::read(&volume).is_some());
        let absent_from = |view: &ClusterView<'_>| -> BTreeSet<SocketAddr> {
            let is_heard = |addr, id| {
                view.hosts
                    .iter()
                    .any(|it| it.addr() == Some(addr) || Some(it.id) == id)
            };
            let absent = known
                .iter()
                .filter(|&&(addr, id)| view.roster.is_some() && !is_heard(addr, id));
            absent.map(|&(addr, _)| addr).collect()
        };
        let is_settled = |view: &ClusterView<'_>| {
            let leader = view.leader().and_then(|host| host.voter);
            absent_from(view).is_empty()
                && !view.hosts.iter().copied().any(HostView::is_checking)
                && leader.is_none_or(|voter| voter.store.is_some() == has_store)
                && view.replicas().is_some() == volume.mirror().is_some()
        };
        let last_write = |volume: &Volume| {
            let server: Ballot = volume.view().live_server()?;
            Some((server, Region::read(volume).voters().get(&server.rid)?.write_nr))
        };
        let named = |volume: &Volume| volume.view().live_server().and(volume.state().server_addr);
        let before = last_write(&volume);
        // For a service, the visit also waits for an election that is under way.
        let reply = match named(&volume).is_some() || caller.subject == Subject::Service {
            true => caller.await_view(ARRIVAL_TIME, is_settled)?,
            false => None,
        };
        let asked = named(&volume);
        volume.reread().map_err(|error| error.to_string())?;
        let absent = reply
            .as_ref()
            .map(|reply| absent_from(&reply.view()))
            .unwrap_or_default();
        let leader = match (named(&volume).or(asked.filter(|_| reply.is_some())), reply) {
            (None, _) => Leader::None,
            (Some(addr), Some(reply)) => Leader::Answers(addr, Box::new(reply)),
            (Some(addr), _) if caller.silence.get() == Silence::TableFull => Leader::TableFull(addr),
            (Some(addr), _) if last_write(&volume) > before => Leader::Unreachable(addr),
            (Some(addr), _) => Leader::Silent(addr),
        };
        Ok(Self {
            device_advice: match leader {
                Leader::None | Leader::Silent(_) => copies::awaited(&volume),
                _ => damage::advice(&volume),
            },
            rivals: absent.iter().copied().filter(|&addr| greets(addr)).collect(),
            subject: caller.subject,
            name,
            file,
            volume,
            leader,
            has_store,
            absent,
        })
    }

    fn reply(&self) -> Option<&LeaderReply> {
        match &self.leader {
            Leader::Answers(_, reply) => Some(reply),
            _ => None,
        }
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        self.reply().map(LeaderReply::view).unwrap_or_default()
    }

    /// Whether the leader responds to questions about the subject.
    pub(super) fn answers(&self) -> bool {
        match self.subject {
            Subject::Voters => matches!(self.leader, Leader::Answers(..) | Leader::TableFull(_)),
            _ => self.view().edition.is_some(),
        }
    }

    fn store_fault(&self) -> Option<&'static str> {
        match self.view().leader()?.voter?.store {
            None if self.has_store => Some("its store does not serve: see its log"),
            Some(fill) if fill.is_full => Some("its store is full"),
            _ => None,
        }
    }

    /// Decides the exit code.
    pub(super) fn works(&self) -> bool {
        match self.subject {
            Subject::Voters => self.reply().is_some() && self.store_fault().is_none(),
            _ => self.view().service_works(),
        }
    }
}
