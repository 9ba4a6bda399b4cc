//! Waits for both replicas to be in sync, around a switchover or before an online growth.
//! Their state comes from the *roster*, the leader's list of voters and their health.

use ostrakon_core::Duration;
use ostrakon_host::{Copies, Part};
use ostrakon_placement::roster::{ARRIVAL_TIME, Roster, Voter};

use crate::service::cluster::Cluster;

/// A leader pauses for up to 16 s before it retries a resync.
const RESYNC_START_TIME: Duration = Duration::from_secs(20);

/// A resync that waits for its undo file tries again within this time.
const UNDO_RETRY_TIME: Duration = Duration::from_secs(5);

fn replicas(roster: &Roster) -> Option<&Copies> {
    roster.leading()?.copies.as_ref()
}

fn is_resyncing(roster: &Roster) -> bool {
    replicas(roster).is_some_and(|replicas| replicas.swept_percent.is_some())
}

fn is_in_sync(roster: &Roster) -> bool {
    let agrees = |voter: &Voter| voter.copies.as_ref().is_some_and(|copies| copies.count == 2);
    // Until its store serves, a new leader's report may date from before the handover.
    let serves = roster.leading().is_some_and(|leader| leader.store.is_some());
    serves && roster.voters.len() > 1 && roster.voters.values().all(agrees)
}

fn waits_for_undo(roster: &Roster) -> bool {
    replicas(roster).is_some_and(|replicas| replicas.waits_for_undo)
}

fn can_resync(roster: &Roster) -> bool {
    is_resyncing(roster)
        || roster
            .others()
            .any(|(_, voter)| !voter.impaired.contains_key(&Part::Copy))
}

fn await_roster(
    cluster: &Cluster,
    timeout: Duration,
    until: impl Fn(&Roster) -> bool,
) -> Result<Roster, String> {
    let seen = cluster
        .client()
        .with_long_timeout()
        .await_roster(timeout, until)?;
    seen.and_then(|seen| seen.roster)
        .ok_or_else(|| "no leader responds".to_owned())
}

/// Like [`await_roster`], but fails early if the resync waits for an undo file, which needs the operator.
fn await_resync(
    cluster: &Cluster,
    timeout: Duration,
    until: impl Fn(&Roster) -> bool,
) -> Result<Roster, String> {
    let roster = await_roster(cluster, timeout, |roster| until(roster) || waits_for_undo(roster))?;
    if !waits_for_undo(&roster) {
        return Ok(roster);
    }

    // The operator may just have freed the space.
    let roster = await_roster(cluster, timeout.min(UNDO_RETRY_TIME), |roster| {
        !waits_for_undo(roster)
    })?;
    if waits_for_undo(&roster) {
        return Err(why_degraded(&roster));
    }
    await_roster(cluster, timeout, until)
}

fn why_degraded(roster: &Roster) -> String {
    let degraded = replicas(roster).filter(|replicas| replicas.count < 2);
    degraded.map_or(
        "the hosts have not confirmed that both replicas are in sync".to_owned(),
        Copies::to_string,
    )
}

/// Waits until both replicas are in sync. Gives up after `timeout` without resync progress.
pub(super) fn await_in_sync(cluster: &Cluster, timeout: Duration) -> Result<(), String> {
    let mut progress: Option<u8> = None;
    loop {
        let roster = await_resync(cluster, timeout, is_in_sync)?;
        let percent = replicas(&roster).and_then(|replicas| replicas.swept_percent);
        if is_in_sync(&roster) {
            return Ok(());
        } else if percent <= progress || cluster.was_interrupted() {
            return Err(why_degraded(&roster));
        }
        progress = percent;
    }
}

/// Like [`await_in_sync`], but fails early unless a resync is running or about to start.
pub(super) fn await_running_resync(cluster: &Cluster, timeout: Duration) -> Result<(), String> {
    let is_decided = |roster: &Roster| is_in_sync(roster) || is_resyncing(roster) || !can_resync(roster);
    let mut roster = await_roster(cluster, ARRIVAL_TIME, can_resync)?;
    if !is_decided(&roster) {
        roster = await_resync(cluster, timeout.min(RESYNC_START_TIME), is_decided)?;
    }

    if is_in_sync(&roster) {
        Ok(())
    } else if is_resyncing(&roster) {
        ostrakon_linux_shim::stderr_log::log_error("waiting for the running resync to finish");
        await_in_sync(cluster, timeout)
    } else {
        Err(why_degraded(&roster))
    }
}
