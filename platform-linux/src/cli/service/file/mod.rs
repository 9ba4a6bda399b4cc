//! Configuration files: `NAME.toml`, which all hosts share, overlaid by this host's `NAME.host.toml`.
//!
//! Each key is translated into a command-line option of `run`, `mount` or `etcd`, so clap validates both
//! forms. Settings remember their file and line for error messages.

mod parser;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::cli::daemon::Daemon;
use crate::cli::etcd;
use crate::runtime::RuntimeDir;
use crate::stderr_log::log_error;
use crate::sys::device_tag;
use parser::parse;

/// The directory in which a configuration NAME is looked up.
pub(in crate::cli) const CONFIG_DIR: &str = "/etc/ostrakon";

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The keys that become positional arguments instead of options.
const DEVICE: &str = "device";
pub(in crate::cli) const PROGRAM: &str = "exec";

/// One value of an option, and where it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Setting {
    option: String,
    /// `None` for a switch.
    value: Option<String>,
    /// File and line.
    origin: String,
    /// `false` or `[]`, which only removes earlier settings of this option.
    is_off: bool,
}

/// A configuration's merged settings. Despite the name, it may also be for `mount` or `etcd`.
#[derive(Debug, Default)]
pub(in crate::cli) struct ServiceFile {
    path: PathBuf,
    settings: Vec<Setting>,
    /// A hash of the shared file's settings, which `status` compares between hosts.
    pub(super) hash: Option<u64>,
}

impl ServiceFile {
    /// Loads the configuration that a NAME or a `*.toml` path names. `None` for a device.
    pub(in crate::cli) fn find(argument: &OsStr) -> Result<Option<Self>, String> {
        path_of(argument).map(|path| Self::load(path, parse)).transpose()
    }

    /// The error message for an argument that can only be a configuration name, but has no file.
    pub(in crate::cli) fn missing(argument: &OsStr) -> Option<String> {
        let name = argument
            .to_str()
            .filter(|name| !name.contains('/') && !name.starts_with('-'))?;
        // The tie-breaker disk of a replicated volume is a valid device even while it is missing.
        let is_lost_witness = || RuntimeDir::default_dir().mirror_of(name.as_ref()).is_some();
        // NAME.conf is a systemd environment file, which a daemon does not read itself.
        let rest: String = match entry_exists(&Path::new(CONFIG_DIR).join(format!("{name}.conf"))) {
            true => format!(
                "{name}.conf is used only by a systemd unit, through a line OSTRAKON_ARGS=... without \
                 `export`"
            ),
            false => format!("There is no {name}.conf either, and {name} is not a device"),
        };
        (path_of(argument).is_none() && !is_lost_witness() && !entry_exists(name.as_ref()))
            .then(|| format!("{CONFIG_DIR}/{name}.toml: no such configuration file. {rest}"))
    }

