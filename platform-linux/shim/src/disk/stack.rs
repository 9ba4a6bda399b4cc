//! Walks a block device's stack in sysfs (partitions, device mapper, multipath, disks) to find its
//! worst-case write time, and whether a power failure can lose a write. Used by the preflight checks.
//!
//! The election assumes that every write ends within `--io-timeout-ms` (A3 in docs/internals/design.md).
//! By default, SCSI, iSCSI and multipath retry for minutes or forever, so this also suggests settings.

use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_core::Duration;

use super::driver::Driver;
use crate::sys::block_device::{BlockDevice, Sysfs};
use crate::sys::child::{self, Output};
use crate::sys::inspect::{self, entries, name, text};

/// Maximum stack depth, as a guard against cycles.
const DEPTH_MAX: usize = 16;

const SECOND: Duration = Duration::from_secs(1);

const DMSETUP_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(30);

/// The assumed SCSI or NVMe retry count, if sysfs does not show it.
const DEFAULT_RETRIES: u64 = 5;

/// A block device and its underlying disks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stack {
    /// Whether the kernel refuses writes.
    pub read_only: bool,
    /// The disks that writes go to.
    pub disks: Vec<Disk>,
    /// The name of a layer that may hide other hosts' writes from this host, which violates assumption A1.
    pub private_layer: Option<String>,
}

/// A disk at the bottom of the stack, with all kernel timeouts that apply to its writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    /// The kernel's device name, such as `sda`.
    pub name: String,
    /// Whether the disk may lose an acknowledged write that was not flushed.
    pub volatile_cache: bool,
    /// Empty if sysfs shows no timeouts.
    timeouts: Vec<KernelTimeout>,
    driver: Driver,
    /// Number of paths that a write may try in turn. This disk is one of them.
    paths: u64,
    /// Whether this is an iSCSI path of a multipath device. With short timeouts, multipath would retry a
    /// write while the target may still apply the first attempt, which violates assumption A2.
    pub needs_long_waits: bool,
}

/// One timeout that may have to expire before the kernel fails a write.
#[derive(Clone, PartialEq, Eq, Debug)]
struct KernelTimeout {
    /// `None` means unbounded.
    time: Option<Duration>,
    /// The settings that shorten it.
    settings: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Setting {
    /// A sysfs file that holds a timeout, and the waiting time per unit of its value.
    Time(PathBuf, Duration),
    /// A sysfs file that holds a retry count.
    Retries(PathBuf),
    /// A command, to which the timeout in seconds is appended.
    Command(String),
    /// Free-form instructions for the operator.
    Instructions(String),
}

/// Reads the table of a device-mapper device, by its name.
type DmTableReader<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Stack {
    /// Reads the stack of the block device with this sysfs directory.
    pub fn read(sysfs_dir: &Path) -> Self {
        Self::read_with(sysfs_dir, &dm_table)
    }

    fn read_with(sysfs_dir: &Path, table: DmTableReader<'_>) -> Self {
        let mut stack = Self {
            read_only: number(&sysfs_dir.join("ro")) == Some(1),
            ..Self::default()
        };
        descend(&BlockDevice::at(sysfs_dir), &[], table, DEPTH_MAX, &mut stack);
        stack
    }

    /// The disk with the longest worst-case write time, if that exceeds `limit`.
    pub fn slower_than(&self, limit: Duration) -> Option<&Disk> {
        let time = |disk: &Disk| disk.write_time().unwrap_or(Duration(u64::MAX));
        let slowest = self.disks.iter().max_by_key(|disk| time(disk));
        slowest.filter(|disk| time(disk) > limit)
    }

    /// A disk whose driver is not known to enforce timeouts.
    #[doc(hidden)]
    pub fn unknown_driver(&self) -> Option<&Disk> {
        self.disks
            .iter()
            .find(|disk| matches!(disk.driver, Driver::Unknown(_) | Driver::Extends(_)))
    }

    /// The [advice](Disk::advice) for all disks that are slower than `limit`. A setting that several
    /// paths share is named once.
    pub fn advice(&self, limit: Duration) -> (Vec<String>, Duration) {
        let is_slow = |disk: &&Disk| disk.write_time().is_none_or(|time| time > limit);
        let mut all = Vec::new();
        let mut longest = limit;
        for disk in self.disks.iter().filter(is_slow) {
            let (mut settings, needed) = disk.advice(limit);
            settings.retain(|setting| !all.contains(setting));
            all.extend(settings);
            longest = longest.max(needed);
        }
        (all, longest)
    }
}

impl Disk {
    /// The worst-case time that the kernel spends on a write. `None` if unbounded, and zero if sysfs
    /// shows no timeouts.
    pub fn write_time(&self) -> Option<Duration> {
        if self.never_times_out() {
            return None;
        }
        let times = self.timeouts.iter().map(|wait| wait.time.map(|time| time.0));
        Some(Duration(times.sum::<Option<u64>>()? * self.paths))
    }

