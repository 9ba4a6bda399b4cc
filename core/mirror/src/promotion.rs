//! Protects a promoted replica from an earlier promotion that it did not know of (C18).
//!
//! A *promotion* is the operator's command to make a possibly stale replica the up-to-date one. A *rank*
//! orders replicas by recency, but orders two promotions only if the later one saw the earlier one on the
//! witness. So a promoted replica yields to a higher rank only on proof of that, and otherwise reports
//! split brain.

use core::cmp::Ordering;

use crate::blocks::Card;
use crate::rules::{Head, Rank, Rule, Rules, Standing, WitnessId};

/// The witness id that marks a promoted replica. A standalone replica never uses its witness id.
pub const PROMOTED: WitnessId = WitnessId::MAX;

/// The stamp of a status record that an offline command has written. A voter's stamps are random.
pub const OFFLINE_STAMP: u64 = 0;

/// The other seat's status record as a promotion to `rank` rewrites it, to prove that it has seen it.
pub const fn superseded(card: Card, rank: Rank) -> Card {
    Card {
        stamp: OFFLINE_STAMP,
        newest: rank,
        ..card
    }
}

/// The rank that a promotion of the other replica has knowingly abandoned, according to this record.
pub(crate) fn abandoned_rank(card: Card) -> Option<Rank> {
    card.own
        .filter(|&own| card.stamp == OFFLINE_STAMP && own < card.newest)
}

/// Whether this replica must not yield to a higher rank. `own_card` is its status record on the witness.
pub fn is_protected(rules: Rules, head: &Head, own_card: Option<Card>) -> bool {
    (head.standing, head.pair, head.witness) == (Standing::Alone, None, Some(PROMOTED))
        && own_card.and_then(abandoned_rank) != head.rank()
        && rules.hold(Rule::OwnHistory)
}

/// The next header of a protected replica. `peer` is the rank that the connected host reports for itself.
/// Only an unreadable witness could still hold the proof that this replica was abandoned.
pub(crate) fn contest(head: Head, peer: Option<Rank>, is_witness_readable: bool) -> Option<Head> {
    // Adopting a rank that the peer does not hold as a standalone replica could outrank its newer data.
    let epoch: u64 = peer.filter(|peer| peer.is_alone)?.epoch;
    match epoch.cmp(&head.epoch) {
        // Equal ranks make both hosts report split brain (C14).
        Ordering::Greater => is_witness_readable.then_some(Head { epoch, ..head }),
        // The hosts have met, so any higher rank comes from the operator's next choice.
        Ordering::Equal => Some(Head {
            witness: None,
            ..head
        }),
        Ordering::Less => None,
    }
}
