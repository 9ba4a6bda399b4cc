//! Opens the volume with a timeout, and checks its device and the data disks. Before every mount, a voter
//! checks that the device is writable, has no host-local layer such as RAID or a cache, and has timeouts
//! that suit its fencing method. A replicated volume gets the checks in `mirror` instead.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Instant;

use ostrakon_core::{Duration, LogEntry};
use ostrakon_host::Notice;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, DeviceFile, Disk, Hold, Stack};
use ostrakon_offline::store::StoreError;
use ostrakon_offline::{OfflineError, Region, StoreHead, Volume};
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::problem::Problem;

use super::rules::WATCHDOG_OR_AGENT;
use super::{Cause, Failure, Findings, Hazard, Options, Setup, TestDeviceOptions, Topic, advice};

/// The limit for opening the volume, in I/O timeouts. Opening reads a few blocks, some of them twice.
const OPEN_TIMEOUTS: u32 = 8;

/// How often the caller is polled for cancellation.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

/// The remedy for a disk that is missing.
pub(super) const FIND_DISK: &str = "If `lsblk` shows the disk, and only its link in /dev is missing, run \
     `udevadm trigger --subsystem-match=block`";

/// The remedy if lease fencing is used with a driver that retries writes forever.
const NO_SETTING: &str =
    "No setting limits this driver's retries. Add --watchdog, or use a fence agent without a lease";

impl Options {
    /// Opens the volume with a timeout, so that a hung device causes an error. Also returns the block
    /// layers below it. `None` if `keep_waiting` returns `false` first.
    pub fn open(
        &self,
        access: Access,
        keep_waiting: impl Fn() -> bool,
    ) -> Result<Option<(Volume, Stack)>, Failure> {
        self.open_advising(access, keep_waiting, None)
    }

    /// Like [`open`](Self::open). `how_to_format` replaces the general advice for a device without a volume.
    pub(super) fn open_advising(
        &self,
        access: Access,
        keep_waiting: impl Fn() -> bool,
        how_to_format: Option<String>,
    ) -> Result<Option<(Volume, Stack)>, Failure> {
        // In replicated mode the device is the witness, a tie-breaker disk. `mirror` checks it, so
        // these two cases return no block layers.
        if let Some(copy) = &self.replica {
            return super::mirror::open_either(self, copy).map(|volume| Some((volume, Stack::default())));
        }
        if self.has_witness()
            && let Ok(volume) = Volume::open(&self.device, Access::Read)
            && volume.mirror().is_some()
        {
            return Ok(Some((volume, Stack::default())));
        }

        let (send, opened) = mpsc::channel();
        let path = self.device.clone();
        let test_device = self.test_device.clone();
        let started = std::thread::Builder::new().spawn(move || {
            // The receiver is gone once the limit has passed.
            let _ = send.send(open_now(&path, access, test_device, how_to_format.as_deref()));
        });
        started.map_err(|error| {
            Cause::Host.because(Problem::new(
                format!("cannot create a thread to open the device: {error}"),
                "Raise the task limit",
            ))
        })?;

        let limit = clock::std_duration(self.io_timeout) * OPEN_TIMEOUTS;
        let begun = Instant::now();
        loop {
            match opened.recv_timeout(POLL_INTERVAL) {
                Ok(opened) => return opened.map(Some),
                Err(RecvTimeoutError::Timeout) if !keep_waiting() => return Ok(None),
                Err(RecvTimeoutError::Timeout) if begun.elapsed() < limit => {}
                Err(_) => {
                    return Err(Cause::Host.because(format_args!(
                        "{} does not respond within {} ms",
                        self.device.display(),
                        limit.as_millis()
                    )));
                }
            }
        }
    }
}

