//! Switches off each of the kit's rules, and checks that `sim-memory` or the search of outages notices.
//! `cargo xtask ci rules-off` runs this.

#[allow(
    dead_code,
    reason = "only the directed tests read all that the firmware records"
)]
#[path = "outage/firmware.rs"]
mod firmware;
#[path = "outage/search.rs"]
mod search;

use std::process::Command;

use ostrakon_core::safety::{self, Rule};

/// The rules are switched off in the whole process, so no other test here may run boards.
#[test]
fn search_of_outages_finds_two_working_boards_without_each_rule() {
    let has_split_brain = |seed| {
        let panic = std::panic::catch_unwind(|| search::run(seed)).err();
        let message = panic.and_then(|panic| panic.downcast::<String>().ok());
        message.is_some_and(|message| message.starts_with("split brain"))
    };

    for rule in [Rule::KeepBallot, Rule::FenceFirst] {
        safety::switch_off(rule);
        assert!((0..search::SEEDS).any(has_split_brain), "{rule:?}");
        safety::switch_on_all();
    }
}

#[test]
fn search_finds_the_fault_that_each_rule_prevents() {
    for (rule, seed, violation) in [
        ("fram-repair", "0", "is not repaired"),
        (
            "fram-harmless-status-read",
            "14",
            "has changed the status register",
        ),
        ("fram-suspend-peer", "0", "keeps its healthy peer from leading"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_sim-memory"))
            .args(["--rules-off", rule, "--seed", seed, "--runs", "1"])
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && log.contains(violation),
            "{rule}: {log}"
        );
    }
}
