//! The standard scenarios. None knows which medium or which kind of node the firmware uses.

mod bench;
mod mix;

use std::fmt::{self, Display};

use clap::ValueEnum;
use ostrakon_kit::Duration;
use ostrakon_kit::volume::Slot;
use ostrakon_testkit::{FenceFault, MediumFault, Pair, for_each_power_cut, peer};

pub(crate) use bench::Bench;

/// Long enough for a fenced board to boot, and for the leader to confirm its standby.
const SETTLING_TIME: Duration = Duration::from_secs(15);
/// Long enough for each default timeout of a pair to expire.
const FAULT_TIME: Duration = Duration::from_secs(30);
/// How long the power cuts continue after a takeover, to include the new leader's first writes.
const FIRST_WORK_TIME: Duration = Duration::from_secs(1);

/// The quick ones come first.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Scenario {
    /// The active board hangs with its output set. Then its successor does, while the fence fails
    Hang,
    /// A lone leader loses the medium, so that it must stop its work
    StepDown,
    /// The serial cable is pulled, and then the active board hangs
    Cable,
    /// The medium fails in several ways, and returns
    Medium,
    /// Random faults of all kinds, up to two at a time
    Mix,
    /// The active board hangs, and a power cut hits each write of the failover in turn
    PowerCuts,
}

impl Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no scenario is hidden");
        f.write_str(value.get_name())
    }
}

impl Scenario {
    /// # Panics
    /// If the firmware fails the test.
    pub(crate) fn run(self, bench: &Bench<'_>, seed: u32) {
        let new_pair = || bench.pair(self, seed);
        match self {
            Self::Hang => hang(bench, &mut new_pair()),
            Self::StepDown => step_down(bench, &mut new_pair()),
            Self::Cable => cable(bench, &mut new_pair()),
            Self::Medium => medium(bench, &mut new_pair()),
            Self::Mix => mix::run(bench, &mut new_pair(), seed),
            Self::PowerCuts => power_cuts(bench, new_pair),
        }
    }
}

fn hang(bench: &Bench<'_>, pair: &mut Pair) {
    let first = bench.settle(pair, SETTLING_TIME);
    pair.hang(first);
    let second = bench.keep_working(pair, SETTLING_TIME);

    pair.fail_fence(peer(second), FenceFault::Fails);
    pair.hang(second);
    pair.run(FAULT_TIME);
    pair.restore_fence(peer(second));
    bench.keep_working(pair, SETTLING_TIME);
}

/// A leader that has never seen its peer steps down even if it would otherwise keep working without the medium.
fn step_down(bench: &Bench<'_>, pair: &mut Pair) {
    pair.cut_power(Slot::Second);
    bench.await_work(pair);

    pair.fail_medium(MediumFault::Fails);
    pair.run(FAULT_TIME);
    pair.restore_medium();
    bench.keep_working(pair, SETTLING_TIME);
}

fn cable(bench: &Bench<'_>, pair: &mut Pair) {
    bench.keep_working(pair, SETTLING_TIME);
    pair.pull_cable();
    let active = bench.keep_working(pair, FAULT_TIME);

    pair.hang(active);
    bench.keep_working(pair, SETTLING_TIME);
    pair.connect_cable();
    bench.keep_working(pair, SETTLING_TIME);
}

fn medium(bench: &Bench<'_>, pair: &mut Pair) {
    let active = bench.keep_working(pair, SETTLING_TIME);
    pair.fail_disk(active);
    bench.keep_working(pair, FAULT_TIME);
    pair.restore_disk(active);
    bench.keep_working(pair, SETTLING_TIME);

    for fault in [MediumFault::Fails, MediumFault::TimesOut, MediumFault::ReadOnly] {
        pair.fail_medium(fault);
        pair.run(FAULT_TIME);
        pair.restore_medium();
        bench.keep_working(pair, SETTLING_TIME);
    }
}

fn power_cuts(bench: &Bench<'_>, new_pair: impl Fn() -> Pair + Sync) {
    for_each_power_cut(|cut| {
        let mut pair = new_pair();
        let active = bench.keep_working(&mut pair, FIRST_WORK_TIME);

        // A hung leader still has power, so a cut can hit both boards.
        pair.hang(active);
        pair.with_power_cut(cut, |pair| bench.keep_working(pair, FIRST_WORK_TIME));
    });
}
