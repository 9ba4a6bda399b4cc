//! The backup format that `kv export` writes and `kv import` reads. Each line is a JSON object:
//!
//! ```text
//! {"ostrakon_export":3,"revision":7}
//! {"users_hex":"0a06ff","authentication":true}
//! {"lease":"1f","ttl_ms":60000}
//! {"key":"blob","value_hex":"ff00","lease":"1f","created":5}
//! {"key":"town","value":"Delphi"}
//! {"keys":2,"lost_blocks":0,"crc32c":1234567890}
//! ```
//!
//! `docs/internals/formats.md` specifies it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use ostrakon_core::store::LeaseId;
use ostrakon_linux_shim::untrusted::printable_json;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};

/// An export has the lowest version that can hold it, so that as many releases as possible can import it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    Keys = 1,
    WithUsers = 2,
    WithLeases = 3,
}

impl Version {
    pub fn of(number: u64) -> Option<Self> {
        [Self::Keys, Self::WithUsers, Self::WithLeases]
            .into_iter()
            .find(|&version| version as u64 == number)
    }
}

/// The TTL of each lease, in milliseconds.
pub type Leases = BTreeMap<LeaseId, u64>;

/// The TTL that a backup gives to a lease that has ended since the backup's revision.
pub const ENDED_LEASE_MS: u64 = 1_000;

/// Tells the operator about the leases that have [`ENDED_LEASE_MS`] in an export of a past revision.
pub fn describe_ended_leases(count: u64) -> String {
    format!(
        "leases that have ended since the exported revision: {count}. Their TTL is unknown, so their keys are \
         deleted a second after an import. To keep those keys, raise \"ttl_ms\":{ENDED_LEASE_MS} in the export, \
         and import it with --edited into a newly formatted volume. For a store that is in use, add --force, and \
         if the import names leases that must end, end them and repeat it"
    )
}

/// Over 100,000 years. Tools such as `jq` round larger numbers.
const LEASE_MS_MAX: u64 = 1 << 52;

/// The *private value* (metadata outside the key space) that holds the users.
pub const USERS_SLOT: u8 = 0;

/// The users and roles of a store. The other private values are specific to a volume, and are not backed up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Users {
    /// The encoded users and roles. Only the etcd gateway interprets them.
    pub directory: Vec<u8>,
    /// Whether authentication is enabled. The store calls this flag its guard.
    pub is_enforced: bool,
}

impl Users {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What an export may lack. Its last line records that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Gaps {
    /// The number of corrupt blocks that were skipped.
    pub lost_blocks: u64,
    pub has_unfinished_import: bool,
    /// Whether the source was a replica that is not known to be current.
    pub may_be_out_of_date: bool,
    /// The leases whose TTL is unknown, because they have ended since a past revision.
    pub ended_leases: u64,
}

impl Gaps {
    /// Reads the last line of an export.
    pub fn of(object: &Value) -> Self {
        Self {
            lost_blocks: object["lost_blocks"].as_u64().unwrap_or(0),
            has_unfinished_import: object["unfinished_import"] == true,
            may_be_out_of_date: object["out_of_date"] == true,
            ended_leases: object["ended_leases"].as_u64().unwrap_or(0),
        }
    }

    pub const fn may_lack_keys(self) -> bool {
        self.lost_blocks > 0 || self.has_unfinished_import || self.may_be_out_of_date
    }
}

pub fn lease_name(lease: LeaseId) -> String {
    format!("{:x}", lease.0)
}

/// The field `name` if the bytes are UTF-8, and `name_hex` if they are not.
fn field<'a>(name: &'a str, bytes: &'a [u8]) -> (Cow<'a, str>, Cow<'a, str>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.into(), text.into()),
        Err(_) => (format!("{name}_hex").into(), HEX.encode(bytes).into()),
    }
}

/// Adds that `field` to an object.
pub fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    let (name, text) = field(name, bytes);
    object[&*name] = text.into();
}

/// The reverse of [`set_bytes`].
pub fn bytes_of(object: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = object[name].as_str() {
        return Some(text.into());
    }
    let digits = object[format!("{name}_hex")].as_str()?;
    HEX.decode(digits.as_bytes()).ok()
}

/// Reads the second line of an export with users.
pub fn users_of(object: &Value) -> Option<Users> {
    Some(Users {
        directory: bytes_of(object, "users")?,
        is_enforced: object["authentication"].as_bool()?,
    })
}

