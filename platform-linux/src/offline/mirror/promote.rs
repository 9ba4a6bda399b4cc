//! Implements `ostrakon mirror promote`: makes a possibly stale replica the only up-to-date one, and
//! abandons the other's history (C17).
//!
//! So that no number is issued twice, the store's counters jump ahead in units called *leaps*: a billion
//! revisions, and 2^20 checkpoints and *generations* (one leader's epoch in the store). *Epoch* here is
//! the mirror's counter, by which replicas are ranked.

use std::path::Path;

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{ReplicaHistories, other};
use ostrakon_mirror::history::History;
use ostrakon_mirror::legacy::PROMOTED;
use ostrakon_mirror::rules::{GENERATIONS_PER_LEAP, Head, PairId, Standing};

use super::make::new_id;
use super::rollback::saved_blocks;
use super::undo::LockedReplica;
use super::{Heartbeat, MirrorError, Result};
use crate::clock;
use crate::offline::exclusive::Write;
use crate::offline::store::rewrite::{self, Skip, StorePosition};
use crate::offline::witness;

/// The abandoned replica may have issued revisions that this one has never seen. At 10,000 changes per
/// second, it would need more than a day for this many.
const REVISIONS_PER_LEAP: u64 = 1_000_000_000;

/// The epoch of a promoted replica is at least this many times the leaps in its history. So a later
/// promotion of the other replica finds a bound for them on the witness, or in its own label.
const EPOCHS_PER_LEAP: u64 = 1_024;

/// Each promotion reserves one leap per seat, so that two independent promotions issue different revisions.
const LEAPS_RESERVED: u64 = 2;

/// Marks a promotion in progress. No leader has this pair id, so none copies this replica's blocks (C16).
const UNDER_PROMOTION: PairId = PairId::MAX;

/// What a promotion knows about both histories.
#[derive(Clone, Copy, Debug)]
struct KnownEpochs {
    seat: SeatNumber,
    own_epoch: u64,
    /// The highest epoch on the replica or on the witness.
    newest_epoch: u64,
}

impl KnownEpochs {
    /// How far to advance the store, and the new epoch. The epoch is rounded, so that two independent
    /// promotions get the same rank, and are detected as split brain (C14).
    fn plan(self, store: StorePosition) -> (Skip, u64) {
        // `abandoned_max` bounds the leaps that the other replica has made. The target exceeds it, and is
        // odd for seat 1 and even for seat 2.
        let abandoned_max = self.newest_epoch / EPOCHS_PER_LEAP;
        let target = abandoned_max + 1 + (abandoned_max + self.seat.index()) % LEAPS_RESERVED;
        let [by_generation, by_epoch_records] = [store.checkpoint.generation.number, store.next_generation]
            .map(|number| number / GENERATIONS_PER_LEAP);
        let by_revision = store.revision / REVISIONS_PER_LEAP;
        let own_min = by_generation.min(by_revision);
        // Release 0.6.0 could skip several leaps of revisions with one leap of generations.
        let own_max = match own_min {
            0 => 0,
            _ => own_min.max(by_revision.min(self.own_epoch / EPOCHS_PER_LEAP)),
        };
        // Only the tools have term 0. An interrupted run may have done the leap, and nothing has served since.
        let is_done = own_min == target && store.checkpoint.generation.term == 0;
        let leaps = match target.saturating_sub(own_min) {
            0 if !is_done => LEAPS_RESERVED,
            leaps => leaps,
        };
        let skip = Skip {
            revisions: leaps * REVISIONS_PER_LEAP,
            generations: (by_generation + leaps).saturating_sub(by_epoch_records) * GENERATIONS_PER_LEAP,
            checkpoints: leaps * GENERATIONS_PER_LEAP,
        };
        let reserved = (abandoned_max + LEAPS_RESERVED).max(own_max + leaps);
        (skip, reserved * EPOCHS_PER_LEAP)
    }
}

/// A standalone replica may be promoted if the witness could have missed a promotion of the other one.
/// But a second leap before it has served would only break the tie with such a promotion.
fn needs_no_promotion(locked: &LockedReplica) -> bool {
    locked.is_standalone() && locked.covers_peer() && (locked.is_informed || !has_served(locked))
}

/// Why this replica must not be promoted, as a message for the operator.
fn refusal(locked: &LockedReplica, accepts_loss: bool) -> Option<String> {
    let path = locked.volume.device().path().display();
    if needs_no_promotion(locked) {
        Some(format!(
            "{path} is already the only up-to-date replica, as far as this host can tell. Start its voter. \
             If the other replica was promoted earlier and the witness has no record of that, revisions can \
             go backwards, and the hosts report split brain when they reconnect. With --accept-loss, this \
             command records that this replica is kept"
        ))
    } else if let Some(why) = locked.volume.inconsistency() {
        Some(why)
    } else if !accepts_loss {
        Some(format!(
            "{path} may lack writes that the other replica has acknowledged, and a promotion loses them \
             permanently. To proceed, power off the other host, and repeat this command on this host with \
             --accept-loss"
        ))
    } else {
        None
    }
}

