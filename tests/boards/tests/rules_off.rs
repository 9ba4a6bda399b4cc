//! Switches off each of the kit's rules for shared memory, and checks that `sim-memory` notices.
//! `cargo xtask ci rules-off` runs this.

use std::process::Command;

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
