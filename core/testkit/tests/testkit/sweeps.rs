//! `for_each_power_cut` reaches each write, and refuses a scenario that would test nothing.

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ostrakon_kit::kv::Slot;
use ostrakon_kit::{Driver, Duration};
use ostrakon_testkit::hardware::sleep;
use ostrakon_testkit::{Pair, PowerCut, for_each_power_cut};

use crate::{assert_contains, failure_of};

const SECOND: Duration = Duration::from_secs(1);

/// The first board writes this many blocks, after both have booted.
fn write_blocks(cut: PowerCut, blocks: u64) -> Pair {
    let mut pair = Pair::new(1, move |mut hw| {
        sleep(SECOND);
        for block in 0..if hw.slot == Slot::First { blocks } else { 0 } {
            hw.card.write(block * 8, &[1; 4096], SECOND).unwrap();
        }
        sleep(SECOND.times(60));
    });
    pair.with_power_cut(cut, |pair| pair.run(Duration::from_millis(1_900)));
    pair
}

#[test]
fn each_write_is_cut_for_the_writer_and_for_both_boards() {
    let seen = Mutex::new(Vec::new());
    let writes = for_each_power_cut(|cut| {
        let mut pair = write_blocks(cut, 3);
        let begun: u64 = pair.take_traffic().writes.iter().sum();
        let boards_cut = pair.timeline().matches("POWER CUT").count();
        seen.lock().unwrap().push((begun, boards_cut));
    });

    let mut seen = seen.into_inner().unwrap();
    seen.sort_unstable();
    assert_eq!(writes, 3);
    assert_eq!(seen, [(1, 1), (1, 2), (2, 1), (2, 2), (3, 0), (3, 1), (3, 2)]);
}

#[test]
fn scenario_that_tests_nothing_is_refused() {
    assert_contains(
        &failure_of(|| _ = for_each_power_cut(drop)),
        &["did not use its power cut"],
    );

    let idle = || _ = for_each_power_cut(|cut| drop(write_blocks(cut, 0)));
    assert_contains(&failure_of(idle), &["nothing was written"]);

    let blocks = AtomicU64::new(3);
    let shrinking =
        || _ = for_each_power_cut(|cut| drop(write_blocks(cut, blocks.swap(1, Ordering::Relaxed))));
    assert_contains(&failure_of(shrinking), &["with a fixed seed"]);
}

/// `replay_variable_selects_one_cut` also runs this in a process of its own.
#[test]
fn print_each_cut() {
    let writes = for_each_power_cut(|cut| {
        let mut pair = write_blocks(cut, 3);
        let is_running = pair.is_running(Slot::Second);
        println!(
            "writes: {}, peer runs: {is_running}",
            pair.take_traffic().writes.iter().sum::<u64>()
        );
    });
    assert_eq!(writes, 3);
}

#[test]
fn replay_variable_selects_one_cut() {
    let output_with = |value| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["print_each_cut", "--nocapture"])
            .env("OSTRAKON_CUT", value);
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    let output = output_with("2-both");
    assert_contains(
        &output,
        &["writes: 3, peer runs: true", "writes: 2, peer runs: false"],
    );
    assert_eq!(output.matches("writes: ").count(), 2);
    for value in ["0", "4", "x"] {
        assert_contains(&output_with(value), &["expected a write from 1 to 3"]);
    }
}
