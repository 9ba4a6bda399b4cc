//! Turns the JSON objects of an import into key records. The input may be an export, whose checksum is
//! verified here, plain objects with `key` and `value`, or the output of `etcdctl get -w json`.

use std::io::{self, BufRead};

use base64::prelude::{BASE64_STANDARD, Engine};
use ostrakon_host::kv::LeaseId;
use ostrakon_offline::archive::{Gaps, Users, Version, Writer, bytes_of, users_of};
use serde_json::Value;
use serde_json::error::Category;

use super::objects::each_object;
use crate::kv::lease::parse_lease;

const KINDS: &str = "expected an export, an etcd snapshot, lines such as \
    {\"key\":\"a\",\"value\":\"b\"}, or the output of `etcdctl get -w json`";

/// The JSON parser reports another encoding as a syntax error.
const ENCODINGS: &str = "If the file is neither UTF-8 nor UTF-16 with a byte order mark, save it as UTF-8";

const CONSUL: &str = "found \"flags\", as in an export of Consul, whose values are in base64; expected plain \
    values. If they are all text, convert the file with `jq -c '.[] | {key, value: (.value | @base64d)}'`";

const KEYS_ONLY: &str = "an etcdctl response has keys, but no value: run etcdctl without --keys-only. If its \
    values really are empty, get them in one response with a key that has a value, or import a snapshot";

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) lease: LeaseId,
    /// The create revision of a key whose lease the input has.
    pub(super) created: Option<u64>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Item {
    Key(Record),
    Lease { id: LeaseId, time_ms: u64 },
}

/// Metadata about the source of an import.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    /// The revision of the store that the keys come from.
    pub(super) revision: Option<u64>,
    pub(super) gaps: Gaps,
    /// The export is complete, but its checksum does not match.
    pub(super) is_changed: bool,
    pub(super) users: Users,
    /// Whether keys keep their leases.
    pub(super) has_leases: bool,
}

/// The parser's position in the input.
enum Stage {
    Start,
    /// Expects the users line of an export. Holds the version and the revision from the header.
    Users(Version, u64),
    /// Inside an export. Re-encodes it to compute the checksum, so that reformatted JSON still matches.
    Export(Writer<io::Sink>),
    /// Plain objects or etcdctl output.
    Plain(EtcdKeys),
    End,
}

/// The keys in etcd's format since the end of the last etcdctl response.
#[derive(Default)]
struct EtcdKeys {
    count: u64,
    has_value: bool,
}

impl EtcdKeys {
    /// etcd omits an empty value, so nothing else tells a dump with `--keys-only` from a complete one.
    fn require_value(&self) -> Result<(), String> {
        if self.count > 0 && !self.has_value {
            return Err(KEYS_ONLY.to_owned());
        }
        Ok(())
    }
}

impl Stage {
    fn export(version: Version, revision: u64, users: &Users) -> Self {
        let mut writer = Writer::new(io::sink());
        writer
            .add_header(version, revision, users)
            .expect("a sink takes everything");
        Self::Export(writer)
    }
}

pub(super) fn read(
    input: impl BufRead,
    mut take: impl FnMut(Item) -> Result<(), String>,
) -> Result<Origin, String> {
    let mut stage = Stage::Start;
    let mut origin = Origin::default();
    let read = each_object(input, &mut |object, in_kvs| {
        step(&mut stage, &mut origin, &object, in_kvs)?.map_or(Ok(()), &mut take)
    });
    read.map_err(|error| match (error.classify(), &stage) {
        (Category::Eof, _) => format!("line {}: the input is truncated", error.line()),
        (Category::Syntax, Stage::Start) => format!("the input is not JSON ({error}); {KINDS}. {ENCODINGS}"),
        (Category::Syntax, _) => format!("invalid JSON: {error}. {ENCODINGS}"),
        (Category::Data | Category::Io, _) => error.to_string(),
    })?;

    match stage {
        Stage::Start => Err(format!("the input is empty; {KINDS}")),
        Stage::Users(..) | Stage::Export(_) => {
            Err("the export is truncated: its final checksum line is missing".to_owned())
        }
        Stage::Plain(keys) => keys.require_value().map(|()| origin),
        Stage::End => Ok(origin),
    }
}

