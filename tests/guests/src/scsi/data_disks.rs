//! `ostrakon run --fence scsi`: a reservation covers the filesystem of a service.

use std::collections::BTreeMap;
use std::process::Command;

use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::output;
use ostrakon_harness::skipped;

use super::Lab;
use crate::lab::{Guest, Node};

/// A scenario may set `limit` in the guest's shell.
const RUN: &str = "run /dev/volume --fence scsi:volatile --io-timeout-ms ${limit:-3000} \
    --filesystem /dev/data=/data,type=ext4 -- scribe write";

/// Keeps the filesystem mounted beyond the end of the program, and makes its cache dirty.
const INTRUDE: &str = "exec 7>/proc/$(pidof scribe)/root/data/intruder && seq 20000 >&7";

const SAVE_KEY: &str = "key=$(sg_persist -n -k /dev/data | tail -n 1)";

/// The first command collects the unit attention, on which the second would fail.
const SET_KEY: &str =
    "sg_persist -n -k /dev/data; sg_persist -n --out --register-ignore /dev/data --param-sark";

/// The company id in the WWIDs of LIO.
const LIO_COMPANY: u32 = 0x1405;

/// Exit code of `use_nvme target`.
const NO_NVME_RESERVATIONS: u8 = 7;

pub(super) fn single_path(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4")?;
    refuses_volatile_disk(&mut lab.guests[0], "it does not support APTPL")?;
    lead(&mut lab.guests[0])?;
    refusals(&mut lab.guests[1])?;
    follow(&mut lab.guests[1])?;
    bar_frozen_leader(lab, &["sda", "sdb"])?;
    lab.guests[1].send_line("kill $main")?;
    lead_again(lab)
}

/// The paths `sda` and `sdd` use the link `volume`. The paths `sdb` and `sdc` use the link `data`.
pub(super) fn multipath(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4 0 true")?;
    let [first, second] = &mut lab.guests;
    return_with_an_old_key(first)?;
    follow(second)?;
    second.run_ok("for file in /sys/class/iscsi_session/*/recovery_tmo; do echo 1 >$file; done")?;
    second.send_command("set_link data off")?;
    second.run_ok("until grep -qh offline /sys/block/sdb/device/state; do sleep 0.5; done; sleep 8")?;
    println!("  host 2 has lost one path to each disk");
    bar_frozen_leader(lab, &["sda", "sdb", "sdc", "sdd"])?;

    // This target forgets which registration belongs to a path when its session ends.
    lab.guests[1].send_command("set_link data on")?;
    lab.guests[1].wait("has no registration")?;
    println!("  the paths of host 2 came back without a registration, so it left");
    lab.guests[1].wait(" started ")?;
    lab.guests[1].send_line("kill $main")?;
    lead_again(lab)
}

/// The second host is also the NVMe target. It loses one of its paths before the fence.
pub(super) fn nvme(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4")?;
    let [first, second] = &mut lab.guests;
    if second.run("use_nvme target")? == NO_NVME_RESERVATIONS {
        skipped::note("NVMe reservations", "the NVMe target of this kernel has none");
        return Ok(());
    }
    first.run_ok("use_nvme host")?;
    second.run_ok("use_nvme host")?;
    start(first)?;
    first.wait("Set --io-timeout-ms 22250")?;
    first.run_ok("limit=22250")?;
    second.run_ok("limit=22250")?;
    first.start(&RUN.replace(":volatile", ""))?;
    first.wait("it does not support APTPL")?;
    lead(first)?;
    first.run_ok("echo 9000 >/sys/block/nvme0c0n1/queue/io_timeout")?;
    first.wait("Set --io-timeout-ms 23375")?;
    first.run_ok("! wait $main && echo 8000 >/sys/block/nvme0c0n1/queue/io_timeout")?;
    println!("  host 1 did not vote while a write could stall for too long");
    lead(first)?;
    follow(second)?;
    second.run_ok("echo 1 >/sys/class/nvme/nvme0/delete_controller")?;
    bar_frozen_leader(lab, &["volume", "data"])?;
    lab.guests[1].send_line("kill $main")?;
    lead_again(lab)
}

/// Only the data disk shows that the target is LIO. So `--fence scsi` accepts the volume alone.
pub(super) fn volatile_data(lab: &mut Lab) -> Result<()> {
    let [first, _] = prepare_lio(lab, LIO_COMPANY + 1)?;
    refuses_volatile_disk(first, "it is a Linux LIO target")?;
    first.start(
        "run /dev/volume --fence scsi --disk none -- sh -c 'echo TERM=$OSTRAKON_TERM; exec sleep 999'",
    )?;
    first.wait("TERM=1").map(drop)
}

