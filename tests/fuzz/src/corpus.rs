//! The corpus: a few inputs for each target, one in each line, as hexadecimal digits.
//!
//! It holds inputs that have broken a target, and the smallest inputs that reach code which random
//! bytes seldom reach.

use crate::Target;

/// The corpus of a target as text.
fn text(target: &Target) -> &'static str {
    match target.name {
        "blocks" => include_str!("../corpus/blocks.txt"),
        "messages" => include_str!("../corpus/messages.txt"),
        "image" => include_str!("../corpus/image.txt"),
        "cluster" => include_str!("../corpus/cluster.txt"),
        "store" | "maintenance" => include_str!("../corpus/store.txt"),
        "durable" => include_str!("../corpus/durable.txt"),
        "mirror" => include_str!("../corpus/mirror.txt"),
        other => panic!("{other} has no corpus"),
    }
}

/// The inputs of a target.
///
/// # Panics
/// If a line is not an input.
pub fn inputs(target: &Target) -> Vec<Vec<u8>> {
    let lines = text(target).lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            parse(line).unwrap_or_else(|| panic!("{}: {line:?} is not a hexadecimal input", target.name))
        })
        .collect()
}

/// Formats an input as a line of the corpus.
pub fn line(input: &[u8]) -> String {
    input.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses a line of the corpus.
pub fn parse(line: &str) -> Option<Vec<u8>> {
    let digits = line.as_bytes();
    let pairs = digits.chunks(2).map(|pair| {
        let pair = str::from_utf8(pair).ok().filter(|pair| pair.len() == 2)?;
        u8::from_str_radix(pair, 16).ok()
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corpus_lines_round_trip() {
        assert_eq!(parse(&line(&[0, 1, 0xfe])), Some(vec![0, 1, 0xfe]));
        assert_eq!(parse("0"), None);
        assert_eq!(parse("0g"), None);
    }
}