/// Whether a voter has opened the replica since the last offline command, whose label names no bitmap.
const fn has_served(locked: &LockedReplica) -> bool {
    locked.label.bitmap.is_some()
}

/// Watches the witness for the other voter. Without its heartbeat, the branch that it shows is final (C17).
fn require_silent_peer(witness: &Path, locked: &LockedReplica) -> Result<()> {
    let seat = other(locked.seat());
    let Some((time, card)) = locked.view.watch_time(seat).zip(locked.view.card(seat)) else {
        return Ok(());
    };
    match witness::open(witness, witness::TIMEOUT)?.await_heartbeat(
        &locked.view,
        seat,
        clock::std_duration(time),
    ) {
        Heartbeat::Absent => Ok(()),
        Heartbeat::Seen => Err(MirrorError::Refused(format!(
            "the voter of seat {seat}, at {}, is still running: it has just written to the witness. Restore \
             the network between the hosts. To discard that voter's replica instead, with any writes that \
             only it has, stop that voter first",
            card.addr.ip()
        ))),
        Heartbeat::Unknown => Err(MirrorError::Refused(format!(
            "{} became unreadable while this command was monitoring it for the other voter's heartbeat. \
             Nothing has changed. Try again",
            witness.display()
        ))),
    }
}

/// A completed promotion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promotion {
    /// The last revision of the kept history, and the one that follows it.
    pub(crate) revisions: [u64; 2],
    pub(crate) had_witness: bool,
    /// Whether the witness would have shown a promotion of the other replica.
    pub(crate) was_informed: bool,
    /// The last known revision of the history that was given up.
    pub(crate) abandoned_revision: Option<u64>,
}

/// Promotes a replica, unless the witness shows that the other voter runs.
pub(crate) fn promote(
    witness: &Path,
    replica: &Path,
    accepts_loss: bool,
    write: &mut Write<'_>,
) -> Result<Promotion> {
    let locked = open_promotable(witness, replica, accepts_loss)?;
    require_silent_peer(witness, &locked)?;
    promote_locked(witness, locked, write)
}

/// [`promote`], for a caller that has watched the witness itself.
pub(crate) fn promote_stopped(witness: &Path, replica: &Path, write: &mut Write<'_>) -> Result<Promotion> {
    promote_locked(witness, open_promotable(witness, replica, true)?, write)
}

fn open_promotable(witness: &Path, replica: &Path, accepts_loss: bool) -> Result<LockedReplica> {
    let mut locked = LockedReplica::open(witness, replica)?;
    if accepts_loss && needs_no_promotion(&locked) && locked.label.seat.is_some() {
        // The operator has chosen this replica, which an unknown earlier promotion may have given up.
        locked.begin_branch();
        locked.write_label()?;
        locked.write_card(witness)?;
    }
    refusal(&locked, accepts_loss).map_or(Ok(locked), |why| Err(MirrorError::Refused(why)))
}

/// Marks the replica out of date, rolls back an unfinished resync, advances the store, and only then
/// marks it standalone. The new history goes to the witness last, for the other replica to find.
fn promote_locked(witness: &Path, mut locked: LockedReplica, write: &mut Write<'_>) -> Result<Promotion> {
    let old = locked.label.head;
    let fork = locked.position();
    let abandoned: Vec<History> = (locked
        .histories
        .rival
        .iter()
        .chain(locked.view.latest(other(locked.seat())))
        .cloned())
    .collect();
    let ranks = abandoned
        .iter()
        .map(|history| history.rank)
        .chain(locked.view.newest());
    let epochs = KnownEpochs {
        seat: locked.seat(),
        own_epoch: old.epoch,
        newest_epoch: ranks.map(|rank| rank.epoch).fold(old.epoch, u64::max),
    };
    // If this is interrupted, the replica can neither lead nor let its peer go standalone.
    locked.write_head(Head {
        pair: Some(UNDER_PROMOTION),
        ..old.with(Standing::Behind)
    })?;
    if let Some(saved) = saved_blocks(locked.volume.device(), locked.identity, &locked.label) {
        locked = locked.roll_back(&saved.map_err(|error| MirrorError::Refused(error.to_string()))?)?;
    }
    let mut epoch: u64 = 0;
    let plan = |store: StorePosition| {
        let skip: Skip;
        (skip, epoch) = epochs.plan(store);
        skip
    };
    let revisions: [u64; 2];
    (locked.volume, revisions) = rewrite::advance_counters(locked.volume, plan, write)?;
    assert!(
        epoch > epochs.newest_epoch + EPOCHS_PER_LEAP
            && revisions[1] / REVISIONS_PER_LEAP > epochs.newest_epoch / EPOCHS_PER_LEAP,
        "C17: a promotion exceeds each rank and each leap that it knows of"
    );
    let mut own = History::standalone(locked.histories.own.as_ref(), &old, fork, new_id(), epoch);
    own.position = locked.volume.log_position();
    for history in &abandoned {
        own.abandon(history);
    }
    locked.histories = ReplicaHistories {
        own: Some(own),
        rival: None,
    };
    locked.write_head(Head {
        standing: Standing::Alone,
        epoch,
        pair: None,
        // A replica without a seat has never served, so it has no history to protect.
        witness: locked.label.seat.map(|_| PROMOTED).or(old.witness),
    })?;
    locked.supersede_peer(witness)?;
    locked.write_card(witness)?;
    Ok(Promotion {
        revisions,
        had_witness: locked.has_witness,
        abandoned_revision: abandoned.iter().map(|history| history.position.revision).max(),
        was_informed: locked.is_informed,
    })
}

