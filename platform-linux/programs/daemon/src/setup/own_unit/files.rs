//! Lists the files that a daemon needs, named by its options or created by itself, and tests access to
//! them. `ostrakon check` compares them with the systemd unit's sandbox.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_offline::witness;
use rustix::fs::Access;
use rustix::io::Errno;
use rustix::process::Gid;

use crate::setup::Options;

/// A witness or a replica may hang.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileUsage {
    Read,
    /// Written in place. A missing file is created.
    Write,
    /// The file is replaced, so only its directory matters.
    Create,
    /// A directory for files that nobody else needs to see. If it is missing, it is created.
    Scratch,
}

/// A file that the daemon uses.
pub struct NeededFile {
    /// The option that names it, or its purpose.
    pub(super) option: &'static str,
    pub(super) path: PathBuf,
    pub(super) usage: FileUsage,
    /// For an optional file, the consequence of running without it.
    pub(super) loss: Option<&'static str>,
}

/// A path without symbolic links.
pub(super) struct Resolved {
    pub(super) path: PathBuf,
    pub(super) exists: bool,
}

/// `None` if the path hangs.
pub(super) fn resolve(path: &Path) -> Option<Resolved> {
    // `witness::call` puts a time limit on a call for any path, and not only for a witness.
    witness::call(path, PROBE_TIMEOUT, resolve_blocking).ok()
}

fn resolve_blocking(path: &Path) -> Resolved {
    // The file may not exist yet, so resolve its nearest existing ancestor, and append the rest.
    let through = |ancestor: &Path| {
        let mut real = ancestor.canonicalize().ok()?;
        real.extend(path.strip_prefix(ancestor).ok()?);
        Some(real)
    };
    Resolved {
        path: path
            .ancestors()
            .find_map(through)
            .unwrap_or_else(|| path.to_owned()),
        // Without permission to search a directory, assume that the path exists.
        exists: path.try_exists().unwrap_or(true),
    }
}

/// Whether systemd changes the owner of all files in this managed directory before the start.
pub(super) fn gets_new_owner(directory: &Path, group: Gid) -> bool {
    // systemd never changes the owner of a `ConfigurationDirectory=`, nor of one that already has the
    // unit's user and group.
    !directory.starts_with("/etc")
        && !directory
            .metadata()
            .is_ok_and(|found| found.uid() == 0 && found.gid() == group.as_raw())
}

impl NeededFile {
    pub fn new(option: &'static str, path: &Path, usage: FileUsage) -> Self {
        Self {
            option,
            path: path.to_owned(),
            usage,
            loss: None,
        }
    }

    const fn optional(mut self, loss: &'static str) -> Self {
        self.loss = Some(loss);
        self
    }

    /// The real path of the file, or of the directory in which it is created, and whether this thread lacks
    /// permission for it. `None` if the path hangs.
    pub(super) fn probe(&self) -> Option<(PathBuf, bool)> {
        let usage = self.usage;
        let probe = move |path: &Path| probe_blocking(path, usage);
        witness::call(
            &std::path::absolute(&self.path).unwrap_or_default(),
            PROBE_TIMEOUT,
            probe,
        )
        .ok()
    }
}

fn probe_blocking(path: &Path, usage: FileUsage) -> (PathBuf, bool) {
    let in_directory = Access::WRITE_OK | Access::EXEC_OK;
    let (target, access) = match usage {
        FileUsage::Read => (path, Access::READ_OK),
        FileUsage::Write if path.exists() => (path, Access::READ_OK | Access::WRITE_OK),
        FileUsage::Write | FileUsage::Create => (path.parent().unwrap_or(path), in_directory),
        FileUsage::Scratch => (path, in_directory),
    };

    // A missing scratch directory is created, so its nearest existing ancestor decides.
    let creator = target.ancestors().find(|path| path.try_exists().unwrap_or(true));
    let tested = match creator {
        Some(creator) if usage == FileUsage::Scratch => creator,
        _ => target,
    };

    let is_denied = rustix::fs::access(tested, access) == Err(Errno::ACCESS);
    (resolve_blocking(target).path, is_denied)
}

pub(super) fn named_by(options: &Options) -> impl Iterator<Item = NeededFile> {
    let device_usage = if options.is_voter() {
        FileUsage::Write
    } else {
        FileUsage::Read
    };
    [
        ("the device", Some(&options.device), device_usage),
        ("--copy", options.replica.as_ref(), FileUsage::Write),
        ("--fence-map", options.fence_map.as_ref(), FileUsage::Read),
        ("--watchdog", options.watchdog.as_ref(), FileUsage::Write),
        ("--events", options.events_file.as_ref(), FileUsage::Write),
        ("--metrics-file", options.metrics_file.as_ref(), FileUsage::Create),
    ]
    .into_iter()
    .filter_map(|(option, path, usage)| Some(NeededFile::new(option, path?, usage)))
}

/// The files that the daemon creates without an option naming them. `variables` are the unit's environment.
pub(super) fn created_by(options: &Options, variables: &[(OsString, OsString)]) -> Vec<NeededFile> {
    const NO_UNDO_FILE: &str = "a resync of this replica waits, and the store stays degraded";

    let variable = |name: &str| {
        let (_, value) = variables.iter().rfind(|(found, _)| found == name)?;
        (!value.is_empty()).then(|| Path::new(value))
    };
    let runtime = variable("OSTRAKON_RUNTIME_DIR").unwrap_or("/run".as_ref());
    let state = variable("OSTRAKON_STATE_DIR").unwrap_or("/var/lib".as_ref());

    let mut needs = vec![NeededFile::new(
        "the lock directory",
        &runtime.join("ostrakon"),
        FileUsage::Scratch,
    )];
    if let Some(path) = variable("TMPDIR") {
        needs.push(
            NeededFile::new("TMPDIR", path, FileUsage::Scratch)
                .optional("snapshots and other operations that need temporary files fail"),
        );
    }
    if options.is_voter() {
        needs.push(
            NeededFile::new("the state directory", &state.join("ostrakon"), FileUsage::Scratch)
                .optional("this host's saved cluster state is lost at reboot"),
        );
    }

    // The undo file of a block device is in the state directory.
    if let Some(replica) = options.replica.as_ref().and_then(|path| resolve(path))
        && (!replica.path.starts_with("/dev") || replica.path.starts_with("/dev/shm"))
    {
        let mut undo: OsString = replica.path.into();
        undo.push(".undo");
        if options.undo_dir.is_none() {
            needs.push(
                NeededFile::new("the undo file", undo.as_ref(), FileUsage::Create).optional(NO_UNDO_FILE),
            );
        }
        needs.push(
            NeededFile::new(
                "the mount point records",
                &state.join("ostrakon-mounts"),
                FileUsage::Scratch,
            )
            .optional("a missing mount of the replica's filesystem may go unnoticed"),
        );
    }
    if let Some(directory) = &options.undo_dir {
        needs.push(
            NeededFile::new("--undo-dir", &directory.join("undo"), FileUsage::Create).optional(NO_UNDO_FILE),
        );
    }

    needs
}
