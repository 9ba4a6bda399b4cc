//! What a replica concludes from the other [histories](crate::history) that it can see: that it may lead,
//! that it is out of date, or that there is split brain. The running mirror, the offline tools and the
//! model checker share these decisions.
//!
//! Only the source's own history lets a resync begin, because the witness may describe a disk that has
//! since been replaced. The witness can merely keep a replica from leading.

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Term};

use crate::blocks::{WitnessView, other};
use crate::history::{BRANCH_LEASE, History, Peer, Relation};
use crate::rank;
use crate::rules::{Head, Rule, Rules, Standing, WitnessId};

/// Allows for different clock rates on the two hosts.
const WATCH_MARGIN: Duration = Duration::from_millis(500);

impl Peer<'_> {
    /// How a replica with this header and history relates to the peer.
    pub fn seen_from(&self, rules: Rules, header: &Head, own: &History) -> Relation {
        match self.history {
            Some(theirs) => own.relation(rules, theirs),
            None => rank::relation_to_peer(header, own, self),
        }
    }

    /// C10: whether a resync from this peer may overwrite a replica with this history.
    pub fn may_overwrite(&self, rules: Rules, header: &Head, own: Option<&History>) -> bool {
        // Only a replica with a history is protected here. The source's history must supersede it.
        own.is_none_or(|own| self.seen_from(rules, header, own) == Relation::Superseded)
    }

    /// C21: whether that resync would destroy writes that a promotion gave up.
    pub(crate) fn discards(&self, header: &Head, own: Option<&History>) -> bool {
        match self.history.zip(own) {
            Some((theirs, own)) => theirs.discards(own),
            None => rank::was_promoted_since(header, &self.head),
        }
    }
}

impl WitnessView {
    /// C19: whether the witness `id` can confirm a standalone replica of `seat`. One that neither host has
    /// used would show no promotion of the other replica.
    pub fn can_confirm(&self, id: WitnessId, seat: SeatNumber, header: &Head) -> bool {
        header.witness == Some(id)
            || self.status_record(other(seat)).is_some()
            || self.of(seat).is_some_and(|histories| histories.served.is_some())
    }

    /// How long a promotion watches for this seat's voter (C17). `None` if its replica cannot serve.
    pub fn watch_time(&self, seat: SeatNumber) -> Option<Duration> {
        let record = self
            .status_record(seat)
            .filter(|record| record.own.is_some() || self.was_leading(seat))?;
        Some(if record.names_histories {
            BRANCH_LEASE + WATCH_MARGIN
        } else {
            rank::CARD_INTERVAL_MAX
        })
    }

    /// Whether this seat's voter has written since `before`, with a replica that could serve.
    pub fn has_acted_since(&self, before: &Self, seat: SeatNumber) -> bool {
        (self.status_record(seat), self.of(seat)) != (before.status_record(seat), before.of(seat))
            && before.watch_time(seat).or(self.watch_time(seat)).is_some()
    }

    /// Whether a replica of `seat` with this header and history may still lead, as far as the witness shows.
    pub fn is_current(&self, seat: SeatNumber, header: &Head, own: Option<&History>) -> bool {
        header.standing != Standing::Behind
            // A replica without a history is judged by rank. With one, the verdict must find nothing (C10).
            && own.map_or(header.rank() >= self.newest(), |own| {
                self.verdict(Rules::ALL, seat, header, own, None) == Verdict::default()
            })
    }

    /// The state of a seat's replica. Its own record is stale while its host is down.
    pub fn standing(&self, seat: SeatNumber) -> Standing {
        let header = self.header(seat);
        if self.is_current(
            seat,
            &header,
            self.of(seat).and_then(|histories| histories.present.as_ref()),
        ) {
            header.standing
        } else {
            Standing::Behind
        }
    }

    /// The part of a replica's header that its status record shows.
    fn header(&self, seat: SeatNumber) -> Head {
        (self.status_record(seat).and_then(|record| record.own)).map_or_else(Head::default, |rank| Head {
            standing: if rank.is_alone {
                Standing::Alone
            } else {
                Standing::Paired
            },
            epoch: rank.epoch,
            ..Head::default()
        })
    }

