//! Service files. Each key becomes an option of `ostrakon run`, so both have one definition.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::untrusted::shell_line;

/// The folder of service files that are called by their name.
const FOLDER: &str = "/etc/ostrakon";

/// The keys that are not options, but the first and the last arguments.
const DEVICE: &str = "device";
const PROGRAM: &str = "exec";

/// The keys of the tables `[program]` and `[check]`, and their options.
const TABLES: [(&str, &str, &str); 17] = [
    ("program", "exec", PROGRAM),
    ("program", "ocf", "ocf"),
    ("program", "parameters", "ocf-parameter"),
    ("program", "contained", "ocf-contained"),
    ("program", "unit", "unit"),
    ("program", "user", "user"),
    ("program", "group", "group"),
    ("program", "environment", "environment"),
    ("program", "ready", "ready"),
    ("program", "ready-timeout", "ready-timeout-ms"),
    ("program", "stop-signal", "stop-signal"),
    ("program", "stop-timeout", "stop-timeout-ms"),
    ("program", "on-exit", "on-exit"),
    ("check", "exec", "check"),
    ("check", "interval", "check-interval-ms"),
    ("check", "timeout", "check-timeout-ms"),
    ("check", "fall", "check-fall"),
];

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

/// The settings of a service on this host.
#[derive(Debug, Default)]
pub(in crate::cli) struct ServiceFile {
    path: PathBuf,
    settings: Vec<Setting>,
    /// A hash of the settings that all hosts have in common.
    pub(super) hash: Option<u64>,
}

impl ServiceFile {
    /// Reads the service that this argument names: a file `*.toml`, or a name in `/etc/ostrakon`.
    /// Then reads `NAME.host.toml` beside it, if there is one. `None` if the argument is a device.
    pub(in crate::cli) fn find(argument: &OsStr) -> Result<Option<Self>, String> {
        let Some(name) = argument.to_str() else {
            return Ok(None);
        };
        let usual = Path::new(FOLDER).join(format!("{name}.toml"));
        let path = match () {
            () if name.ends_with(".toml") => PathBuf::from(name),
            () if !name.contains('/') && usual.exists() => usual,
            () => return Ok(None),
        };
        let default = Setting {
            option: "failure-limit".to_owned(),
            value: Some("3".to_owned()),
            origin: path.display().to_string(),
            is_off: false,
        };
        let own = path.with_extension("host.toml");
        let mut file = Self {
            settings: vec![default],
            hash: None,
            path,
        };
        file.overlay(read(&file.path)?);
        let meanings = file.settings.iter().map(|each| (&each.option, &each.value));
        file.hash = Some(crate::machine::fnv1a(
            json!(Vec::from_iter(meanings)).to_string().as_bytes(),
        ));
        if own.exists() {
            file.overlay(read(&own)?);
        }
        Ok(Some(file))
    }

