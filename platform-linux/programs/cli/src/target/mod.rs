//! The volume that a command works on, given as a configuration NAME or as a device.
//!
//! - `configured` resolves a NAME.
//! - `names` applies it to the commands that expect paths, and `advice` puts it into advised commands.
//!   Both read command lines with `line`.
//! - This file has the arguments of `grow`, `rekey` and `upgrade`.

pub(super) mod advice;
mod configured;
mod line;
mod names;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::mirror::Content;
use ostrakon_offline::{Volume, witness};

use super::Exit;
pub(super) use configured::Configured;
pub(super) use line::document_names;
pub(super) use names::{accept_undo_dir, expand};

#[derive(clap::Args, Debug)]
pub(super) struct Target {
    /// A configuration name in /etc/ostrakon, a configuration file, a block device, an image file or a
    /// witness
    #[arg(value_name = "NAME|DEVICE")]
    device: PathBuf,
    /// This host's replica, if DEVICE is a witness
    #[arg(long, value_name = "FILE")]
    copy: Option<PathBuf>,
}

impl Target {
    /// The device, and this host's replica if it has one.
    pub(super) fn paths(&self) -> Result<(PathBuf, Option<PathBuf>), Exit> {
        // A witness may be missing.
        let configured = match self.copy {
            Some(_) => Configured::resolve(&self.device).map_err(|why| Exit::Usage.because(why))?,
            None => Configured::existing(&self.device)?,
        };
        let replica = self.copy.clone().or_else(|| configured.replica());
        Ok(match replica {
            Some(replica) if is_undone(&configured.device, &replica) => (replica, None),
            replica => (configured.device, replica),
        })
    }
}

/// Whether `mirror undo` has made the replica an ordinary volume, and has erased the witness.
fn is_undone(device: &Path, replica: &Path) -> bool {
    let is_ordinary = |path: &Path| -> bool { matches!(Content::of(path, None), Ok(Content::Volume(_))) };
    witness::call(replica, witness::TIMEOUT, is_ordinary).unwrap_or(false)
        && witness::open(device, witness::TIMEOUT).is_err()
}

/// Fails if the device belongs to a replicated volume. Call it when no replica was given.
pub(super) fn refuse_replicated(device: &Path) -> Result<(), Exit> {
    if Volume::open(device, Access::Read).is_ok_and(|volume| volume.mirror().is_some()) {
        return Err(Exit::Refused.because(format_args!(
            "{} belongs to a replicated volume. Specify the witness, and pass this host's replica to --copy",
            device.display()
        )));
    }
    Ok(())
}
