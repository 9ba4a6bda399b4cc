//! Whether the leader of a volume lives, and whether another host could take over.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ostrakon_core::format::ids::Ballot;
use ostrakon_core::platform::time::Duration;
use serde_json::{Value, json};

use crate::cli::status::copies;
use crate::host::{Copies, Part};
use crate::offline::seats::{Seats, Tenant};
use crate::offline::{Region, StoreHead, Table, Volume};
use crate::placement::roster::{Caller, Role, Roster, Sighting, Silence, Voter, greets};
use crate::untrusted::printable;

/// How long a look waits for voters that are on their way to a new leader, or examine themselves.
const SETTLING_TIME: Duration = Duration::from_secs(1);

const NOT_HEARD: &str = "not heard: off, cut off, without ostrakon, or of a release before 0.4.0";

const RIVAL: &str =
    "leads too. If that lasts, the hosts have different disks: see docs/faults.md#a-copied-disk";

#[derive(Debug)]
enum Leader {
    /// The device names none.
    None,
    Answers(SocketAddr, Sighting),
    /// The leader does not answer here, but has written to the device meanwhile.
    CutOff(SocketAddr),
    /// The leader lives, and has no room for a visit.
    Crowded(SocketAddr),
    Silent(SocketAddr),
}

/// The result of one look.
#[derive(Debug)]
pub(in crate::cli) struct Outlook {
    leader: Leader,
    quorum: usize,
    has_store: bool,
    /// On a volume with two copies: what to wait for if no host leads.
    awaited: Option<String>,
    /// The voters that the device names, and the leader does not.
    absent: BTreeSet<SocketAddr>,
    /// Those of them at which a server listens all the same.
    rivals: BTreeSet<SocketAddr>,
}

/// The addresses of the seats, and of the mounted voters.
fn known_voters(volume: &Volume) -> BTreeSet<SocketAddr> {
    let tenants = Seats::tenants(volume).ok().flatten().into_iter().flatten();
    let seats = tenants.filter_map(|tenant| match tenant {
        Tenant::Host(holder) => Some(holder.addr),
        _ => None,
    });
    let table = Table::read(volume);
    let mounted = table
        .records(volume.state().unmount_barrier)
        .filter(|record| !record.evicted);
    seats.chain(mounted.filter_map(|record| record.addr)).collect()
}

impl Outlook {
    pub(in crate::cli) fn of(volume: &Volume, caller: &Caller<'_>) -> Result<Self, String> {
        let (state, has_store) = (volume.state(), StoreHead::read(volume).is_some());
        let mut absent = known_voters(volume);
        let last_write = |server: Ballot| {
            Region::read(volume)
                .voters()
                .get(&server.rid)
                .map(|head| head.write_nr)
        };
        let is_settled = |roster: &Roster| {
            let is_heard = |addr| {
                roster
                    .voters
                    .values()
                    .any(|voter| voter.addr == addr && !voter.examines)
            };
            let has_opened = roster.leading().is_some_and(|leader| leader.store.is_some());
            let knows_copies = roster.leading().is_some_and(|leader| leader.copies.is_some());
            absent.iter().copied().all(is_heard)
                && has_opened == has_store
                && knows_copies == volume.mirror().is_some()
        };
        let leader = match volume.view().live_server().zip(state.server_addr) {
            None => Leader::None,
            Some((server, addr)) => {
                let before = last_write(server);
                match caller.look_until(SETTLING_TIME, is_settled)? {
                    Some(seen) => Leader::Answers(addr, seen),
                    None if caller.silence.get() == Silence::TableFull => Leader::Crowded(addr),
                    None if last_write(server) > before => Leader::CutOff(addr),
                    None => Leader::Silent(addr),
                }
            }
        };
        let mut outlook = Self {
            leader,
            quorum: state.quorum_count.into(),
            has_store,
            awaited: copies::awaited(volume),
            absent: BTreeSet::new(),
            rivals: BTreeSet::new(),
        };
        if let Some(roster) = outlook.roster() {
            absent.retain(|&addr| roster.voters.values().all(|voter| voter.addr != addr));
            outlook.rivals = absent.iter().copied().filter(|&addr| greets(addr)).collect();
            outlook.absent = absent;
        }
        Ok(outlook)
    }

    fn seen(&self) -> Option<&Sighting> {
        match &self.leader {
            Leader::Answers(_, seen) => Some(seen),
            _ => None,
        }
    }

    pub(super) fn roster(&self) -> Option<&Roster> {
        self.seen()?.roster.as_ref()
    }

    /// What the leader says about the copies.
    pub(super) fn copies(&self) -> Option<&Copies> {
        self.roster()?.leading()?.copies.as_ref()
    }

    pub(super) const fn has_store(&self) -> bool {
        self.has_store
    }

    pub(in crate::cli) fn answers(&self) -> bool {
        self.seen().is_some() || matches!(self.leader, Leader::Crowded(_))
    }

