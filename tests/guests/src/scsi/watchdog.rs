//! Only a clean stop of ostrakon may stop the watchdog of a leader.

use ostrakon_harness::failure::{Result, ensure};

use super::Lab;
use super::scenarios::{Failure, NO_PINGS, WATCHDOG, fail_over, report_records};
use crate::lab::{ACCEPTED_HAZARDS, Node};

/// Opens the watchdog and stops it, as `wdctl` does.
const STOP: &str = "echo V >/dev/watchdog0";

/// A watchdog that a reboot would stop is refused. Otherwise it ends a reboot that hangs.
pub(super) fn reboot(lab: &mut Lab) -> Result<()> {
    let guest = &mut lab.guests[1];
    guest.run_ok(&load_again(""))?;
    let code = guest.run(&format!(
        "timeout 10 ostrakon mount /dev/sda {WATCHDOG} {ACCEPTED_HAZARDS} --server-addr 10.0.0.2:7000 2>/tmp/why"
    ))?;
    ensure(code == 1, || {
        format!("a watchdog that a reboot stops was not refused: exit code {code}, expected 1")
    })?;
    guest.run_ok("grep watchdog.stop_on_reboot=0 /tmp/why")?;
    guest.run_ok(&load_again("stop_on_reboot=0"))?;
    // The kernel waits for the data disk to write its cache.
    lab.guests[0].run_ok(NO_PINGS)?;
    let hangs: Failure = ("hung in a reboot", |guest| {
        guest.send_command("set_link volume off")?;
        guest.send_command("set_link data off")?;
        guest.send_line("reboot -n -f")
    });
    fail_over(lab, WATCHDOG, &[hangs])
}

/// The command that loads the modules of watchdogs again, with this parameter.
fn load_again(parameter: &str) -> String {
    format!(
        "rmmod i6300esb; rmmod softdog; rmmod watchdog && modprobe watchdog {parameter} && \
         modprobe -a i6300esb softdog"
    )
}

/// A clean stop stops the watchdog, although a second process has it open.
pub(super) fn clean_stop(lab: &mut Lab) -> Result<()> {
    let [first, second] = &mut lab.guests;
    let run = format!("run /dev/sda {WATCHDOG} --disk /dev/sdb -- append");
    first.start(&run)?;
    first.wait("DURABLE")?;
    second.start(&run)?;
    second.wait("connected")?;
    first.send_line("kill $!")?;
    first.wait("unmounted")?;
    second.wait("DURABLE")?;
    // Longer than twice the watchdog's timeout.
    first
        .run_ok("sleep 9; cd /sys/class/watchdog/watchdog0; grep -x inactive state && grep -x 0 nowayout")?;
    first.start(&run)?;
    first.wait("connected")?;
    println!("  host 1 was not reset, and rejoined");
    report_records(lab, "data")
}

/// Nobody can stop the watchdog after ostrakon was killed.
pub(super) fn wdctl(lab: &mut Lab) -> Result<()> {
    let failures: [Failure; 2] = [
        (
            "had ostrakon killed, and its watchdog opened repeatedly",
            |guest| guest.send_line(&format!("killall -9 ostrakon; while sleep 1; do ({STOP}); done")),
        ),
        // A service manager kills all other processes when the first one has ended.
        ("had its whole service killed, and its watchdog opened", |guest| {
            guest.send_line(&format!(
                "kill -9 $!; sleep 1; killall -9 sleep; sleep 0.2; ({STOP})"
            ))
        }),
    ];
    fail_over(lab, WATCHDOG, &failures)
}

/// Intel's watchdog counts its timeout twice. ostrakon's exit feeds it just before its reset.
pub(super) fn slow_reset(lab: &mut Lab) -> Result<()> {
    lab.guests[0].send_command("quit")?;
    lab.machines[0].chipset = "-machine q35 -global ICH9-LPC.noreboot=false";
    lab.boot(&[Node::A])?;
    let guest = &mut lab.guests[0];
    guest.run_ok("rmmod softdog; modprobe -a lpc_ich iTCO_wdt")?;
    guest.run_ok("grep iTCO_wdt /sys/class/watchdog/watchdog0/identity")?;
    let fence = "--fence lease --watchdog /dev/watchdog0";
    let late_kill: Failure = ("had ostrakon frozen, and killed later", |guest| {
        guest.run_ok("kill -STOP $!; sleep 38; kill -9 $!; sleep 1; killall -9 sleep")
    });
    fail_over(lab, &format!("{fence} --lease-ms 24000"), &[late_kill])
}
