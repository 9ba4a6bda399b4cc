//! Turns the mirror's status `Report` into operator messages with cause and remedy, and suppresses
//! transient faults. `MirrorDriver` passes the result to the voter's health monitor.

use std::collections::BTreeMap;
use std::path::Path;

use ostrakon_core::format::hello::Offer;
use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::disk::IoError;
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_mirror::rules::Standing;
use ostrakon_mirror::{
    Degraded, Fallback, Obstacle, Redundancy, Refusal, ReplicaTrouble, Report, Stall, WitnessTrouble,
};
use ostrakon_offline::mirror::ERASE_REPLICA;
use ostrakon_sys::problem::Problem;
use rustix::io::Errno;

use super::device::DeviceDriver;
use super::export::ExportDriver;
use super::undo::UndoHealth;
use crate::{Copies, Part};

/// How long a fault must last to be reported. A slow witness needs longer, because a single slow request
/// marks it as slow for 3 s.
const DEBOUNCE_TIME: Duration = Duration::from_secs(2);
const SLOW_DEBOUNCE_TIME: Duration = Duration::from_secs(6);

/// The replication status, and the failed components.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirrorHealth {
    /// `None` until the mirror has had time to find out.
    pub copies: Option<Copies>,
    pub impaired: BTreeMap<Part, String>,
}

/// What decides the published health, besides the mirror's report. Each change of it is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Conditions {
    /// A fault of the replica has lasted long enough to be reported.
    reports_replica: bool,
    /// So has a fault of the witness, or the witness is unverified.
    reports_witness: bool,
    /// The mirror has had time to find out the replication status.
    is_status_known: bool,
    is_stopping: bool,
    /// A verification has run long enough to be reported.
    is_verifying: bool,
    has_extension_error: bool,
    /// The witness has an error with a remedy, as when a share that hung returns stale.
    has_witness_remedy: bool,
}

/// Since when a condition has held without a break.
#[derive(Debug, Default)]
struct Debounce(Option<Instant>);

impl Debounce {
    /// Takes the present value, and returns whether it has been true for `time`.
    fn update(&mut self, now: Instant, holds: bool, time: Duration) -> bool {
        if !holds {
            self.0 = None;
            return false;
        }
        now.since(*self.0.get_or_insert(now)) >= time
    }
}

/// Whether a failover could rely on the witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WitnessTrust {
    /// Each report since the start has shown trouble with it, but no error yet.
    Untried,
    Trusted,
    /// It has failed before it ever worked, or for long, and in-sync replicas have not used it since. Each problem
    /// is then reported at once.
    Unverified,
}

impl WitnessTrust {
    /// `has_error` is the device's state, and `has_lasted` says that the report's trouble is not transient.
    fn after(self, report: &Report, has_error: bool, has_lasted: bool) -> Self {
        let Some(trouble) = report.witness else {
            let awaits_sync = self == Self::Unverified && report.replicas != Redundancy::Two;
            return if awaits_sync {
                Self::Unverified
            } else {
                Self::Trusted
            };
        };

        let has_failed_at_start = self == Self::Untried && has_error;
        let has_failed_for_long = has_lasted && trouble != WitnessTrouble::Slow;
        if has_failed_at_start || has_failed_for_long {
            Self::Unverified
        } else {
            self
        }
    }
}

/// Debounces faults, and detects changes in the report.
#[derive(Debug)]
pub(super) struct Diagnostics {
    started_at: Instant,
    replica_fault: Debounce,
    witness_fault: Debounce,
    verification: Debounce,
    witness_trust: WitnessTrust,
    /// The previous report, and the conditions at that time.
    last: Option<(Report, Conditions)>,
    undo: UndoHealth,
    pub(super) is_stopping: bool,
}

impl Diagnostics {
    pub(super) fn new(now: Instant, was_witness_unreadable: bool) -> Self {
        Self {
            started_at: now,
            replica_fault: Debounce::default(),
            witness_fault: Debounce::default(),
            verification: Debounce::default(),
            witness_trust: if was_witness_unreadable {
                WitnessTrust::Unverified
            } else {
                WitnessTrust::Untried
            },
            last: None,
            undo: UndoHealth::default(),
            is_stopping: false,
        }
    }

