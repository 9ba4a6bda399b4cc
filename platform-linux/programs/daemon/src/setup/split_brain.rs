//! The choice that `status` and `check` offer when the two replicas have diverged, or both are
//! out of date.

use std::path::Path;

use ostrakon_core::store::SeatNumber;
use ostrakon_linux_shim::untrusted::{printable, shell_word};
use ostrakon_mirror::blocks::{CopyLabel, ReplicaHistories, WitnessView};
use ostrakon_mirror::rules::Rules;
use ostrakon_offline::Volume;
use ostrakon_offline::store::{Scope, Source, Survey};

/// A replica that this host can read.
pub(super) struct LocalReplica<'a> {
    volume: &'a Volume,
    pub(super) label: CopyLabel,
    pub(super) histories: ReplicaHistories,
}

impl<'a> LocalReplica<'a> {
    pub(super) fn of(volume: &'a Volume) -> Option<Self> {
        Some(Self {
            volume,
            label: volume.replica_label()?,
            histories: volume.histories(),
        })
    }

    /// Whether it may still lead, as far as the witness shows.
    pub(super) fn is_current(&self, view: &WitnessView) -> bool {
        let seat = self.label.seat.unwrap_or(SeatNumber::One);
        view.is_current(seat, &self.label.head, self.histories.own.as_ref())
    }

    /// Whether its voter would report split brain before it reaches its peer.
    pub(super) fn is_split(&self, view: &WitnessView) -> bool {
        match self.label.seat.zip(self.histories.own.as_ref()) {
            Some((seat, own)) => (view.verdict(Rules::ALL, seat, &self.label.head, own, None))
                .is_split_after(self.label.has_diverged),
            None => self.label.has_diverged && self.label.head.rank() >= view.newest(),
        }
    }
}

/// How to end split brain. `witness` is the device that was named.
pub(super) fn advice(witness: &Path, view: &WitnessView, local: &[LocalReplica<'_>]) -> String {
    format!(
        "To resolve the split brain, stop both voters, the leader first, and choose one replica to keep. \
         Writes that only the discarded replica has are then lost. To export them, \
         see docs/runbooks/replicas.md#split-brain{}",
        choices(witness, view, local)
    )
}

/// The end of the log says nothing about the corrupt blocks before it, so a quick scan checks that too.
fn describe_contents(replica: &Volume) -> String {
    let survey = Source::open(replica).and_then(|source| Survey::scan(&source, Scope::Quick, &mut |_, _| {}));
    let is_corrupt = survey.is_ok_and(|survey| survey.flaws.iter().any(|flaw| flaw.kind.loses_data()));
    if is_corrupt && replica.inconsistency().is_none() {
        return "which is corrupt (`kv verify` lists what it lacks)".to_owned();
    }

    let position = (replica.histories().own).map_or_else(|| replica.log_position(), |own| own.position);
    format!("at revision {}", position.revision)
}

/// A line for each replica, with its last revision and the command that keeps it.
pub(super) fn choices(witness: &Path, view: &WitnessView, local: &[LocalReplica<'_>]) -> String {
    let [one, two] = SeatNumber::ALL.map(|seat| choice(witness, view, local, seat));
    format!("\n  {one}\n  {two}")
}

fn choice(witness: &Path, view: &WitnessView, local: &[LocalReplica<'_>], seat: SeatNumber) -> String {
    let here: Option<&LocalReplica<'_>> = local.iter().find(|replica| replica.label.seat == Some(seat));
    let seen = (view.latest(seat)).or(local.iter().find_map(|replica| replica.histories.rival.as_ref()));
    let revision = match (here, seen) {
        (Some(replica), _) => describe_contents(replica.volume),
        (None, Some(history)) => format!("at revision {}", history.position.revision),
        (None, None) => "whose last revision is shown by `status` on its host".to_owned(),
    };

    let ip = view
        .status_record(seat)
        .map(|status_record| status_record.addr.ip())
        .filter(|ip| !ip.is_unspecified());
    let (paths, host) = match (here, ip) {
        // Otherwise the caller fills in what the operator calls the volume.
        (Some(replica), _) if local.len() > 1 => (
            format!(
                "{} --copy {} ",
                shell_word(witness),
                shell_word(replica.volume.device().path())
            ),
            "this host".to_owned(),
        ),
        (Some(_), _) => (String::new(), "this host".to_owned()),
        (None, Some(ip)) => (String::new(), format!("the host {ip}")),
        (None, None) => (String::new(), format!("the host of seat {seat}")),
    };

    printable(format!(
        "To keep replica {seat}, {revision}, run on {host}: `ostrakon mirror promote {paths}--accept-loss`"
    ))
}