/// The line of one key. Building a `Value` for each would take most of an export's time.
struct KeyLine<'a> {
    key: &'a [u8],
    value: &'a [u8],
    lease: LeaseId,
    created: Option<u64>,
}

impl Serialize for KeyLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, text) in [field("key", self.key), field("value", self.value)] {
            object.serialize_entry(&name, &text)?;
        }
        if self.lease != LeaseId::NONE {
            object.serialize_entry("lease", &lease_name(self.lease))?;
        }
        if let Some(created) = self.created {
            object.serialize_entry("created", &created)?;
        }
        object.end()
    }
}

/// Writes an export.
pub struct Writer<W> {
    out: W,
    version: Version,
    written_leases: BTreeSet<LeaseId>,
    keys: u64,
    checksum: u32,
    /// The buffer for one line.
    json: Vec<u8>,
}

impl<W: Write> Writer<W> {
    pub const fn new(out: W) -> Self {
        Self {
            out,
            version: Version::Keys,
            written_leases: BTreeSet::new(),
            keys: 0,
            checksum: 0,
            json: Vec::new(),
        }
    }

    /// Writes all that precedes the keys.
    pub fn begin(&mut self, revision: u64, users: &Users, leases: &Leases) -> io::Result<()> {
        // Skip the leases that are tied to a client's membership: a restored store has none of these clients.
        let mut leases = leases.iter().filter(|(id, _)| !id.is_of_mount()).peekable();
        let version = match leases.peek() {
            Some(_) => Version::WithLeases,
            None if users.is_empty() => Version::Keys,
            None => Version::WithUsers,
        };

        self.add_header(version, revision, users)?;
        leases.try_for_each(|(&id, &time_ms)| self.add_lease(id, time_ms))
    }

    pub fn add_header(&mut self, version: Version, revision: u64, users: &Users) -> io::Result<()> {
        self.version = version;
        self.line(&json!({ "ostrakon_export": version as u64, "revision": revision }))?;
        if version == Version::Keys {
            return Ok(());
        }
        self.line(&json!({ "users_hex": HEX.encode(&users.directory), "authentication": users.is_enforced }))
    }

    pub fn add_lease(&mut self, id: LeaseId, time_ms: u64) -> io::Result<()> {
        self.written_leases.insert(id);
        self.line(&json!({ "lease": lease_name(id), "ttl_ms": time_ms.min(LEASE_MS_MAX) }))
    }

    /// Whether an import restores the keys of this lease with it.
    pub fn keeps(&self, lease: LeaseId) -> bool {
        self.version == Version::WithLeases && lease != LeaseId::NONE && !lease.is_of_mount()
    }

    /// `created` is the key's create revision, which decides who holds an etcd lock.
    pub fn add(&mut self, key: &[u8], value: &[u8], lease: LeaseId, created: u64) -> io::Result<()> {
        let created = self.keeps(lease).then_some(created);
        // The key's lease was missing from the list of leases, so it has ended since the backup's revision.
        if created.is_some() && !self.written_leases.contains(&lease) {
            self.add_lease(lease, ENDED_LEASE_MS)?;
        }

        self.keys += 1;
        self.line(&KeyLine {
            key,
            value,
            lease,
            created,
        })
    }

    pub const fn checksum(&self) -> u32 {
        self.checksum
    }

    pub fn finish(mut self, gaps: Gaps) -> io::Result<W> {
        let mut object =
            json!({ "keys": self.keys, "lost_blocks": gaps.lost_blocks, "crc32c": self.checksum });
        if gaps.has_unfinished_import {
            object["unfinished_import"] = true.into();
        }
        if gaps.may_be_out_of_date {
            object["out_of_date"] = true.into();
        }
        if gaps.ended_leases > 0 {
            object["ended_leases"] = gaps.ended_leases.into();
        }

        self.line(&object)?;
        Ok(self.out)
    }

    fn line(&mut self, object: &impl Serialize) -> io::Result<()> {
        self.json.clear();
        serde_json::to_writer(&mut self.json, object)?;
        let line = printable_json(std::str::from_utf8(&self.json).expect("JSON is UTF-8"));

        for part in [line.as_bytes(), b"\n"] {
            self.checksum = crc32c::crc32c_append(self.checksum, part);
            self.out.write_all(part)?;
        }
        Ok(())
    }
}
