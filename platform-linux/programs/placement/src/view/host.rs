//! One host in a `ClusterView`: joins its health report and its service report, and derives the
//! `Blocker`, the reason why it could not take over.

use std::fmt;
use std::net::SocketAddr;

use ostrakon_host::{Copies, Part};

use crate::roster::{AccessGap, Role, UnsupportedRelease, Voter};
use crate::{HostReport, MountId, Obstacle, Profile};

/// Everything that one host has reported to the leader.
#[derive(Clone, Copy, Debug)]
pub struct HostView<'a> {
    pub id: MountId,
    pub leads: bool,
    /// Its health report, from the leader's list of voters (the *roster*).
    pub voter: Option<&'a Voter>,
    /// Its service report, from the leader's service status (the *bulletin*).
    pub report: Option<&'a HostReport>,
    /// The settings and health that it sends along with its service report.
    pub profile: Option<&'a Profile>,
}

/// Why a host would not take over from a dead leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blocker<'a> {
    /// It may only vote: it holds none of the slots (*seats*) for hosts that may lead.
    NoSeat,
    /// The cluster has a service, but this voter is not configured to run it.
    NoService,
    /// The leader lacks its health report or its service report.
    Unreported,
    TooOld(UnsupportedRelease<'a>),
    /// It is stopping. The text says what it waits for.
    Stopping(&'a str),
    Ineligible(&'a Obstacle),
    /// A component or the host's setup is broken.
    Faulty(&'a str),
    /// The host with the name `from` cannot connect to this port.
    Unreachable {
        addr: SocketAddr,
        from: &'a str,
    },
    /// The fence or the witness is broken. In a switchover, the leader's consent replaces both.
    NeedsConsent(&'a str),
    /// Its gateway differs from another host's. That may be a stage of a CA rotation, so a switchover works.
    RejectsClients(AccessGap<'a>),
    /// Its self-check is still running.
    Checking,
    Maintenance,
    /// The host with this name has mounted the service's data.
    ManualMount(&'a str),
    /// The replicas are not in sync.
    Degraded(&'a Copies),
    /// The replicas are not in sync, and the leader is too old to learn why: it blames the network.
    DegradedUnderOldLeader(UnsupportedRelease<'a>),
    NoQuorum {
        votes: usize,
        quorum: usize,
        blocks_move: bool,
    },
}

impl<'a> HostView<'a> {
    pub fn node(self) -> &'a str {
        let node = self.voter.map(|voter| &*voter.node);
        node.or(self.report.map(|report| &*report.node))
            .unwrap_or_default()
    }

    pub fn addr(self) -> Option<SocketAddr> {
        Some(self.voter?.addr)
    }

    pub fn is_called(self, name: &str) -> bool {
        let matches = |addr: SocketAddr| name.parse() == Ok(addr) || name.parse() == Ok(addr.ip());
        self.node() == name || self.addr().is_some_and(matches)
    }

    pub(super) fn role(self) -> Role {
        // A host without a health report is known from its service report, so it runs the service.
        self.voter.map_or(Role::Service, |voter| voter.role)
    }

    /// Each failed component, with cause and remedy.
    pub fn faults(self) -> impl Iterator<Item = (Part, &'a str)> {
        let impaired = self.voter.into_iter().flat_map(|voter| &voter.impaired);
        impaired.map(|(&part, why)| (part, why.as_str()))
    }

    /// The findings that put data at risk, but block no takeover.
    pub fn risks(self) -> &'a [String] {
        self.voter.map_or(&[], |voter| &voter.risks)
    }

    pub fn accepted_hazards(self) -> Vec<&'a str> {
        let names = self.voter.into_iter().flat_map(|voter| &voter.accepted_hazards);
        names.map(String::as_str).collect()
    }

    pub fn release(self) -> Option<&'a str> {
        self.voter?.release.as_deref()
    }

    pub fn unsupported_release(self) -> Option<UnsupportedRelease<'a>> {
        self.voter?.unsupported_release()
    }

    /// What the host waits for, if it is stopping.
    pub fn stopping(self) -> Option<&'a str> {
        self.voter?.stopping.as_deref()
    }

    pub(super) fn has_no_gateway(self) -> bool {
        self.voter.is_some_and(|voter| voter.gateway.is_none())
    }

    /// A vote is a write to the shared disk.
    pub fn can_vote(self) -> bool {
        // A profile does not say which component has failed, so assume that it is the disk.
        let has_unnamed_fault =
            self.voter.is_none() && self.profile.is_some_and(|profile| profile.impaired.is_some());
        !has_unnamed_fault
            && !self
                .faults()
                .any(|(part, _)| matches!(part, Part::Disk | Part::SharedDisk))
    }

    /// Whether the host's self-check under this leader is still running.
    pub fn is_checking(self) -> bool {
        self.voter.is_some_and(|voter| voter.self_check_pending)
            || (self.stopping().is_none() && self.profile.is_some_and(|profile| profile.self_check_pending))
    }

    /// The most severe blocker among the host's own reports.
    pub(super) fn blocker(self) -> Option<Blocker<'a>> {
        let obstacle = self.report.and_then(|report| report.obstacle.as_ref());
        // Each reason is a pair of its text and whether it also blocks a planned switchover.
        let faults = self
            .faults()
            .map(|(part, why)| Some((why, part != Part::Witness)));
        let replica = self.voter.and_then(|voter| {
            let copies = voter.copies.as_ref()?;
            let stale = (copies.count < 2).then_some(&copies.message);
            Some((copies.obstacle.as_ref().or(stale)?.as_str(), true))
        });
        let of_voter = self
            .voter
            .and_then(|voter| Some((voter.unfit.as_deref()?, voter.cannot_lead)));
        let of_service = self
            .profile
            .and_then(|profile| Some((profile.unfit.as_deref()?, profile.cannot_run)));

        let reasons = faults.chain([replica, of_voter, of_service]).flatten();
        // `false` sorts first, so this picks the first reason that blocks a switchover, if there is one.
        match (obstacle, reasons.min_by_key(|&(_, blocks_move)| !blocks_move)) {
            (Some(obstacle), _) => Some(Blocker::Ineligible(obstacle)),
            (None, Some((why, true))) => Some(Blocker::Faulty(why)),
            (None, Some((why, false))) => Some(Blocker::NeedsConsent(why)),
            (None, None) => self.is_checking().then_some(Blocker::Checking),
        }
    }
}

impl Blocker<'_> {
    /// Whether this also prevents a planned switchover.
    pub(crate) const fn blocks_move(&self) -> bool {
        match *self {
            Self::NeedsConsent(_)
            | Self::RejectsClients(_)
            | Self::Checking
            | Self::Degraded(_)
            | Self::DegradedUnderOldLeader(_) => false,
            Self::NoQuorum { blocks_move, .. } => blocks_move,
            _ => true,
        }
    }
}

