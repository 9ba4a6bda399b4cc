//! Properties of a block device and of the disks below it, from the kernel: how long a write can
//! take, and whether a power cut can lose it.
//!
//! Assumption A3 needs every write to end within `--io-timeout-ms`. By default, SCSI, iSCSI and
//! multipath try for minutes, or for ever.

use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_core::platform::time::Duration;

use super::driver::Driver;
use crate::sys::block_device::{BlockDevice, Sysfs};
use crate::sys::child::{self, Output};
use crate::sys::inspect::{self, entries, name, text};

/// Largest number of layers above a disk. A deeper tree contains a loop.
const DEPTH_MAX: usize = 16;

const SECOND: Duration = Duration::from_secs(1);

const DMSETUP_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(30);

/// How often the kernel repeats a SCSI or NVMe command, if it does not tell.
const RETRIES: u64 = 5;

/// A block device, and the disks that it consists of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stack {
    /// Whether the kernel refuses writes.
    pub read_only: bool,
    /// The disks that writes go to.
    pub disks: Vec<Disk>,
    /// The name of a layer that may hide the writes of other hosts, against assumption A1.
    pub private_layer: Option<String>,
}

/// A disk, and everything that a write to it may wait for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    /// The kernel's name.
    pub name: String,
    /// Whether the disk may lose a confirmed write that was not flushed.
    pub volatile_cache: bool,
    /// Empty if the kernel tells nothing.
    waits: Vec<Wait>,
    driver: Driver,
    /// Number of paths that a write may try in turn. This disk is one of them.
    paths: u64,
    /// Whether this is an iSCSI path of a multipath device. With short time-outs, multipath would
    /// repeat a write while the target may still take its first copy. That breaks assumption A2.
    pub needs_long_waits: bool,
}

/// One thing that the kernel waits for before it gives up a write.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Wait {
    /// `None` means for ever.
    time: Option<Duration>,
    /// Settings that make the wait shorter.
    settings: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Setting {
    /// A file with this time, in multiples of a unit.
    Time(PathBuf, Duration),
    /// A file with the number of retries.
    Tries(PathBuf),
    /// A command that ends with this time in seconds.
    Command(String),
    /// Another setting, described in words.
    Words(String),
}

