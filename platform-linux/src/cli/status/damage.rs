//! The corruption that a quick read of the store shows. This needs no leader.

use serde_json::{Value, json};

use crate::offline::store::{Scope, Source, Survey};
use crate::offline::{StoreHead, Volume};

/// What a glance at the store shows, besides the damage in its `head`, and what its leaders have noted.
pub(super) fn store_damage(volume: &Volume, head: &StoreHead) -> Vec<Value> {
    let survey =
        Source::open(volume).and_then(|source| Survey::settled(&source, Scope::Glance, &mut |_, _| {}));
    let flaws = survey
        .into_iter()
        .flat_map(|survey| survey.flaws)
        .filter(|flaw| head.damaged().all(|(at, _)| at != flaw.block));
    flaws
        .map(|flaw| json!({ "block": flaw.block.0, "reason": flaw.part.to_string() }))
        .collect()
}

/// `None` if there is none. Replicas repair each other, and report that through their voters.
pub(in crate::cli) fn advice(volume: &Volume) -> Option<String> {
    let head = StoreHead::read(volume).filter(|_| volume.mirror().is_none())?;
    let is_corrupt = !store_damage(volume, &head).is_empty();
    is_corrupt.then(|| "the store has corrupt blocks. Run `ostrakon kv verify`".to_owned())
}
