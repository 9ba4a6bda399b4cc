//! The parts of a host that can fail while the host lives.

use serde::{Deserialize, Serialize};

/// A part that a voter needs in order to serve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Part {
    /// The carrier of the interface that has the server's address.
    Link,
    /// The server's address.
    Address,
    /// The way to the addresses of `--must-reach`.
    Route,
    /// The device of the volume.
    Disk,
    /// The proof that this host has the leader's disk, and not a copy.
    SharedDisk,
    /// Free room in the store.
    Room,
    /// The copy of the store that this host keeps.
    Copy,
    /// The witness of two copies.
    Witness,
    /// The memory and the blocks that this host needs to open the store.
    Store,
    /// A part that only a later release knows.
    #[serde(other)]
    Other,
}

impl Part {
    /// The parts that this release watches.
    pub(crate) const WATCHED: [Self; 9] = [
        Self::Link,
        Self::Address,
        Self::Route,
        Self::Disk,
        Self::SharedDisk,
        Self::Room,
        Self::Copy,
        Self::Witness,
        Self::Store,
    ];

    /// Cause and remedy for [`SharedDisk`](Self::SharedDisk).
    pub(crate) const COPIED_DISK: &str = "the disk of this host does not show the leader's writes, so this host \
        must not lead. The disk is a copy, or lies behind a cache. Attach the leader's disk: see \
        docs/faults.md#a-copied-disk";

    /// The name in events and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::Address => "address",
            Self::Route => "route",
            Self::Disk => "disk",
            Self::SharedDisk => "shared_disk",
            Self::Room => "room",
            Self::Copy => "copy",
            Self::Witness => "witness",
            Self::Store => "store",
            Self::Other => "other",
        }
    }

    /// Whether only a volume with two copies has this part.
    pub(crate) const fn is_of_mirror(self) -> bool {
        matches!(self, Self::Copy | Self::Witness)
    }
}

/// Whether the copy of a host counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CopyStanding {
    /// It is the only current copy.
    Alone,
    /// It was current when its host last heard the other one.
    Paired,
    /// It does not count.
    #[serde(other)]
    Behind,
}

/// What one host knows about the copies of the store.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Copies {
    /// 2 while both copies are current, and else 1.
    pub count: u8,
    /// That of the own copy. `None` while it cannot be used.
    pub standing: Option<CopyStanding>,
    /// How far a sweep is, if one runs.
    pub swept_percent: Option<u8>,
    /// Damaged blocks that this mount has replaced from the other copy.
    pub healed_blocks: u64,
    /// The cause of the count, and its remedy.
    pub message: String,
    /// Why this host cannot lead now.
    pub obstacle: Option<String>,
    /// Why a replica cannot be promoted while it is being resynced, and the remedy.
    pub resync_risk: Option<String>,
}

impl Copies {
    /// Cause and remedy after both replicas have been standalone.
    pub(crate) const SPLIT_BRAIN: &str = "split brain: both replicas have served on their own, so failover and resync \
        are stopped. Stop both voters, export one replica, and run `ostrakon mirror promote` on the other: see \
        docs/two-copies.md#split-brain";

    /// The same without the steps that are too small for a line in the log.
    pub(crate) fn coarse(&self) -> Self {
        Self {
            swept_percent: self.swept_percent.map(|percent| percent / 50),
            healed_blocks: self.healed_blocks.checked_ilog2().map_or(0, |log| 1 << log),
            ..self.clone()
        }
    }
}

impl std::fmt::Display for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.count, self.swept_percent) {
            (2, _) => f.write_str(&self.message),
            (_, Some(percent)) => write!(f, "the store is degraded: {} ({percent}%)", self.message),
            (_, None) => write!(f, "the store is degraded: {}", self.message),
        }
    }
}

/// How full the store is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Fill {
    /// Bytes that count against the quota.
    pub used_bytes: u64,
    /// Above this use, puts are refused.
    pub used_bytes_max: u64,
    /// Whether the store has refused a put, and has not been given room since.
    pub is_full: bool,
}

impl Fill {
    /// From this use on, the operator is warned.
    pub(crate) const WARNING_PERCENT: u64 = 80;

    pub(crate) const fn new(used_bytes: u64, used_bytes_max: u64) -> Self {
        Self {
            used_bytes,
            used_bytes_max,
            is_full: false,
        }
    }

    pub(crate) fn percent(&self) -> u64 {
        self.used_bytes.saturating_mul(100) / self.used_bytes_max.max(1)
    }
}
