//! The quick corruption check of `ostrakon status`, which reads the volume directly and needs no leader.
//! `ostrakon kv verify` does the full scan.

use std::cell::OnceCell;

use ostrakon_core::Copies;
use ostrakon_offline::store::{Scope, Source, Survey};
use ostrakon_offline::{StoreHead, Table, Volume};
use serde_json::{Value, json};

/// The parts of a volume that both the verdict and the details need, so that they are read only once.
pub(crate) struct DiskState {
    pub(crate) head: Option<StoreHead>,
    pub(crate) table: Table,
    store_damage: OnceCell<Vec<Value>>,
}

impl DiskState {
    pub(crate) fn read(volume: &Volume) -> Self {
        Self {
            head: StoreHead::read(volume),
            table: Table::read(volume),
            store_damage: OnceCell::new(),
        }
    }

    /// The corrupt blocks that a quick scan finds or that leaders have recorded, except those already in `head`.
    pub(super) fn store_damage(&self, volume: &Volume) -> &[Value] {
        match &self.head {
            Some(head) => self.store_damage.get_or_init(|| scan_store(volume, head)),
            None => &[],
        }
    }

    /// What to do about corruption, if there is any. `None` for replicas: they repair each other, and their
    /// voters report that.
    pub(crate) fn advice(&self, volume: &Volume) -> Option<String> {
        if volume.mirror().is_some() {
            return None;
        }

        let has_corrupt_head = self.head.iter().flat_map(StoreHead::damaged).next().is_some();
        let advice = if has_corrupt_head || !self.store_damage(volume).is_empty() {
            "the store has corrupt blocks. Run `ostrakon kv verify`"
        } else if self.table.lost().next().is_some() || matches!(volume.view().copies, Copies::Only(_)) {
            "the client table or a superblock is corrupt. `ostrakon dump` lists the affected blocks. Check the \
             device"
        } else {
            return None;
        };
        Some(advice.to_owned())
    }
}

fn scan_store(volume: &Volume, head: &StoreHead) -> Vec<Value> {
    let survey = Source::open(volume).and_then(|source| Survey::scan(&source, Scope::Quick, &mut |_, _| {}));
    let flaws = survey
        .into_iter()
        .flat_map(|survey| survey.flaws)
        .filter(|flaw| head.damaged().all(|(at, _)| at != flaw.block));
    flaws
        .map(|flaw| json!({ "block": flaw.block.0, "reason": flaw.kind.to_string() }))
        .collect()
}
