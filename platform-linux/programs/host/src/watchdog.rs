//! The hardware watchdog, which resets the host unless the lease `Guard` feeds it regularly.
//!
//! If a leader dies with *leftovers* (parts of its service that may still write), only the reset stops them,
//! so the next process on this host must not feed the watchdog. A marker file, the *note* ([`ResetNote`]),
//! records whether a reset is due. Until the reset, a [`Keeper`] process prevents other programs from
//! opening the device.
//!
//! A container may lose the note, or get a new boot id. So a watchdog that runs already is fed only
//! if a note of this boot says that no reset is due.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::machine;
use ostrakon_sys::kernel;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::RuntimeDir;
use rustix::fs::{FlockOperation, major, minor};
use rustix::io::Errno;

use super::keeper::Keeper;

/// Several feedings per timeout, so that some may be late.
const FEEDINGS_PER_TIMEOUT: u64 = 4;

/// Possible feedings after the lease has expired, each perhaps just before the reset: one if the guard
/// stalls between its check and its write, and one by the kernel when the device is closed.
const LATE_FEEDINGS_MAX: u64 = 2;

/// `WDIOF_MAGICCLOSE`: the watchdog keeps running after its process exits, unless it was disarmed.
const MAGIC_CLOSE: u32 = 0x100;

/// The kernel's "magic character": it stops the watchdog if this was written before the device is closed.
const STOP_REQUEST: &[u8] = b"V";

/// `WDIOF_ALARMONLY`: the watchdog does not reset the host.
const ALARM_ONLY: u32 = 0x400;

/// Major number of `/dev/watchdog`, which is the same device as `/dev/watchdog0`.
const MISC_MAJOR: u32 = 10;

/// Unless this is 0, the kernel may stop the watchdog at the start of a reboot, which may then hang.
const STOP_ON_REBOOT: &str = "/sys/module/watchdog/parameters/stop_on_reboot";

/// The sysfs identities of watchdogs known to reset at their first timeout. Others, such as `iTCO_wdt`,
/// may only raise an interrupt and count down again, which the kernel does not reveal.
const COUNT_ONCE: [&str; 2] = ["i6300ESB timer", "Software Watchdog"];

/// A watchdog may be late by one part in this many. QEMU's i6300ESB was late by 1 %.
const CLOCK_ERROR_PARTS: u64 = 8;

/// The longest timeout to try if a watchdog rejects shorter ones, in seconds.
const TRIED_SECONDS_MAX: i32 = 60;

/// Why a watchdog cannot be used.
#[derive(Debug)]
pub enum WatchdogError {
    /// The device cannot be opened.
    Open(PathBuf, io::Error),
    /// The device is not a watchdog, or does not report its timeout.
    NotAWatchdog(PathBuf, io::Error),
    /// The watchdog would not reset the host after the end of this process.
    Harmless(PathBuf),
    /// The kernel may stop the watchdog when the host begins to reboot. The text is its setting.
    StopsOnReboot(PathBuf, String),
    /// The process that keeps the watchdog open cannot be started.
    Keeper(io::Error),
    /// An earlier leader on this host has leftovers that only a reset stops. The path is the marker file's.
    ResetDue(PathBuf),
    /// The watchdog may already be running, and no marker file explains why.
    Unexplained {
        /// The file in sysfs that has the watchdog's state.
        state: PathBuf,
        /// Its content.
        found: String,
    },
    /// The marker file cannot be written.
    Note(io::Error),
    /// The watchdog's shortest timeout is longer than the lease.
    TooSlow {
        /// The device.
        path: PathBuf,
        /// The watchdog's timeout.
        timeout: Duration,
        /// The lease.
        lease: Duration,
    },
}

