//! Parses one TOML configuration file into settings, each the equivalent of a command-line option.
//! The valid top-level keys are derived from the clap definitions.

use std::path::Path;

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_sys::text_file;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{DEVICE, PROGRAM, Setting};
use crate::daemon::{Daemon, is_on_by_default, is_switch, run_options};
use crate::{etcd, time};

/// The keys of the tables `[program]` and `[check]`. Each row has the table, the key and its option.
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

/// The keys of `[[filesystem]]` and `[[address]]`, which together make one option. Each row has the table, the
/// key, what comes before its value in the option, and whether it is required.
const PARTS: [(&str, &str, &str, bool); 6] = [
    ("filesystem", "device", "", true),
    ("filesystem", "directory", "=", true),
    ("filesystem", "type", ",type=", false),
    ("filesystem", "options", ",", false),
    ("address", "ip", "", true),
    ("address", "nic", "@", true),
];

/// A valid key is suggested for an unknown one from this similarity on, where 1 means equal.
const SIMILARITY_MIN: f64 = 0.6;

/// A message lists the valid keys only if there are at most this many.
const LISTED_KEYS_MAX: usize = 16;

pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<Vec<Setting>, String> {
    parse_for(None, path, bytes)
}

/// Suggests only keys that `daemon` takes.
pub(super) fn parse_for(daemon: Option<Daemon>, path: &Path, bytes: &[u8]) -> Result<Vec<Setting>, String> {
    let text = text_file::decode(bytes).map_err(|why| format!("{}: {why}", path.display()))?;
    parse_text(daemon, path, &text)
}

fn parse_text(daemon: Option<Daemon>, path: &Path, text: &str) -> Result<Vec<Setting>, String> {
    // The parser keeps CRLF in a multi-line string. That would break a script, and change the settings' hash.
    let text = &text.replace("\r\n", "\n");
    let mut parser = Parser {
        daemon,
        path,
        line_ends: text.match_indices('\n').map(|(offset, _)| offset).collect(),
        settings: Vec::new(),
    };
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let why = stray_character(text, offset).unwrap_or(error.message());
        format!("{}: {why}", parser.origin(offset))
    })?;

    for (key, value) in table.get_ref() {
        parser.entry(key.get_ref(), value)?;
    }
    Ok(parser.settings)
}

/// Reads `device` and `node` from a file that may be invalid. Fails if the `device` line itself is.
pub(super) fn salvage(path: &Path, bytes: &[u8]) -> Result<Vec<Setting>, String> {
    let text = text_file::decode_lossy(bytes).map_err(|why| format!("{}: {why}", path.display()))?;

    parse_text(None, path, &text).or_else(|_| {
        let of_key = |key: &str| parse_top_level_key(path, &text, key);
        Ok([of_key(DEVICE)?, of_key("node").unwrap_or_default()].concat())
    })
}

/// Parses only the lines before the first table that begin with `key`.
fn parse_top_level_key(path: &Path, text: &str, key: &str) -> Result<Vec<Setting>, String> {
    let head = text
        .split(['\n', '\r'])
        .map(str::trim)
        .take_while(|line| !line.starts_with('['));

    let lines: Vec<_> = head
        .filter(|line| line.trim_start_matches(['"', '\'']).starts_with(key))
        .collect();
    parse_text(None, path, &lines.join("\n"))
}

/// Explains a copy-and-paste artifact in the line at `offset`, such as a typographic quote.
fn stray_character(text: &str, offset: usize) -> Option<&'static str> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |end| end + 1);
    if text[start..].starts_with("```") {
        return Some(text_file::CODE_FENCE);
    }
    if text[start..].lines().next()?.contains('\r') {
        return Some(text_file::LONE_CARRIAGE_RETURN);
    }

    text[start..]
        .chars()
        .take_while(|letter| !"#\n".contains(*letter))
        .find_map(|letter| match letter {
            _ if text_file::is_typographic_quote(letter) => {
                Some("found a typographic quote, expected \" or '")
            }
            _ => text_file::is_unusual_space(letter).then_some(text_file::UNUSUAL_SPACE),
        })
}

/// A TOML boolean, or one of the strings yes, no, true, false, on and off, in any case.
fn parse_bool(value: &DeValue<'_>) -> Option<bool> {
    value
        .as_bool()
        .or_else(|| match &*value.as_str()?.to_lowercase() {
            "yes" | "true" | "on" => Some(true),
            "no" | "false" | "off" => Some(false),
            _ => None,
        })
}

type Value<'a> = Spanned<DeValue<'a>>;

