//! Runs every target for a limited time: first its corpus, then random bytes.

#![forbid(unsafe_code)]

use ostrakon_fuzz::{corpus, target};

/// `arbtest` prints a seed that replays a failure.
fn run(name: &str, budget_ms: u64) {
    let target = target(name).expect("a target of this name");
    for input in corpus::inputs(target) {
        target.run(&input);
    }
    arbtest::arbtest(|u| {
        // The target gets all remaining bytes, as from libFuzzer.
        (target.run)(u)
    })
    .size_max(4_096)
    .budget_ms(budget_ms)
    .run();
}

#[test]
fn fuzz_blocks() {
    run("blocks", 1_000);
}

#[test]
fn fuzz_messages() {
    run("messages", 1_000);
}

#[test]
fn fuzz_volume_image() {
    run("image", 3_000);
}

#[test]
fn fuzz_cluster() {
    run("cluster", 4_000);
}

#[test]
fn fuzz_store() {
    run("store", 2_000);
}

#[test]
fn fuzz_maintenance() {
    run("maintenance", 2_000);
}

#[test]
fn fuzz_durable_state() {
    run("durable", 1_000);
}

#[test]
fn fuzz_mirror() {
    run("mirror", 1_000);
}
