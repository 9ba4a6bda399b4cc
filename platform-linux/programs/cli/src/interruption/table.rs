//! The commands that write a volume, and the reasons why the others need no interruption.

use super::setup::Setup::{
    self, CorruptValue, FullLog, KeyFile, Killed, Run, StateExport, Stored, UndoFile, UnfinishedResync,
};
use super::setup::{REPLICA, VOLUME};

/// One command line that the test interrupts and repeats, with the setup of its devices.
pub(super) struct Row {
    /// The arguments of `ostrakon`. The first path ends the command's name.
    pub(super) line: &'static str,
    pub(super) setup: &'static [&'static [Setup]],
    /// Whether a repetition adds `--force`, and omits `--size` for a file that exists by then.
    pub(super) needs_force: bool,
    /// Facts that the command changes to a value which differs between runs.
    pub(super) varying: &'static [&'static str],
    /// Files that the command must leave zeroed or deleted.
    pub(super) erases: &'static [&'static str],
    /// Whether the store must have the same keys after the command as before.
    pub(super) keeps_keys: bool,
    pub(super) is_slow: bool,
}

impl Row {
    const fn new(line: &'static str, setup: &'static [&'static [Setup]]) -> Self {
        Self {
            line,
            setup,
            needs_force: false,
            varying: &[],
            erases: &[],
            keeps_keys: true,
            is_slow: false,
        }
    }

    /// For a command that replaces the volume or its data.
    const fn replacing(mut self) -> Self {
        self.needs_force = true;
        self.keeps_keys = false;
        self.varying(&["cluster key"])
    }

    const fn varying(mut self, facts: &'static [&'static str]) -> Self {
        self.varying = facts;
        self
    }

    const fn erasing(mut self, files: &'static [&'static str]) -> Self {
        self.erases = files;
        self
    }

    const fn slow(mut self) -> Self {
        self.is_slow = true;
        self
    }

    pub(super) fn command(&self) -> &'static str {
        self.line.split_once(" ./").unwrap().0
    }
}

const NO_STORE: &[Setup] = &[Stored(VOLUME, "c2783ba9/clean")];
const FORMAT_1: &[Setup] = &[Stored(VOLUME, "c2783ba9/store")];
const SEATS: &[Setup] = &[Stored(VOLUME, "0.4.0/store")];
const IN_SYNC: &[Setup] = &[Stored(VOLUME, "0.5.0/witness"), Stored(REPLICA, "0.5.0/copy1")];
const MAKE_STANDALONE: &[Setup] = &[Run(UPGRADE_MIRROR)];
/// A promotion then has no heartbeat to wait for.
const REPLACE_WITNESS: &[Setup] = &[Run("mirror witness ./volume --copy ./replica --force")];

