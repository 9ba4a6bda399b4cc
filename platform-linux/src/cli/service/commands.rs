//! `ostrakon move`, `standby`, `maintenance` and `cleanup`.

use std::path::PathBuf;

use ostrakon_core::platform::time::Duration;

use super::args::parse_node;
use super::cluster::Cluster;
use super::{standby, status, voters};
use crate::cli::{Exit, show};
use crate::placement::{
    Activity, Bulletin, Directives, Edition, HostReport, Message, MountId, Obstacle, Progress, Saving,
};
use crate::untrusted::printable;

/// How long a command waits for a host that the server does not hear. Right after an election,
/// the server has not heard every host yet.
pub(super) const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// The commands that change where and whether a service runs.
#[derive(clap::Subcommand, Debug)]
pub(in crate::cli) enum Command {
    /// Switch a service or the leadership over to another host.
    ///
    /// The command waits until the service is ready there. It leaves no location constraint behind.
    ///
    /// Without a service, as for `ostrakon etcd`, the leader hands over to the other host, which you
    /// can identify by name or by --server-addr.
    Move {
        #[command(flatten)]
        common: Common,
        /// Target host [default: the best other host]
        host: Option<String>,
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
    },
    /// Suspend management of a service on all hosts.
    ///
    /// During maintenance, failed checks and lost links are ignored and no host starts the service. Its
    /// host is still fenced if it dies. If PROGRAM exits, its filesystems and addresses are released.
    Maintenance {
        #[command(flatten)]
        common: Common,
        /// End the maintenance. A service that does not run is started
        #[arg(long)]
        off: bool,
    },
    /// Reset a service's failure counts on all hosts.
    Cleanup {
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Common {
    /// The name of the service or unit in /etc/ostrakon, its file, or its device
    service: PathBuf,
    /// How long to wait for the result. The command stays in effect afterwards
    #[arg(long, value_name = "MS", default_value_t = 120_000, value_parser = crate::cli::mount_args::milliseconds(1_000))]
    wait_ms: u64,
}

/// The end of a command: the exit code, and the reason if it failed.
type Step = Progress<Result<(), (Exit, String)>>;

pub(in crate::cli) fn run(command: &Command) -> Result<Exit, Exit> {
    let (Command::Move { common, .. }
    | Command::Standby { common, .. }
    | Command::Maintenance { common, .. }
    | Command::Cleanup { common }) = command;
    let cluster = Cluster::of(&common.service)?;
    match command {
        _ if cluster.has_service => {}
        Command::Move { host, .. } => {
            return voters::move_leader(&cluster, host.as_deref(), Duration::from_millis(common.wait_ms));
        }
        _ => {
            return Err(Exit::Usage.because(format_args!(
                "{} runs no service, and this command is for services. `ostrakon move` lets another host lead",
                cluster.name
            )));
        }
    }
    let steer = |decide: &mut dyn FnMut(&Bulletin) -> Step| {
        follow(&cluster, common, &mut |edition| decide(&edition.bulletin))
    };
    match command {
        Command::Move { host, .. } => {
            cluster.await_edition(ARRIVAL_TIME, |edition| choose(edition, host.as_deref()).is_ok())?;
            let mut order = None;
            follow(&cluster, common, &mut |edition| {
                move_service(edition, host.as_deref(), &mut order)
            })
        }
        Command::Standby { off, node, .. } => {
            let (node, was_heard) = standby::order(
                &cluster,
                node.as_deref(),
                !off,
                Duration::from_millis(common.wait_ms),
            )?;
            steer(&mut |bulletin| await_standby(bulletin, &node, !off, was_heard))
        }
        Command::Maintenance { off, .. } => steer(&mut direct(Message::Maintenance(!off), |now| {
            now.maintenance != *off
        })),
        Command::Cleanup { .. } => {
            let mut before = None;
            steer(&mut direct(Message::Cleanup, |now| {
                now.cleaned > *before.get_or_insert(now.cleaned)
            }))
        }
    }
}

/// Runs a command to its end, and prints the status.
fn follow(
    cluster: &Cluster,
    common: &Common,
    decide: &mut dyn FnMut(&Edition) -> Step,
) -> Result<Exit, Exit> {
    let mut last = None;
    let result = cluster.visit(Duration::from_millis(common.wait_ms), |edition| {
        decide(last.insert(edition.clone()))
    })?;
    let Some(last) = last else {
        if cluster.was_interrupted() {
            return Err(Exit::Failed.because("interrupted before the leader had answered"));
        }
        let why = status::without_server(cluster)?;
        return Err(Exit::Down.because(format_args!("no server answers. The service is {why}")));
    };
    let printed = show::print_line(&status::text(cluster, &status::summary(&last), Some(&last)));
    match result {
        Some(Ok(())) => Ok(printed),
        Some(Err((exit, why))) => Err(exit.because(why)),
        None => Err(Exit::Failed
            .because("the result has not come yet. The order stays in force: see `ostrakon status`")),
    }
}

/// Sends a directive, and waits until every host has it on its disk. A server that dies may lose
/// the directive, so each new server gets it unless it `has_arrived`.
fn direct(
    message: Message,
    mut has_arrived: impl FnMut(&Directives) -> bool,
) -> impl FnMut(&Bulletin) -> Step {
    let mut sent_to = None;
    move |bulletin| {
        match (has_arrived(&bulletin.directives), sent_to) {
            (true, Some(_)) => await_saving(bulletin),
            (false, Some(server)) if server == bulletin.leader => Progress::Done(Err((
                Exit::Failed,
                "another command has replaced this order".to_owned(),
            ))),
            // Send at least once, to outrank an older directive of a host that is off.
            _ => {
                sent_to = Some(bulletin.leader);
                Progress::Send(message.clone())
            }
        }
    }
}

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
        "the order is in force, but {} cannot save it, and forgets it at a restart. The log of that host says why",
        host.node
    );
    Progress::Done(Err((Exit::Failed, printable(why))))
}

