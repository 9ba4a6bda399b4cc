//! Opens a witness with a time limit. Its server may be down while the store keeps serving, and then
//! every call on its path can block, including `stat` and `close`.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::{OfflineError, Volume};
use crate::disk::{Access, OpenError};
use crate::runtime::RuntimeDir;
use crate::sys::bounded;

/// How long to wait for the witness if nothing can stand in for it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

fn unresponsive(path: &Path, error: &io::Error) -> OfflineError {
    let why = format!(
        "{error}. Restore access to the witness, or create one at another path with `ostrakon mirror witness`"
    );
    OfflineError::Open(OpenError::Os {
        path: path.to_owned(),
        error: io::Error::new(error.kind(), why),
    })
}

/// Opens the volume at `path` for reading. If it is a witness, each later read has [`TIMEOUT`].
pub(crate) fn open(path: &Path, limit: Duration) -> Result<Volume, OfflineError> {
    bounded::call(path, limit, |path| Volume::open_path(path, Access::Read))
        .map_err(|error| unresponsive(path, &error))?
}

/// Fails if `path` hangs, whatever it holds. A write cannot be abandoned safely, so commands that
/// write to a witness call this first.
pub(crate) fn probe(path: &Path) -> Result<(), OfflineError> {
    bounded::call(path, TIMEOUT, |path| drop(Volume::open_path(path, Access::Read)))
        .map_err(|error| unresponsive(path, &error))
}

/// [`probe`], if a voter on this host has used `path` as its witness.
pub(crate) fn probe_if_known(path: &Path) -> Result<(), OfflineError> {
    RuntimeDir::default_dir()
        .replicas_of(path)
        .map_or(Ok(()), |_| probe(path))
}
