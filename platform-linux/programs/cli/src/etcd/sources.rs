//! Merges etcd's three sources of options into one command line for clap. The order of precedence is
//! flags, `--config-file`, `ETCD_` variables.
//!
//! Options that only etcd implements are dropped with a warning. Conflicting values of an option that
//! restricts access are an error.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::LazyLock;

use clap::{Arg, Args, Command};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::problem::Problem;

use super::args::{Settings, parse_switch};
use super::config_file;
use super::ignored::{self, Form};

const CONFIG_FILE: &str = "config-file";

/// etcd takes 0 for the default of these.
const ZERO_IS_DEFAULT: [&str; 2] = ["auth-token-ttl", "bcrypt-cost"];

/// Options that restrict access. Conflicting values are an error, because either could be the stricter one.
const RESTRICTING: [&str; 11] = [
    "auth-token-ttl",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "enable-grpc-gateway",
    "host-whitelist",
    "tls-max-version",
    "tls-min-version",
    "trusted-ca-file",
];

/// The merged command line, without the ignored etcd options.
#[derive(Default, Debug)]
pub(crate) struct Joined {
    pub(crate) words: Vec<OsString>,
    /// Warnings about options that have no effect.
    pub(crate) notes: Vec<Problem>,
    /// The variables and the file from which options were taken.
    pub(crate) origins: Vec<String>,
}

/// One option from any source.
struct GivenOption {
    name: String,
    value: OsString,
    /// The flag, variable or file key as the user wrote it, for messages.
    label: String,
}

struct Joiner {
    /// The value in effect for each gateway option.
    chosen: BTreeMap<String, GivenOption>,
    ignored: Vec<GivenOption>,
    unknown: Vec<String>,
    joined: Joined,
}

/// The name and the value of `--name=value`. Go also takes a single hyphen.
fn split(word: &OsStr) -> Option<(&str, Option<&OsStr>)> {
    let rest = word.as_bytes().strip_prefix(b"-")?;
    let mut parts = rest
        .strip_prefix(b"-")
        .unwrap_or(rest)
        .splitn(2, |&byte| byte == b'=');
    Some((
        std::str::from_utf8(parts.next()?).ok()?,
        parts.next().map(OsStr::from_bytes),
    ))
}

/// The options of the gateway.
static GATEWAY_OPTIONS: LazyLock<Command> = LazyLock::new(|| Settings::augment_args(Command::new("etcd")));

fn find(name: &str) -> Option<&'static Arg> {
    GATEWAY_OPTIONS
        .get_arguments()
        .find(|option| has_name(option, name))
}

fn has_name(option: &Arg, name: &str) -> bool {
    option.get_long() == Some(name)
        || option
            .get_all_aliases()
            .is_some_and(|names| names.contains(&name))
}

/// The option name in an argument. `None` if the argument is not an option.
pub(crate) fn option_name(word: &OsStr) -> Option<&str> {
    split(word).map(|(name, _)| name)
}

/// Whether only `ostrakon etcd` takes this option.
pub(crate) fn is_gateway_option(name: &str) -> bool {
    form(name).is_some()
}

fn form(name: &str) -> Option<Form> {
    match find(name) {
        Some(own) if own.is_require_equals_set() => Some(Form::Switch),
        Some(_) => Some(Form::WithValue),
        None => ignored::form(name),
    }
}

pub(crate) fn is_switch(name: &str) -> bool {
    form(name) == Some(Form::Switch)
}

pub(crate) fn takes_one_value(name: &str) -> bool {
    find(name).is_some_and(|own| own.get_value_delimiter().is_none())
}

/// The names of the options that the gateway implements.
pub(crate) fn gateway_options<'a>() -> impl Iterator<Item = &'a str> {
    let own = &GATEWAY_OPTIONS;
    own.get_arguments().filter_map(Arg::get_long)
}

/// Whether a text names an option or a variable that restricts access.
pub(crate) fn mentions_restriction(text: &str) -> bool {
    let text = text.to_lowercase().replace('_', "-");
    let mut names = RESTRICTING.iter().chain(&[CONFIG_FILE]);
    names.any(|name| text.contains(&format!("etcd-{name}")) || text.contains(&format!("--{name}")))
}

