//! Ensures that the kernel flushes a reserved SCSI disk's write cache. Runs for each path after it is
//! registered, and in the periodic registration check.
//!
//! A reserved disk may reject MODE SENSE from an unregistered host. If that host scans the disk, as it
//! does at boot, its kernel assumes write-through, and `fsync` flushes nothing.
//!
//! The node rescans such a path and reloads the devices stacked on it, without taking the locks of LVM or
//! `multipathd`. If that fails, the operator can refresh the device with `echo 1 >/sys/block/PATH/device/rescan`,
//! or with a tool such as `cryptsetup refresh`. After an interrupted reload, `dmsetup clear NAME` is needed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::block_device::BlockDevice;
use rustix::fs::{MemfdFlags, memfd_create};

use super::command::ModeSense;
use super::path::CommandError;

/// Whether a disk has a volatile write cache now. `None` if its answer does not say.
pub(super) type CacheStatus = Result<Option<bool>, CommandError>;

/// The write cache behind one path.
#[derive(Default, Debug)]
pub(super) struct WriteCache {
    /// Whether the cache was on when the path was registered.
    was_on: AtomicBool,
    /// The MODE SENSE form that worked, or `None` if neither gave an answer. No other form is tried again,
    /// because each failed command delays a clean stop.
    working_form: OnceLock<Option<ModeSense>>,
}