    /// C20: the term that a promoted leader exceeds, until the other replica is resynced or replaced.
    pub fn pending_promotion(&self) -> Option<Term> {
        let header = |epoch| Head {
            epoch,
            ..Head::default()
        };
        let promoted = header(self.newest()?.epoch);
        let mut present = SeatNumber::ALL
            .into_iter()
            .filter_map(|seat| self.of(seat)?.present.as_ref());
        // A replica whose history is a leap behind the newest epoch has missed a promotion.
        (present.any(|history| rank::was_promoted_since(&header(history.rank.epoch), &promoted)))
            .then(|| Rules::ALL.term_floor(&promoted))
    }

    /// The present history of this seat's replica, if that has recorded split brain.
    fn diverged_history(&self, seat: SeatNumber) -> Option<&History> {
        let histories = self.of(seat).filter(|histories| histories.has_diverged)?;
        histories.present.as_ref()
    }

    /// Whether the witness shows split brain that no promotion has resolved.
    pub fn shows_split_brain(&self) -> bool {
        // After a replica has lost writes, its earlier history on the witness covers both, but no disk has it.
        if let [Some(one), Some(two)] = SeatNumber::ALL.map(|seat| self.diverged_history(seat))
            && one.relation(Rules::ALL, two) == Relation::Diverged
        {
            return true;
        }

        SeatNumber::ALL.into_iter().any(|seat| {
            let header = self.header(seat);
            let histories = self.of(seat);
            let has_diverged = histories.is_some_and(|histories| histories.has_diverged);
            let is_tied = Rules::ALL.is_split(&header, self.header(other(seat)).rank());
            match histories.and_then(|histories| histories.present.as_ref()) {
                Some(own) => {
                    (has_diverged || is_tied)
                        && self
                            .verdict(Rules::ALL, seat, &header, own, None)
                            .is_split_after(has_diverged)
                }
                None => is_tied || (has_diverged && header.rank() >= self.newest()),
            }
        })
    }

    /// Compares the replica of `seat` with the witness, and with the peer if that is connected.
    pub fn verdict<'a>(
        &'a self,
        rules: Rules,
        seat: SeatNumber,
        header: &Head,
        own: &History,
        peer: Option<Peer<'a>>,
    ) -> Verdict<'a> {
        let mut verdict = Verdict::default();
        let could_lead = header.standing != Standing::Behind;
        for of in [seat, other(seat)] {
            let Some(served) = self.of(of).and_then(|histories| histories.served.as_ref()) else {
                continue;
            };

            // A diverged history on the witness proves split brain if it has a higher rank. Otherwise:
            // - In this seat, it is that of a disk which this one has replaced. It counts if this one's
            //   newest branch is standalone, unless it may be an ancestor that is no longer retained.
            // - In the other seat, a lower rank is ignored, so that a replica promoted without the witness
            //   can start. An equal rank counts until the peer connects and shows its present replica.
            let is_competing = served.rank > own.rank
                || if of == seat {
                    own.rank.is_alone && !own.may_have_forgotten(served)
                } else {
                    served.rank == own.rank && peer.is_none()
                };
            let relation = own.relation(rules, served);
            if relation != Relation::Diverged || (is_competing && could_lead) {
                verdict.note(relation, (of != seat).then_some(served));
            }
        }

        match peer {
            Some(peer) => verdict.note(peer.seen_from(rules, header, own), peer.history),
            None if could_lead => {
                verdict.note(rank::relation_to_status_record(own, self, other(seat)), None);
            }
            None => {}
        }

        verdict.is_split &= rules.hold(Rule::HaltOnSplit);
        verdict
    }
}

/// Why a replica must not begin to lead. Both reasons can apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Verdict<'a> {
    /// Another history covers its own, so it is out of date.
    pub is_superseded: bool,
    /// Another history has diverged from its own (C14).
    pub is_split: bool,
    /// That history, if it is known and belongs to the other seat.
    pub rival: Option<&'a History>,
}

impl<'a> Verdict<'a> {
    /// Whether there is split brain, if the replica has recorded it and has not met its peer since. Only
    /// a promotion of the other replica ends it then.
    pub const fn is_split_after(&self, was_recorded: bool) -> bool {
        self.is_split || (was_recorded && !self.is_superseded)
    }

    fn note(&mut self, relation: Relation, theirs: Option<&'a History>) {
        match relation {
            Relation::Covers => {}
            Relation::Superseded => self.is_superseded = true,
            Relation::Diverged => {
                self.is_split = true;
                self.rival = theirs.or(self.rival);
            }
        }
    }
}
