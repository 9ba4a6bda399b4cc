//! The messages of an online `ostrakon grow`. It posts one step at a time to the leader's roster (its
//! list of voters), and each voter that could lead responds in its own entry. Sizes are in blocks of the
//! whole device or replica.

use ostrakon_offline::format::StoreOptions;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GrowthCommand {
    /// A random id, which the responses repeat.
    pub id: u64,
    pub step: GrowthStep,
}

/// Only `Allocate` and `Commit` change anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GrowthStep {
    /// Each host reports its current size.
    Measure,
    /// The leader computes the size that the goal needs.
    Plan(GrowthGoal),
    /// Each host checks that it could provide this size.
    Check(u64),
    /// Each host allocates this size.
    Allocate(u64),
    /// The leader grows the store.
    Commit(GrowthGoal),
}

impl GrowthStep {
    pub const fn is_for_leader(&self) -> bool {
        matches!(self, Self::Plan(_) | Self::Commit(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GrowthGoal {
    pub blocks: u64,
    #[serde(with = "Limits")]
    pub options: StoreOptions,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "StoreOptions")]
struct Limits {
    bytes: Option<u64>,
    request_bytes: Option<usize>,
    history_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GrowthResponse {
    /// The size that the host has, or that the plan needs.
    Blocks(u64),
    /// The store has reached the goal, and has this description.
    Reached(String),
    Refused(String),
}
