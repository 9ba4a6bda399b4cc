//! A program's writes must end before its lease does.

use super::*;

#[test]
#[ignore = "needs root"]
fn lease_only_fencing_hides_block_devices_from_program() {
    let Some(rig) = DiskRig::new("a lease without a watchdog") else {
        return;
    };
    let script = "mount $DISK $FOLDER || echo no mount >>$W; (echo x >$DISK) || echo no write >>$W; \
                  mknod $FOLDER/disk b 7 0 || echo no node >>$W; unshare -m true || echo no namespace >>$W; \
                  umount /dev; (echo x >$DISK) || echo still no write >>$W; echo x >/dev/null && echo done >>$W; sleep 300";
    let mut host = rig.host(0, LEASE, script);
    assert_eq!(host.wait("program_limited")["limit"], json!("no_block_devices"));
    rig.wait_for("done");
    let refused = [
        "no mount",
        "no write",
        "no node",
        "no namespace",
        "still no write",
        "done",
    ];
    assert_eq!(rig.output_lines(), refused);
}

/// Starts a host with a lease, and with a watchdog that resets nothing.
fn with_watchdog(rig: &DiskRig, number: usize, script: &str) -> Node {
    // The lease is long enough for a busy machine.
    let lease = ["--fence", "lease", "--lease-ms", "3000", "--io-timeout-ms", "500"];
    let watchdog = rig.path(&format!("watchdog{number}"));
    fs::write(&watchdog, "").unwrap();
    let watchdog = ["--watchdog", &watchdog, "--watchdog-pretend-ms", "1000"];
    rig.host(number, &[&lease[..], &watchdog].concat(), script)
}

#[test]
#[ignore = "needs root"]
fn filesystem_of_killed_node_does_not_outlive_lease() {
    let Some(rig) = DiskRig::new("a killed mount with a lease") else {
        return;
    };
    let mut first = with_watchdog(&rig, 0, &format!("trap '' TERM; {MOUNT} {WRITE}"));
    rig.wait_for("mounted");
    let mut second = with_watchdog(&rig, 1, "sleep 300");
    second.wait("connected");
    first.signal(Signal::KILL);
    first.wait_exit();
    second.wait("program_started");
    rig.assert_no_writes(0);
}

#[test]
#[ignore = "needs root"]
fn watchdog_lease_drops_writes_not_flushed_in_time() {
    let Some(rig) = DiskRig::new("a lease with a watchdog") else {
        return;
    };
    let fill = "head -c 20000000 /dev/urandom >$FOLDER/much; echo full >>$W; while :; do sleep 0.01; done";
    let mut first = with_watchdog(&rig, 0, &format!("trap '' TERM; {MOUNT} {fill}"));
    first.wait("program_started");
    let mut second = with_watchdog(&rig, 1, "while :; do sleep 0.01; done");
    second.wait("connected");
    let no_syncs = SYNCS.write();
    rig.wait_for("full");
    let before = rig.written(0);
    first.signal(Signal::STOP);
    second.wait("program_started");
    assert!(
        rig.written(0) - before < 20_000_000 / 512,
        "all of it was written"
    );
    drop(no_syncs);
    rig.assert_no_writes(0);
}
