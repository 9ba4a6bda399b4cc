//! Crashes and restarts hosts, and validates what their programs wrote. `cargo xtask torture` runs longer,
//! and replays a seed.

use std::path::Path;

use clap::Parser;
use ostrakon_clusters::torture::{self, Options};
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::skipped;

fn torture(method: &str) {
    let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
    if let Some(reason) = torture::is_missing(parent) {
        return skipped::note("hosts that are restarted while they fail", &reason);
    }
    let options = Options::parse_from(["torture", "--seconds=15", "--seed=1", "--method", method]);
    torture::run(binary_under_test(), parent, options).unwrap();
}

#[test]
#[ignore = "needs root"]
fn no_record_is_lost_with_unreliable_power_fencing() {
    torture("agent");
}

#[test]
#[ignore = "needs root"]
fn no_record_is_lost_with_lease_fencing() {
    torture("lease");
}
