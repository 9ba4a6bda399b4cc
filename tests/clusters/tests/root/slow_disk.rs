//! `ostrakon run` on a host with a disk that takes too long. This test has its own file, because a
//! clean stop waits for every disk of the host, also in tests that run at the same time.

use std::fs::File;
use std::io::Write;

use ostrakon_harness::bench::stage::{AGENT, Stage};
use rustix::process::Signal;
use serde_json::json;

#[test]
#[ignore = "needs root"]
fn reports_disk_with_slow_writeback() {
    let Some(stage) = Stage::new("a disk that takes too long") else {
        return;
    };
    let mut host = stage.host(0, AGENT, "sleep 300");
    host.wait("program_started");
    if !stage.throttle(0, true) {
        return;
    }
    // The disk needs 15 s for this.
    let mut disk = File::options().write(true).open(&stage.disks[0]).unwrap();
    disk.write_all(&vec![0; 60_000_000]).unwrap();
    host.signal(Signal::TERM);
    let left = format!("the kernel's cache of {} is not flushed yet", stage.disks[0]);
    assert_eq!(host.wait("program_gone")["left"], json!(left));
    stage.throttle(0, false);
    assert_eq!(host.end().code(), Some(5));
}
