//! The *bulletin*: the cluster-wide service status, which the leader (the *server*) builds from each
//! host's report, and which every host polls. This file has its JSON types, and the rules that derive
//! from it the switchover target and each host's election priority.

use std::collections::BTreeMap;
use std::fmt;

use ostrakon_core::Eagerness;
use serde::{Deserialize, Serialize};

use super::stamps::Announcement;

/// A node's rid: its random id, which is new each time it joins the cluster.
pub type MountId = u64;

/// Orders directives: the term of the leader that accepted one, and a counter.
pub(crate) type Version = (u64, u64);

/// The operator's cluster-wide settings. Each host keeps a copy, and the newest version wins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Directives {
    pub(super) version: Version,
    /// No host starts, stops or moves the service.
    pub maintenance: bool,
    /// The version of the last cleanup. A host forgets its failures when this changes.
    pub cleaned: Version,
}

/// Whether a host has persisted its directives. It applies them either way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Saving {
    /// The directives outlast a restart.
    #[default]
    Done,
    /// The write is in progress.
    Pending,
    /// The write has failed, and is tried again.
    Failed,
}

/// Why a host may not run the service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// This network interface has no carrier.
    NoLink(String),
    /// The operator has put the host on standby.
    Standby,
    /// The service has failed too often on this host.
    Failures,
}

/// The state of the service on a host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// Nothing of the service runs.
    #[default]
    Idle,
    /// The host waits for the last write of a fenced leader.
    Settling,
    /// The service is not ready yet.
    Starting,
    /// The service runs, and nothing checks it.
    Running,
    /// The service runs, and its last check was good.
    Healthy,
    /// The service runs, and its last check has failed for this reason.
    Failing(String),
    /// The service was asked to end.
    Stopping,
}

/// The state of one host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostReport {
    /// The name of the host.
    pub node: String,
    /// The host's position in the list of preferred nodes. The best is 0.
    pub rank: usize,
    /// `None` if the host may run the service.
    pub obstacle: Option<Obstacle>,
    /// Whether the host has mounted a filesystem of the service outside the service.
    #[serde(default)]
    pub mounted_by_hand: bool,
    /// Whether the host's last self-test found that others could not fence it.
    #[serde(default)]
    pub is_unfenceable: bool,
    /// A hash of the service file with which the host started.
    #[serde(default)]
    pub file_hash: Option<u64>,
    /// The state of the service there.
    pub activity: Activity,
    /// When the service last started there, in milliseconds since 1970.
    pub since_ms: u64,
    /// The supervisor of the service, for `nsenter`.
    pub pid: Option<u32>,
    /// The number of failures that have not yet expired or been cleaned up.
    pub failures: u32,
    /// The reason for the most recent failure.
    pub last_failure: Option<String>,
    /// This host's copy of the directives.
    pub directives: Directives,
    /// Whether that copy is on the host's disk.
    #[serde(default)]
    pub saving: Saving,
    /// The newest stamp of the service's filesystems that the host knows of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<Box<Announcement>>,
}

/// A message to the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// The state of the sender.
    Report(HostReport),
    /// Hand the service over to this host.
    Move(MountId),
    /// Begin or end maintenance.
    Maintenance(bool),
    /// Forget all failures.
    Cleanup,
}

/// The service status of all hosts, as the leader knows it.
#[doc(alias = "service status")]
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Bulletin {
    /// The leader's id.
    pub leader: MountId,
    /// The newest directives.
    pub directives: Directives,
    /// The switchover target, if the operator or the leader has chosen one explicitly.
    pub target: Option<MountId>,
    /// The hosts that have contacted the leader recently.
    pub hosts: BTreeMap<MountId, HostReport>,
}

impl Activity {
    /// Whether the service is ready, and not known to fail.
    pub const fn works(&self) -> bool {
        matches!(self, Self::Running | Self::Healthy)
    }
}

impl Bulletin {
    /// The report of the host that leads.
    pub fn leading(&self) -> Option<&HostReport> {
        self.hosts.get(&self.leader)
    }

    pub fn works(&self) -> bool {
        self.leading().is_some_and(|host| host.activity.works())
    }

    /// A host that has mounted a filesystem of the service outside the service.
    pub fn mounted_by_hand(&self) -> Option<&HostReport> {
        self.hosts.values().find(|host| host.mounted_by_hand)
    }

    /// The best host, other than the leader, that may run the service.
    pub(crate) fn best_other(&self) -> Option<MountId> {
        let others = self.hosts.iter().filter(|&(&id, _)| id != self.leader);
        let eligible = others.filter(|(_, host)| host.obstacle.is_none());
        eligible.min_by_key(|(_, host)| host.rank).map(|(&id, _)| id)
    }