/// Reads the table of a device-mapper device, by its name.
type TableOf<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Stack {
    /// Reads the folder that a block device has in sysfs.
    pub fn read(folder: &Path) -> Self {
        Self::read_with(folder, &dm_table)
    }

    /// The name of a disk with a volatile cache, at or below the device with these numbers.
    pub fn volatile_below(device: (u32, u32)) -> Option<String> {
        Self::read_with(BlockDevice::of(device).folder(), &|_| None).volatile()
    }

    /// The name of a disk with a volatile cache.
    pub fn volatile(&self) -> Option<String> {
        let disk = self.disks.iter().find(|disk| disk.volatile_cache)?;
        Some(disk.name.clone())
    }

    fn read_with(folder: &Path, table: TableOf<'_>) -> Self {
        let mut stack = Self {
            read_only: number(&folder.join("ro")) == Some(1),
            ..Self::default()
        };
        descend(&BlockDevice::at(folder), &[], table, DEPTH_MAX, &mut stack);
        stack
    }

    /// The disk with the longest possible write, if that is longer than `limit`.
    pub fn slower_than(&self, limit: Duration) -> Option<&Disk> {
        let time = |disk: &Disk| disk.write_time().unwrap_or(Duration(u64::MAX));
        let slowest = self.disks.iter().max_by_key(|disk| time(disk));
        slowest.filter(|disk| time(disk) > limit)
    }

    /// A disk whose driver is not known to give up a write.
    #[doc(hidden)]
    pub fn unknown_driver(&self) -> Option<&Disk> {
        self.disks
            .iter()
            .find(|disk| matches!(disk.driver, Driver::Unknown(_)))
    }

    /// The [advice](Disk::advice) for all disks that are slower than `limit`. A setting that several
    /// paths share is named once.
    pub fn advice(&self, limit: Duration) -> (Vec<String>, Duration) {
        let is_slow = |disk: &&Disk| disk.write_time().is_none_or(|time| time > limit);
        let (mut all, mut longest) = (Vec::new(), limit);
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
    /// The longest time that the kernel may spend on a write. `None` means for ever. Zero if the
    /// kernel does not tell.
    pub fn write_time(&self) -> Option<Duration> {
        if self.never_gives_up() {
            return None;
        }
        let times = self.waits.iter().map(|wait| wait.time.map(|time| time.0));
        Some(Duration(times.sum::<Option<u64>>()? * self.paths))
    }

    /// The same, in words.
    pub fn patience(&self) -> String {
        let time = match self.write_time() {
            Some(time) => format!("{} s", time.0.div_ceil(SECOND.0)),
            None => "ever".to_owned(),
        };
        match &self.driver {
            Driver::GivesUp => format!("the kernel may go on with a write for {time}"),
            Driver::NeverGivesUp(driver) => format!("the driver {driver} may go on with a write for ever"),
            Driver::Unknown(driver) => {
                format!(
                    "the driver {driver} is not known to give up, and may go on with a write for any time"
                )
            }
        }
    }

    /// Whether no setting limits the time of a write.
    #[doc(hidden)]
    pub const fn never_gives_up(&self) -> bool {
        matches!(self.driver, Driver::NeverGivesUp(_))
    }

    /// Settings with which a write ends in time, and the time limit that they need. The limit is
    /// longer than `limit` if whole seconds do not fit into it. No settings if shorter waits are unsafe.
    pub fn advice(&self, limit: Duration) -> (Vec<String>, Duration) {
        if self.needs_long_waits || self.never_gives_up() {
            return (Vec::new(), limit);
        }
        let count = self.waits.iter().map(Wait::times).sum::<u64>().max(1) * self.paths;
        let share = (limit.0 / count / SECOND.0).max(1) * SECOND.0;
        let fits = |wait: &&Wait| wait.time.is_some_and(|time| time.0 <= share * wait.times());
        let long = self.waits.iter().filter(|wait| !fits(wait));
        let words = long.flat_map(|wait| &wait.settings).map(|setting| match setting {
            Setting::Time(file, unit) => format!("echo {} >{}", share / unit.0, file.display()),
            Setting::Tries(file) => format!("echo 0 >{}", file.display()),
            Setting::Command(command) => format!("{command} {}", share / SECOND.0),
            Setting::Words(words) => words.clone(),
        });
        let mut words = Vec::from_iter(words);
        words.dedup();
        (words, limit.max(Duration(share * count)))
    }
}

impl Wait {
    /// Number of settings that are times.
    fn times(&self) -> u64 {
        let is_time = |setting: &&Setting| matches!(setting, Setting::Time(..) | Setting::Command(_));
        self.settings.iter().filter(is_time).count() as u64
    }
}

/// Adds the disks below a device to `stack`, each with the waits of the layers above it.
fn descend(device: &BlockDevice, above: &[Wait], table: TableOf<'_>, depth: usize, stack: &mut Stack) {
    // A partition uses the queue of its disk.
    let device = device.whole();
    if device.is_private() {
        stack.private_layer = Some(device.name());
    }
    let mut waits = above.to_vec();
    waits.extend(multipath(&device, table));
    let paths = device.paths();
    let are_paths = !paths.is_empty();
    let below = if are_paths { paths } else { device.below() };
    if depth == 0 || below.is_empty() {
        let known = Sysfs::default().usual_folder(&device);
        // A new login replaces the disk, so the settings of the disk come later.
        waits.extend([transport(&device), scsi(&known), nvme(&known)].concat());
        stack.disks.push(Disk {
            name: device.name(),
            volatile_cache: device.says("queue/write_cache", "write back"),
            waits,
            driver: Driver::of(device.folder()),
            paths: 1,
            needs_long_waits: device.iscsi_session().is_some() && device.multipath_above().is_some(),
        });
        return;
    }
    let first = stack.disks.len();
    for disk in &below {
        descend(disk, &waits, table, depth - 1, stack);
    }
    if are_paths {
        for disk in &mut stack.disks[first..] {
            disk.paths *= below.len() as u64;
        }
    }
}

/// A multipath device that has lost its last path may keep writes until a path returns.
fn multipath(device: &BlockDevice, table: TableOf<'_>) -> Option<Wait> {
    let name = device.text("dm/name").filter(|_| device.is_multipath())?;
    let words = match table(&name) {
        Some(table) if !table.contains("queue_if_no_path") => return None,
        Some(_) => format!(
            "`no_path_retry fail` for {name} in /etc/multipath.conf, then `multipath -r` (it keeps writes while no path is left)"
        ),
        None => format!(
            "the right to run `dmsetup table {name}`, which says whether it keeps writes while no path is left. For a service, run \
             `systemctl edit` and add under [Service]: CapabilityBoundingSet=CAP_SYS_ADMIN and \
             DeviceAllow=/dev/mapper/control rw"
        ),
    };
    Some(Wait {
        time: None,
        settings: vec![Setting::Words(words)],
    })
}

/// The kernel aborts a command without an answer after a time-out, and sends it again.
fn scsi(folder: &Path) -> Vec<Wait> {
    let device = folder.join("device");
    let timeout = device.join("timeout");
    let Some(seconds) = number(&timeout) else {
        return Vec::new();
    };
    let tries = entries(&device.join("scsi_disk"))
        .map(|disk| disk.join("max_retries"))
        .find(|file| inspect::exists(file));
    // -1 means without a limit.
    let retries = match tries.as_deref().map(number) {
        Some(Some(retries)) => u64::try_from(retries).ok(),
        _ => Some(RETRIES),
    };
    let mut settings = vec![Setting::Time(timeout, SECOND)];
    settings.extend(tries.map(Setting::Tries));
    let once = Wait {
        time: retries.map(|retries| Duration(seconds.unsigned_abs() * (retries + 1) * SECOND.0)),
        settings,
    };
    [once]
        .into_iter()
        .chain(timer(device.join("eh_timeout")))
        .collect()
}

/// Commands wait until a lost session (iSCSI) or port (Fibre Channel) returns, and until their
/// abort is answered.
fn transport(disk: &BlockDevice) -> Vec<Wait> {
    let mut waits = Vec::new();
    if let Some(session) = disk.iscsi_session() {
        waits.extend(iscsi_resets(&session));
        waits.extend(timer(session.join("recovery_tmo")));
    }
    if let Some(port) = disk.remote_port() {
        let fast = port.join("fast_io_fail_tmo");
        // With "off", the wait lasts until the port is given up for good.
        let wait = timer(fast.clone())
            .filter(|wait| wait.time.is_some())
            .or_else(|| {
                let time = timer(port.join("dev_loss_tmo"))?.time;
                let settings = vec![Setting::Time(fast, SECOND)];
                Some(Wait { time, settings })
            });
        waits.extend(wait);
    }
    waits
}

/// An iSCSI disk that does not answer is reset in three steps. sysfs shows their times, but only a
/// login can change them.
fn iscsi_resets(session: &Path) -> Option<Wait> {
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
    let login = Setting::Words(format!("{node} --logout && {node} --login"));
    Some(Wait {
        time: times
            .map(|time| time.map(|time| time.0))
            .sum::<Option<u64>>()
            .map(Duration),
        settings: steps.iter().map(set).chain([login]).collect(),
    })
}

/// The kernel aborts a command without an answer after a time-out. It resets the controller after
/// the same time again, and then repeats the command. Over a network it also waits for a lost
/// controller.
fn nvme(folder: &Path) -> Vec<Wait> {
    if !name(folder).starts_with("nvme") {
        return Vec::new();
    }
    let retries = PathBuf::from("/sys/module/nvme_core/parameters/max_retries");
    let times = number(&retries).map_or(RETRIES, i64::unsigned_abs) + 1;
    // Each millisecond of the time-out passes twice.
    let (timeout, unit) = (folder.join("queue/io_timeout"), Duration::from_millis(2));
    let command = number(&timeout).map(|ms| Wait {
        time: Some(Duration(ms.unsigned_abs() * times * unit.0)),
        settings: vec![Setting::Time(timeout, unit), Setting::Tries(retries)],
    });
    let device = folder.join("device");
    let controllers = entries(&device).filter(|path| name(path).starts_with("nvme"));
    let lost = [device].into_iter().chain(controllers).filter_map(|controller| {
        let fast = timer(controller.join("fast_io_fail_tmo")).filter(|wait| wait.time.is_some());
        fast.or_else(|| timer(controller.join("ctrl_loss_tmo")))
    });
    // A new connection resets the other settings, so it comes first.
    keep_alive(folder)
        .into_iter()
        .chain(command)
        .chain(lost)
        .collect()
}

/// A target of NVMe over Fabrics takes the data of a write until it notices that the host has given
/// the connection up. That lasts up to two keep-alive periods. A third is for late timers, and for
/// the write itself.
fn keep_alive(folder: &Path) -> Vec<Wait> {
    if !BlockDevice::at(folder).is_on_fabric() {
        return Vec::new();
    }
    let seconds = number(&folder.join("device/kato")).filter(|&seconds| seconds > 0);
    let period = Wait {
        time: seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs())),
        settings: vec![Setting::Command(
            "a new connection on Linux 5.13 or later, with --keep-alive-tmo".to_owned(),
        )],
    };
    vec![period; 3]
}

/// A file with a number of seconds. "off" and negative numbers mean for ever.
fn timer(file: PathBuf) -> Option<Wait> {
    let seconds = text(&file)?;
    Some(Wait {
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
