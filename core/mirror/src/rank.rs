//! Orders stored replicas that have no history (C18).
//!
//! Releases before 0.8.0 wrote no history, so their replicas are ordered by *rank*: by epoch, and then
//! standalone above paired. Ranks order two promotions (forced failovers) only if the later one saw the
//! earlier one on the witness. So a promoted replica yields to a higher rank only on proof of that, and
//! otherwise reports split brain. A replica with a history needs that proof too, unless it has not left its
//! last pairing.

use core::cmp::Ordering;

use ostrakon_core::Duration;
use ostrakon_core::store::SeatNumber;

use crate::blocks::{StatusRecord, WitnessView};
use crate::history::{History, Peer, Relation};
use crate::rules::{EPOCHS_PER_LEAP, GENERATIONS_PER_LEAP, Head, Rank, Rule, Rules, Standing, WitnessId};

/// The witness id that marks a promoted replica. A standalone replica never uses its witness id.
pub const PROMOTED: WitnessId = WitnessId::MAX;

/// The stamp of a status record that an offline command has written. A voter's stamps are random.
pub const OFFLINE_STAMP: u64 = 0;

/// An older release has no heartbeat on the witness, but rewrites its status record (its *card*) within
/// this time.
pub const CARD_INTERVAL_MAX: Duration = Duration::from_secs(12);

impl Rules {
    /// The out-of-date header to write if `newest` outranks this replica, or else `None`.
    pub fn outranked(self, own: &Head, newest: Rank) -> Option<Head> {
        (own.rank()? < newest && self.hold(Rule::HeedRank)).then_some(own.out_of_date())
    }

    /// Whether the rank of the other seat proves split brain (C14).
    pub fn is_split(self, own: &Head, theirs: Option<Rank>) -> bool {
        own.standing == Standing::Alone && own.rank() == theirs && self.hold(Rule::HaltOnSplit)
    }
}

/// Whether the peer's generation shows a promotion by release 0.6.0 that its header does not (C16).
pub(crate) const fn is_leap_ahead(theirs: u64, ours: u64) -> bool {
    theirs.saturating_sub(ours) > GENERATIONS_PER_LEAP / 2
}

/// Whether the peer's epoch shows a promotion that this replica has missed (C21).
pub(crate) const fn was_promoted_since(own: &Head, theirs: &Head) -> bool {
    theirs.epoch.saturating_sub(own.epoch) >= EPOCHS_PER_LEAP
}

/// Whether a replica without a history is in split brain. `record` is the other seat's.
pub(crate) fn is_split_brain(
    rules: Rules,
    header: &Head,
    was_split_brain: bool,
    peer: Option<Peer<'_>>,
    record: Option<StatusRecord>,
) -> bool {
    let own: Peer<'_> = Peer {
        head: *header,
        history: None,
        newest: header.rank(),
    };
    // Compare from the side of the peer if it has a history. Otherwise only the ranks can tell.
    match peer.map(|peer| (peer.head, peer.history)) {
        Some((theirs, Some(history))) => relation_to_peer(&theirs, history, &own) == Relation::Diverged,
        Some((theirs, None)) if theirs.standing == Standing::Behind => false,
        Some((theirs, None)) => was_split_brain || rules.is_split(header, theirs.rank()),
        None => was_split_brain || rules.is_split(header, record.and_then(|record| record.own)),
    }
}

/// How a replica with a history relates to a connected one without.
pub(crate) fn relation_to_peer(header: &Head, own: &History, peer: &Peer<'_>) -> Relation {
    let is_in_peers_pairing = peer.head.pair == Some(own.tip);
    match peer.head.standing {
        // The peer has continued standalone from the pairing that is still this replica's tip.
        Standing::Alone if is_in_peers_pairing => Relation::Superseded,
        _ if is_in_peers_pairing => Relation::Covers,
        // Without a history, nothing proves that a higher rank contains this replica's writes.
        Standing::Alone if peer.head.rank() >= header.rank() => Relation::Diverged,
        _ if peer.newest > Some(own.rank) => Relation::Diverged,
        _ => Relation::Covers,
    }
}

