//! `ostrakon drill --fence`: really fences one host, and verifies that it and no other host went down.
//! This detects swapped power plugs. A host counts as down when it drops out of the *bulletin*, the
//! service status that the leader publishes.

use std::path::Path;
use std::time::Instant;

use ostrakon_core::{Duration, LogEntry};
use ostrakon_daemon::setup::Setup;
use ostrakon_fence::{FenceConfig, FenceEffect, fence_param, host_at};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::entropy;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::{Table, Volume};
use ostrakon_placement::{Blocker, Bulletin, ClusterView, MountId, ServiceSnapshot};

use super::{Drill, RETURN_TIME, print_progress, seconds};
use crate::service::commands::find_host;
use crate::{Exit, options_of};

/// The leader drops an unresponsive host from the bulletin within this time.
const SILENCE_TIME: Duration = Duration::from_secs(5);

/// The host that the operator has agreed to fence.
pub(super) struct Target<'a> {
    node: &'a str,
    setup: Setup,
}

fn refused(why: String) -> Exit {
    Exit::Refused.because(printable(why + ". Nothing was fenced"))
}

impl<'a> Target<'a> {
    /// Checks that the agents power hosts off and that `node` is another host, then prompts unless `yes`.
    pub(super) fn confirmed(service: &Path, node: &'a str, yes: bool) -> Result<Self, Exit> {
        // Ignore the findings: a running service has its disks and addresses in use.
        let (setup, _) = Setup::examine(options_of(service.as_os_str())?);
        let options = &setup.options;
        if options.fence_map.is_some() && setup.map.is_none() {
            return Err(refused(
                "the fence map cannot be used: run `ostrakon check`".to_owned(),
            ));
        }
        if options
            .service
            .as_ref()
            .is_some_and(|own| own.policy.node == node)
        {
            return Err(refused(format!(
                "{node} is this host. Run the drill on another host"
            )));
        }

        let effects: Vec<_> = options.agents().iter().map(|agent| agent.effect()).collect();
        if effects.is_empty() || effects.contains(&FenceEffect::Storage) {
            return Err(refused(
                "this service's fencing method leaves the fenced host running; the drill needs fence agents \
                 that power it off"
                    .to_owned(),
            ));
        }

        if !yes {
            print_progress(format!(
                "This powers off {node}, and everything that runs on it. If plugs are swapped, another \
                 machine loses power, possibly this host. Fence {node}? [y/N]"
            ));
            let answer = std::io::stdin()
                .lines()
                .next()
                .and_then(Result::ok)
                .unwrap_or_default();
            if !["y", "yes"].contains(&&*answer.trim().to_lowercase()) {
                return Err(refused("the drill was not confirmed".to_owned()));
            }
        }

        Ok(Self { node, setup })
    }

    /// Moves the service off the target if necessary, waits for a stable cluster, fences the target, and
    /// compares the connected hosts before and after.
    pub(super) fn fence(
        &self,
        drill: &Drill,
        snapshot: &ServiceSnapshot,
        view: &ClusterView<'_>,
    ) -> Result<(), Exit> {
        let node = self.node;
        let volume = drill.cluster.open(Access::Read)?;
        let (id, _) = find_host(&snapshot.bulletin, node).map_err(refused)?;
        let victim = entry(&volume, snapshot, id).ok_or_else(|| {
            refused(format!(
                "the plug of {node} is not known, because that host has not reported it. See its log"
            ))
        })?;
        let config = self.setup.fence_config(volume.state().volume, entropy::rid());
        let config = config.ok_or_else(|| refused("this host has no server-addr".to_owned()))?;

        // A move interrupts the service, so check as much as possible first.
        config.chain().can_fence(&config.own, &victim).map_err(refused)?;
        check_stable(&snapshot.bulletin).map_err(refused)?;

        if id == snapshot.bulletin.leader {
            let successor = view.move_target(None).map_err(refused)?;
            let moved = drill.move_to(&view.name_of(successor), None);
            drill.cluster.fail_if_interrupted()?;
            moved.map_err(refused)?;
        }

        let is_ready = |now: &ServiceSnapshot| {
            now.bulletin.leader != id && now.bulletin.hosts.keys().eq(snapshot.bulletin.hosts.keys())
        };
        let before = drill
            .cluster
            .await_status(RETURN_TIME, is_ready)?
            .filter(is_ready);
        drill.cluster.fail_if_interrupted()?;
        let before = before.ok_or_else(|| refused("a host joined or left during the drill".to_owned()))?;
        check_stable(&before.bulletin).map_err(refused)?;

        let is_confirmed = switch_off(&config, victim, node);
        // The condition never holds, so this waits the full time in which a dead host leaves the bulletin.
        let has_answered = drill.cluster.await_status(SILENCE_TIME, |_| false)?.is_some();
        // Query again: if the leader died during the wait, the wait returned its stale last status.
        let latest = drill.cluster.await_status(Duration::ZERO, |_| true)?;
        let after = if has_answered { latest } else { None };
        drill.cluster.fail_if_interrupted()?;

        let verdict = evaluate(
            &before.bulletin,
            after.as_ref().map(|after| &after.bulletin),
            id,
            is_confirmed,
        );
        verdict
            .map(print_progress)
            .map_err(|why| Exit::Failed.because(printable(why)))
    }
}

