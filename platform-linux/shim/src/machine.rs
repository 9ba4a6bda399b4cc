//! Host identity: the machine id, boot id and host name, and the location of persistent state.
//!
//! Together, the two ids show whether a record was written by this host, and whether the host has
//! rebooted since.

use std::fs;
use std::hash::Hasher;
use std::path::{Path, PathBuf};

use ostrakon_core::{BootId, HostId};

use crate::sys::inspect;

/// This machine's id, stable across reboots. 0 if `/etc/machine-id` is missing or invalid.
///
/// This is a hash, because the machine id itself must not be published.
pub fn host_id() -> HostId {
    host_id_from(Path::new("/etc/machine-id"))
}

/// The base directory for state that must survive a reboot.
#[doc(hidden)]
pub fn state_dir() -> PathBuf {
    let default_dir = match std::env::home_dir() {
        Some(home) if !rustix::process::geteuid().is_root() => home.join(".local/state"),
        _ => PathBuf::from("/var/lib"),
    };
    std::env::var_os("OSTRAKON_STATE_DIR").map_or(default_dir, PathBuf::from)
}

/// The id of the current boot. All zeros if the kernel has none, or if a container hides it.
pub fn boot_id() -> BootId {
    procfs_boot_id(Path::new("/proc/sys/kernel/random/boot_id"))
}

/// Whether `file`, which records the boot id `named`, was written during this machine's current boot.
#[doc(hidden)]
pub fn is_this_boot(named: &str, file: &fs::File) -> bool {
    was_written_in_boot(boot_id(), named, file)
}

/// The C library's constant has another type on some targets.
const TMPFS_MAGIC: rustix::fs::FsWord = libc::TMPFS_MAGIC as _;

/// If the boot id is unavailable, only a file on tmpfs is trusted. Any other could be left from an
/// earlier boot, or copied from another machine.
fn was_written_in_boot(boot: BootId, named: &str, file: &fs::File) -> bool {
    let is_in_memory = || rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type == TMPFS_MAGIC);
    named == boot.to_string() && (boot != BootId([0; 16]) || is_in_memory())
}

/// Accepts the boot id only from procfs. systemd-nspawn and LXC mount a new id over it at each container
/// start, but that is no reboot: the kernel still has the previous run's writes, filesystems and
/// watchdog.
fn procfs_boot_id(path: &Path) -> BootId {
    match rustix::fs::statfs(path) {
        Ok(found) if found.f_type == rustix::fs::PROC_SUPER_MAGIC => boot_id_from(path),
        _ => BootId([0; 16]),
    }
}

#[doc(hidden)]
pub fn host_id_from(path: &Path) -> HostId {
    let text = inspect::read_to_string(path).unwrap_or_default();
    let id = text.trim();
    let is_valid = id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    // In an OS image that has never booted, the file is empty or contains "uninitialized".
    HostId(if is_valid {
        // The suffix makes this hash differ from those that other programs derive from the same id.
        fnv1a(format!("{id}ostrakon host").as_bytes())
    } else {
        0
    })
}

fn boot_id_from(path: &Path) -> BootId {
    let text = inspect::read_to_string(path).unwrap_or_default();
    let digits: String = text.trim().chars().filter(|&digit| digit != '-').collect();
    let value = (digits.len() == 32)
        .then(|| u128::from_str_radix(&digits, 16).ok())
        .flatten();
    BootId(value.unwrap_or(0).to_be_bytes())
}

/// 64-bit FNV-1a. Unlike the standard library's hasher, it is stable across builds.
#[doc(hidden)]
pub fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

/// Maximum host name length, as for a DNS label.
#[doc(hidden)]
pub const NAME_BYTES_MAX: usize = 63;

/// Whether `text` is a valid host name.
#[doc(hidden)]
pub fn is_valid_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    text.bytes().all(is_plain) && (1..=NAME_BYTES_MAX).contains(&text.len())
}

/// The name of this host without its domain.
#[doc(hidden)]
pub fn name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy();
    let name = name.split('.').next().filter(|name| is_valid_name(name));
    name.unwrap_or("unnamed").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(text: &str) -> (HostId, BootId) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        (host_id_from(file.path()), boot_id_from(file.path()))
    }

    /// Host IDs are stored on the volume, so this value must never change.
    #[test]
    fn only_valid_machine_id_yields_stable_host_id() {
        let (host, _) = with("0123456789abcdef0123456789abcdef\n");
        assert_eq!(host, HostId(0x47fb_3c2c_32a9_9446), "{host}");
        for text in ["", "uninitialized\n", "0123", "zz23456789abcdef0123456789abcdef"] {
            assert_eq!(with(text).0, HostId(0), "{text:?}");
        }
        assert_eq!(host_id_from(Path::new("/nonexistent/machine-id")), HostId(0));
    }

    #[test]
    fn parses_boot_id_uuid() {
        let (_, boot) = with("01234567-89ab-cdef-0123-456789abcdef\n");
        assert_eq!(boot.to_string(), "0123456789abcdef0123456789abcdef");
        assert_eq!(with("no uuid").1, BootId([0; 16]));
        assert_ne!(boot_id(), BootId([0; 16]), "this kernel has one");
    }

    #[test]
    fn without_boot_id_only_tmpfs_files_count_as_current_boot() {
        let memory = rustix::fs::memfd_create("lock", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let memory = memory.into();
        let other = fs::File::open("/proc/self/stat").unwrap();
        let none = BootId([0; 16]);
        let known = BootId([7; 16]);
        assert!(was_written_in_boot(none, &none.to_string(), &memory));
        assert!(!was_written_in_boot(none, &none.to_string(), &other));
        assert!(was_written_in_boot(known, &known.to_string(), &other));
        assert!(!was_written_in_boot(known, &none.to_string(), &memory));
    }
}
