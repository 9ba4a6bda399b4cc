//! Describes a device, so that a test can compare the result of a repeated command with that of a single run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Item, SeatNumber};
use ostrakon_images::open_layouts;
use ostrakon_linux_shim::disk::Access;
use ostrakon_mirror::blocks::{LABELS, Label, identify};
use ostrakon_offline::seats::Seats;
use ostrakon_offline::state::read_state;
use ostrakon_offline::store::{Draft, Scope, Source, StoreError, Survey};
use ostrakon_offline::{Region, Table, Volume, checksum, mirror};

/// Each property of a device, by its name.
pub(super) type Facts = BTreeMap<&'static str, String>;

/// Empty if the file is missing. `witness` is consulted if the device is a replica.
pub(super) fn facts(device: &Path, witness: &Path) -> Facts {
    let mut facts = Facts::new();
    let Ok(metadata) = device.metadata() else {
        return facts;
    };
    facts.insert("size", metadata.len().to_string());

    match Volume::open(device, Access::Read) {
        Ok(volume) => {
            describe_election(&volume, &mut facts);
            describe_mirror(&volume, witness, &mut facts);
            describe_data(&volume, &mut facts);
        }
        Err(_) => {
            let bytes = fs::read(device).unwrap();
            let used = bytes
                .chunks(BLOCK_BYTES)
                .filter(|block| *block != [0; BLOCK_BYTES]);
            facts.insert("blocks that are not zero", used.count().to_string());
        }
    }
    facts
}

/// Whether all valid labels of a store agree, so that a leader could take any of them. No leader reads those
/// on a witness, which only tell clients the limits.
pub(super) fn has_one_open_layout(device: &Path) -> bool {
    let has_store = Volume::open(device, Access::Read)
        .is_ok_and(|volume| !matches!(volume.mirror(), Some((_, Label::Witness(_)))));
    !has_store || open_layouts(device).windows(2).all(|both| both[0] == both[1])
}

fn describe_election(volume: &Volume, facts: &mut Facts) {
    let state = volume.state();
    let region = Region::read(volume);
    let to_fence = region.live_entries(volume.view().silent_up_to());
    let corrupt = region.damaged().count() + Table::read(volume).damaged().count();

    facts.extend([
        ("both superblocks", volume.view().is_complete().to_string()),
        ("leaders to fence", format!("{:?}", to_fence.keys())),
        ("corrupt election blocks", corrupt.to_string()),
        ("quorum count", state.quorum_count.to_string()),
        ("geometry", format!("{:?}", state.geometry)),
        ("cluster key", checksum(&state.key.0).to_string()),
    ]);
}

fn describe_mirror(volume: &Volume, witness: &Path, facts: &mut Facts) {
    let role = match volume.mirror() {
        None => return,
        Some((_, Label::Witness(_))) => "witness".to_owned(),
        Some((_, Label::Copy(label))) => {
            let currency = volume.currency(Some(witness));
            format!(
                "{:?}",
                (label.head.standing, currency, label.is_consistent, label.undo)
            )
        }
    };
    let [first, second] = LABELS.map(|at| mirror::read(volume.device(), at, 1).unwrap());
    let has_both = identify([&first, &[]], checksum) == identify([&[], &second], checksum);

    facts.extend([("role", role), ("both labels", has_both.to_string())]);
}

fn describe_data(volume: &Volume, facts: &mut Facts) {
    let path = volume.device().path();
    facts.insert("layouts", format!("{:?}", open_layouts(path)));
    if volume.is_witness() {
        return;
    }
    let Ok(mut source) = Source::open(volume) else {
        let state = read_state(volume).map(|state| state.map(|state| checksum(state.image())));
        facts.insert("application state", format!("{state:?}"));
        return;
    };

    let survey = Survey::scan(&source, Scope::Everything, &mut |_, _| {}).unwrap();
    let draft = Draft::build(&mut source, &survey).unwrap();
    let mut keys = 0;
    let mut sum = 0;
    let add = |item: &Item<'_>, value: &[u8]| -> Result<(), StoreError> {
        let numbers = [item.created, item.modified, item.version, item.lease.0].map(u64::to_le_bytes);
        keys += 1;
        sum = [item.key, value, numbers.as_flattened()]
            .into_iter()
            .fold(sum, crc32c::crc32c_append);
        Ok(())
    };
    draft.each_key(&source, add).unwrap();

    let private = draft.private_values(&source).unwrap();
    let private: Vec<_> = private
        .iter()
        .map(|(slot, value)| (slot, checksum(value)))
        .collect();
    facts.extend([
        ("keys", format!("{keys} with checksum {sum}")),
        ("flaws", format!("{:?}", survey.flaws)),
        ("counters", format!("{:?}", draft.checkpoint.counters)),
        ("private values", format!("{private:?}")),
    ]);

    if volume.state().geometry.has_seats() {
        let seats = Seats::read(&source).unwrap();
        let owners = SeatNumber::ALL.map(|seat| seats.owner(seat).unwrap());
        facts.insert("seats", format!("{owners:?}"));
    }
}
