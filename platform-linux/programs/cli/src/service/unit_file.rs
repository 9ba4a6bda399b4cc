//! Reads `/etc/ostrakon/NAME.conf`, the environment file of a packaged systemd unit, so that commands can
//! resolve a NAME as the unit does. If the file sets `OSTRAKON_ARGS`, that replaces `NAME.toml`.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use super::environment_file::EnvironmentFile;
use super::file::{self, CONFIG_DIR};
use crate::daemon;

pub(crate) const ARGUMENTS: &str = "OSTRAKON_ARGS";

/// Any of these arguments marks a command line as one for `ostrakon run`.
const SERVICE_ARGUMENTS: [&str; 4] = ["--", "--ocf", "--unit", "--address"];

#[derive(Debug)]
pub(crate) struct UnitFile {
    pub(crate) path: PathBuf,
    /// The arguments after `ostrakon etcd`, `mount` or `run`.
    pub(crate) arguments: Vec<OsString>,
    pub(crate) environment: EnvironmentFile,
}

impl UnitFile {
    /// Like [`load`](Self::load), for commands that only need the device. They fall back on `NAME.toml`.
    pub(crate) fn find(argument: &OsStr) -> Result<Option<Self>, String> {
        match (Self::load(argument), file::path_of(argument)) {
            // `NAME.toml` exists, so use the unit's file only if it is valid and replaces that file.
            (unit, Some(_)) => Ok(unit
                .ok()
                .flatten()
                .filter(|unit| unit.environment.variables.contains_key(ARGUMENTS))),
            (unit, None) => unit,
        }
    }

    /// The file that this argument names: `*.conf`, or a name in `/etc/ostrakon`. `None` for any other
    /// argument.
    pub(crate) fn path_of(argument: &OsStr) -> Option<PathBuf> {
        if argument.as_encoded_bytes().ends_with(b".conf") {
            return Some(argument.into());
        }
        let name = argument
            .to_str()
            .filter(|name| !name.contains('/') && !name.starts_with('-'))?;
        Some(Path::new(CONFIG_DIR).join(format!("{name}.conf"))).filter(|path| file::entry_exists(path))
    }

    /// Reads the file that [`path_of`](Self::path_of) finds.
    pub(crate) fn load(argument: &OsStr) -> Result<Option<Self>, String> {
        Self::path_of(argument)
            .map(|path| Self::parse(&path, &file::read(&path)?))
            .transpose()
    }

    fn parse(path: &Path, bytes: &[u8]) -> Result<Self, String> {
        let environment = EnvironmentFile::parse(path, bytes)?;
        let name = path.display();
        let toml = path.with_extension("toml");
        let arguments = match environment.variables.get(ARGUMENTS) {
            Some(line) => {
                let words = split_arguments(line)
                    .ok_or(format!("{name}: {ARGUMENTS} has a quote that is not closed"))?;
                words.into_iter().map(OsString::from).collect()
            }
            None if file::entry_exists(&toml) => vec![toml.into()],
            None => {
                return Err(
                    match environment
                        .skipped
                        .iter()
                        .find(|line| line.text.contains(ARGUMENTS))
                    {
                        Some(line) => line.message.to_string(),
                        None => format!(
                            "{name}: no arguments are configured; expected a line {ARGUMENTS}=DEVICE \
                             OPTIONS, or a file {}",
                            toml.display()
                        ),
                    },
                );
            }
        };

        Ok(Self {
            path: path.to_owned(),
            arguments,
            environment,
        })
    }

    /// The value of an option such as `--copy`.
    pub(crate) fn value(&self, option: &str) -> Option<&str> {
        option_value(&self.arguments, option)
    }

    /// Explains a comment after the arguments, which the daemon would refuse as an unexpected argument.
    pub(crate) fn refuse_trailing_comment(&self) -> Result<(), String> {
        let mut options = self.arguments.iter().take_while(|word| *word != "--");
        if options.any(|word| word == "#") {
            return Err(format!(
                "{}: systemd passes a comment after {ARGUMENTS} on as arguments. Move it to a line of its own",
                self.path.display()
            ));
        }
        Ok(())
    }