/// The volume has another vendor, so only its WWID shows that it is on LIO.
pub(super) fn lio(lab: &mut Lab) -> Result<()> {
    let [first, second] = prepare_lio(lab, LIO_COMPANY)?;
    first.start("mount /dev/volume --fence scsi")?;
    first.wait("expected a disk that keeps its reservations")?;
    lead(first)?;
    follow(second)?;
    bar_frozen_leader(lab, &["volume", "data"])?;
    lab.guests[1].send_line("kill $main")?;
    lead_again(lab)
}

/// The leader's path has the key of an earlier node, as after a power cut of LIO.
pub(super) fn older_key(lab: &mut Lab) -> Result<()> {
    let [first, second] = prepare_lio(lab, LIO_COMPANY)?;
    lead(first)?;
    first.run_ok(&format!("{SAVE_KEY}; kill $main; wait $main"))?;
    lead(first)?;
    follow(second)?;
    second.run_ok("kill -STOP $main")?;
    first.run_ok(&format!("kill -9 $main; {SET_KEY} $key"))?;
    second.send_line("kill -CONT $main")?;
    second.wait("DURABLE")?;
    cannot_write(first, "data")
}

/// The holder is reinstalled. Its earlier key stays, because it belongs to another session.
pub(super) fn renamed_holder(lab: &mut Lab) -> Result<()> {
    let [first, second] = prepare_lio(lab, LIO_COMPANY)?;
    lead(first)?;
    first.run_ok("kill $main; wait $main; printf '%032x\\n' 9 >/etc/machine-id")?;
    first.run_ok("iscsiadm -m node -T iqn.2026-01.ostrakon:lio --logout && use_lio host")?;
    lead(first)?;
    follow(second)?;
    first.run_ok("kill -9 $main")?;
    second.wait("DURABLE")?;
    cannot_write(first, "data")
}

/// The key of a fenced host returns, as after a restart of the target. The second time, the leader
/// has mounted again since its fence.
pub(super) fn forgotten_fence(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4")?;
    let [first, second] = &mut lab.guests;
    lead(first)?;
    first.run_ok(SAVE_KEY)?;
    follow(second)?;
    first.run_ok("kill -9 $main")?;
    second.wait("DURABLE")?;
    let mut restore_key = |leader: &mut Guest| {
        first.run_ok(&format!("{SET_KEY} $key"))?;
        leader.wait("That host has been fenced again")?;
        cannot_write(first, "data")
    };
    restore_key(second)?;
    second.run_ok(&format!("{SET_KEY} 0"))?;
    second.wait("FOUND")?;
    restore_key(second)
}

/// The server does not answer the farewell of a voter that it needs for a quorum.
pub(super) fn barred_voter(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4")?;
    let [first, second] = &mut lab.guests;
    first.run_ok("ostrakon set-quorum-count /dev/volume 2")?;
    start(first)?;
    first.wait(" started ")?;
    start(second)?;
    let first_leads = first.wait(" connected ")?.text.contains("10.0.0.1:");
    second.wait(" connected ")?;
    let voter = if first_leads { second } else { first };
    voter.run_ok(&format!("{SET_KEY} 7"))?;
    let end = voter.wait(" unmounted ")?.text;
    ensure(end.contains("forced"), || format!("expected a forced end: {end}"))?;
    voter.wait(" connected ").map(drop)
}

/// A disk stays open after its program, as for a write that no counter shows. The host must not
/// register again, because the disk would then accept that write.
pub(super) fn open_device(lab: &mut Lab) -> Result<()> {
    prepare(lab, "prepare ext4")?;
    let guest = &mut lab.guests[0];
    lead(guest)?;
    guest.run_ok("exec 7</proc/$(pidof scribe)/root/dev/sdb; kill $main")?;
    let code = guest.run("wait $main")?;
    ensure(code == 5, || format!("the stop exited with {code}, expected 5"))?;
    guest.run_ok("exec 7<&-")?;
    start(guest)?;
    guest.wait("left a device open")?;
    guest.run_ok("rm -f /run/ostrakon/*/*.open")?;
    start(guest)?;
    guest.wait(" started ").map(drop)
}