    /// Like [`find`](Self::find), and also returns the device that the argument stands for.
    pub(in crate::cli) fn with_device(argument: &Path) -> Result<(Option<Self>, PathBuf), String> {
        let file = Self::find(argument.as_os_str())?;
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
                "{}: expected a line device = \"/dev/disk/by-id/...\"",
                self.path.display()
            )
        };
        self.values(DEVICE).next().ok_or_else(missing)
    }

    /// The arguments of `ostrakon run`. Those in `given` replace the same options of the file.
    pub(in crate::cli) fn arguments(&mut self, given: &[OsString]) -> Result<Vec<OsString>, String> {
        let (options, program) =
            given.split_at(given.iter().position(|word| word == "--").unwrap_or(given.len()));
        let names = options
            .iter()
            .filter_map(|word| word.to_str()?.strip_prefix("--")?.split('=').next());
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

    /// Puts file and line before a message about an option, or about a value.
    pub(in crate::cli) fn locate(&self, message: &str) -> String {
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

fn read(path: &Path) -> Result<Vec<Setting>, String> {
    let named = |error| format!("{}: {error}", path.display());
    let found = fs::metadata(path).map_err(named)?;
    if found.mode() & 0o022 != 0 || ![0, rustix::process::geteuid().as_raw()].contains(&found.uid()) {
        return Err(format!(
            "{0}: another user can change this file, and could so run any command. Run `chown root {0}; chmod go-w {0}`",
            path.display()
        ));
    }
    parse(path, &fs::read_to_string(path).map_err(named)?)
}

fn parse(path: &Path, text: &str) -> Result<Vec<Setting>, String> {
    let mut parser = Parser {
        path,
        text,
        settings: Vec::new(),
    };
    let table = DeTable::parse(text).map_err(|error| {
        format!(
            "{}: {}",
            parser.origin(error.span().map_or(0, |span| span.start)),
            error.message()
        )
    })?;
    table
        .get_ref()
        .iter()
        .try_for_each(|(key, value)| parser.entry(key.get_ref(), value))?;
    Ok(parser.settings)
}

type Value<'a> = Spanned<DeValue<'a>>;

struct Parser<'a> {
    path: &'a Path,
    text: &'a str,
    settings: Vec<Setting>,
}

impl Parser<'_> {
    fn origin(&self, offset: usize) -> String {
        let line = 1 + self
            .text
            .bytes()
            .take(offset)
            .filter(|&byte| byte == b'\n')
            .count();
        format!("{}:{line}", self.path.display())
    }

    fn error(&self, at: &Value<'_>, why: impl std::fmt::Display) -> String {
        format!("{}: {why}", self.origin(at.span().start))
    }

    fn push(&mut self, option: &str, value: Option<String>, at: &Value<'_>) {
        let (option, origin) = (option.to_owned(), self.origin(at.span().start));
        let is_off = value.is_none() && at.get_ref().as_bool() != Some(true);
        self.settings.push(Setting {
            option,
            value,
            origin,
            is_off,
        });
    }

    /// Takes a key that is in no table.
    fn entry(&mut self, key: &str, value: &Value<'_>) -> Result<(), String> {
        match (key, value.get_ref()) {
            ("program" | "check", DeValue::Table(table)) => table.iter().try_for_each(|(inner, value)| {
                let rows = TABLES.iter().filter(|row| row.0 == key);
                let row = rows.clone().find(|row| row.1 == inner.get_ref());
                let row = row.ok_or_else(|| self.unknown(inner.get_ref(), value, rows.map(|row| row.1)))?;
                self.option(row.2, value)
            }),
            ("program" | "check", _) => Err(self.error(value, format!("expected a table [{key}]"))),
            ("filesystem" | "address", DeValue::Array(tables)) => {
                tables.iter().try_for_each(|table| self.part(key, table))
            }
            ("filesystem" | "address", _) => {
                Err(self.error(value, format!("expected [[{key}]], with two brackets")))
            }
            _ => {
                let options = plain_options();
                let option = options
                    .iter()
                    .find(|option| key == *option || key == key_of(option));
                let tables = ["[[filesystem]]", "[[address]]", "[program]", "[check]"];
                let keys = options.iter().map(|option| key_of(option)).chain(tables);
                self.option(option.ok_or_else(|| self.unknown(key, value, keys))?, value)
            }
        }
    }

    fn unknown<'k>(&self, key: &str, at: &Value<'_>, keys: impl Iterator<Item = &'k str>) -> String {
        let keys = Vec::from_iter(keys).join(", ");
        self.error(
            at,
            format!("unknown key {key:?} at this place; expected one of: {keys}"),
        )
    }

    fn option(&mut self, option: &str, value: &Value<'_>) -> Result<(), String> {
        match value.get_ref() {
            DeValue::Array(items) if items.is_empty() => self.push(option, None, value),
            DeValue::Array(words) if option == "check" => {
                let words: Result<Vec<_>, _> = words.iter().map(|word| self.text_of(word)).collect();
                self.push(option, Some(shell_line(&words?)), value);
            }
            DeValue::Array(items) => {
                for item in items.iter() {
                    self.push(option, Some(self.text_of(item)?), item);
                }
            }
            _ if option == PROGRAM => {
                return Err(self.error(value, "expected a list: [\"program\", \"argument\"]"));
            }
            // As in systemd, one line may set several variables.
            DeValue::String(line) if option == "environment" => {
                for pair in shlex::split(line).ok_or_else(|| self.error(value, "expected a closing quote"))? {
                    self.push(option, Some(pair), value);
                }
            }
            DeValue::Table(pairs) if ["ocf-parameter", "environment"].contains(&option) => {
                for (name, value) in pairs {
                    self.push(
                        option,
                        Some(format!("{}={}", name.get_ref(), self.text_of(value)?)),
                        value,
                    );
                }
            }
            DeValue::Boolean(_) => self.push(option, None, value),
            _ if option.ends_with("-ms") => {
                let time = humantime::parse_duration(&self.text_of(value)?);
                let time =
                    time.map_err(|_| self.error(value, "expected a time, such as \"5s\" or \"200ms\""))?;
                self.push(option, Some(time.as_millis().to_string()), value);
            }
            _ => self.push(option, Some(self.text_of(value)?), value),
        }
        Ok(())
    }

    /// Takes one `[[filesystem]]` or `[[address]]`.
    fn part(&mut self, kind: &str, part: &Value<'_>) -> Result<(), String> {
        // Each key, what comes before its value in the option, and whether it is required.
        let keys: &[(&str, &str, bool)] = match kind {
            "address" => &[("ip", "", true), ("nic", "@", true)],
            _ => &[
                ("device", "", true),
                ("directory", "=", true),
                ("type", ",type=", false),
                ("options", ",", false),
            ],
        };
        let DeValue::Table(table) = part.get_ref() else {
            return Err(self.error(part, format!("expected a table [[{kind}]]")));
        };
        if let Some((key, value)) = table
            .iter()
            .find(|(key, _)| keys.iter().all(|row| row.0 != key.get_ref()))
        {
            return Err(self.unknown(key.get_ref(), value, keys.iter().map(|row| row.0)));
        }
        let mut text = String::new();
        for &(key, before, is_required) in keys {
            match table.get(key) {
                Some(value) if is_required && self.text_of(value)?.contains(',') => {
                    return Err(self.error(value, format!("expected a {key} without a comma")));
                }
                Some(value) => text += &format!("{before}{}", self.text_of(value)?),
                None if is_required => {
                    return Err(self.error(part, format!("[[{kind}]] needs the key {key}")));
                }
                None => {}
            }
        }
        self.push(kind, Some(text), part);
        Ok(())
    }

    fn text_of(&self, value: &Value<'_>) -> Result<String, String> {
        match value.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            DeValue::Boolean(truth) => Ok(truth.to_string()),
            other => Err(self.error(
                value,
                format!("expected a text or a whole number, found: {}", other.type_str()),
            )),
        }
    }
}

