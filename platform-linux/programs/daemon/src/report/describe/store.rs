//! Log events for the key-value store on a leader: recovery, corruption, and why it cannot serve.
//! For the field `generation` of `store_ready`, see [`ostrakon_core::store`].

use ostrakon_core::Duration;
use ostrakon_core::store::{Failure, Notice};
use serde_json::json;

use super::{Description, new_description};

pub(super) const SEAT_TAKEN: &str =
    "this voter's seat was reassigned to another host, so it cannot lead. Stop this voter";

pub(super) fn describe_refused_ring(error: &str) -> Description {
    new_description(
        "io_uring_refused",
        json!({ "message": error }),
        format!(
            "io_uring is unavailable: {error}. The store uses threads, which take about twice the CPU time. \
             io_uring needs Linux 5.19, kernel.io_uring_disabled = 0, and no seccomp filter that blocks it"
        ),
    )
}

/// `age` is the time since this leader began to open the store.
pub(super) fn describe_store(notice: Notice, age: Duration) -> Description {
    match notice {
        Notice::Recovered {
            generation,
            revision,
            records,
        } => new_description(
            "store_ready",
            json!({
                "generation": generation,
                "revision": revision,
                "records": records,
                "recovery_us": age.0,
            }),
            format!("revision {revision}; log records replayed: {records}"),
        ),
        Notice::LacksMemory(_) => new_description(
            "store_off",
            json!({ "why": "no_memory" }),
            "cannot allocate memory for the store: raise the memory and locked-memory limits. This node \
             keeps retrying",
        ),
        Notice::NoLabel => new_description(
            "store_off",
            json!({ "why": "no_label" }),
            "the store's label is corrupt or from another release, or `upgrade` or `grow` was interrupted: \
             `ostrakon kv verify` shows which",
        ),
        Notice::Unreadable(block) => new_description(
            "store_off",
            json!({ "why": "unreadable", "block": block.0 }),
            format!(
                "block {block} is unreadable or corrupt, so the store cannot be opened: check the device. \
                 This leader keeps retrying"
            ),
        ),
        Notice::Unwritable(block) => new_description(
            "store_off",
            json!({ "why": "unwritable", "block": block.0 }),
            format!(
                "block {block} cannot be written, so requests wait. This leader keeps retrying. If the error \
                 persists, stop all nodes, and copy the volume to a healthy disk"
            ),
        ),
        Notice::HasMirror => new_description(
            "store_off",
            json!({ "why": "mirror" }),
            "the store has a mirror on a second device, but this release can use only one: upgrade ostrakon",
        ),
        Notice::Damaged(block) => new_description(
            "store_damaged",
            json!({ "block": block.0 }),
            Failure::Damaged(block).to_string(),
        ),
        Notice::Stuck {
            block: block @ Failure::NO_FREE_PAGE,
            revision,
        } => new_description(
            "store_stuck",
            json!({ "block": block.0, "revision": revision }),
            Failure::Stuck { block, revision }.to_string(),
        ),
        Notice::Stuck { block, revision } => new_description(
            "store_stuck",
            json!({ "block": block.0, "revision": revision }),
            format!(
                "{}. This leader keeps retrying the block",
                Failure::Stuck { block, revision }
            ),
        ),
        Notice::Superseded => new_description(
            "store_superseded",
            json!({}),
            "another leader has taken over the store, or an epoch record is corrupt; this leader is stepping \
             down",
        ),
    }
}
