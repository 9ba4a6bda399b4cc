//! Configuration files: `NAME.toml`, which all hosts share, overlaid by this host's `NAME.host.toml`.
//!
//! Each key is translated into a command-line option of `run`, `mount` or `etcd`, so clap validates both
//! forms. Settings remember their file and line for error messages.

mod overlay;
mod parser;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_sys::device_tag;
use ostrakon_sys::problem::{Culprit, Problem};
use ostrakon_sys::runtime::RuntimeDir;
use rustix::fs::{StatVfsMountFlags, statvfs};
use serde_json::json;

use crate::daemon::Daemon;
use crate::etcd;
use parser::parse;
pub use parser::{ConfigKey, config_keys};

/// The directory in which a configuration NAME is looked up.
pub(crate) const CONFIG_DIR: &str = "/etc/ostrakon";

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The write permissions of the group and of all other users.
const OTHERS_WRITE: u32 = 0o022;

/// In a directory with this bit, such as `/tmp`, a user can remove only their own files.
const STICKY: u32 = 0o1000;

/// The keys that become positional arguments instead of options.
const DEVICE: &str = "device";
pub(crate) const PROGRAM: &str = "exec";

/// One value of an option, and where it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Setting {
    option: String,
    /// `None` for a switch.
    value: Option<String>,
    /// `FILE:LINE`. The built-in default has only the file's path, by which `written` recognizes it.
    origin: String,
    /// `false` or `[]`, which only removes earlier settings of this option.
    is_off: bool,
}

/// A configuration's merged settings. Despite the name, it may also be for `mount` or `etcd`.
#[derive(Debug, Default)]
pub(crate) struct ServiceFile {
    path: PathBuf,
    settings: Vec<Setting>,
    /// A hash of the shared file's settings, which `status` compares between hosts.
    pub(super) hash: Option<u64>,
}

impl ServiceFile {
    /// Loads the configuration that a NAME or a `*.toml` path names. `None` for a device.
    pub(crate) fn find(argument: &OsStr) -> Result<Option<Self>, String> {
        path_of(argument).map(|path| Self::load(path, parse)).transpose()
    }

    /// Loads a configuration for `daemon`, or for any daemon.
    pub(crate) fn load_for(daemon: Option<Daemon>, path: PathBuf) -> Result<Self, String> {
        Self::load(path, |path, bytes| parser::parse_for(daemon, path, bytes))
    }

    /// The error message for an argument that can only be a configuration name, but has no file.
    pub(crate) fn missing(argument: &OsStr) -> Option<String> {
        let name = argument
            .to_str()
            .filter(|name| !name.contains('/') && !name.starts_with('-'))?;
        // The tie-breaker disk of a replicated volume is a valid device even while it is missing.
        let is_lost_witness = || RuntimeDir::default_dir().mirror_of(name.as_ref()).is_some();
        // NAME.conf is a systemd environment file, which a daemon does not read itself.
        let message = if entry_exists(&Path::new(CONFIG_DIR).join(format!("{name}.conf"))) {
            format!(
                "{CONFIG_DIR}/{name}.toml: no such configuration file. {name}.conf is used only by a systemd unit, \
                 through a line OSTRAKON_ARGS=... without `export`"
            )
        } else {
            format!(
                "{name}: no such device, image file or configuration ({CONFIG_DIR}/{name}.toml or {name}.conf)"
            )
        };
        (path_of(argument).is_none() && !is_lost_witness() && !entry_exists(name.as_ref())).then_some(message)
    }

    fn load(
        path: PathBuf,
        parse: impl Fn(&Path, &[u8]) -> Result<Vec<Setting>, String>,
    ) -> Result<Self, String> {
        let read = |path: &Path| parse(path, &read(path)?);
        // With a file the limit defaults to 3. The option's own default is 0, for no limit.
        let default = Setting {
            option: "failure-limit".to_owned(),
            value: Some("3".to_owned()),
            origin: path.display().to_string(),
            is_off: false,
        };
        let host_file = path.with_extension("host.toml");
        let mut file = Self {
            settings: vec![default],
            hash: None,
            path,
        };

        file.overlay(read(&file.path)?);
        // Hash before the host's file is applied, so that all hosts with the same shared file agree.
        let pairs = file.settings.iter().map(|each| (&each.option, &each.value));
        file.hash = Some(ostrakon_linux_shim::machine::fnv1a(
            json!(pairs.into_iter().collect::<Vec<_>>())
                .to_string()
                .as_bytes(),
        ));

        if entry_exists(&host_file) {
            file.overlay(read(&host_file)?);
        }

        // Resolve device tags only after hashing, because the paths may differ between hosts.
        for Setting {
            option,
            value,
            origin,
            ..
        } in &mut file.settings
        {
            if let (DEVICE | "disk" | "copy", Some(name)) = (option.as_str(), value) {
                *name = device_tag::resolve(name).map_err(|why| format!("{origin}: {why}"))?;
            }
        }
        Ok(file)
    }

