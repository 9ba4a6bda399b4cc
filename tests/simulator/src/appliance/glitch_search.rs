//! A random run on a noisy bus, often with a W that only just covers a write. Bad reads must cause no
//! switchover, and may delay a put only for about as long as they last. A failed write may cause one,
//! within a bounded time.

use std::cell::RefMut;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ostrakon_core::{DiskError, Duration};
use ostrakon_kit::kv::Error;

use super::noise::{Noise, ReadError};
use super::{Appliance, Bytes, Call, CallId, Chassis, End, Record, keys, search};
use crate::dice::Dice;
use crate::run::{Verdict, last_panic};
use crate::trace::TraceMode;

const SECOND: Duration = Duration::from_secs(1);

/// A put ends within this time after a glitch.
const PUT_TIME_MAX: Duration = Duration::from_millis(600);

/// The longest time without a leader after failed writes, apart from four times W.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(10);

struct Run {
    rig: Appliance,
    dice: Dice,
    last_value: keys::ValueId,
    conditions: BTreeSet<&'static str>,
}

/// Runs this seed. Also returns what has happened in the run.
pub fn random_run(seed: u64, trace_mode: TraceMode) -> (Verdict, BTreeSet<&'static str>) {
    let mut run = Run {
        rig: Appliance::new(seed),
        dice: Dice::new(!seed),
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
        let is_tight = self.dice.one_in(2);
        let mut chassis: RefMut<'_, Chassis> = self.rig.chassis();
        search::preformat(&mut chassis);
        chassis.disk.has_write_cache = self.dice.one_in(3);
        chassis.disk_latency = Duration(self.dice.scattered(500, 10_000));
        for board in &mut chassis.boards {
            (board.setup.is_superloop, board.setup.driver_blocks) =
                (self.dice.one_in(3), self.dice.one_in(3));
            board.setup.watch_pause = self.dice.one_in(2).then_some(Duration::ZERO);
            (board.setup.buffer_blocks, board.setup.timeout) = (16, SECOND);
        }
        if is_tight {
            chassis.tighten_write_time();
        }
        chassis.power_cycle();
        drop(chassis);
        self.rig.until(Chassis::is_pair);
        self.rig.run(SECOND.times(3));
        for _ in 0..16 {
            self.rig.run(Duration(self.dice.scattered(1_000, SECOND.0)));
            self.glitch(is_tight);
        }
        self.outage();
    }

    fn glitch(&mut self, is_tight: bool) {
        let (step_downs, resets) = self.disruptions();
        let burst = Duration(self.dice.scattered(1_000, 400_000));
        let name = match self.dice.below(6) {
            0 => self.put_through("burst of read errors", ReadError::Fails, 100, burst),
            1 => self.put_through("burst of all-ones reads", ReadError::AllOnes, 100, burst),
            2 => self.put_through("10 % failed reads", ReadError::Fails, 10, burst),
            3 => self.put_through("10 % bit errors", ReadError::FlipsBit, 10, burst),
            4 if !is_tight => self.read_after_timeout(),
            _ if is_tight => self.put_through("put with a tight W", ReadError::Fails, 0, Duration::ZERO),
            _ => return,
        };
        self.conditions.insert(name);
        assert_eq!(
            self.disruptions(),
            (step_downs, resets),
            "{name}: step-downs and resets"
        );
    }

    fn disruptions(&self) -> (u32, [u32; 2]) {
        let chassis: RefMut<'_, Chassis> = self.rig.chassis();
        (
            chassis.step_downs,
            chassis.boards.each_ref().map(|board| board.resets),
        )
    }

    /// Returns the call, its board and its value.
    fn begin_put(&mut self) -> (CallId, usize, Bytes) {
        self.last_value += 1;
        let board = self.dice.below(2) as usize;
        let value = keys::value(self.last_value);
        (
            self.rig
                .chassis()
                .begin(board, Call::Put(keys::key(0), value.clone())),
            board,
            value,
        )
    }

    fn get(&mut self, board: usize) -> Option<Bytes> {
        let mut attempts = (0..8).map(|_| self.rig.call(board, Call::Get(keys::key(0))));
        let mut record = attempts.find(Record::succeeded).expect("a get succeeds");
        record.entries.pop().map(|(_, value)| value)
    }

    fn put_through(
        &mut self,
        name: &'static str,
        error: ReadError,
        percent: u64,
        time: Duration,
    ) -> &'static str {
        let (id, board, value) = self.begin_put();
        self.rig
            .run(Duration(self.dice.below(2) * self.dice.below(20_000)));
        self.rig
            .chassis()
            .trace(board, format_args!("EPISODE {name} for {time:?}"));
        let until = self.rig.chassis().now + time;
        self.rig.chassis().noise = Some(Noise {
            error,
            percent,
            until,
        });
        assert_eq!(self.rig.finish(id).end, Some(End::Ok(true)), "{name}: the put");
        let now = self.rig.chassis().now;
        assert!(
            now < until + PUT_TIME_MAX,
            "{name}: the put ends {:?} later",
            now.since(until)
        );
        assert_eq!(self.get(1 - board), Some(value), "{name}: the value");
        self.rig.run(until.since(now));
        name
    }

    /// The card stalls for longer than a call waits, while the checkpoint that the put needs is written.
    fn read_after_timeout(&mut self) -> &'static str {
        for _ in 0..self.dice.below(8) {
            let (id, ..) = self.begin_put();
            assert!(self.rig.finish(id).succeeded());
        }
        let (id, board, _) = self.begin_put();
        self.rig.chassis().stall = Some(Duration::from_millis(1_100));
        let is_unknown = self.rig.finish(id).end == Some(End::Failed(Error::OutcomeUnknown));
        let first = self.get(board);
        self.rig.run(SECOND);
        assert!(
            self.get(board) == first,
            "a write was applied after the read that followed it"
        );
        self.conditions
            .extend(is_unknown.then_some("read after a timeout"));
        "stalled write"
    }

    /// All transfers fail for a while, from some moment of a put on.
    fn outage(&mut self) {
        let before = self.get(0);
        let (id, _, value) = self.begin_put();
        let latency = self.rig.chassis().disk_latency.0;
        let step_downs = self.disruptions().0;
        self.rig.run(Duration(self.dice.below(4 * latency)));
        self.rig.chassis().trace(0, format_args!("EPISODE outage"));
        self.rig.chassis().disk.outage = Some(DiskError::Failed);
        self.rig.run(Duration(self.dice.scattered(20_000, SECOND.0)));
        self.rig.chassis().disk.outage = None;
        self.rig.run(Duration::from_millis(100));
        let leaderless = self.rig.until(|chassis| chassis.leader().is_some());
        let limit = FAILOVER_TIME_MAX + self.rig.chassis().boards[0].setup.write_time.times(4);
        assert!(
            leaderless <= limit,
            "no leader for {leaderless:?} after an outage"
        );
        let is_acknowledged = self.rig.finish(id).succeeded();
        let found = self.get(0);
        assert!(
            found == Some(value) || !is_acknowledged && found == before,
            "a put was lost"
        );
        self.conditions.insert(if self.disruptions().0 == step_downs {
            "outage, leader stays"
        } else {
            "outage with a failover"
        });
    }
}
