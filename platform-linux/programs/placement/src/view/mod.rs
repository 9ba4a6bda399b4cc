//! Decides which hosts can take over, and why the others cannot. `status`, `move` and the metrics all use
//! this logic, which does no I/O.
//!
//! The view joins two reports of the leader: the *roster* (health of all voters) and the *bulletin*
//! (service status). Either may be missing: there may be no service, and a firmware leader has no
//! roster.

mod compare;
mod host;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ostrakon_host::{Copies, Part};

pub use host::{Blocker, HostView};

use super::roster::{Role, Roster};
use super::{Bulletin, MountId, ServiceSnapshot};

/// The cluster as its leader reports it. The default is a cluster of which nothing is known.
#[derive(Clone, Debug, Default)]
pub struct ClusterView<'a> {
    pub roster: Option<&'a Roster>,
    pub snapshot: Option<&'a ServiceSnapshot>,
    /// Preferred hosts first.
    pub hosts: Vec<HostView<'a>>,
    quorum: usize,
}

impl<'a> ClusterView<'a> {
    pub fn new(quorum: usize, roster: Option<&'a Roster>, snapshot: Option<&'a ServiceSnapshot>) -> Self {
        let bulletin = snapshot.map(|snapshot| &snapshot.bulletin);
        let leader = bulletin
            .map(|bulletin| bulletin.leader)
            .or(roster.map(|roster| roster.leader));

        let voters = || roster.into_iter().flat_map(|roster| &roster.voters);
        // After a host restarts, the bulletin lists its previous id for a few more seconds.
        let is_in_roster =
            |node: &str| voters().any(|(_, voter)| voter.role == Role::Service && voter.node == node);
        let reports = bulletin.into_iter().flat_map(|bulletin| &bulletin.hosts);
        let reports = reports.filter(|&(&id, report)| Some(id) == leader || !is_in_roster(&report.node));
        let ids: BTreeSet<_> = voters()
            .map(|(&id, _)| id)
            .chain(reports.map(|(&id, _)| id))
            .collect();

        let mut hosts: Vec<_> = ids
            .into_iter()
            .map(|id| HostView {
                id,
                leads: Some(id) == leader,
                voter: roster.and_then(|roster| roster.voters.get(&id)),
                report: bulletin.and_then(|bulletin| bulletin.hosts.get(&id)),
                profile: snapshot.and_then(|snapshot| snapshot.extras.profiles.get(&id)),
            })
            .collect();
        hosts.sort_by_key(|host| {
            (
                host.report.map_or(usize::MAX, |report| report.rank),
                host.node(),
                host.addr(),
            )
        });

        Self {
            roster,
            snapshot,
            hosts,
            quorum,
        }
    }