    pub(crate) fn has_service(&self) -> bool {
        let mut names = self
            .arguments
            .iter()
            .filter_map(|word| word.to_str()?.split('=').next());
        names.any(|name| SERVICE_ARGUMENTS.contains(&name))
    }

    /// The positional argument: a device, or the name of a service.
    pub(crate) fn subject(&self) -> Result<&Path, String> {
        let index = daemon::subject_index(&self.arguments)
            .ok_or_else(|| format!("{}: {ARGUMENTS} specifies no device", self.path.display()))?;
        Ok(Path::new(&self.arguments[index]))
    }
}

/// The value of an option in a daemon's arguments.
pub(crate) fn option_value<'a>(arguments: &'a [OsString], option: &str) -> Option<&'a str> {
    let mut words = arguments
        .iter()
        .filter_map(|word| word.to_str())
        .take_while(|word| *word != "--");
    let word = words.find(|word| word.split('=').next() == Some(option))?;
    word.split_once('=')
        .map(|(_, value)| value)
        .or_else(|| words.next())
}

/// Splits a variable as `ExecStart=` does. Unlike in a shell, `#` does not start a comment.
fn split_arguments(line: &str) -> Option<Vec<String>> {
    // Hide each `#` from the shell-style parser. An environment file cannot contain a NUL.
    const STAND_IN: &str = "\0";
    let words = shlex::split(&line.replace('#', STAND_IN))?;
    Some(words.iter().map(|word| word.replace(STAND_IN, "#")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<UnitFile, String> {
        UnitFile::parse(Path::new("etcd.conf"), text.as_bytes())
    }

    #[test]
    fn parses_all_systemd_quoting_forms() {
        for text in [
            "OSTRAKON_ARGS=/dev/v --seat 1",
            "# a=b\n;c\nOSTRAKON_ARGS=old\n\n  OSTRAKON_ARGS = /dev/v --seat 1  \r\nETCD_NAME=a\r\n",
            "OSTRAKON_ARGS=\"/dev/v --seat 1\"\n",
            "OSTRAKON_ARGS='/dev/v\n  --seat 1'\n",
            "OSTRAKON_ARGS=/dev/v \\\n  --seat '1'\n",
            "\u{feff}# saved by Notepad\nOSTRAKON_ARGS=/dev/v --seat 1",
        ] {
            assert_eq!(
                parse(text).unwrap().arguments,
                ["/dev/v", "--seat", "1"],
                "{text:?}"
            );
        }
        assert_eq!(
            parse("OSTRAKON_ARGS=v # disk").unwrap().arguments,
            ["v", "#", "disk"]
        );
    }

    #[test]
    fn rejects_unusable_environment_file_with_reason() {
        for (text, words) in [
            ("export OSTRAKON_ARGS=/dev/v", "without `export`"),
            ("\u{feff}OSTRAKON_ARGS=/dev/v", "byte order mark"),
            ("OSTRAKON_ARGS=/dev/v --name 'a", "not closed"),
            ("", "expected a line"),
        ] {
            assert!(parse(text).unwrap_err().contains(words), "{text:?}");
        }
    }

    #[test]
    fn trailing_comment_is_named_unless_the_program_gets_it() {
        let refusal = |text| parse(text).unwrap().refuse_trailing_comment();
        assert!(
            refusal("OSTRAKON_ARGS=v # disk")
                .unwrap_err()
                .contains("a line of its own")
        );
        assert_eq!(refusal("OSTRAKON_ARGS=v -- echo #"), Ok(()));
    }

    #[test]
    fn device_is_found_among_the_options() {
        for line in [
            "/dev/v --seat 1",
            "--seat 1 --json /dev/v",
            "--client-cert-auth --seat=1 /dev/v -- x",
        ] {
            let file = parse(&format!("OSTRAKON_ARGS={line}")).unwrap();
            assert_eq!(file.subject().unwrap(), Path::new("/dev/v"), "{line}");
            assert_eq!(file.has_service(), line.ends_with('x'));
        }
        assert!(parse("OSTRAKON_ARGS=--seat 1").unwrap().subject().is_err());
    }
}