impl From<&WatchdogError> for Problem {
    fn from(error: &WatchdogError) -> Self {
        match error {
            WatchdogError::Open(path, error) => {
                format!("watchdog {}: cannot be opened: {error}", path.display()).into()
            }
            WatchdogError::NotAWatchdog(path, error) => format!(
                "{}: not a watchdog: it reports no timeout ({error}); expected a device such as \
                 /dev/watchdog0",
                path.display()
            )
            .into(),
            WatchdogError::Harmless(path) => format!(
                "watchdog {}: it cannot reset the host, because it stops when its process exits, or only \
                 warns; use another hardware watchdog",
                path.display()
            )
            .into(),
            WatchdogError::StopsOnReboot(path, found) => Problem::new(
                format!(
                    "watchdog {}: the kernel may stop it during a hung reboot: {STOP_ON_REBOOT} is {found}, \
                     expected 0",
                    path.display()
                ),
                "Add watchdog.stop_on_reboot=0 to the kernel's command line, and reboot",
            ),
            WatchdogError::Keeper(error) => {
                format!("/bin/sh cannot be started to keep the watchdog open: {error}").into()
            }
            WatchdogError::ResetDue(note) => Problem::new(
                "a former leader on this host exited and may have left its service running, so the watchdog \
                 has to reset this host",
                format!(
                    "If no reset occurs, reboot the host, or make sure that the service has stopped \
                     completely and remove {}",
                    note.display()
                ),
            ),
            WatchdogError::Unexplained { state, found } => Problem::new(
                format!(
                    "the watchdog may have to reset this host, so ostrakon does not feed it: {} is {found}, \
                     expected inactive",
                    state.display()
                ),
                "No other program may use the watchdog. In a container, mount the host's /run/ostrakon. If \
                 the sysfs file is missing, the kernel needs CONFIG_WATCHDOG_SYSFS",
            ),
            WatchdogError::Note(error) => format!("cannot write the watchdog state file: {error}").into(),
            WatchdogError::TooSlow { path, timeout, lease } => Problem::new(
                format!(
                    "watchdog {}: its timeout is {} ms, but the lease is only {} ms",
                    path.display(),
                    timeout.as_millis_ceil(),
                    lease.as_millis_ceil()
                ),
                format!("Use --lease-ms {} or more", timeout.as_millis_ceil()),
            ),
        }
    }
}

impl fmt::Display for WatchdogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Problem::from(self).fmt(f)
    }
}

impl std::error::Error for WatchdogError {}

/// A running watchdog. If this process ends without `disarm`, the watchdog resets
/// the host.
#[derive(Debug)]
pub struct Watchdog {
    /// `None` once the watchdog was stopped.
    device: Option<File>,
    keeper: Option<Keeper>,
    timeout: Duration,
    /// Longest time from a feeding until the reset.
    reset_time: Duration,
    fed_at: Instant,
    note: ResetNote,
}

