//! The replica states that `ostrakon status` can read from disk, without a leader.
//!
//! The source is a replica's label, or the status record ([`Card`]) that each host keeps on the witness.
//! A replica is standalone (`Alone`), out of date (`Behind`), or was last recorded as `Paired`.

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::Card;
use ostrakon_mirror::rules::Standing;
use serde_json::{Value, json};

use crate::host::Copies;
use crate::offline::{Volume, witness};
use crate::runtime::RuntimeDir;
use crate::untrusted::printable;

/// A status record is stale while its host is down. So a replica is out of date if either record knows of
/// a newer rank (epoch and standalone flag) than its own.
fn replica_state(card: &Card, cards: &[Option<Card>; 2]) -> Standing {
    let newest = cards.iter().flatten().map(|card| card.newest).max();
    match card.own.filter(|&own| Some(own) == newest) {
        Some(own) if own.is_alone => Standing::Alone,
        Some(_) => Standing::Paired,
        None => Standing::Behind,
    }
}

/// The `mirror` field of `status --json`. `None` unless the volume is replicated.
pub(super) fn document(volume: &Volume) -> Option<Value> {
    volume.mirror()?;
    if let Some(label) = volume.replica_label() {
        let seat = label.seat.map(|seat| seat.index() + 1);
        let copy = json!({ "seat": seat, "standing": label.head.standing, "epoch": label.head.epoch });
        return Some(
            json!({ "device_is": "copy", "split_brain": volume.shows_split_brain(), "copies": [copy] }),
        );
    }
    let cards = volume.cards();
    let copies = SeatNumber::ALL
        .into_iter()
        .zip(&cards)
        .filter_map(|(seat, card)| {
            let card = card.as_ref()?;
            Some(json!({
                "seat": seat.index() + 1,
                "standing": replica_state(card, &cards),
                "epoch": card.own.map(|own| own.epoch),
                "addr": card.addr,
            }))
        });
    Some(
        json!({ "device_is": "witness", "split_brain": volume.shows_split_brain(), "copies": Vec::from_iter(copies) }),
    )
}

/// The text form of [`document`].
pub(super) fn lines(mirror: &Value) -> Vec<String> {
    let line = |copy: &Value| {
        let meaning = match copy["standing"].as_str() {
            Some("alone") if mirror["split_brain"] == true => "diverged from the other replica (split brain)",
            Some("alone") => "standalone: the only up-to-date replica",
            Some("paired") => "in sync when its host last wrote here",
            _ => "out of date",
        };
        let at = copy["addr"]
            .as_str()
            .map(|addr| format!(", at {addr}"))
            .unwrap_or_default();
        match copy["seat"].as_u64() {
            Some(seat) => format!("replica {seat}     {meaning}{at}"),
            None => format!("replica       {meaning}, and no voter has used it yet"),
        }
    };
    mirror["copies"]
        .as_array()
        .into_iter()
        .flatten()
        .map(line)
        .collect()
}

/// Advice on which voter to start while there is no leader. `None` for an ordinary volume.
pub(in crate::cli) fn leaderless_advice(volume: &Volume) -> Option<String> {
    const IF_LOST: &str = "If that replica is permanently lost, see `ostrakon mirror promote --help`";
    const IF_BOTH_LOST: &str = "If both are permanently lost, see `ostrakon mirror promote --help`";
    volume.mirror()?;
    if volume.shows_split_brain() {
        return Some(format!("Warning: {}", Copies::SPLIT_BRAIN));
    }
    let local = RuntimeDir::default_dir()
        .replicas_of(volume.device().path())
        .unwrap_or_default();
    let of_local = || {
        local
            .iter()
            .find_map(|path| witness::open(path, witness::TIMEOUT).ok()?.inconsistency())
    };
    if let Some(why) = volume.inconsistency().or_else(of_local) {
        return Some(printable(format!(
            "Start the voter of the other host. Warning: {why}"
        )));
    }
    let cards = volume.cards();
    let with = |wanted| {
        let mut seats = SeatNumber::ALL.into_iter().zip(cards);
        seats.find_map(|(seat, card)| {
            Some((
                seat,
                card.filter(|card| replica_state(card, &cards) == wanted)?
                    .addr
                    .ip(),
            ))
        })
    };
    Some(
        match (
            volume.replica_label().map(|label| label.head.standing),
            with(Standing::Alone),
        ) {
            (Some(Standing::Alone), _) => {
                "This host has the only up-to-date replica. Start its voter".to_owned()
            }
            (Some(Standing::Paired), _) => {
                format!(
                    "The voter of this host leads once the witness or the other host answers. {IF_BOTH_LOST}"
                )
            }
            (Some(Standing::Behind), _) => {
                format!("Only the other host has the up-to-date replica. Start its voter. {IF_LOST}")
            }
            (None, Some((seat, ip))) => {
                format!("Only seat {seat}, at {ip}, has the up-to-date replica. Start its voter. {IF_LOST}")
            }
            (None, None) if with(Standing::Paired).is_some() => {
                "Start the voters of both hosts, and read their logs".to_owned()
            }
            (None, None)
                if cards
                    .iter()
                    .flatten()
                    .all(|card| card.newest == Default::default()) =>
            {
                "Start the voter of the host that has the first replica".to_owned()
            }
            (None, None) => {
                format!("The host that had the up-to-date replica cannot use it: see its log. {IF_LOST}")
            }
        },
    )
}
