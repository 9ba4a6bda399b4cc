//! Makes a network filesystem (*share*) read-only for the program, if a write to it could land after a failover.
//! The host's own view does not change.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::mount_table::{Mount, MountTable, MountWatch};
use ostrakon_sys::{kernel, mounted};

/// Which of the host's shares a program sees as read-only.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReadOnlyShares {
    None,
    /// Those that are mounted `soft`, or served by a FUSE daemon. A write may reach the server after its call has ended.
    Soft,
    /// With a lease alone, nothing ends the kernel's writeback in time.
    All,
}

impl ReadOnlyShares {
    pub fn includes(self, mount: &Mount) -> bool {
        let is_included = match self {
            Self::None => false,
            Self::Soft => {
                mount.filesystem_has("soft")
                    || mount.filesystem_has("softerr")
                    || mounted::is_fuse_share(mount)
            }
            Self::All => true,
        };
        is_included && mounted::is_writable_share(mount)
    }

    /// The mount points of these shares in this process's namespace.
    pub(super) fn paths(self) -> BTreeSet<PathBuf> {
        let table = MountTable::of_this_process().unwrap_or_default();
        self.topmost(&table).map(|mount| mount.path.clone()).collect()
    }

    fn topmost(self, table: &MountTable) -> impl Iterator<Item = &Mount> {
        table
            .iter()
            .filter(move |&mount| self.includes(mount) && table.at(&mount.path) == Some(mount))
    }

    /// The supervisor's argument.
    pub(super) fn argument(self) -> String {
        let value = self.to_possible_value().expect("no value is hidden");
        value.get_name().to_owned()
    }
}

/// Keeps shares read-only in the supervisor's mount namespace.
pub(super) struct ShareGuard {
    shares: ReadOnlyShares,
    table: MountWatch,
    /// The shares that the host has mounted since the start. The program may have written before they were
    /// protected, so its stop must flush them.
    pub(super) late: BTreeSet<PathBuf>,
}

impl ShareGuard {
    /// Protects the shares that are mounted now. `None` if the program may write to all of them.
    pub(super) fn start(shares: ReadOnlyShares) -> io::Result<Option<Self>> {
        if shares == ReadOnlyShares::None {
            return Ok(None);
        }

        let mut table = MountWatch::open()?;
        for share in shares.topmost(&table.read()?) {
            make_read_only(&share.path)?;
        }
        let late = BTreeSet::new();
        Ok(Some(Self { shares, table, late }))
    }

    pub(super) const fn table(&self) -> &MountWatch {
        &self.table
    }

    /// Protects the shares that the host has mounted since the last call.
    pub(super) fn protect_new(&mut self) -> io::Result<()> {
        for share in self.shares.topmost(&self.table.read()?) {
            // A share without a master is the program's own.
            if !share.is_writable || !share.has_master {
                continue;
            }
            self.late.insert(share.path.clone());
            make_read_only(&share.path).unwrap_or_else(log_error);
        }
        Ok(())
    }
}

fn make_read_only(share: &Path) -> io::Result<()> {
    match kernel::forbid_writes(&CString::new(share.as_os_str().as_bytes())?) {
        Ok(()) => {
            log_error(format_args!(
                "the share {} is read-only for the service. `ostrakon check` says why",
                share.display()
            ));
            Ok(())
        }
        // A mount over one of its parents hides it.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput) => Ok(()),
        Err(error) => Err(io::Error::other(format!(
            "cannot make the share {} read-only for the service: {error}. Mount it read-only, or with `hard`",
            share.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ostrakon_harness::skipped;
    use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change};
    use rustix::thread::UnshareFlags;

    use super::*;

    /// Each share is a tmpfs, in a table that calls it otherwise.
    fn writable_shares(shares: ReadOnlyShares) -> Option<[bool; 5]> {
        kernel::unshare(UnshareFlags::NEWNS).ok()?;
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).ok()?;
        mount("none", "/tmp", "tmpfs", MountFlags::empty(), None).ok()?;

        let names = ["soft", "hard", "local", "later", "own"];
        for name in names {
            fs::create_dir(format!("/tmp/{name}")).unwrap();
            mount("none", format!("/tmp/{name}"), "tmpfs", MountFlags::empty(), None).unwrap();
        }
        let first = "1 0 0:1 / /tmp/soft rw - cifs x rw,soft\n\
                     2 0 0:2 / /tmp/hard rw - nfs4 x rw,hard\n\
                     3 0 0:3 / /tmp/local rw - tmpfs x rw,soft\n\
                     4 0 0:4 / /tmp/hidden rw - nfs4 x rw,soft\n";
        fs::write("/tmp/table", first).unwrap();
        mount_bind("/tmp/table", "/proc/self/mountinfo").unwrap();

        if let Some(mut guard) = ShareGuard::start(shares).unwrap() {
            let later = "5 0 0:5 / /tmp/later rw master:1 - nfs4 x rw,softerr\n\
                         6 0 0:6 / /tmp/own rw - nfs4 x rw,soft\n";
            fs::write("/tmp/table", later).unwrap();
            guard.protect_new().unwrap();
            assert_eq!(guard.late, [PathBuf::from("/tmp/later")].into());
        }
        Some(names.map(|name| fs::write(format!("/tmp/{name}/file"), "").is_ok()))
    }

    #[test]
    fn only_the_hosts_unsafe_shares_become_read_only() {
        for (shares, expected) in [
            (ReadOnlyShares::None, [true; 5]),
            (ReadOnlyShares::Soft, [false, true, true, false, true]),
            (ReadOnlyShares::All, [false, false, true, false, true]),
        ] {
            let Some(found) = std::thread::spawn(move || writable_shares(shares))
                .join()
                .unwrap()
            else {
                return skipped::note("read-only shares", "no mount namespace, which takes root");
            };
            assert_eq!(found, expected, "{shares:?}");
        }
    }
}