    /// Makes the next update publish, even for an unchanged report. Call it after a change that only the texts show.
    pub(super) const fn invalidate(&mut self) {
        self.last = None;
    }

    /// Returns the health to publish, or `None` if the report and the conditions are unchanged.
    pub(super) fn update(
        &mut self,
        now: Instant,
        report: Report,
        [replica, witness]: [&DeviceDriver; 2],
        undo: UndoHealth,
        export: &ExportDriver,
    ) -> Option<MirrorHealth> {
        if undo != self.undo {
            self.undo = undo;
            self.invalidate();
        }

        let conditions = self.observe(now, &report, [replica, witness], export);
        if self.last == Some((report, conditions)) {
            return None;
        }
        self.last = Some((report, conditions));

        let mut impaired = BTreeMap::new();
        if let Some(why) = replica_fault(&report, conditions, replica, export) {
            impaired.insert(Part::Copy, why);
        }
        if conditions.reports_witness
            && let Some(fault) = report.witness
        {
            impaired.insert(Part::Witness, describe_witness(fault, witness, report.obstacle));
        }

        let copies = conditions.is_status_known.then(|| {
            replication_status(
                &report,
                conditions.is_stopping,
                conditions.is_verifying,
                &self.undo,
                export,
            )
        });
        Some(MirrorHealth { copies, impaired })
    }

    /// Advances the timers and the trust in the witness.
    fn observe(
        &mut self,
        now: Instant,
        report: &Report,
        [replica, witness]: [&DeviceDriver; 2],
        export: &ExportDriver,
    ) -> Conditions {
        let witness_time = match report.witness {
            Some(WitnessTrouble::Slow) => SLOW_DEBOUNCE_TIME,
            _ => DEBOUNCE_TIME,
        };
        let has_witness_fault = self
            .witness_fault
            .update(now, report.witness.is_some(), witness_time);
        self.witness_trust = self
            .witness_trust
            .after(report, witness.error.is_some(), has_witness_fault);

        let is_replica_faulty = report.replica.is_some() || report.corrupt.or(report.mismatched).is_some();
        Conditions {
            reports_replica: self.replica_fault.update(now, is_replica_faulty, DEBOUNCE_TIME),
            reports_witness: has_witness_fault || self.witness_trust == WitnessTrust::Unverified,
            is_status_known: now.since(self.started_at) >= DEBOUNCE_TIME
                || !matches!(report.replicas, Redundancy::One(_)),
            is_stopping: self.is_stopping,
            is_verifying: self.verification.update(now, export.is_verifying, DEBOUNCE_TIME),
            has_extension_error: replica.extension_error.is_some(),
            has_witness_remedy: witness.error.as_ref().is_some_and(|error| error.remedy.is_some()),
        }
    }
}

/// The gravest fault of the replica, because each part has only one message.
fn replica_fault(
    report: &Report,
    conditions: Conditions,
    replica: &DeviceDriver,
    export: &ExportDriver,
) -> Option<String> {
    if conditions.reports_replica {
        if let Some(fault) = report.replica {
            return Some(describe_replica(
                fault,
                &replica.path,
                replica.error.as_ref(),
                export.error.as_deref(),
            ));
        }
        if let Some(block) = report.corrupt {
            return Some(describe_corruption(block, replica));
        }
        if let Some(block) = report.mismatched {
            return Some(describe_mismatch(block));
        }
    }

    let reason = replica.extension_error.as_ref()?;
    Some(format!("the replica must grow with the store, but {reason}"))
}

fn describe_corruption(block: u64, driver: &DeviceDriver) -> String {
    format!(
        "block {block} of the store is corrupt, and was not repaired from the other replica. If the other host's voter is \
         down, start it before any repair. Otherwise run `ostrakon kv verify {}`",
        shell_word(&driver.path)
    )
}

fn describe_mismatch(block: u64) -> String {
    format!(
        "block {block} differs between the replicas, or its reads time out, so both versions are kept. Take \
         a backup, run `ostrakon kv verify` on each host, and replace the faulty disk"
    )
}