impl Watchdog {
    /// Starts the watchdog with the longest timeout that fits into the lease.
    ///
    /// # Errors
    /// If there is no watchdog, its timeout is too long, a reboot would stop it, or a reset may be due.
    pub fn start(
        path: &Path,
        runtime: &RuntimeDir,
        lease: Duration,
        now: Instant,
    ) -> Result<Self, WatchdogError> {
        // Without a sysfs directory, this is no kernel watchdog, so the kernel's reboot setting does not
        // apply.
        let state = sysfs_dir(&Root::default(), path).map(|dir| dir.join("state"));
        if state.is_some() {
            check_reboot(&Root::default(), path)?;
        }

        // Before the device is opened, because the kernel feeds it then.
        let note = ResetNote::take(path, runtime, state)?;
        let device = open(path)?;
        let options = kernel::watchdog_options(&device)
            .map_err(|error| WatchdogError::NotAWatchdog(path.to_owned(), error))?;
        if would_not_reset(options) {
            return Err(WatchdogError::Harmless(path.to_owned()));
        }

        // The lease is in microseconds, and the kernel takes whole seconds. A timeout of 0 would mean
        // "for ever", or be an error.
        let wanted = i32::try_from(lease.0 / 1_000_000).unwrap_or(i32::MAX).max(1);
        // Try longer timeouts too, so that the error can name the shortest lease that works.
        let set = (wanted..=wanted.max(TRIED_SECONDS_MAX))
            .find_map(|seconds| kernel::set_watchdog_timeout(&device, seconds).ok());
        // A watchdog with a fixed timeout may be fast enough.
        let seconds = set.map_or_else(|| kernel::watchdog_timeout(&device), Ok);
        let seconds = seconds.map_err(|error| WatchdogError::NotAWatchdog(path.to_owned(), error))?;
        let timeout = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));

        Self::with(path, device, note, timeout, lease, now)
    }

    /// A dry run of [`start`](Self::start), based on sysfs. Does not open the watchdog, because that
    /// starts or feeds it. `runtime` is `None` if a running node is known to own the watchdog.
    pub fn preflight(
        path: &Path,
        root: &Root,
        runtime: Option<&RuntimeDir>,
        lease: Duration,
    ) -> Result<(), WatchdogError> {
        let closed = |error| WatchdogError::Open(path.to_owned(), error);
        rustix::fs::access(path, rustix::fs::Access::WRITE_OK).map_err(|errno| closed(errno.into()))?;
        let Some((dir, number)) = sysfs_dir(root, path).zip(number(&fs::metadata(path).map_err(closed)?))
        else {
            return Err(WatchdogError::NotAWatchdog(path.to_owned(), Errno::NOTTY.into()));
        };
        check_reboot(root, path)?;

        // A running node holds the lock on the note. Without one, the note tells whether a reset is due.
        if let Some(note) = runtime.map(|runtime| runtime.watchdog_note_path(number.into())) {
            let is_held = |file| rustix::fs::flock(file, FlockOperation::NonBlockingLockShared).is_err();
            if File::open(&note).is_ok_and(is_held) {
                return Err(closed(Errno::BUSY.into()));
            }
            check_note(&note, &read_setting(&note), Some(&dir.join("state")))?;
        }

        // Older kernels lack these two files.
        let setting = |name| read_setting(&dir.join(name));
        if u32::from_str_radix(setting("options").trim_start_matches("0x"), 16).is_ok_and(would_not_reset) {
            return Err(WatchdogError::Harmless(path.to_owned()));
        }

        let path = path.to_owned();
        let timeout = Duration::from_secs(setting("min_timeout").parse().unwrap_or(0).max(1));
        if timeout > lease {
            Err(WatchdogError::TooSlow { path, timeout, lease })
        } else {
            Ok(())
        }
    }

    /// Uses a file in place of a watchdog, for tests. A file beside it with the extension `state`
    /// stands for its state in sysfs.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn pretend(
        path: &Path,
        runtime: &RuntimeDir,
        timeout: Duration,
        lease: Duration,
        now: Instant,
    ) -> Result<Self, WatchdogError> {
        let state = Some(path.with_extension("state")).filter(|state| state.exists());
        let note = ResetNote::take(path, runtime, state)?;
        Self::with(path, open(path)?, note, timeout, lease, now)
    }

    /// Starts the keeper for an opened watchdog, and feeds it. If that fails, or if the timeout is unusable,
    /// it disarms the watchdog, which the open has started.
    fn with(
        path: &Path,
        device: File,
        note: ResetNote,
        timeout: Duration,
        lease: Duration,
        now: Instant,
    ) -> Result<Self, WatchdogError> {
        let mut watchdog = Self {
            device: None,
            keeper: None,
            timeout,
            reset_time: sysfs_dir(&Root::default(), path).map_or(timeout, |dir| reset_time(&dir, timeout)),
            fed_at: now,
            note,
        };

        let note = &watchdog.note;
        let linger = watchdog.linger();
        let nowayout =
            sysfs_dir(&Root::default(), path).map_or("/dev/null".into(), |dir| dir.join("nowayout"));
        let keeper = Keeper::start(&device, &note.path, DUE, &nowayout, linger);
        watchdog.device = Some(device);
        match keeper {
            Ok(keeper) => watchdog.keeper = Some(keeper),
            Err(error) => {
                watchdog.disarm();
                return Err(WatchdogError::Keeper(error));
            }
        }

        if timeout == Duration::ZERO || timeout > lease {
            watchdog.disarm();
            let path = path.to_owned();
            return Err(WatchdogError::TooSlow { path, timeout, lease });
        }

        watchdog.feed(now);
        Ok(watchdog)
    }

    /// Longest time from the end of the lease until the reset.
    pub const fn linger(&self) -> Duration {
        // The last regular feeding and each late one can each postpone the reset by `reset_time`.
        self.reset_time.times(1 + LATE_FEEDINGS_MAX)
    }

    /// Records whether this host acts as leader, in which case a reset is due if this process dies.
    pub(super) fn set_acting(&mut self, acts: bool) {
        self.note.set(acts);
    }

    pub(super) fn is_feeding_due(&self, now: Instant) -> bool {
        now.since(self.fed_at).0 >= self.timeout.0 / FEEDINGS_PER_TIMEOUT
    }

    pub(super) fn feed(&mut self, now: Instant) {
        let Some(device) = &mut self.device else { return };
        // If this fails, the watchdog resets the host. Nothing can prevent that.
        if device.write_all(b"\0").is_ok() {
            self.fed_at = now;
        }
    }

    /// Stops the watchdog, because this host does not act any more. Some kernels do not allow that,
    /// and the host is then reset.
    pub(crate) fn disarm(&mut self) {
        if let Some(mut device) = self.device.take() {
            let _ = device.write_all(STOP_REQUEST);
            self.note.set(false);
        }

        // The kernel stops the watchdog when the last process closes it.
        if let Some(keeper) = self.keeper.take() {
            keeper.end();
        }
        self.note.clear_if_stopped();
    }
}