    /// Describes the worst-case write time for the operator.
    #[doc(alias = "describe timeout")]
    pub fn patience(&self) -> String {
        let time = match self.write_time() {
            Some(time) => format!("{} s", time.0.div_ceil(SECOND.0)),
            None => "an unlimited time".to_owned(),
        };
        match &self.driver {
            Driver::Extends(driver) if self.write_time().is_some() => {
                format!(
                    "the kernel may keep a write in flight for {time}, which the driver {driver} can extend"
                )
            }
            Driver::TimesOut | Driver::Extends(_) => {
                format!("the kernel may keep a write in flight for {time}")
            }
            Driver::NeverTimesOut(driver) => {
                format!("the driver {driver} may keep a write in flight indefinitely")
            }
            Driver::Unknown(driver) => {
                format!(
                    "the driver {driver} has no known timeout, and may keep a write in flight indefinitely"
                )
            }
        }
    }

    /// Whether no setting limits the time of a write.
    #[doc(hidden)]
    pub const fn never_times_out(&self) -> bool {
        matches!(self.driver, Driver::NeverTimesOut(_))
    }

    /// Suggests settings that bound a write by `limit`, by dividing it equally among the timeouts. Also
    /// returns the resulting bound, which exceeds `limit` if a share would be under a second. Suggests
    /// nothing if shorter timeouts are unsafe, or the driver ignores them.
    pub fn advice(&self, limit: Duration) -> (Vec<String>, Duration) {
        if self.needs_long_waits || self.never_times_out() {
            return (Vec::new(), limit);
        }

        // Each timeout setting gets one share of the limit, on each path that a write may try.
        let count = self
            .timeouts
            .iter()
            .map(KernelTimeout::duration_settings)
            .sum::<u64>()
            .max(1)
            * self.paths;
        // Round the share down to whole seconds, which is the unit of most settings.
        let share = (limit.0 / count / SECOND.0).max(1) * SECOND.0;

        let fits = |wait: &&KernelTimeout| {
            wait.time
                .is_some_and(|time| time.0 <= share * wait.duration_settings())
        };
        let long = self.timeouts.iter().filter(|wait| !fits(wait));
        let lines = long.flat_map(|wait| &wait.settings).map(|setting| match setting {
            Setting::Time(file, unit) => format!("echo {} >{}", share / unit.0, file.display()),
            // Without retries, each timeout is spent only once, and so fits its share.
            Setting::Retries(file) => format!("echo 0 >{}", file.display()),
            Setting::Command(command) => format!("{command} {}", share / SECOND.0),
            Setting::Instructions(instructions) => instructions.clone(),
        });

        let mut lines: Vec<_> = lines.into_iter().collect();
        lines.dedup();
        (lines, limit.max(Duration(share * count)))
    }
}

impl KernelTimeout {
    /// The number of settings that take a duration.
    fn duration_settings(&self) -> u64 {
        let is_time = |setting: &&Setting| matches!(setting, Setting::Time(..) | Setting::Command(_));
        self.settings.iter().filter(is_time).count() as u64
    }
}

/// Adds a device's underlying disks to `stack`. Each inherits the timeouts of the layers above it.
fn descend(
    device: &BlockDevice,
    above: &[KernelTimeout],
    table: DmTableReader<'_>,
    depth: usize,
    stack: &mut Stack,
) {
    // A partition uses the queue of its disk.
    let device = device.whole_disk();
    if device.has_host_local_state() {
        stack.private_layer = Some(device.name());
    }

    let mut waits = above.to_vec();
    waits.extend(multipath(&device, table));
    let paths = device.paths();
    let are_paths = !paths.is_empty();
    let below = if are_paths { paths } else { device.below() };

    if depth == 0 || below.is_empty() {
        let known = Sysfs::default().short_path(&device);
        // Transport settings come first: logging in again recreates the disk, and resets its settings.
        waits.extend([transport(&device), scsi(&known), nvme(&known)].concat());
        stack.disks.push(Disk {
            name: device.name(),
            volatile_cache: has_volatile_cache(&device),
            timeouts: waits,
            driver: Driver::of(device.sysfs_dir()),
            paths: 1,
            needs_long_waits: device.iscsi_session().is_some() && device.multipath_above().is_some(),
        });
        return;
    }

    let first = stack.disks.len();
    for disk in &below {
        descend(disk, &waits, table, depth - 1, stack);
    }
    // A write may try each path in turn, which multiplies its time.
    if are_paths {
        for disk in &mut stack.disks[first..] {
            disk.paths *= below.len() as u64;
        }
    }
}

/// With `queue_if_no_path`, a multipath device without paths queues writes until one returns.
fn multipath(device: &BlockDevice, table: DmTableReader<'_>) -> Option<KernelTimeout> {
    let name = device.text("dm/name")?;
    if !device.is_multipath() {
        return None;
    }

    let instructions = match table(&name) {
        Some(table) if !table.contains("queue_if_no_path") => return None,
        Some(_) => format!(
            "`no_path_retry fail` for {name} in /etc/multipath.conf, then `multipath -r` (it queues writes \
             while all paths are down)"
        ),
        None => format!(
            "permission to run `dmsetup table {name}`, which shows whether it queues writes while all paths \
             are down. For a service, run `systemctl edit` and add under [Service]: \
             CapabilityBoundingSet=CAP_SYS_ADMIN and DeviceAllow=/dev/mapper/control rw"
        ),
    };

    Some(KernelTimeout {
        time: None,
        settings: vec![Setting::Instructions(instructions)],
    })
}

/// The SCSI command timeout, once per attempt, and the error handler's timeout.
fn scsi(sysfs_dir: &Path) -> Vec<KernelTimeout> {
    let device = sysfs_dir.join("device");
    let timeout = device.join("timeout");
    let Some(seconds) = number(&timeout) else {
        return Vec::new();
    };

    let tries = entries(&device.join("scsi_disk"))
        .map(|disk| disk.join("max_retries"))
        .find(|file| inspect::exists(file));
    // -1 means unlimited retries.
    let retries = match tries.as_deref().map(number) {
        Some(Some(retries)) => u64::try_from(retries).ok(),
        _ => Some(DEFAULT_RETRIES),
    };

    let mut settings = vec![Setting::Time(timeout, SECOND)];
    settings.extend(tries.map(Setting::Retries));
    let once = KernelTimeout {
        time: retries.map(|retries| Duration(seconds.unsigned_abs() * (retries + 1) * SECOND.0)),
        settings,
    };
    [once]
        .into_iter()
        .chain(timer(device.join("eh_timeout")))
        .collect()
}

/// Writing to `queue/write_cache` changes only the kernel's view. A SCSI disk's own report stays in `cache_type`.
fn has_volatile_cache(disk: &BlockDevice) -> bool {
    let mut reports = entries(&disk.sysfs_dir().join("device/scsi_disk"))
        .filter_map(|entry| text(&entry.join("cache_type")));
    disk.attribute_is("queue/write_cache", "write back")
        || reports.any(|cache| cache.starts_with("write back"))
}

/// Transport timeouts: commands wait for a lost iSCSI session or Fibre Channel port to return, and for
/// the response to an abort.
fn transport(disk: &BlockDevice) -> Vec<KernelTimeout> {
    let mut waits = Vec::new();
    if let Some(session) = disk.iscsi_session() {
        waits.extend(iscsi_resets(&session));
        waits.extend(timer(session.join("recovery_tmo")));
    }

    if let Some(port) = disk.remote_port() {
        let fast = port.join("fast_io_fail_tmo");
        // If it is "off", I/O waits until `dev_loss_tmo` removes the port.
        let wait = timer(fast.clone())
            .filter(|wait| wait.time.is_some())
            .or_else(|| {
                let time = timer(port.join("dev_loss_tmo"))?.time;
                let settings = vec![Setting::Time(fast, SECOND)];
                Some(KernelTimeout { time, settings })
            });
        waits.extend(wait);
    }
    waits
}

/// iSCSI error recovery escalates through abort, LUN reset and target reset. sysfs shows their timeouts,
/// but changing them takes a new login.
fn iscsi_resets(session: &Path) -> Option<KernelTimeout> {
    let node = format!(
        "iscsiadm --mode node --targetname {}",
        text(&session.join("targetname"))?
    );

    let steps = ["abort", "lu_reset", "tgt_reset"];
    let times = steps
        .iter()
        .map(|step| timer(session.join(format!("{step}_tmo")))?.time);
    let set = |step: &&str| {
        let name = format!("node.session.err_timeo.{step}_timeout");
        Setting::Command(format!("{node} --op update --name {name} --value"))
    };
    let login = Setting::Instructions(format!("{node} --logout && {node} --login"));

    Some(KernelTimeout {
        time: times
            .map(|time| time.map(|time| time.0))
            .sum::<Option<u64>>()
            .map(Duration),
        settings: steps.iter().map(set).chain([login]).collect(),
    })
}

/// The kernel aborts an NVMe command after one timeout, resets the controller after a second, and then
/// retries. Over a fabric, it also waits for a lost controller to return.
fn nvme(sysfs_dir: &Path) -> Vec<KernelTimeout> {
    if !name(sysfs_dir).starts_with("nvme") {
        return Vec::new();
    }

    let retries = PathBuf::from("/sys/module/nvme_core/parameters/max_retries");
    let times = number(&retries).map_or(DEFAULT_RETRIES, i64::unsigned_abs) + 1;
    // The timeout expires twice per attempt.
    let timeout = sysfs_dir.join("queue/io_timeout");
    let unit = Duration::from_millis(2);
    let command = number(&timeout).map(|ms| KernelTimeout {
        time: Some(Duration(ms.unsigned_abs() * times * unit.0)),
        settings: vec![Setting::Time(timeout, unit), Setting::Retries(retries)],
    });

    let device = sysfs_dir.join("device");
    let controllers = entries(&device).filter(|path| name(path).starts_with("nvme"));
    let lost = [device].into_iter().chain(controllers).filter_map(|controller| {
        let fast = timer(controller.join("fast_io_fail_tmo")).filter(|wait| wait.time.is_some());
        fast.or_else(|| timer(controller.join("ctrl_loss_tmo")))
    });

    // Reconnecting resets the other settings, so it comes first.
    keep_alive(sysfs_dir)
        .into_iter()
        .chain(command)
        .chain(lost)
        .collect()
}

/// An NVMe over Fabrics target accepts write data until it notices that the host has dropped the
/// connection, which takes up to two keep-alive periods. A third allows for late timers and the write
/// itself.
fn keep_alive(sysfs_dir: &Path) -> Vec<KernelTimeout> {
    if !BlockDevice::at(sysfs_dir).is_on_fabric() {
        return Vec::new();
    }

    let seconds = number(&sysfs_dir.join("device/kato")).filter(|&seconds| seconds > 0);
    let period = KernelTimeout {
        time: seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs())),
        settings: vec![Setting::Command(
            "a new connection on Linux 5.13 or later, with --keep-alive-tmo".to_owned(),
        )],
    };
    vec![period; 3]
}

/// Reads a timeout in seconds from a sysfs file. "off" and negative values mean unbounded.
fn timer(file: PathBuf) -> Option<KernelTimeout> {
    let seconds = text(&file)?;
    Some(KernelTimeout {
        time: seconds.parse().ok().map(Duration::from_secs),
        settings: vec![Setting::Time(file, SECOND)],
    })
}

fn number(file: &Path) -> Option<i64> {
    text(file)?.parse().ok()
}

fn dm_table(name: &str) -> Option<String> {
    let mut command = Command::new("dmsetup");
    command.args(["table", name]);
    let output = child::run(command, "", DMSETUP_TIME_MAX).ok();
    String::from_utf8(output.filter(Output::is_success)?.stdout).ok()
}

#[cfg(test)]
#[path = "stack_tests.rs"]
mod tests;