fn describe_replica(
    fault: ReplicaTrouble,
    path: &Path,
    error: Option<&Problem>,
    export_error: Option<&str>,
) -> String {
    let path = path.display();
    match (fault, error) {
        (ReplicaTrouble::Unsaved, _) => format!(
            "the resync waits, because the keys that only this replica may have cannot be saved to {}. Make \
             sure that the replica is readable, and that this directory is writable and has free space: this \
             voter keeps retrying. To discard those keys instead, stop it, run {ERASE_REPLICA}, and start \
             it",
            export_error.unwrap_or("a file")
        ),
        (ReplicaTrouble::LostWrites, _) => format!(
            "the log of the replica {path} ends before writes that it has acknowledged, so it is out of date. \
             Check its disk, and start the other host's voter"
        ),
        (ReplicaTrouble::Slow, _) => {
            format!("the replica {path} takes more than a second per request. Check its disk")
        }
        (ReplicaTrouble::Vanished, None) => {
            format!(
                "the replica {path} was deleted or replaced. Keep this voter running until both replicas are in sync again"
            )
        }
        // A device that cannot be opened explains the remaining faults better than they do themselves.
        (_, Some(error)) if error.remedy.is_some() => format!("the replica cannot be used: {error}"),
        (ReplicaTrouble::Foreign, _) => {
            format!(
                "the replica {path} was overwritten. If the other replica is up to date, discard the \
                 overwritten replica: on its host, stop the voter, run {ERASE_REPLICA}, and start the voter"
            )
        }
        (_, error) => format!(
            "the replica {path} cannot be used: {}. Repair or replace its disk. This voter keeps retrying",
            error.map_or("opening it hangs", |error| &error.text)
        ),
    }
}

fn describe_witness(fault: WitnessTrouble, driver: &DeviceDriver, obstacle: Option<Obstacle>) -> String {
    const RISK: &str = "The store stops if the other host fails too";
    let path = driver.path.display();

    match fault {
        WitnessTrouble::Fails => format!(
            "the witness {path} cannot be used: {}. {RISK}. Restore access to it. {}",
            driver
                .error
                .clone()
                .unwrap_or_else(|| "it does not respond".into()),
            replacement_advice(
                obstacle,
                "If both hosts have lost it, run `ostrakon mirror witness`"
            )
        ),
        WitnessTrouble::Invalid => {
            format!(
                "{path} is corrupt, or is not the witness of this replica. {RISK}. Check the path. {}",
                replacement_advice(obstacle, "If the path is correct, run `ostrakon mirror witness`")
            )
        }
        WitnessTrouble::NotShared => format!(
            "the witness {path} does not show the writes of the other host. {RISK}. Give both hosts the same device or \
             file, without a cache"
        ),
        WitnessTrouble::Slow => {
            format!("the witness {path} takes more than 0.25 s per request. Check its server and the network")
        }
        WitnessTrouble::Unnamed => {
            format!(
                "the witness {path} cannot break a tie until both hosts have used it together. {RISK}. Check \
                 the witness on the other host"
            )
        }
    }
}