/// Fails if the service is down, is being worked on, or is about to move, possibly to the victim.
fn check_stable(bulletin: &Bulletin) -> Result<(), String> {
    if bulletin.directives.maintenance {
        Err("the service is in maintenance".to_owned())
    } else if let Some(host) = bulletin.mounted_by_hand() {
        Err(Blocker::ManualMount(&host.node).to_string())
    } else if bulletin.heir().is_some() {
        Err("the service is about to move".to_owned())
    } else if !bulletin.works() {
        Err("the service is not healthy".to_owned())
    } else {
        Ok(())
    }
}

/// The election log entry that node `id` would have as a leader, which is what a fence agent needs.
fn entry(volume: &Volume, snapshot: &ServiceSnapshot, id: MountId) -> Option<LogEntry> {
    let table = Table::read(volume);
    let record = table
        .records(volume.state().unmount_barrier)
        .find(|record| record.rid.value() == id)?;
    let mut entry = host_at(
        record.addr?,
        fence_param(&snapshot.extras.profiles.get(&id)?.plug).ok()?,
    );
    entry.ballot.rid = record.rid;
    Some(entry)
}

/// Fences as a successor would, and prints the result. Returns whether the fence was confirmed.
fn switch_off(config: &FenceConfig, victim: LogEntry, node: &str) -> bool {
    let begun = Instant::now();
    let mut failures = Vec::new();
    let agent = config.fence_for_drill(&victim, &mut failures);

    for why in &failures {
        print_progress(format!("fence {node}: {why}"));
    }
    if let Some(agent) = &agent {
        print_progress(format!(
            "fence {node}: {} ({agent})",
            seconds(begun, Instant::now())
        ));
    }
    agent.is_some()
}

/// Compares the hosts before and after the fence. `after` is `None` if no leader responds.
fn evaluate(
    before: &Bulletin,
    after: Option<&Bulletin>,
    victim: MountId,
    is_confirmed: bool,
) -> Result<String, String> {
    // Without a later bulletin, only the leader is known to be down.
    let is_silent = |id: MountId| after.map_or(id == before.leader, |after| !after.hosts.contains_key(&id));
    let node = &before.hosts[&victim].node;
    let others = before
        .hosts
        .iter()
        .filter(|&(&id, _)| id != victim && is_silent(id));
    let others = others.map(|(_, host)| &*host.node).collect::<Vec<_>>().join(", ");
    if !others.is_empty() {
        return Err(format!(
            "fencing {node} took down {others}. Two hosts could write at once: correct the fence map or the \
             cables now"
        ));
    }

    match (is_confirmed, is_silent(victim)) {
        (true, true) => Ok(format!(
            "{node} has stopped responding, and no other host was affected. Power {node} on again"
        )),
        (true, false) => Err(format!(
            "fencing was confirmed, but {node} still responds. Another machine may have been powered off. \
             Two hosts could write at once: correct the fence map or the cables now"
        )),
        (false, true) => Err(format!(
            "{node} has stopped responding, but no fence agent reported success. Fix the fencing \
             configuration"
        )),
        (false, false) => Err(format!(
            "{node} was not fenced, and still responds. Fix the fencing configuration"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_drill_requires_stable_cluster() {
        let refusal = |change: fn(&mut Bulletin)| {
            let mut bulletin = Bulletin::default();
            bulletin.hosts.extend([0, 1].map(|id| (id, Default::default())));
            change(&mut bulletin);
            check_stable(&bulletin).unwrap_err()
        };
        assert!(refusal(|_| {}).contains("is not healthy"));
        assert!(refusal(|it| it.directives.maintenance = true).contains("maintenance"));
        assert!(refusal(|it| it.target = Some(1)).contains("about to move"));
        assert!(refusal(|it| it.hosts.entry(1).or_default().mounted_by_hand = true).contains("mount"));
    }

    #[test]
    fn drill_passes_only_if_exactly_the_target_is_fenced() {
        let of = |ids: &[MountId]| {
            let mut bulletin = Bulletin::default();
            for &id in ids {
                bulletin.hosts.entry(id).or_default().node = format!("h{id}");
            }
            bulletin
        };
        let verdict = |after: Option<&[MountId]>, confirmed| {
            evaluate(&of(&[0, 1, 2]), after.map(of).as_ref(), 1, confirmed)
        };
        assert!(verdict(Some(&[0, 2]), true).is_ok());
        for (after, confirmed, words) in [
            (Some(&[0, 1][..]), true, "took down h2"),
            (Some(&[0]), true, "took down h2"),
            (None, true, "took down h0"),
            (Some(&[0, 1, 2]), true, "h1 still responds"),
            (Some(&[0, 2]), false, "no fence agent reported success"),
        ] {
            assert!(verdict(after, confirmed).unwrap_err().contains(words), "{words}");
        }
    }
}
