//! Keeps the fence map's passwords and keys off the command line, and out of the messages that repeat a fence
//! program's output. Those reach the log, the events, `status` and the other hosts.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use ostrakon_linux_shim::untrusted::printable;

use super::keys::{is_secret, locates_secret};

/// What a message shows in place of a secret.
const REDACTED: &str = "...";

/// Characters that shells, Python and JSON insert when they quote a value. Matching skips them, so it finds a
/// secret at any depth of quoting.
const QUOTING: [char; 3] = ['\\', '\'', '"'];

/// An argument whose name ends with one of these says where a secret is. The map's value is still redacted, because
/// a URL may have a token.
const LOCATION_ENDINGS: [&str; 3] = ["dir", "stdin", "url"];

/// What a fence map shows of its secrets.
#[derive(Clone, Default)]
pub(super) struct Secrets {
    /// The [`spellings`] of its secret values.
    known: Arc<BTreeSet<String>>,
    /// Whether an agent gets a secret from a script or a file. No redaction can find that one.
    has_unknown: bool,
}

impl Secrets {
    pub(super) fn among<'a>(pairs: impl Iterator<Item = &'a (String, String)>) -> Self {
        let pairs: Vec<_> = pairs.collect();
        // Agents remove the blanks around a value.
        let values = (pairs.iter())
            .flat_map(|(key, value)| [is_secret(key).then_some(value.trim()), password_in_url(value)])
            .flatten()
            .filter(|value| !value.is_empty());

        Self {
            known: Arc::new(values.flat_map(spellings).collect()),
            has_unknown: pairs.iter().any(|(key, _)| locates_secret(key)),
        }
    }

    /// Whether an agent that has read `input` may print a secret that [`redact`](Self::redact) would miss.
    pub(super) fn may_miss(&self, input: &str) -> bool {
        let mut keys = input.lines().filter_map(|line| Some(line.split_once('=')?.0));
        self.has_unknown || keys.any(locates_secret)
    }

    /// Replaces each secret in a line that was escaped with [`printable`], also if it is quoted or part of a URL.
    pub(super) fn redact(&self, line: &str) -> String {
        // Mark first and replace last, because one secret may overlap another.
        let mut is_hidden = vec![false; line.len()];
        let views = [View::of(line, false), View::of(line, true)];
        for secret in self.known.iter() {
            let unquoted = secret.replace(QUOTING, "");
            // The views omit quoting characters, so a secret that has only those is matched literally.
            if unquoted.is_empty() {
                for (start, _) in line.match_indices(secret) {
                    is_hidden[start..start + secret.len()].fill(true);
                }
                continue;
            }
            for view in &views {
                view.mark(unquoted.as_bytes(), &mut is_hidden);
            }
        }

        let mut redacted = String::new();
        let mut was_hidden = false;
        for (offset, letter) in line.char_indices() {
            if !is_hidden[offset] {
                redacted.push(letter);
            } else if !was_hidden {
                redacted.push_str(REDACTED);
            }
            was_hidden = is_hidden[offset];
        }
        redacted
    }
}

/// A value as a line may show it after [`printable`]: plainly, as form data, as Python's bytes, and in
/// JSON that has only ASCII.
fn spellings(value: &str) -> [String; 4] {
    let in_json = value.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => printable([byte]),
        _ => format!("\\u{unit:04x}"),
    });

    [
        printable(value),
        printable(value.replace(' ', "+")),
        value.as_bytes().escape_ascii().to_string(),
        in_json.collect(),
    ]
}

