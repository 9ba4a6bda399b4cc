//! The file of `ostrakon state export`, as docs/internals/formats.md specifies it.

use std::io::Read;

use ostrakon_core::durable::{Label, Stored};

use super::State;
use crate::checksum;
use crate::compression::decompressor;

const MAGIC: [u8; 8] = *b"OSTRAPPL";

/// An export has the version of its image's format.
const VERSION_MAX: u32 = 2;

/// The magic, the version, the label and the image's length.
const HEADER_BYTES: usize = 52;
const CHECKSUM_BYTES: usize = 4;

/// Above the image of the largest application with the most clients.
const FILE_BYTES_MAX: u64 = 64 << 20;

pub fn encode(state: &State) -> Vec<u8> {
    let length = state.image().len() as u32;
    let parts: [&[u8]; 5] = [
        &MAGIC,
        &u32::from(state.format()).to_le_bytes(),
        &state.label().to_bytes(),
        &length.to_le_bytes(),
        state.image(),
    ];
    let mut bytes = parts.concat();
    bytes.extend(checksum(&bytes).to_le_bytes());
    bytes
}

pub fn decode(input: impl Read) -> Result<State, String> {
    let mut bytes = Vec::new();
    input
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(|error| error.to_string())?;
    if let Some(unpack) = decompressor(&bytes) {
        return Err(format!(
            "this is compressed: run `{unpack} FILE | ostrakon state import DEVICE`"
        ));
    } else if !MAGIC.starts_with(&bytes[..bytes.len().min(MAGIC.len())]) {
        return Err(
            "this is not an export of an application's state; expected a file that `state export` has written. \
                    For a store's export, use `ostrakon kv import`"
                .to_owned(),
        );
    }

    let (version, label, length) =
        split_header(&bytes).ok_or_else(|| truncated(bytes.len(), HEADER_BYTES))?;
    if !(1..=VERSION_MAX).contains(&version) {
        return Err(format!(
            "the export has format version {version}, expected 1 to {VERSION_MAX}. Import it with the release that wrote it"
        ));
    }

    let end = HEADER_BYTES.saturating_add(length as usize);
    let (covered, (crc, rest)) = (bytes.split_at_checked(end))
        .and_then(|(covered, rest)| Some((covered, rest.split_at_checked(CHECKSUM_BYTES)?)))
        .ok_or_else(|| truncated(bytes.len(), end.saturating_add(CHECKSUM_BYTES)))?;
    if crc != checksum(covered).to_le_bytes() {
        return Err("the export is corrupt: its checksum does not match. Use another copy".to_owned());
    }
    // Tapes and `dd` pad with zeros, and editors add a newline.
    if rest.iter().any(|&byte| byte != 0 && !byte.is_ascii_whitespace()) {
        return Err(format!(
            "an intact export is followed by {} other bytes; expected one export. Cut the file after byte {}",
            rest.len(),
            end + CHECKSUM_BYTES
        ));
    }

    Stored::new(label, covered[HEADER_BYTES..].to_vec()).ok_or_else(|| {
        "the export has a valid checksum, but a malformed state. Use another export".to_owned()
    })
}

fn truncated(found: usize, expected: usize) -> String {
    format!("the export is truncated: it has {found} bytes, expected at least {expected}. Use another copy")
}

/// The format version, the label and the image's length.
fn split_header(bytes: &[u8]) -> Option<(u32, Label, u32)> {
    let (version, rest) = bytes.get(MAGIC.len()..)?.split_first_chunk()?;
    let (label, rest) = rest.split_first_chunk()?;
    let length = rest.first_chunk()?;
    Some((
        u32::from_le_bytes(*version),
        Label::from_bytes(*label),
        u32::from_le_bytes(*length),
    ))
}