/// The same for the disconnected replica of `seat`, if the witness shows no history for it.
pub(crate) fn relation_to_status_record(own: &History, view: &WitnessView, seat: SeatNumber) -> Relation {
    let is_unmigrated = |record: &StatusRecord| {
        !record.names_histories || view.of(seat).is_some_and(|histories| histories.present.is_none())
    };
    match view
        .status_record(seat)
        .filter(is_unmigrated)
        .and_then(|record| record.own)
    {
        // A higher rank in the same epoch: the peer has gone standalone from this pairing.
        Some(theirs) if theirs > own.rank && theirs.epoch == own.rank.epoch => Relation::Superseded,
        Some(theirs) if theirs > own.rank || (theirs == own.rank && theirs.is_alone) => Relation::Diverged,
        _ => Relation::Covers,
    }
}

/// Whether a promotion has rewritten this seat's status record.
pub(crate) fn has_proof(view: &WitnessView, seat: SeatNumber) -> bool {
    view.status_record(seat).and_then(abandoned_rank).is_some()
}

/// Whether that promotion abandoned this history, and its replica has begun no branch since. The proof counts
/// only if release 0.7.0 has written it, or has invalidated the promoted replica's history.
pub(crate) fn is_abandoned(own: &History, view: &WitnessView, seat: SeatNumber) -> bool {
    let published: Option<&History> =
        (view.histories[seat.index() as usize].as_ref()).and_then(|histories| histories.present.as_ref());
    has_proof(view, seat)
        && SeatNumber::ALL.into_iter().any(|seat| {
            view.status_record(seat)
                .is_some_and(|record| !record.names_histories)
        })
        && published.is_some_and(|history| history.tip == own.tip)
}

/// The proof that a replica was abandoned must stay on the witness until its label records that.
pub(crate) fn must_keep_status_record(
    header: Option<Head>,
    history: Option<&History>,
    view: &WitnessView,
    seat: SeatNumber,
) -> bool {
    let abandoned = view.status_record(seat).and_then(abandoned_rank);
    abandoned.is_some()
        && header.is_none_or(|header| header.rank() == abandoned)
        && history.is_none_or(|own| is_abandoned(own, view, seat))
}

/// The other seat's status record as a promotion to `rank` rewrites it, to prove that it has seen it.
pub const fn superseded(record: StatusRecord, rank: Rank) -> StatusRecord {
    StatusRecord {
        stamp: OFFLINE_STAMP,
        newest: rank,
        ..record
    }
}

/// The rank that a promotion of the other replica has knowingly abandoned, according to this record.
fn abandoned_rank(record: StatusRecord) -> Option<Rank> {
    record
        .own
        .filter(|&own| record.stamp == OFFLINE_STAMP && own < record.newest)
}

/// Whether this replica must not yield to a higher rank. `own_record` is its status record on the witness.
pub fn is_protected(rules: Rules, header: &Head, own_record: Option<StatusRecord>) -> bool {
    // These values mark a replica that was promoted, and has not paired since.
    (header.standing, header.pair, header.witness) == (Standing::Alone, None, Some(PROMOTED))
        && own_record.and_then(abandoned_rank) != header.rank()
        && rules.hold(Rule::OwnHistory)
}

/// The next header of a protected replica. `peer` is the rank that the connected host reports for itself.
/// Only an unreadable witness could still hold the proof that this replica was abandoned.
pub(crate) fn next_protected_header(
    header: Head,
    peer: Option<Rank>,
    is_witness_readable: bool,
) -> Option<Head> {
    // Adopting a rank that the peer does not hold as a standalone replica could outrank its newer data.
    let epoch = peer.filter(|peer| peer.is_alone)?.epoch;
    match epoch.cmp(&header.epoch) {
        // Equal ranks make both hosts report split brain (C14).
        Ordering::Greater => is_witness_readable.then_some(Head { epoch, ..header }),
        // The hosts have met, so any higher rank comes from the operator's next choice.
        Ordering::Equal => Some(Head {
            witness: None,
            ..header
        }),
        Ordering::Less => None,
    }
}
