//! The time and the I/O of each firmware call, on the test kit's default hardware: the SD card model, a disk
//! buffer of 32 KiB, and a serial link of 115,200 bit/s.

mod bench;
mod electors;

use bench::{Bench, Call, Cost, Store};
use ostrakon_kit::Duration;
use ostrakon_kit::kv::{Change, Error, Step};

use crate::grouped;

pub(crate) const HEAD: &str = "\
| call | leader, ms | blocks read | blocks written | standby, ms | link bytes |
|---|--:|--:|--:|--:|--:|";

const EVENTS: usize = 500;

/// The calls that have a result on both controllers. Each finds the keys of `fill`, and has `prepare` run before it.
const CALLS: [(&str, Call); 16] = [
    ("`get`, 16 bytes", |store| {
        store.get(b"cfg/00000003", &mut [0; 16]).map(drop)
    }),
    ("`get`, 256 bytes", |store| {
        store.get(b"big/00000003", &mut [0; 256]).map(drop)
    }),
    ("`put`, 16 bytes", |store| store.put(b"tmp/00000000", &[1; 16])),
    ("`put`, 256 bytes", |store| store.put(b"tmp/00000000", &[1; 256])),
    ("`put_if_changed`, unchanged", |store| {
        store.put_if_changed(b"cfg/00000003", &[0; 16]).map(drop)
    }),
    ("`compare_and_swap`", |store| {
        store
            .compare_and_swap(b"tmp/00000000", Some(&[0; 16]), Some(&[1; 16]))
            .map(drop)
    }),
    ("`delete`", |store| store.delete(b"tmp/00000000").map(drop)),
    ("`transaction`, 20 puts", |store| put_all(store, "tmp", 20, 16)),
    ("`delete_prefix`, 20 keys", |store| store.delete_prefix(b"tmp/")),
    ("`list`, 10 × 16 bytes", |store| list(store, b"cfg/", 10)),
    ("`list`, 500 × 80 bytes", |store| list(store, b"log/", EVENTS)),
    ("`list`, 100 × 256 bytes", |store| list(store, b"big/", 100)),
    ("`list_from`, the last 20 of the 500", |store| {
        store.list_from(b"log/", b"log/00000480", 20, |_, _| ())
    }),
    ("`watch` of the 500, until `Synced`", load_watch),
    ("`usage`", |store| store.usage().map(drop)),
    ("`verify`", |store| store.verify(|_| ()).map(drop)),
];

/// These change what the other calls would find, so each gets a new pair.
const LAST_CALLS: [(&str, Call); 4] = [
    ("`delete_prefix`, 500 keys", |store| store.delete_prefix(b"log/")),
    ("`repair`", |store| store.repair(|_| ())),
    ("`factory_reset`", Store::factory_reset),
    ("`leave_for_update`", Store::leave_for_update),
];

/// Writes `count` keys of 12 bytes, in transactions that fit the default declaration.
fn put_all(store: &mut Store, prefix: &str, count: usize, value_bytes: usize) -> Result<(), Error> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}/{number:08}")).collect();
    let value = vec![0; value_bytes];

    for batch in keys.chunks(1_000 / (value_bytes + 30)) {
        let steps: Vec<Step<'_>> = batch
            .iter()
            .map(|key| Step::Put(key.as_bytes(), &value))
            .collect();
        store.transaction(&steps)?;
    }
    Ok(())
}

fn fill(store: &mut Store) -> Result<(), Error> {
    put_all(store, "cfg", 10, 16)?;
    put_all(store, "log", EVENTS, 80)?;
    put_all(store, "big", 100, 256)
}

/// This also opens the caller's session, which its first write would otherwise do.
fn prepare(store: &mut Store) -> Result<(), Error> {
    put_all(store, "tmp", 20, 16)
}

fn list(store: &mut Store, prefix: &[u8], expected: usize) -> Result<(), Error> {
    let mut count = 0;
    store.list(prefix, |_, _| count += 1)?;
    assert_eq!(count, expected);
    Ok(())
}

fn load_watch(store: &mut Store) -> Result<(), Error> {
    let watch = store.watch(b"log/")?;
    let mut count = 0;
    loop {
        match store.next_change(&watch)? {
            Some(Change::Put { .. }) => count += 1,
            Some(Change::Synced) => break,
            _ => store.wait(Duration::from_millis(100))?,
        }
    }

    assert_eq!(count, EVENTS);
    store.unwatch(watch);
    Ok(())
}

fn row(name: &str, leader: Cost, standby: Option<Cost>) -> String {
    let milliseconds = |cost: Cost| grouped(cost.time.as_millis_ceil());
    format!(
        "| {name} | {} | {} | {} | {} | {} |",
        milliseconds(leader),
        grouped(leader.blocks_read),
        grouped(leader.blocks_written),
        standby.map(milliseconds).unwrap_or_default(),
        standby
            .and_then(|cost| cost.link_bytes)
            .map(grouped)
            .unwrap_or_default(),
    )
}

pub(crate) fn rows() -> Vec<String> {
    let mut rows = Vec::new();
    let mut bench = Bench::new(fill);
    for (name, call) in CALLS {
        let [leader, standby] = bench.slots().map(|slot| bench.measure(slot, prepare, call));
        rows.push(row(name, leader, Some(standby)));
    }
    let [leader, _] = bench.slots();
    rows.push(row(
        "`switch_over`",
        bench.measure(leader, prepare, Store::switch_over),
        None,
    ));

    for (name, call) in LAST_CALLS {
        let [leader, standby] = [0, 1].map(|caller| {
            let mut bench = Bench::new(fill);
            bench.measure(bench.slots()[caller], prepare, call)
        });
        rows.push(row(name, leader, Some(standby)));
    }

    rows.extend(electors::rows());
    rows
}
