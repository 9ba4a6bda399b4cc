//! What happens to the leader's host, and what must hold afterwards.

use std::time::{Duration, Instant};

use ostrakon_harness::failure::{During, Result, ensure};

use super::Lab;
use super::{data_disks, failed_write, in_flight, records, refused_commit, watchdog, witness};
use crate::lab::{ACCEPTED_HAZARDS, Guest, Node, OFF};

/// A name, and the function that plays it.
pub(super) type Scenario = (&'static str, fn(&mut Lab) -> Result<()>);

pub(super) const ALL: [Scenario; 34] = [
    ("reservation", reservation),
    ("twin", twin),
    ("late-claim", late_claim),
    ("barred-data", data_disks::single_path),
    ("barred-paths", data_disks::multipath),
    ("barred-nvme", data_disks::nvme),
    ("barred-lio", data_disks::lio),
    ("volatile-data", data_disks::volatile_data),
    ("older-key", data_disks::older_key),
    ("forgotten-fence", data_disks::forgotten_fence),
    ("renamed-holder", data_disks::renamed_holder),
    ("barred-voter", data_disks::barred_voter),
    ("hidden-cache", data_disks::hidden_cache),
    ("late-cache", data_disks::late_cache),
    ("standby-path", data_disks::standby_path),
    ("open-device", data_disks::open_device),
    ("refused-commit", refused_commit::play),
    ("power-switch", power_switch),
    ("watchdog", watchdog),
    ("time-outs", timeouts),
    ("iscsid-works", failed_write::iscsid_works),
    ("stalled-card", failed_write::stalled_card),
    ("iscsid-hangs", failed_write::iscsid_hangs),
    ("iscsid-hook", failed_write::iscsid_hook),
    ("nbd", failed_write::nbd),
    ("aio", in_flight::aio),
    ("multipath", in_flight::multipath),
    ("sg", in_flight::sg),
    ("stale-read", in_flight::stale_read),
    ("reboot", watchdog::reboot),
    ("wdctl", watchdog::wdctl),
    ("slow-reset", watchdog::slow_reset),
    ("clean-stop", watchdog::clean_stop),
    ("nfs-witness", witness::on_nfs),
];

const RESERVING_MOUNT: &str =
    "mount /dev/sda --fence scsi:volatile --silence-ms 1000 --io-timeout-ms 2000 --json";
pub(super) const AGENT: &str = "--fence agent:fence_qemu --fence-map /etc/fences";
pub(super) const WATCHDOG: &str = "--fence lease --lease-ms 4000 --watchdog /dev/watchdog0";

/// Logs in to the data disk again without pings, so that a silent path stays in use.
pub(super) const NO_PINGS: &str = "node='iscsiadm -m node -T iqn.2026-01.ostrakon:data'; \
    $node -o update -n 'node.conn[0].timeo.noop_out_interval' -v 0 && \
    $node -o update -n 'node.conn[0].timeo.noop_out_timeout' -v 0 && \
    $node --logout && $node --login && until [ -b /dev/sdb ]; do sleep 0.1; done";

/// A failure, and how to cause it.
pub(super) type Failure = (&'static str, fn(&mut Guest) -> Result<()>);

fn reservation(lab: &mut Lab) -> Result<()> {
    let [first, second] = &mut lab.guests;
    for guest in [&mut *first, &mut *second] {
        guest.start(RESERVING_MOUNT)?;
        guest.wait("\"event\":\"connected\"")?;
    }
    first.send_line("OSTRAKON_TERM=1 append /dev/sda &")?;
    first.wait("DURABLE")?;

    first.send_command("stop")?;
    let report = second.wait("\"event\":\"fence_report\"")?.text;
    ensure(report.contains("barred from the device by a reservation"), || {
        format!("unexpected fence report from the second host: {report}")
    })?;
    second.wait("\"event\":\"serving\"")?;
    second.send_line("OSTRAKON_TERM=2 append /dev/sda &")?;
    second.wait("DURABLE")?;
    println!("  the first host was frozen; the second fenced it, serves and writes");

    first.send_command("cont")?;
    first.wait("TERM 1 CANNOT WRITE")?;
    first.wait("\"server_addr\":\"10.0.0.2:7000\"")?;
    second.wait("DURABLE")?;
    println!("  the first host resumed: the disk refused its write, and it came back as a client");
    report_records(lab, "volume")
}

/// A virtual machine is started a second time, with the same machine id and address. The first
/// instance looks like an earlier boot, because its ostrakon is frozen. But its program still writes.
fn twin(lab: &mut Lab) -> Result<()> {
    let [first, second] = &mut lab.guests;
    first.start(RESERVING_MOUNT)?;
    first.wait("\"event\":\"connected\"")?;
    first.run("killall -STOP ostrakon")?;
    first.send_command("set_link cable off")?;
    first.send_line("OSTRAKON_TERM=1 append /dev/sda &")?;
    first.wait("DURABLE")?;

    let code = second.run("printf '%032x\\n' 1 >/etc/machine-id && ip address add 10.0.0.1/24 dev eth0")?;
    ensure(code == 0, || format!("creating the twin exited with {code}"))?;
    second.send_line(&format!(
        "ostrakon {RESERVING_MOUNT} {ACCEPTED_HAZARDS} --server-addr 10.0.0.1:7000 &"
    ))?;
    second.wait("\"event\":\"serving\"")?;
    second.send_line("OSTRAKON_TERM=2 append /dev/sda &")?;
    second.wait("DURABLE 2 10")?;
    report_records(lab, "volume")?;
    lab.guests[0].wait("TERM 1 CANNOT WRITE")?;
    println!("  the second instance serves, and the disk refused the write of the first");
    Ok(())
}

/// A node starts while the volume is claimed, and the claim ends before the node registers. The
/// node must then claim the volume. Otherwise the next start would not notice its hung writes.
fn late_claim(lab: &mut Lab) -> Result<()> {
    const CLAIM: &str = "dmsetup --noudevsync create claim --table '0 8 linear /dev/sda 0'";
    let guest = &mut lab.guests[0];
    guest.run_ok(CLAIM)?;
    guest.start(RESERVING_MOUNT)?;
    // The node makes its lock file between its first try and its registration.
    guest.run_ok("until set -- /run/ostrakon/*/*.lock; [ -e $1 ]; do :; done; kill -STOP $!")?;
    guest.run_ok("dmsetup --noudevsync remove claim")?;
    guest.send_line("kill -CONT $!")?;
    guest.wait("\"event\":\"serving\"")?;
    ensure(guest.run(CLAIM)? != 0, || {
        "the node serves, but has not claimed the volume".to_owned()
    })
}

/// The successor has each failed host switched off before its own program begins.
fn power_switch(lab: &mut Lab) -> Result<()> {
    let failures: [Failure; 3] = [
        ("was frozen", |guest| guest.send_command("stop")),
        ("lost its path to the volume", |guest| {
            guest.send_command("set_link volume off")
        }),
        ("lost power", |guest| guest.send_command("quit")),
    ];
    fail_over(lab, AGENT, &failures)
}

/// The watchdog resets each failed host before the successor's program begins.
fn watchdog(lab: &mut Lab) -> Result<()> {
    let failures: [Failure; 2] = [
        ("had ostrakon frozen, while its program kept writing", |guest| {
            guest.send_line("killall -STOP ostrakon")
        }),
        ("lost both paths, so that its writes hung", |guest| {
            guest.send_command("set_link volume off")?;
            guest.send_command("set_link data off")
        }),
    ];
    fail_over(lab, WATCHDOG, &failures)
}

/// Both hosts run the program `append`. The leader fails, the other host succeeds it, and so on.
pub(super) fn fail_over(lab: &mut Lab, fence: &str, failures: &[Failure]) -> Result<()> {
    let run = format!("run /dev/sda {fence} --disk /dev/sdb -- append");
    lab.guests[0].start(&run)?;
    lab.guests[0].wait("DURABLE")?;
    lab.guests[1].start(&run)?;
    for (index, (what, fail)) in failures.iter().enumerate() {
        let leader = index % 2;
        let other = 1 - leader;
        lab.guests[other].wait("connected")?;
        lab.guests[leader].wait("DURABLE")?;
        let failed = Instant::now();
        fail(&mut lab.guests[leader])?;
        let off = lab.guests[leader].wait(OFF)?.at;
        let begins = lab.guests[other].wait("BEGINS")?.at;
        ensure(off < begins, || {
            format!(
                "host {} {what}, and was off only after the next program began",
                leader + 1
            )
        })?;
        lab.guests[other].wait("DURABLE")?;
        println!(
            "  host {} {what}: off after {:.1} s, the next program began after {:.1} s",
            leader + 1,
            (off - failed).as_secs_f32(),
            (begins - failed).as_secs_f32()
        );
        report_records(lab, "data")?;
        if index + 1 < failures.len() {
            lab.boot(&[Node::HOSTS[leader]])?;
            lab.guests[leader].start(&run)?;
        }
    }
    Ok(())
}

/// A lease alone is refused on the kernel's default timeouts. With the settings that the refusal names, a
/// write to a disk without a path fails in time.
fn timeouts(lab: &mut Lab) -> Result<()> {
    let guest = &mut lab.guests[0];
    let mount = "mount /dev/sda --fence lease";
    let mut limit = String::from("4000");
    // Disk settings last only until the next login, so the advice is repeated after it.
    for _ in 0..2 {
        let refused = guest.run(&format!(
            "ostrakon {mount} {ACCEPTED_HAZARDS} --io-timeout-ms {limit} --server-addr 10.0.0.1:7000 2>/tmp/why"
        ))?;
        ensure(refused == 1, || {
            format!("a lease on default timeouts exited with {refused}, not 1")
        })?;
        guest.run("grep '^  [ei]' /tmp/why >/tmp/advice; sh /tmp/advice; sleep 3")?;
        guest.send_line("echo LIMIT=$(sed -n 's/^  --io-timeout-ms \\([0-9]*\\).*/\\1/p' /tmp/why)")?;
        let reported = guest.wait("LIMIT=")?.text.replace("LIMIT=", "");
        if !reported.is_empty() {
            limit = reported;
        }
    }
    guest.start(&format!("{mount} --io-timeout-ms {limit} --json"))?;
    guest.wait("\"event\":\"serving\"")?;

    guest.send_command("set_link volume off")?;
    let started_at = Instant::now();
    let code =
        guest.run("dd if=/dev/zero of=/dev/sda seek=4000 bs=4096 count=1 oflag=direct conv=notrunc")?;
    let took = started_at.elapsed();
    println!(
        "  a write without a path failed after {:.1} s, of {limit} ms",
        took.as_secs_f32()
    );
    let limit = Duration::from_millis(limit.parse().unwrap_or(0));
    ensure(code != 0 && took < limit, || {
        format!("the write exited with {code} after {took:?}, expected a failure within {limit:?}")
    })
}

pub(super) fn report_records(lab: &mut Lab, disk: &str) -> Result<()> {
    // The programs are still running, so read their output first and the disk afterwards.
    let printed = lab.output_lines();
    let bytes = std::fs::read(lab.storage.disk(disk)).during("reading a disk")?;
    let durable = records::check(&printed, &bytes)?;
    println!("  {durable} durable records are intact, and there was no late write");
    Ok(())
}
