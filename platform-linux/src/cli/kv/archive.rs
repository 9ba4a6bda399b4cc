//! The file of an export. Each line is one object of JSON:
//!
//! ```text
//! {"ostrakon_export":1,"revision":7}
//! {"key":"town","value":"Delphi"}
//! {"key":"blob","value_hex":"ff00","lease":"1f"}
//! {"keys":2,"lost_blocks":0,"crc32c":1234567890}
//! ```
//!
//! The checksum covers all lines before the last one.

use std::io::{self, BufRead, Read, Write};

use ostrakon_core::store::{KEY_BYTES_MAX, REQUEST_BYTES_LIMIT};
use serde_json::{Value, json};

use super::print::lease_name;
use crate::kv::{Entry, LeaseId};
use crate::untrusted::printable_json;

const VERSION: u64 = 1;

/// An escape of JSON takes six bytes for one.
const LINE_BYTES_MAX: u64 = 7 * REQUEST_BYTES_LIMIT as u64;

/// Sets the field `name` if the bytes are UTF-8, and `name_hex` if they are not.
pub(super) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = |&byte: &u8| [byte >> 4, byte & 15].map(|half| char::from(DIGITS[usize::from(half)]));
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = String::from_iter(bytes.iter().flat_map(digits)).into(),
    }
}

fn bytes_of(object: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = object[name].as_str() {
        return Some(text.into());
    }
    let (pairs, []) = object[format!("{name}_hex")].as_str()?.as_bytes().as_chunks() else {
        return None;
    };
    let digit = |letter| char::from(letter).to_digit(16);
    pairs
        .iter()
        .map(|&[high, low]| Some((digit(high)? << 4 | digit(low)?) as u8))
        .collect()
}

/// Writes an export.
pub(super) struct Writer<W> {
    out: W,
    keys: u64,
    checksum: u32,
}

impl<W: Write> Writer<W> {
    pub(super) const fn new(out: W) -> Self {
        Self {
            out,
            keys: 0,
            checksum: 0,
        }
    }

    pub(super) fn begin(&mut self, revision: u64) -> io::Result<()> {
        self.line(&json!({ "ostrakon_export": VERSION, "revision": revision }))
    }

    pub(super) fn add(&mut self, entry: &Entry) -> io::Result<()> {
        let mut object = json!({});
        set_bytes(&mut object, "key", &entry.key);
        set_bytes(&mut object, "value", &entry.value);
        if entry.lease != LeaseId::NONE {
            object["lease"] = lease_name(entry.lease).into();
        }
        self.keys += 1;
        self.line(&object)
    }

    pub(super) fn finish(mut self, lost_blocks: usize) -> io::Result<()> {
        self.line(&json!({ "keys": self.keys, "lost_blocks": lost_blocks, "crc32c": self.checksum }))?;
        self.out.flush()
    }

    fn line(&mut self, object: &Value) -> io::Result<()> {
        let line = printable_json(&object.to_string()) + "\n";
        self.checksum = crc32c::crc32c_append(self.checksum, line.as_bytes());
        self.out.write_all(line.as_bytes())
    }
}

/// A key of an export.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) has_lease: bool,
}

/// Reads an export, and checks it.
pub(super) struct Reader<R> {
    input: R,
    lines: u64,
    checksum: u32,
    /// The damaged blocks that the export has left out. Its last line has this number.
    pub(super) lost_blocks: u64,
}

impl<R: BufRead> Reader<R> {
    pub(super) fn open(input: R) -> io::Result<Self> {
        let mut reader = Self {
            input,
            lines: 0,
            lost_blocks: 0,
            checksum: 0,
        };
        match reader.line()?["ostrakon_export"].as_u64() {
            Some(VERSION) => Ok(reader),
            _ => Err(reader.invalid("expected the first line of an export of this release")),
        }
    }

    /// `None` at the end of an export that is whole.
    pub(super) fn next_record(&mut self) -> io::Result<Option<Record>> {
        let (checksum, object) = (self.checksum, self.line()?);
        if object.get("crc32c").is_some() {
            self.lost_blocks = object["lost_blocks"].as_u64().unwrap_or(0);
            let is_whole = object["crc32c"] == checksum && self.input.fill_buf()?.is_empty();
            return match is_whole {
                true => Ok(None),
                false => Err(self.invalid("the checksum does not match: the export was changed or damaged")),
            };
        }
        let key = bytes_of(&object, "key").filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()));
        let pair = key.zip(bytes_of(&object, "value"));
        let (key, value) = pair.ok_or_else(|| self.invalid("expected a key and its value"))?;
        let has_lease = object.get("lease").is_some();
        Ok(Some(Record {
            key,
            value,
            has_lease,
        }))
    }

    fn line(&mut self) -> io::Result<Value> {
        let mut line = Vec::new();
        self.lines += 1;
        if (&mut self.input)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
            == 0
        {
            return Err(self.invalid("the export ends too early"));
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &line);
        serde_json::from_slice(&line).map_err(|_| self.invalid("expected JSON: the export is cut or damaged"))
    }

    fn invalid(&self, why: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("line {}: {why}", self.lines))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Vec<Record>> {
        let mut reader = Reader::open(bytes)?;
        std::iter::from_fn(|| reader.next_record().transpose()).collect()
    }

    #[test]
    fn any_bytes_come_back_and_a_cut_or_changed_export_is_refused() {
        let pairs: [(&[u8], &[u8]); 3] = [(b"crc32c", b""), (b"\xff\n", b"a\0\n\x1b"), (b"k", b"\xc3\x28")];
        let (mut bytes, mut expected) = (Vec::new(), Vec::new());
        let mut writer = Writer::new(&mut bytes);
        writer.begin(7).unwrap();
        for (lease, (key, value)) in (0..).zip(pairs) {
            let (key, value, has_lease) = (key.to_vec(), value.to_vec(), lease > 0);
            let entry = Entry {
                key: key.clone(),
                value: value.clone(),
                created: 1,
                modified: 1,
                version: 1,
                lease: LeaseId(lease),
            };
            writer.add(&entry).unwrap();
            expected.push(Record {
                key,
                value,
                has_lease,
            });
        }
        writer.finish(0).unwrap();
        assert_eq!(read(&bytes).unwrap(), expected);
        assert!((0..bytes.len() - 1).all(|length| read(&bytes[..length]).is_err()));
        assert!(read(&bytes.repeat(2)).is_err());
        let last_line = bytes
            .trim_ascii_end()
            .iter()
            .rposition(|&byte| byte == b'\n')
            .unwrap();
        for at in 0..last_line {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(read(&changed).is_err(), "byte {at}");
        }
    }
}