/// The key of an option. A time has its unit in the value.
fn key_of(option: &str) -> &str {
    option.trim_end_matches("-ms")
}

/// The options of `ostrakon run` that are in no table.
fn plain_options() -> Vec<String> {
    let command = crate::cli::command();
    let arguments = command
        .find_subcommand("run")
        .into_iter()
        .flat_map(clap::Command::get_arguments);
    let options = arguments
        .filter(|argument| !argument.is_hide_set())
        .filter_map(clap::Arg::get_long);
    let is_plain = |option: &&str| {
        TABLES.iter().all(|row| row.2 != *option) && !["filesystem", "address"].contains(option)
    };
    [DEVICE]
        .into_iter()
        .chain(options.filter(is_plain))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<ServiceFile, String> {
        let path = PathBuf::from("pg.toml");
        Ok(ServiceFile {
            hash: None,
            settings: parse(&path, text)?,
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
    fn keys_become_options_and_the_command_line_wins() {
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
    fn the_file_of_a_host_replaces_keys_also_by_nothing() {
        let mut file = file("device = \"/dev/v\"\njson = true\ndisk = [\"/dev/a\"]\nnode = \"a\"").unwrap();
        file.overlay(parse(&file.path, "json = false\ndisk = []\nnode = \"b\"").unwrap());
        assert_eq!(file.arguments(&[]).unwrap(), ["/dev/v", "--node=b"]);
    }

    #[test]
    fn an_error_names_file_line_and_remedy() {
        for (text, error) in [
            (
                "\nfense = 1",
                "pg.toml:2: unknown key \"fense\" at this place; expected one of: device, server-addr, fence,",
            ),
            (
                "[check]\n\nintervall = 1",
                "pg.toml:3: unknown key \"intervall\" at this place; expected one of: exec, interval",
            ),
            ("[check]\ninterval = 5", "pg.toml:2: expected a time, such as"),
            ("[program]\nexec = \"a b\"", "pg.toml:2: expected a list"),
            (
                "\n[[address]]\nip = \"a\"",
                "pg.toml:2: [[address]] needs the key nic",
            ),
            ("[filesystem]", "pg.toml:1: expected [[filesystem]]"),
            ("\n\ndevice = /dev/a", "pg.toml:3: "),
        ] {
            let found = file(text).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
    }

    #[test]
    fn a_message_about_an_option_gets_the_line_of_its_key() {
        for (message, origin) in [
            ("--filesystem /dev/d=/srv: no such block device", "pg.toml:5: "),
            ("invalid value '0' for '--check-fall <N>'", "pg.toml:16: "),
            ("pg: no such program", "pg.toml:13: "),
            ("run needs --server-addr", "pg.toml: "),
        ] {
            assert_eq!(file(PG).unwrap().locate(message), format!("{origin}{message}"));
        }
    }
}
