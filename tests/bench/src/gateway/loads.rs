//! The workloads of the comparison with etcd.

use super::go::{Keys, Kind, Load};

const fn keys(prefix: &'static str, count: usize, value_bytes: usize) -> Keys {
    Keys {
        prefix,
        count,
        value_bytes,
    }
}

const fn load(kind: Kind, clients: usize, connections: usize, keys: Keys) -> Load {
    Load {
        kind,
        clients,
        connections,
        keys,
    }
}

pub(super) const READ: Keys = keys("/read/", 10_000, 256);
pub(super) const LONG: Keys = keys("/long/", 10_000, 4_000);
pub(super) const IMPORTED: Keys = keys("/imported/", 500_000, 150);
const WRITTEN: Keys = keys("/written/", 100_000, 256);
const CHANGED: Keys = keys("/changed/", 1_000, 300);

pub(super) const PUTS: Load = load(Kind::Put, 64, 8, WRITTEN);
pub(super) const RANGE: Load = load(Kind::Range, 1, 1, LONG);

pub(super) const SLOW_DISK: [(&str, Load); 4] = [
    ("puts, 1 client", load(Kind::Put, 1, 1, WRITTEN)),
    ("puts, 64 clients", PUTS),
    ("gets, 1 client", load(Kind::Get, 1, 1, READ)),
    ("gets, 256 clients", load(Kind::Get, 256, 32, READ)),
];

pub(super) const SMALL_REQUESTS: [(&str, Load); 6] = [
    SLOW_DISK[0],
    SLOW_DISK[1],
    ("puts, 256 clients", load(Kind::Put, 256, 32, WRITTEN)),
    SLOW_DISK[2],
    SLOW_DISK[3],
    (
        "updates, 64 clients",
        load(Kind::Update, 64, 1, keys("/updated/", 1_920, 4_000)),
    ),
];

pub(super) const LARGE_READS: [(&str, Load); 6] = [
    (
        "a put reaches 512 watchers",
        load(Kind::Watch, 512, 512, keys("/watched/", 1, 256)),
    ),
    (
        "30 watches resume after 60,000 changes",
        load(Kind::Resume, 30, 1, CHANGED),
    ),
    (
        "1,000 keys from before 60,000 changes",
        load(Kind::Old, 1, 1, CHANGED),
    ),
    (
        "20 pages of 500 keys, out of 200,000",
        load(Kind::List, 1, 1, keys("/listed/", 200_000, 150)),
    ),
    ("a range of 40 MB", RANGE),
    (
        "a non-root put on a lease with 10,000 keys",
        load(Kind::Leased, 1, 1, keys("/leased/", 10_000, 100)),
    ),
];