/// A file that says whether a reset of this host is due if this process ends. The process holds a
/// lock on it.
#[derive(Debug)]
struct ResetNote {
    path: PathBuf,
    file: File,
    is_due: bool,
    /// The watchdog's state in sysfs.
    state: Option<PathBuf>,
}

impl ResetNote {
    /// Opens and locks a watchdog's note, and marks it as not due. Fails if a reset may be due.
    fn take(watchdog: &Path, runtime: &RuntimeDir, state: Option<PathBuf>) -> Result<Self, WatchdogError> {
        let found =
            fs::metadata(watchdog).map_err(|error| WatchdogError::Open(watchdog.to_owned(), error))?;
        // A file in place of a watchdog has no device number, so its inode names the note.
        let number = number(&found).map_or(found.ino(), u64::from);
        let path = runtime.watchdog_note(number).map_err(WatchdogError::Note)?;

        let mut options = File::options();
        let options = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let mut file = options.open(&path).map_err(WatchdogError::Note)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| WatchdogError::Open(watchdog.to_owned(), Errno::BUSY.into()))?;

        let mut text = String::new();
        // An unreadable note is not from an earlier leader.
        let _ = file.read_to_string(&mut text);
        check_note(&path, &text, state.as_deref())?;

        let boot = machine::boot_id();
        file.write_all_at(format!("{NOT_DUE}{boot}").as_bytes(), 0)
            .map_err(WatchdogError::Note)?;
        Ok(Self {
            path,
            file,
            is_due: false,
            state,
        })
    }

    /// Empties the note of a stopped watchdog. Its next user may keep a note elsewhere, making this one
    /// stale.
    fn clear_if_stopped(&self) {
        if self
            .state
            .as_deref()
            .is_some_and(|state| check_stopped(state).is_ok())
        {
            let _ = self.file.set_len(0);
        }
    }

    fn set(&mut self, is_due: bool) {
        if self.is_due != is_due {
            self.is_due = is_due;
            // Overwrites bytes of an in-memory file, so it cannot run out of space.
            let written = self
                .file
                .write_all_at(if is_due { DUE } else { NOT_DUE }.as_bytes(), 0);
            written.expect("a file that was written before takes the same bytes again");
        }
    }
}

/// A note holds one of these two, followed by the boot id. They have the same length.
const DUE: &str = "reset due ";
const NOT_DUE: &str = "quiet now ";

