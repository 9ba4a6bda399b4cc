//! Escapes untrusted text for terminals and logs.
//!
//! Names and parameters on the device, network messages and fence agent output may contain anything.
//! Terminals interpret escape sequences, and line breaks can forge log lines, so pass all such text
//! through [`printable`] before printing it.

use std::fmt::Write;
use std::path::Path;

/// Escapes control characters and invisible formatting characters. Invalid UTF-8 becomes `\xNN`.
pub fn printable(bytes: impl AsRef<[u8]>) -> String {
    let mut text = String::new();
    for chunk in bytes.as_ref().utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_visible(letter) {
                text.push(letter);
            } else {
                text.extend(letter.escape_default());
            }
        }
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("a String takes everything");
        }
    }
    text
}

/// Like [`printable`], for a log message. Only a line break before an indented line stays, because that cannot
/// pass for another message.
#[doc(hidden)]
pub fn printable_message(message: &str) -> String {
    const CONTINUATION: &str = "\n  ";
    let lines: Vec<_> = message.split(CONTINUATION).map(printable).collect();
    lines.join(CONTINUATION)
}

/// Joins lines, and escapes each with [`printable`].
#[doc(hidden)]
pub fn printable_lines(lines: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let lines: Vec<_> = lines.into_iter().map(printable).collect();
    lines.join("\n")
}

/// What [`shorten`] puts in place of the text that it omits.
#[doc(hidden)]
pub const OMISSION: &str = " [...] ";

/// Shortens a message to `chars_max` characters. It omits the middle, because the start names the subject, and
/// the end has a program's own error or the remedy.
#[doc(hidden)]
pub fn shorten(text: &str, chars_max: usize) -> String {
    let count = text.chars().count();
    if count <= chars_max || chars_max <= OMISSION.len() {
        return text.chars().take(chars_max).collect();
    }

    let kept = chars_max - OMISSION.len();
    // The start gets two fifths of the remaining characters, and the end gets the rest.
    let head = text.chars().take(kept * 2 / 5);
    let tail = text.chars().skip(count - (kept - kept * 2 / 5));
    head.chain(OMISSION.chars()).chain(tail).collect()
}

/// Quotes and joins arguments into a shell command line.
#[doc(hidden)]
pub fn shell_line(arguments: &[impl AsRef<str>]) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter
        .join(arguments.iter().map(AsRef::as_ref))
        .expect("every character is allowed")
}

/// Shell-quotes a path, for commands that a message suggests. Unprintable characters need the form `$'...'`.
#[doc(hidden)]
pub fn shell_word(path: impl AsRef<Path>) -> String {
    let path = path.as_ref().to_string_lossy();
    if path.chars().all(is_visible) {
        return shell_line(&[path]);
    }

    let mut word = "$'".to_owned();
    for byte in path.bytes() {
        if byte.is_ascii_graphic() && !b"\\'".contains(&byte) {
            word.push(byte.into());
        } else {
            write!(word, "\\{byte:03o}").expect("a String takes everything");
        }
    }
    word + "'"
}

/// Like [`printable`] for serialized JSON: uses `\uXXXX` escapes, so the parsed value is unchanged.
pub fn printable_json(json: &str) -> String {
    // An export has millions of lines, most of which are plain ASCII.
    if json.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return json.to_owned();
    }

    let mut text = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_visible(letter) {
            text.push(letter);
            continue;
        }
        // JSON escapes are UTF-16 units, so a character above U+FFFF takes two.
        for unit in letter.encode_utf16(&mut [0; 2]) {
            write!(text, "\\u{unit:04x}").expect("a String takes everything");
        }
    }
    text
}

/// False for control, zero-width and bidirectional formatting characters.
fn is_visible(letter: char) -> bool {
    let invisible = matches!(
        letter,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}'
    );
    !letter.is_control() && !invisible
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_unprintable_characters() {
        for (bytes, text) in [
            (&b"node-7 = 10.0.0.1"[..], "node-7 = 10.0.0.1"),
            ("größe 大".as_bytes(), "größe 大"),
            (b"\x1b[2Jgone\n", "\\u{1b}[2Jgone\\n"),
            ("c1 \u{9b}31m".as_bytes(), "c1 \\u{9b}31m"),
            ("ab\u{202e}cd\u{200b}".as_bytes(), "ab\\u{202e}cd\\u{200b}"),
            (b"\xff\x00z\xc3", "\\xff\\u{0}z\\xc3"),
            (b"", ""),
        ] {
            assert_eq!(printable(bytes), text);
        }
    }

    #[test]
    fn shortened_message_keeps_its_start_and_its_end() {
        let text = format!("agent: {}: bad certificate", "ä".repeat(300));
        let short = shorten(&text, 60);
        assert!(
            short.starts_with("agent: ") && short.ends_with(": bad certificate"),
            "{short}"
        );
        for chars_max in 0..400 {
            assert_eq!(shorten(&text, chars_max).chars().count(), chars_max.min(324));
        }
    }

    #[test]
    fn quotes_path_as_one_shell_word() {
        assert_eq!(shell_word("/dev/sdb"), "/dev/sdb");
        assert_eq!(shell_word("my disk; reboot"), "'my disk; reboot'");
        assert_eq!(shell_word("a'\n1"), r"$'a\047\0121'");
    }

    #[test]
    fn json_escapes_terminal_controls_losslessly() {
        let value = serde_json::json!({ "said": "\u{1b}[2J\u{9b}31m\n größe \u{202e}\u{e0001}" });
        let text = printable_json(&value.to_string());
        assert!(text.chars().all(is_visible), "{text:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
