//! The replica states that `ostrakon status` can read from disk, without a leader.
//!
//! The source is a replica's label, or the status record that each host keeps on the witness.
//! A replica is standalone (`Alone`), out of date (`Behind`), or was last recorded as `Paired`.

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::rules::Standing;
use ostrakon_offline::Volume;
use serde_json::{Value, json};

/// The `mirror` field of `status --json`. `None` unless the volume is replicated.
pub(super) fn document(volume: &Volume) -> Option<Value> {
    volume.mirror()?;
    if let Some(label) = volume.replica_label() {
        let seat = label.seat.map(|seat| seat.index() + 1);
        let revision = volume.histories().own.map(|own| own.position.revision);
        let copy = json!({
            "seat": seat,
            "standing": label.head.standing,
            "epoch": label.head.epoch,
            "revision": revision,
        });
        return Some(
            json!({ "device_is": "copy", "split_brain": volume.shows_split_brain(), "copies": [copy] }),
        );
    }

    let view = volume.witness_view().unwrap_or_default();
    let is_split = view.shows_split_brain();
    let copies = SeatNumber::ALL
        .into_iter()
        .zip(&view.status_records)
        .filter_map(|(seat, status_record)| {
            let status_record = status_record.as_ref()?;
            let is_rival = is_split && status_record.own.is_some_and(|own| own.is_alone);
            let present = view.of(seat).and_then(|histories| histories.present.as_ref());
            Some(json!({
                "seat": seat.index() + 1,
                "standing": if is_rival { Standing::Alone } else { view.standing(seat) },
                "revision": present.map(|history| history.position.revision),
                "epoch": status_record.own.map(|own| own.epoch),
                "addr": status_record.addr,
            }))
        });
    Some(
        json!({ "device_is": "witness", "split_brain": is_split, "copies": copies.into_iter().collect::<Vec<_>>() }),
    )
}

/// The text form of [`document`].
pub(super) fn lines(mirror: &Value) -> Vec<String> {
    let is_split_brain = mirror["split_brain"] == true;
    mirror["copies"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|copy| line(copy, is_split_brain))
        .collect()
}

fn line(copy: &Value, is_split_brain: bool) -> String {
    let meaning = if is_split_brain {
        "diverged from the other replica (split brain)"
    } else {
        match copy["standing"].as_str() {
            Some("alone") => "standalone: the only up-to-date replica",
            Some("paired") => "in sync as of its host's last update",
            _ => "out of date",
        }
    };
    let at = copy["addr"]
        .as_str()
        .map(|addr| format!(", at {addr}"))
        .unwrap_or_default();
    match copy["seat"].as_u64() {
        Some(seat) => format!("replica {seat}     {meaning}{at}"),
        None => format!("replica       {meaning}, and no voter has used it yet"),
    }
}
