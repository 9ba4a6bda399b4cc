//! Reads etcd's `--config-file` (YAML or JSON) and flattens it into command-line options, which `sources`
//! merges with the others. Supports YAML anchors and merge keys, within size limits.

use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;

use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::text_file::{CODE_FENCE, UNUSUAL_SPACE, is_unusual_space};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use super::gateway::{decode_text, read_bytes};

const CLIENT_SECURITY: &str = "client-transport-security";

/// Limits of a file with its aliases expanded. etcd's sample file has fewer than 200 events.
const EVENTS_MAX: usize = 20_000;
const TEXT_BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 16;

const MERGE_KEY: &str = "<<";

/// Each section, and the prefix that turns its keys into option names.
const SECTIONS: [(&str, &str); 4] = [
    (CLIENT_SECURITY, ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", ""),
];

/// Keys whose command-line option has a different name.
const RENAMED: [(&str, &str); 5] = [
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("crl-file", "client-crl-file"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
];

/// One key, as an option of the command line.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Key {
    pub(super) option: String,
    pub(super) value: String,
    pub(super) line: usize,
    pub(super) in_client_security: bool,
}

pub(super) fn read(path: &Path) -> Result<Vec<Key>, String> {
    let keys = read_bytes(path)
        .map_err(|error| error.to_string())
        .and_then(|bytes| parse(&decode_text(&bytes)?));
    let why = match keys {
        Ok(keys) if keys.iter().any(|key| !key.value.is_empty()) => return Ok(keys),
        // A full disk or a failed template leaves such a file, and the defaults have no TLS.
        Ok(_) => "found no option, expected lines such as `name: first`. Restore the file, or remove \
                  --config-file to use the defaults"
            .to_owned(),
        Err(why) => why,
    };
    Err(format!("--config-file {}: {why}", path.display()))
}

/// The events of a text with their lines. Each alias is replaced by the events of its anchor.
fn expand_aliases(text: &str) -> Result<Vec<(Event, usize)>, String> {
    let mut parser = Parser::new_from_str(text);
    let mut events: Vec<(Event, usize)> = Vec::new();
    let mut anchors: HashMap<usize, Range<usize>> = HashMap::new();
    // The anchor and the first event of each unfinished collection.
    let mut open: Vec<(usize, usize)> = Vec::new();
    let mut text_bytes: usize = 0;

    while !matches!(events.last(), Some((Event::StreamEnd, _))) {
        let (event, position) = parser.next_token().map_err(|error| {
            format!(
                "line {}: expected YAML: {}",
                error.marker().line(),
                printable(error.info())
            )
        })?;
        let line = position.line();
        let index = events.len();

        match event {
            Event::MappingStart(anchor, _) | Event::SequenceStart(anchor, _) => open.push((anchor, index)),
            Event::MappingEnd | Event::SequenceEnd => {
                anchors.extend(open.pop().map(|(anchor, start)| (anchor, start..index + 1)));
            }
            Event::Scalar(_, _, anchor, _) => drop(anchors.insert(anchor, index..index + 1)),
            _ => {}
        }

        if let Event::Alias(anchor) = event {
            let recursive = || format!("line {line}: found an alias inside its own anchor");
            events.extend_from_within(anchors.get(&anchor).ok_or_else(recursive)?.clone());
        } else {
            events.push((event, line));
        }

        for (event, _) in &events[index..] {
            if let Event::Scalar(text, ..) = event {
                text_bytes += text.len();
            }
        }
        if events.len() > EVENTS_MAX || text_bytes > TEXT_BYTES_MAX || open.len() > DEPTH_MAX {
            return Err(format!(
                "line {line}: expected at most {EVENTS_MAX} items, {} MiB and {DEPTH_MAX} levels, with aliases expanded",
                TEXT_BYTES_MAX >> 20
            ));
        }
    }
    Ok(events)
}

struct Reader {
    events: std::vec::IntoIter<(Event, usize)>,
    line: usize,
    keys: Vec<Key>,
}

fn parse(text: &str) -> Result<Vec<Key>, String> {
    parse_yaml(text).map_err(|why| match paste_artifact(text) {
        Some((line, cause)) => format!("{why}. Likely cause in line {line}: {cause}"),
        None => why,
    })
}

/// The first line with a copy-and-paste artifact, and its message. YAML takes an unusual space for a
/// letter, so its own error is often at a later line.
fn paste_artifact(text: &str) -> Option<(usize, &'static str)> {
    (1..).zip(text.lines()).find_map(|(number, line)| {
        let before_comment = line.split('#').next()?;
        if before_comment.starts_with("```") {
            return Some((number, CODE_FENCE));
        }
        before_comment
            .contains(is_unusual_space)
            .then_some((number, UNUSUAL_SPACE))
    })
}

fn parse_yaml(text: &str) -> Result<Vec<Key>, String> {
    let mut reader = Reader {
        events: expand_aliases(text)?.into_iter(),
        line: 1,
        keys: Vec::new(),
    };
    loop {
        match reader.next()? {
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            Event::StreamEnd => return Ok(reader.keys),
            Event::MappingStart(..) => reader.mapping(None)?,
            Event::Scalar(text, ..) if text.is_empty() => {}
            _ => return Err(reader.expected("lines such as `name: first`")),
        }
    }
}

impl Reader {
    fn next(&mut self) -> Result<Event, String> {
        let (event, line) = self.events.next().ok_or_else(|| self.expected("more lines"))?;
        self.line = line;
        Ok(event)
    }

    /// Skips to the end of the collection that has just begun.
    fn skip_collection(&mut self) -> Result<(), String> {
        let mut depth: usize = 1;
        while depth > 0 {
            match self.next()? {
                Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
                Event::MappingEnd | Event::SequenceEnd => depth -= 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the value of `<<`, which is a mapping or a list of them.
    fn merge(&mut self, prefix: Option<&str>) -> Result<(), String> {
        let mut is_list = false;
        loop {
            match self.next()? {
                Event::SequenceStart(..) if !is_list => is_list = true,
                Event::MappingStart(..) if is_list => self.mapping(prefix)?,
                Event::MappingStart(..) => return self.mapping(prefix),
                Event::SequenceEnd => return Ok(()),
                _ => return Err(self.expected("the alias of a mapping after <<")),
            }
        }
    }

    fn expected(&self, what: &str) -> String {
        format!("line {}: expected {what}", self.line)
    }

    /// Reads a mapping whose start was just consumed. `prefix` is the section's, or `None` at the top level.
    fn mapping(&mut self, prefix: Option<&str>) -> Result<(), String> {
        // The keys that follow a merge override it, and so does an earlier mapping in its list.
        let mut merged: Vec<Key> = Vec::new();
        let mut merged_at: usize = 0;

        loop {
            let key = match self.next()? {
                Event::MappingEnd => {
                    for key in merged {
                        if self.keys[merged_at..].iter().all(|own| own.option != key.option) {
                            self.keys.push(key);
                        }
                    }
                    return Ok(());
                }
                Event::Scalar(key, ..) if key == MERGE_KEY => {
                    merged_at = self.keys.len();
                    self.merge(prefix)?;
                    merged.extend(self.keys.drain(merged_at..));
                    continue;
                }
                // Refuse lookalike characters: an unknown key gets only a warning, so a lookalike of
                // `client-transport-security` would drop the TLS settings.
                Event::Scalar(key, ..) if !key.is_ascii() => {
                    let found = key.escape_default();
                    return Err(self.expected(&format!("only ASCII characters in a key, found \"{found}\"")));
                }
                Event::Scalar(key, ..) => key.to_lowercase(),
                _ => return Err(self.expected("the name of an option")),
            };

            let line = self.line;
            let section = SECTIONS.iter().find(|(name, _)| *name == key && prefix.is_none());
            let value = match (self.next()?, section) {
                (Event::MappingStart(..), Some((_, prefix))) => {
                    let before = self.keys.len();
                    self.mapping(Some(prefix))?;
                    for inner in &mut self.keys[before..] {
                        inner.in_client_security = key == CLIENT_SECURITY;
                    }
                    continue;
                }
                // YAML's null leaves the option unset. Only the unquoted forms count.
                (Event::Scalar(text, TScalarStyle::Plain, ..), _)
                    if ["~", "null", "Null", "NULL"].contains(&&*text) =>
                {
                    continue;
                }
                (Event::Scalar(text, ..), Some(_)) if !text.is_empty() => {
                    return Err(self.expected(&format!("indented `key: value` lines below {key}")));
                }
                (Event::Scalar(text, ..), _) => text,
                (Event::SequenceStart(..), None) => self.list()?,
                // A mapping with an anchor (an id above 0) is a template for aliases. Its content is
                // skipped, and its key is reported as unknown.
                (Event::MappingStart(1.., _), None) if !super::is_gateway_option(&key) => {
                    self.skip_collection().map(|()| "{...}".to_owned())?
                }
                _ => {
                    return Err(self.expected(&format!("a value or a list for {}", printable(key))));
                }
            };

            self.add(format!("{}{key}", prefix.unwrap_or_default()), value, line);
        }
    }

    fn list(&mut self) -> Result<String, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(items.join(",")),
                Event::Scalar(text, ..) => items.push(text),
                _ => return Err(self.expected("a list of plain values")),
            }
        }
    }

    fn add(&mut self, name: String, mut value: String, line: usize) {
        // In this file, a time is a number of nanoseconds.
        if name.ends_with("-notify-interval") && value.parse::<u64>().is_ok() {
            value += "ns";
        }

        let renamed = RENAMED.iter().find(|(key, _)| *key == name);
        let option = renamed.map_or(name, |(_, option)| (*option).to_owned());
        self.keys.push(Key {
            option,
            value,
            line,
            in_client_security: false,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_sections_lists_and_durations_become_options() {
        let text = "---\nname: 'a b' # one\ndata-dir: ~\nwatch-progress-notify-interval: 5000000000\n\
                    client-transport-security:\n  client-cert-auth: true\n  allowed-hostname: [a, b]\n\
                    peer-transport-security: {cert-file: c}\n";
        let shown = |key: Key| format!("{} {}={}", key.line, key.option, key.value);
        assert_eq!(
            parse(text).unwrap().into_iter().map(shown).collect::<Vec<_>>(),
            [
                "2 name=a b",
                "4 watch-progress-notify-interval=5000000000ns",
                "6 client-cert-auth=true",
                "7 client-cert-allowed-hostname=a,b",
                "8 peer-cert-file=c"
            ]
        );
    }

    #[test]
    fn rejects_ambiguous_yaml_with_line_number() {
        for text in [
            "name: a\nclient-security: {client-cert-auth: true}",
            "name: a\ncors: &a [*a]",
            "name: a\ncert-file: &a {b: c}",
            "name: a\ncors: [[a]]",
            "name: a\ncors: 'a",
            "\nETCD_NAME=a",
        ] {
            assert!(parse(text).unwrap_err().starts_with("line 2: "), "{text}");
        }
    }

    #[test]
    fn no_break_space_is_named_with_its_own_line() {
        for text in [
            "name: a\ncors:\u{a0}b\ndata-dir: c",
            "# a\u{a0}comment\ncors:\u{a0}b\ndata-dir: c",
            "client-transport-security:\n\u{a0}\u{a0}client-cert-auth: true",
            "client-transport-security:\n  client-cert-auth:\u{a0}true",
            "name: a\nclient-transport-security: {client-cert-auth:\u{a0}true}",
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.ends_with(&format!("line 2: {UNUSUAL_SPACE}")), "{why}");
        }
        assert_eq!(parse("name: 'a\u{a0}b'").unwrap()[0].value, "a\u{a0}b");
    }

    #[test]
    fn file_without_any_option_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in [
            "",
            "\u{feff}\r\n",
            "---\n# etcd\n",
            "{}",
            "client-transport-security:\n",
        ] {
            std::fs::write(&file, text).unwrap();
            let why = read(file.path()).unwrap_err();
            assert!(why.contains("found no option"), "{text:?}: {why}");
        }
    }

    #[test]
    fn markdown_code_fence_is_named() {
        let why = parse("```yaml\nname: a\n```").unwrap_err();
        assert!(why.ends_with(&format!("line 1: {CODE_FENCE}")), "{why}");
    }

    #[test]
    fn key_that_is_not_ascii_is_refused() {
        for key in [
            "\u{feff}client-transport-security",
            "client\u{2011}transport-security",
        ] {
            let why = parse(&format!("name: a\n{key}:\n")).unwrap_err();
            assert!(why.starts_with("line 2: expected only ASCII"), "{why}");
        }
    }

    #[test]
    fn aliases_and_merges_are_expanded_within_limits() {
        let text = "x-tls: &tls {cert-file: &c a, key-file: b}\nname: *c\npeer-transport-security: *tls\n\
                    client-transport-security:\n  <<: [*tls]\n  key-file: own\n";
        let keys = parse(text).unwrap().into_iter().skip(1);
        assert_eq!(
            keys.map(|key| format!("{}={}", key.option, key.value))
                .collect::<Vec<_>>(),
            [
                "name=a",
                "peer-cert-file=a",
                "peer-key-file=b",
                "key-file=own",
                "cert-file=a"
            ]
        );
        let doubling = (0..40).map(|n| format!("k: &a{} [*a{n}, *a{n}]\n", n + 1));
        let why = parse(&format!("k: &a0 x\n{}", doubling.into_iter().collect::<String>())).unwrap_err();
        assert!(why.contains("at most"), "{why}");
    }
}
