//! Protects a promoted replica from an earlier promotion that it did not know of (C18).
//!
//! A *promotion* is the operator's command to make a possibly stale replica the up-to-date one. A *rank*
//! orders replicas by recency, but orders two promotions only if the later one saw the earlier one on the
//! witness. So a promoted replica yields to a higher rank only on proof of that, and otherwise reports
//! split brain.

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
pub(crate) fn contest(head: Head, newest: Rank, peer: Option<Rank>) -> Option<Head> {
    if head.rank() < Some(newest) {
        // Equal ranks make both hosts report split brain (C14). The epoch of a paired rank would outrank it.
        newest.is_alone.then_some(Head {
            epoch: newest.epoch,
            ..head
        })
    } else {
        // The hosts have met with equal ranks, so any higher one comes from the operator's next choice.
        (head.rank() == peer).then_some(Head {
            witness: None,
            ..head
        })
    }
}
