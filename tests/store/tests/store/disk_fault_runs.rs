//! Puts under random disk faults. Afterwards each acknowledged put is present, or the store reports a bad
//! block. The offline tools' own tests cover recovery from such a block.

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::format::Kind;
use ostrakon_core::store::rules::{Rule, Rules};
use ostrakon_core::store::*;
use ostrakon_core::{DiskError, Duration};
use ostrakon_seeds::{covers, seeds};
use ostrakon_store_tests::device::WriteFault;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::key;

const SEEDS: std::ops::Range<u64> = 0..150;

const WRITTEN: [Kind; 5] = [
    Kind::StoreRoot,
    Kind::StoreMap,
    Kind::StoreLog,
    Kind::StorePage,
    Kind::StoreRoot,
];
const ERRORS: [DiskError; 3] = [DiskError::Medium, DiskError::TimedOut, DiskError::Failed];

struct Run {
    world: World,
    rng: Rng,
    blocks: u64,
    /// The last acknowledged value of each key, and the later ones whose outcome is unknown.
    values: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    revision: u64,
}

impl Run {
    fn put(&mut self) -> bool {
        let key = key(self.rng.u64(..40));
        let value = self
            .rng
            .u64(..)
            .to_le_bytes()
            .repeat([1, 30, 300][self.rng.usize(..3)]);
        let call = self.world.execute(0, &Request::of(&[Op::put(&key, &value)]));
        let values = self.values.entry(key).or_insert_with(|| vec![Vec::new()]);
        if let Some((revision, _)) = call.outcome {
            assert!(
                revision > self.revision,
                "revision {revision} follows {}",
                self.revision
            );
            self.revision = revision;
            values.clear();
        }
        values.push(value);
        call.outcome.is_some()
    }

    fn some_block(&mut self) -> u64 {
        let written = &self.world.device.blocks;
        let any = written.keys().nth(self.rng.usize(..written.len())).copied();
        [any.unwrap_or(0), self.rng.u64(..40)][usize::from(self.rng.u8(..4) == 0)].min(self.blocks - 17)
    }

    /// Reads fail for a moment, at some step of a failover.
    fn inject_transient_errors(&mut self) {
        self.world.fail_over();
        for _ in 0..self.rng.u32(..300) {
            self.world.step();
        }
        self.world.device.outage = Some(ERRORS[self.rng.usize(..3)]);
        self.world.run_for(Duration::from_millis(self.rng.u64(..1500)));
        self.world.device.outage = None;
        // A corrupt page is read again after ten seconds.
        self.world.run_for(Duration::from_secs(12));
    }

    /// Returns whether the corruption is confined to one copy, in format 3.
    fn inject_corruption(&mut self) -> bool {
        let at = self.some_block();
        let kind = WRITTEN[self.rng.usize(..WRITTEN.len())];
        let error = ERRORS[self.rng.usize(..3)];
        let run = at..at + self.rng.u64(1..=17);
        let device = &mut self.world.device;
        let fault = self.rng.u8(..6);
        match fault {
            0 | 1 => device.write_faults.push((kind, WriteFault::Lost)),
            2 => device.write_faults.push((kind, WriteFault::Misdirected(at))),
            3 => _ = device.slow.insert(at, error),
            4 => device.unreadable.extend(run),
            _ => {
                for at in run {
                    device.block(at).fill(0);
                }
            }
        }
        fault < 2 && matches!(kind, Kind::StoreRoot | Kind::StoreLog)
    }

    /// Returns whether every key could be read.
    fn check(&mut self) -> bool {
        let mut is_intact = true;
        for (key, values) in &self.values {
            let call = self.world.execute(0, &Request::of(&[Op::get(key)]));
            let is_reported = |notice: &Notice| match (call.result, *notice) {
                (Some(Err(Failure::Damaged(block))), Notice::Damaged(reported)) => block == reported,
                (Some(Err(Failure::Stuck { block, .. })), Notice::Stuck { block: reported, .. }) => {
                    block == reported
                }
                (Some(Err(Failure::NoStore)), Notice::NoLabel | Notice::Unreadable(_)) => true,
                _ => false,
            };
            match call.result {
                Some(Ok(())) => assert!(values.contains(&call.value), "a put is lost without a message"),
                failure => assert!(self.world.notices.iter().any(is_reported), "{failure:?}"),
            }
            is_intact &= call.result == Some(Ok(()));
        }
        is_intact
    }
}

/// Returns whether no data was lost.
fn run(seed: u64, rules: Rules) -> bool {
    let mut rng = Rng::with_seed(seed);
    let layout = Layout::plan_for([700, 3000][rng.usize(..2)], 40_000).unwrap();
    let layout = [layout, layout.with_seats(), layout.in_second_format()][rng.usize(..3)];
    let mut world = World::new(
        seed,
        layout,
        [Machine::SMALLEST, Machine::LARGE][rng.usize(..2)],
        1,
    );
    world.rules = rules;
    let mut run = Run {
        world,
        rng,
        blocks: layout.blocks(),
        values: BTreeMap::new(),
        revision: 0,
    };
    for _ in 0..run.rng.u8(1..6) {
        for _ in 0..run.rng.u8(..40) {
            assert!(run.put(), "a passing error has stopped the store");
        }
        run.inject_transient_errors();
    }
    assert!(run.check(), "a passing error has cost a key");
    let is_harmless = run.inject_corruption() && layout.has_newest_format();
    if !run.world.device.write_faults.is_empty() && run.rng.bool() {
        run.world.fail_over();
    }
    for _ in 0..[1, 4, 60][run.rng.usize(..3)] {
        run.put();
    }
    run.world.device.write_faults.clear();
    // In format 2, only a later write of the log shows that both copies of a block are lost.
    if !layout.has_newest_format() {
        for _ in 0..2 {
            run.put();
        }
    }
    if run.rng.bool() {
        run.world.fail_over();
    } else {
        run.inject_transient_errors();
    }
    let is_intact = run.check();
    assert!(is_intact || !is_harmless, "the loss of one copy has cost a key");
    is_intact
}

#[test]
fn acknowledged_put_survives_or_its_loss_is_reported() {
    let results: Vec<_> = seeds(SEEDS)
        .map(|seed| (seed, catch_unwind(|| run(seed, Rules::ALL)).ok()))
        .collect();
    let with = |result| {
        results
            .iter()
            .filter(|run| run.1 == result)
            .map(|run| run.0)
            .collect::<Vec<_>>()
    };
    println!(
        "whole: {}, named: {}",
        with(Some(true)).len(),
        with(Some(false)).len()
    );
    assert!(with(None).is_empty(), "these seeds fail: {:?}", with(None));
    if covers(SEEDS) {
        assert!(!with(Some(true)).is_empty() && !with(Some(false)).is_empty());
    }
}

#[test]
fn simulation_fails_without_lost_checkpoint_detection() {
    assert!((0..2000).any(|seed| catch_unwind(|| run(seed, Rules::without(Rule::LogShowsRoot))).is_err()));
}
