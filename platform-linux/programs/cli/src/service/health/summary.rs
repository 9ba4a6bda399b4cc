//! The one-line summary of `ostrakon status`: which host serves, or why none does.
//! It uses the leader's report if there is one, and otherwise the election log on the volume.

use std::time::Duration;

use ostrakon_core::{Instant, LogEntry};
use ostrakon_daemon::report::describe_boot_wait;
use ostrakon_host::last_leader;
use ostrakon_linux_shim::untrusted::{printable, shell_word};
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_offline::Region;
use ostrakon_placement::roster::NoReplyReason;
use ostrakon_placement::{Activity, Blocker, ClusterView, LeaderReply, Subject};
use ostrakon_sys::runtime::{Found, RuntimeDir};

use super::{Health, LeaderStatus};

/// A failover that waits for a fence.
pub(super) enum PendingFailover {
    /// This host's voter has failed to fence this former leader, for this reason.
    FenceFails(LogEntry, String),
    /// This candidate has been elected after the leader that the superblock names.
    Elected(LogEntry),
    /// This host has just booted, and lets this last leader go first until this time.
    BootWait(LogEntry, Instant),
}

fn successors(view: &ClusterView<'_>) -> String {
    match &view.successors()[..] {
        [] => "; no other host can take over".to_owned(),
        names => format!("; {} could take over", names.join(", ")),
    }
}

