//! Implements `ostrakon mirror promote`, the forced failover: it makes a possibly stale replica the only
//! up-to-date one, and abandons the other's history (C17).
//!
//! Clients may have seen revisions that only the other replica has. So that no number is issued twice, the
//! store's counters jump ahead in units called *leaps*: a billion revisions, and 2^20 checkpoints and
//! [generations](ostrakon_core::store). *Epoch* here is the mirror's counter, by which replicas are ranked.
//!
//! A *seat* is the number of a host, 1 or 2. Rules such as C17 are in `docs/internals/two-copies.md`.

use std::path::{Path, PathBuf};

use ostrakon_core::store::SeatNumber;
use ostrakon_linux_shim::clock;
use ostrakon_mirror::blocks::{ReplicaHistories, other};
use ostrakon_mirror::history::{History, Position};
use ostrakon_mirror::rank::PROMOTED;
use ostrakon_mirror::rules::{
    EPOCHS_PER_LEAP, GENERATIONS_PER_LEAP, Head, PairId, REVISIONS_PER_LEAP, Standing, TERMS_PER_LEAP,
};

use super::locked::LockedReplica;
use super::make::new_id;
use super::rollback::saved_blocks;
use super::{Heartbeat, MirrorError, Result};
use crate::exclusive::Write;
use crate::store::revisions::{REVISION_MAX, by_clock};
use crate::store::rewrite::{self, Reported, Skip, StorePosition};
use crate::store::{Flaw, Inspection, Loss};
use crate::witness;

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

        // Estimate how many leaps this replica has already made, from each of the store's counters.
        let [by_generation, by_epoch_records] = [store.checkpoint.generation.number, store.next_generation]
            .map(|number| number / GENERATIONS_PER_LEAP);
        let by_revision = store.revision / REVISIONS_PER_LEAP;
        let own_min = by_generation.min(by_revision);
        // Release 0.6.0 could skip several leaps of revisions with one leap of generations.
        let own_max = match own_min {
            0 => 0,
            _ => own_min.max(by_revision.min(self.own_epoch / EPOCHS_PER_LEAP)),
        };

        // Only the tools have term 0. An interrupted run may have done the leap, and nothing has served
        // since.
        let is_done = own_min == target && store.checkpoint.generation.term == 0;
        // A store that is already at or beyond the target leaps too: by a whole pair, which keeps its parity.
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

/// The revisions that a promotion must exceed. An import takes a history far beyond its leaps.
#[derive(Clone, Copy, Debug)]
struct KnownRevisions {
    /// The highest one in any history on the replica or the witness.
    highest: u64,
    /// The wall clock's, if no witness shows the other history. It exceeds each earlier import.
    by_clock: Option<u64>,
}

impl KnownRevisions {
    /// The revision at which to continue, instead of the `planned` one.
    fn raise(self, planned: u64) -> u64 {
        let by_clock = self.by_clock.filter(|&revision| revision <= REVISION_MAX);
        // The result must exceed every known revision by a margin.
        let lowest = self.highest.min(REVISION_MAX) + Position::REVISION_MARGIN;
        // Whole pairs of leaps keep the two seats apart.
        let raised =
            planned + (lowest.saturating_sub(planned)).next_multiple_of(LEAPS_RESERVED * REVISIONS_PER_LEAP);
        // The clock's revision is not rounded, or a restore soon afterwards would begin below it. Elapsed time
        // keeps two such promotions apart.
        raised.max(by_clock.unwrap_or(0))
    }
}

/// A standalone replica may be promoted if the witness could have missed a promotion of the other one.
/// But a second leap before it has served would only break the tie with such a promotion.
fn needs_no_promotion(locked: &LockedReplica, inspection: &Inspection) -> bool {
    locked.is_standalone()
        && locked.covers_peer()
        && (locked.is_informed || !has_served(locked))
        && !inspection.needs_repair()
}

