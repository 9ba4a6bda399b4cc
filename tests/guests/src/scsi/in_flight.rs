//! A request to the data disk is still in flight when the leader changes. No process waits for it.

use ostrakon_harness::failure::{Failure, Result, ensure};

use super::Lab;
use super::scenarios::{AGENT, NO_PINGS, report_records};
use crate::lab::OFF;

const AWAIT_BLOCKED: &str = "until grep -q blocked /sys/block/sdb/device/state; do sleep 0.5; done";

/// Makes a multipath device that keeps requests while it has no path.
const MULTIPATH: &str = "dmsetup --noudevsync create data --table \
    \"0 32768 multipath 1 queue_if_no_path 0 1 1 round-robin 0 1 1 /dev/sdb 1\"";

/// Drops what the data disk sends, but not what it is sent.
const DROP_RESPONSES: &str = "sysctl -qw net.ipv4.ip_early_demux=0 && ip rule add pref 9 table local && \
    ip rule del pref 0 && ip route add blackhole default table 7 && ip rule add pref 5 from 10.0.3.2 table 7";

/// The write waits in a blocked session, where no counter of the kernel shows it.
pub(super) fn aio(lab: &mut Lab) -> Result<()> {
    start(lab, "aio /dev/sdb")?;
    lab.guests[0].send_command("set_link data off")?;
    lab.guests[0].run_ok(AWAIT_BLOCKED)?;
    leave(lab, "true")
}

/// The write waits in a multipath device, while the disk below it is healthy.
pub(super) fn multipath(lab: &mut Lab) -> Result<()> {
    lab.guests[0].run_ok(MULTIPATH)?;
    start(lab, "aio /dev/dm-0")?;
    lab.guests[0].run_ok("dmsetup message data 0 fail_path /dev/sdb")?;
    leave(lab, "dmsetup message data 0 reinstate_path /dev/sdb")
}

/// The write is a raw command to one path of a multipath device. That device sends no read there.
pub(super) fn sg(lab: &mut Lab) -> Result<()> {
    lab.guests[0].run_ok(&MULTIPATH.replace("1 queue_if_no_path", "0"))?;
    lab.guests[0].run_ok("dmsetup rename --noudevsync data --setuuid mpath-data")?;
    lab.guests[0].run_ok("dmsetup message data 0 fail_path /dev/sdb")?;
    start(lab, "sg /dev/$(ls /sys/block/sdb/device/scsi_generic)")?;
    lab.guests[0].send_command("set_link data off")?;
    leave(lab, "true")
}

/// The first host leads, and its program `abandon` has these arguments.
fn start(lab: &mut Lab, arguments: &str) -> Result<()> {
    let [first, second] = &mut lab.guests;
    first.start(&format!(
        "run /dev/sda {AGENT} --disk /dev/sdb -- abandon {arguments}"
    ))?;
    first.wait("WAITS TO WRITE")?;
    first.run_ok("leader=$!; (abandon hold $(pidof abandon) &)")?;
    second.start(&format!("run /dev/sda {AGENT} --disk /dev/sdb -- append"))?;
    second.wait("connected").map(drop)
}

/// The program submits its write, and its host leaves. The command `repair` lets the write land.
fn leave(lab: &mut Lab, repair: &str) -> Result<()> {
    let [first, second] = &mut lab.guests;
    first.send_line("touch /tmp/go")?;
    first.wait("HAS SUBMITTED")?;
    first.send_line("kill $leader")?;
    let begins = second.wait("BEGINS")?.at;
    second.wait("DURABLE")?;
    if !first.was_off_before(begins) {
        first.send_command("set_link data on")?;
        first.run_ok(&format!(
            "{repair}; dd if=/dev/sdb of=/dev/null iflag=direct count=1; sleep 2"
        ))?;
        report_records(lab, "data")?;
        return Err(Failure::new("host 1 was not fenced"));
    }
    first.wait("may still have a write")?;
    first.wait(OFF)?;
    println!("  host 1 reported the disk, and was off before the next program began");
    report_records(lab, "data")
}

/// A monitor on the second host reads a block before the leader writes it. The response arrives when the
/// second host leads.
pub(super) fn stale_read(lab: &mut Lab) -> Result<()> {
    let [first, second] = &mut lab.guests;
    first.start(&format!(
        "run /dev/sda {AGENT} --disk /dev/sdb -- sh -c 'write_once; echo WROTE; exec sleep 999'"
    ))?;
    first.wait("WAITS TO WRITE")?;
    // A new login would read the block again.
    second.run_ok(NO_PINGS)?;
    second.start(&format!(
        "run /dev/sda {AGENT} --disk /dev/sdb --on-exit restart -- append"
    ))?;
    second.wait("connected")?;
    second.run_ok(&format!("exec 7</dev/sdb; {DROP_RESPONSES}"))?;
    second.run_ok("(dd if=/dev/sdb of=/dev/null skip=$((16384 + 2048)) count=1 &); sleep 1")?;

    first.send_line("touch /tmp/go")?;
    first.wait("WROTE")?;
    first.send_line("kill $!")?;
    let tried = second.wait("program_")?.text;
    second.run_ok("ip rule del pref 5")?;
    second.wait("DURABLE")?;
    report_records(lab, "data")?;
    ensure(tried.contains("/dev/sdb may still have a read"), || {
        format!("host 2 did not report the disk: {tried}")
    })
}
