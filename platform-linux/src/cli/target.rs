//! The `NAME|DEVICE` and `--copy` arguments of `grow`, `rekey` and `upgrade`, which work on both
//! single-disk and replicated volumes. A NAME is resolved through its configuration files.

use std::path::{Path, PathBuf};

use super::Exit;
use super::service::file::ServiceFile;
use super::service::unit_file::UnitFile;
use crate::disk::Access;
use crate::offline::Volume;

#[derive(clap::Args, Debug)]
pub(super) struct Target {
    /// The name of a configuration in /etc/ostrakon, or its file. Or a block device, image file or witness
    #[arg(value_name = "NAME|DEVICE")]
    device: PathBuf,
    /// This host's replica, if DEVICE is a witness
    #[arg(long, value_name = "FILE")]
    copy: Option<PathBuf>,
}

impl Target {
    /// The device, and this host's replica if it has one.
    pub(super) fn paths(&self) -> Result<(PathBuf, Option<PathBuf>), String> {
        let unit: Option<UnitFile> = UnitFile::find(self.device.as_os_str())?;
        let (file, device) =
            ServiceFile::with_device(unit.as_ref().map_or(Ok(&*self.device), UnitFile::subject)?)?;
        let replica: Option<PathBuf> = (self.copy.clone())
            .or_else(|| unit?.value("--copy").map(PathBuf::from))
            .or_else(|| file?.values("copy").next().map(PathBuf::from));
        Ok((device, replica))
    }
}

/// Fails if the device belongs to a replicated volume. Call it when no replica was given.
pub(super) fn refuse_replicated(device: &Path) -> Result<(), Exit> {
    if Volume::open(device, Access::Read).is_ok_and(|volume| volume.mirror().is_some()) {
        return Err(Exit::Refused.because(format_args!(
            "{} belongs to a replicated volume. Name the witness, and pass this host's replica to --copy",
            device.display()
        )));
    }
    Ok(())
}
