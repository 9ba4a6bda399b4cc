//! Asks multipathd for the settings of a map. Only it knows how its built-in table and the sections of
//! multipath.conf combine, and which of them it has loaded.

use std::collections::BTreeSet;
use std::path::Path;

use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::root::Root;

use super::paths::{below, bottom_disks};
use crate::setup::{Findings, Hazard, Options, Topic};

/// The wildcards for a map's WWID, its queueing and its features.
const QUEUEING_FORMAT: &str = "%w|%Q|%f";

/// What happens to a write after the loss of a disk's last path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Queueing {
    NoMultipath,
    /// It fails, at once or after some retries.
    Fails,
    /// It is queued, but fails once multipathd stops.
    WhileDaemonRuns,
    Always,
}

fn maps(paths: &BTreeSet<BlockDevice>) -> BTreeSet<BlockDevice> {
    paths.iter().filter_map(BlockDevice::multipath_above).collect()
}

fn name(map: &BlockDevice) -> String {
    map.text("dm/name").unwrap_or_else(|| map.name())
}

/// The weakest queueing of the maps below this disk.
pub(super) fn queueing(root: &Root, disk: &Path) -> Result<Queueing, String> {
    let maps = maps(&below(root, [disk.to_owned()]));
    if maps.is_empty() {
        return Ok(Queueing::NoMultipath);
    }

    let shown = root.query_briefly("multipathd", &["show", "maps", "raw", "format", QUEUEING_FORMAT])?;
    for map in &maps {
        let uuid = map.text("dm/uuid").unwrap_or_default();
        let wwid = uuid.trim_start_matches("mpath-");
        let mut rows = shown
            .0
            .lines()
            .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
        let Some(&[_, queueing, features]) = rows.find(|row| row[0] == wwid).as_deref() else {
            return Err(format!("multipathd does not list the map {}", name(map)));
        };

        // A dash means that `no_path_retry` is not set, so multipathd leaves the kernel's feature alone.
        let queues = queueing == "on" || (queueing == "-" && features.contains("queue_if_no_path"));
        if !queues {
            return Ok(Queueing::Fails);
        }
    }

    let settings = root.query_briefly("multipathd", &["show", "config"])?;
    let mut lines = settings.0.lines();
    let outlasts_daemon = lines.any(|line| line.replace('"', "").trim() == "queue_without_daemon yes");
    Ok(if outlasts_daemon {
        Queueing::Always
    } else {
        Queueing::WhileDaemonRuns
    })
}

/// Checks that multipathd has no reservation key of its own, with which it could undo a SCSI fence.
pub(super) fn foreign_keys(options: &Options, findings: &mut Findings) {
    if !options.is_scsi() {
        return;
    }

    let mut about = findings.about(Topic::Reservations);
    for name in maps(&bottom_disks(options)).iter().map(name) {
        let question = format!("whether multipathd has a reservation key for {name}");
        match options
            .root
            .query_briefly("multipathd", &["getprkey", "map", &name])
        {
            Ok(key) if key.0 == "none" => about.good(format!("multipathd has no reservation key for {name}")),
            Ok(key) if key.0.starts_with("0x") => about.hazard(
                Hazard::ReservationKey,
                format!(
                    "multipathd has a reservation_key for {name}, so it could register a fenced host again"
                ),
                "Remove that setting for this disk from multipath.conf, and run `multipathd reconfigure`",
            ),
            Ok(_) => about.unanswered(
                Hazard::ReservationKey,
                question,
                "it names neither a key nor none",
            ),
            Err(why) => about.unanswered(Hazard::ReservationKey, question, &why),
        }
    }
}
