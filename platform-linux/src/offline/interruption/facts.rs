//! Describes a device, so that a test can compare the result of a repeated command with that of a single run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{LABELS, Label, identify};

use crate::disk::Access;
use crate::offline::seats::Seats;
use crate::offline::state::read_state;
use crate::offline::store::Source;
use crate::offline::store::tests::{counters, open_layouts, read};
use crate::offline::{Region, Table, Volume, checksum, mirror};

/// Each property of a device, by its name.
pub(crate) type Facts = BTreeMap<&'static str, String>;

/// Empty if the file is missing. `witness` is consulted if the device is a replica.
pub(crate) fn facts(device: &Path, witness: &Path) -> Facts {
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
pub(crate) fn has_one_open_layout(device: &Path) -> bool {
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
    let Ok(source) = Source::open(volume) else {
        let state = read_state(volume).map(|state| state.map(|state| checksum(state.image())));
        facts.insert("application state", format!("{state:?}"));
        return;
    };

    let (content, flaws, draft) = read(path);
    let sum = content.iter().fold(0, |sum, (key, (value, numbers))| {
        let numbers = numbers.map(u64::to_le_bytes);
        [&key[..], &value[..], numbers.as_flattened()]
            .into_iter()
            .fold(sum, crc32c::crc32c_append)
    });
    let private = draft.private_values(&source).unwrap();
    let private: Vec<_> = private
        .iter()
        .map(|(slot, value)| (slot, checksum(value)))
        .collect();
    facts.extend([
        ("keys", format!("{} with checksum {sum}", content.len())),
        ("flaws", format!("{flaws:?}")),
        ("counters", format!("{:?}", counters(&draft))),
        ("private values", format!("{private:?}")),
    ]);

    if volume.state().geometry.has_seats() {
        let seats = Seats::read(&source).unwrap();
        let owners = SeatNumber::ALL.map(|seat| seats.owner(seat).unwrap());
        facts.insert("seats", format!("{owners:?}"));
    }
}