/// Withholds the `advice` to replace the witness while this host needs the other one. A new witness cannot
/// break a tie until both hosts have used it.
const fn replacement_advice(obstacle: Option<Obstacle>, advice: &'static str) -> &'static str {
    match obstacle {
        Some(Obstacle::Unconfirmed | Obstacle::NeedsPeer) => {
            "A new witness does not help without the other host"
        }
        _ => advice,
    }
}

fn describe_refusal(refusal: Refusal, peer: &str) -> String {
    match refusal {
        Refusal::OlderRelease => format!(
            "{peer} runs release 0.9.0 or older, which cannot replicate with this one. Upgrade that host"
        ),
        Refusal::UnknownMessage => format!(
            "{peer} sends replication messages that this release does not know. Install the same release on both \
             hosts"
        ),
        Refusal::Offer(theirs) => format!(
            "{peer} replicates with {theirs}, and this host with {}. Upgrade the host with the older release",
            Offer::OURS
        ),
    }
}

/// A replica that has lost its undo file in mid-resync is inconsistent, and a blank one needs no such file.
fn lost_undo_remedy() -> String {
    format!(
        "check that `kv verify` passes on the leader. Then stop the standby's voter, run {ERASE_REPLICA} on the \
         standby, and start that voter"
    )
}

/// What the standby itself knows about the undo file for which its resync waits.
fn describe_undo_wait(undo: &UndoHealth) -> Option<String> {
    let cause = match &undo.obstacle {
        Some(obstacle) => obstacle.clone(),
        None if undo.last_error == Some(IoError::Os(Errno::NOENT)) => {
            format!(
                "its undo file is missing. Restore that file, or {}",
                lost_undo_remedy()
            )
        }
        None => return None,
    };
    Some(format!(
        "its replica is out of date, and the resync waits, because {cause}"
    ))
}

fn describe_degraded(cause: Degraded, peer: &str) -> String {
    const STALLED: &str = "the resync makes no progress, because";
    match cause {
        Degraded::Peer => format!(
            "{peer} is not connected. Start its voter, and open the port of --copy-addr between the hosts"
        ),
        Degraded::Refused(refusal) => describe_refusal(refusal, peer),
        Degraded::PeerReplica => format!("the replica of {peer} is failing or slow. See its log"),
        Degraded::OwnReplica => "this host's replica is failing or slow".to_owned(),
        Degraded::Split => Copies::SPLIT_BRAIN.to_owned(),
        Degraded::Current => {
            "neither replica is up to date. Check --copy on both hosts. If the up-to-date one is \
                              permanently lost, see `ostrakon mirror promote --help`"
                .to_owned()
        }
        Degraded::Resync => "a resync is about to begin".to_owned(),
        Degraded::Stalled(Stall::Link) => format!(
            "{STALLED} the link to {peer} keeps disconnecting. Check the MTU, packet loss and bandwidth \
             between the hosts, and whether that voter keeps restarting"
        ),
        Degraded::Stalled(Stall::Peer) => {
            format!("{STALLED} {peer} is failing or too slow. Check its disk and the link's bandwidth")
        }
        Degraded::Stalled(Stall::OwnDisk) => {
            format!("{STALLED} the leader cannot read its replica. Check its disk with `dmesg`")
        }
        Degraded::Stalled(Stall::Undo) => format!(
            "{STALLED} it needs the standby's undo file, which cannot be written. Free space for that file, \
             and do not delete it: `ostrakon check` on the standby shows what it lacks. If it is lost, {}",
            lost_undo_remedy()
        ),
    }
}

fn describe_obstacle(obstacle: Obstacle, replicas: Redundancy, peer: &str) -> String {
    match (obstacle, replicas) {
        (Obstacle::Copy, _) => "its replica is failing or slow".to_owned(),
        // The other host runs, so advice to promote this replica would be wrong.
        (
            Obstacle::Behind | Obstacle::Outclaimed | Obstacle::Unconfirmed | Obstacle::NeedsPeer,
            Redundancy::One(Degraded::Refused(refusal)),
        ) => describe_refusal(refusal, peer),
        (Obstacle::Behind, Redundancy::One(Degraded::Current)) => "its replica is out of date".to_owned(),
        (
            Obstacle::Behind | Obstacle::Outclaimed,
            Redundancy::Resyncing(_) | Redundancy::One(Degraded::Resync | Degraded::Stalled(_)),
        ) => "its replica is out of date until the resync ends".to_owned(),
        (Obstacle::Behind | Obstacle::Outclaimed, _) => format!(
            "only {peer} is known to have an up-to-date replica. Wait for that host. If its replica is \
             permanently lost, {}",
            Copies::PROMOTE
        ),
        (Obstacle::Unconfirmed, _) => format!(
            "neither the witness nor {peer} confirms that its replica is up to date. Bring one of them back. \
             If both are permanently lost, {}",
            Copies::PROMOTE
        ),
        (Obstacle::NeedsPeer, _) => format!(
            "only {peer} can confirm that its replica is up to date, because the last resync ended without a \
             verified witness. Bring that host back. If it is permanently lost, {}",
            Copies::PROMOTE
        ),
        (Obstacle::CutOff, _) => "it has lost its network".to_owned(),
        (Obstacle::Split, _) => "the split brain is not resolved".to_owned(),
    }
}

fn describe_fallback(fallback: Fallback, undo_error: Option<IoError>) -> Option<String> {
    const RISK: &str = "cannot be promoted until the resync ends";
    Some(match fallback {
        Fallback::Promotable => return None,
        Fallback::Incomplete => {
            format!("the standby's replica is incomplete, and {RISK}. Keep the other replica")
        }
        Fallback::UndoFailed => format!(
            "the standby's undo file cannot be used{}, and a replica that is overwritten without it {RISK}. \
             Run `ostrakon check` there",
            undo_error.map(|error| format!(" ({error})")).unwrap_or_default()
        ),
    })
}

fn replication_status(
    report: &Report,
    is_stopping: bool,
    is_verifying: bool,
    undo: &UndoHealth,
    export: &ExportDriver,
) -> Copies {
    const VERIFYING: &str = "the resync waits while the leader verifies its replica";
    let peer = report.peer.map_or("the other host".to_owned(), |addr| {
        format!("the other host ({addr})")
    });
    let is_out_of_date = report.standing == Some(Standing::Behind);
    // The number of up-to-date replicas, the resync's progress, and the text for the operator.
    let (count, swept_percent, message): (u8, Option<u8>, String) = match report.replicas {
        Redundancy::Two => (2, None, "both replicas are in sync".to_owned()),
        Redundancy::Resyncing(percent) if is_stopping && !is_out_of_date => (
            1,
            Some(percent),
            "the leader is finishing the resync before it stops".to_owned(),
        ),
        Redundancy::Resyncing(percent) if export.is_running => {
            (1, Some(percent), Copies::EXPORTING.to_owned())
        }
        Redundancy::Resyncing(percent) if is_verifying => (1, Some(percent), VERIFYING.to_owned()),
        Redundancy::One(Degraded::Resync) if is_verifying => (1, None, VERIFYING.to_owned()),
        Redundancy::Resyncing(percent) => (1, Some(percent), "a resync is running".to_owned()),
        Redundancy::One(cause) => (1, None, describe_degraded(cause, &peer)),
    };

    let standing = report.standing.map(|standing| match standing {
        Standing::Behind => crate::CopyStanding::Behind,
        Standing::Paired => crate::CopyStanding::Paired,
        Standing::Alone => crate::CopyStanding::Alone,
    });
    let undo_error = if is_out_of_date { undo.last_error } else { None };
    let waits_for_undo = report.replicas == Redundancy::One(Degraded::Stalled(Stall::Undo));
    let obstacle = report.obstacle.map(|obstacle| match describe_undo_wait(undo) {
        Some(text) if waits_for_undo && matches!(obstacle, Obstacle::Behind | Obstacle::Outclaimed) => text,
        _ => describe_obstacle(obstacle, report.replicas, &peer),
    });

    Copies {
        count,
        standing,
        swept_percent,
        healed_blocks: report.healed,
        message,
        is_split_brain: report.replicas == Redundancy::One(Degraded::Split),
        is_exporting: export.is_running && matches!(report.replicas, Redundancy::Resyncing(_)),
        exports: export.files.clone(),
        obstacle,
        waits_for_undo,
        // Only a switchover needs it, and a degraded host's report has little space.
        undo_obstacle: if count == 2 { undo.obstacle.clone() } else { None },
        resync_risk: report
            .fallback
            .and_then(|fallback| describe_fallback(fallback, undo_error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_replica_gets_a_remedy_whatever_its_path() {
        let path = Path::new("/vol. 2/disk.img");
        let describe = |error: Problem| describe_replica(ReplicaTrouble::Fails, path, Some(&error), None);

        let general = describe("cannot open /vol. 2/disk.img".into());
        assert!(general.contains("Repair or replace its disk"), "{general}");

        let own = describe(Problem::new("it is not mounted", "Mount it"));
        assert_eq!(own, "the replica cannot be used: it is not mounted. Mount it");
    }
}
