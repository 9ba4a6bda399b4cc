//! Read-only access to the host's configuration files, devices and system tools, for the preflight
//! checks. Paths resolve under a `Root`, so that tests can substitute a directory for `/`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::fs::Access;

use super::block_device::{BlockDevice, Sysfs};
use super::mount_table::MountTable;
use super::{child, devices, inspect};

/// Timeout for a system tool. It exceeds systemd's own request timeout of 25 s.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a question whose answer a start does not need.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

/// After a timeout, a program is not asked again for this long. Otherwise each disk would add its own timeout to a start.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

thread_local! {
    /// When each program last exceeded this limit.
    static TIMEOUTS: RefCell<BTreeMap<(PathBuf, Duration), Instant>> = RefCell::default();
}

/// The link of the kernel's first PID namespace, whose inode is fixed (`PROC_PID_INIT_INO`).
const FIRST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// These directories are in a service's PATH, but not always in a user's.
const SYSTEM_PROGRAMS: [&str; 2] = ["/usr/sbin", "/sbin"];

/// What gVisor's /proc/version contains: in older releases, only a fixed build date tells it apart.
const GVISOR_VERSIONS: [&str; 2] = ["gvisor", "#1 SMP Sun Jan 10 15:06:54 PST 2016"];

/// The host's root directory: `/`, except in tests.
#[derive(Clone, Debug)]
pub struct Root(PathBuf);

impl Default for Root {
    fn default() -> Self {
        Self("/".into())
    }
}

impl Root {
    /// A directory that stands in for `/`.
    pub fn at(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    /// Resolves an absolute path under this root.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        match path.strip_prefix("/") {
            Ok(below) if !path.starts_with(&self.0) => self.0.join(below),
            _ => path.to_owned(),
        }
    }

    pub fn has(&self, path: impl AsRef<Path>) -> bool {
        inspect::exists(&self.path(path))
    }

    /// A file's contents without trailing whitespace. Empty if it is unreadable.
    pub fn text(&self, file: impl AsRef<Path>) -> String {
        let bytes = inspect::read(self.path(file)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).trim_end().to_owned()
    }

    /// The name of this container's runtime, if its /proc has a new boot ID at each start.
    pub fn boot_id_faker(&self) -> Option<&'static str> {
        let version = self.text("/proc/version");
        // An OpenVZ host has both directories, and its containers only the first.
        if self.has("/proc/vz") && !self.has("/proc/bc") {
            Some("OpenVZ")
        } else if GVISOR_VERSIONS.iter().any(|sign| version.contains(sign)) {
            Some("gVisor")
        } else {
            None
        }
    }

    /// Whether this process is in a PID namespace of its own, as under every container runtime.
    pub fn is_container(&self) -> bool {
        inspect::read_link(self.path("/proc/self/ns/pid"))
            .is_ok_and(|link| link != Path::new(FIRST_PID_NAMESPACE))
    }

    /// The paths in a directory, sorted.
    pub fn entries(&self, directory: impl AsRef<Path>) -> Vec<PathBuf> {
        let mut all: Vec<_> = inspect::entries(&self.path(directory)).collect();
        all.sort();
        all
    }

    /// The block device with this node. It has no attributes if sysfs is hidden.
    pub fn disk(&self, node: impl AsRef<Path>) -> Option<BlockDevice> {
        let node = inspect::canonicalize(self.path(node)).ok()?;
        if let Some(number) = devices::block_device(&node) {
            return Some(Sysfs::at(self.path("/sys")).device(number));
        }

        // Only root can create device nodes, so tests use a regular file with the kernel's device name.
        match node.file_name() {
            // Only a test's root has a parent directory.
            Some(name) if self.0.parent().is_some() => self.disk_named(name),
            _ => None,
        }
    }

    /// The block device with this kernel name, such as `sda`.
    pub fn disk_named(&self, name: impl AsRef<Path>) -> Option<BlockDevice> {
        inspect::canonicalize(self.path("/sys/class/block").join(name))
            .ok()
            .map(BlockDevice::at)
    }

    pub fn mounts(&self) -> MountTable {
        MountTable::of(&self.path("/proc/self")).unwrap_or_default()
    }

    pub fn program(&self, name: &str) -> Option<PathBuf> {
        let searched = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&searched).chain(SYSTEM_PROGRAMS.map(PathBuf::from));
        let mut paths = directories.map(|directory| self.path(directory).join(name));
        paths.find(|path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok())
    }

    /// Runs a read-only command, and returns its stdout.
    ///
    /// # Errors
    /// A message, if the command is missing, fails or times out.
    pub fn query(&self, name: &str, arguments: &[&str]) -> Result<CommandOutput, String> {
        self.query_within(COMMAND_TIMEOUT, name, arguments)
    }

    /// Like [`query`](Self::query), for a program that may hang with its storage, and must not hold up a start.
    pub fn query_briefly(&self, name: &str, arguments: &[&str]) -> Result<CommandOutput, String> {
        self.query_within(OPTIONAL_TIMEOUT, name, arguments)
    }

    fn query_within(&self, limit: Duration, name: &str, arguments: &[&str]) -> Result<CommandOutput, String> {
        let program = self.program(name).ok_or(format!("{name} is not installed"))?;
        let timeout = format!("{name} did not finish within {limit:?}");
        let question = (program.clone(), limit);
        if TIMEOUTS.with_borrow(|timeouts| {
            timeouts
                .get(&question)
                .is_some_and(|at| at.elapsed() < RETRY_PAUSE)
        }) {
            return Err(timeout);
        }

        let mut command = Command::new(program);
        command.args(arguments).env("LC_ALL", "C");
        let output =
            child::run(command, "", limit).map_err(|error| format!("{name} cannot be run: {error}"))?;

        match output.status {
            Some(status) if status.success() => Ok(CommandOutput(
                String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            )),
            Some(_) => Err(format!("{name} failed: {}", output.message())),
            None => {
                TIMEOUTS.with_borrow_mut(|timeouts| timeouts.insert(question, Instant::now()));
                Err(timeout)
            }
        }
    }
}

/// A command's stdout, or other text with `key=value` lines.
#[derive(Default)]
pub struct CommandOutput(pub String);

impl CommandOutput {
    /// The value of each line `key=value`.
    pub fn values(&self, key: &'static str) -> impl Iterator<Item = &str> {
        let pairs = self.0.lines().filter_map(|line| line.split_once('='));
        pairs
            .filter(move |pair| pair.0.trim() == key)
            .map(|pair| pair.1.trim())
    }

    /// The first value for `key`. Empty if there is none.
    pub fn value(&self, key: &'static str) -> &str {
        self.values(key).next().unwrap_or_default()
    }
}
