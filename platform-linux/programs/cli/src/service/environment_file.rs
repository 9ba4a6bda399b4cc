//! Parses a file as systemd's `EnvironmentFile=` does (systemd.exec(5)).
//! Also records the lines that systemd would skip, so that `ostrakon check` can report them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::str::Chars;

use ostrakon_sys::problem::Problem;

const LINE_ENDS: [char; 2] = ['\n', '\r'];
const WHITESPACE: [char; 4] = [' ', '\t', '\n', '\r'];

#[derive(Debug, Default)]
pub(crate) struct EnvironmentFile {
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) skipped: Vec<SkippedLine>,
}

/// A line that is meant to set something, and that systemd ignores.
#[derive(Debug)]
pub(crate) struct SkippedLine {
    /// It may contain a password, so it is never printed.
    pub(crate) text: String,
    /// File, line, cause and remedy.
    pub(crate) message: Problem,
}

impl EnvironmentFile {
    pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<Self, String> {
        // Like systemd, this keeps a byte order mark, and allows any bytes but NUL in a comment.
        let text = String::from_utf8_lossy(bytes);
        // The conversion allocates only if it has replaced invalid UTF-8.
        let has_invalid_bytes = matches!(text, Cow::Owned(_));

        let mut file = Self::default();
        let mut rest: &str = &text;
        let mut line: usize = 1;
        // Whether the previous line is a comment that ends with a backslash.
        let mut continues_comment = false;
        while !rest.is_empty() {
            let is_comment = rest
                .trim_start_matches([' ', '\t', '\u{feff}'])
                .starts_with(['#', ';']);
            let name_bytes =
                rest.find(|letter| LINE_ENDS.contains(&letter) || (letter == '=' && !is_comment));
            let (name, tail) = rest.split_at(name_bytes.unwrap_or(rest.len()));
            let name = name.trim_matches(WHITESPACE);
            let mut letters = tail.chars();
            let assigned = if letters.next() == Some('=') {
                Some(value(&mut letters))
            } else {
                None
            };
            // An entry is the text consumed above. With quotes or backslashes it can span several lines.
            let entry: &str;
            (entry, rest) = rest.split_at(rest.len() - letters.as_str().len());

            let is_invalid = has_invalid_bytes && !is_comment && entry.contains(char::REPLACEMENT_CHARACTER);
            if is_invalid || entry.contains('\0') {
                return Err(format!(
                    "{}:{line}: systemd cannot read UTF-16 or a legacy encoding. Save the file as plain UTF-8",
                    path.display()
                ));
            }

            let problem = match assigned {
                Some((value, is_unclosed)) if is_variable_name(name) => {
                    file.variables.insert(name.to_owned(), value);
                    let unclosed = is_unclosed.then(|| {
                        Problem::new(
                            format!("a quote in {name} is not closed, so systemd skips all later lines"),
                            "Close it",
                        )
                    });
                    unclosed.or(continues_comment.then(|| {
                        Problem::new(
                            format!(
                                "systemd before version 254 skips {name}, because the comment above ends \
                                 with a backslash"
                            ),
                            "Remove the backslash",
                        )
                    }))
                }
                _ if is_comment || entry.trim_start_matches('\u{feff}').trim().is_empty() => None,
                _ => Some(why_skipped(name)),
            };
            file.skipped.extend(problem.map(|why| SkippedLine {
                text: entry.to_owned(),
                message: why.after(format_args!("{}:{line}: ", path.display())),
            }));

            continues_comment = is_comment && entry.ends_with("\\\n");
            line += entry.matches('\n').count();
        }
        Ok(file)
    }
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn why_skipped(name: &str) -> Problem {
    if let Some(name) = name.strip_prefix('\u{feff}') {
        return Problem::new(
            format!("systemd skips {name} after a byte order mark"),
            "Save the file as plain UTF-8",
        );
    }
    match name.split_whitespace().collect::<Vec<_>>()[..] {
        ["export", name, ..] => Problem::new(
            format!("systemd skips `export {name}`"),
            "Write the line without `export`",
        ),
        [option, ..] if option.starts_with('-') => Problem::new(
            format!("systemd skips the line with {option}"),
            "End the line above with a backslash, followed by no space or carriage return",
        ),
        _ => Problem::new(
            "systemd skips this line",
            "Write NAME=VALUE, with only letters, digits and underscores in the name",
        ),
    }
}

/// Reads a value up to the end of its line. Quotes are special only before the first unquoted character.
/// Also returns whether a quote is still open at the end of the file.
fn value(letters: &mut Chars<'_>) -> (String, bool) {
    let mut value = String::new();
    let mut quote = None;
    // Whether an unquoted character was read, after which quotes and blanks are literal.
    let mut is_plain = false;
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '\n' | '\r') => break,
            (None, '\'' | '"') if !is_plain => quote = Some(letter),
            (None, ' ' | '\t') if !is_plain => {}
            (None | Some('"'), '\\') => {
                // A backslash joins two lines. Within double quotes, it stays unless it escapes a special
                // character.
                let next = letters
                    .next()
                    .filter(|&next| next != '\n' && (next != '\r' || quote.is_some()));
                if quote.is_some() && next.is_some_and(|next| !"\"\\`$".contains(next)) {
                    value.push('\\');
                }
                value.extend(next);
                is_plain = quote.is_none();
            }
            _ => {
                value.push(letter);
                is_plain = quote.is_none();
            }
        }
    }
    (
        if is_plain {
            value.trim_end().to_owned()
        } else {
            value
        },
        quote.is_some(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comment_may_have_a_legacy_encoding() {
        let parse = |bytes| EnvironmentFile::parse("f".as_ref(), bytes);
        assert_eq!(parse(b"# M\xfcller\nA=1").unwrap().variables["A"], "1");

        for (bytes, line) in [
            (&b"A=1\nB=M\xfcller"[..], 2),
            (b"\xff\xfeA\0", 1),
            (b"#\0\n\0", 1),
        ] {
            let why = parse(bytes).unwrap_err();
            assert!(
                why.starts_with(&format!("f:{line}: systemd cannot read")),
                "{why}"
            );
        }
    }

    #[test]
    fn each_line_that_systemd_skips_is_reported_with_its_cause() {
        for (text, expected) in [
            ("A=0\nA=1\nexport B=2", "f:3: systemd skips `export B`"),
            ("\u{feff}B=2\nA=1", "f:1: systemd skips B after a byte order mark"),
            (
                "A=1 \\\r\n  --flag\r\n",
                "f:2: systemd skips the line with --flag",
            ),
            ("A=1 \\ \n  --flag=2", "f:2: systemd skips the line with --flag"),
            ("# B=2 \\\nA=1", "f:2: systemd before version 254 skips A"),
            ("A=1\n\n. /etc/default/etcd", "f:3: systemd skips this line"),
            ("A='1", "f:1: a quote in A is not closed"),
        ] {
            let file = EnvironmentFile::parse("f".as_ref(), text.as_bytes()).unwrap();
            assert_eq!(file.variables, [("A".into(), "1".into())].into(), "{text:?}");
            assert!(
                matches!(&file.skipped[..], [line] if line.message.to_string().starts_with(expected)),
                "{file:?}"
            );
        }
    }
}
