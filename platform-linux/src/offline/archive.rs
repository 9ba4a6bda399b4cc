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

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use ostrakon_core::store::LeaseId;
use serde_json::{Value, json};

use crate::untrusted::printable_json;

/// An export without users keeps version 1, so that every release can import it.
pub(crate) const VERSION_WITHOUT_USERS: u64 = 1;
pub(crate) const VERSION_WITH_USERS: u64 = 2;

/// The private value that holds the users.
pub(crate) const USERS_SLOT: u8 = 0;

/// The users and roles of a store. The other private values are specific to a volume, and are not backed up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Users {
    /// The encoded users and roles. Only the etcd gateway interprets them.
    pub directory: Vec<u8>,
    /// Whether authentication is enabled. The store calls this flag its guard.
    pub is_enforced: bool,
}

impl Users {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

pub(crate) fn lease_name(lease: LeaseId) -> String {
    format!("{:x}", lease.0)
}

/// Sets the field `name` if the bytes are UTF-8, and `name_hex` if they are not.
pub(crate) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = HEX.encode(bytes).into(),
    }
}

/// The reverse of [`set_bytes`].
pub(crate) fn bytes_of(object: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = object[name].as_str() {
        return Some(text.into());
    }
    let digits = object[format!("{name}_hex")].as_str()?;
    HEX.decode(digits.as_bytes()).ok()
}

/// Reads the second line of an export with users.
pub(crate) fn users_of(object: &Value) -> Option<Users> {
    Some(Users {
        directory: bytes_of(object, "users")?,
        is_enforced: object["authentication"].as_bool()?,
    })
}

/// Writes an export.
pub(crate) struct Writer<W> {
    out: W,
    keys: u64,
    checksum: u32,
}

impl<W: Write> Writer<W> {
    pub(crate) const fn new(out: W) -> Self {
        Self {
            out,
            keys: 0,
            checksum: 0,
        }
    }

    pub(crate) fn begin(&mut self, revision: u64, users: &Users) -> io::Result<()> {
        if users.is_empty() {
            return self.line(&json!({ "ostrakon_export": VERSION_WITHOUT_USERS, "revision": revision }));
        }
        self.line(&json!({ "ostrakon_export": VERSION_WITH_USERS, "revision": revision }))?;
        self.line(&json!({ "users_hex": HEX.encode(&users.directory), "authentication": users.is_enforced }))
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> io::Result<()> {
        let mut object = json!({});
        set_bytes(&mut object, "key", key);
        set_bytes(&mut object, "value", value);
        if lease != LeaseId::NONE {
            object["lease"] = lease_name(lease).into();
        }
        self.keys += 1;
        self.line(&object)
    }

    pub(crate) const fn checksum(&self) -> u32 {
        self.checksum
    }

    pub(crate) fn finish(mut self, lost_blocks: usize) -> io::Result<W> {
        self.line(&json!({ "keys": self.keys, "lost_blocks": lost_blocks, "crc32c": self.checksum }))?;
        Ok(self.out)
    }

    fn line(&mut self, object: &Value) -> io::Result<()> {
        let line = printable_json(&object.to_string()) + "\n";
        self.checksum = crc32c::crc32c_append(self.checksum, line.as_bytes());
        self.out.write_all(line.as_bytes())
    }
}