/// Why the command needs `--accept-loss`, as a message for the operator.
fn risk(locked: &LockedReplica, inspection: &Inspection) -> String {
    const PROCEED: &str =
        "To proceed, power off the other host, and repeat this command on this host with --accept-loss";
    let path = locked.volume.device().path().display();
    if needs_no_promotion(locked, inspection) {
        format!(
            "{path} is already the only up-to-date replica, as far as this host can tell. Start its voter. \
             If that waits because the witness and the other host are both permanently lost, repeat this \
             command with --accept-loss"
        )
    } else if inspection.lost_blocks().next().is_some() {
        format!(
            "{path} is corrupt, and a promotion discards the data that `ostrakon kv verify` lists, with any \
             writes that only the other replica has. To try a repair instead, start both voters. {PROCEED}"
        )
    } else {
        format!(
            "{path} may lack writes that the other replica has acknowledged, and a promotion loses them \
             permanently. {PROCEED}"
        )
    }
}

/// Whether a voter has opened the replica since the last offline command, whose label names no bitmap.
const fn has_served(locked: &LockedReplica) -> bool {
    locked.label.bitmap.is_some()
}

/// Watches the witness for the other voter. Without its heartbeat, the branch that it shows is final (C17).
fn require_silent_peer(witness: &Path, locked: &LockedReplica) -> Result<()> {
    let seat = other(locked.seat());
    let Some((time, status_record)) = locked.view.watch_time(seat).zip(locked.view.status_record(seat))
    else {
        return Ok(());
    };

    match witness::open(witness, witness::TIMEOUT)?.await_heartbeat(
        &locked.view,
        seat,
        clock::std_duration(time),
    ) {
        Heartbeat::Absent => Ok(()),
        Heartbeat::Seen => Err(MirrorError::refused(format!(
            "the voter of seat {seat}, at {}, is still running: it has just written to the witness. Restore \
             the network between the hosts. To discard that voter's replica instead, with any writes that \
             only it has, stop that voter first",
            status_record.addr.ip()
        ))),
        Heartbeat::Unknown => Err(MirrorError::refused(format!(
            "{} became unreadable while this command was monitoring it for the other voter's heartbeat. \
             Nothing has changed. Try again",
            witness.display()
        ))),
    }
}

/// What the command has done. Either way, the replica's next start is confirmed (C19).
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    Promoted(Promotion),
    /// It was the only up-to-date replica already, and stays at this revision.
    Confirmed(u64),
}

/// The command's outcome, and why the witness does not show it.
pub struct Completed {
    pub outcome: Outcome,
    pub witness_error: Option<MirrorError>,
    /// The undo file, if the promotion has lost data, and so has not deleted it.
    pub kept_undo_file: Option<PathBuf>,
}

/// A completed promotion.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    /// The last revision of the kept history, and the one that follows it.
    pub revisions: [u64; 2],
    /// Whether this run, or an interrupted one before it, has discarded corrupt data.
    pub has_lost_data: bool,
    pub had_witness: bool,
    /// Whether the witness would have shown a promotion of the other replica.
    pub was_informed: bool,
    /// The last known revision of the history that was given up.
    pub abandoned_revision: Option<u64>,
}

/// Promotes a replica, unless the witness shows that the other voter runs. `report` gets the corrupt blocks
/// and the losses before the first write, so that a power failure cannot hide them.
pub fn promote(
    witness: &Path,
    replica: &Path,
    accepts_loss: bool,
    report: impl FnOnce(&[Flaw], &[Loss]) -> Reported,
    write: &mut Write<'_>,
) -> Result<Completed> {
    let (locked, inspection) = open_promotable(witness, replica)?;
    if !accepts_loss {
        return Err(MirrorError::refused(risk(&locked, &inspection)));
    } else if needs_no_promotion(&locked, &inspection) {
        return confirm(witness, locked, &inspection);
    }

    // A voter that still runs would keep acknowledging writes, in the history that this command abandons.
    require_silent_peer(witness, &locked)?;
    if inspection.needs_repair() {
        report(inspection.flaws(), inspection.losses())?;
    }
    promote_locked(witness, locked, inspection, Some(clock::unix_ms()), write)
}

/// [`promote`], for a caller that has watched the witness itself, and has no wall clock.
pub(crate) fn promote_stopped(witness: &Path, replica: &Path, write: &mut Write<'_>) -> Result<Completed> {
    let (locked, inspection) = open_promotable(witness, replica)?;
    if needs_no_promotion(&locked, &inspection) {
        return confirm(witness, locked, &inspection);
    }
    promote_locked(witness, locked, inspection, None, write)
}

