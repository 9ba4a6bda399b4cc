//! `ostrakon move`, `standby`, `maintenance` and `cleanup`.
//!
//! Each sends its request, waits until the leader reports the effect, and prints the cluster's status.
//! The *bulletin* is the service status that the leader publishes. A *directive* is a cluster-wide
//! setting in it, such as maintenance mode, that every host persists.

use std::path::PathBuf;

use ostrakon_core::Duration;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_placement::roster::{ARRIVAL_TIME, AdminClient, MoveError, UncleanStop};
use ostrakon_placement::{
    Activity, Bulletin, Directives, HostReport, Message, MountId, Obstacle, Progress, Saving,
};

use super::args::parse_node;
use super::cluster::Cluster;
use super::{replicas, standby};
use crate::{Exit, show};

/// The commands that change where and whether a service runs.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Switch a service or the leadership over to another host.
    ///
    /// The command waits until the service is ready there. It leaves no location constraint behind.
    ///
    /// Without a service, as for `ostrakon etcd`, the leader hands over to the other host, which you
    /// can identify by name or by --server-addr.
    ///
    /// In replicated mode, the command first waits for a running resync, and after the switchover
    /// until both replicas are in sync again. It fails after --wait-ms without resync progress.
    Move {
        #[command(flatten)]
        common: Common,
        /// Target host [default: the best other host]
        host: Option<String>,
        /// Move even if the leader cannot stop cleanly, as with a dead storage path. It is then fenced
        #[arg(long)]
        force: bool,
    },
    /// Keep a service off a host, even across reboots.
    ///
    /// If the service runs there it moves, or stops if no other host is eligible. The host still votes.
    /// If the leader cannot reach that host, the setting is only recorded locally and the exit code is
    /// nonzero.
    Standby {
        #[command(flatten)]
        common: Common,
        /// Make the host eligible again. The service does not move back
        #[arg(long)]
        off: bool,
        /// The name of the host. The default is this host
        #[arg(long, value_name = "NAME", value_parser = parse_node)]
        node: Option<String>,
        /// Proceed even if the service cannot stop cleanly on that host. The host is then fenced
        #[arg(long, conflicts_with = "off")]
        force: bool,
    },
    /// Suspend management of a service on all hosts.
    ///
    /// During maintenance, failed checks and lost links are ignored and no host starts the service. Its
    /// host is still fenced if it dies. If PROGRAM exits, its filesystems and addresses are released.
    Maintenance {
        #[command(flatten)]
        common: Common,
        /// End maintenance mode, and start the service if it is not running
        #[arg(long)]
        off: bool,
    },
    /// Reset a service's failure counts on all hosts, and forget fenced hosts.
    Cleanup {
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct Common {
    /// A configuration name in /etc/ostrakon, a configuration file, or a device
    service: PathBuf,
    /// How long to wait for the result. The command stays in effect afterwards
    #[arg(long, value_name = "MS", default_value_t = 200_000, value_parser = crate::mount_args::milliseconds(1_000))]
    wait_ms: u64,
}

/// A command's result. A failure has an exit code and a message.
type Outcome = Result<(), (Exit, String)>;
type Step = Progress<Outcome>;

pub(crate) fn run(command: &Command) -> Result<Exit, Exit> {
    let (Command::Move { common, .. }
    | Command::Standby { common, .. }
    | Command::Maintenance { common, .. }
    | Command::Cleanup { common }) = command;
    let cluster = Cluster::of(&common.service)?;
    if !cluster.has_service() && !matches!(command, Command::Move { .. }) {
        return Err(Exit::Usage.because(format_args!(
            "{} runs no service, and this command applies only to services. To transfer leadership, use \
             `ostrakon move`",
            cluster.name
        )));
    }

    let is_replicated = cluster.open_for_control()?.mirror().is_some();
    let wait_limit = Duration::from_millis(common.wait_ms);

    match command {
        Command::Move { host, force, .. } => {
            let unclean_stop = if *force {
                UncleanStop::Accepted
            } else {
                UncleanStop::Refused
            };
            let status_client = cluster.status_client();
            let outcome = switch_over(
                &cluster,
                &status_client,
                host.as_deref(),
                wait_limit,
                is_replicated,
                unclean_stop,
            );
            finish(&cluster, &status_client, outcome)
        }
        Command::Standby { off, node, force, .. } => {
            let node = node.clone().unwrap_or_else(|| cluster.own_node());
            if !off && !force {
                standby::require_clean_stop(&cluster, &node)?;
            }

            let was_connected = standby::set(&cluster, &node, !off, wait_limit)?;
            follow(&cluster, wait_limit, |bulletin| {
                await_standby(bulletin, &node, !off, was_connected)
            })
        }
        Command::Maintenance { off, .. } => {
            let decide = send_directive(Message::Maintenance(!off), |now| now.maintenance != *off);
            follow(&cluster, wait_limit, decide)
        }
        Command::Cleanup { .. } => {
            // A cleanup shows only as an increase of `cleaned`, so compare with the first bulletin.
            let mut before = None;
            let decide = send_directive(Message::Cleanup, |now| {
                now.cleaned > *before.get_or_insert(now.cleaned)
            });
            follow(&cluster, wait_limit, decide)
        }
    }
}

/// Passes each bulletin to `decide` until that is done or the time is over, and then prints the status.
fn follow(
    cluster: &Cluster,
    wait_limit: Duration,
    mut decide: impl FnMut(&Bulletin) -> Step,
) -> Result<Exit, Exit> {
    // The error for a timeout depends on whether a leader has responded at all.
    let mut timeout = (Exit::Down, "no leader responds");
    let result = cluster.follow_status(None, wait_limit, |snapshot| {
        timeout = (
            Exit::Failed,
            "timed out waiting for the result. The command stays in effect: see `ostrakon status`",
        );
        decide(&snapshot.bulletin)
    })?;

    finish(
        cluster,
        &cluster.status_client(),
        result.unwrap_or(Err((timeout.0, timeout.1.to_owned()))),
    )
}

/// Prints the status after a command, and then the command's error.
fn finish(cluster: &Cluster, client: &AdminClient<'_>, outcome: Outcome) -> Result<Exit, Exit> {
    cluster.fail_if_interrupted()?;
    let health = cluster.health_through(client)?;
    cluster.fail_if_interrupted()?;
    let printed = show::print_text(&health.text());
    outcome.map(|()| printed).map_err(|(exit, why)| {
        // A service command that was accepted but timed out stays in effect, so do not report "down".
        let is_down = !(health.has_responded() || (cluster.has_service() && exit == Exit::Failed));
        if is_down { Exit::Down } else { exit }.because(printable(why))
    })
}

/// On a replicated volume, success means that both replicas are in sync under the chosen leader. Otherwise the status
/// follows at once, so `status_client` gets the switchover's connection.
fn switch_over(
    cluster: &Cluster,
    status_client: &AdminClient<'_>,
    host: Option<&str>,
    timeout: Duration,
    is_replicated: bool,
    unclean_stop: UncleanStop,
) -> Outcome {
    let resynced = if is_replicated {
        Some(replicas::await_running_resync(cluster, timeout))
    } else {
        None
    };

    let client = cluster.client().with_long_timeout();
    let next = (!is_replicated).then_some(status_client);
    let moved = client.with_one_link(next, || {
        client.switch_over(host, ARRIVAL_TIME, timeout, unclean_stop)
    });

    // A rejected target is a more specific error than a failed resync, so it takes precedence.
    match (moved, resynced) {
        (Err(MoveError::Refused(why)), _) => return Err((Exit::Refused, why)),
        (Err(error), _) => Err(error.into()),
        (Ok(_), None) => Ok(()),
        // `Ok(None)` means that no switchover was needed.
        (Ok(None), Some(resynced)) => {
            resynced.map_err(|why| format!("that host is already the leader, but {why}"))
        }
        (Ok(Some(_)), Some(_)) => replicas::await_in_sync(cluster, timeout)
            .map_err(|why| format!("leadership has moved, but {why}")),
    }
    .map_err(|why| (Exit::Failed, why))
}

/// Returns a callback that sends a directive and waits until every connected host has persisted it. A
/// failover can lose the directive, so it is resent to each new leader until `has_arrived` holds.
fn send_directive(
    message: Message,
    mut has_arrived: impl FnMut(&Directives) -> bool,
) -> impl FnMut(&Bulletin) -> Step {
    let mut sent_to = None;
    move |bulletin| {
        match (has_arrived(&bulletin.directives), sent_to) {
            (true, Some(_)) => await_saving(bulletin),
            // This leader got the directive, yet its bulletin shows another setting.
            (false, Some(server)) if server == bulletin.leader => Progress::Done(Err((
                Exit::Failed,
                "another command has superseded this one".to_owned(),
            ))),
            // Send at least once, to supersede an older directive stored on a host that is down.
            _ => {
                sent_to = Some(bulletin.leader);
                Progress::Send(message.clone())
            }
        }
    }
}

/// Done once every connected host has persisted the current directives, or has failed to.
fn await_saving(bulletin: &Bulletin) -> Step {
    let mut hosts = bulletin.hosts.values();
    let is_behind =
        |host: &HostReport| host.directives != bulletin.directives || host.saving == Saving::Pending;
    if hosts.clone().any(is_behind) {
        return Progress::Wait;
    }

    let Some(host) = hosts.find(|host| host.saving == Saving::Failed) else {
        return Progress::Done(Ok(()));
    };
    let why = format!(
        "the command is in effect, but {} cannot save it, and will lose it at a restart. See that host's log",
        host.node
    );
    Progress::Done(Err((Exit::Failed, why)))
}

pub(super) fn find_host<'a>(bulletin: &'a Bulletin, name: &str) -> Result<(MountId, &'a HostReport), String> {
    match bulletin
        .hosts
        .iter()
        .filter(|(_, host)| host.node == name)
        .collect::<Vec<_>>()[..]
    {
        [(&id, host)] => Ok((id, host)),
        [] => Err(format!(
            "no host named {name} is connected to the leader; expected one of the hosts listed above"
        )),
        _ => Err(format!(
            "several hosts are called {name}. Set a unique --node on each"
        )),
    }
}