impl fmt::Display for Blocker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSeat => f.write_str("it has no seat"),
            Self::NoService => f.write_str("its voter is not configured for the service"),
            Self::Unreported | Self::Checking => {
                f.write_str("its self-check is still running. Retry in a few seconds")
            }
            Self::Ineligible(Obstacle::Standby) => f.write_str(
                "on standby. To make it eligible again, run `ostrakon standby SERVICE --off` there",
            ),
            Self::Ineligible(obstacle) => obstacle.fmt(f),
            Self::TooOld(release) => release.fmt(f),
            Self::Stopping(why) | Self::Faulty(why) | Self::NeedsConsent(why) => f.write_str(why),
            Self::Unreachable { addr, from } => write!(
                f,
                "{from} cannot connect to {addr}. Open that TCP port in the firewalls on and between the hosts"
            ),
            Self::Maintenance => f.write_str(
                "the service is in maintenance. To leave maintenance, run `ostrakon maintenance SERVICE \
                 --off`",
            ),
            Self::ManualMount(node) => write!(
                f,
                "{node} has mounted the data outside ostrakon: unmount it there"
            ),
            Self::RejectsClients(gap) => gap.fmt(f),
            Self::Degraded(replicas) => replicas.fmt(f),
            Self::DegradedUnderOldLeader(release) => {
                write!(f, "the leader's replica serves alone: {release}")
            }
            Self::NoQuorum { votes, quorum, .. } => write!(
                f,
                "a failover would elect no leader: the quorum is {quorum}, and {votes} of the other hosts can \
                 vote. Repair or add a voter"
            ),
        }
    }
}