    /// Recovers `device` and `node` from an invalid file, so that a running service stays manageable.
    fn load_despite_error(error: String, argument: &OsStr) -> Result<Self, String> {
        let file = path_of(argument).and_then(|path| Self::load(path, parser::salvage).ok());
        let Some(file) = file.filter(|file| file.device().is_ok()) else {
            return Err(error);
        };
        log_error(error);
        log_error("fix this error before ostrakon starts again on this host");
        Ok(Self { hash: None, ..file })
    }

    /// Like [`find`](Self::find), plus the device. An error in another setting is only a warning.
    pub(crate) fn with_device(argument: &Path) -> Result<(Option<Self>, PathBuf), String> {
        let name = argument.as_os_str();
        let file = Self::find(name).or_else(|error| Self::load_despite_error(error, name).map(Some))?;
        let device = file.as_ref().map(Self::device).transpose()?;
        let device = device.map_or(argument, Path::new).to_owned();
        Ok((file, device))
    }

    /// The configuration's NAME. `None` without a file.
    pub(crate) fn name(&self) -> Option<String> {
        Some(self.path.file_stem()?.to_string_lossy().into_owned())
    }

    /// The shared file, and this host's if it exists.
    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> + use<> {
        [self.path.clone(), self.path.with_extension("host.toml")]
            .into_iter()
            .filter(|path| entry_exists(path))
    }

    /// The explicit settings, without the built-in default.
    fn written(&self) -> impl Iterator<Item = &Setting> + Clone {
        // A written setting has a line number in its origin, so only the default's origin equals the path.
        self.settings
            .iter()
            .filter(|setting| setting.origin != self.path.to_string_lossy())
    }

    /// The daemon that the keys are meant for. `None` if they suit all three.
    pub(crate) fn daemon(&self) -> Option<Daemon> {
        Daemon::implied_by(self.written().map(|setting| &*setting.option))
    }

    /// Whether this configures a service for `run`. `None` if the command line may still add one.
    /// A seat (a leader slot of a `--no-fence` volume) rules that out, because services need fencing.
    pub(crate) fn has_service(&self) -> Option<bool> {
        let by_daemon = self.daemon().map(|daemon| daemon == Daemon::Run);
        by_daemon.or(self.has("seat").then_some(false))
    }

    /// Whether a setting may restrict etcd clients, as `trusted-ca-file` does.
    pub(crate) fn restricts_access(&self) -> bool {
        self.written()
            .any(|setting| etcd::mentions_restriction(&format!("--{}", setting.option)))
    }

    /// Refuses the keys of another daemon, and drops its defaults.
    pub(crate) fn restrict_to(&mut self, daemon: Daemon) -> Result<(), String> {
        let other_owner =
            |setting: &Setting| Daemon::owning(&setting.option).filter(|&owner| owner != daemon);
        if let Some((setting, owner)) = self
            .written()
            .find_map(|setting| Some((setting, other_owner(setting)?)))
        {
            return Err(format!(
                "{}: {} is a setting of `ostrakon {owner}`, not of `ostrakon {daemon}`. Remove it, or use that command and \
                 its unit {}",
                setting.origin,
                setting.option.trim_end_matches("-ms"),
                owner.unit(&self.name().unwrap_or_default())
            ));
        }

        self.settings.retain(|setting| other_owner(setting).is_none());
        Ok(())
    }

    /// Whether a file or the built-in default sets this option. `arguments` drops overridden ones.
    pub(crate) fn has(&self, option: &str) -> bool {
        self.settings.iter().any(|setting| setting.option == option)
    }

    pub(crate) fn values(&self, option: &'static str) -> impl Iterator<Item = &str> {
        let settings = self
            .settings
            .iter()
            .filter(move |setting| setting.option == option);
        settings.filter_map(|setting| setting.value.as_deref())
    }

    pub(crate) fn device(&self) -> Result<&str, String> {
        let Some(device) = self.values(DEVICE).next() else {
            return Err(format!(
                "{}: no device is configured; expected a line device = \"/dev/disk/by-id/...\"",
                self.path.display()
            ));
        };
        Ok(device)
    }