/// A host boots while the disks are reserved, so they do not tell its kernel of their write caches.
pub(super) fn hidden_cache(lab: &mut Lab) -> Result<()> {
    let stack = "prepare ext4 0 true";
    let layers = |cache| format!("[ $(cat /sys/block/[sd][dm]*/queue/write_cache | grep -c {cache}) = 8 ]");
    prepare(lab, stack)?;
    lead(&mut lab.guests[0])?;
    lab.guests[1].send_command("quit")?;
    lab.boot(&[Node::B])?;
    let [first, second] = &mut lab.guests;
    second.run_ok(stack)?;
    second.run_ok("dmsetup --noudevsync create --readonly view --table '0 8 linear /dev/dm-1 0'")?;
    second.run_ok(&layers("through"))?;
    follow(second)?;
    second.run_ok(&layers("back"))?;
    second.run_ok("grep 1 /sys/block/dm-3/ro")?;
    println!("  host 2 flushes all paths and all devices on top, and a read-only one has stayed so");

    second.run_ok("kill $main; wait $main; echo 1 >/sys/block/sdb/device/rescan")?;
    second.run_ok("mount -o remount,ro /sys")?;
    start(second)?;
    second.wait("the kernel does not flush sdb")?;
    second.run_ok("! wait $main && mount -o remount,rw /sys")?;
    println!("  host 2 did not vote when it could not scan a disk");
    follow(second)?;
    first.run_ok("echo write through >/sys/block/sdb/queue/write_cache")?;
    first.wait("does not flush the write cache of sdb")?;
    println!("  host 1 left when its kernel stopped flushing a write cache");
    first.run_ok("kill $main")?;
    second.wait("DURABLE").map(drop)
}

/// The storage turns a write cache on under a leader, as SCST may do in a LUN reset.
pub(super) fn late_cache(lab: &mut Lab) -> Result<()> {
    lab.storage.set_write_cache(false)?;
    prepare(lab, "echo 1 >/sys/block/sdb/device/rescan && prepare ext4 0 true")?;
    lead(&mut lab.guests[0])?;
    lab.guests[0].run_ok("grep through /sys/block/dm-2/queue/write_cache")?;
    lab.storage.set_write_cache(true)?;
    let leader = &mut lab.guests[0];
    leader.wait("does not flush the write cache")?;
    leader.wait("The kernel now flushes dm-2")?;
    leader.wait("DURABLE")?;
    leader.run_ok("! grep through /sys/block/[sd][dm]*/queue/write_cache")
}

/// A standby path of LIO takes reservations, but refuses MODE SENSE (10).
pub(super) fn standby_path(lab: &mut Lab) -> Result<()> {
    let [first, second] = prepare_lio(lab, LIO_COMPANY)?;
    second.run_ok(
        "echo 2 >/sys/kernel/config/target/core/iblock_1/sdb/alua/default_tg_pt_gp/alua_access_state",
    )?;
    first.start("mount /dev/volume --fence scsi:volatile --disk /dev/data")?;
    first.wait(" serving ").map(drop)
}

/// Makes the filesystem, and runs a command on both guests.
fn prepare(lab: &mut Lab, command: &str) -> Result<()> {
    let options = ["-b4096", "-Elazy_itable_init=0,lazy_journal_init=0"];
    output(
        Command::new("mkfs.ext4")
            .args(options)
            .arg(lab.storage.disk("data")),
    )?;
    for guest in &mut lab.guests {
        guest.run_ok(command)?;
    }
    Ok(())
}

/// Makes the second host the target. The WWID of the volume names this company.
fn prepare_lio(lab: &mut Lab, company: u32) -> Result<&mut [Guest; 2]> {
    prepare(lab, "prepare ext4")?;
    lab.guests[1].run_ok(&format!("use_lio target {company:#x} && use_lio host"))?;
    lab.guests[0].run_ok("use_lio host")?;
    Ok(&mut lab.guests)
}

fn start(guest: &mut Guest) -> Result<()> {
    guest.start(RUN)?;
    guest.send_line("main=$!")
}

fn lead(guest: &mut Guest) -> Result<()> {
    start(guest)?;
    guest.wait("DURABLE").map(drop)
}

fn follow(guest: &mut Guest) -> Result<()> {
    start(guest)?;
    guest.wait(" connected ").map(drop)
}

/// `run` and `mount` end before they register a key, with a code that no service manager restarts.
fn refuses_volatile_disk(guest: &mut Guest, why: &str) -> Result<()> {
    for command in [
        &RUN.replace(":volatile", ""),
        "mount /dev/volume --fence scsi --disk /dev/data",
    ] {
        guest.start(command)?;
        guest.wait(why)?;
        guest.run_ok("wait $!; [ $? = 2 ]")?;
    }
    for disk in ["volume", "data"] {
        guest.run_ok(&format!("sg_persist -n -k /dev/{disk} | grep 'NO registered'"))?;
    }
    Ok(())
}

