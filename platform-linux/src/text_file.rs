//! Decodes user-supplied text files however an editor saved them: UTF-8 or UTF-16, with or without a byte
//! order mark, and with any line ending.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// DOS tools end a file with this character.
const END_OF_FILE: char = '\u{1a}';

/// The message for a character that [`is_unusual_space`].
pub(crate) const UNUSUAL_SPACE: &str =
    "found a no-break or invisible space, expected a plain one. Type the line again";

/// Text that is pasted from a web page or a document has such spaces, and parsers take them for letters.
pub(crate) fn is_unusual_space(letter: char) -> bool {
    matches!(
        letter,
        '\u{a0}' | '\u{2000}'..='\u{200d}' | '\u{202f}' | '\u{3000}'
    )
}

/// The file is neither UTF-8 nor UTF-16. Other encodings are not guessed, because a wrong guess would
/// alter a password or a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnsupportedEncoding {
    /// The first line that cannot be decoded, counting from 1.
    pub(crate) line: usize,
}

impl fmt::Display for UnsupportedEncoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "line {}: unsupported encoding, expected UTF-8 or UTF-16. Save the file as UTF-8",
            self.line
        )
    }
}

/// Decodes a file, and normalizes its line endings to `\n`. Comment lines, which begin with `#`, may have
/// any encoding.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, UnsupportedEncoding> {
    // Both decoders replace invalid input with NUL.
    let text = utf16_order(bytes).map_or_else(|| utf8(bytes), |unit| utf16(bytes, unit));
    let text = text.trim_end_matches(END_OF_FILE);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut decoded = String::new();
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        // Concatenated files have byte order marks in the middle.
        let line = line.trim_start_matches(BYTE_ORDER_MARK);
        if line.contains('\0') && !line.trim_start().starts_with('#') {
            return Err(UnsupportedEncoding { line: number });
        }
        decoded += &line.replace('\0', "\u{fffd}");
    }
    Ok(decoded)
}

/// Detects UTF-16 from a file's first bytes, and returns the decoder for its byte order. `None` for UTF-8.
fn utf16_order(start: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match start {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Streaming decoder: yields UTF-8 without a byte order mark, and preserves line endings.
pub(crate) struct Utf8Stream<R> {
    input: io::Chain<VecDeque<u8>, R>,
    utf16: Option<fn([u8; 2]) -> u16>,
    decoded: VecDeque<u8>,
}

impl<R: Read> Utf8Stream<R> {
    pub(crate) fn new(mut input: R) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(3).read_to_end(&mut start)?;
        let ([0xef, 0xbb, 0xbf, rest @ ..] | [0xff, 0xfe, rest @ ..] | [0xfe, 0xff, rest @ ..] | rest) =
            &start[..];
        Ok(Self {
            input: VecDeque::from(rest.to_vec()).chain(input),
            utf16: utf16_order(&start),
            decoded: VecDeque::new(),
        })
    }
}

impl<R: Read> Read for Utf8Stream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const PART_BYTES: u64 = 4096;
        let Some(unit) = self.utf16 else {
            return self.input.read(buffer);
        };
        if self.decoded.is_empty() {
            let mut part = Vec::new();
            self.input.by_ref().take(PART_BYTES).read_to_end(&mut part)?;
            // Do not split a surrogate pair between two chunks.
            if part
                .last_chunk()
                .is_some_and(|&last| (0xd800..0xdc00).contains(&unit(last)))
            {
                self.input.by_ref().take(2).read_to_end(&mut part)?;
            }
            self.decoded = utf16(&part, unit).into_bytes().into();
        }
        self.decoded.read(buffer)
    }
}

fn utf8(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|chunk| [chunk.valid(), if chunk.invalid().is_empty() { "" } else { "\0" }])
        .collect()
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let (units, rest) = bytes.as_chunks();
    let letters = char::decode_utf16(units.iter().copied().map(unit));
    letters
        .map(|letter| letter.unwrap_or('\0'))
        .chain(rest.iter().map(|_| '\0'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        let clean = "a = \"ü😀\"\n\nb = 2\n";
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}{}", clean.replace('\n', end));
                let wide =
                    |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
                for bytes in [
                    text.clone().into(),
                    wide(u16::to_le_bytes),
                    wide(u16::to_be_bytes),
                ] {
                    assert_eq!(decode(&bytes).as_deref(), Ok(clean), "{bytes:?}");
                }
            }
        }
        assert_eq!(decode("a\n\u{feff}b\u{1a}".as_bytes()).as_deref(), Ok("a\nb"));
    }

    #[test]
    fn rejects_unsupported_encoding_outside_comments() {
        assert_eq!(decode(b" # M\xfcller\na").as_deref(), Ok(" # M\u{fffd}ller\na"));
        assert_eq!(decode(b"a\rb=M\xfcller"), Err(UnsupportedEncoding { line: 2 }));
        assert_eq!(
            decode(b"\xff\xfe\0\0a\0\0\0"),
            Err(UnsupportedEncoding { line: 1 })
        );
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(UnsupportedEncoding { line: 2 }));
    }
}
