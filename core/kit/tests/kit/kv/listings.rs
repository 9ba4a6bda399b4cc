//! Listings from a key with a limit, and the store's usage.

use ostrakon_kit::kv::{Found, Request, Step};

use super::*;

fn event_key(number: usize) -> Vec<u8> {
    format!("log/{number:03}").into_bytes()
}

/// Stores the events 0 to 39, between two other keys. Each tenth fills a call's queue on its own.
fn write_log(node: &mut TestNode) -> Vec<Entry> {
    let value = |number: usize| vec![number as u8; if number % 10 == 9 { VALUE_BYTES } else { 8 }];
    let mut entries: Vec<Entry> = (0..40).map(|number| (event_key(number), value(number))).collect();
    entries.insert(0, (b"cfg".to_vec(), Vec::new()));
    entries.push((b"net".to_vec(), Vec::new()));

    for batch in entries.chunks(10) {
        let steps: Vec<_> = batch.iter().map(|(key, value)| Step::Put(key, value)).collect();
        assert_eq!(node.transaction(&steps), Ok(true));
    }
    entries
}

fn list_from(node: &mut TestNode, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, Error> {
    let mut found = Vec::new();
    node.list_from(prefix, from, limit, |key, value| {
        found.push((key.to_vec(), value.to_vec()))
    })?;
    Ok(found)
}

#[test]
fn listing_matches_a_sorted_list_for_each_start_and_limit() {
    let (chassis, active, _) = Chassis::pair();
    let node = &mut chassis.node(active);
    let entries = write_log(node);

    for prefix in [&b""[..], b"log/", b"log/01", b"none"] {
        for from in [
            &b""[..],
            b"a",
            b"log/",
            b"log/007",
            b"log/0125",
            b"log/039",
            b"log0",
            b"z",
        ] {
            for limit in [0, 1, 2, 15, 16, 17, 31, usize::MAX] {
                let matches = |entry: &&Entry| entry.0.starts_with(prefix) && entry.0.as_slice() >= from;
                let expected = entries.iter().filter(matches).take(limit).cloned().collect();
                assert!(
                    list_from(node, prefix, from, limit) == Ok(expected),
                    "{limit} keys of {} from {}",
                    prefix.escape_ascii(),
                    from.escape_ascii()
                );
            }
        }
    }

    let too_long = Err(Error::KeyLength { found: 129 });
    assert_eq!(list_from(node, b"log/", &[b'l'; 129], 1), too_long);
    assert_eq!(list_from(node, &[b'l'; 129], b"", 1), too_long);
}

#[test]
fn listing_keeps_its_start_and_limit_across_boot_and_failover() {
    let (chassis, active, standby) = Chassis::pair();
    let entries = write_log(&mut chassis.node(active));
    let expected = Ok(entries[6..31].to_vec());

    chassis.boot(standby);
    assert!(list_from(&mut chassis.node(standby), b"log/", &event_key(5), 25) == expected);

    chassis.cut_after.set(Some(10));
    assert!(list_from(&mut chassis.node(standby), b"log/", &event_key(5), 25) == expected);
    assert!(chassis.nodes[active].borrow().is_none());
}

#[test]
fn standby_receives_each_entry_of_a_listing_about_once() {
    const LINK_FRAME_BYTES: usize = 64;
    let (chassis, active, standby) = Chassis::pair();

    for (prefix, count, value_bytes) in [("small/", 200, 8), ("large/", 60, 256)] {
        let entries: Vec<Entry> = (0..count)
            .map(|number| {
                (
                    format!("{prefix}{number:06}").into_bytes(),
                    vec![number; value_bytes],
                )
            })
            .collect();
        for batch in entries.chunks(10) {
            let steps: Vec<_> = batch.iter().map(|(key, value)| Step::Put(key, value)).collect();
            assert_eq!(chassis.node(active).transaction(&steps), Ok(true));
        }

        let frames = || chassis.node(standby).network().counters().good_frames as usize;
        let frames_before = frames();
        assert!(chassis.list(standby, prefix.as_bytes()) == Ok(entries));

        // An entry has its key of 12 bytes, and 9 bytes of lengths.
        let needed = usize::from(count) * (21 + value_bytes) / LINK_FRAME_BYTES;
        let found = frames() - frames_before;
        assert!(
            found < needed * 3 / 2,
            "{prefix}: {found} frames, of which {needed} are needed"
        );
    }
}

#[test]
fn usage_follows_the_stored_data() {
    let (chassis, active, standby) = Chassis::pair();
    let empty = chassis.node(standby).usage().unwrap();
    write_log(&mut chassis.node(active));

    let filled = chassis.node(standby).usage().unwrap();
    assert!(
        filled.used_bytes >= empty.used_bytes + 4 * VALUE_BYTES as u64,
        "{empty:?} {filled:?}"
    );
    assert!(filled.used_bytes < filled.capacity_bytes && filled.capacity_bytes < VOLUME_BYTES as u64);
    assert!((empty.history_bytes + 1..filled.used_bytes).contains(&filled.history_bytes));

    let node = &mut chassis.node(active);
    let mut polled = None;
    node.begin(Request::Usage).unwrap();
    while node.result(|found| polled = Some(format!("{found:?}"))).is_none() {
        node.wait(STEP).unwrap();
    }
    assert_eq!(polled, Some(format!("{:?}", Found::Usage(filled))));
}