fn means_default(name: &str, value: &OsStr) -> bool {
    value.is_empty() || (value == "0" && ZERO_IS_DEFAULT.contains(&name))
}

fn is_equivalent(option: &Arg, one: &OsStr, other: &OsStr) -> bool {
    let as_bool = |value: &OsStr| parse_switch(value.to_str()?).ok();
    if option.get_long().is_some_and(|name| name.ends_with("-file")) {
        one == other
    } else if option.is_require_equals_set() {
        as_bool(one) == as_bool(other)
    } else {
        one.eq_ignore_ascii_case(other)
    }
}

/// Merges the arguments after `ostrakon etcd` with the configuration file and the environment.
pub(crate) fn join(words: &[OsString], variables: &[(OsString, OsString)]) -> Result<Joined, Problem> {
    let mut joiner = Joiner {
        chosen: BTreeMap::new(),
        ignored: Vec::new(),
        unknown: Vec::new(),
        joined: Joined::default(),
    };
    let rest = joiner.take_arguments(words)?;

    // The first source of an option wins, so the file precedes the variables. But the variable that
    // names the file must be taken before both.
    let (file, variables): (Vec<_>, Vec<_>) = variables
        .iter()
        .filter_map(of_variable)
        .partition(|given| given.name == CONFIG_FILE);
    for given in file {
        joiner.take(given)?;
    }

    let file = joiner.chosen.get(CONFIG_FILE).map(|file| file.value.clone());
    if let Some(path) = &file {
        joiner.take_file(path.as_ref())?;
    }

    for given in variables {
        joiner.take(given)?;
    }

    joiner.joined.words.extend_from_slice(rest);
    joiner.finish()
}

fn of_variable((variable, value): &(OsString, OsString)) -> Option<GivenOption> {
    let variable = variable.to_str()?;
    Some(GivenOption {
        name: variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"),
        // An environment file with CRLF line endings leaves a CR in each value.
        value: OsStr::from_bytes(value.as_bytes().trim_ascii()).to_owned(),
        label: printable(variable),
    })
}