/// `order` is the old leader and the target, once the order was sent.
pub(super) fn move_service(
    edition: &Edition,
    name: Option<&str>,
    order: &mut Option<(MountId, MountId)>,
) -> Step {
    let failed = |why: &str| Progress::Done(Err((Exit::Failed, why.to_owned())));
    let bulletin = &edition.bulletin;
    match *order {
        None => match choose(edition, name) {
            Ok(to) if to == bulletin.leader => Progress::Done(Ok(())),
            Ok(to) => {
                *order = Some((bulletin.leader, to));
                Progress::Send(Message::Move(to))
            }
            Err(why) => Progress::Done(Err((Exit::Refused, why))),
        },
        Some((_, to)) if bulletin.leader == to && status::works(bulletin) => Progress::Done(Ok(())),
        Some((_, to)) if bulletin.leader == to || bulletin.target == Some(to) => Progress::Wait,
        Some((from, _)) if bulletin.leader == from => {
            failed("the service did not move. The log of each host says why")
        }
        Some(_) => failed("another host has taken over. The log of the chosen host says why"),
    }
}

/// The target of a move. A move needs no fence, so a host that only cannot fence will do.
pub(super) fn choose(edition: &Edition, name: Option<&str>) -> Result<MountId, String> {
    let bulletin = &edition.bulletin;
    if bulletin.directives.maintenance {
        return Err(
            "the service is in maintenance. End that first, with `ostrakon maintenance SERVICE --off`"
                .to_owned(),
        );
    }
    if let Some(host) = bulletin.mounted_by_hand() {
        return Err(status::hand_mount(host));
    }
    let Some(name) = name else {
        let mut able = bulletin.clone();
        able.hosts.retain(|&id, _| edition.cannot_run(id).is_none());
        return able
            .best_other()
            .ok_or("no other host may run the service".to_owned());
    };
    let (id, host) = find(bulletin, name)?;
    if let Some(why) = edition.cannot_run(id) {
        return Err(printable(format!(
            "{name} cannot run the service: {why}. Fix that, and run `ostrakon cleanup SERVICE`"
        )));
    }
    let refusal = |obstacle| Err(printable(format!("{name} may not run the service: {obstacle}")));
    host.obstacle.as_ref().map_or(Ok(id), refusal)
}

