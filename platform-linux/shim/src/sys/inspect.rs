//! File access for checks of host state: `/proc`, `/sys`, device nodes, and other nodes' runtime files.
//!
//! Callers take an unreadable file to mean that the process, disk or record is gone. That would be wrong
//! if the cause is a shortage of file descriptors or memory, so these functions retry on such errors. If
//! the shortage persists they abort, which is no clean stop, so the next leader fences this host.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::stderr_log::abort;

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The wait must be bounded, because the waiting thread may be the only one that could close files.
const SHORTAGE_TIME_MAX: Duration = Duration::from_secs(10);

pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    retry_on_shortage(path.as_ref(), File::open)
}

pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    retry_on_shortage(path.as_ref(), fs::read)
}

pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    retry_on_shortage(path.as_ref(), fs::read_to_string)
}

/// A file's contents, with surrounding whitespace trimmed.
pub fn text(file: &Path) -> Option<String> {
    Some(read_to_string(file).ok()?.trim().to_owned())
}

/// The last component of a path.
pub fn name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    retry_on_shortage(path.as_ref(), fs::read_link)
}

pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    retry_on_shortage(path.as_ref(), fs::canonicalize)
}

pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    retry_on_shortage(path.as_ref(), fs::metadata)
}

pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    retry_on_shortage(path.as_ref(), fs::symlink_metadata)
}

pub fn exists(path: &Path) -> bool {
    metadata(path).is_ok()
}

/// The paths in a directory, or none if it is unreadable. They are read eagerly, so that the caller does
/// not hold a descriptor while it waits for another.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    retry_on_shortage(directory, list).unwrap_or_default().into_iter()
}

/// Skips an unreadable entry, unless a shortage is the cause.
fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    paths
        .filter(|path| path.as_ref().err().is_none_or(SyscallError::is_shortage))
        .collect()
}

/// Repeats `action` while it fails for lack of file descriptors or memory.
pub fn retry_on_shortage<'a, T, E: SyscallError>(
    path: &'a Path,
    mut action: impl FnMut(&'a Path) -> Result<T, E>,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        let error = match action(path) {
            Err(error) if error.is_shortage() => error,
            result => return result,
        };

        if begun.elapsed() >= SHORTAGE_TIME_MAX {
            abort(format_args!(
                "{}: {error}. Exiting, because this host cannot be checked. Raise the open file limit, or \
                 free memory",
                path.display()
            ));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// An error type that can indicate exhausted file descriptors or memory.
pub trait SyscallError: std::fmt::Display {
    fn is_shortage(&self) -> bool;
}

impl SyscallError for Errno {
    fn is_shortage(&self) -> bool {
        [Self::MFILE, Self::NFILE, Self::NOMEM].contains(self)
    }
}

impl SyscallError for io::Error {
    fn is_shortage(&self) -> bool {
        self.kind() == io::ErrorKind::OutOfMemory
            || Errno::from_io_error(self).is_some_and(|errno| errno.is_shortage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_on_resource_shortage() {
        let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM].map(io::Error::from);
        let more = [io::ErrorKind::OutOfMemory, io::ErrorKind::NotFound].map(io::Error::from);
        let mut errors = shortages.into_iter().chain(more);
        let result = retry_on_shortage(Path::new("/"), |_| errors.next().map_or(Ok(()), Err));
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