impl Setup {
    /// Rejects a device on which this voter could not lead, or from which failover would be unsafe.
    pub fn examine_device(&self, volume: &Volume, stack: &Stack) -> Findings {
        let options = &self.options;
        let mut findings = Findings::default();
        if options.is_voter() {
            super::image_mode::examine(options, &mut findings);
        }
        // `mirror::examine` returns `true` for a replicated volume, which needs none of the checks below.
        if options.is_voter() && !super::mirror::examine(options, volume, &mut findings) {
            super::seat::examine(options, volume, &mut findings);
            store_format(volume, &mut findings);
            grown_size(volume, &mut findings);
            disks_are_named(options, &mut findings);
            sysfs(options, &mut findings);
            layers(&options.device, stack, &mut findings);
            write_time(options, stack, &mut findings);
            unbounded_writes(options, stack, &mut findings);
            advice::write_caches(options, stack, &mut findings);
            advice::scheduler(options, volume, &mut findings);
        }

        findings.judge(options);
        findings
    }
}

/// Refuses a store of format 1. This voter would win the election, and then be unable to serve that store.
fn store_format(volume: &Volume, findings: &mut Findings) {
    let layout = StoreHead::quick_layout(volume).or_else(|| StoreHead::read(volume)?.layout());
    if layout.is_some_and(|layout| layout.version() == 1) {
        findings.about(Topic::Volume).refuse_error(
            Cause::Unusable,
            &StoreError::NeedsUpgrade,
            "Convert the store",
        );
    }
}

/// A host that was down during an online growth may still see the old device size.
fn grown_size(volume: &Volume, findings: &mut Findings) {
    if let Some(Err(error)) = StoreHead::quick_layout(volume).map(|layout| volume.require_store(&layout)) {
        findings.about(Topic::Volume).refuse(
            Cause::Host,
            error.to_string(),
            "The store has grown. Rescan the device on this host",
        );
    }
}

impl Cause {
    /// Classifies a volume error.
    pub fn of(error: &OfflineError) -> Self {
        if error.is_of_mirror() {
            return Self::Unusable;
        }
        match error {
            OfflineError::Open(_) | OfflineError::Io { .. } => Self::Host,
            OfflineError::NotAVolume(_) | OfflineError::Super { .. } | OfflineError::Truncated { .. } => {
                Self::NoVolume
            }
        }
    }
}

/// Takes the shared lock on the device before reading, so that no local offline tool rewrites it meanwhile.
fn open_now(
    path: &Path,
    access: Access,
    test_device: TestDeviceOptions,
    how_to_format: Option<&str>,
) -> Result<(Volume, Stack), Failure> {
    let failed = |error: OfflineError| {
        let why = how_to_format.map_or_else(|| Problem::from(&error), |how| error.advising(how));
        Cause::of(&error).because(why)
    };

    let mut device = DeviceFile::open(path, access).map_err(|error| failed(error.into()))?;
    device.set_delay(test_device.io_delay);
    device.set_stall(test_device.io_stall_file);

    // A replica is locked exclusively by its voter, so failing to lock one is no error.
    let is_replica = || ostrakon_offline::mirror::identify(&device).is_some();
    let held = device
        .hold(Hold::Shared)
        .map(|held| held || is_replica())
        .map_err(|error| OfflineError::Io {
            path: path.to_owned(),
            block: 0,
            error,
        });
    if !held.map_err(failed)? {
        return Err(Cause::Unusable.because(Problem::new(
            format!(
                "{} is in use by an offline command (format, set-quorum-count)",
                path.display()
            ),
            "Wait until it has finished",
        )));
    }

    let stack = match test_device.sysfs {
        Some(directory) => Stack::read(&directory),
        None => device.stack().unwrap_or_default(),
    };
    let volume = Volume::on(device).map_err(failed)?;
    if volume.state().geometry.is_for_electors() {
        return Err(Cause::Unusable.because(Problem::new(
            format!(
                "{} was formatted with --clients-max 0, for firmware without a network",
                path.display()
            ),
            "Linux nodes cannot join such a volume. Use another device",
        )));
    }
    Ok((volume, stack))
}

