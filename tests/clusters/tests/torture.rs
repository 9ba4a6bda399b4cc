//! Hosts that fail and are restarted, judged by what their programs wrote. `cargo xtask torture`
//! does longer runs, and repeats one with its seed.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ostrakon_xtask::skipped;
use ostrakon_xtask::torture::{self, Method, Options};

fn torture(method: Method) {
    let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
    if let Some(reason) = torture::is_missing(parent) {
        return skipped::note("hosts that are restarted while they fail", &reason);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let options = Options {
        time: Duration::from_secs(15),
        seed: now.subsec_nanos().into(),
        faults: Vec::new(),
        method,
    };
    println!("{options:?}");
    let report = torture::run(Path::new(env!("CARGO_BIN_EXE_ostrakon")), parent, &options);
    println!("{}", report.unwrap_or_else(|failure| panic!("{failure}")));
}

#[test]
fn hosts_that_fail_and_are_restarted_lose_no_record_while_the_power_switch_misbehaves() {
    torture(Method::Agent);
}

#[test]
fn under_a_lease_hosts_that_fail_and_are_restarted_lose_no_record() {
    torture(Method::Lease);
}