    /// The arguments of the daemon. Those in `given` override the file, as a host file does.
    ///
    /// The overridden settings are removed from `self`, so that no error is attributed to their lines.
    pub(crate) fn arguments(&mut self, given: &[OsString]) -> Result<Vec<OsString>, String> {
        // `program` includes its `--`. An option in `given` replaces all of the file's values for it.
        let (options, program) =
            given.split_at(given.iter().position(|word| word == "--").unwrap_or(given.len()));
        // Options that set one entry of a table are the exception: they are merged into the settings.
        let options = self.take_table_entries(options);
        let names = options.iter().filter_map(|word| etcd::option_name(word));
        let replaced: Vec<_> = names.chain((!program.is_empty()).then_some(PROGRAM)).collect();
        self.settings
            .retain(|setting| !replaced.contains(&&*setting.option));

        let mut arguments = vec![self.device()?.into()];
        let mut words = Vec::new();
        for Setting { option, value, .. } in self.settings.iter().filter(|setting| setting.option != DEVICE) {
            match value {
                Some(word) if option == PROGRAM => words.push(word.into()),
                Some(value) => arguments.push(format!("--{option}={value}").into()),
                None => arguments.push(format!("--{option}").into()),
            }
        }

        // `words` is the file's program. It is empty if `given` has one, so there is at most one `--`.
        let dashes: Vec<OsString> = if words.is_empty() {
            Vec::new()
        } else {
            vec!["--".into()]
        };
        Ok([&arguments, &options, program, &dashes, &words].concat())
    }

    /// This host's own file, for a message that advises a key in it.
    pub(crate) fn describe_host_file(&self) -> String {
        let host_file = self.path.with_extension("host.toml");
        let state = if entry_exists(&host_file) {
            ""
        } else {
            ", which does not exist"
        };
        format!("{}{state}", host_file.display())
    }

    /// Prefixes a problem with the file, and with the line of the option that causes it.
    pub(crate) fn locate(&self, mut problem: Problem) -> Problem {
        if self.settings.is_empty() {
            return problem;
        }

        let setting = match &problem.culprit {
            Some(Culprit::Option(option)) => self.first(option),
            Some(Culprit::Value(option, value)) => {
                self.with_value(option, value).or_else(|| self.first(option))
            }
            Some(Culprit::MissingHostKey) => {
                problem.remedy = Some(format!("Set this host's keys in {}", self.describe_host_file()));
                None
            }
            None => None,
        };
        match setting {
            Some(setting) => problem.after(format_args!("{}: ", setting.origin)),
            None => problem.after(format_args!("{}: ", self.path.display())),
        }
    }

    fn first(&self, option: &str) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.option == option)
    }

    /// Ignores the parameters after a comma, which `value` may spell differently or omit.
    fn with_value(&self, option: &str, value: &str) -> Option<&Setting> {
        let is_same = |written: &str| written.split(',').next() == value.split(',').next();
        self.settings
            .iter()
            .find(|setting| setting.option == option && setting.value.as_deref().is_some_and(is_same))
    }
}

/// The configuration file that an argument names. `None` for a device.
pub(crate) fn path_of(argument: &OsStr) -> Option<PathBuf> {
    if argument
        .as_encoded_bytes()
        .to_ascii_lowercase()
        .ends_with(b".toml")
    {
        return Some(argument.into());
    }
    let name = argument.to_str().filter(|name| !name.contains('/'))?;
    Some(Path::new(CONFIG_DIR).join(format!("{name}.toml"))).filter(|path| entry_exists(path))
}

/// Whether the path exists. A dangling symlink counts, so that it is reported and not ignored.
pub(super) fn entry_exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Whether anybody but root and this user may write to a file or a directory.
fn is_open_to_others(found: &fs::Metadata) -> bool {
    found.mode() & OTHERS_WRITE != 0 || ![0, rustix::process::geteuid().as_raw()].contains(&found.uid())
}

/// Whether another user could remove or replace the files of this directory.
fn is_open_directory(directory: &Path) -> std::io::Result<bool> {
    let found = fs::metadata(directory)?;
    let is_read_only = statvfs(directory)?.f_flag.contains(StatVfsMountFlags::RDONLY);
    Ok(is_open_to_others(&found) && found.mode() & STICKY == 0 && !is_read_only)
}

/// The error for a configuration at `path`, if others can write to `open`.
fn refusal(path: &Path, what: &str, open: &Path) -> String {
    let open = shell_word(open);
    format!(
        "{}: another user can change {what}, and could use it to run any command. Run \
         `chown root {open}; chmod go-w {open}`",
        path.display()
    )
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let named = |error| format!("{}: {error}", path.display());

    let found = fs::metadata(path).map_err(named)?;
    let directory = std::path::absolute(path).map_err(named)?.with_file_name("");
    if is_open_to_others(&found) {
        return Err(refusal(path, "this file", path));
    }
    if is_open_directory(&directory).map_err(named)? {
        return Err(refusal(path, "its directory", &directory));
    }
    if found.len() > FILE_BYTES_MAX {
        return Err(format!(
            "{}: found {} bytes, expected a configuration file of at most 1 MiB",
            path.display(),
            found.len()
        ));
    }
    fs::read(path).map_err(named)
}

#[cfg(test)]
mod tests;