struct Parser<'a> {
    daemon: Option<Daemon>,
    path: &'a Path,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
    settings: Vec<Setting>,
}

impl Parser<'_> {
    fn origin(&self, offset: usize) -> String {
        let line = 1 + self.line_ends.partition_point(|&end| end < offset);
        format!("{}:{line}", self.path.display())
    }

    fn error(&self, at: &Value<'_>, why: impl std::fmt::Display) -> String {
        format!("{}: {why}", self.origin(at.span().start))
    }

    fn push(&mut self, option: &str, value: Option<String>, at: &Value<'_>) {
        let option = option.to_owned();
        let origin = self.origin(at.span().start);
        // Without a value this is `true`, which sets a switch, or `false` or `[]`, which removes the option.
        let is_off = value.is_none() && parse_bool(at.get_ref()) != Some(true);
        self.settings.push(Setting {
            option,
            value,
            origin,
            is_off,
        });
    }

    /// Parses a top-level key.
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
            ("etcd" | "mount" | "run" | "client-transport-security", DeValue::Table(_)) => Err(self.error(
                value,
                format!("there is no table [{key}]. Write its keys at the top level"),
            )),
            _ if etcd::is_gateway_option(key) => self.gateway_option(key, value),
            _ => {
                let options = plain_options();
                let option = options
                    .iter()
                    .find(|option| key == *option || key == key_of(option));
                let takes = |owner: Daemon| self.daemon.is_none_or(|daemon| daemon == owner);
                let mut keys: Vec<&str> = (options.iter().map(String::as_str))
                    .chain(etcd::gateway_options())
                    .filter(|option| Daemon::owning(option).is_none_or(takes))
                    .map(key_of)
                    .collect();
                if takes(Daemon::Run) {
                    keys.extend(["[[filesystem]]", "[[address]]", "[program]", "[check]"]);
                }
                let option = option.ok_or_else(|| self.unknown(key, value, keys.into_iter()))?;

                // A key that keeps its `-ms` suffix names the unit itself, so it takes a bare number.
                if key.ends_with("-ms") && value.get_ref().is_integer() {
                    self.push(option, Some(self.text_of(value)?), value);
                    return Ok(());
                }
                self.option(option, value)
            }
        }
    }

    /// The error for an unknown key. Suggests the nearest of the valid `keys`.
    fn unknown<'k>(&self, key: &str, at: &Value<'_>, keys: impl Iterator<Item = &'k str>) -> String {
        let keys: Vec<_> = keys.into_iter().collect();
        let spelled = key.to_lowercase().replace('_', "-");
        let meant = spelled.trim_start_matches('-').trim_start_matches("etcd-");
        let is_meant = |known: &&&str| known.trim_end_matches('s') == meant.trim_end_matches('s');
        if let Some(meant) = keys.iter().find(is_meant) {
            return self.error(at, format!("unknown key {key:?}. Write it as {meant}"));
        }

        let similarity =
            |known: &str| strsim::normalized_damerau_levenshtein(meant, known.trim_matches(['[', ']']));
        let nearest = (keys.iter().map(|known| (similarity(known), known)))
            .max_by(|one, other| one.0.total_cmp(&other.0));
        // A top-level key below a table is misplaced, and a similar key of that table means something else.
        let is_misplaced =
            etcd::is_gateway_option(key) || plain_options().iter().any(|option| key == key_of(option));
        let advice = match nearest {
            Some((similarity, known)) if similarity >= SIMILARITY_MIN && !is_misplaced => {
                format!(". Did you mean {known}?")
            }
            _ if keys.len() <= LISTED_KEYS_MAX => format!(
                " here (top-level keys must come before all tables); expected one of: {}",
                keys.join(", ")
            ),
            _ => match self.daemon {
                Some(daemon) => format!("; expected an option from `{daemon} --help`, without its dashes"),
                None => "; expected an option of `mount`, `run` or `etcd`, without its dashes".to_owned(),
            },
        };
        self.error(at, format!("unknown key {key:?}{advice}"))
    }

    /// etcd's switches take a value, since some are on by default, and its lists have commas.
    fn gateway_option(&mut self, option: &str, value: &Value<'_>) -> Result<(), String> {
        let items: &[Value<'_>] = match value.get_ref() {
            DeValue::Array(items) if items.is_empty() && option == "listen-client-urls" => {
                return Err(self.error(value, "expected at least one URL"));
            }
            DeValue::Array(items) if items.len() > 1 && etcd::takes_one_value(option) => {
                return Err(self.error(value, format!("found a list, expected one value for {option}")));
            }
            DeValue::Array(items) => items,
            _ => std::slice::from_ref(value),
        };
        let texts: Result<Vec<String>, String> = items.iter().map(|item| self.text_of(item)).collect();
        self.push(option, Some(texts?.join(",")), value);
        Ok(())
    }

    fn option(&mut self, option: &str, value: &Value<'_>) -> Result<(), String> {
        // Order matters: the options with a syntax of their own precede the general arms.
        match value.get_ref() {
            DeValue::Array(items) if items.is_empty() => self.push(option, None, value),
            DeValue::Array(words) if option == "check" => {
                let words: Result<Vec<_>, _> = words.iter().map(|word| self.text_of(word)).collect();
                self.push(option, Some(shell_line(&words?)), value);
            }
            DeValue::Array(items) => {
                for item in items {
                    self.push(option, Some(self.text_of(item)?), item);
                }
            }
            _ if option == PROGRAM => {
                return Err(self.error(value, "expected a list: [\"program\", \"argument\"]"));
            }
            // As in systemd, one line may set several variables.
            DeValue::String(line) if option == "environment" => {
                for pair in shlex::split(line).ok_or_else(|| self.error(value, "expected a closing quote"))? {
                    if !pair.contains('=') {
                        let why = "found a word without = in environment, expected NAME=VALUE. Quote a value with spaces";
                        return Err(self.error(value, why));
                    }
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
            // Omitting this option would leave it on, so it needs an explicit `=false`.
            word if parse_bool(word) == Some(false) && is_on_by_default(option) => {
                self.push(option, Some("false".to_owned()), value);
            }
            DeValue::Boolean(_) => self.push(option, None, value),
            word if parse_bool(word).is_some() && is_switch(option) => self.push(option, None, value),
            _ if option.ends_with("-ms") => {
                let time = time::parse(&self.text_of(value)?).map_err(|why| self.error(value, why))?;
                self.push(option, Some(time.as_millis().to_string()), value);
            }
            _ => self.push(option, Some(self.text_of(value)?), value),
        }
        Ok(())
    }

    /// Parses one `[[filesystem]]` or `[[address]]` table.
    fn part(&mut self, kind: &str, part: &Value<'_>) -> Result<(), String> {
        let keys = PARTS.iter().filter(|row| row.0 == kind);

        let DeValue::Table(table) = part.get_ref() else {
            return Err(self.error(part, format!("expected a table [[{kind}]]")));
        };
        if let Some((key, value)) = table
            .iter()
            .find(|(key, _)| keys.clone().all(|row| row.1 != key.get_ref()))
        {
            return Err(self.unknown(key.get_ref(), value, keys.map(|row| row.1)));
        }

        let mut text = String::new();
        for &(_, key, before, is_required) in keys {
            match table.get(key) {
                Some(value) if key == "options" && value.get_ref().is_array() => {
                    for option in value.get_ref().as_array().into_iter().flatten() {
                        text += &format!("{before}{}", self.text_of(option)?);
                    }
                }
                Some(value) => {
                    let written = self.text_of(value)?;
                    if is_required && written.contains(',') {
                        return Err(self.error(value, format!("expected a {key} without a comma")));
                    }
                    text += &format!("{before}{written}");
                }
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
                format!("expected a string or an integer, found: {}", other.type_str()),
            )),
        }
    }
}