    /// What is wrong although the leader answers.
    fn flaw(&self) -> Option<&'static str> {
        let store = self.roster()?.leading()?.store;
        match store {
            None if self.has_store => Some("its store does not serve: see its log"),
            Some(fill) if fill.is_full => Some("its store is full"),
            _ => None,
        }
    }

    pub(in crate::cli) fn works(&self) -> bool {
        self.seen().is_some() && self.flaw().is_none()
    }

    pub(in crate::cli) fn successors(&self) -> Vec<String> {
        self.roster()
            .map_or(Vec::new(), |roster| roster.successors(self.quorum))
    }

    /// Who leads, and whether another host could take over.
    pub(in crate::cli) fn summary(&self) -> String {
        let (addr, seen) = match &self.leader {
            Leader::Answers(addr, seen) => (addr, seen),
            Leader::None if self.awaited.is_some() => return "no host leads".to_owned(),
            Leader::None => {
                return format!(
                    "no host leads. That needs {} of the voters. Their logs say more",
                    self.quorum
                );
            }
            Leader::CutOff(addr) => {
                return format!(
                    "the leader at {addr} lives, but this host cannot reach it. Check the network"
                );
            }
            Leader::Crowded(addr) => {
                return format!(
                    "the leader at {addr} lives, but cannot be asked, because {}",
                    Silence::TABLE_FULL
                );
            }
            Leader::Silent(addr) => {
                return format!(
                    "the leader at {addr} does not answer. It is dead or cut off, and no other host has taken \
                     over. The log of each host says why"
                );
            }
        };
        let term = seen.server.term;
        let Some((roster, leader)) = self.roster().and_then(|roster| Some((roster, roster.leading()?)))
        else {
            return format!(
                "the leader at {addr} answers, in term {term}. It does not report who could take over"
            );
        };
        let flaw = self
            .flaw()
            .map(|flaw| format!(", but {flaw}"))
            .unwrap_or_default();
        let spare = match &self.successors()[..] {
            _ if roster.has_service() => "`ostrakon status --service` shows its service".to_owned(),
            [] => "no other host can take over".to_owned(),
            names => format!("{} could take over", names.join(", ")),
        };
        let copies = match self.copies().map(|copies| copies.count) {
            Some(2) => "; replicas in sync",
            Some(_) => "; DEGRADED",
            None => "",
        };
        printable(format!(
            "{} leads in term {term}{flaw}{copies}; {spare}",
            roster.name_of(leader)
        ))
    }

    /// One line for each voter, and the warnings.
    pub(in crate::cli) fn details(&self) -> Vec<String> {
        let mut rows = Vec::new();
        if let Some(roster) = self.roster() {
            let row = |(&id, voter): (_, &Voter)| {
                (voter.addr, voter.node.clone(), state(voter, id == roster.leader))
            };
            rows.extend(roster.voters.iter().map(row));
        }
        rows.extend(self.absent.iter().map(|&addr| {
            (
                addr,
                "?".to_owned(),
                if self.rivals.contains(&addr) {
                    RIVAL
                } else {
                    NOT_HEARD
                }
                .to_owned(),
            )
        }));
        rows.sort();
        let width = rows.iter().map(|(_, node, _)| node.len()).max().unwrap_or(0);
        let rows = rows
            .iter()
            .map(|(addr, node, state)| printable(format!("  {node:width$}  {addr}  {state}")));
        let too_few = self
            .roster()
            .filter(|roster| (1..self.quorum).contains(&roster.other_votes()));
        let too_few = too_few.map(|_| {
            format!(
                "If the leader dies or leaves, nobody can be elected: that needs {} other hosts",
                self.quorum
            )
        });
        let is_copy = self.seen().is_some_and(|seen| seen.shares_disk == Some(false));
        let copy = is_copy.then(|| format!("Warning: {}", Part::COPIED_DISK));
        let copies = self
            .copies()
            .filter(|copies| copies.count < 2)
            .map(|copies| printable(format!("Warning: {copies}")));
        let risk = self.copies().and_then(|copies| copies.resync_risk.as_ref());
        let awaited = self
            .awaited
            .clone()
            .filter(|_| matches!(self.leader, Leader::None | Leader::Silent(_)));
        rows.chain(too_few)
            .chain(copy)
            .chain(copies)
            .chain(risk.map(|risk| printable(format!("Warning: {risk}"))))
            .chain(awaited)
            .collect()
    }

    pub(in crate::cli) fn text(&self, name: &str) -> String {
        [vec![format!("{name}: {}", self.summary())], self.details()]
            .concat()
            .join("\n")
    }

    pub(in crate::cli) fn document(&self) -> Value {
        let roster = self.roster();
        let hosts = roster.into_iter().flat_map(|roster| {
            roster.voters.iter().map(|(&id, voter)| {
                json!({
                    "node": voter.node,
                    "addr": voter.addr,
                    "leads": id == roster.leader,
                    "impaired": voter.impaired,
                    "copy": voter.copies.as_ref().and_then(|copies| copies.standing),
                    "unfit": voter.hindrance().filter(|_| id != roster.leader),
                })
            })
        });
        json!({
            "summary": self.summary(),
            "works": self.works(),
            "leader_answers": self.answers(),
            "node": roster.and_then(Roster::leading).map(|leader| &leader.node),
            "hosts": Vec::from_iter(hosts),
            "not_heard": self.absent,
            "successors": self.successors(),
            "copies": self.copies(),
            "shares_disk": self.seen().and_then(|seen| seen.shares_disk),
            "store": roster.and_then(Roster::leading).and_then(|leader| leader.store),
        })
    }
}

fn state(voter: &Voter, leads: bool) -> String {
    let impaired = String::from_iter(voter.impaired.values().map(|why| format!("; {why}")));
    let fill = voter
        .store
        .map(|fill| format!("; {}% of the store is used", fill.percent()));
    match (voter.role, voter.hindrance()) {
        _ if leads => format!("leads{}{impaired}", fill.unwrap_or_default()),
        (Role::OnlyVotes, _) => format!("only votes{impaired}"),
        (_, Some(why)) => format!("cannot take over: {why}"),
        (Role::Service, None) => "stands by".to_owned(),
        (Role::Server, None) => "may take over".to_owned(),
    }
}