fn open_promotable(witness: &Path, replica: &Path) -> Result<(LockedReplica, Inspection)> {
    let locked = LockedReplica::open(witness, replica)?;
    if let Some(why) = locked.volume.inconsistency() {
        return Err(MirrorError::refused(why));
    }

    let inspection = locked.inspect()?;
    let is_rerun = locked.label.head.pair == Some(UNDER_PROMOTION);
    if !is_rerun && inspection.lost_blocks().next().is_some() && locked.shows_resynced_checkpoint() {
        return Err(MirrorError::refused(format!(
            "{} cannot be promoted: its resync is unfinished, and its undo file lacks blocks that the resync has \
             overwritten. Restore that file, or save what is left with `ostrakon kv export --salvage`",
            replica.display()
        )));
    }
    Ok((locked, inspection))
}

/// Lets a replica that is already standalone start without its witness or its peer (C19). No counter jumps.
fn confirm(witness: &Path, mut locked: LockedReplica, inspection: &Inspection) -> Result<Completed> {
    if locked.label.seat.is_some() {
        // The operator has chosen this replica, which an unknown earlier promotion may have given up.
        locked.begin_branch();
    }

    locked.label.is_confirmed = true;
    locked.write_label()?;
    Ok(Completed {
        outcome: Outcome::Confirmed(inspection.kept_revision()),
        witness_error: locked.write_status_record(witness).err(),
        kept_undo_file: None,
    })
}

/// Notes in the history what the store has, and whether its repair loses data. The next label makes that
/// durable, because the repaired store shows neither to a rerun. Returns both.
fn note_contents(locked: &mut LockedReplica, inspection: &Inspection) -> (u64, bool) {
    let loses_data = inspection.lost_blocks().next().is_some();
    let Some(own) = &mut locked.histories.own else {
        return (inspection.kept_revision(), loses_data);
    };

    // An interrupted run may have advanced the store's revision already.
    let is_rerun = locked.label.head.pair == Some(UNDER_PROMOTION);
    if !is_rerun || inspection.kept_revision() < own.position.revision {
        own.position.revision = inspection.kept_revision();
    }

    // The recorded position of an out-of-date replica does not show that its log has lost its end since. Any other
    // position is the log's own, and includes the records of a half-written request, which the peer counts too.
    if locked.label.head.standing == Standing::Behind && !is_rerun {
        let logged = own.position.logged.min(inspection.kept_record());
        own.end_at(Position {
            committed: own.position.committed.min(logged),
            logged,
            ..own.position
        });
    }

    if loses_data {
        own.note_corruption();
    }
    (own.position.revision, own.is_corrupt())
}

/// This replica's history on the witness, if its log has lost committed records since. The other replica may have
/// more of them than it has published.
fn history_before_loss(locked: &LockedReplica) -> Option<History> {
    let own = locked.histories.own.as_ref()?;
    let served = locked.view.of(locked.seat())?.served.as_ref()?;
    if served.tip != own.tip || served.position.committed <= own.position.logged {
        return None;
    }

    let mut before = served.clone();
    before.is_open = false;
    Some(before)
}

/// The other replica's revisions, and those of this one before a restore.
fn known_revisions(locked: &LockedReplica, unix_ms: Option<u64>) -> KnownRevisions {
    let published = SeatNumber::ALL
        .into_iter()
        .filter_map(|seat| locked.view.of(seat));
    let histories = published.flat_map(|published| published.present.iter().chain(&published.served));
    let revisions = histories
        .chain(&locked.histories.rival)
        .map(|history| history.position.revision);

    let knows_peer = locked.is_informed && locked.view.latest(other(locked.seat())).is_some();
    KnownRevisions {
        highest: revisions.max().unwrap_or(0),
        by_clock: if knows_peer { None } else { unix_ms.map(by_clock) },
    }
}

