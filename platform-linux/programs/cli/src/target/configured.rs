//! Resolves a configuration NAME to its volume and settings, as its systemd unit would.

use std::path::{Path, PathBuf};

use ostrakon_offline::mirror::assume_undo_dir;
use ostrakon_sys::runtime;

use crate::Exit;
use crate::service::file::ServiceFile;
use crate::service::unit_file::UnitFile;

/// What a `NAME|DEVICE` argument stands for. A device has neither file.
#[derive(Debug)]
pub(crate) struct Configured {
    /// The shared disk, or the witness of a replicated volume.
    pub(crate) device: PathBuf,
    pub(crate) file: Option<ServiceFile>,
    pub(crate) unit: Option<UnitFile>,
}

impl Configured {
    /// Also lets this process read the configured replica in place of a lost witness, and find its undo file.
    pub(crate) fn resolve(argument: &Path) -> Result<Self, String> {
        let unit = UnitFile::find(argument.as_os_str())?;
        let (file, device) =
            ServiceFile::with_device(unit.as_ref().map_or(Ok(argument), UnitFile::subject)?)?;
        let configured = Self { device, file, unit };

        if let Some(replica) = configured.replica() {
            runtime::assume_mirror(&configured.device, &replica);
        }
        if let Some(directory) = configured.value("undo-dir") {
            assume_undo_dir(directory.as_ref());
        }
        Ok(configured)
    }

    /// Like [`resolve`](Self::resolve), and prints the error. Also fails if nothing has that name.
    pub(crate) fn existing(argument: &Path) -> Result<Self, Exit> {
        let configured = Self::resolve(argument).map_err(|why| Exit::Usage.because(why))?;
        match ServiceFile::missing(configured.device.as_os_str()) {
            Some(why) if configured.file.is_none() && configured.replica().is_none() => {
                Err(Exit::Failed.because(why))
            }
            _ => Ok(configured),
        }
    }

    /// The value of a daemon's option, named without its dashes.
    pub(super) fn value(&self, option: &'static str) -> Option<&str> {
        (self.unit.as_ref())
            .and_then(|unit| unit.value(&format!("--{option}")))
            .or_else(|| self.file.as_ref()?.values(option).next())
    }

    pub(crate) fn replica(&self) -> Option<PathBuf> {
        self.value("copy").map(PathBuf::from)
    }
}

/// The configuration file that an argument may name. It need not be valid.
pub(super) fn file_of(argument: &Path) -> Option<PathBuf> {
    match UnitFile::find(argument.as_os_str()) {
        Ok(Some(unit)) => Some(unit.path),
        Ok(None) => crate::service::file::path_of(argument.as_os_str()),
        Err(_) => UnitFile::path_of(argument.as_os_str()),
    }
}

/// Whether a bare NAME is also a device in the working directory. That includes a voter's lost witness.
pub(super) fn is_shadowed(name: &Path) -> bool {
    runtime::RuntimeDir::default_dir().mirror_of(name).is_some()
        || (name.symlink_metadata().is_ok() && !name.is_dir())
}
