//! Corrupts a replica before an offline tool runs, or before it resyncs its peer, and checks that no key is lost in silence.
//!
//! The reference is the replica's export from before the damage. `losses` checks that the other replica is
//! exported before its resync.

use std::fs;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::Origin;
use ostrakon_mirror::{Device, Redundancy, UndoPolicy, Verification};
use ostrakon_offline::in_process::{self, Promoted};

use crate::disk::PathState;
use crate::faults::Fault;
use crate::losses::group_commit;
use crate::run::RECOVERY_TIME;
use crate::volume;
use crate::world::{MS, SECOND, World, trace};

/// What an export holds.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Keys {
    revision: u64,
    pub(crate) lines: Vec<String>,
    pub(crate) is_intact: bool,
}

impl Keys {
    fn of(volume: &Path) -> Option<Self> {
        let export = String::from_utf8(in_process::salvage(volume).ok()?).ok()?;
        let digits = export.lines().next()?.rsplit_once(':')?.1;
        Some(Self {
            revision: digits.trim_end_matches('}').parse().ok()?,
            lines: export
                .lines()
                .filter(|line| line.starts_with(r#"{"key""#))
                .map(str::to_owned)
                .collect(),
            is_intact: export.contains(r#""lost_blocks":0"#),
        })
    }
}

pub(crate) struct Damage {
    before: Keys,
    /// The last group commit is destroyed, which this disk cannot tell from a crash during its write. `losses`
    /// checks that a peer which has it is exported.
    looks_like_crash: bool,
    /// False for a last group commit that no other replica had, or whose hosts have both crashed.
    is_detectable: bool,
}

impl World {
    pub(crate) fn keys(&mut self, host: usize) -> Option<Keys> {
        self.with_images(host, false, |_, images| Keys::of(&images.replica))
    }

    fn flip_bit(&mut self, host: usize, at: u64) {
        let mut block = *self.hosts[host].replica.block(at);
        block[self.dice.between(200, 4_000) as usize] ^= 1;
        self.hosts[host].replica.write(at, &block, true);
    }

    /// Corrupts some pages, or both copies of a block of the newest log. `None` if the store was not intact.
    pub(crate) fn damage_replica(&mut self, host: usize) -> Option<Damage> {
        let before = self.keys(host).filter(|keys| keys.is_intact)?;
        let replica = &self.hosts[host].replica;
        let mut pages: Vec<u64> = Vec::new();
        let mut log: Vec<LogBlock> = Vec::new();
        for at in self.store_blocks() {
            match Origin::of(replica.block(at)) {
                Some(Origin::Page(_)) => pages.push(at),
                Some(Origin::Log(name)) => log.push(LogBlock {
                    commit: (name.generation.number, group_commit(replica.block(at))),
                    number: name.number,
                    at,
                }),
                _ => {}
            }
        }
        log.sort_by_key(|block| std::cmp::Reverse((block.commit, block.number)));
        let mut last_commit: Option<(u64, u64)> = None;
        // Through an undo file, the newest log on the disk is not the one that counts.
        if self.is_consistent(host) && !log.is_empty() && self.dice.one_in(3) {
            let chosen = log[self.dice.below(log.len().min(12) as u64) as usize];
            last_commit = (chosen.commit == log[0].commit).then_some(chosen.commit);
            let is_copy = |block: &&LogBlock| (block.commit, block.number) == (chosen.commit, chosen.number);
            pages = log.iter().filter(is_copy).map(|block| block.at).collect();
        } else {
            // Most of them are free.
            self.dice.shuffle(&mut pages);
            pages.truncate(pages.len().div_ceil(self.dice.between(1, 6) as usize));
        }
        trace!(self, "FAULT: host {host} has corrupt blocks {pages:?}");
        for at in pages {
            self.flip_bit(host, at);
        }
        let after = self.keys(host);
        let has_lost_keys = after.is_none_or(|after| after.lines != before.lines);
        let contents = &mut self.hosts[host].replica.contents;
        match last_commit {
            _ if !has_lost_keys => {}
            Some(last) => {
                contents.lose(|generation, commit| (generation, commit) == last);
                self.note_lost_commit(host, last);
            }
            None => contents.lose(|_, _| true),
        }
        let peer = &self.hosts[1 - host];
        Some(Damage {
            before,
            is_detectable: last_commit
                .is_none_or(|last| peer.process.is_some() && peer.replica.contents.has(last)),
            looks_like_crash: last_commit.is_some(),
        })
    }

    /// A standalone replica has corrupt, zeroed or stale pages when its peer returns. The resync may leave the peer
    /// corrupt only after an export, even if its undo file fails, and must not export it otherwise. A peer that
    /// requires its undo file stays promotable.
    pub(crate) fn resync_from_corrupt(&mut self, host: usize) {
        self.run_for(2 * SECOND);
        self.disable(1 - host);
        self.expect_failover();
        let time = self.dice.scattered(20 * MS, 3 * SECOND);
        self.run_for(time);
        self.stop_all();
        let is_page = |at: &u64| {
            matches!(
                Origin::of(self.hosts[host].replica.block(*at)),
                Some(Origin::Page(_))
            )
        };
        let mut pages: Vec<u64> = self.store_blocks().filter(is_page).collect();
        self.dice.shuffle(&mut pages);
        pages.truncate(pages.len().div_ceil(self.dice.between(1, 12) as usize));
        trace!(self, "FAULT: host {host} has corrupt blocks {pages:?}");
        for at in pages {
            let stale = *self.hosts[1 - host].replica.block(at);
            match self.dice.below(3) {
                0 => self.flip_bit(host, at),
                1 => self.hosts[host].replica.write(at, &[0; BLOCK_BYTES], true),
                _ => self.hosts[host].replica.write(at, &stale, true),
            }
        }
        self.has_corruption = true;
        self.losses.has_corrupt_source = true;
        let exports = self.stats.exports;
        let is_source_intact = self.verify_replica(host, 0) == Verification::Intact;
        let undo_fault = Fault::Path(1 - host, Device::Undo, PathState::Fails);
        let requires_undo = (self.hosts.iter()).any(|host| host.undo_policy == UndoPolicy::Required);
        let before = self.hosts[1 - host].replica.clone();
        let epoch = self.header(host).epoch;
        self.enable(host);
        self.enable(1 - host);
        match self.dice.below(3) {
            0 => {}
            1 => self.inject(undo_fault),
            _ => {
                self.run_into_resync(host, |_| false);
                self.inject(undo_fault);
            }
        }
        for _ in 0..self.dice.below(3) {
            let time = self.dice.scattered(100 * MS, 4 * SECOND);
            self.run_for(time);
            let crash = Fault::CrashSoon {
                host: self.dice.below(2) as usize,
                loses_power: self.dice.one_in(2),
            };
            self.inject_transient(crash);
        }
        // No other resync may wait for the undo file.
        if !is_source_intact || requires_undo {
            let time = self.dice.scattered(SECOND, 12 * SECOND);
            let is_overwritten = |world: &Self| {
                volume::replica_label(&world.hosts[1 - host].replica)
                    .is_some_and(|label| !label.is_consistent && label.undo.is_none())
            };
            self.run_until(time, |world| requires_undo && is_overwritten(world));
            if requires_undo && self.header(host).epoch == epoch {
                self.check_promotable(1 - host, &before);
            }
            self.clear_fault(undo_fault);
        }
        self.expect("in-sync replicas", RECOVERY_TIME, |world| {
            (0..2).all(|host| {
                world
                    .report(host)
                    .is_some_and(|report| report.replicas == Redundancy::Two)
            })
        });
        self.clear_fault(undo_fault);
        self.stop_all();
        let is_exported = self.stats.exports > exports;
        if !is_exported && !self.keys(1 - host).is_some_and(|keys| keys.is_intact) {
            self.report_violation("a resync corrupts its target without an export".to_owned());
        } else if is_exported && self.verify_replica(1 - host, 0) == Verification::Intact {
            self.report_violation("a resync that loses nothing exports its target".to_owned());
        }
    }

    fn is_consistent(&self, host: usize) -> bool {
        volume::replica_label(&self.hosts[host].replica).is_some_and(|label| label.is_consistent)
    }

    /// After these commands the other replica is erased or overwritten, so each must keep all keys, or fail
    /// without a change. They run on copies.
    pub(crate) fn check_conversions(&mut self, host: usize, damage: &Damage) {
        let is_undo = self.dice.one_in(2);
        let violation = self.with_images(host, true, |_, images| {
            let originals = [&images.witness, &images.replica];
            let [witness, replica] = originals.map(|path| {
                let copy =
                    path.with_file_name(format!("trial-{}", path.file_name().expect("a file").display()));
                fs::copy(path, &copy).expect("the scratch directory has space");
                copy
            });
            let outcome = if is_undo {
                in_process::undo(&witness, &replica).map(|()| true)
            } else {
                in_process::upgrade_replica(&witness, &replica, None)
            };
            let is_unchanged = fs::read(&replica).ok() == fs::read(&images.replica).ok();
            let has_all_keys = || Keys::of(&replica).is_some_and(|keys| keys.lines == damage.before.lines);
            match outcome {
                Ok(true) if damage.is_detectable && !has_all_keys() => {
                    Some("accepts a corrupt replica".to_owned())
                }
                Err(failure) if !is_unchanged => Some(format!("changes the replica, and fails: {failure:?}")),
                _ => None,
            }
        });
        if let Some(what) = violation {
            self.report_violation(format!("{} {what}", if is_undo { "undo" } else { "upgrade" }));
        }
    }

    pub(crate) fn check_promotion(&mut self, host: usize, damage: &Damage, promoted: Promoted) {
        let Some(after) = self.keys(host).filter(|keys| keys.is_intact) else {
            return self.report_violation("a promotion leaves a corrupt store".to_owned());
        };
        let has_lost_keys = after.lines != damage.before.lines;
        self.stats.corrupt_promotions += u64::from(has_lost_keys);
        if has_lost_keys && !promoted.has_lost_data && !damage.looks_like_crash {
            self.report_violation("a promotion loses keys in silence".to_owned());
        } else if promoted.revisions[0] > damage.before.revision {
            self.report_violation(format!(
                "a promotion claims revision {}, which it lacks",
                promoted.revisions[0]
            ));
        }
    }
}

/// One copy of a log block.
#[derive(Clone, Copy)]
struct LogBlock {
    /// Its generation and its group commit.
    commit: (u64, u64),
    number: u64,
    at: u64,
}
