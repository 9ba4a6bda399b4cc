//! `ostrakon run` on a host with a disk that takes too long. This test has its own file, because a
//! clean stop waits for every disk of the host, also in tests that run at the same time.

use std::fs::File;
use std::io::Write;

use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig};
use rustix::process::Signal;
use serde_json::json;

#[test]
#[ignore = "needs root"]
fn reports_disk_with_slow_writeback() {
    let Some(rig) = DiskRig::new("a disk that takes too long") else {
        return;
    };
    let mut host = rig.host(0, AGENT, "sleep 300");
    host.wait("program_started");
    if !rig.throttle(0, true) {
        return;
    }
    // The disk needs 15 s for this.
    let mut disk = File::options().write(true).open(&rig.disks[0]).unwrap();
    disk.write_all(&vec![0; 60_000_000]).unwrap();
    host.signal(Signal::TERM);
    let left = format!("the kernel's cache of {} is not flushed yet", rig.disks[0]);
    assert_eq!(host.wait("program_gone")["left"], json!(left));
    rig.throttle(0, false);
    assert_eq!(host.wait_exit().code(), Some(5));
}