/// The password in text such as `https://admin:password@host/`.
fn password_in_url(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (login, _) = authority.rsplit_once('@')?;
    let (_, password) = login.split_once(':')?;
    (!password.is_empty()).then_some(password)
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// A line without its [`QUOTING`] characters.
#[derive(Default)]
struct View {
    bytes: Vec<u8>,
    /// Where each of those bytes is in the line.
    sources: Vec<std::ops::Range<usize>>,
}

impl View {
    /// With `is_url`, an escape such as `%20` stands for its byte.
    fn of(line: &str, is_url: bool) -> Self {
        let mut view = Self::default();
        let mut offset = 0;
        while let Some(&first) = line.as_bytes().get(offset) {
            let decoded = match line.get(offset + 1..offset + 3) {
                Some(digits) if is_url && first == b'%' => u8::from_str_radix(digits, 16).ok(),
                _ => None,
            };
            let (byte, length) = decoded.map_or((first, 1), |byte| (byte, 3));
            if !QUOTING.contains(&byte.into()) {
                view.bytes.push(byte);
                view.sources.push(offset..offset + length);
            }
            offset += length;
        }
        view
    }

    /// Marks the bytes of the line that spell `secret`.
    fn mark(&self, secret: &[u8], is_hidden: &mut [bool]) {
        for (first, window) in self.bytes.windows(secret.len()).enumerate() {
            if window == secret {
                let last = first + secret.len() - 1;
                is_hidden[self.sources[first].start..self.sources[last].end].fill(true);
            }
        }
    }
}

/// Refuses the command line of an agent or script if it has a secret, as `key=value`, `--key=value`,
/// `--key value` or in a URL.
pub(super) fn refuse_secrets(command_line: &str) -> Result<(), String> {
    let words: Vec<&str> = command_line.split_whitespace().collect();
    let mut items = words.iter().flat_map(|word| word.split(','));
    if items.any(|item| password_in_url(item).is_some()) {
        return Err(
            "a URL has a password, but every user of this host can read a command line. Put that URL in the \
                    --fence-map file, as \"* url=...\""
                .to_owned(),
        );
    }

    let assigned =
        (words.iter().flat_map(|word| word.split(','))).filter_map(|pair| Some(pair.split_once('=')?.0));
    // A path after an option names the file that has the secret.
    let options = words
        .windows(2)
        .filter(|pair| {
            pair[0].starts_with("--") && !pair[0].contains('=') && !pair[1].starts_with(['-', '/'])
        })
        .map(|pair| pair[0]);

    let mut keys = assigned.chain(options).map(|key| key.trim_start_matches('-'));
    match keys.find(|key| is_secret(key) && !LOCATION_ENDINGS.iter().any(|end| key.ends_with(end))) {
        Some(key) => Err(format!(
            "{key}=: every user of this host can read a command line. Put this parameter in the \
             --fence-map file, as \"* {key}=...\""
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::params::pair_of;

    fn redact(pairs: &[(&str, &str)], line: &str) -> String {
        let pairs: Vec<_> = pairs.iter().map(|(key, value)| pair_of(key, value)).collect();
        Secrets::among(pairs.iter()).redact(line)
    }

    #[test]
    fn secret_is_redacted_however_a_program_quotes_it() {
        let map = [("Password", r"it's a\b ü%41")];
        for (line, redacted) in [
            (r"-P it's a\b ü%41 off", "-P ... off"),
            (r#"['-P', "it's a\\b ü%41"]"#, r#"['-P', "..."]"#),
            (r#"-P 'it'"'"'s a\b ü%41'"#, "-P '...'"),
            (r"+ tool 'it'\''s a\b ü%41'", "+ tool '...'"),
            (r"it\'s\ a\\b\ ü%41", "..."),
            (
                "https://u:it%27s%20a%5Cb%20%C3%BC%2541@bmc/",
                "https://u:...@bmc/",
            ),
            ("it is 100%ü%", "it is 100%ü%"),
        ] {
            assert_eq!(redact(&map, line), redacted);
        }
    }

    #[test]
    fn secret_is_redacted_however_python_encodes_it() {
        let map = [("psk", "Hü ter+2"), ("url", "https://admin:s3cret@bmc/a")];
        for (line, redacted) in [
            ("password=H%C3%BC+ter%2B2&a=1", "password=...&a=1"),
            (r#"{"password": "H\u00fc ter+2"}"#, r#"{"password": "..."}"#),
            (r"b'H\xc3\xbc ter+2'", "b'...'"),
            ("GET https://admin:s3cret@bmc/a", "GET https://admin:...@bmc/a"),
        ] {
            assert_eq!(redact(&map, line), redacted);
        }
    }

    #[test]
    fn command_line_may_say_where_a_secret_is() {
        for line in [
            "tool --credentials /etc/gce.json",
            "tool --token-url https://login/a:b@c",
            "tool --password-stdin bmc1",
            "tool --secret-dir=keys ssh://admin@bmc:22",
        ] {
            assert_eq!(refuse_secrets(line), Ok(()));
        }

        let refusal = refuse_secrets("tool https://admin:s3cret@bmc/").unwrap_err();
        assert!(!refusal.contains("s3cret"), "{refusal}");
    }

    #[test]
    fn overlapping_secrets_are_redacted_and_other_values_stay() {
        let map = [
            ("passwd", "abcd"),
            ("api-key", "cdef"),
            ("token", "''"),
            ("secret", ""),
            ("ip", "bmc"),
            ("password_script", "/bin/ask"),
        ];
        assert_eq!(redact(&map, "bmc abcdef /bin/ask ''"), "bmc ... /bin/ask ...");
    }
}