/// Refuses a watchdog that may have to reset this host. `text` is that of its note.
fn check_note(note: &Path, text: &str, state: Option<&Path>) -> Result<(), WatchdogError> {
    match text.strip_suffix(&machine::boot_id().to_string()) {
        Some(DUE) => Err(WatchdogError::ResetDue(note.to_owned())),
        Some(NOT_DUE) => Ok(()),
        // The note is empty or from another boot, so only a watchdog that is stopped is safe to use.
        _ => state.map_or(Ok(()), check_stopped),
    }
}

const fn would_not_reset(options: u32) -> bool {
    options & MAGIC_CLOSE == 0 || options & ALARM_ONLY != 0
}

/// The kernel's number of a watchdog. `None` for a file in place of a watchdog.
fn number(found: &fs::Metadata) -> Option<u32> {
    found
        .file_type()
        .is_char_device()
        .then(|| match major(found.rdev()) {
            MISC_MAJOR => 0,
            _ => minor(found.rdev()),
        })
}

/// A watchdog's sysfs directory. `None` for a file or another kind of device.
fn sysfs_dir(root: &Root, watchdog: &Path) -> Option<PathBuf> {
    let found = fs::metadata(watchdog).ok()?;
    let number = number(&found)?;
    let device = found.rdev();
    let known = fs::read_link(root.path(format!("/sys/dev/char/{}:{}", major(device), minor(device))));
    let is_other = known.is_ok_and(|known| !known.to_string_lossy().contains("/watchdog"));
    (!is_other).then(|| root.path(format!("/sys/class/watchdog/watchdog{number}")))
}

/// Longest time from a feeding until the reset, for the watchdog with this sysfs directory.
fn reset_time(settings: &Path, timeout: Duration) -> Duration {
    let counts_once = COUNT_ONCE.contains(&read_setting(&settings.join("identity")).as_str());
    // An unknown watchdog may count down twice: see `COUNT_ONCE`.
    let counted = timeout.times(if counts_once { 1 } else { 2 });
    counted + Duration(counted.0 / CLOCK_ERROR_PARTS)
}

fn read_setting(path: &Path) -> String {
    fs::read_to_string(path).map_or_else(|_| "missing".to_owned(), |text| text.trim().to_owned())
}

/// Refuses a watchdog that a reboot may stop. Does not open it, because some cannot be stopped.
fn check_reboot(root: &Root, watchdog: &Path) -> Result<(), WatchdogError> {
    match read_setting(&root.path(STOP_ON_REBOOT)) {
        found if found == "0" => Ok(()),
        found => Err(WatchdogError::StopsOnReboot(watchdog.to_owned(), found)),
    }
}

/// A watchdog that only the firmware has started counts as inactive.
fn check_stopped(state: &Path) -> Result<(), WatchdogError> {
    match read_setting(state) {
        found if found == "inactive" => Ok(()),
        found => Err(WatchdogError::Unexplained {
            state: state.to_owned(),
            found,
        }),
    }
}