    pub fn leader(&self) -> Option<HostView<'a>> {
        self.hosts.iter().copied().find(|host| host.leads)
    }

    pub fn is_leader_stopping(&self) -> bool {
        self.leader().is_some_and(|leader| leader.stopping().is_some())
    }

    /// Whether the leader has a roster, but is in none of its own reports.
    pub fn lacks_leader_report(&self) -> bool {
        self.roster.is_some() && self.leader().is_none()
    }

    fn followers(&self) -> impl Iterator<Item = HostView<'a>> {
        self.hosts.iter().copied().filter(|host| !host.leads)
    }

    /// The followers that are meant to take over. The others only vote.
    pub fn standbys(&self) -> impl Iterator<Item = HostView<'a>> {
        self.followers().filter(|&host| self.role_blocker(host).is_none())
    }

    /// The followers that can be elected, and would then have to be fenced. That needs no service.
    pub(crate) fn possible_leaders(&self) -> impl Iterator<Item = HostView<'a>> {
        self.followers().filter(|host| host.role() != Role::OnlyVotes)
    }

    pub fn bulletin(&self) -> Option<&'a Bulletin> {
        Some(&self.snapshot?.bulletin)
    }

    pub fn has_service(&self) -> bool {
        self.hosts.iter().any(|host| host.role() == Role::Service)
    }

    pub fn service_works(&self) -> bool {
        self.bulletin().is_some_and(Bulletin::works)
    }

    /// Whether the voters have etcd gateways, and all have failed or stopped.
    pub fn has_lost_all_gateways(&self) -> bool {
        self.hosts.iter().any(has_lost_gateway)
            && self
                .hosts
                .iter()
                .all(|host| has_lost_gateway(host) || host.has_no_gateway())
    }

    /// The leader's report on the replicas.
    pub fn replicas(&self) -> Option<&'a Copies> {
        self.leader()?.voter?.copies.as_ref()
    }

    /// The target of the switchover that is in progress.
    pub(crate) fn target(&self) -> Option<MountId> {
        self.bulletin()
            .and_then(|bulletin| bulletin.target)
            .or_else(|| self.roster?.target)
    }

    /// A host's name, or its address if the name does not identify it.
    pub fn name_of(&self, host: HostView<'_>) -> String {
        match host.addr() {
            Some(addr) if !self.find(host.node()).is_ok_and(|found| found.id == host.id) => addr.to_string(),
            _ => host.node().to_owned(),
        }
    }

    /// The votes that remain if the leader dies.
    fn remaining_votes(&self) -> usize {
        self.followers().filter(|host| host.can_vote()).count()
    }

    fn role_blocker(&self, host: HostView<'_>) -> Option<Blocker<'a>> {
        let has_application =
            |host: &HostView<'_>| host.voter.is_some_and(|voter| voter.application.is_some());
        match host.role() {
            Role::OnlyVotes => Some(Blocker::NoSeat),
            Role::Server if self.has_service() => Some(Blocker::NoService),
            Role::Server if !has_application(&host) && self.hosts.iter().any(has_application) => {
                Some(Blocker::NoService)
            }
            Role::Server | Role::Service => None,
        }
    }

    /// Blocks a standby that neither runs the leader's version of the application, nor has found that it can
    /// serve its state. This is compared here because a standby's own check lags behind an upgrade.
    fn version_blocker(&self, host: HostView<'_>) -> Option<Blocker<'a>> {
        let leader = self
            .leader()?
            .voter
            .filter(|voter| voter.application_usage.is_some())?;
        let standby = host
            .voter
            .filter(|voter| !voter.impaired.contains_key(&Part::Store))?;
        (standby.application != leader.application && standby.servable_state != leader.application).then_some(
            Blocker::Faulty(
                "its build cannot serve the leader's version of the application: install that version there",
            ),
        )
    }

    /// What keeps this particular follower from taking over.
    pub fn host_blocker(&self, host: HostView<'a>) -> Option<Blocker<'a>> {
        let is_unreported = (self.snapshot.is_some() && host.report.is_none())
            || (self.roster.is_some() && host.voter.is_none() && !host.leads);
        let unreported = is_unreported.then_some(Blocker::Unreported);
        let too_old = host.unsupported_release().filter(|_| !host.leads);

        // Only the first blocker is reported. Those that still allow a switchover come last, so that they
        // cannot hide one that does not.
        (host.stopping().map(Blocker::Stopping))
            .or(self.role_blocker(host))
            .or(unreported)
            .or(too_old.map(Blocker::TooOld))
            .or_else(|| self.version_blocker(host))
            .or_else(|| match self.roster {
                Some(roster) if !host.leads => roster.blocked_port(host.voter?),
                _ => None,
            })
            .or_else(|| host.blocker())
            .or_else(|| {
                let gap = self.roster?.access_gap(host.voter?)?;
                (!gap.is_restriction()).then_some(Blocker::RejectsClients(gap))
            })
    }

    /// What keeps every follower from taking over.
    pub fn cluster_blocker(&self) -> Option<Blocker<'a>> {
        let votes = self.remaining_votes();
        let quorum = self.quorum;
        if self
            .bulletin()
            .is_some_and(|bulletin| bulletin.directives.maintenance)
        {
            Some(Blocker::Maintenance)
        } else if let Some(host) = self.bulletin().and_then(Bulletin::mounted_by_hand) {
            Some(Blocker::ManualMount(&host.node))
        } else if let Some(replicas) = self.replicas().filter(|replicas| replicas.count < 2) {
            // A frozen or partitioned standby has not reported yet that its replica is out of date.
            let old_release = self.leader().and_then(HostView::unsupported_release);
            Some(old_release.map_or(Blocker::Degraded(replicas), Blocker::DegradedUnderOldLeader))
        } else {
            // The old leader votes in a switchover. So may firmware, which no roster lists.
            let blocks_move =
                votes < quorum.saturating_sub(1) && self.followers().any(|follower| !follower.can_vote());
            // A roster that lacks even its leader says nothing about the others.
            (votes < quorum && !self.lacks_leader_report()).then_some(Blocker::NoQuorum {
                votes,
                quorum,
                blocks_move,
            })
        }
    }

    /// Explains a switchover after which the previous host leads.
    pub(crate) fn why_handed_back(&self, target: MountId, name: &str) -> String {
        // A host that has remounted has another id.
        let host = self
            .followers()
            .find(|&host| host.id == target || self.name_of(host) == name);
        let cause = match host
            .and_then(|host| self.host_blocker(host))
            .filter(Blocker::blocks_move)
        {
            Some(blocker) => format!(": {blocker}"),
            None => ". See its log, and `ostrakon status`".to_owned(),
        };

        format!(
            "the previous host still leads, because {name} did not take over, or has handed back \
            leadership{cause}"
        )
    }

    /// Why this follower would not take over if the leader died now.
    pub fn why_not(&self, host: HostView<'a>) -> Option<Blocker<'a>> {
        self.host_blocker(host).or_else(|| self.cluster_blocker())
    }

    /// The names of the hosts that could take over if the leader died now.
    pub fn successors(&self) -> Vec<String> {
        let able = self.followers().filter(|&host| self.why_not(host).is_none());
        let mut names: Vec<_> = able.map(|host| self.name_of(host)).collect();
        names.sort();
        names
    }

    /// The most preferred standby that could run the service. Failing that, the best eligible host,
    /// whatever its health.
    pub(super) fn best_successor(&self) -> Option<MountId> {
        let is_fit = |&host: &HostView<'a>| {
            !self
                .host_blocker(host)
                .is_some_and(|blocker| blocker.blocks_move())
        };
        let fit = self.standbys().find(is_fit).map(|host| host.id);
        fit.or_else(|| self.bulletin()?.best_other())
    }

    /// The target of a switchover: the host with this name or address, or else the best standby.
    pub fn move_target(&self, name: Option<&str>) -> Result<HostView<'a>, String> {
        if let Some(blocker) = self.cluster_blocker().filter(Blocker::blocks_move) {
            return Err(blocker.to_string());
        }

        let job = if self.has_service() {
            "run the service"
        } else {
            "lead"
        };
        // A standby without a blocker sorts first, and then one whose blocker allows a switchover.
        let severity = |&host: &HostView<'a>| self.host_blocker(host).map(|blocker| blocker.blocks_move());
        let host = match (name, self.standbys().min_by_key(severity)) {
            (Some(name), _) => self.find(name)?,
            (None, Some(best)) => best,
            (None, None) => return Err(format!("the leader sees no other host that can {job}")),
        };

        match self.host_blocker(host).filter(Blocker::blocks_move) {
            Some(blocker) if !host.leads || matches!(blocker, Blocker::Ineligible(_)) => {
                Err(format!("{} cannot {job}: {blocker}", self.name_of(host)))
            }
            _ => Ok(host),
        }
    }

    /// Fails if the leader has reported that a stop would end in its fence. `command` can override that.
    pub fn require_clean_stop(&self, command: &str) -> Result<(), String> {
        let obstacle = self
            .leader()
            .and_then(|host| Some((host, host.voter?.stop_obstacle.as_ref()?)));
        let Some((leader, why)) = obstacle else {
            return Ok(());
        };
        Err(format!(
            "{} cannot stop cleanly, so it would be fenced: {why}. Repair that first, or accept the fence with \
             `{command} --force`",
            self.name_of(leader)
        ))
    }

    /// Fails if this host's replica could not be resynced, as it must be after it has handed over.
    pub fn require_undo_file(&self, host: HostView<'_>) -> Result<(), String> {
        let replicas = host.voter.and_then(|voter| voter.copies.as_ref());
        match replicas.and_then(|replicas| replicas.undo_obstacle.as_ref()) {
            Some(why) => Err(format!(
                "a switchover would leave the store degraded, because {} could not be resynced: {why}",
                self.name_of(host)
            )),
            None => Ok(()),
        }
    }

    fn find(&self, name: &str) -> Result<HostView<'a>, String> {
        let mut named: Vec<_> = self.hosts.iter().filter(|host| host.is_called(name)).collect();
        // A service's host may also run a plain voter.
        if named.iter().any(|host| host.role() == Role::Service) {
            named.retain(|host| host.role() == Role::Service);
        }

        match named[..] {
            [&host] => Ok(host),
            [] => Err(format!(
                "the leader sees no host {name}; expected a name or an address from `ostrakon status`"
            )),
            _ => Err(format!(
                "several hosts are named {name}. Specify the address and port of one"
            )),
        }
    }
}

/// Whether this host's gateway has failed or stopped. An invalid certificate leaves a plain URL usable.
fn has_lost_gateway(host: &HostView<'_>) -> bool {
    let serves_plain_url: Option<bool> = host
        .voter
        .filter(|voter| voter.has_invalid_certificate)
        .and_then(|voter| Some(voter.access.as_ref()?.tls.as_ref()?.has_plain_url));
    // A voter stops its gateway first.
    let has_stopped = host.stopping().is_some() && !host.has_no_gateway();
    has_stopped || (host.faults().any(|fault| fault.0 == Part::Gateway) && serves_plain_url != Some(true))
}