    /// Whether another host could take over now. False while a host has the data mounted manually,
    /// because a new leader would start the service before it learns of that.
    pub(crate) fn has_successor(&self) -> bool {
        self.best_other().is_some() && self.mounted_by_hand().is_none()
    }

    /// The host to which the leader should hand over now.
    #[doc(alias = "switchover target")]
    pub fn heir(&self) -> Option<MountId> {
        if self.directives.maintenance || !self.has_successor() {
            return None;
        }
        let must_go = self.leading().is_some_and(|leader| leader.obstacle.is_some());
        match self.target {
            None if must_go => self.best_other(),
            target => target,
        }
    }
}

/// How soon a host becomes a candidate. `bulletin` is the last one that it has fetched, and `best`
/// is the standby that should go first.
pub(super) fn eagerness(
    id: MountId,
    own: &HostReport,
    bulletin: Option<&Bulletin>,
    best: Option<MountId>,
) -> Eagerness {
    // Without a bulletin, only the most preferred rank, 0, counts as the best. With a bulletin but no
    // standby, this is `None`, and any rank does.
    let best_rank = bulletin.map_or(Some(0), |bulletin| Some(bulletin.hosts[&best?].rank));
    match (&own.obstacle, bulletin.and_then(Bulletin::heir)) {
        // A host without a link could not run the service, so it must not win.
        (Some(Obstacle::NoLink(_)), _) => Eagerness::Unwilling,
        (None, Some(target)) if target == id => Eagerness::Invited,
        (None, None) if best_rank.is_none_or(|best| own.rank <= best) => Eagerness::Usual,
        _ => Eagerness::Reluctant,
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLink(nic) => write!(f, "{nic} has no link"),
            Self::Standby => f.write_str("on standby"),
            Self::Failures => f.write_str(
                "too many failures, so it tries again only if no other host can (run `ostrakon cleanup`)",
            ),
        }
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("stopped"),
            Self::Settling => f.write_str("waits for the last write of a fenced leader"),
            Self::Starting => f.write_str("starting"),
            Self::Running => f.write_str("running"),
            Self::Healthy => f.write_str("running, healthy"),
            Self::Failing(why) => write!(f, "running, but {why}"),
            Self::Stopping => f.write_str("stopping"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Eagerness::{Invited, Reluctant, Unwilling, Usual};

    /// Host 0 leads, and the hosts have these ranks.
    fn bulletin(ranks: &[usize]) -> Bulletin {
        let host = |&rank| HostReport {
            rank,
            ..HostReport::default()
        };
        Bulletin {
            hosts: (0..).zip(ranks.iter().map(host)).collect(),
            ..Bulletin::default()
        }
    }

    fn all(bulletin: &Bulletin) -> Vec<Eagerness> {
        let of = |(&id, host)| eagerness(id, host, Some(bulletin), bulletin.best_other());
        bulletin.hosts.iter().map(of).collect()
    }

    fn block(bulletin: &mut Bulletin, id: MountId, obstacle: Obstacle) {
        bulletin.hosts.get_mut(&id).unwrap().obstacle = Some(obstacle);
    }

    #[test]
    fn no_host_is_delayed_without_preferences() {
        assert_eq!(all(&bulletin(&[0, 0, 0])), [Usual; 3]);
    }

    #[test]
    fn best_eligible_host_is_preferred() {
        let mut bulletin = bulletin(&[0, 1, 2]);
        assert_eq!(all(&bulletin), [Usual, Usual, Reluctant]);
        block(&mut bulletin, 1, Obstacle::Failures);
        assert_eq!(all(&bulletin), [Usual, Reluctant, Usual]);
        block(&mut bulletin, 2, Obstacle::NoLink("eth0".to_owned()));
        assert_eq!(all(&bulletin), [Usual, Reluctant, Unwilling]);
    }

    #[test]
    fn cold_start_delays_all_but_preferred_host() {
        let hosts = bulletin(&[0, 1]).hosts;
        assert_eq!(
            [0, 1].map(|id| eagerness(id, &hosts[&id], None, None)),
            [Usual, Reluctant]
        );
    }

    #[test]
    fn handover_needs_a_trigger_and_is_blocked_by_maintenance() {
        let mut bulletin = bulletin(&[2, 1, 0]);
        assert_eq!(bulletin.heir(), None, "a preference is no reason");
        block(&mut bulletin, 0, Obstacle::Standby);
        assert_eq!(all(&bulletin), [Reluctant, Reluctant, Invited]);
        bulletin.target = Some(1);
        assert_eq!(all(&bulletin), [Reluctant, Invited, Reluctant]);
        bulletin.directives.maintenance = true;
        assert_eq!(bulletin.heir(), None);
    }
}
