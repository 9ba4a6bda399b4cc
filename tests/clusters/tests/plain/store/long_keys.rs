//! Long keys in backups and repairs.

use std::collections::BTreeMap;
use std::fs;

use ostrakon_linux::kv::{Connection, Keys, LeaseId, Op};
use serde_json::Value;

use super::Site;

type Content = Vec<(String, String)>;

/// Sixty keys share all their branches, and six share nothing. One value has its own pages.
fn content() -> Content {
    let shared = (0..60).map(|number| format!("{}{number:0<400}.{number}", "s".repeat(3200)));
    let single = (0..6).map(|number| format!("{number:u<4096}"));
    let short = (0..40).map(|number| format!("{}{number:0>300}", ["a", "z"][number % 2]));
    let mut all: BTreeMap<_, _> = shared
        .chain(single)
        .chain(short)
        .map(|key| (key, "v".repeat(330)))
        .collect();
    all.insert("t".repeat(700), "!".repeat(12_000));
    all.into_iter().collect()
}

fn fill(store: &Connection, lease: LeaseId) {
    for (key, value) in content() {
        let key = key.as_bytes();
        let value = value.as_bytes();
        store
            .txn(
                &[],
                &[Op::Put {
                    key,
                    value,
                    lease,
                    previous: false,
                }],
                &[],
            )
            .unwrap();
    }
}

fn objects(lines: &str) -> impl Iterator<Item = Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap())
}

fn exported(export: &str) -> Content {
    let pair = |line: Value| {
        Some((
            line["key"].as_str()?.to_owned(),
            line["value"].as_str()?.to_owned(),
        ))
    };
    objects(export).filter_map(pair).collect()
}

/// Whether a line of a repair's report covers this key.
fn names(line: &Value, key: &str) -> bool {
    let field = |name: &str| line[name].as_str();
    field("key") == Some(key)
        || field("prefix").is_some_and(|prefix| key.starts_with(prefix))
        || field("from").is_some_and(|from| from <= key && field("below").is_none_or(|below| key < below))
}

#[test]
fn long_keys_export_in_order_and_reimport() {
    let mut old = Site::of_size("8M");
    let new = Site::of_size("8M");
    fill(&old.connect(), LeaseId::NONE);
    assert!(exported(&old.stdout(0, "kv export IMAGE")) == content());
    old.leader.expect_clean_stop();
    old.stdout(0, "kv verify IMAGE");
    let export = old.stdout(0, "kv export IMAGE --salvage");
    assert!(exported(&export) == content());
    let imported = new.feed("kv import IMAGE", export.as_bytes());
    assert!(imported.status.success(), "{imported:?}");
    assert!(exported(&new.stdout(0, "kv export IMAGE")) == content());
}

#[test]
fn repair_reports_long_keys_lost_with_corrupt_leaf() {
    let mut site = Site::of_size("8M");
    let store = site.connect();
    let lease = store.grant(3_600_000).unwrap().id;
    fill(&store, lease);
    store.close();
    site.leader.expect_clean_stop();
    let whole = fs::read(site.fixture.image()).unwrap();
    // A row begins with the lengths of its key and value.
    let marks: [(&str, &[u8]); 5] = [
        ("a shared top branch", b"\x52\x02\0\0\x02sss"),
        ("shared inner branches", b"\x58\x02\0\0\0\xff\x02sss"),
        ("the branches of one key", b"\x58\x02\0\0\0\xff\x023uu"),
        ("the branches of attachments", b"\x5a\x02\0\0\x01"),
        ("a long value", b"!!!!!!!!"),
    ];
    for (what, mark) in marks {
        let mut bytes = whole.clone();
        let is_hit = |block: &&mut [u8]| {
            block[10] == 10 && block[68] == 0 && block.windows(mark.len()).any(|row| row == mark)
        };
        for block in bytes.chunks_mut(4096).filter(is_hit) {
            block[100] ^= 1;
        }
        fs::write(site.fixture.image(), bytes).unwrap();
        let report: Vec<_> = objects(&site.stdout(10, "kv repair IMAGE --json")).collect();
        site.stdout(0, "kv verify IMAGE");
        site.leader = site.fixture.voter(&[]);
        let store = site.connect();
        let is_present = |(key, value): &(String, String)| {
            store
                .get(key.as_bytes())
                .unwrap()
                .inspect(|entry| assert!(entry.value == value.as_bytes()))
                .is_some()
        };
        let (kept, lost): (Content, Content) = content().into_iter().partition(is_present);
        assert!(lost.len() <= 22, "{what}: {}", lost.len());
        assert!(
            lost.iter()
                .all(|(key, _)| report.iter().any(|line| names(line, key))),
            "{what}: {report:?}"
        );
        let attached = store.keys_of(lease).unwrap();
        assert!(
            attached.iter().eq(kept.iter().map(|(key, _)| key.as_bytes())),
            "{what}"
        );
        assert_eq!(
            store.delete(Keys::From(&[])).unwrap(),
            kept.len() as u64,
            "{what}"
        );
        store.close();
        site.leader.expect_clean_stop();
    }
}
