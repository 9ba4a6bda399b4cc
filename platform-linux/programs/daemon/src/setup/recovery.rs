//! What to do about a volume that has no leader, or split brain. `status` and `check` give the same advice.
//!
//! A replicated volume has two replicas, one for each *seat* (leader slot), and a *witness* (the tie-breaker
//! disk). A replica's *standing* is `Alone` (standalone: the only up-to-date one), `Paired` (in sync when it
//! last served) or `Behind` (out of date). The `by_` functions word the advice from what one device shows.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use ostrakon_core::store::SeatNumber;
use ostrakon_host::Copies;
use ostrakon_linux_shim::untrusted::{printable, shell_line};
use ostrakon_mirror::blocks::{CopyLabel, Label, WitnessView, other};
use ostrakon_mirror::rules::{Standing, WitnessId};
use ostrakon_offline::mirror::Heartbeat;
use ostrakon_offline::{Volume, witness};
use ostrakon_sys::runtime::RuntimeDir;

use super::Options;
use super::split_brain::{self, LocalReplica};

const PROMOTE: &str = Copies::PROMOTE;
const START_STANDALONE: &str = "This host has the only up-to-date replica. Start its voter";

/// A standalone leader writes to the witness every second.
const HEARTBEAT_TIME: Duration = Duration::from_secs(2);

/// The command that creates a volume for two hosts with these options.
pub(super) fn format_command(options: &Options) -> String {
    let device = options.device.to_string_lossy().into_owned();
    let mut words: Vec<&str> = vec!["ostrakon", "format", &device, "--quorum-count", "1"];
    if options.seat.is_some() {
        words.extend(["--store", "--no-fence"]);
    }
    let is_image = !options.device.starts_with("/dev") || options.device.starts_with("/dev/shm");
    if is_image && options.inspect_device(Path::exists) == Some(false) {
        words.extend(["--size", "64M"]);
    }
    shell_line(&words)
}

/// The replication address of a standalone leader that is seen to write to this witness.
pub fn live_standalone_leader(volume: &Volume) -> Option<SocketAddr> {
    let view = volume.witness_view()?;
    let is_alive = |&seat: &SeatNumber| {
        view.was_leading(seat)
            && volume.await_heartbeat(&view, seat, HEARTBEAT_TIME) == Heartbeat::Seen
            && volume.witness_view().is_some_and(|now| now.was_leading(seat))
    };
    Some(
        view.status_record(SeatNumber::ALL.into_iter().find(is_alive)?)?
            .addr,
    )
}

/// This host's replicas besides `volume`. Without `replica`, they are looked up in the runtime directory.
pub fn local_replicas(volume: &Volume, replica: Option<&Path>) -> Vec<Volume> {
    let paths = (replica.map(|path| vec![path.to_owned()]))
        .or_else(|| RuntimeDir::default_dir().replicas_of(volume.device().path()));

    (paths.iter().flatten())
        .filter_map(|path| witness::open(path, witness::TIMEOUT).ok())
        .filter(|replica| is_other_replica(volume, replica))
        .collect()
}

/// Whether `replica` belongs to the same mirror as `volume`, but is not the replica of the same seat.
fn is_other_replica(volume: &Volume, replica: &Volume) -> bool {
    let identity_of = |volume: &Volume| volume.mirror().map(|(identity, _)| identity);
    let seat_of = |volume: &Volume| volume.replica_label().map(|label| label.seat);
    identity_of(replica) == identity_of(volume) && seat_of(replica) != seat_of(volume)
}

/// How to end the split brain that this device shows, if any.
pub fn split_brain_advice(volume: &Volume) -> Option<String> {
    if !volume.shows_split_brain() {
        return None;
    }

    let others = local_replicas(volume, None);
    let local: Vec<LocalReplica<'_>> = others
        .iter()
        .chain([volume])
        .filter_map(LocalReplica::of)
        .collect();
    Some(split_brain::advice(
        volume.device().path(),
        &volume.witness_view().unwrap_or_default(),
        &local,
    ))
}