const CONVERT: &str = "mirror convert ./volume --copy ./replica --voters-are-stopped";
const UNDO: &str = "mirror undo ./volume --copy ./replica --voters-are-stopped";
const PROMOTE: &str = "mirror promote ./volume --copy ./replica --accept-loss";
const UPGRADE: &str = "upgrade ./volume --store-for-linux";
const UPGRADE_SEATS: &str = "upgrade ./volume --voters-are-stopped";
const UPGRADE_MIRROR: &str = "upgrade ./volume --copy ./replica --voters-are-stopped";

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "format ./volume --quorum-count 1 --clients-max 40 --store --size 4M",
        &[],
    )
    .replacing(),
    Row::new(
        "format ./volume --quorum-count 1 --clients-max 40 --force",
        &[FORMAT_1],
    )
    .replacing()
    .slow(),
    Row::new("mirror create ./volume --copy ./replica --size 8M", &[]).replacing(),
    Row::new(CONVERT, &[SEATS]),
    Row::new(CONVERT, &[&[Stored(REPLICA, "0.4.0/store")]]),
    Row::new(
        "mirror convert ./volume --copy ./replica --voters-are-stopped --force",
        &[&[Stored(VOLUME, "0.5.0/witness"), Stored(REPLICA, "0.4.0/store")]],
    )
    .slow(),
    Row::new(UNDO, &[IN_SYNC, MAKE_STANDALONE]).erasing(&[VOLUME]),
    Row::new(UNDO, &[&[Stored(REPLICA, "c0e7558b/copy1")]]).slow(),
    Row::new(
        "mirror undo ./volume --copy ./replica --voters-are-stopped --onto-witness",
        &[IN_SYNC, MAKE_STANDALONE, &[UndoFile]],
    )
    .erasing(&[REPLICA, super::setup::UNDO_FILE]),
    Row::new(
        "mirror witness ./volume --copy ./replica",
        &[&[Stored(REPLICA, "0.5.0/copy1")]],
    ),
    Row::new("mirror witness ./volume --copy ./replica --force", &[IN_SYNC]).slow(),
    Row::new(PROMOTE, &[IN_SYNC, REPLACE_WITNESS])
        .varying(&["counters"])
        .slow(),
    Row::new(PROMOTE, &[IN_SYNC, REPLACE_WITNESS, &[UnfinishedResync]]).varying(&["counters"]),
    Row::new("upgrade ./volume", &[&[Stored(VOLUME, "5e30c49/clean")]]),
    Row::new(UPGRADE, &[FORMAT_1]),
    Row::new(UPGRADE, &[&[Killed("0.2.0")]]).slow(),
    Row::new(UPGRADE_SEATS, &[&[Killed("0.3.0")]]).slow(),
    Row::new(UPGRADE_SEATS, &[&[Killed("0.4.0")]]).slow(),
    Row::new(UPGRADE_MIRROR, &[IN_SYNC]),
    Row {
        keeps_keys: false,
        ..Row::new("grow ./volume --store --size 4M", &[NO_STORE])
    },
    Row::new("grow ./volume --size 12M", &[FORMAT_1, &[Run(UPGRADE)]]),
    // The second growth writes its map into the rings of the first.
    Row::new(
        "grow ./volume --size 14M",
        &[FORMAT_1, &[Run(UPGRADE), Run("grow ./volume --size 12M")]],
    )
    .slow(),
    Row::new("rekey ./volume", &[&[Stored(VOLUME, "e92dfa57/fenced")]]).varying(&["cluster key"]),
    Row::new(
        "rekey ./volume --copy ./replica --voters-are-stopped",
        &[IN_SYNC, MAKE_STANDALONE],
    )
    .varying(&["cluster key"]),
    Row {
        keeps_keys: false,
        ..Row::new("kv repair ./volume", &[FORMAT_1, &[CorruptValue]])
    },
    Row::new(
        "kv import ./volume ./keys --offline --voters-are-stopped --force",
        &[&[Killed("0.4.0"), KeyFile]],
    )
    .replacing()
    .varying(&["counters"]),
    Row::new("set-quorum-count ./volume 3", &[NO_STORE]),
    Row::new("clear-log ./volume", &[NO_STORE, &[FullLog]]),
    Row::new(
        "seat ./volume 1 --server-addr ADDRESS --old-host-is-off --io-timeout-ms 50",
        &[SEATS],
    ),
    Row::new("state import ./volume ./export", &[NO_STORE, &[StateExport]]).replacing(),
];

/// Each reason, with the commands to which it applies.
pub(super) const EXCEPTIONS: &[(&str, &[&str])] = &[
    (
        "a node, whose crashes and failed writes the simulators inject",
        &["mount", "run", "etcd"],
    ),
    (
        "a client, whose changes a leader writes",
        &[
            "kv put",
            "kv del",
            "kv txn",
            "kv compact",
            "kv accept-import",
            "kv disable-auth",
            "kv lease grant",
            "kv lease keep-alive",
            "kv lease revoke",
            "lock",
            "move",
            "standby",
            "maintenance",
            "cleanup",
            "drill",
        ],
    ),
    (
        "only reads the volume, directly or through a leader",
        &[
            "check",
            "status",
            "dump",
            "kv get",
            "kv watch",
            "kv usage",
            "kv export",
            "kv verify",
            "kv lease keys",
            "kv lease list",
            "state export",
        ],
    ),
    (
        "keeps its record on this host, or sends it to a leader",
        &["fence", "trust-disk"],
    ),
    (
        "writes a service's filesystem, and no volume",
        &["rescue-journal"],
    ),
    ("writes to no device", &["fence-kill", "generate", "order-unit"]),
];
