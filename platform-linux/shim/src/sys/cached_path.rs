//! Resolves paths from the kernel's dentry cache only (`RESOLVE_CACHED`), for callers that must not block
//! on a hung network filesystem.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};

use super::inspect;

/// A concurrent mount or rename makes a cached lookup fail spuriously.
const TRIES: usize = 8;

fn open(path: &Path) -> rustix::io::Result<OwnedFd> {
    openat2(
        CWD,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::CACHED,
    )
}

/// Whether the cache shows that this path exists, or that it does not. Always false before Linux 5.12.
pub fn is_cached(path: &Path) -> bool {
    matches!(open(path), Ok(_) | Err(rustix::io::Errno::NOENT))
}

/// The major and minor number of the block device at `path`, if the path is cached, as it is while the
/// file is open. Always `None` before Linux 5.12.
pub fn block_device(path: &Path) -> Option<(u32, u32)> {
    let file = (0..TRIES).find_map(|_| inspect::retry_on_shortage(path, open).ok())?;
    let found = statx(
        file,
        "",
        AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
        StatxFlags::TYPE,
    )
    .ok()?;

    let is_disk = FileType::from_raw_mode(found.stx_mode.into()) == FileType::BlockDevice;
    is_disk.then_some((found.stx_rdev_major, found.stx_rdev_minor))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use ostrakon_harness::skipped;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn device_lookup_does_not_block_on_hung_filesystem() {
        let folder = tempfile::tempdir().unwrap();
        // This filesystem has no server until the shell ends.
        let script = "mknod disk b 7 9 && mkdir share && exec 3<>/dev/fuse && \
            mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung share && echo && exec sleep 60";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).current_dir(&folder);
        let mut server = command.stdout(Stdio::piped()).spawn().unwrap();
        if server.stdout.take().unwrap().read_exact(&mut [0]).is_err() {
            server.wait().unwrap();
            return skipped::note("a hung share", "needs root and FUSE");
        }
        let begun = std::time::Instant::now();
        let found = block_device(format!("/proc/{}/cwd/share/image", server.id()).as_ref());
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(found.is_none() && begun.elapsed().as_secs() < 50);
        assert_eq!(block_device(&folder.path().join("disk")), Some((7, 9)));
    }
}