/// Marks the replica out of date, rolls back an unfinished resync, advances the store, and only then
/// marks it standalone. The new history goes to the witness last, for the other replica to find.
fn promote_locked(
    witness: &Path,
    mut locked: LockedReplica,
    inspection: Inspection,
    unix_ms: Option<u64>,
    write: &mut Write<'_>,
) -> Result<Completed> {
    let old = locked.label.head;
    let (kept_revision, has_lost_data) = note_contents(&mut locked, &inspection);
    let fork = locked.position();
    let mut abandoned: Vec<History> = locked
        .histories
        .rival
        .iter()
        .chain(locked.view.latest(other(locked.seat())))
        .cloned()
        .collect();
    let abandoned_revision = abandoned.iter().map(|history| history.position.revision).max();
    abandoned.extend(history_before_loss(&locked));

    let ranks = abandoned
        .iter()
        .map(|history| history.rank)
        .chain(locked.view.newest());
    // The next term follows from the new epoch. A converted volume has terms that its epoch does not show.
    let term = locked.volume.state().server.map_or(0, |server| server.term.0);
    let epoch_of_term = term / TERMS_PER_LEAP * EPOCHS_PER_LEAP;
    let known = known_revisions(&locked, unix_ms);
    let epochs = KnownEpochs {
        seat: locked.seat(),
        own_epoch: old.epoch,
        newest_epoch: ranks
            .map(|rank| rank.epoch)
            .fold(old.epoch.max(epoch_of_term), u64::max),
    };

    // Out of date before the first change to the store. After a crash, the half-promoted replica then cannot
    // lead (C2). Its pair id matches no leader's, so it cannot consent to its peer going standalone either
    // (C5).
    locked.label.is_confirmed = false;
    locked.write_head(Head {
        pair: Some(UNDER_PROMOTION),
        ..old.with(Standing::Behind)
    })?;

    let kept_undo_file = if has_lost_data {
        locked.keep_undo_file(kept_revision)
    } else {
        None
    };

    // An unfinished resync has mixed both replicas' blocks, and the counters can only be advanced in a
    // consistent store (C12).
    if let Some(saved) = saved_blocks(locked.volume.device(), locked.identity, &locked.label) {
        locked = locked.roll_back(&saved.map_err(|error| MirrorError::refused(error.to_string()))?)?;
    }
    if kept_undo_file.is_none() {
        // If this fails, the voter deletes the file when it starts.
        let _ = locked.remove_unused_undo_file();
    }

    let mut epoch: u64 = 0;
    let plan = |store: StorePosition| {
        let skip: Skip;
        (skip, epoch) = epochs.plan(store);
        Skip {
            revisions: known.raise(store.revision + skip.revisions) - store.revision,
            ..skip
        }
    };
    let revision: u64;
    (locked.volume, revision) = rewrite::advance_counters(locked.volume, inspection, plan, write)?;
    assert!(
        epoch > epochs.newest_epoch + EPOCHS_PER_LEAP
            && revision / REVISIONS_PER_LEAP > epochs.newest_epoch / EPOCHS_PER_LEAP,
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

    // The commit point. The store's new checkpoint is durable, so the replica never leads with its old
    // counters. A crash between the two leaves it out of date, and a rerun does not leap again.
    locked.label.is_confirmed = true;
    locked.write_head(Head {
        standing: Standing::Alone,
        epoch,
        pair: None,
        // A replica without a seat has never served, so it has no history to protect.
        witness: locked.label.seat.map(|_| PROMOTED).or(old.witness),
    })?;

    // The witness comes last. Otherwise a crash could make the other replica yield to a promotion that never
    // took effect, and neither could lead.
    let published = locked
        .supersede_peer(witness)
        .and_then(|()| locked.write_status_record(witness));
    Ok(Completed {
        outcome: Outcome::Promoted(Promotion {
            revisions: [kept_revision, revision],
            has_lost_data,
            had_witness: locked.has_witness,
            abandoned_revision,
            was_informed: locked.is_informed,
        }),
        witness_error: published.err(),
        kept_undo_file,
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
    fn promotion_exceeds_imported_revision_once_and_keeps_seats_apart() {
        let known = KnownRevisions {
            highest: 15_812_544_492_505,
            by_clock: None,
        };
        let [one, two] = SeatNumber::ALL.map(|seat| known.raise(promoted(in_sync(5), seat, 0, 1).revision));
        assert!(one.min(two) >= known.highest + Position::REVISION_MARGIN);
        assert_eq!((one.abs_diff(two), known.raise(one)), (REVISIONS_PER_LEAP, one));
    }

    #[test]
    fn promotion_without_witness_follows_a_plausible_clock() {
        let planned = 2 * REVISIONS_PER_LEAP;
        for (clock, expected) in [
            (8 * planned - 5, 8 * planned - 5),
            (0, planned),
            (u64::MAX, planned),
        ] {
            let known = KnownRevisions {
                highest: 7,
                by_clock: Some(clock),
            };
            assert_eq!(known.raise(planned), expected);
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