/// The newest leader in the election log that is not known to have stopped. It may have crashed.
pub(crate) fn leader(volume: &Volume) -> Option<LogEntry> {
    let log = Region::read(volume).live_entries(volume.view().silent_up_to());
    log.into_values().next_back()
}

pub(super) fn examine_data_disks(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::Disk);
    for disk in options.named_disks.iter().flatten() {
        let option = format!("--disk {}", disk.display());
        if options.root.disk(disk).is_some() {
            about.good(format!("{option}: the device exists"));
        } else {
            about.on_value("disk", disk.display()).refuse(
                Cause::Host,
                format!("{option}: no such block device; expected a name from /dev/disk/by-id, or \"none\""),
                FIND_DISK,
            );
        }
    }
}

/// Rejects a service on shared storage that does not name its disks: a leftover mount of its disk would
/// look like another service's. With a lease and no watchdog, a program cannot open block devices anyway.
fn disks_are_named(options: &Options, findings: &mut Findings) {
    let writes = (options.service.is_some() || options.on_elected.is_some()) && !options.is_lease_alone();
    if writes && options.disks() == Disks::All && !options.is_on_image() {
        findings.about(Topic::Disk).refuse(
            Cause::Options,
            "the service has no disks configured, and ostrakon checks only configured disks for filesystems \
             that are still mounted",
            "Use --disk (`disk` in a service file) for each shared disk that it writes to, or `--disk none`",
        );
    }
}

/// Rejects a voter that needs sysfs if that is hidden. All disk checks would then pass without checking
/// anything.
fn sysfs(options: &Options, findings: &mut Findings) {
    // The first line is a header. If this file is hidden too, assume that there are disks.
    let has_disks =
        || !options.root.has("/proc/partitions") || options.root.text("/proc/partitions").lines().count() > 1;
    let is_needed = if !options.is_on_image() {
        true
    } else if !options.has_workload() {
        false
    } else {
        match options.disks() {
            Disks::Named(named) => !named.is_empty(),
            Disks::All => has_disks(),
        }
    };

    if is_needed && options.root.entries("/sys/dev/block").is_empty() {
        findings.about(Topic::Sysfs).refuse(
            Cause::Unusable,
            "/sys/dev/block is missing or empty; expected the kernel's list of block devices. Without it, \
             ostrakon cannot detect in-flight writes",
            "Mount /sys, or run Podman with --security-opt unmask=/sys/dev/block. On an image file, a \
             service without disks can use --disk none",
        );
    }
}

fn layers(path: &Path, stack: &Stack, findings: &mut Findings) {
    let mut about = findings.about(Topic::Volume);
    let path = path.display();
    if stack.read_only {
        about.refuse(
            Cause::Unusable,
            format!("{path} is read-only on this host, but a voter must write to it"),
            format!("Run `blockdev --setrw {path}`, or omit --server-addr for a plain client"),
        );
    }
    if let Some(layer) = &stack.private_layer {
        about.refuse(
            Cause::Unusable,
            format!(
                "{path} uses {layer}, which belongs to a RAID, DRBD, cache, thin pool or loop device on \
                 this host. Hosts could then see different data, and elect two leaders"
            ),
            "Use the shared disk directly",
        );
    }
}