fn open(path: &Path) -> Result<File, WatchdogError> {
    let opened = OpenOptions::new().write(true).open(path);
    opened.map_err(|error| WatchdogError::Open(path.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(3);

    impl Watchdog {
        /// Waits for the lock on the note. A child of another test has it until its `exec`.
        pub(crate) fn pretend_when_free(
            path: &Path,
            runtime: &RuntimeDir,
            timeout: Duration,
            lease: Duration,
            now: Instant,
        ) -> Result<Self, WatchdogError> {
            let begun = std::time::Instant::now();
            loop {
                match Self::pretend(path, runtime, timeout, lease, now) {
                    Err(WatchdogError::Open(..)) if begun.elapsed().as_secs() < 20 => {
                        std::thread::sleep(std::time::Duration::from_millis(1));
                    }
                    result => return result,
                }
            }
        }
    }

    #[test]
    fn rejects_invalid_or_slow_watchdog() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let now = Instant(1);
        let runtime = RuntimeDir::at(folder.path());
        let error = Watchdog::start(file.path(), &runtime, LEASE, now)
            .unwrap_err()
            .to_string();
        assert!(error.contains("not a watchdog"), "{error}");
        assert_eq!(
            file.as_file().metadata().unwrap().len(),
            0,
            "nothing is written to it"
        );
        let error = Watchdog::start(Path::new("/nonexistent"), &runtime, LEASE, now).unwrap_err();
        assert!(error.to_string().contains("cannot be opened"));
        let slow = Watchdog::pretend_when_free(file.path(), &runtime, Duration::from_secs(4), LEASE, now)
            .unwrap_err();
        assert!(slow.to_string().contains("--lease-ms 4000"), "{slow}");
        assert_eq!(
            std::fs::read(file.path()).unwrap(),
            b"V",
            "it does not run any more"
        );
    }

    #[test]
    fn unknown_watchdog_is_assumed_to_need_double_timeout() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(reset_time(folder.path(), LEASE), Duration::from_millis(6750));
        for (identity, millis) in [("iTCO_wdt\n", 6750), ("i6300ESB timer\n", 3375)] {
            fs::write(folder.path().join("identity"), identity).unwrap();
            assert_eq!(reset_time(folder.path(), LEASE), Duration::from_millis(millis));
        }
    }

    #[test]
    fn watchdog_is_fed_on_schedule_and_disarmed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let runtime = RuntimeDir::at(folder.path());
        let start =
            || Watchdog::pretend_when_free(file.path(), &runtime, Duration::from_secs(2), LEASE, Instant(0));
        let mut watchdog = start().unwrap();
        assert!(!watchdog.is_feeding_due(Instant(499_999)) && watchdog.is_feeding_due(Instant(500_000)));
        watchdog.feed(Instant(500_000));
        assert!(!watchdog.is_feeding_due(Instant(999_999)));
        watchdog.disarm();
        watchdog.feed(Instant(2_000_000));
        assert_eq!(std::fs::read(file.path()).unwrap(), b"\0\0V");
    }

    #[test]
    fn watchdog_is_not_fed_after_unclean_leader_exit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let runtime = RuntimeDir::at(folder.path());
        let start =
            || Watchdog::pretend_when_free(file.path(), &runtime, Duration::from_secs(2), LEASE, Instant(0));
        let mut watchdog = start().unwrap();
        let second = Watchdog::pretend(file.path(), &runtime, LEASE, LEASE, Instant(0));
        assert!(second.unwrap_err().to_string().contains("busy"), "it is in use");
        watchdog.set_acting(true);
        watchdog.set_acting(false);
        drop(watchdog);
        let mut watchdog = start().expect("nothing was left");
        watchdog.set_acting(true);
        drop(watchdog);
        let fed = std::fs::read(file.path()).unwrap();
        let error = start().unwrap_err();
        assert!(error.to_string().contains("reboot"), "{error}");
        assert_eq!(std::fs::read(file.path()).unwrap(), fed);
    }

    /// Each of two containers has its own runtime directory.
    #[test]
    fn active_watchdog_is_fed_only_if_no_reset_is_due() {
        let [folder, one, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let device = folder.path().join("dog");
        let set_state = |text| fs::write(device.with_extension("state"), text).unwrap();
        let start = |folder: &tempfile::TempDir| {
            Watchdog::pretend_when_free(&device, &RuntimeDir::at(folder.path()), LEASE, LEASE, Instant(0))
        };
        fs::write(&device, "").unwrap();
        set_state("inactive\n");
        start(&other).unwrap().disarm();
        let standby = start(&one).unwrap();
        set_state("active\n");
        drop(standby);
        start(&one).expect("it was killed as a standby").set_acting(true);
        fs::write(&device, "").unwrap();
        for _ in 0..2 {
            let error = start(&other).unwrap_err().to_string();
            assert!(error.contains("is active, expected inactive"), "{error}");
        }
        assert_eq!(fs::read(&device).unwrap(), b"", "it was not fed");
    }
}
