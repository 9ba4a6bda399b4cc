//! Linearizable gets and ranges, of the same keys in the store and in etcd.

use std::io;
use std::time::Duration;

use ostrakon_harness::failure::{During, Result};
use ostrakon_linux::kv::{Connection, Keys, Op, Range};

use super::{PATIENCE, etcd, key, percentiles, repeat, start};
use crate::Bench;
use crate::peers::Etcd;
use crate::report::number;

pub(super) const TEXT: &str = "\
Linearizable reads of 10,000 values of 100 bytes, and of 10,000 of 4,000 bytes. Each client is a
thread. Those of ostrakon share one mount, and each of etcd has a connection.";

pub(super) const HEAD: [&str; 6] = [
    "",
    "clients",
    "ostrakon, a second",
    "etcd, a second",
    "ostrakon: median, ms",
    "etcd: median, ms",
];

/// The keys with short values. As many with long values follow.
const KEYS: u64 = 10_000;

/// A name, the clients, the lowest key, and the keys of one read.
const READS: [(&str, usize, u64, u64); 4] = [
    ("get", 1, 0, 1),
    ("get", 64, 0, 1),
    ("range of 1,000 keys", 1, 0, 1000),
    ("range of 40 MB", 1, KEYS, KEYS),
];

const fn value_bytes(number: u64) -> usize {
    if number < KEYS { 100 } else { 4000 }
}

pub(super) fn run(bench: &Bench, time: Duration) -> Result<Vec<Vec<String>>> {
    let (cluster, peer) = (
        start(bench, 1024)?,
        Etcd::start_with(bench, crate::peers::EtcdOptions::members(1))?,
    );
    let (store, addr) = (
        Connection::open(cluster.image(), PATIENCE).during("joining")?,
        peer.addrs[0],
    );
    let mut filler = etcd::Connection::open(addr).during("connecting")?;
    for number in 0..2 * KEYS {
        let (key, value) = (key(number), vec![b'v'; value_bytes(number)]);
        store.put(key.as_bytes(), &value).during("filling the store")?;
        filler.put(&key, &value).during("filling etcd")?;
    }
    let ours = |from: &str, below: &str| {
        let range = Op::Range(Range::of(Keys::Between(from.as_bytes(), below.as_bytes())));
        let entries = store.txn(&[], &[range], &[]).map_err(io::Error::other)?.entries;
        Ok(entries.iter().map(|entry| entry.value.len()).sum())
    };
    let row = |(name, clients, lowest, count): (&str, usize, u64, u64)| -> io::Result<Vec<String>> {
        let theirs = || {
            let mut connection = etcd::Connection::open(addr)?;
            Ok(move || {
                read(lowest, count, |from, below| {
                    connection.range(from, (count > 1).then_some(below))
                })
            })
        };
        let mut times = [
            repeat(clients, time, || Ok(|| read(lowest, count, ours)))?,
            repeat(clients, time, theirs)?,
        ];
        let rates = times.each_ref().map(|times| {
            number((clients * times.len()) as f64 / times.iter().sum::<Duration>().as_secs_f64())
        });
        Ok([
            [name.to_owned(), clients.to_string()],
            rates,
            times.each_mut().map(|times| percentiles(times, &[50])),
        ]
        .concat())
    };
    READS
        .into_iter()
        .map(row)
        .collect::<io::Result<_>>()
        .during("reading")
}

/// Reads some keys at a random place. `range` returns the bytes that it has got.
fn read(lowest: u64, count: u64, range: impl FnOnce(&str, &str) -> io::Result<usize>) -> io::Result<()> {
    let first = lowest + fastrand::u64(..=KEYS - count);
    let (found, expected) = (
        range(&key(first), &key(first + count))?,
        count as usize * value_bytes(first),
    );
    // The bytes of etcd include keys and revisions.
    (expected..3 * expected)
        .contains(&found)
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("found {found} bytes, expected {expected}")))
}
