//! The quick corruption check of `ostrakon status`, which reads the volume directly and needs no leader.
//! `ostrakon kv verify` does the full scan.

use ostrakon_core::Copies;
use serde_json::{Value, json};

use crate::offline::store::{Scope, Source, Survey};
use crate::offline::{StoreHead, Table, Volume};

/// The corrupt blocks that a quick scan finds or that leaders have recorded, except those already in `head`.
pub(super) fn store_damage(volume: &Volume, head: &StoreHead) -> Vec<Value> {
    let survey = Source::open(volume).and_then(|source| Survey::scan(&source, Scope::Quick, &mut |_, _| {}));
    let flaws = survey
        .into_iter()
        .flat_map(|survey| survey.flaws)
        .filter(|flaw| head.damaged().all(|(at, _)| at != flaw.block));
    flaws
        .map(|flaw| json!({ "block": flaw.block.0, "reason": flaw.kind.to_string() }))
        .collect()
}

/// What to do about corruption, if there is any. `None` for replicas: they repair each other, and their
/// voters report that.
pub(in crate::cli) fn advice(volume: &Volume) -> Option<String> {
    let is_corrupt =
        |head: StoreHead| head.damaged().next().is_some() || !store_damage(volume, &head).is_empty();
    let advice = if volume.mirror().is_some() {
        return None;
    } else if StoreHead::read(volume).is_some_and(is_corrupt) {
        "the store has corrupt blocks. Run `ostrakon kv verify`"
    } else if Table::read(volume).lost().next().is_some() || matches!(volume.view().copies, Copies::Only(_)) {
        "the client table or a superblock is corrupt. `ostrakon dump` lists the affected blocks. Check the \
         device"
    } else {
        return None;
    };
    Some(advice.to_owned())
}
