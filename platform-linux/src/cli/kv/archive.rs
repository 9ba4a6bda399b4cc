//! The backup format that `kv export` writes and `kv import` reads. Each line is a JSON object:
//!
//! ```text
//! {"ostrakon_export":1,"revision":7}
//! {"key":"town","value":"Delphi"}
//! {"key":"blob","value_hex":"ff00","lease":"1f"}
//! {"keys":2,"lost_blocks":0,"crc32c":1234567890}
//! ```
//!
//! The checksum covers all lines before the last one. An export with users has version 2, and this
//! second line:
//!
//! ```text
//! {"users_hex":"0a06ff","authentication":true}
//! ```

use std::io::{self, Write};

use serde_json::{Value, json};

use super::print::lease_name;
use super::users::Users;
use crate::kv::LeaseId;
use crate::untrusted::printable_json;

/// An export without users keeps version 1, so that every release can import it.
pub(super) const VERSION_WITHOUT_USERS: u64 = 1;
pub(super) const VERSION_WITH_USERS: u64 = 2;

fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = |&byte: &u8| [byte >> 4, byte & 15].map(|half| char::from(DIGITS[usize::from(half)]));
    bytes.iter().flat_map(digits).collect()
}

/// Sets the field `name` if the bytes are UTF-8, and `name_hex` if they are not.
pub(super) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = hex(bytes).into(),
    }
}

/// The reverse of [`set_bytes`].
pub(super) fn bytes_of(object: &Value, name: &str) -> Option<Vec<u8>> {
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

/// Reads the second line of an export with users.
pub(super) fn users_of(object: &Value) -> Option<Users> {
    Some(Users {
        directory: bytes_of(object, "users")?,
        is_enforced: object["authentication"].as_bool()?,
    })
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

    pub(super) fn begin(&mut self, revision: u64, users: &Users) -> io::Result<()> {
        if users.is_empty() {
            return self.line(&json!({ "ostrakon_export": VERSION_WITHOUT_USERS, "revision": revision }));
        }
        self.line(&json!({ "ostrakon_export": VERSION_WITH_USERS, "revision": revision }))?;
        self.line(&json!({ "users_hex": hex(&users.directory), "authentication": users.is_enforced }))
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> io::Result<()> {
        let mut object = json!({});
        set_bytes(&mut object, "key", key);
        set_bytes(&mut object, "value", value);
        if lease != LeaseId::NONE {
            object["lease"] = lease_name(lease).into();
        }
        self.keys += 1;
        self.line(&object)
    }

    pub(super) const fn checksum(&self) -> u32 {
        self.checksum
    }

    pub(super) fn finish(mut self, lost_blocks: usize) -> io::Result<W> {
        self.line(&json!({ "keys": self.keys, "lost_blocks": lost_blocks, "crc32c": self.checksum }))?;
        Ok(self.out)
    }

    fn line(&mut self, object: &Value) -> io::Result<()> {
        let line = printable_json(&object.to_string()) + "\n";
        self.checksum = crc32c::crc32c_append(self.checksum, line.as_bytes());
        self.out.write_all(line.as_bytes())
    }
}
