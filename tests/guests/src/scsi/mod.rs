//! `cargo xtask scsi`: tests fences, leases and watchdogs with real SCSI disks. Two Linux guests
//! under QEMU use one iSCSI target, each by its own kernel.

mod campaign;
mod data_disks;
mod failed_write;
mod hosts;
mod in_flight;
mod records;
mod refused_commit;
mod scenarios;
mod target;
mod watchdog;
mod witness;

use std::path::PathBuf;
use std::time::Instant;

use ostrakon_harness::cargo::{build, target_dir};
use ostrakon_harness::failure::{Failure, Result, ensure_usage};
use ostrakon_harness::skipped;

use crate::lab::{self, Hypervisor, Image, Scratch, Setup};
use scenarios::Scenario;

type Lab = lab::Lab<2, target::Target>;

/// Boots two Linux guests under QEMU, whose kernels use the disks of one iSCSI target (tgt).
///
/// The leader's host fails while a program on it writes. No durable record may be lost, and the
/// program may write nothing after its successor has begun. A scenario takes about a minute without
/// KVM. Needs root on Debian 12 for x86-64. If a requirement is missing, the command names it and does nothing.
///
/// It needs qemu-system-x86, qemu-utils, tgt, gcc and xfsprogs, and what `cargo xtask guests` needs. The
/// guests run a busybox shell instead of systemd, and lose their root disk at each power-off. To test
/// another kernel, extract its package with `dpkg-deb --extract KERNEL.deb DIR`, and pass
/// `--kernel-root DIR`.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// The scenarios to run (default: all)
    /// - reservation: a frozen host is fenced by --fence scsi, and resumes
    /// - twin: --fence scsi fences a running host that looks like an earlier boot of its successor
    /// - late-claim: a node with --fence scsi claims a volume that was in use when it started
    /// - barred-data: a frozen host with a mounted ext4 is fenced, resumes, and leads again
    /// - barred-paths: the same through multipath and a volume on top, while paths come and go
    /// - barred-nvme: the same with NVMe over TCP; needs Linux 6.13
    /// - barred-lio: the same with the target LIO, which only --fence scsi:volatile accepts
    /// - volatile-data: --fence scsi accepts the volume, and refuses a data disk of LIO
    /// - older-key: LIO has an older key of the leader's host; the fence removes it
    /// - forgotten-fence: the key of a fenced host reappears; the leader fences it again, and reports that
    /// - renamed-holder: the leader holds the reservation of LIO under an earlier machine id; it is fenced
    /// - barred-voter: a voter of the last quorum loses its key; it does not wait for other voters
    /// - hidden-cache: a host boots without a key; its kernel must still flush the write caches
    /// - late-cache: the storage turns a write cache on; the leader rejoins, and flushes it
    /// - standby-path: a path of LIO is in the ALUA state standby; a node still registers
    /// - open-device: a disk stays open after its program; the host does not register again
    /// - refused-commit: shows whether fsync on ext4 and XFS reports what a fenced host has lost
    /// - power-switch: a host is frozen, loses its path to the volume, or loses power
    /// - watchdog: ostrakon freezes, or writes hang; --fence lease with a watchdog device
    /// - time-outs: --fence lease alone; the default kernel timeouts are rejected, and the advice works
    /// - iscsid-works: a write fails on an unresponsive path; after a new login the host stops cleanly
    /// - stalled-card: a failed write stays in the network card; the host is fenced
    /// - iscsid-hangs: a program's failed write stays in its socket; the host is fenced
    /// - iscsid-hook: a hook's failed write stays in its socket; the watchdog resets the host
    /// - nbd: a failed write stays in the socket of an NBD device; the host is fenced
    /// - aio: a write of Linux AIO outlives its program in a blocked session; the host is fenced
    /// - multipath: the same write waits in a multipath device
    /// - sg: a raw SCSI write to one path outlives its program; the host is fenced
    /// - stale-read: an old read is in flight on the successor; its program sees the new data
    /// - reboot: a watchdog that a reboot stops is refused; another one ends a reboot that hangs
    /// - wdctl: ostrakon is killed, and another program tries to stop the watchdog
    /// - slow-reset: the watchdog counts its timeout twice, and a late kill of ostrakon feeds it
    /// - clean-stop: a leader with a watchdog leaves; its host is not reset
    /// - nfs-witness: two replicas with a witness on NFS; a host, the NFS server and the file fail in turn;
    ///   needs --binary with a release build
    #[arg(value_parser = scenario, verbatim_doc_comment)]
    scenarios: Vec<Scenario>,
    /// The directory with boot/vmlinuz-* and lib/modules/* (default: Debian's kernel)
    #[arg(long, global = true)]
    kernel_root: Option<PathBuf>,
    /// What runs the guests (default: kvm if it boots, otherwise tcg). The scenarios need QEMU
    #[arg(long, global = true)]
    hypervisor: Option<Hypervisor>,
    /// The program `ostrakon` to test (default: a debug build of this source)
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// Print the output of the guests
    #[arg(long, global = true)]
    verbose: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Campaign(campaign::Options),
}

/// The programs that the scenarios need on this machine, and their packages.
const PROGRAMS: [(&str, &str); 5] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("qemu-nbd", "qemu-utils"),
    ("tgtd", "tgt"),
    ("cc", "gcc"),
    ("mkfs.xfs", "xfsprogs"),
];

pub(crate) fn run(options: Options) -> Result<()> {
    ensure_usage(options.hypervisor != Some(Hypervisor::Uml), || {
        "these scenarios need QEMU's monitor and watchdogs: use --hypervisor kvm or tcg".to_owned()
    })?;
    let mut chosen = options.scenarios;
    if chosen.is_empty() {
        chosen.extend(scenarios::ALL);
    }
    if let Err(reason) = lab::check_requirements(&PROGRAMS) {
        skipped::note("two guests on one iSCSI target", &reason.to_string());
        return Ok(());
    }
    let ostrakon = options.binary.map_or_else(|| build("ostrakon", false), Ok)?;
    let scratch = Scratch::create(&target_dir(), "scsi")?;
    let mut image = Image::build(options.kernel_root.as_deref())?;
    image.files = hosts::files(scratch.dir(), &ostrakon)?;
    let setup = Setup::choose(image, options.hypervisor, &[Hypervisor::Kvm], options.verbose)?;
    if let Some(Command::Campaign(campaign)) = options.command {
        return campaign::run(&campaign, &setup, &ostrakon);
    }
    for (name, play) in chosen {
        let started_at = Instant::now();
        let skipped_before = skipped::count();
        println!("{name}");
        play(&mut hosts::start(&setup, name)?)?;
        if skipped::count() == skipped_before {
            println!("  ok after {} s", started_at.elapsed().as_secs());
        }
    }
    Ok(())
}

fn scenario(name: &str) -> Result<Scenario> {
    let found = scenarios::ALL.into_iter().find(|(known, _)| *known == name);
    found.ok_or_else(|| Failure::usage("there is no such scenario"))
}
