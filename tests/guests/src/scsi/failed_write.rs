//! A write fails on an unresponsive path, and then the leader leaves. If `iscsid` hangs, the write stays
//! in the TCP socket. With NBD it always stays there. It can also wait in the network card.

use ostrakon_harness::failure::{Result, ensure};

use super::Lab;
use super::scenarios::{AGENT, WATCHDOG, report_records};

/// A command of ostrakon, and the arguments with which it starts `write_once`.
type Writer = (&'static str, &'static str);

const PROGRAM: Writer = ("run", "--disk /dev/sdb -- sh -c 'write_once; exec sleep 999'");
const HOOKS: Writer = (
    "mount",
    "--disk /dev/sdb --on-elected 'write_once >&2 &' --on-deposed true",
);

/// QEMU keeps what the guest sends to its data disk, for half an hour.
const STALL_CARD: &str = "object_add filter-buffer,id=stall,netdev=data,queue=rx,interval=1800000000";
const CUT_PATH: &str = "set_link data off";

const IN_SOCKET: &str = "connection to port";

pub(super) fn iscsid_works(lab: &mut Lab) -> Result<()> {
    fail_write(lab, AGENT, PROGRAM, "true", CUT_PATH)?;
    lab.guests[0].send_command("set_link data on")?;
    lab.guests[0].run_ok("until grep LOGGED_IN /sys/class/iscsi_session/session2/state; do sleep 1; done")?;
    ensure(!hand_over(lab)?, || {
        "host 1 was fenced, expected a clean stop".to_owned()
    })?;
    report_records(lab, "data")
}

pub(super) fn stalled_card(lab: &mut Lab) -> Result<()> {
    fail_write(lab, AGENT, PROGRAM, "true", STALL_CARD)?;
    expect_fence(lab, "session2 of sdb is down")
}

pub(super) fn iscsid_hangs(lab: &mut Lab) -> Result<()> {
    fail_write(lab, AGENT, PROGRAM, "killall -STOP iscsid", CUT_PATH)?;
    expect_fence(lab, IN_SOCKET)
}

pub(super) fn iscsid_hook(lab: &mut Lab) -> Result<()> {
    fail_write(lab, WATCHDOG, HOOKS, "killall -STOP iscsid", CUT_PATH)?;
    expect_fence(lab, IN_SOCKET)
}

pub(super) fn nbd(lab: &mut Lab) -> Result<()> {
    let port = lab.storage.export_by_nbd()?;
    // Only NBD is to lose its path.
    lab.guests[0].run_ok("iscsiadm -m node -T iqn.2026-01.ostrakon:data --logout")?;
    let attach = format!("nbd-client 10.0.3.2 {port} /dev/nbd0 -name data -timeout 2");
    lab.guests[0].run_ok(&format!("until {attach}; do sleep 1; done"))?;
    let writer = (
        "run",
        "--disk /dev/nbd0 -- sh -c 'write_once /dev/nbd0; exec sleep 999'",
    );
    fail_write(lab, AGENT, writer, "true", CUT_PATH)?;
    expect_fence(lab, IN_SOCKET)
}

/// The first host leads, and runs the command `fault`. Then its QEMU gets the `monitor_command`.
fn fail_write(
    lab: &mut Lab,
    fence: &str,
    (command, writer): Writer,
    fault: &str,
    monitor_command: &str,
) -> Result<()> {
    let [first, second] = &mut lab.guests;
    first.run("echo 1 >/sys/class/iscsi_session/session2/recovery_tmo")?;
    first.start(&format!("{command} /dev/sda {fence} {writer}"))?;
    first.wait("WAITS TO WRITE")?;
    second.start(&format!("run /dev/sda {fence} --disk /dev/sdb -- append"))?;
    second.wait("connected")?;

    first.run(fault)?;
    first.send_command(monitor_command)?;
    first.send_line("touch /tmp/go")?;
    first.wait("CANNOT WRITE").map(drop)
}

/// Returns whether the first host was off when the next program began.
fn hand_over(lab: &mut Lab) -> Result<bool> {
    let [first, second] = &mut lab.guests;
    first.send_line("kill $!")?;
    let begins = second.wait("BEGINS")?.at;
    second.wait("DURABLE")?;
    Ok(first.was_off_before(begins))
}

fn expect_fence(lab: &mut Lab, reason: &str) -> Result<()> {
    ensure(hand_over(lab)?, || "host 1 was not fenced".to_owned())?;
    lab.guests[0].wait(reason)?;
    println!("  host 1 reported the connection, and was off before the next program began");
    report_records(lab, "data")
}
