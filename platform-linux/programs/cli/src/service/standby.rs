//! Delivers the setting of `ostrakon standby` to its host, which persists it in a file.
//! For this host, the command writes the file itself. For another one, it sends the setting through the
//! leader, and waits for the confirmation in the service status (the *bulletin*).

use ostrakon_core::Duration;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::entropy;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_placement::roster::ARRIVAL_TIME;
use ostrakon_placement::{ClusterView, MountId, Progress, StandbyCommand, StateDir};

use super::cluster::Cluster;
use super::commands::find_host;
use crate::{Exit, show};

/// Fails if `node` runs the service, and has reported that a stop would end in its fence. Without a reply from
/// the leader it succeeds, because an operator must be able to bar the hosts of a cluster that is down.
pub(super) fn require_clean_stop(cluster: &Cluster, node: &str) -> Result<(), Exit> {
    let has_leader_report = |view: &ClusterView<'_>| view.leader().is_some_and(|host| host.voter.is_some());
    let Ok(Some(reply)) = cluster
        .status_client()
        .await_view(ARRIVAL_TIME, has_leader_report)
    else {
        return cluster.fail_if_interrupted();
    };

    let view = reply.view();
    if view.leader().is_none_or(|leader| leader.node() != node) {
        return Ok(());
    }
    view.require_clean_stop("standby")
        .map_err(|why| Exit::Refused.because(printable(why)))
}

/// Turns standby mode on or off for `node`. Returns whether that host is connected to the leader.
pub(super) fn set(cluster: &Cluster, node: &str, on: bool, timeout: Duration) -> Result<bool, Exit> {
    let own = cluster.own_node();
    let state = StateDir::of(cluster.open(Access::Read)?.state().volume, node);
    let save_locally = || state.set_standby(on).map_err(|error| Exit::Failed.because(error));
    if node == own {
        save_locally()?;
    }

    let snapshot =
        cluster.await_status(ARRIVAL_TIME, |edition| find_host(&edition.bulletin, node).is_ok())?;
    let snapshot = snapshot.unwrap_or_default();
    let host = find_host(&snapshot.bulletin, node).ok().map(|(id, _)| id);

    if node != own {
        match host {
            Some(host) if snapshot.extras.profiles.contains_key(&host) => {
                send(cluster, host, node, on, timeout)?;
            }
            // A host omits its profile, which carries the confirmation, if its report would be too long.
            Some(_) => {
                return Err(Exit::Failed.because(printable(format!(
                    "the leader cannot relay the standby setting, because its report from {node} is \
                     incomplete. Run the command on {node}"
                ))));
            }
            None => {
                save_locally()?;
                show::print_line(&format!(
                    "saved on this host only; the setting applies if this host is {node}"
                ));
                return Ok(false);
            }
        }
    }

    show::print_line(&format!("{node} is {}on standby", if on { "" } else { "not " }));
    Ok(host.is_some())
}

/// Sends the setting through the leader, and waits until the host has persisted it.
fn send(cluster: &Cluster, host: MountId, node: &str, on: bool, timeout: Duration) -> Result<(), Exit> {
    let command = StandbyCommand {
        number: entropy::rid().value(),
        host,
        on,
    };
    let result = cluster.follow_status(Some(command), timeout, |snapshot| {
        match snapshot
            .extras
            .profiles
            .get(&host)
            .and_then(|host| host.last_executed.clone())
        {
            Some((number, result)) if number == command.number => Progress::Done(result),
            _ => Progress::Wait,
        }
    })?;

    let why = match result {
        Some(Ok(())) => return Ok(()),
        Some(Err(why)) => format!("{node} cannot save the standby setting: {why}"),
        None => {
            format!("{node} has not confirmed the standby setting. Check `ostrakon status`, and try again")
        }
    };
    Err(Exit::Failed.because(printable(why)))
}