/// Consumes one object, and returns it if it is a key or a lease. `in_kvs` is set inside etcdctl's key list.
fn step(
    stage: &mut Stage,
    origin: &mut Origin,
    object: &Value,
    in_kvs: bool,
) -> Result<Option<Item>, String> {
    let has = |name| object.get(name).is_some();
    // Within a stage, the arms that recognize an object by a field must precede the general arm.
    match stage {
        Stage::Start if has("ostrakon_export") => {
            let version = object["ostrakon_export"].as_u64().and_then(Version::of);
            origin.has_leases = version == Some(Version::WithLeases);
            origin.revision = object["revision"].as_u64();
            *stage = match version.zip(origin.revision) {
                Some((Version::Keys, revision)) => Stage::export(Version::Keys, revision, &origin.users),
                Some((version, revision)) => Stage::Users(version, revision),
                None => {
                    return Err(
                        "the export header is invalid or from a later release. Import it with the release \
                         that wrote it"
                            .to_owned(),
                    );
                }
            };
        }
        &mut Stage::Users(version, revision) => {
            origin.users = users_of(object).ok_or("the export's second line is not a valid user list")?;
            *stage = Stage::export(version, revision, &origin.users);
        }
        Stage::Start => {
            *stage = Stage::Plain(EtcdKeys::default());
            return step(stage, origin, object, in_kvs);
        }
        Stage::Export(writer) if has("crc32c") => {
            origin.is_changed = object["crc32c"] != writer.checksum();
            *stage = Stage::End;
            origin.gaps = Gaps::of(object);
        }
        Stage::Export(writer) if origin.has_leases && has("ttl_ms") => {
            let id = lease_of(object)?;
            let time_ms = (object["ttl_ms"].as_u64())
                .filter(|&time_ms| time_ms > 0 && writer.keeps(id))
                .ok_or("found an invalid lease, expected an ID in \"lease\" and a positive \"ttl_ms\"")?;
            writer.add_lease(id, time_ms).expect("a sink takes everything");
            return Ok(Some(Item::Lease { id, time_ms }));
        }
        Stage::Export(writer) => {
            let mut record = plain_record(object)?;
            let created = object["created"].as_u64().unwrap_or(0);
            record.created = writer.keeps(record.lease).then_some(created);
            writer
                .add(&record.key, &record.value, record.lease, created)
                .expect("a sink takes everything");
            return Ok(Some(Item::Key(record)));
        }
        // This is the response that encloses etcdctl's key list. It arrives after its keys.
        Stage::Plain(keys) if has("header") => {
            let mut names = object
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, _)| name.as_str());
            if let Some(name) = names.find(|name| !["header", "count", "more"].contains(name)) {
                return Err(format!(
                    "{KINDS}; found a different etcdctl response, with \"{name}\""
                ));
            }

            let keys = std::mem::take(keys);
            let found = keys.count;
            let counted = etcd_number(&object["count"]).unwrap_or(0);
            if object["more"] == true || (found == 0 && counted > 0) {
                return Err(format!(
                    "the etcdctl output has only {found} of {counted} keys: run etcdctl without --limit and \
                     --count-only"
                ));
            }
            keys.require_value()?;

            origin.revision = origin.revision.max(etcd_number(&object["header"]["revision"]));
        }
        Stage::Plain(_) if has("crc32c") => {
            return Err("the export has a checksum line, but its header line is missing".to_owned());
        }
        Stage::Plain(_) if has("key") && object["flags"].is_number() => {
            return Err(CONSUL.to_owned());
        }
        Stage::Plain(keys) if in_kvs || has("mod_revision") => {
            let record = etcd_record(object)?;
            keys.count += 1;
            keys.has_value |= !record.value.is_empty();
            origin.revision = origin.revision.max(etcd_number(&object["mod_revision"]));
            return Ok(Some(Item::Key(record)));
        }
        Stage::Plain(_) => return Ok(Some(Item::Key(plain_record(object)?))),
        Stage::End => {
            return Err(
                "found more data after the export's last line: import one export at a time".to_owned(),
            );
        }
    }
    Ok(None)
}