impl WriteCache {
    /// Makes the kernel flush a path, and each device on top of it. The path must be registered.
    pub(super) fn enable_flushes(
        &self,
        path: &BlockDevice,
        ask: impl Fn(ModeSense) -> CacheStatus,
    ) -> Result<(), String> {
        let failed = |error| format!("cannot query the write cache of {}: {error}", path.name());
        let is_on = refresh_layers(path, self.is_on(ask).map_err(failed)?)?;
        self.was_on.store(is_on, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the cache is on, but some layer does not flush it. Also works for a path that this node
    /// has not registered: a path that the kernel removes and rediscovers may keep its key.
    pub(super) fn is_unflushed(&self, path: &BlockDevice, ask: impl Fn(ModeSense) -> CacheStatus) -> bool {
        // If the disk does not say whether it has a cache, rely on the kernel's setting for the path.
        let is_on = |answer: Option<bool>| answer.unwrap_or_else(|| !skips_flushes(path));
        // A rescan updates the path's cache mode, but not that of the devices stacked on it.
        path.with_all_above()
            .iter()
            .any(|layer| skips_flushes(layer) && takes_writes(layer))
            && (self.was_on.load(Ordering::Relaxed) || self.is_on(ask).is_ok_and(is_on))
    }

    fn is_on(&self, ask: impl Fn(ModeSense) -> CacheStatus) -> CacheStatus {
        if let Some(form) = self.working_form.get() {
            return form.map_or(Ok(None), ask);
        }
        let (form, is_on) = first_answer(ask)?.unzip();
        self.working_form.get_or_init(|| form);
        Ok(is_on)
    }
}

/// Tries both MODE SENSE forms. The 6-byte form is first, as LIO's standby paths support no other.
fn first_answer(ask: impl Fn(ModeSense) -> CacheStatus) -> Result<Option<(ModeSense, bool)>, CommandError> {
    let mut result = Ok(None);
    for form in [ModeSense::Six, ModeSense::Ten] {
        match ask(form) {
            Ok(Some(has_cache)) => return Ok(Some((form, has_cache))),
            Ok(None) | Err(CommandError::Unsupported) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Refreshes each layer that skips flushes although the disk has a cache. `has_cache` is the disk's MODE
/// SENSE result, if any. Returns whether there is a cache.
fn refresh_layers(path: &BlockDevice, has_cache: Option<bool>) -> Result<bool, String> {
    if has_cache.is_none() && skips_flushes(path) {
        // A rescan tries other ways to detect a cache. If it finds none either, assume that there is none.
        refresh(path).map_err(|error| {
            format!(
                "{} does not report its write cache, and a rescan failed ({error}); expected a writable \
                 /sys. See docs/storage.md#write-caches",
                path.name()
            )
        })?;
    }
    if !has_cache.unwrap_or_else(|| !skips_flushes(path)) {
        return Ok(false);
    }

    // Each layer takes its setting from the layers below it.
    for layer in path
        .with_all_above()
        .iter()
        .rev()
        .filter(|layer| skips_flushes(layer))
    {
        let refreshed = refresh(layer);
        let disk = path.name();
        let device = layer.name();
        if skips_flushes(layer) {
            let why = refreshed.map_or_else(|error| error.to_string(), |()| "no change".to_owned());
            return Err(format!(
                "{disk} has a volatile write cache, but the kernel does not flush {device}, and a refresh failed ({why}); \
                 expected \"write back\" in /sys/block/{device}/queue/write_cache. Turn the cache off at the storage, or \
                 see docs/storage.md#write-caches"
            ));
        }

        log_error(format_args!(
            "{disk} has a volatile write cache that the kernel had not detected. The kernel now flushes \
             {device}"
        ));
    }
    Ok(true)
}

fn skips_flushes(layer: &BlockDevice) -> bool {
    layer.attribute_is("queue/write_cache", "write through")
}

/// A new device-mapper device has no blocks and no flushes until its first table is active.
fn takes_writes(layer: &BlockDevice) -> bool {
    !layer.attribute_is("size", "0") && !layer.attribute_is("ro", "1")
}

/// Makes the kernel detect a layer's cache mode again, by a table reload or a SCSI rescan.
fn refresh(layer: &BlockDevice) -> io::Result<()> {
    match layer.text("dm/name") {
        Some(name) => reload(&name),
        None => std::fs::write(layer.sysfs_dir().join("device/rescan"), "1"),
    }
}

/// Loads the table of a device-mapper device again.
fn reload(name: &str) -> io::Result<()> {
    let run = |command| dmsetup(command, name, Stdio::null());
    let reload = match run("info --columns --noheadings --options attr")?.trim() {
        // The letters mean: live table, no inactive table, not suspended, and writable or read-only.
        "L--w" => "reload",
        "L--r" => "reload --readonly",
        _ => return Err(io::Error::other("it is suspended, or has an inactive table")),
    };

    let table = run("table")?;
    // Other tables may be incomplete. That of an encrypted disk shows zeros in place of its key.
    let is_plain = |line: &str| matches!(line.split(' ').nth(2), Some("linear" | "striped" | "multipath"));
    if table.is_empty() || !table.lines().all(is_plain) {
        return Err(io::Error::other(
            "it is not a plain logical volume or multipath device",
        ));
    }

    // With a pipe, dmsetup could load half a table if this process is killed.
    let input = File::from(memfd_create("table", MemfdFlags::CLOEXEC)?);
    input.write_all_at(table.as_bytes(), 0)?;
    dmsetup(reload, name, input.into())?;

    // If the resume fails, `clear` discards the table that was just loaded.
    let resumed = run("resume --noflush --nolockfs --noudevsync");
    resumed.map(drop).inspect_err(|_| drop(run("clear")))
}

/// Has no time limit, because a kill could leave the device suspended.
fn dmsetup(command: &str, device: &str, input: Stdio) -> io::Result<String> {
    let failed = |why: &str| io::Error::other(format!("dmsetup {command}: {}", why.trim()));
    let output = Command::new("dmsetup")
        .args(command.split(' '))
        .arg(device)
        .stdin(input)
        .output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        String::from_utf8(output.stdout).map_err(io::Error::other)
    } else {
        Err(failed(&String::from_utf8_lossy(&output.stderr)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake sysfs with a disk and a device on top. No refresh has an effect there.
    fn sysfs(lower: &str, upper: &str) -> tempfile::TempDir {
        let sys = tempfile::tempdir().unwrap();
        for (layer, mode) in [("sda", lower), ("sda/holders/dm-0", upper)] {
            let queue = sys.path().join(layer).join("queue");
            std::fs::create_dir_all(&queue).unwrap();
            std::fs::write(queue.join("write_cache"), format!("write {mode}\n")).unwrap();
        }
        sys
    }

    fn disk(sys: &tempfile::TempDir) -> BlockDevice {
        BlockDevice::at(sys.path().join("sda"))
    }

    #[test]
    fn flush_check_covers_every_writable_layer() {
        let old = WriteCache::default();
        let new = WriteCache::default();
        let ask = |_| Ok(Some(true));
        old.enable_flushes(&disk(&sysfs("back", "back")), ask).unwrap();
        for (file, value, is_unflushed) in [("size", "0", false), ("ro", "1", false), ("size", "8", true)] {
            let sys = sysfs("back", "through");
            std::fs::write(sys.path().join("sda/holders/dm-0").join(file), value).unwrap();
            for cache in [&old, &new] {
                assert_eq!(cache.is_unflushed(&disk(&sys), ask), is_unflushed);
            }
        }
    }

    #[test]
    fn detects_newly_enabled_write_cache_using_only_supported_mode_sense() {
        for known in [None, Some(ModeSense::Six), Some(ModeSense::Ten)] {
            let sys = sysfs("through", "through");
            std::fs::create_dir(sys.path().join("sda/device")).unwrap();
            let ask = |form| {
                (Some(form) == known)
                    .then_some(Some(false))
                    .ok_or(CommandError::Unsupported)
            };
            let cache = WriteCache::default();
            cache.enable_flushes(&disk(&sys), ask).unwrap();
            for (is_on, lower, upper, is_unflushed) in [
                (false, "through", "through", false),
                (true, "through", "through", known.is_some()),
                (true, "back", "through", true),
                (true, "back", "back", false),
            ] {
                let ask = |form| {
                    assert_eq!(Some(form), known);
                    Ok(Some(is_on))
                };
                let sys = sysfs(lower, upper);
                assert_eq!(cache.is_unflushed(&disk(&sys), ask), is_unflushed);
            }
        }
    }

    #[test]
    fn disk_with_a_cache_is_rejected_unless_every_layer_flushes() {
        for (has_cache, lower, upper, refusal) in [
            (Some(true), "back", "back", None),
            (Some(true), "through", "through", Some("not flush sda")),
            (Some(true), "back", "through", Some("not flush dm-0")),
            (Some(false), "through", "through", None),
            (None, "through", "through", Some("a rescan failed")),
            (None, "back", "through", Some("not flush dm-0")),
        ] {
            let sys = sysfs(lower, upper);
            let result = refresh_layers(&disk(&sys), has_cache);
            match refusal {
                None => assert_eq!(result.ok(), has_cache),
                Some(words) => assert!(result.unwrap_err().contains(words)),
            }
        }
    }
}
