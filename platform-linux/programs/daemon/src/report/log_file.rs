//! The `--events` log file. It detects log rotation by comparing inodes, because the usual signal,
//! SIGHUP, is forwarded to the service.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// An append-only file that is reopened, between lines, if its path now names another file.
pub(super) struct LogFile {
    /// The canonical path. `None` for a pipe, a terminal and the like.
    path: Option<PathBuf>,
    file: File,
    is_within_line: bool,
}

/// Only its owner can read a new file, because fence agents print passwords when they fail.
fn open(path: &Path, flags: i32) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = open(path, 0)?;
        let is_regular = file.metadata()?.is_file();
        Ok(Self {
            path: if is_regular {
                path.canonicalize().ok()
            } else {
                None
            },
            file,
            is_within_line: false,
        })
    }

    /// The old file stays in use until a new one can be opened.
    fn reopen_if_rotated(&mut self) {
        let identity = |found: io::Result<Metadata>| found.ok().map(|file| (file.dev(), file.ino()));
        if let Some(path) = &self.path
            && identity(path.metadata()) != identity(self.file.metadata())
            // The directory's owner must not be able to redirect root with a symlink, or block it with a
            // FIFO.
            && let Ok(file) = open(path, libc::O_NOFOLLOW | libc::O_NONBLOCK)
        {
            self.file = file;
        }
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !std::mem::take(&mut self.is_within_line) {
            self.reopen_if_rotated();
        }
        let written = self.file.write(bytes)?;
        self.is_within_line = written < bytes.len();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn follows_log_rotation_but_not_symlinks() {
        let folder = tempfile::tempdir().unwrap();
        let [path, old, precious] = ["events", "events.1", "precious"].map(|name| folder.path().join(name));
        let mut log = LogFile::open(&path).unwrap();
        let rotations: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| fs::rename(&path, &old),
            &|| fs::rename(&path, &old).and_then(|()| fs::write(&path, "")),
            &|| fs::write(&path, ""),
            &|| fs::remove_file(&path),
        ];
        for rotate in rotations {
            rotate().unwrap();
            log.write_all(b"line\n").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"line\n");
        }
        fs::rename(&path, &old).unwrap();
        std::os::unix::fs::symlink(&precious, &path).unwrap();
        log.write_all(b"more\n").unwrap();
        assert!(!precious.exists() && fs::read(&old).unwrap() == b"line\nmore\n");
    }
}