impl Health<'_> {
    pub(super) fn is_about_service(&self) -> bool {
        self.subject == Subject::Service || self.view().has_service()
    }

    pub(super) fn leader_summary(&self) -> String {
        let view = self.view();
        printable(match (&self.leader, view.leader()) {
            (LeaderStatus::Answers(_, reply), Some(leader)) => {
                let mut text = format!("{} leads in term {}", view.name_of(leader), reply.server.term);
                text.extend(leader.stopping().map(|_| " and is stopping"));
                text.extend(self.store_fault().map(|fault| format!(", but {fault}")));
                text.extend(view.replicas().map(|replicas| {
                    if replicas.count == 2 {
                        "; replicas in sync"
                    } else {
                        "; DEGRADED"
                    }
                }));
                text + &successors(&view)
            }
            (LeaderStatus::Answers(addr, reply), None) if reply.lacks_admin => format!(
                "the leader at {addr} responds, in term {}. It does not report who could take over: {}",
                reply.server.term,
                LeaderReply::LACKS_ADMIN
            ),
            (LeaderStatus::Answers(addr, reply), None) => format!(
                "the leader at {addr} responds, in term {}. It does not report who could take over{}",
                reply.server.term,
                if reply.roster.is_some() {
                    ", and may be starting or stopping"
                } else {
                    ""
                }
            ),
            (LeaderStatus::Stopping(addr), _) => {
                format!("the leader at {addr} is stopping, and all other nodes are leaving too")
            }
            (LeaderStatus::CutOff(addr), _) => format!(
                "this host has no link or no route to the leader at {addr}, so it cannot tell whether that \
                 serves. Check from another host"
            ),
            (LeaderStatus::TableFull(addr), _) => {
                format!(
                    "the leader at {addr} is alive, but cannot be queried, because {}",
                    NoReplyReason::table_full()
                )
            }
            (LeaderStatus::None | LeaderStatus::Unresponsive(_) | LeaderStatus::Unreachable(_), _) => {
                self.why_no_answer()
            }
        })
    }

    /// What the election log and this host's recorded fence failures show, if no leader is alive.
    pub(super) fn pending_failover(&self) -> Option<PendingFailover> {
        if !matches!(self.leader, LeaderStatus::None | LeaderStatus::Unresponsive(_)) {
            return None;
        }

        let volume = self.volume.state().volume;
        let runtime = RuntimeDir::default_dir();
        // A note counts only while a voter still runs on this host. The random rid matches no node, so
        // `neighbour` excludes none.
        let has_voter = runtime.neighbour(volume, entropy::rid()).is_some();
        if has_voter
            && let Some(until) = runtime.boot_wait_end(volume)
            && clock::now() < until
            && let Some(leader) = last_leader(&self.volume)
        {
            return Some(PendingFailover::BootWait(leader, until));
        }

        // These are the elected leaders that may still write, oldest first.
        let live_entries = Region::read(&self.volume).live_entries(self.volume.view().silent_up_to());
        let mut victims = live_entries.values().filter(|entry| !entry.fence_confirmed);
        match victims.find_map(|victim| Some((victim, runtime.unfenced(volume, victim.ballot)?))) {
            Some((&victim, why)) if has_voter => Some(PendingFailover::FenceFails(victim, why)),
            // A second entry means that a successor was elected, and has not yet replaced its predecessor.
            _ if live_entries.len() > 1 => live_entries
                .into_values()
                .next_back()
                .filter(|candidate| !matches!(runtime.look(volume, candidate.ballot.rid), Found::Dead))
                .map(PendingFailover::Elected),
            _ => None,
        }
    }

    /// Explains an unresponsive or missing leader.
    fn why_no_answer(&self) -> String {
        if self.volume.shows_split_brain() {
            return "no host serves, because the replicas have diverged (split brain)".to_owned();
        }

        let pending = self.pending_failover();
        if let Some(PendingFailover::Elected(candidate)) = &pending
            && let Some(why) =
                RuntimeDir::default_dir().fence_wait(self.volume.state().volume, candidate.ballot.rid)
        {
            return format!("a failover has begun: {why}");
        }

        match (pending, &self.leader) {
            // A monitor may show only the summary, so it has the command.
            (Some(PendingFailover::FenceFails(victim, why)), _) => format!(
                "blocked, because this host cannot fence the leader at {}: {why}. Fix the fencing \
                 configuration. Or make sure that the leader's host is powered off, and run \
                 `ostrakon fence {} {} --confirmed` on this host. A false confirmation can cause split \
                 brain",
                victim.addr,
                shell_word(self.name),
                victim.ballot
            ),
            (Some(PendingFailover::BootWait(leader, until)), _) => {
                describe_boot_wait(&shell_word(self.name), leader.ballot, leader.addr, until)
            }
            (Some(PendingFailover::Elected(_)), LeaderStatus::Unresponsive(addr)) => {
                format!("the leader at {addr} does not respond, and a failover has begun but not finished")
            }
            (None, LeaderStatus::Unresponsive(addr)) => format!(
                "the leader at {addr} does not respond. It is down or unreachable, and no other host has \
                 taken over. See each host's log"
            ),
            (_, LeaderStatus::Unreachable(addr)) => {
                format!(
                    "the leader at {addr} is alive, but does not respond to this host. Retry, and check the \
                     network, and that leader's disk"
                )
            }
            _ => "there is no leader".to_owned(),
        }
    }

    /// Where the service runs, or why it does not.
    pub(super) fn service_summary(&self) -> String {
        let view = self.view();
        let Some((bulletin, host)) = view
            .bulletin()
            .and_then(|bulletin| Some((bulletin, bulletin.leading()?)))
        else {
            return match &self.leader {
                LeaderStatus::Answers(addr, reply) if !reply.lacks_admin && !view.lacks_leader_report() => {
                    format!(
                        "stopped, because the leader at {addr} runs no service. It hands over once a host \
                         that is configured for the service can lead, unless the data is mounted outside \
                         ostrakon"
                    )
                }
                _ => self.leader_summary(),
            };
        };

        let target = bulletin.heir().and_then(|id| bulletin.hosts.get(&id));
        let manual_mount = bulletin.mounted_by_hand();
        let age = Duration::from_secs(clock::unix_ms().saturating_sub(host.since_ms) / 1000);
        let mut text = match (&host.activity, &host.obstacle) {
            (Activity::Idle | Activity::Settling, _)
                if bulletin.directives.maintenance || manual_mount.is_some() =>
            {
                "stopped".to_owned()
            }
            (Activity::Idle, _) if view.is_leader_stopping() => {
                format!("stopped, because the leader {} is stopping", host.node)
            }
            (Activity::Idle, Some(_)) if target.is_none() => {
                "stopped, because no host is eligible to run it".to_owned()
            }
            (Activity::Idle, _) => "about to start".to_owned(),
            (Activity::Settling, _) => format!("about to start on {}, which {}", host.node, host.activity),
            (activity, _) => format!(
                "on {} for {}: {activity}",
                host.node,
                humantime::format_duration(age)
            ),
        };

        if host.activity != Activity::Idle {
            text += &successors(&view);
        }
        text.extend(target.map(|host| format!("; moving to {}", host.node)));
        if bulletin.directives.maintenance {
            text += "; in maintenance";
        }
        text.extend(manual_mount.map(|host| format!("; {}", Blocker::ManualMount(&host.node))));
        printable(text)
    }
}