pub(super) fn find<'a>(bulletin: &'a Bulletin, name: &str) -> Result<(MountId, &'a HostReport), String> {
    match Vec::from_iter(bulletin.hosts.iter().filter(|(_, host)| host.node == name))[..] {
        [(&id, host)] => Ok((id, host)),
        [] => Err(format!(
            "the leader hears no host {name}; expected one of those above"
        )),
        _ => Err(format!(
            "several hosts are called {name}. Give each its own --node"
        )),
    }
}

/// Waits until the host has noticed its standby, and the service has found its place.
fn await_standby(bulletin: &Bulletin, node: &str, on: bool, was_heard: bool) -> Step {
    let host = match find(bulletin, node) {
        Ok((_, host)) => host,
        // The host has handed over, and has not reported to the new server yet.
        Err(_) if was_heard && !status::works(bulletin) => return Progress::Wait,
        Err(_) if was_heard => return Progress::Done(Ok(())),
        Err(why) => {
            let why = format!(
                "this is noted, but not confirmed: {why}. Check the name. If {node} is another host, run the \
                 command there. If this host has another name, give --node with that one"
            );
            return Progress::Done(Err((Exit::Failed, why)));
        }
    };
    let has_noticed = match on {
        true => {
            matches!(host.obstacle, Some(Obstacle::Standby | Obstacle::NoLink(_)))
                && host.activity == Activity::Idle
        }
        false => host.obstacle != Some(Obstacle::Standby),
    };
    let can_run =
        bulletin.hosts.values().any(|host| host.obstacle.is_none()) && bulletin.mounted_by_hand().is_none();
    match bulletin.directives.maintenance || has_noticed && (status::works(bulletin) || !can_run) {
        true => Progress::Done(Ok(())),
        false => Progress::Wait,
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
        let mut command = direct(Message::Maintenance(true), |now| now.maintenance);
        assert!(matches!(command(&of(1)), Progress::Send(_)));
        command(&of(leader))
    }

    #[test]
    fn a_move_avoids_a_host_that_cannot_run_the_service() {
        let mut edition = Edition::default();
        for id in 0..3 {
            edition.bulletin.hosts.entry(id).or_default().node = format!("h{id}");
        }
        for id in [1, 2] {
            let name = format!("h{id}");
            edition.annex.profiles.entry(id).or_default().unfit = Some("a fault".to_owned());
            assert_eq!(
                [None, Some(&*name)].map(|name| choose(&edition, name)),
                [Ok(id), Ok(id)]
            );
            edition.annex.profiles.entry(id).or_default().cannot_run = true;
            assert!(choose(&edition, Some(&name)).unwrap_err().contains("a fault"));
        }
        assert!(choose(&edition, None).is_err());
    }

    #[test]
    fn a_directive_that_a_dead_server_has_lost_is_sent_again() {
        assert!(matches!(step_without_effect(2), Progress::Send(_)));
    }

    #[test]
    fn a_standby_is_in_doubt_only_if_its_host_was_never_heard() {
        let step = |was_heard| await_standby(&Bulletin::default(), "b", true, was_heard);
        assert!(matches!(step(true), Progress::Wait));
        assert!(matches!(step(false), Progress::Done(Err(_))));
    }

    /// Otherwise two opposite commands would undo each other until their time is over.
    #[test]
    fn a_directive_that_another_command_has_replaced_is_not_sent_again() {
        assert!(matches!(step_without_effect(1), Progress::Done(Err(_))));
    }
}