impl Joiner {
    /// Consumes the options, and returns the remaining arguments, from `--` on.
    fn take_arguments<'a>(&mut self, mut words: &'a [OsString]) -> Result<&'a [OsString], Problem> {
        while let [word, rest @ ..] = words
            && word != "--"
        {
            words = rest;
            let (name, attached) = split(word).unwrap_or_default();
            // The arms depend on their order. A word that is no etcd option passes through to clap. Otherwise
            // the value follows `=`, is implied by a switch, or is the next word.
            let value = match (form(name), attached, words) {
                (None, ..) => {
                    self.joined.words.push(word.clone());
                    continue;
                }
                (_, Some(value), _) => value,
                (Some(Form::Switch), ..) => "true".as_ref(),
                (_, _, [value, rest @ ..]) if !value.as_bytes().starts_with(b"--") => {
                    words = rest;
                    value
                }
                _ => return Err(format!("--{name} requires a value").into()),
            };

            let given = GivenOption {
                name: name.to_owned(),
                value: value.to_owned(),
                label: format!("--{name}"),
            };
            match find(name) {
                None => {
                    self.ignored.retain(|earlier| earlier.name != name);
                    self.ignored.push(given);
                }
                Some(_) if means_default(name, value) => {}
                Some(option) => self.take_flag(option, given)?,
            }
        }
        Ok(words)
    }

    /// A repeated list adds its items. Otherwise the last value counts, as in etcd.
    fn take_flag(&mut self, option: &Arg, given: GivenOption) -> Result<(), Problem> {
        let name = option.get_long().unwrap_or_default();
        let is_list = !takes_one_value(name);
        if self
            .chosen
            .get(name)
            .is_some_and(|earlier| !is_equivalent(option, &earlier.value, &given.value))
        {
            let conflict = format!("--{name} is given twice with different values");
            self.joined.notes.push(if is_list {
                Problem::new(
                    format!("{conflict}: both apply, whereas etcd uses only the last"),
                    "Specify it once",
                )
            } else if RESTRICTING.contains(&name) {
                return Err(Problem::new(
                    format!("{conflict}, and restricts access"),
                    "Remove one of them",
                ));
            } else {
                Problem::new(
                    format!("{conflict}, and the last one takes effect"),
                    "Remove the earlier one",
                )
            });
        }

        // Remove an earlier occurrence, unless the option is a list.
        self.joined
            .words
            .retain(|word| is_list || option_name(word) != Some(name));
        self.push_option(name, &given.value);
        self.chosen.insert(name.to_owned(), given);
        Ok(())
    }

    fn take_file(&mut self, path: &Path) -> Result<(), Problem> {
        let keys = config_file::read(path).map_err(|why| Problem {
            may_pass: !path.exists(),
            ..why.into()
        })?;
        let earlier_origins = self.joined.origins.len();

        for (index, key) in keys.iter().enumerate() {
            // As in etcd, the last of two equal keys counts, unless that could open a port or lift a restriction.
            let is_overridable = !key.option.starts_with("listen-") && !RESTRICTING.contains(&&*key.option);
            if is_overridable
                && keys[index + 1..]
                    .iter()
                    .any(|later| later.option == key.option && !later.value.is_empty())
            {
                continue;
            }

            let label = format!("{} ({}:{})", printable(&key.option), path.display(), key.line);
            if key.in_client_security && !is_gateway_option(&key.option) && !key.value.is_empty() {
                return Err(Problem::new(
                    format!("{label}: the gateway does not recognize this key, which may restrict access"),
                    "Correct or remove it",
                ));
            }
            self.take(GivenOption {
                name: key.option.clone(),
                value: (&key.value).into(),
                label,
            })?;
        }

        // The file stands for all its keys.
        self.joined.origins.truncate(earlier_origins);
        self.joined.origins.push(path.display().to_string());
        Ok(())
    }

    /// Takes an option that is not from the command line.
    fn take(&mut self, given: GivenOption) -> Result<(), Problem> {
        if means_default(&given.name, &given.value) {
            return Ok(());
        }
        let Some(option) = find(&given.name) else {
            match ignored::form(&given.name) {
                Some(_) => self.ignored.push(given),
                None => self.unknown.push(given.label),
            }
            return Ok(());
        };

        let name = option.get_long().unwrap_or_default().to_owned();
        let label = &given.label;
        match self.chosen.get(&name) {
            Some(first) if is_equivalent(option, &first.value, &given.value) => {}
            Some(first) if RESTRICTING.contains(&name.as_str()) => {
                return Err(Problem::new(
                    format!("{} and {label} have different values", first.label),
                    "Remove one of them",
                ));
            }
            Some(first) => self
                .joined
                .notes
                .push(format!("{label} has no effect, because {} takes precedence", first.label).into()),
            None => {
                validate(option, &given.value).map_err(|why| format!("{label}: {why}"))?;
                self.push_option(&name, &given.value);
                self.joined.origins.push(label.clone());
                self.chosen.insert(name, given);
            }
        }
        Ok(())
    }

    fn push_option(&mut self, name: &str, value: &OsStr) {
        self.joined.words.push(
            [format!("--{name}=").as_ref(), value]
                .into_iter()
                .collect::<OsString>(),
        );
    }

    fn finish(mut self) -> Result<Joined, Problem> {
        let has_certificate = self.chosen.contains_key("cert-file");

        let mut labels = Vec::new();
        let mut reasons = Vec::new();
        for GivenOption { name, value, label } in self.ignored.iter().filter(|given| !given.value.is_empty())
        {
            if let Some(why) = ignored::refusal(name, &value.to_string_lossy(), has_certificate) {
                return Err(Problem::from(format!("{label}: {why}")).on(name));
            }
            if !labels.contains(&label.as_str()) {
                labels.push(label.as_str());
            }
            reasons.extend(ignored::reason_ignored(name).filter(|reason| !reasons.contains(reason)));
        }

        if !labels.is_empty() {
            let reasons: String = reasons.iter().map(|reason| format!("; {reason}")).collect();
            self.joined.notes.push(
                format!(
                    "these etcd options have no effect here: {}{reasons}",
                    labels.join(", ")
                )
                .into(),
            );
        }
        if !self.unknown.is_empty() {
            self.joined.notes.push(
                format!(
                    "these are not etcd options, and have no effect: {}",
                    self.unknown.join(", ")
                )
                .into(),
            );
        }
        Ok(self.joined)
    }
}