    fn load(
        path: PathBuf,
        parse: impl Fn(&Path, &[u8]) -> Result<Vec<Setting>, String>,
    ) -> Result<Self, String> {
        let read = |path: &Path| parse(path, &read(path)?);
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
        let pairs = file.settings.iter().map(|each| (&each.option, &each.value));
        file.hash = Some(crate::machine::fnv1a(
            json!(Vec::from_iter(pairs)).to_string().as_bytes(),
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
        log_error(format_args!(
            "{error}. Fix this before ostrakon starts again on this host"
        ));
        Ok(Self { hash: None, ..file })
    }

    /// Like [`find`](Self::find), plus the device. An error in another setting is only a warning.
    pub(in crate::cli) fn with_device(argument: &Path) -> Result<(Option<Self>, PathBuf), String> {
        let name = argument.as_os_str();
        Self::missing(name).into_iter().for_each(log_error);
        let file = Self::find(name).or_else(|error| Self::load_despite_error(error, name).map(Some))?;
        let device = file.as_ref().map(Self::device).transpose()?;
        let device = device.map_or(argument, Path::new).to_owned();
        Ok((file, device))
    }

    /// Adds settings, which replace earlier ones of the same option.
    fn overlay(&mut self, settings: Vec<Setting>) {
        self.settings
            .retain(|old| settings.iter().all(|new| new.option != old.option));
        self.settings
            .extend(settings.into_iter().filter(|setting| !setting.is_off));
    }

    /// The configuration's NAME. `None` without a file.
    pub(in crate::cli) fn name(&self) -> Option<String> {
        Some(self.path.file_stem()?.to_string_lossy().into_owned())
    }

    /// The shared file, and this host's if it exists.
    pub(in crate::cli) fn paths(&self) -> impl Iterator<Item = PathBuf> + use<> {
        [self.path.clone(), self.path.with_extension("host.toml")]
            .into_iter()
            .filter(|path| entry_exists(path))
    }

    /// The explicit settings, without the built-in default.
    fn written(&self) -> impl Iterator<Item = &Setting> + Clone {
        self.settings
            .iter()
            .filter(|setting| setting.origin != self.path.to_string_lossy())
    }

    /// The daemon that the keys are meant for. `None` if they suit all three.
    pub(in crate::cli) fn daemon(&self) -> Option<Daemon> {
        Daemon::implied_by(self.written().map(|setting| &*setting.option))
    }

    /// Whether this configures a service for `run`. `None` if the command line may still add one.
    /// A seat (a leader slot of a `--no-fence` volume) rules that out, because services need fencing.
    pub(in crate::cli) fn has_service(&self) -> Option<bool> {
        let by_daemon: Option<bool> = self.daemon().map(|daemon| daemon == Daemon::Run);
        by_daemon.or(self.has("seat").then_some(false))
    }

    /// Whether a setting may restrict etcd clients, as `trusted-ca-file` does.
    pub(in crate::cli) fn restricts_access(&self) -> bool {
        self.written()
            .any(|setting| etcd::mentions_restriction(&format!("--{}", setting.option)))
    }

    /// Refuses the keys of another daemon, and drops its defaults.
    pub(in crate::cli) fn restrict_to(&mut self, daemon: Daemon) -> Result<(), String> {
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
    pub(in crate::cli) fn has(&self, option: &str) -> bool {
        self.settings.iter().any(|setting| setting.option == option)
    }

    pub(in crate::cli) fn values(&self, option: &'static str) -> impl Iterator<Item = &str> {
        let settings = self
            .settings
            .iter()
            .filter(move |setting| setting.option == option);
        settings.filter_map(|setting| setting.value.as_deref())
    }

    pub(in crate::cli) fn device(&self) -> Result<&str, String> {
        let missing = || {
            format!(
                "{}: no device is configured; expected a line device = \"/dev/disk/by-id/...\"",
                self.path.display()
            )
        };
        self.values(DEVICE).next().ok_or_else(missing)
    }

    /// The arguments of the daemon. Those in `given` replace the same options of the file.
    pub(in crate::cli) fn arguments(&mut self, given: &[OsString]) -> Result<Vec<OsString>, String> {
        let (options, program) =
            given.split_at(given.iter().position(|word| word == "--").unwrap_or(given.len()));
        let names = options.iter().filter_map(|word| etcd::option_name(word));
        let replaced = Vec::from_iter(names.chain((!program.is_empty()).then_some(PROGRAM)));
        self.settings
            .retain(|setting| !replaced.contains(&&*setting.option));
        let (mut arguments, mut words) = (vec![self.device()?.into()], Vec::new());
        for Setting { option, value, .. } in self.settings.iter().filter(|setting| setting.option != DEVICE) {
            match value {
                Some(word) if option == PROGRAM => words.push(word.into()),
                Some(value) => arguments.push(format!("--{option}={value}").into()),
                None => arguments.push(format!("--{option}").into()),
            }
        }
        let dashes = Vec::from_iter((!words.is_empty()).then(|| "--".into()));
        Ok([&arguments, options, program, &dashes, &words].concat())
    }

    /// Replaces `NAME.host.toml` in a message by its path, and points there for a missing host key.
    fn name_host_file(&self, message: &str) -> String {
        if self.settings.is_empty() {
            return message.to_owned();
        }
        let hint: &str = match message.contains("not provided: --server-addr")
            || message.contains("not provided: --seat")
        {
            true => ". Set this host's keys in NAME.host.toml",
            false => "",
        };
        let message: String = [message, hint].concat();
        let host_file = self.path.with_extension("host.toml");
        let state = if entry_exists(&host_file) {
            ""
        } else {
            ", which does not exist"
        };
        message.replace("NAME.host.toml", &format!("{}{state}", host_file.display()))
    }

    /// Prefixes a message with the file and line of the option or value that it mentions.
    pub(in crate::cli) fn locate(&self, message: &str) -> String {
        let message = &self.name_host_file(message);
        let words = message.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        let of_option = |word: &str| {
            let all = Vec::from_iter(
                self.settings
                    .iter()
                    .filter(|setting| word.strip_prefix("--") == Some(&setting.option)),
            );
            let is_quoted = |value: &String| message.contains(value.split(',').next().unwrap_or(value));
            all.iter()
                .find(|setting| setting.value.as_ref().is_some_and(is_quoted))
                .or(all.first())
                .copied()
        };
        let begins = |setting: &&Setting| {
            setting
                .value
                .as_ref()
                .is_some_and(|value| message.starts_with(&format!("{value}:")))
        };
        match self
            .settings
            .iter()
            .find(begins)
            .or_else(|| words.into_iter().find_map(of_option))
        {
            Some(setting) => format!("{}: {message}", setting.origin),
            None if self.settings.is_empty() => message.to_owned(),
            None => format!("{}: {message}", self.path.display()),
        }
    }
}

/// The configuration file that an argument names. `None` for a device.
pub(in crate::cli) fn path_of(argument: &OsStr) -> Option<PathBuf> {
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

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let named = |error| format!("{}: {error}", path.display());
    let found = fs::metadata(path).map_err(named)?;
    if found.mode() & 0o022 != 0 || ![0, rustix::process::geteuid().as_raw()].contains(&found.uid()) {
        return Err(format!(
            "{0}: another user can change this file, and could use it to run any command. Run \
             `chown root {0}; chmod go-w {0}`",
            path.display()
        ));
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
mod tests {
    use super::*;

    fn file(text: &str) -> Result<ServiceFile, String> {
        let path = PathBuf::from("pg.toml");
        Ok(ServiceFile {
            hash: None,
            settings: parse(&path, text.as_bytes())?,
            path,
        })
    }

    const PG: &str = r#"device = "/dev/v"
fence = ["agent:a", "lease"]
io-timeout = "2s"
json = true
[[filesystem]]
device = "/dev/d"
directory = "/srv"
options = "noatime"
[[address]]
ip = "10.0.0.9/24"
nic = "eth0"
[program]
exec = ["pg", "-D", "/srv/a b"]
[check]
exec = ["ready", "a b"]
fall = 2
"#;

    #[test]
    fn command_line_overrides_config_keys() {
        let arguments = |given: &[&str]| {
            let given = Vec::from_iter(given.iter().map(OsString::from));
            file(PG).unwrap().arguments(&given).unwrap().join(OsStr::new("|"))
        };
        let parts =
            "--filesystem=/dev/d=/srv,noatime|--address=10.0.0.9/24@eth0|--check=ready 'a b'|--check-fall=2";
        let all = format!(
            "/dev/v|--fence=agent:a|--fence=lease|--io-timeout-ms=2000|--json|{parts}|--|pg|-D|/srv/a b"
        );
        assert_eq!(arguments(&[]), *all);
        let replaced = format!("/dev/v|--io-timeout-ms=2000|--json|{parts}|--fence|scsi|--|other|--json");
        assert_eq!(
            arguments(&["--fence", "scsi", "--", "other", "--json"]),
            *replaced
        );
    }

    #[test]
    fn host_file_overrides_and_clears_keys() {
        let mut file = file("device = \"/dev/v\"\njson = true\ndisk = [\"/dev/a\"]\nnode = \"a\"").unwrap();
        file.overlay(parse(&file.path, b"json = false\ndisk = []\nnode = \"b\"").unwrap());
        assert_eq!(file.arguments(&[]).unwrap(), ["/dev/v", "--node=b"]);
    }

    #[test]
    fn error_names_file_line_and_remedy() {
        for (text, error) in [
            (
                "\nfense = 1",
                "pg.toml:2: unknown key \"fense\" here (top-level keys must come before all tables); expected one of: device, server-addr, fence,",
            ),
            (
                "[check]\n\nintervall = 1",
                "pg.toml:3: unknown key \"intervall\" here (top-level keys must come before all tables); expected one of: exec, interval",
            ),
            ("[check]\ninterval = 5", "pg.toml:2: expected a time, such as"),
            ("[program]\nexec = \"a b\"", "pg.toml:2: expected a list"),
            (
                "\n[[address]]\nip = \"a\"",
                "pg.toml:2: [[address]] needs the key nic",
            ),
            (
                "failure-timeout = \"10M\"",
                "pg.toml:1: in \"10M\", M means months; expected m for minutes",
            ),
            (
                "failure-timeout = \"infinity\"",
                "pg.toml:1: found \"infinity\", expected a time of at most",
            ),
            (
                "failure-timeout = \"2d\"",
                "pg.toml:1: found \"2d\", expected a time of at most",
            ),
            (
                "\nnode\u{a0}= \"a\"",
                "pg.toml:2: found a no-break or invisible space",
            ),
            ("node = “a”", "pg.toml:1: found a typographic quote"),
            ("```toml", "pg.toml:1: found a Markdown code fence"),
            ("[filesystem]", "pg.toml:1: expected [[filesystem]]"),
            ("\n\ndevice = /dev/a", "pg.toml:3: "),
        ] {
            let found = file(text).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
    }

    #[test]
    fn option_error_points_to_config_line() {
        for (message, origin) in [
            ("--filesystem /dev/d=/srv: no such block device", "pg.toml:5: "),
            ("invalid value '0' for '--check-fall <N>'", "pg.toml:16: "),
            ("pg: no such program", "pg.toml:13: "),
            ("run needs --server-addr", "pg.toml: "),
        ] {
            assert_eq!(file(PG).unwrap().locate(message), format!("{origin}{message}"));
        }
    }

    fn written(common: &[u8], own: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [("pg.toml", common), ("pg.host.toml", own.as_bytes())] {
            // Only its owner may write to such a file, whatever the umask.
            let file = tempfile::NamedTempFile::new_in(&folder).unwrap();
            fs::write(&file, text).unwrap();
            file.persist(folder.path().join(name)).unwrap();
        }
        let path = folder.path().join("pg.toml");
        (folder, path)
    }

    /// Hosts of different versions compare this hash.
    #[test]
    fn config_hash_is_stable_across_releases_and_encodings() {
        let windows = format!("\u{feff}{}", PG.replace('\n', "\r\n"));
        let wide = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for text in [PG.as_bytes(), windows.as_bytes(), &wide] {
            let (_folder, path) = written(text, "node = \"a\"");
            assert_eq!(
                ServiceFile::find(path.as_os_str()).unwrap().unwrap().hash,
                Some(0x1c64_e3c1_0dc0_748c)
            );
        }
    }

    #[test]
    fn accepts_systemd_and_fstab_syntax() {
        for (text, options) in [
            ("io-timeout = \"1min 30s\"", &["--io-timeout-ms=90000"][..]),
            ("io-timeout = \" 1.5 sec\"", &["--io-timeout-ms=1500"]),
            ("io-timeout-ms = 2_000", &["--io-timeout-ms=2000"]),
            ("json = \"yes\"", &["--json"]),
            ("json = \"off\"", &[]),
            ("node = \"no\"", &["--node=no"]),
            (
                "disk = \"PARTLABEL=no such\"",
                &[r"--disk=/dev/disk/by-partlabel/no\x20such"],
            ),
            (
                "program.environment = { A = 1, B = \"x y\" }",
                &["--environment=A=1", "--environment=B=x y"],
            ),
            (
                "program.environment = \"A=1 'B=x y'\"",
                &["--environment=A=1", "--environment=B=x y"],
            ),
            (
                "[[filesystem]]\ndevice = \"/a\"\ndirectory = \"/b\"\noptions = [\"ro\", \"sync\"]",
                &["--filesystem=/a=/b,ro,sync"],
            ),
        ] {
            let (_folder, path) = written(b"device = \"/dev/v\"", text);
            let mut file = ServiceFile::find(path.as_os_str()).unwrap().unwrap();
            assert_eq!(file.arguments(&[]).unwrap()[2..], *options, "{text}");
        }
    }

    #[test]
    fn command_finds_device_despite_mistake_in_another_line() {
        for mistake in [
            &b"fense = 1"[..],
            b"node \"a",
            b"io-timeout = 5",
            b"on-elected = \"\xfc\"",
        ] {
            let (_folder, path) = written(&[mistake, b"\n", PG.as_bytes()].concat(), "node = \"b\"\n[oops");
            assert!(ServiceFile::find(path.as_os_str()).is_err());
            let (file, device) = ServiceFile::with_device(&path).unwrap();
            assert_eq!(device, Path::new("/dev/v"));
            assert_eq!(file.unwrap().values("node").next(), Some("b"));
        }
        // The command would reach another cluster.
        for own in ["device = /dev/w", "device = \"/dev/w\"\ndevice = \"/dev/x\""] {
            let (_folder, path) = written(PG.as_bytes(), own);
            assert!(
                ServiceFile::with_device(&path)
                    .unwrap_err()
                    .contains("pg.host.toml:")
            );
        }
    }

    #[test]
    fn missing_file_error_names_the_path() {
        assert!(
            ServiceFile::find("NO.TOML".as_ref())
                .unwrap_err()
                .starts_with("NO.TOML: No such file")
        );
        assert!(
            ServiceFile::missing("no-such".as_ref())
                .unwrap()
                .starts_with("/etc/ostrakon/no-such.toml: ")
        );
        assert_eq!(ServiceFile::missing("/dev/no-such".as_ref()), None);
        assert!(
            file(PG)
                .unwrap()
                .locate("see NAME.host.toml")
                .ends_with("pg.host.toml, which does not exist")
        );
        let (_folder, path) = written(PG.as_bytes(), "");
        let own = path.with_extension("host.toml");
        fs::remove_file(&own).unwrap();
        std::os::unix::fs::symlink("gone", own).unwrap();
        assert!(
            ServiceFile::find(path.as_os_str())
                .unwrap_err()
                .contains("pg.host.toml: No such file")
        );
    }

    #[test]
    fn config_keys_select_run_mount_or_etcd_daemon() {
        let shared =
            b"device = '/dev/v'\ncors = ['a', 'b']\nenable-grpc-gateway = false\nsnapshot-count = 1_000";
        let (_folder, path) = written(shared, "seat = 2");
        let mut found: ServiceFile = ServiceFile::find(path.as_os_str()).unwrap().unwrap();
        assert_eq!(
            (found.daemon(), found.has_service()),
            (Some(Daemon::Etcd), Some(false))
        );
        for other in [Daemon::Mount, Daemon::Run] {
            let why: String = found.restrict_to(other).unwrap_err();
            assert!(
                why.contains("pg.toml:2: cors is a setting of `ostrakon etcd`"),
                "{why}"
            );
        }
        found.restrict_to(Daemon::Etcd).unwrap();
        assert_eq!(
            found.arguments(&[]).unwrap().join(OsStr::new(" ")),
            "/dev/v --cors=a,b --enable-grpc-gateway=false --snapshot-count=1000 --seat=2"
        );
        assert_eq!(file(PG).unwrap().has_service(), Some(true));
        assert_eq!(file("fence = 'lease'").unwrap().has_service(), None);
        assert!(
            file("ETCD_CERT_FILE = 'a'")
                .unwrap_err()
                .ends_with("Write it as cert-file")
        );
    }
}
