//! Decodes the text files that users write: UTF-8, or UTF-16 with a byte order mark.

use std::fmt;

use encoding_rs::UTF_8;

use crate::problem::Problem;

/// The message for a character that [`is_unusual_space`].
pub const UNUSUAL_SPACE: &str =
    "found a no-break or invisible space, expected a plain one. Type the line again";

/// The message for a carriage return that no line feed follows.
pub const LONE_CARRIAGE_RETURN: &str =
    "found a carriage return (CR) without a line feed. Save the file with LF or CRLF line endings";

/// The message for a line that begins with three backticks.
pub const CODE_FENCE: &str = "found a Markdown code fence, expected a key. Remove this line";

/// Text that is pasted from a web page or a document has such spaces, and parsers take them for letters.
pub fn is_unusual_space(letter: char) -> bool {
    matches!(
        letter,
        '\u{a0}' | '\u{2000}'..='\u{200d}' | '\u{202f}' | '\u{3000}'
    )
}

/// Word processors put these in place of `"` and `'`.
pub fn is_typographic_quote(letter: char) -> bool {
    matches!(letter, '\u{2018}'..='\u{201f}')
}

/// Why a file is refused. Nothing is guessed or removed, because that could alter a password or a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecodeError {
    /// Counts from 1.
    line: usize,
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Encoding,
    InnerMark,
    CtrlZ,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Problem::from(*self).fmt(f)
    }
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Self {
        let why = match error.cause {
            Cause::Encoding => Problem::new(
                "unsupported encoding, expected UTF-8, or UTF-16 with a byte order mark",
                "Save the file as UTF-8",
            ),
            Cause::InnerMark => Problem::new(
                "found a byte order mark inside the file, as in concatenated files",
                "Remove this invisible character",
            ),
            Cause::CtrlZ => Problem::new("found Ctrl-Z, the end-of-file character of DOS", "Remove it"),
        };
        why.after(format_args!("line {}: ", error.line))
    }
}

/// Decodes a file, without its byte order mark. Line endings stay as they are.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    check(&text, has_errors)?;
    Ok(text.into_owned())
}

/// Like [`decode`], but replaces invalid bytes, so that the other lines can be read.
pub fn decode_lossy(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, ..) = UTF_8.decode(bytes);
    check(&text, false)?;
    Ok(text.into_owned())
}

/// Refuses the invisible characters that a parser would take for a part of a key or a value.
fn check(text: &str, has_errors: bool) -> Result<(), DecodeError> {
    let mut line: usize = 1;
    for letter in text.chars() {
        let cause = match letter {
            char::REPLACEMENT_CHARACTER if has_errors => Cause::Encoding,
            // UTF-32, and UTF-16 without a mark, decode without an error but have NULs.
            '\0' => Cause::Encoding,
            '\u{feff}' => Cause::InnerMark,
            '\u{1a}' => Cause::CtrlZ,
            _ => {
                line += usize::from(letter == '\n');
                continue;
            }
        };
        return Err(DecodeError { line, cause });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_files_of_notepad_and_powershell() {
        let text = "a = \"ü😀\u{fffd}\"\r\nb = 2\n";
        let marked = format!("\u{feff}{text}");
        let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();

        for bytes in [
            text.into(),
            marked.clone().into(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn refuses_other_files_with_line_and_cause() {
        for (bytes, line, cause) in [
            (&b"a\n# M\xfcller"[..], 2, Cause::Encoding),
            (b"a\0\n\0", 1, Cause::Encoding),
            (b"\xff\xfe\0\0a\0\0\0", 1, Cause::Encoding),
            (b"\xff\xfea\0\n\0b", 2, Cause::Encoding),
            (b"a\r\n\xef\xbb\xbfb", 2, Cause::InnerMark),
            (b"password=a\x1a", 1, Cause::CtrlZ),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError { line, cause }), "{bytes:?}");
        }
    }
}
