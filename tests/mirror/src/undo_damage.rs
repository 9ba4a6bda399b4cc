//! Damages the undo file of an unfinished resync, and checks what a promotion makes of it.

use std::fs::{self, File};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::Origin;
use ostrakon_mirror::UndoPolicy;
use ostrakon_offline::in_process::{self, Failure, Promoted};

use crate::damage::Keys;
use crate::volume;
use crate::world::{MS, SECOND, World, trace};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Damage {
    /// A bit flips in the entry of one checkpoint record. That record has copies, so nothing may be lost.
    FlippedCheckpoint,
    /// Bits flip in the entries of pages.
    FlippedPages,
    /// The entries of pages are zeroed.
    ZeroedPages,
    /// The entry of one checkpoint record is zeroed, so the resync's record shows through.
    ZeroedCheckpoint,
    /// The file ends after this many bytes.
    Truncated(u64),
}

/// What a promotion has done.
struct Trial {
    outcome: Result<Promoted, Failure>,
    is_replica_unchanged: bool,
    has_undo_file: bool,
}

impl World {
    pub(crate) fn promote_with_corrupt_undo_file(&mut self, host: usize) {
        self.run_for(2 * SECOND);
        self.disable(host);
        self.hosts[host].undo_policy = UndoPolicy::Required;
        self.expect_failover();
        let time = self.dice.scattered(SECOND, 6 * SECOND);
        self.run_for(time + 100 * MS);

        if !self.stop_in_resync(host) {
            return;
        }
        let Some(before) = self.keys(host).filter(|keys| keys.is_intact) else {
            return self.report_violation("the undo file does not restore an intact store".to_owned());
        };

        let damage = self.draw_damage();
        trace!(self, "FAULT: the undo file of host {host} is damaged: {damage:?}");
        self.damage_entries(host, damage);

        // A resumed resync must not replace a corrupt entry by its own data.
        if damage == Damage::FlippedCheckpoint && self.dice.one_in(3) && !self.stop_in_resync(host) {
            return;
        }

        self.stats.damaged_undo_files += 1;
        let trial = self.try_promotion(host, damage);
        if let Some(what) = fault_of(damage, &trial, &before, self.keys(host)) {
            self.report_violation(format!("after {damage:?}, a promotion {what}"));
        }
    }

    /// Starts both hosts, and stops them at a random step of the resync. Returns whether that is unfinished.
    fn stop_in_resync(&mut self, host: usize) -> bool {
        let epoch = self.header(host).epoch;
        self.enable(host);
        self.enable(1 - host);
        self.run_into_resync(1 - host, |world| world.header(host).epoch > epoch);
        self.stop_all();

        let label = volume::replica_label(&self.hosts[host].replica);
        label.is_some_and(|label| !label.is_consistent && label.undo.is_some())
    }

    fn draw_damage(&mut self) -> Damage {
        let length = self.store_blocks().end * BLOCK_BYTES as u64;
        match self.dice.below(6) {
            0 | 1 => Damage::FlippedCheckpoint,
            2 => Damage::FlippedPages,
            3 => Damage::ZeroedPages,
            4 => Damage::ZeroedCheckpoint,
            _ => Damage::Truncated(self.dice.below(length / 2)),
        }
    }

    fn damage_entries(&mut self, host: usize, damage: Damage) {
        let (mut entries, count) = match damage {
            Damage::FlippedCheckpoint | Damage::ZeroedCheckpoint => {
                (self.entries(host, |origin| matches!(origin, Origin::Root(_))), 1)
            }
            Damage::FlippedPages | Damage::ZeroedPages => {
                let count = self.dice.between(1, 40) as usize;
                (
                    self.entries(host, |origin| matches!(origin, Origin::Page(_))),
                    count,
                )
            }
            Damage::Truncated(_) => return,
        };
        self.dice.shuffle(&mut entries);

        for at in entries.into_iter().take(count) {
            let mut entry = *self.hosts[host].undo.block(at);
            if matches!(damage, Damage::ZeroedPages | Damage::ZeroedCheckpoint) {
                entry.fill(0);
            } else {
                entry[self.dice.below(BLOCK_BYTES as u64) as usize] ^= 1;
            }
            self.hosts[host].undo.write(at, &entry, true);
        }
    }

    /// The blocks of one kind that the undo file has saved.
    fn entries(&self, host: usize, is_wanted: fn(Origin) -> bool) -> Vec<u64> {
        let undo = &self.hosts[host].undo;
        self.store_blocks()
            .filter(|&at| Origin::of(undo.block(at)).is_some_and(is_wanted))
            .collect()
    }

    fn try_promotion(&mut self, host: usize, damage: Damage) -> Trial {
        self.with_images(host, true, |_, images| {
            if let Damage::Truncated(length) = damage {
                let file = File::options().write(true).open(&images.undo);
                file.and_then(|file| file.set_len(length))
                    .expect("the undo file exists");
            }

            let replica = fs::read(&images.replica).ok();
            Trial {
                outcome: in_process::promote_with_report(&images.witness, &images.replica, None),
                is_replica_unchanged: fs::read(&images.replica).ok() == replica,
                has_undo_file: images.undo.exists(),
            }
        })
    }
}

/// What is wrong with a promotion, given the keys before the damage and after the command.
fn fault_of(damage: Damage, trial: &Trial, before: &Keys, after: Option<Keys>) -> Option<String> {
    let may_refuse = matches!(damage, Damage::Truncated(_) | Damage::ZeroedCheckpoint);
    let promoted = match &trial.outcome {
        Ok(promoted) => promoted,
        Err(_) if may_refuse && trial.is_replica_unchanged && trial.has_undo_file => return None,
        Err(failure) => return Some(format!("fails: {failure:?}")),
    };
    let Some(after) = after.filter(|keys| keys.is_intact) else {
        return Some("leaves a corrupt store".to_owned());
    };

    let has_changed_keys = after.lines != before.lines;
    let fault = match damage {
        Damage::Truncated(_) => "accepts the file",
        Damage::FlippedCheckpoint | Damage::ZeroedCheckpoint if has_changed_keys => "loses keys needlessly",
        _ if has_changed_keys && !promoted.has_lost_data => "loses keys in silence",
        _ if promoted.has_lost_data && !trial.has_undo_file => "loses data, and deletes the undo file",
        _ => return None,
    };
    Some(fault.to_owned())
}
