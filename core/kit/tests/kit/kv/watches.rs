//! Watches keep a copy of their keys, however slowly the application reads them.

use ostrakon_kit::kv::Step;

use super::*;

#[test]
fn watch_reports_each_change_once_although_its_queue_overflows() {
    let (chassis, active, standby) = Chassis::pair();
    let keys: Vec<_> = (0..150).map(|number| format!("cfg/{number:060}")).collect();
    let put = |key: &String| {
        chassis.node(active).put(key.as_bytes(), b"1").unwrap();
        format!("{key}=1")
    };
    let loaded: Vec<_> = keys[..40].iter().map(put).collect();
    let watches = [0, 1].map(|slot| chassis.node(slot).watch(b"cfg/").unwrap());
    for slot in [active, standby] {
        let changes = chassis.changes_until(slot, &watches[slot], "Synced");
        assert_eq!(
            (&*changes[0], &changes[1..changes.len() - 1]),
            ("Reset", &loaded[..])
        );
    }
    let committed = || "Committed".to_owned();
    let mut expected: Vec<_> = keys[40..]
        .iter()
        .flat_map(|key| [put(key), committed()])
        .collect();
    chassis.node(active).put(b"other", b"").unwrap();
    // One revision with more changes than the queue holds.
    chassis.node(active).delete_prefix(b"cfg/").unwrap();
    expected.extend(keys.iter().map(|key| format!("-{key}")));
    expected.push(committed());
    expected.push(put(&"cfg/last".to_owned()));
    for slot in [active, standby] {
        assert_eq!(
            chassis.changes_until(slot, &watches[slot], "cfg/last=1"),
            expected
        );
    }
    chassis.nodes[active].take();
    chassis.node(standby).put(b"cfg/after", b"2").unwrap();
    assert_eq!(
        chassis.changes_until(standby, &watches[standby], "cfg/after=2"),
        ["Committed", "cfg/after=2"]
    );
}

/// Across the lengths, the queue fills up before a change, before a mark, and not at all.
#[test]
fn watch_marks_the_end_of_each_transaction() {
    let (chassis, active, standby) = Chassis::pair();
    let watch = chassis.node(standby).watch(b"net/").unwrap();
    chassis.changes_until(standby, &watch, "Synced");

    for length in (1..5).chain(1_290..1_340) {
        let value = "x".repeat(length);
        let steps = [
            Step::Put(b"net/a", value.as_bytes()),
            Step::Put(b"other", b""),
            Step::Put(b"net/b", value.as_bytes()),
        ];
        for _ in 0..3 {
            chassis.node(active).transaction(&steps).unwrap();
            chassis.node(active).put(b"other", b"1").unwrap();
        }

        for _ in 0..3 {
            let expected = [
                format!("net/a={value}"),
                format!("net/b={value}"),
                "Committed".into(),
            ];
            assert_eq!(chassis.changes_until(standby, &watch, "Committed"), expected);
        }
    }
}

#[test]
fn watch_that_falls_behind_the_history_starts_over() {
    let (chassis, active, _) = Chassis::pair();
    chassis.run(active, 11);
    let watch = chassis.node(active).watch(b"").unwrap();
    chassis.changes_until(active, &watch, "Synced");
    for _ in 0..200 {
        chassis.node(active).put(b"k", &[b'x'; VALUE_BYTES]).unwrap();
    }
    chassis.node(active).put(b"k", b"last").unwrap();
    chassis.changes_until(active, &watch, "Reset");
    assert_eq!(
        chassis.changes_until(active, &watch, "Synced"),
        ["k=last", "Synced"]
    );
}

#[test]
fn evicted_standby_remounts_and_reloads() {
    let (chassis, active, standby) = Chassis::pair();
    let watch = chassis.node(standby).watch(b"").unwrap();
    chassis.changes_until(standby, &watch, "Synced");
    chassis.is_frozen.set(true);
    chassis.run(active, 30);
    chassis.node(active).put(b"k", b"1").unwrap();
    chassis.is_frozen.set(false);
    assert_eq!(
        chassis.changes_until(standby, &watch, "Synced"),
        ["Reset", "k=1", "Synced"]
    );
    assert!(chassis.node(standby).board().events.contains(&Event::Evicted));
    assert_eq!(chassis.node(standby).delete(b"k"), Ok(true));
}

#[test]
fn watch_count_is_limited_per_board() {
    let (chassis, ..) = Chassis::pair();
    let watches = [0, 0, 1, 1].map(|slot| (slot, chassis.node(slot).watch(b"").unwrap()));
    chassis.run(0, 1);
    for (slot, watch) in &watches {
        drop(chassis.changes_until(*slot, watch, "Synced"));
    }
    chassis.node(0).put(b"k", b"1").unwrap();
    for (slot, watch) in &watches {
        drop(chassis.changes_until(*slot, watch, "k=1"));
    }
    assert_eq!(chassis.node(0).watch(b"").err(), Some(Error::TooManyWatches));
    let [(_, first), ..] = watches;
    chassis.node(0).unwatch(first);
    let other = chassis.node(0).watch(b"other").unwrap();
    assert_eq!(chassis.changes_until(0, &other, "Synced"), ["Reset", "Synced"]);
}

#[test]
fn value_above_lowered_limit_blocks_neither_listings_nor_watches() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.medium.bytes.borrow_mut().resize(2 * VOLUME_BYTES, 0);
    let time = chassis.medium.time.clone();
    let link: Link<'_, Port> = chassis.ports[standby].link(0);
    let kit: Kit<_, _, _, _> = Kit::new(time, chassis.medium.disk(1), chassis.controller(standby), link);
    let memory: Box<kv::memory!(volume_bytes: 2 * VOLUME_BYTES as u64)> = Box::new(kv::Memory::EMPTY);
    chassis.nodes[standby].replace(Node::new(kit, Box::leak(memory), options(standby)).ok());
    let put_long = |letter: u8| {
        chassis
            .node(active)
            .put(&[letter; 100], &[0; VALUE_BYTES])
            .unwrap();
    };
    let put_short = |key: &[u8]| chassis.node(active).put(key, b"1").unwrap();
    for letter in b"acdf".iter().copied() {
        put_long(letter);
    }
    put_short(b"b");
    put_short(b"e");

    let mut listed: Vec<u8> = Vec::new();
    let result = chassis.node(standby).list(b"", |key, _| listed.extend(key));
    assert_eq!((result, &listed[..]), (Err(Error::VolumeMismatch), &b"be"[..]));
    assert_eq!(chassis.get(standby, &[b'a'; 100]), Err(Error::VolumeMismatch));

    let watch = chassis.node(standby).watch(b"").unwrap();
    let expect = |changes: &str| {
        for expected in changes.split(' ') {
            let found = (0..10_000).find_map(|_| {
                chassis.node(standby).wait(STEP).unwrap();
                match chassis.node(standby).next_change(&watch) {
                    Err(Error::BufferTooSmall { needed: 2100 }) => Some("long".into()),
                    change => change.unwrap().map(text),
                }
            });
            assert_eq!(found.as_deref(), Some(expected));
        }
    };
    expect("Reset long b=1 long long e=1 long Synced");
    put_short(b"g");
    put_long(b'h');
    put_short(b"i");
    expect("g=1 Committed long Committed i=1 Committed");
}
