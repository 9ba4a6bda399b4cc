//! Preflight checks of a voter's image files: who owns them, and which share holds them.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_offline::witness;

use crate::setup::{Cause, Failure, Findings, Hazard, Options, Topic};

/// The user and group to which NFS maps root by default. Many daemons run as that user.
const NOBODY: u32 = 65_534;

/// A file that takes longer is skipped. A running voter tries it again.
const FILE_TIMEOUT: Duration = Duration::from_secs(1);

const SMB: [&str; 2] = ["cifs", "smb3"];

const HIDE_FROM_NOBODY: &str = "On each host in turn, mount its filesystem only below a directory of mode 700 \
    that root owns, and restart the voter with the new path. For a new NFS export, use anonuid instead: see \
    docs/storage.md#nfs";

/// Whether `nobody` has one of these permissions, such as 0o6, or can give itself all.
fn admits_nobody(found: &Metadata, permissions: u32) -> bool {
    let granted = if found.gid() == NOBODY {
        found.mode() >> 3
    } else {
        found.mode()
    };
    found.uid() == NOBODY || granted & permissions != 0
}

fn is_open_to_nobody(path: &Path) -> bool {
    let (Ok(path), Ok(found)) = (path.canonicalize(), path.metadata()) else {
        return false;
    };
    // `image_mode` closes a file that is open to all.
    let is_owned =
        found.is_file() && [found.uid(), found.gid()].contains(&NOBODY) && admits_nobody(&found, 0o6);
    let can_enter = |directory: &Path| directory.metadata().is_ok_and(|found| admits_nobody(&found, 0o1));

    // Whoever runs ostrakon as `nobody` has chosen that user.
    is_owned && rustix::process::geteuid().as_raw() != NOBODY && path.ancestors().skip(1).all(can_enter)
}

/// Only the filesystem knows who will own a new file, so this creates one.
fn would_be_open_to_nobody(path: &Path) -> bool {
    if path.exists() {
        return is_open_to_nobody(path);
    }
    let trial =
        std::path::absolute(path).and_then(|path| tempfile::NamedTempFile::new_in(path.with_file_name("")));
    trial.is_ok_and(|trial| is_open_to_nobody(trial.path()))
}

fn examine_owner(path: &Path, is_open: fn(&Path) -> bool, findings: &mut Findings) {
    if witness::call(path, FILE_TIMEOUT, is_open).is_ok_and(|is_open| is_open) {
        findings.about(Topic::Files).hazard(
            Hazard::NobodyOwner,
            format!(
                "{} belongs to the user nobody ({NOBODY}), so any process of that user can read and change all keys",
                shell_word(path)
            ),
            HIDE_FROM_NOBODY,
        );
    }
}

pub(super) fn examine(options: &Options, findings: &mut Findings) {
    for path in std::iter::once(&options.device).chain(&options.replica) {
        examine_owner(path, is_open_to_nobody, findings);
    }

    // A killed voter's write stays queued there, and unlike on NFS, its successor cannot wait for it.
    // Replication tolerates that on its witness.
    let mounts = options.root.mounts();
    if options.replica.is_none()
        && mounts.iter().any(|mount| SMB.contains(&&*mount.kind))
        && let Some(Ok(path)) = options.inspect_device(Path::canonicalize)
        && mounts
            .holding(&path)
            .is_some_and(|mount| SMB.contains(&&*mount.kind))
    {
        findings.about(Topic::Volume).on("device").hazard(
            Hazard::NetworkShare,
            format!(
                "{} is on SMB, where a write can outlive a killed voter",
                shell_word(&path)
            ),
            "Move the image to NFS, or use a shared disk",
        );
    }
}

/// Refuses to put a new cluster key into files that `nobody` could open, unless that hazard is accepted.
pub fn require_private_owner(paths: &[&Path], accepted: &[Hazard]) -> Result<(), Failure> {
    let hazard = Hazard::NobodyOwner;
    if accepted.contains(&hazard) {
        return Ok(());
    }

    let mut findings = Findings::default();
    for path in paths {
        examine_owner(path, would_be_open_to_nobody, &mut findings);
    }
    match findings.iter().next() {
        Some(finding) => Err(Cause::Unusable.because(format_args!(
            "{finding}. To continue despite that, add --accept-hazard {hazard}"
        ))),
        None => Ok(()),
    }
}