/// Which voter to start, or which replica to promote. `None` for an ordinary volume.
pub fn leaderless_advice(volume: &Volume, replica: Option<&Path>) -> Option<String> {
    let (_, label) = volume.mirror()?;
    let others = local_replicas(volume, replica);
    let volumes = || std::iter::once(volume).chain(&others);
    let local: Vec<LocalReplica<'_>> = volumes().filter_map(LocalReplica::of).collect();
    let view = volume.witness_view().unwrap_or_default();

    // Split brain and an inconsistent replica take precedence over whatever the standings suggest.
    if view.shows_split_brain() || local.iter().any(|replica| replica.is_split(&view)) {
        return Some(split_brain::advice(volume.device().path(), &view, &local));
    }
    if let Some(why) = volumes().find_map(Volume::inconsistency) {
        return Some(printable(format!(
            "Start the voter of the other host. Warning: {why}"
        )));
    }

    // The label of this host's replica, unless the witness shows that it is out of date.
    let own = local
        .first()
        .filter(|replica| replica.is_current(&view) || view.newest().is_none())
        .map(|replica| replica.label);
    let can_confirm = |id: Option<WitnessId>, own: &CopyLabel| {
        id.is_some_and(|id| view.can_confirm(id, own.seat.unwrap_or(SeatNumber::One), &own.head))
    };

    // `label` is that of the named device, which is a replica if it was opened in place of its witness.
    Some(match (label, own) {
        (Label::Copy(label), _) => match volume.unreadable_witness() {
            Some(path) => printable(format!(
                "The witness {} hangs or cannot be read. {}",
                path.display(),
                by_replica(&label)
            )),
            None => by_replica(&label),
        },
        // Do not offer a promotion to the host that can lead.
        (Label::Witness(id), Some(own)) if own.head.standing == Standing::Alone && can_confirm(id, &own) => {
            START_STANDALONE.to_owned()
        }
        // A witness that is newer than the last pairing cannot confirm a replica.
        (Label::Witness(id), Some(own)) if own.head.witness != id => by_replica(&own),
        (Label::Witness(_), _) if are_both_out_of_date(&view) => format!(
            "The witness shows no up-to-date replica, as after a restore or a disk failure. Start both \
             voters, and read their logs. If the newest data is permanently lost, stop both, and choose one \
             replica to keep. Writes that only the discarded replica has are then lost{}",
            split_brain::choices(volume.device().path(), &view, &local)
        ),
        (Label::Witness(_), _) => match &local[..] {
            [replica] => by_witness_and_replica(&view, &replica.label, own.is_some()),
            _ => by_witness(&view),
        },
    })
}

/// The advice of `ostrakon status` on the host of `replica` while nobody leads, for the project's
/// simulator. This interface may change in any release.
#[doc(hidden)]
pub fn simulated_advice(witness: &Path, replica: &Path) -> Option<String> {
    leaderless_advice(&witness::open(witness, witness::TIMEOUT).ok()?, Some(replica))
}

/// The advice that follows from a replica's own label, when no witness can add to it.
fn by_replica(label: &CopyLabel) -> String {
    match label.head.standing {
        Standing::Alone if label.is_confirmed => START_STANDALONE.to_owned(),
        Standing::Alone => format!(
            "This host's replica was standalone when it last served. Start any stopped voter. This host leads \
             when the previous witness or the other host confirms that no promotion has replaced that \
             replica. A new witness cannot confirm that. If the previous witness and the other host are both \
             permanently lost, {PROMOTE}"
        ),
        Standing::Paired if label.head.witness.is_none() => format!(
            "Start the voters of both hosts. The last resync ended without a verified witness, so only the other \
             host can confirm that this replica is up to date. If that host is permanently lost, {PROMOTE}"
        ),
        Standing::Paired => format!(
            "Start any stopped voter. This host can lead when the previous witness or the other host \
             confirms that its replica is up to date. A new witness cannot confirm that. If the previous \
             witness and the other host are both permanently lost, {PROMOTE}"
        ),
        Standing::Behind => format!(
            "Only the other host has the up-to-date replica. Start its voter. If that replica is permanently \
             lost, {PROMOTE}"
        ),
    }
}

