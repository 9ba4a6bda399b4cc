//! Parses a process's table of mounted filesystems (proc_pid_mountinfo(5)), and watches it for changes.
//! It is parsed as bytes, because paths need not be UTF-8.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags};

use super::inspect;

const THIS_PROCESS: &str = "/proc/self";
const TABLE: &str = "mountinfo";

/// One line of the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// Major and minor number of the filesystem. The major is 0 unless this is the number of a disk.
    pub device: (u32, u32),
    /// The mount point.
    pub path: PathBuf,
    /// Whether this mount allows writes. Its filesystem may still refuse them.
    pub is_writable: bool,
    /// Whether this is a slave mount, to which mount events propagate from another namespace.
    pub has_master: bool,
    /// The type of the filesystem.
    pub kind: String,
    /// For most types, the user who mounts can choose any source.
    pub source: PathBuf,
    filesystem_options: Vec<u8>,
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Self> {
        // The fields are: ID, parent ID, device, root, mount point, mount options, optional tags, `-`,
        // type, source and filesystem options.
        let mut fields = line.split(|&byte| byte == b' ');
        let (major, minor) = str::from_utf8(fields.nth(2)?).ok()?.split_once(':')?;
        let path = fields.nth(1)?;
        let options = fields.next()?;
        let tags: Vec<_> = fields.by_ref().take_while(|tag| tag != b"-").collect();
        Some(Self {
            device: (major.parse().ok()?, minor.parse().ok()?),
            path: unescape(path),
            is_writable: options.starts_with(b"rw"),
            has_master: tags.iter().any(|tag| tag.starts_with(b"master:")),
            kind: String::from_utf8_lossy(fields.next()?).into_owned(),
            source: unescape(fields.next()?),
            filesystem_options: fields.next().unwrap_or_default().to_vec(),
        })
    }

    /// Whether the filesystem has this option. All its mounts share these options.
    pub fn filesystem_has(&self, option: &str) -> bool {
        let mut options = self.filesystem_options.split(|&byte| byte == b',');
        options.any(|found| found == option.as_bytes())
    }
}

/// The mounts of one namespace, in the order of the kernel.
#[derive(Debug, Default)]
pub struct MountTable(Vec<Mount>);

impl MountTable {
    /// The innermost mount above this canonical path.
    pub fn holding(&self, path: &Path) -> Option<&Mount> {
        let above = self.iter().filter(|mount| path.starts_with(&mount.path));
        above.max_by_key(|mount| mount.path.components().count())
    }

    pub fn of_this_process() -> io::Result<Self> {
        Self::of(Path::new(THIS_PROCESS))
    }

    /// `process` is a `/proc/<pid>` directory.
    pub(crate) fn of(process: &Path) -> io::Result<Self> {
        Ok(Self::parse(&inspect::read(process.join(TABLE))?))
    }

    /// The first line of the table of a process, which differs between mount namespaces.
    pub(crate) fn fingerprint(process: &Path) -> Option<Vec<u8>> {
        let table = BufReader::new(inspect::open(process.join(TABLE)).ok()?);
        table.split(b'\n').next()?.ok()
    }

    pub fn parse(text: &[u8]) -> Self {
        Self(
            text.split(|&byte| byte == b'\n')
                .filter_map(Mount::parse)
                .collect(),
        )
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Mount> {
        self.0.iter()
    }

    /// The topmost mount at this directory, whose path must be canonical.
    pub fn at(&self, directory: &Path) -> Option<&Mount> {
        self.iter().rfind(|mount| mount.path == directory)
    }
}

/// The table of this process, kept open to notice its changes.
#[derive(Debug)]
pub struct MountWatch(File);

impl MountWatch {
    pub fn open() -> io::Result<Self> {
        inspect::open(Path::new(THIS_PROCESS).join(TABLE)).map(Self)
    }

    /// Becomes ready when something is mounted or unmounted.
    pub fn changes(&self) -> PollFd<'_> {
        PollFd::new(&self.0, PollFlags::PRI)
    }

    /// Works even if something was mounted over `/proc` meanwhile.
    pub fn read(&mut self) -> io::Result<MountTable> {
        let mut text = Vec::new();
        self.0.rewind()?;
        self.0.read_to_end(&mut text)?;
        Ok(MountTable::parse(&text))
    }
}

/// Decodes octal escapes in a path, such as `\040` for a space, as used by the kernel and `/etc/fstab`.
pub(crate) fn unescape(mut text: &[u8]) -> PathBuf {
    let mut plain = Vec::new();
    loop {
        let (byte, rest) = match text {
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                rest @ ..,
            ] => ((high & 7) << 6 | (middle & 7) << 3 | low & 7, rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(plain).into(),
        };
        plain.push(byte);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_paths_preserve_arbitrary_bytes() {
        let table = MountTable::parse(
            b"1 0 0:50 / /M\xfcller\\040-\\040\\134040\r ro shared:1 master:2 - nfs4 h:/\xff rw,hard\n\
              2 1 8:17 / /- rw - ext4  ro,errors=remount-ro\n\
              3 1\n",
        );
        let [share, disk] = &table.0[..] else {
            panic!("{table:?}")
        };
        assert_eq!(share.path.as_os_str().as_encoded_bytes(), b"/M\xfcller - \\040\r");
        assert_eq!(share.source.as_os_str().as_encoded_bytes(), b"h:/\xff");
        assert!(share.has_master && !share.is_writable && share.filesystem_has("hard"));
        assert_eq!((disk.device, &*disk.kind), ((8, 17), "ext4"));
        assert!(!disk.has_master && disk.is_writable && disk.filesystem_has("ro"));
        assert_eq!(table.at("/-".as_ref()), Some(disk));
    }
}
