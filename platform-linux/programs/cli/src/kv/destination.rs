//! The output of `kv export` and `state export`: stdout, or a file that is replaced atomically.
//! A file is synced before the command reports success.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_offline::mirror::Content;
use ostrakon_offline::witness;
use ostrakon_sys::durable::sync_with_name;
use tempfile::NamedTempFile;

/// Canonicalizes the path with a timeout, because the device may be a hung witness. After a timeout, the
/// caller still recognizes a volume by its content.
fn resolve(device: &Path) -> io::Result<PathBuf> {
    witness::call(device, Duration::from_secs(1), Path::canonicalize)?
}

/// A shell usually creates a file that every user can read, and an export has all secrets. A file that is
/// closed to others already keeps its mode, and so its group's access.
fn close_to_others(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & 0o007 == 0 {
        return Ok(());
    }

    file.set_permissions(Permissions::from_mode(mode & 0o700))
        .map_err(|error| {
            io::Error::other(format!(
                "it is a file that every user can access, and its mode cannot be changed: {error}. Use --output"
            ))
        })
}

pub(crate) enum Destination {
    Stdout(File),
    /// A temporary file, readable only by its owner, that is renamed to the path when it is complete.
    Replacing(NamedTempFile, PathBuf),
}

impl Destination {
    /// `device` is the volume, which an export must not replace.
    pub(crate) fn open(path: Option<&Path>, device: &Path) -> io::Result<Self> {
        let Some(path) = path.filter(|path| path.as_os_str() != "-") else {
            let stdout = io::stdout().as_fd().try_clone_to_owned()?.into();
            return close_to_others(&stdout).map(|()| Self::Stdout(stdout));
        };

        // Replace the target of a symlink, not the link.
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(
                "the output path is a directory or a special file; expected a regular file, or a new name",
            ));
        } else if path.exists() && resolve(device).is_ok_and(|device| device == path) {
            return Err(io::Error::other(
                "the output file is the volume itself: choose another file",
            ));
        } else if Content::of(&path, None).is_ok_and(|content| content.belongs_to_volume()) {
            return Err(io::Error::other(
                "the output file is a volume, a replica or a witness: choose another file",
            ));
        }

        let mut builder = tempfile::Builder::new();
        let file = builder
            .prefix("ostrakon-export.part-")
            .tempfile_in(path.parent().unwrap_or(&path))?;
        Ok(Self::Replacing(file, path))
    }

    /// Makes the export durable. For a pipe or a socket, that is up to the reader.
    pub(crate) fn commit(self) -> io::Result<()> {
        match self {
            Self::Stdout(file) => match file.metadata()?.file_type() {
                kind if kind.is_file() => {
                    let link = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
                    sync_with_name(&file, &fs::read_link(&link).unwrap_or(link))
                }
                kind if kind.is_block_device() => file.sync_all(),
                _ => Ok(()),
            },
            Self::Replacing(file, path) => {
                file.as_file().sync_all()?;
                sync_with_name(&file.persist(&path)?, &path)
            }
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stdout(file) => file.write(bytes),
            Self::Replacing(file, _) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