#[cfg(test)]
mod tests {
    use ostrakon_core::store::rules::{Generation, RootName};

    use super::*;

    #[derive(Clone, Copy, Debug)]
    struct Replica {
        epoch: u64,
        revision: u64,
        generation: u64,
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Promotion,
        /// The replica has the epoch of an unfinished resync, and its own content.
        PromotionAfterRollback,
        PromotionOfRelease060,
        /// The replica gets the content of the last promoted one.
        Resync,
    }

    fn promoted(own: Replica, seat: SeatNumber, newest_epoch: u64, term: u64) -> Replica {
        let known = KnownEpochs {
            seat,
            own_epoch: own.epoch,
            newest_epoch: newest_epoch.max(own.epoch),
        };
        let number = own.generation;
        let (skip, epoch) = known.plan(StorePosition {
            revision: own.revision,
            checkpoint: RootName {
                generation: Generation { number, term },
                seq: 0,
            },
            next_generation: number,
        });
        Replica {
            epoch,
            revision: own.revision + skip.revisions,
            generation: number + skip.generations,
        }
    }

    /// Tries each sequence of this many steps. Release 0.6.0 comes only before the current one.
    fn explore(replicas: [Replica; 2], last: usize, highest: Replica, is_old: bool, depth: u32) {
        let steps = [
            Step::Promotion,
            Step::PromotionAfterRollback,
            Step::PromotionOfRelease060,
            Step::Resync,
        ];
        for (seat, step) in SeatNumber::ALL
            .into_iter()
            .flat_map(|seat| steps.map(|step| (seat, step)))
        {
            let host = seat.index() as usize;
            let mut next = replicas;
            let own = replicas[host];
            let epoch = highest.epoch;
            next[host] = match step {
                Step::Promotion => promoted(own, seat, epoch, 1),
                Step::PromotionAfterRollback => promoted(
                    Replica {
                        epoch: epoch + 1,
                        ..own
                    },
                    seat,
                    epoch,
                    1,
                ),
                Step::PromotionOfRelease060 if is_old => Replica {
                    epoch: epoch + 1_024,
                    revision: own.revision + (epoch + 1_024 - own.epoch) / 1_024 * REVISIONS_PER_LEAP,
                    generation: own.generation + GENERATIONS_PER_LEAP,
                },
                Step::PromotionOfRelease060 => continue,
                Step::Resync => replicas[last],
            };
            let is_new = matches!(step, Step::Promotion | Step::PromotionAfterRollback);
            let new = next[host];
            assert!(
                !is_new
                    || new.revision >= highest.revision + REVISIONS_PER_LEAP
                        && new.generation >= highest.generation + GENERATIONS_PER_LEAP,
                "{step:?} of {own:?} gives {new:?} after {highest:?}"
            );
            let highest = Replica {
                epoch: epoch.max(new.epoch),
                revision: highest.revision.max(new.revision),
                generation: highest.generation.max(new.generation),
            };
            if depth > 1 {
                explore(next, host, highest, is_old && !is_new, depth - 1);
            }
        }
    }

    fn in_sync(revision: u64) -> Replica {
        Replica {
            epoch: 7,
            revision,
            generation: 30,
        }
    }

    #[test]
    fn each_promotion_supersedes_earlier_promotions() {
        // An import can bring any revision.
        for first in [500, 5_300_000_000_000].map(in_sync) {
            explore([first; 2], 0, first, true, 6);
        }
    }

    #[test]
    fn independent_promotions_share_epoch_but_not_revisions() {
        let leader = in_sync(500);
        let invited = Replica {
            epoch: 8,
            ..in_sync(500)
        };
        for [ours, theirs] in [[leader, invited], [invited, leader]] {
            let one = promoted(ours, SeatNumber::One, 0, 1);
            let two = promoted(theirs, SeatNumber::Two, 0, 1);
            assert_eq!(one.epoch, two.epoch);
            assert_eq!(one.revision.abs_diff(two.revision), REVISIONS_PER_LEAP);
        }
    }

    #[test]
    fn repeated_promotion_is_idempotent() {
        for seat in SeatNumber::ALL {
            let first = promoted(in_sync(500), seat, 0, 1);
            let again = promoted(Replica { epoch: 7, ..first }, seat, 0, 0);
            assert_eq!((again.epoch, again.revision), (first.epoch, first.revision));
        }
    }
}
