//! Preflight checks of a voter's replica: its contents, the size and durability of its storage, and the
//! space for the undo file, which keeps it promotable during a resync. `mirror` calls this with a
//! timeout.

use std::path::{Display, Path};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::SeatNumber;
use ostrakon_linux_shim::disk::Access;
use ostrakon_mirror::blocks::{Identity, other};
use ostrakon_offline::Volume;
use ostrakon_offline::allocation::is_copy_on_write;
use ostrakon_offline::mirror::{Content, Location, UndoStorage, require_locks, require_storage};

use super::dry_run::may_write;
use super::finding::TopicFindings;
use super::{Cause, Findings, Hazard, Topic};

/// What the volume expects of this host's replica.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub(super) identity: Identity,
    pub(super) seat: SeatNumber,
    pub(super) blocks: u64,
    /// The size before any online growth. A new replica keeps it until it meets its peer.
    pub(super) initial_blocks: u64,
    /// The witness says that no other replica is up to date.
    pub(super) is_only_current: bool,
}

/// Blocks if the disk hangs. A storage fault does not prevent startup: the voter keeps retrying, and the
/// other host serves its clients meanwhile.
pub(super) fn examine(
    replica: &Path,
    undo_dir: Option<&Path>,
    expected: Expected,
) -> Result<Findings, String> {
    let Expected {
        identity,
        seat,
        blocks,
        initial_blocks,
        is_only_current,
    } = expected;
    let content = Content::of(replica, Some(identity.volume)).map_err(|error| error.to_string())?;

    let mut findings = Findings::default();
    let location = Location::of(replica);
    let mut about = findings.about(Topic::Copy);
    let path = replica.display();
    let directory = location.directory();

    let is_missing = content == Content::Missing;
    let is_new = content.is_vacant();
    if is_missing
        && (!directory.is_dir() || (directory.starts_with("/dev") && !directory.starts_with("/dev/shm")))
    {
        about.on("copy").refuse(
            Cause::Host,
            format!("--copy {path}: no such device, and no directory in which to create a replica file"),
            "Mount its filesystem, or create the directory",
        );
    } else if is_new && is_only_current {
        about.refuse(
            Cause::Unusable,
            format!(
                "seat {seat} has the only up-to-date replica, but {path} is {}",
                content.description()
            ),
            format!(
                "Correct --copy, or mount its filesystem. If its disk is now in the other host, use --seat \
                 {seat} there and --seat {} here. If this replica is permanently lost, power off this host, \
                 stop the other host's voter, and run `ostrakon mirror promote WITNESS --copy REPLICA \
                 --accept-loss` there, with that host's paths. Writes that only this replica had are then \
                 lost",
                other(seat)
            ),
        );
    } else if let Some(why) = content.refusal(replica, identity, seat) {
        about.refuse_error(Cause::Unusable, why, "");
    } else if let Err(error) = require_storage(
        replica,
        content,
        identity.volume,
        if is_new { blocks } else { initial_blocks },
    )
    .and_then(|()| location.require_space(blocks * BLOCK_BYTES as u64))
    .and_then(|()| require_locks(replica))
    {
        about.no_failover_error(error, "Repair or replace its disk");
    } else if is_missing && let Err(error) = may_write(directory) {
        about.no_failover(
            format!("the replica {path} cannot be created: {error}"),
            "Make its directory writable for this user",
        );
    }

    examine_storage(replica, undo_dir, expected, &mut about);
    if let Some(why) = Volume::open(replica, Access::Read)
        .ok()
        .and_then(|volume| volume.inconsistency())
    {
        about.no_failover_error(why, "Let the resync finish");
    }

    about.otherwise(if is_new {
        format!("{path} is {}, and a resync will fill it", content.description())
    } else {
        format!("{path} is the replica of seat {seat}")
    });
    Ok(findings)
}

/// The checks of the storage around the replica, which a running voter repeats. They do not read it.
pub(super) fn examine_storage(
    replica: &Path,
    undo_dir: Option<&Path>,
    expected: Expected,
    about: &mut TopicFindings<'_>,
) {
    let Expected {
        identity,
        seat,
        blocks,
        ..
    } = expected;
    let location = Location::of(replica);
    let path: Display<'_> = replica.display();
    let directory = location.directory();

    if directory.is_dir() && location.require_configured_mount().is_err() {
        about.no_failover(
            format!("the replica {path} is below a mount point that is not mounted, so the next mount will hide it"),
            "Stop this voter, and move the replica onto that filesystem. Or remove that filesystem's fstab \
             entry or mount unit",
        );
    }
    if let Some(medium) = location.volatile_medium()
        && directory.is_dir()
    {
        about.no_failover(
            format!("the replica {path} is in memory ({medium}), so a reboot or power failure erases it"),
            "Stop this voter, move the replica to a persistent disk, and update --copy",
        );
        about.tag(Hazard::VolatileReplica);
    }
    if is_copy_on_write(replica) {
        about.risk(
            format!("the replica {path} is a copy-on-write file, so its writes fail when btrfs is full"),
            "While both replicas are in sync, stop this replica's voter. Once the other host serves, run `rm \
             REPLICA` on the stopped voter's host, and start the voter. It resyncs without copy-on-write, \
             and the other host has the only copy until then",
        );
    }

    if directory.is_dir() {
        let storage = UndoStorage::of(replica, identity, seat, undo_dir);
        examine_undo_storage(&storage, undo_dir, blocks * BLOCK_BYTES as u64, about);
    }
}

fn examine_undo_storage(
    storage: &UndoStorage,
    undo_dir: Option<&Path>,
    replica_bytes: u64,
    about: &mut TopicFindings<'_>,
) {
    if let Err(error) = storage.require_suitable_directory() {
        return about.no_failover_error(error, "Correct --undo-dir");
    }

    let path = storage.file.path();
    let shortage = match storage.file.capacity_bytes() {
        Ok(free) if free >= replica_bytes => None,
        Ok(free) => Some(format!("can grow by only {} MiB", free >> 20)),
        Err(error) => Some(format!("cannot be created ({error})")),
    };
    if let Some(shortage) = shortage {
        about.risk(
            format!(
                "the undo file {} {shortage}, so a resync may have to wait, or to run without it if both hosts \
                 allow that",
                path.display()
            ),
            UndoStorage::remedy(replica_bytes), );
        about.identify_as("undo space");
    }

    let Some(directory) = undo_dir.map(Path::display) else {
        return;
    };
    if let Some(medium) = Location::of(&storage.file.new_path()).volatile_medium() {
        about.on("undo-dir").hazard(
            Hazard::VolatileReplica,
            format!(
                "--undo-dir {directory} is in memory ({medium}), so a reboot erases the undo file and the exports"
            ),
            "Name a directory on a persistent disk",
        );
    } else if storage.lacks_encryption() {
        about.warn(
            format!("the replica is encrypted, but --undo-dir {directory} is not on a dm-crypt device"),
            "Unless it is encrypted in another way, name a directory on an encrypted filesystem",
        );
    }
}
