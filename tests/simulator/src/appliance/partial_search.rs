//! A random run through partial failures, with default or tuned timeouts: a failing `listen`, bad blocks, a
//! lost disk, a dead link and short read glitches. Each episode checks who leads afterwards, and what the
//! boards report.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ostrakon_core::bounds::REGION_BLOCKS;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::{DiskError, Duration};

use super::noise::{Noise, ReadError};
use super::{Appliance, BLOCKS, Call, CallId, Chassis, keys, search};
use crate::dice::Dice;
use crate::run::{Verdict, last_panic};
use crate::trace::TraceMode;

const SECOND: Duration = Duration::from_secs(1);

/// The tuned `silence_max`. Glitches last half as long.
const SILENCE: Duration = Duration::from_millis(60);

/// The tuned W.
const WRITE_TIME: Duration = Duration::from_millis(100);

/// A partial failure, or its end, is reported within this time.
const REPORT_TIME: Duration = Duration::from_secs(30);

struct Run {
    rig: Appliance,
    dice: Dice,
    is_tuned: bool,
    last_value: keys::ValueId,
    conditions: BTreeSet<&'static str>,
}

/// Runs this seed. Also returns what has happened in the run.
pub fn random_run(seed: u64, trace_mode: TraceMode) -> (Verdict, BTreeSet<&'static str>) {
    let mut dice = Dice::new(!seed.rotate_left(32));
    let mut run = Run {
        rig: Appliance::new(seed),
        is_tuned: dice.one_in(2),
        dice,
        last_value: 0,
        conditions: BTreeSet::new(),
    };
    run.rig.chassis().is_verbose = trace_mode == TraceMode::Print;
    let verdict = catch_unwind(AssertUnwindSafe(|| run.execute()))
        .map_or_else(|_| Verdict::Panic(last_panic()), |()| Verdict::Passed);
    (verdict, run.conditions)
}

impl Run {
    fn execute(&mut self) {
        let episode = self.dice.below(6);
        let mut chassis = self.rig.chassis();
        search::preformat(&mut chassis);
        chassis.disk.has_one_error_code = true;
        chassis.disk_latency = Duration(self.dice.scattered(200, 2_000));
        for board in &mut chassis.boards {
            let setup = &mut board.setup;
            // Only a blocking board has a network that can fail to listen, or abort.
            setup.is_async &= episode > 1;
            (setup.is_superloop, setup.is_networked) = (self.dice.one_in(3), self.dice.one_in(2));
            if self.is_tuned {
                (setup.silence_max, setup.write_time) = (Some(SILENCE), WRITE_TIME);
            }
        }
        chassis.power_cycle();
        drop(chassis);
        self.rig.until(Chassis::is_pair);
        self.rig.run(SECOND.times(12));
        if self.is_tuned {
            for _ in 0..8 {
                self.glitch();
            }
        }
        let name = match episode {
            0 => self.fail_to_listen(),
            1 => self.cut_link(),
            2 | 3 => self.fail_over_with_bad_blocks(),
            4 => self.break_standbys_region(),
            _ => self.lose_disk(),
        };
        self.conditions.insert(name);
        self.rig.until(Chassis::is_pair);
        self.put(0);
        let record = self.rig.call(1, Call::Get(keys::key(0)));
        assert_eq!(
            record.entries,
            [(keys::key(0), keys::value(self.last_value))],
            "{name}"
        );
    }

    fn leader(&self) -> usize {
        self.rig.chassis().leader().expect("a board leads")
    }

    fn begin_put(&mut self, board: usize) -> CallId {
        self.last_value += 1;
        self.rig
            .chassis()
            .begin(board, Call::Put(keys::key(0), keys::value(self.last_value)))
    }

    fn put(&mut self, board: usize) {
        let id = self.begin_put(board);
        let record = self.rig.finish(id);
        assert!(record.succeeded(), "a put ends with {:?}", record.end);
    }

    /// Runs for this long, and requires that the same board leads throughout.
    fn run_undisturbed(&mut self, time: Duration) {
        let before = (self.leader(), self.rig.chassis().step_downs);
        self.rig.run(time);
        assert_eq!(
            (self.leader(), self.rig.chassis().step_downs),
            before,
            "the leader must stay"
        );
    }

    fn is_standby_ready(&mut self, board: usize) -> bool {
        self.rig.call(board, Call::PairState);
        self.rig.chassis().boards[board]
            .pair_state
            .is_some_and(|state| state.is_standby_ready)
    }

    /// All reads fail or return wrong data for half of `silence_max`, often during a put.
    fn glitch(&mut self) {
        let board = self.dice.below(2) as usize;
        let id = (!self.dice.one_in(4)).then(|| self.begin_put(board));
        self.rig
            .run(Duration(self.dice.below(2) * self.dice.below(10_000)));
        let errors = [ReadError::Fails, ReadError::AllOnes, ReadError::FlipsBit];
        let mut chassis = self.rig.chassis();
        chassis.noise = self.dice.pick(&errors).map(|error| Noise {
            error,
            percent: 100,
            until: chassis.now + SILENCE.divided(2),
        });
        chassis.trace(board, format_args!("EPISODE {:?}", chassis.noise));
        drop(chassis);
        let time = Duration(self.dice.between(500_000, 900_000));
        self.run_undisturbed(time);
        assert!(
            id.is_none_or(|id| self.rig.finish(id).succeeded()),
            "a glitch has failed a put"
        );
        self.conditions.insert("glitch with a short silence_max");
    }