/// Done once the host has applied its standby setting, and the service is running or has nowhere to run.
fn await_standby(bulletin: &Bulletin, node: &str, on: bool, was_connected: bool) -> Step {
    let host = match find_host(bulletin, node) {
        Ok((_, host)) => host,
        // The host has handed over, and has not reported to the new leader yet.
        Err(_) if was_connected && !bulletin.works() => return Progress::Wait,
        Err(_) if was_connected => return Progress::Done(Ok(())),
        Err(why) => {
            let why = format!(
                "the setting was saved on this host, but not confirmed: {why}. Check the name. If {node} is \
                 another host, run the command there. If this host has a different name, pass that to --node"
            );
            return Progress::Done(Err((Exit::Failed, why)));
        }
    };

    let has_noticed = if on {
        matches!(host.obstacle, Some(Obstacle::Standby | Obstacle::NoLink(_)))
            && host.activity == Activity::Idle
    } else {
        host.obstacle != Some(Obstacle::Standby)
    };
    let can_run =
        bulletin.hosts.values().any(|host| host.obstacle.is_none()) && bulletin.mounted_by_hand().is_none();
    // During maintenance no host starts the service, so there is no move to wait for.
    if bulletin.directives.maintenance || (has_noticed && (bulletin.works() || !can_run)) {
        Progress::Done(Ok(()))
    } else {
        Progress::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step of `maintenance` after its order to host 1, if this leader is not in maintenance.
    fn step_without_effect(leader: MountId) -> Step {
        let of = |leader| Bulletin {
            leader,
            ..Bulletin::default()
        };
        let mut command = send_directive(Message::Maintenance(true), |now| now.maintenance);
        assert!(matches!(command(&of(1)), Progress::Send(_)));
        command(&of(leader))
    }

    #[test]
    fn resends_directive_lost_in_failover() {
        assert!(matches!(step_without_effect(2), Progress::Send(_)));
    }

    #[test]
    fn standby_command_fails_for_never_seen_host() {
        let step = |was_heard| await_standby(&Bulletin::default(), "b", true, was_heard);
        assert!(matches!(step(true), Progress::Wait));
        assert!(matches!(step(false), Progress::Done(Err(_))));
    }

    /// Otherwise two opposite commands would undo each other until their time is over.
    #[test]
    fn directive_that_another_command_has_replaced_is_not_sent_again() {
        assert!(matches!(step_without_effect(1), Progress::Done(Err(_))));
    }
}
