//! Keeps other users out of a voter's image files. Whoever reads one has all keys, and can join the cluster
//! to change them. The file's group keeps its access.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use ostrakon_linux_shim::stderr_log::{self, Priority};
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_offline::witness;
use rustix::thread::{CapabilitySet, capabilities};

use super::{Cause, Failure, Findings, Level, Options, Setup, Topic};

/// The mode bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;
const OTHERS_READ_OR_WRITE: u32 = 0o006;

/// A file that takes longer is skipped. A running voter tries it again.
const FILE_TIMEOUT: Duration = Duration::from_secs(1);

/// `None` unless this is a regular file that others may read or write.
fn exposed(path: &Path) -> Option<Metadata> {
    let found = path.metadata().ok()?;
    (found.is_file() && found.mode() & OTHERS_READ_OR_WRITE != 0).then_some(found)
}

fn close(path: &Path, found: &Metadata) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(found.mode() & !OTHERS))?;
    match exposed(path) {
        Some(_) => Err(io::Error::other("its filesystem ignores the change")),
        None => Ok(()),
    }
}

fn may_close(found: &Metadata) -> bool {
    found.uid() == rustix::process::geteuid().as_raw()
        || capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::FOWNER))
}

fn describe(path: &Path, found: &Metadata) -> String {
    format!(
        "{} holds the cluster key and all data, but is open to every local user (mode {:04o})",
        shell_word(path),
        found.mode() & 0o7777
    )
}

fn remedy(path: &Path) -> String {
    format!(
        "Run `chmod o-rwx {}` as its owner. On a filesystem without modes, set them in the mount options",
        shell_word(path)
    )
}

/// `device` is a volume or a witness.
fn exposed_files<'a>(
    device: &'a Path,
    replica: Option<&'a Path>,
) -> impl Iterator<Item = (&'a Path, Metadata)> {
    let paths = std::iter::once(device).chain(replica);
    paths.filter_map(|path| Some((path, witness::call(path, FILE_TIMEOUT, exposed).ok()??)))
}

/// Tells what [`close_all`] would do, and changes nothing.
pub(super) fn examine(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::Files);
    for (path, found) in exposed_files(&options.device, options.replica.as_deref()) {
        let text = describe(path, &found);
        if may_close(&found) {
            about.warn(
                format!("{text}, until a voter starts and closes it"),
                remedy(path),
            );
        } else {
            about.refuse(Cause::Unusable, text, remedy(path));
        }
    }
}

/// Closes the files to others. One that stays open is a finding of this level.
pub(super) fn close_all(device: &Path, replica: Option<&Path>, level: Level, findings: &mut Findings) {
    for (path, found) in exposed_files(device, replica) {
        let text = describe(path, &found);
        match witness::call(path, FILE_TIMEOUT, move |path| close(path, &found)).flatten() {
            Ok(()) => stderr_log::log(
                Priority::Warning,
                format_args!(
                    "{text}. It is closed to others now. If one may have read it, see \
                     docs/security.md#replace-all-secrets"
                ),
            ),
            Err(error) => findings.about(Topic::Files).add(
                level,
                format!("{text}, and this process cannot close it: {error}"),
                Some(remedy(path)),
            ),
        }
    }
}

/// Closes the files to others, or refuses them.
pub fn protect_images(device: &Path, replica: Option<&Path>) -> Result<(), Failure> {
    let mut findings = Findings::default();
    close_all(device, replica, Level::Refusal(Cause::Unusable), &mut findings);
    findings.accept().map(drop)
}

impl Setup {
    /// Only a voter protects its files, because a plain client may run as any user who can read them.
    pub fn protect_images(&self) -> Result<(), Failure> {
        let options = &self.options;
        if options.is_voter() {
            protect_images(&options.device, options.replica.as_deref())?;
        }
        Ok(())
    }
}