/// Parses one value in isolation, so that an error can name the variable or key that it came from.
fn validate(option: &Arg, value: &OsStr) -> Result<(), String> {
    let positional = Arg::new("value")
        .value_parser(option.get_value_parser().clone())
        .value_delimiter(option.get_value_delimiter());
    let tried = Command::new("")
        .arg(positional)
        .try_get_matches_from(["".as_ref(), "--".as_ref(), value]);
    tried
        .map(drop)
        .map_err(|error| crate::usage_error::invalid_value(&error, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(line: &str, variables: &str) -> Result<(String, String), String> {
        let variables = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let variables: Vec<_> = variables
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let joined = join(
            &line.split(' ').map(OsString::from).collect::<Vec<_>>(),
            &variables,
        )?;
        Ok((
            joined.words.join(" ".as_ref()).into_string().unwrap(),
            joined
                .notes
                .into_iter()
                .map(String::from)
                .collect::<Vec<_>>()
                .join("\n"),
        ))
    }

    #[test]
    fn ignored_options_are_dropped_and_reported_once() {
        let line = "--data-dir /d --pre-vote DEVICE -name a --logger=zap --logger=zap --cert-file= --seat 1";
        let (words, notes) = joined(line, "ETCD_WAL_DIR=/w ETCD_NAEM=b ETCD_CORS= PATH=/bin").unwrap();
        assert_eq!(words, "DEVICE --name=a --seat 1");
        assert!(
            notes.contains("here: --data-dir, --pre-vote, --logger, ETCD_WAL_DIR; the keys"),
            "{notes}"
        );
        assert!(notes.ends_with("no effect: ETCD_NAEM"), "{notes}");
    }

    #[test]
    fn flags_override_config_file_which_overrides_environment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "\u{feff}name: file\r\nmax-txn-ops: 4\r\nmax-txn-ops: 5\r\n",
        )
        .unwrap();
        let path = file.path().display();
        let variables = format!("ETCD_MAX_TXN_OPS=6 ETCD_CLIENT_CERT_AUTH=1\r ETCD_CONFIG_FILE={path}");
        let (words, notes) = joined("--name line", &variables).unwrap();
        let taken = "--max-txn-ops=5 --client-cert-auth=1";
        assert_eq!(words, format!("--name=line --config-file={path} {taken}"));
        assert!(
            notes.contains(":1) has no effect, because --name") && notes.contains("ETCD_MAX_TXN_OPS has no")
        );
    }

    #[test]
    fn client_security_keys_are_applied_or_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with = |key: &str| {
            std::fs::write(&file, format!("client-transport-security: {{{key}: [a, b]}}")).unwrap();
            joined(&format!("--config-file={}", file.path().display()), "")
        };
        assert!(
            with("allowed-cn")
                .unwrap()
                .0
                .contains("--client-cert-allowed-cn=a,b")
        );
        assert!(with("ca-file").unwrap_err().contains("may restrict access"));
    }

    #[test]
    fn access_restrictions_are_never_silently_ignored() {
        for (line, variables, words) in [
            (
                "--client-cert-auth=false",
                "ETCD_CLIENT_CERT_AUTH=true",
                "different values",
            ),
            (
                "DEVICE",
                "ETCD_CLIENT_CERT_AUTH=sure",
                "ETCD_CLIENT_CERT_AUTH: invalid value 'sure'",
            ),
            ("DEVICE", "ETCD_AUTH_TOKEN=jwt,ttl=1m", "--auth-token-ttl"),
            ("--trusted-ca-file=a --trusted-ca-file=b", "", "given twice"),
            ("--auto-tls", "", "does not generate certificates"),
            ("--trusted-ca-file --seat 1", "", "requires a value"),
            ("--config-file /nonexistent", "", "No such file"),
        ] {
            let why = joined(line, variables).unwrap_err();
            assert!(why.contains(words), "{line} {variables}: {why}");
        }
    }
}