/// The advice on a host that can read the witness and exactly one replica.
fn by_witness_and_replica(view: &WitnessView, label: &CopyLabel, is_current: bool) -> String {
    // The replicas have a history, but the witness is new and knows nothing of it. So only the label counts.
    if label.head.epoch > 0 && shows_no_rank(view) {
        return by_replica(label);
    }

    let Some(seat) = label.seat else {
        return by_witness(view);
    };
    if !is_current && view.standing(seat) != Standing::Behind {
        return after_restore(view, seat);
    }

    // The witness has the last address of each seat, which is wrong if the disks were swapped.
    let state = if is_current { "" } else { ", which is out of date" };
    format!(
        "This host has the replica of seat {seat}{state}. {}",
        by_witness(view)
    )
}

/// The witness has last seen this seat's replica up to date, but it has since lost writes.
fn after_restore(view: &WitnessView, seat: SeatNumber) -> String {
    const CAUSE: &str = "This host's replica is out of date: the witness knows of newer writes, as after a restore \
        from a snapshot";

    if view.standing(other(seat)) == Standing::Behind {
        format!(
            "{CAUSE}. The other replica lacks them too. Put the newer replica back. If it is permanently lost, \
             {PROMOTE}"
        )
    } else {
        format!("{CAUSE}. Start the voter of the other host. If its replica is permanently lost, {PROMOTE}")
    }
}

fn are_both_out_of_date(view: &WitnessView) -> bool {
    SeatNumber::ALL.into_iter().all(|seat| {
        view.standing(seat) == Standing::Behind
            && view.of(seat).is_some_and(|histories| histories.present.is_some())
    })
}

/// The first seat whose replica has this standing, and the last address of its host.
fn seat_with(wanted: Standing, view: &WitnessView) -> Option<(SeatNumber, IpAddr)> {
    let seat = SeatNumber::ALL
        .into_iter()
        .find(|&seat| view.standing(seat) == wanted)?;
    Some((seat, view.status_record(seat)?.addr.ip()))
}

/// Whether no host has recorded a pairing or a promotion on this witness, as on a new one.
fn shows_no_rank(view: &WitnessView) -> bool {
    let mut status_records = view.status_records.iter().flatten();
    status_records.all(|status_record| status_record.newest == Default::default())
}

/// The advice that follows from the witness alone.
fn by_witness(view: &WitnessView) -> String {
    if let Some((seat, ip)) = seat_with(Standing::Alone, view) {
        // A promotion on a new witness leaves no address.
        let at = if ip.is_unspecified() {
            String::new()
        } else {
            format!(", last seen at {ip},")
        };
        format!(
            "Only seat {seat}{at} has the up-to-date replica. Start its voter. If that replica is permanently \
             lost, {PROMOTE}"
        )
    } else if seat_with(Standing::Paired, view).is_some() {
        "Start the voters of both hosts, and read their logs".to_owned()
    } else if shows_no_rank(view) {
        "Start the voter on the host where the first replica was created".to_owned()
    } else {
        format!(
            "The host that had the up-to-date replica cannot use it: see its log. If that replica is \
             permanently lost, {PROMOTE}"
        )
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_mirror::rules::Head;

    use super::*;

    #[test]
    fn advice_mentions_witness_only_if_it_can_confirm_replica() {
        for witness in [None, Some(std::num::NonZeroU64::MIN)] {
            let head = Head {
                witness,
                ..Head::default().with(Standing::Paired)
            };
            let advice = by_replica(&CopyLabel {
                head,
                ..CopyLabel::default()
            });
            assert_eq!(advice.contains("previous witness"), witness.is_some(), "{advice}");
        }
    }
}
