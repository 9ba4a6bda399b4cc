//! Health data that a voter publishes in events, metrics and `status`: which components (*parts*) have
//! failed, the state of replication, and the store's space usage.

use ostrakon_sys::problem::Problem;
use serde::{Deserialize, Serialize};

/// A component that a voter needs in order to serve.
#[doc(alias = "component")]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// The carrier of the interface that has the server's address.
    Link,
    /// The server's address.
    Address,
    /// The route to the `--must-reach` addresses.
    Route,
    /// The device of the volume.
    Disk,
    /// The proof that this host sees the leader's disk, and not a clone.
    SharedDisk,
    /// Free space in the store.
    Room,
    /// This host's replica of the store.
    Copy,
    /// The witness disk, in replicated mode.
    Witness,
    /// The memory and the blocks that this host needs to open the store, or a durable application's state.
    Store,
    /// The etcd gateway process.
    Gateway,
    /// A standby's ports, as the other hosts find them.
    Port,
    /// This host's configuration, if it puts data at risk. Unlike the others, it blocks no takeover.
    Setup,
    /// A component that only a later release knows.
    #[serde(other)]
    Other,
}

impl Part {
    /// The components that this release monitors.
    pub const WATCHED: [Self; 12] = [
        Self::Link,
        Self::Address,
        Self::Route,
        Self::Disk,
        Self::SharedDisk,
        Self::Room,
        Self::Copy,
        Self::Witness,
        Self::Store,
        Self::Gateway,
        Self::Port,
        Self::Setup,
    ];

    /// Cause and remedy for [`SharedDisk`](Self::SharedDisk).
    pub fn copied_disk() -> Problem {
        Problem::new(
            "this host's disk does not show the leader's writes, so this host must not lead",
            "The disk is a copy, or is behind a cache. Attach the leader's disk: see \
             docs/runbooks/lost-disk.md#a-copied-disk",
        )
    }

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
            Self::Gateway => "gateway",
            Self::Port => "port",
            Self::Setup => "setup",
            Self::Other => "other",
        }
    }

    /// Whether this component exists only in replicated mode.
    pub const fn is_of_mirror(self) -> bool {
        matches!(self, Self::Copy | Self::Witness)
    }
}

/// The state of a host's replica.
#[doc(alias = "replica state")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStanding {
    /// Standalone: it is the only up-to-date replica.
    Alone,
    /// It was in sync at the last contact with the peer, which may have gone standalone since.
    Paired,
    /// Out of date.
    #[serde(other)]
    Behind,
}

/// The replication status, as one host sees it.
#[doc(alias = "replicas")]
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Copies {
    /// 2 while both replicas are in sync, otherwise 1.
    pub count: u8,
    /// The state of the local replica. `None` while it is unusable.
    pub standing: Option<CopyStanding>,
    /// The progress of a running resync.
    pub swept_percent: Option<u8>,
    /// Corrupt blocks that this node has repaired from the other replica.
    pub healed_blocks: u64,
    /// The reason for `count`, and the remedy if the store is degraded.
    pub message: String,
    /// Whether the replicas have diverged.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_split_brain: bool,
    /// Whether the local replica is being exported before its resync.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_exporting: bool,
    /// Why this host cannot lead now.
    pub obstacle: Option<String>,
    /// Why a replica cannot be promoted while it is being resynced, and the remedy.
    pub resync_risk: Option<String>,
    /// Whether the resync waits, because its target cannot write the undo file.
    pub waits_for_undo: bool,
    /// While the replicas are in sync: why a resync of the local one would wait for its undo file, and the remedy.
    pub undo_obstacle: Option<String>,
    /// The files in which this host has saved writes that a promotion or corruption has lost, the newest first.
    pub exports: Vec<String>,
}

impl Copies {
    /// What a replica does before a resync that would overwrite lost writes.
    pub const EXPORTING: &str = "the older replica is being exported before its resync";

    /// Cause and remedy after the replicas have diverged.
    pub(crate) const SPLIT_BRAIN: &str = "split brain: the replicas have diverged, so failover and resync are stopped. \
        Neither is overwritten until you choose one: see `ostrakon status` and \
        docs/runbooks/replicas.md#split-brain";

    /// Continues a sentence on the permanent loss of the other host.
    pub const PROMOTE: &str = "keep that host off, stop the surviving voter, and run `ostrakon mirror \
        promote NAME --accept-loss` on its host. This discards the writes that only the lost replica has";

    /// A sentence for each of the [`exports`](Self::exports).
    pub fn describe_exports(&self) -> impl Iterator<Item = String> {
        (self.exports.iter()).map(|path| {
            format!(
                "The keys that the store may have lost to a promotion or to corruption are saved in {path}. Delete it \
                 when you no longer need it"
            )
        })
    }

    /// A copy with rounded counters, for deciding whether a change is worth a log line.
    pub fn coarse(&self) -> Self {
        Self {
            // The result changes only at each half of a resync, and each time the repaired blocks double.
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

/// The store's space usage.
#[doc(alias = "usage")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fill {
    /// Bytes that count against the quota.
    pub used_bytes: u64,
    /// Above this usage, puts are rejected.
    pub used_bytes_max: u64,
    /// Whether the store has rejected a put, and has gained no free space since.
    pub is_full: bool,
}

impl Fill {
    /// The usage at which the operator is warned.
    pub const WARNING_PERCENT: u64 = 80;

    pub const fn new(used_bytes: u64, used_bytes_max: u64) -> Self {
        Self {
            used_bytes,
            used_bytes_max,
            is_full: false,
        }
    }

    pub fn percent(&self) -> u64 {
        self.used_bytes.saturating_mul(100) / self.used_bytes_max.max(1)
    }
}