/// A disk that a fenced host could zero is refused, and so is one with a thin pool. A host warns if
/// the leader has other disks.
fn refusals(guest: &mut Guest) -> Result<()> {
    let limit = "$(echo /sys/block/sdb/device/scsi_disk/*/max_write_same_blocks)";
    guest.run_ok(&format!("echo 8 >{limit}"))?;
    start(guest)?;
    guest.wait("sdb is exported by tgt")?;
    guest.run_ok(&format!("echo 0 >{limit}"))?;
    guest.run_ok("dmsetup --noudevsync create vg-pool_tdata --table '0 8 linear /dev/sdb 0'")?;
    start(guest)?;
    guest.wait("sdb holds dm-0")?;
    guest.run_ok("dmsetup --noudevsync remove vg-pool_tdata")?;
    guest.start("run /dev/volume --fence scsi:volatile --disk none -- true")?;
    guest.wait("uses different disks")?;
    guest.run_ok("kill $!; wait $!")
}

/// A path is down while its host starts again, so it keeps the key of the earlier node.
fn return_with_an_old_key(guest: &mut Guest) -> Result<()> {
    lead(guest)?;
    guest.run_ok("kill $main; wait $main; echo offline >/sys/block/sdb/device/state")?;
    lead(guest)?;
    guest.run_ok("kill -STOP $main $(pidof scribe); echo running >/sys/block/sdb/device/state")?;
    cannot_write(guest, "sdb")?;
    guest.run_ok("kill -CONT $main $(pidof scribe)")?;
    guest.wait("the path sdb has no registration")?;
    guest.wait("FOUND")?;
    guest.wait("DURABLE")?;
    println!("  a path of host 1 was down at the start; it could not write until host 1 rejoined");
    Ok(())
}

/// The first host leads and is frozen. When it continues, its program runs before ostrakon does.
fn bar_frozen_leader(lab: &mut Lab, paths: &[&str]) -> Result<()> {
    let data = lab.storage.disk("data");
    let read = || std::fs::read(&data).during("reading the data disk");
    let [first, second] = &mut lab.guests;
    first.run_ok(&format!("{INTRUDE} && kill -STOP $main"))?;
    first.send_command("stop")?;
    second.wait("barred from the device by a reservation")?;
    second.wait("DURABLE")?;
    second.run_ok("kill -STOP $(pidof scribe); sleep 1; sync; sync")?;
    let before = read()?;

    first.send_command("cont")?;
    first.wait("scribe: ")?;
    first.run("sync")?;
    for path in paths {
        cannot_write(first, path)?;
    }
    first.run_ok("kill -CONT $main")?;
    first.wait("is still in use; this host cannot register")?;
    for path in paths {
        cannot_write(first, path)?;
    }
    println!("  host 1 was fenced and resumed; it did not register while its filesystem was mounted");

    first.run_ok("exec 7>&-")?;
    first.wait(" connected ")?;
    first.run_ok("sync")?;
    ensure(read()? == before, || {
        "the fenced host has changed the data disk".to_owned()
    })?;
    println!("  host 1 registered again, and none of its writes reached the data disk");
    second.run_ok("kill -CONT $(pidof scribe)")?;
    second.wait("DURABLE").map(drop)
}

/// The disk answers a read on this path, and refuses a write.
fn cannot_write(guest: &mut Guest, path: &str) -> Result<()> {
    let read = format!("dd if=/dev/{path} of=/tmp/block skip=4095 iflag=direct bs=4096 count=1 status=none");
    let write = format!("dd if=/tmp/block of=/dev/{path} seek=4095 oflag=direct conv=notrunc bs=4096");
    // The first read may report an earlier write of the kernel's cache that has failed.
    guest.run_ok(&format!(
        "({read} || {read}) && {write} 2>&1 | grep 'Invalid exchange'"
    ))
}

/// The second host has left. The first one must find every durable record, in a consistent filesystem.
fn lead_again(lab: &mut Lab) -> Result<()> {
    let [first, second] = &mut lab.guests;
    second.run("wait $main")?;
    first.wait("FOUND")?;
    first.wait("DURABLE")?;
    first.run_ok("kill $main; wait $main")?;
    let mut printed = second.output_lines().to_vec();
    printed.extend_from_slice(first.output_lines());
    let pairs = |word: &'static str| {
        printed.iter().filter_map(move |line| {
            let mut numbers = line.text.strip_prefix(word)?.split(' ').map(str::parse::<u64>);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        })
    };
    let found: BTreeMap<_, _> = pairs("FOUND ").collect();
    let last = found.keys().max();
    for (term, number) in pairs("DURABLE ").filter(|(term, _)| Some(term) != last) {
        ensure(found.get(&term).is_some_and(|&count| number < count), || {
            format!("record {number} of term {term} was durable, and is lost")
        })?;
    }
    output(Command::new("e2fsck").arg("-fn").arg(lab.storage.disk("data")))?;
    println!("  host 1 led again and found every durable record; the filesystem is clean");
    Ok(())
}