fn plain_record(object: &Value) -> Result<Record, String> {
    let field = |name| {
        bytes_of(object, name).ok_or_else(|| format!("{KINDS}; found an object without a string \"{name}\""))
    };
    Ok(Record {
        key: field("key")?,
        value: field("value")?,
        lease: lease_of(object)?,
        created: None,
    })
}

fn lease_of(object: &Value) -> Result<LeaseId, String> {
    let number = LeaseId(object["lease"].as_u64().unwrap_or(0));
    object["lease"].as_str().map_or(Ok(number), parse_lease)
}

/// etcdctl writes a 64-bit integer as a number, and etcd's HTTP API as a string.
fn etcd_number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// etcdctl omits an empty value, and the lease 0. Any lease becomes ID 1, because leased keys are skipped.
fn etcd_record(object: &Value) -> Result<Record, String> {
    let field = |name| {
        let text = object.get(name).map_or(Some(""), Value::as_str);
        text.and_then(|text| BASE64_STANDARD.decode(text).ok())
            .ok_or_else(|| format!("expected base64, as etcdctl writes it, in \"{name}\""))
    };
    let has_lease = object
        .get("lease")
        .is_some_and(|lease| lease != 0 && lease != "0");
    Ok(Record {
        key: field("key")?,
        value: field("value")?,
        lease: LeaseId(has_lease.into()),
        created: None,
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use ostrakon_offline::archive::{ENDED_LEASE_MS, Leases};

    use super::*;

    fn all(input: impl BufRead) -> Result<(Vec<Record>, Option<u64>), String> {
        let mut records = Vec::new();
        let origin = read(input, |item| {
            if let Item::Key(record) = item {
                records.push(record);
            }
            Ok(())
        })?;
        (!origin.is_changed)
            .then_some((records, origin.revision))
            .ok_or_else(String::new)
    }

    fn record(key: &[u8], value: &[u8], lease: u64) -> Record {
        Record {
            key: key.to_vec(),
            value: value.to_vec(),
            lease: LeaseId(lease),
            created: None,
        }
    }

    fn users() -> Users {
        Users {
            directory: b"root\xff".to_vec(),
            is_enforced: true,
        }
    }

    fn export(users: &Users) -> (String, Vec<Record>) {
        let records = vec![
            record(b"crc32c", b"", 0),
            record(b"\xff\n", "ü😀\0\n\x1b".as_bytes(), 1),
            record(b"k", b"\xc3\x28", 2),
        ];
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.begin(7, users, &Leases::new()).unwrap();
        for each in &records {
            writer.add(&each.key, &each.value, each.lease, 5).unwrap();
        }
        writer.finish(Gaps::default()).unwrap();
        (String::from_utf8(bytes).unwrap(), records)
    }

    #[test]
    fn import_accepts_utf8_utf16_and_any_formatting() {
        let (text, records) = export(&Users::default());
        let mut objects: Value = text.lines().map(|line| line.parse::<Value>().unwrap()).collect();
        objects.sort_all_objects();
        let indented: String = objects
            .as_array()
            .unwrap()
            .iter()
            .map(|object| format!("{object:#}\n\n"))
            .collect();
        let windows = text.replace('\n', "\r\n");
        let expected = Ok((records, Some(7)));
        for saved in [text.trim(), &windows, &indented, &objects.to_string()] {
            assert_eq!(all(saved.as_bytes()), expected, "{saved}");
            let saved = format!("\u{feff}{saved}");
            assert_eq!(all(saved.as_bytes()), expected, "{saved}");
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(
                    all(&saved.encode_utf16().flat_map(unit).collect::<Vec<_>>()[..]),
                    expected,
                    "{saved}"
                );
            }
        }
    }

    #[test]
    fn import_refuses_other_encodings() {
        let units = "\u{feff}{\"key\":\"a\",\"value\":\"😀\"}".encode_utf16();
        let is_kept = |unit: &u16| !(0xdc00..0xe000).contains(unit);
        let unpaired_surrogate: Vec<u8> = units.filter(is_kept).flat_map(u16::to_le_bytes).collect();

        for bytes in [
            &b"{\"key\":\"a\",\"value\":\"M\xfcller\"}"[..],
            b"\xef\xbb\xbf{\"key\":\"a\",\"value\":\"M\xfcller\"}",
            b"{\0}\0",
            &unpaired_surrogate,
        ] {
            assert!(all(bytes).unwrap_err().ends_with(ENCODINGS), "{bytes:?}");
        }
    }

    #[test]
    fn export_uses_version_2_only_with_users() {
        for (users, start) in [
            (
                Users::default(),
                "{\"ostrakon_export\":1,\"revision\":7}\n{\"key\"",
            ),
            (
                users(),
                "{\"ostrakon_export\":2,\"revision\":7}\n{\"users_hex\":\"726f6f74ff\",\"authentication\":true}\n",
            ),
        ] {
            let (text, _) = export(&users);
            assert!(text.starts_with(start), "{text}");
            let origin = read(text.as_bytes(), |_| Ok(())).unwrap();
            assert_eq!((origin.users, origin.is_changed), (users, false));
        }
    }

    #[test]
    fn export_has_the_lease_of_each_key_except_those_of_mounts() {
        let [live, ended, of_mount] = [1, 2, 1 << 63 | 3].map(LeaseId);
        let mut writer = Writer::new(Vec::new());
        let leases = Leases::from([(live, 60_000), (of_mount, 9)]);
        writer.begin(7, &Users::default(), &leases).unwrap();
        for lease in [live, ended, of_mount] {
            writer.add(b"k", b"v", lease, 5).unwrap();
        }
        let text = String::from_utf8(writer.finish(Gaps::default()).unwrap()).unwrap();

        let mut items = Vec::new();
        let origin = read(text.as_bytes(), |item| {
            items.push(item);
            Ok(())
        });

        let lease = |id, time_ms| Item::Lease { id, time_ms };
        let key = |id: LeaseId, created| {
            Item::Key(Record {
                created,
                ..record(b"k", b"v", id.0)
            })
        };
        let expected = [
            lease(live, 60_000),
            key(live, Some(5)),
            lease(ended, ENDED_LEASE_MS),
            key(ended, Some(5)),
            key(of_mount, None),
        ];
        assert_eq!((&items[..], origin.unwrap().is_changed), (&expected[..], false));
        for (old, new) in [
            ("60000", "60001"),
            ("60000", "0"),
            ("\"created\":5", "\"created\":6"),
        ] {
            assert!(all(text.replace(old, new).as_bytes()).is_err(), "{new}");
        }
    }

    #[test]
    fn refuses_export_of_consul() {
        let consul = br#"[{"key":"town","flags":0,"value":"RGVscGhp"}]"#;
        assert!(all(&consul[..]).unwrap_err().contains("Consul"));
    }

    #[test]
    fn rejects_truncated_or_modified_export() {
        let (text, _) = export(&users());
        let bytes = text.trim().as_bytes();
        assert!((0..bytes.len()).all(|at| all(&bytes[..at]).is_err() && all(&bytes[at + 1..]).is_err()));
        assert!(all(&bytes.repeat(2)[..]).is_err());
        for at in 0..text.trim().rfind('\n').unwrap() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert!(all(&changed[..]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn imports_etcdctl_and_plain_json() {
        let etcd = r#"{"header":{"revision":9},"kvs":[{"key":"YQ==","value":"/w=="},{"key":"Yg==","lease":7}],"count":2}"#;
        assert_eq!(
            all(etcd.as_bytes()),
            Ok((vec![record(b"a", b"\xff", 0), record(b"b", b"", 1)], Some(9)))
        );
        assert!(
            all(etcd.replace("\"count", "\"more\":true,\"count").as_bytes())
                .unwrap_err()
                .contains("--limit")
        );
        assert_eq!(
            all(&br#"{"key":"YQ==","value":"b"}"#[..]),
            Ok((vec![record(b"YQ==", b"b", 0)], None))
        );
    }

    mod slow {
        use super::*;

        #[test]
        #[ignore = "slow"]
        fn endless_input_is_rejected() {
            for (start, byte) in [("", 0), ("", b'y'), ("", b'['), ("{\"key\":\"", b'a')] {
                assert!(all(io::BufReader::new(start.as_bytes().chain(io::repeat(byte)))).is_err());
            }
        }
    }
}