/// The TOML key of an option. It has no `-ms` suffix, because the value carries the unit.
fn key_of(option: &str) -> &str {
    option.trim_end_matches("-ms")
}

/// The options of `ostrakon run` that are in no table.
fn plain_options() -> Vec<String> {
    let options = run_options()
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

/// A key of the configuration files.
#[derive(Debug)]
#[non_exhaustive]
pub struct ConfigKey {
    /// The header of its table, such as `[program]`. Empty at the top level.
    pub table: String,
    /// The key within that table.
    pub name: String,
    /// The command-line option that it sets, without the dashes.
    pub option: String,
}

/// Every key that has an effect. A test generates docs/configuration-keys.md from them.
pub fn config_keys() -> Vec<ConfigKey> {
    let key = |table: String, name: &str, option: &str| ConfigKey {
        table,
        name: name.to_owned(),
        option: option.to_owned(),
    };

    let mut keys = Vec::new();
    for option in plain_options() {
        keys.push(key(String::new(), key_of(&option), &option));
    }
    for option in etcd::gateway_options() {
        keys.push(key(String::new(), option, option));
    }
    for (table, name, option) in TABLES {
        keys.push(key(format!("[{table}]"), name, option));
    }
    for (table, name, ..) in PARTS {
        keys.push(key(format!("[[{table}]]"), name, table));
    }
    keys
}