/// Compares the kernel's worst-case write latency with `--io-timeout-ms`.
fn write_time(options: &Options, stack: &Stack, findings: &mut Findings) {
    let mut about = findings.about(Topic::WriteTime);
    let limit = options.io_timeout;
    let Some(disk) = stack.slower_than(limit) else {
        if stack.disks.is_empty() || (options.is_lease_alone() && stack.unknown_driver().is_some()) {
            return;
        }
        return about.good("the kernel reports no timeout above --io-timeout-ms for the volume");
    };

    let text = format!(
        "{}: {}, but other hosts wait for only --io-timeout-ms ({})",
        disk.name,
        disk.patience(),
        limit.as_millis_ceil()
    );

    if options.lacks_fence {
        // A volume without fencing uses seats (fixed slots for the hosts that may lead). There, no host waits
        // for another's writes, and this one waits until the kernel finishes its own.
        return;
    }

    // A hung write can outlive the lease, unless a watchdog resets the host. A fence agent does not help,
    // because the next leader falls back on the lease if the agent fails.
    if options.is_lease_alone() {
        let text = format!("--fence lease is unsafe on {text}");
        return about.refuse(Cause::Host, text, shorter_writes(stack, disk, limit));
    }

    about.warn(
        text,
        "No action is needed if you accept that a hung write gets this host fenced or reset: see \
         docs/storage.md",
    );
    about.log_as(Notice::SlowDisk {
        disk: disk.clone(),
        limit,
    });
}

/// Finds the writes that can outlive a lease alone: to a volume with an unknown driver, or to a data disk.
pub(super) fn unbounded_writes(options: &Options, volume: &Stack, findings: &mut Findings) {
    if !options.is_lease_alone() {
        return;
    }
    let mut about = findings.about(Topic::WriteTime);
    let limit = options.io_timeout;

    // `write_time` refuses a volume that is known to be slow.
    if let (Some(disk), None) = (volume.unknown_driver(), volume.slower_than(limit)) {
        about.on_value("fence", "lease").hazard(
            Hazard::UnboundedWrite,
            format!(
                "--fence lease may be unsafe on {}: {}",
                disk.name,
                disk.patience()
            ),
            WATCHDOG_OR_AGENT,
        );
        about.log_as(Notice::SlowDisk {
            disk: disk.clone(),
            limit,
        });
    }

    for device in options
        .named_disks
        .iter()
        .flatten()
        .filter_map(|node| options.root.disk(node))
    {
        let stack = Stack::read(device.sysfs_dir());
        let on = |disk: &Disk| format!("the data disk {}: {}", disk.name, disk.patience());
        if let Some(disk) = stack.disks.iter().find(|disk| disk.never_times_out()) {
            about.on_value("fence", "lease").refuse(
                Cause::Host,
                format!("--fence lease is unsafe on {}", on(disk)),
                NO_SETTING,
            );
        } else if let Some(disk) = stack.unknown_driver().or(stack.slower_than(limit)) {
            let remedy = match stack.unknown_driver() {
                Some(_) => WATCHDOG_OR_AGENT.to_owned(),
                None => shorter_writes(&stack, disk, limit),
            };
            about.on_value("fence", "lease").hazard(
                Hazard::UnboundedWrite,
                format!("--fence lease may be unsafe on {}", on(disk)),
                remedy,
            );
        }
    }
}

/// The remedy for a disk whose writes can outlast `limit`.
fn shorter_writes(stack: &Stack, disk: &Disk, limit: Duration) -> String {
    if stack.disks.iter().any(Disk::never_times_out) {
        return NO_SETTING.to_owned();
    }
    if stack.disks.iter().any(|disk| disk.needs_long_waits) {
        return "Do not shorten the iSCSI timeouts with multipath: see docs/storage.md#lost-paths. Add \
            --watchdog, or use a fence agent without a lease"
            .to_owned();
    }

    let (settings, needed) = stack.advice(limit);
    let mut text = "Either set:\n".to_owned();
    for setting in settings {
        text += &format!("  {setting}\n");
    }
    if needed > limit {
        text += &format!("  --io-timeout-ms {} on all hosts\n", needed.as_millis_ceil());
    }

    // A message continues only on an indented line.
    text += "  ";
    if let Some(time) = disk.write_time() {
        text += &format!("or --io-timeout-ms {} on all hosts, ", time.as_millis_ceil());
    }
    text + "or add --watchdog, or use a fence agent without a lease"
}