    fn fail_to_listen(&mut self) -> &'static str {
        let first = 1 - self.leader();
        let second = 1 - first;
        self.rig.chassis().boards[first].cannot_listen = true;
        self.rig.chassis().reset(second, None);
        self.rig.until(|chassis| chassis.leader() == Some(first));
        self.put(first);
        self.run_undisturbed(SECOND.times(10));
        let writes = self.rig.chassis().disk.writes;
        self.run_undisturbed(SECOND.times(30));
        assert!(
            self.rig.chassis().disk.writes < writes + 20,
            "a lone leader wears the disk"
        );
        assert_eq!(self.rig.chassis().boards[first].listen_warnings, 1);
        if self.dice.one_in(3) {
            self.rig.chassis().boards[first].cannot_listen = false;
            self.run_undisturbed(SECOND.times(15));
            self.rig.chassis().reset(second, Some(Duration::ZERO));
            self.run_undisturbed(SECOND.times(10));
            return "listen succeeds later";
        }
        let neither_listens = self.dice.one_in(2);
        self.rig.chassis().boards[second].cannot_listen = neither_listens;
        self.rig.chassis().reset(second, Some(Duration::ZERO));
        self.rig.until(|chassis| chassis.leader() == Some(second));
        self.put(second);
        self.run_undisturbed(SECOND.times(70));
        if !neither_listens {
            assert!(self.rig.chassis().is_pair());
            return "handover to a peer that listens";
        }
        self.rig.chassis().boards[first].cannot_listen = false;
        self.rig.until(|chassis| chassis.leader() == Some(first));
        "neither board listens"
    }

    /// A resignation must reach the peer, and a dead connection must not stay in the stack.
    fn cut_link(&mut self) -> &'static str {
        let ends = |run: &Self| {
            run.rig
                .chassis()
                .boards
                .each_ref()
                .map(|board| (board.closes, board.aborts))
        };
        let old = self.leader();
        let before = ends(self);
        self.rig.call(old, Call::Resign);
        self.rig
            .until(|chassis| chassis.boards[1 - old].closes > before[1 - old].0);
        assert_eq!(
            ends(self).map(|ends| ends.1),
            before.map(|ends| ends.1),
            "a resignation is aborted"
        );
        self.rig.until(|chassis| chassis.leader() != Some(old));
        self.rig.until(Chassis::is_pair);
        self.rig.run(SECOND.times(3));
        let before = ends(self);
        self.rig.chassis().is_line_cut = true;
        self.run_undisturbed(SECOND.times(8));
        for (before, after) in before.into_iter().zip(ends(self)) {
            assert!(
                after.0 == before.0 && after.1 > before.1,
                "a dead connection is not aborted"
            );
        }
        self.rig.chassis().is_line_cut = false;
        "dead link"
    }

    fn fail_over_with_bad_blocks(&mut self) -> &'static str {
        let old = self.leader();
        let mut chassis = self.rig.chassis();
        let region = chassis.geometry.region.0;
        for _ in 0..self.dice.between(1, 3) {
            chassis
                .disk
                .unreadable
                .insert(region + self.dice.below(VolumeFormat::Pair.region_blocks() as u64));
        }
        if self.dice.one_in(3) {
            chassis
                .disk
                .unreadable
                .insert(SUPER_COPIES[self.dice.below(2) as usize].0);
        }
        drop(chassis);
        self.run_undisturbed(REPORT_TIME);
        assert!(
            self.is_standby_ready(old),
            "bad blocks must not disqualify the standby"
        );
        self.rig.chassis().reset(old, None);
        self.put(1 - old);
        self.rig.chassis().reset(old, Some(Duration::ZERO));
        "failover with bad blocks"
    }

    /// The standby still reads the superblock, but could not complete an election.
    fn break_standbys_region(&mut self) -> &'static str {
        let leader = self.leader();
        let region = self.rig.chassis().geometry.region.0;
        let block = region + self.dice.below(VolumeFormat::Pair.region_blocks() as u64);
        let (fault, name) = if self.dice.one_in(2) {
            ((block..block + 1, DiskError::TimedOut), "region block hangs")
        } else {
            (
                (region..region + REGION_BLOCKS as u64, DiskError::Failed),
                "unreadable region",
            )
        };
        assert!(self.is_standby_ready(leader));
        self.rig.chassis().boards[1 - leader].broken_blocks = Some(fault);
        self.run_undisturbed(REPORT_TIME);
        for board in [0, 1].repeat(4) {
            assert!(
                !self.is_standby_ready(board),
                "{name}: board {board} calls the standby ready"
            );
            self.run_undisturbed(SECOND.times(3));
        }
        self.rig.chassis().boards[1 - leader].broken_blocks = None;
        self.run_undisturbed(REPORT_TIME);
        assert!(
            self.is_standby_ready(leader),
            "{name}: the standby does not recover"
        );
        name
    }

    fn lose_disk(&mut self) -> &'static str {
        let old = self.leader();
        self.rig.chassis().boards[old].broken_blocks = Some((0..BLOCKS, DiskError::Failed));
        let id = self.begin_put(1 - old);
        let time = self.rig.until(|chassis| chassis.leader() != Some(old));
        let time_max = if self.is_tuned {
            SECOND.divided(2)
        } else {
            SECOND.times(3)
        };
        assert!(
            time <= time_max,
            "a leader without a disk has stayed for {time:?}"
        );
        assert!(self.rig.finish(id).succeeded());
        self.rig.chassis().boards[old].broken_blocks = None;
        "lost disk"
    }
}
