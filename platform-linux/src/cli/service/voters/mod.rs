//! `status`, `move` and `drill` for voters that run no service, such as those of `ostrakon etcd`.
//!
//! - `outlook`: whether the leader lives, and who could take over.
//! - `replicas`: waits until both replicas are in sync.
//! - `drill`: hands over to each voter, and reads a key back there.

pub(super) mod drill;
mod outlook;
mod replicas;

use ostrakon_core::platform::time::Duration;

pub(in crate::cli) use outlook::Outlook;

use super::cluster::Cluster;
use crate::cli::{Exit, show};
use crate::disk::Access;
use crate::untrusted::printable;

/// The status of a cluster, by its name.
pub(super) fn look(cluster: &Cluster) -> Result<Outlook, Exit> {
    Outlook::of(&cluster.open(Access::Read)?, &cluster.caller()).map_err(|why| Exit::Failed.because(why))
}

fn print_status(cluster: &Cluster) -> Result<Outlook, Exit> {
    let outlook = look(cluster)?;
    show::print_line(&outlook.text(&cluster.name));
    Ok(outlook)
}

/// On a replicated volume, success means that both replicas are in sync under the chosen leader.
fn hand_over(
    cluster: &Cluster,
    host: Option<&str>,
    patience: Duration,
    is_replicated: bool,
) -> Result<(), (Exit, String)> {
    let (caller, refused) = (cluster.caller(), |why: String| (Exit::Refused, why));
    let resynced = is_replicated.then(|| replicas::await_running_resync(cluster, patience));
    // A refusal of the target is more specific, so it goes first.
    let (roster, target) = caller.choose(host).map_err(refused)?;
    if target == roster.leader {
        return resynced
            .unwrap_or(Ok(()))
            .map_err(|why| (Exit::Failed, format!("that host already leads, but {why}")));
    }
    caller
        .hand_over(&roster, target, patience)
        .map_err(|why| (Exit::Failed, why))?;
    if is_replicated {
        replicas::await_in_sync(cluster, patience)
            .map_err(|why| (Exit::Failed, format!("the leader has moved, but {why}")))?;
    }
    Ok(())
}

/// `ostrakon move`.
pub(super) fn move_leader(cluster: &Cluster, host: Option<&str>, patience: Duration) -> Result<Exit, Exit> {
    let is_replicated = cluster.open(Access::Read)?.mirror().is_some();
    let moved = hand_over(cluster, host, patience, is_replicated);
    if cluster.was_interrupted() {
        return Err(Exit::Failed.because("interrupted. `ostrakon status` shows who leads"));
    }
    let outlook = print_status(cluster)?;
    match moved {
        Ok(()) => Ok(Exit::Done),
        Err((_, why)) if !outlook.answers() => Err(Exit::Down.because(printable(why))),
        Err((exit, why)) => Err(exit.because(printable(why))),
    }
}
