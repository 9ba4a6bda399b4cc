//! `cargo xtask run-qemu` and `cargo xtask firmware`: clusters of bare machines on one disk.

pub(crate) mod guest;
mod switch;
mod table;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use lexopt::{Arg, ValueExt};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::{Cluster, PATIENCE};
use ostrakon_harness::failure::{During, Failure, Result, demand, ensure};
use ostrakon_harness::skipped::without_target;

use super::story::{Fault, Machine, Story};
use crate::cargo::{cargo, is_there, ostrakon_binary, succeed, target_folder, workspace};
use guest::Qemu;
use switch::Switch;

const HELP: &str = "\
cargo xtask run-qemu [OPTIONS]
cargo xtask firmware [OPTIONS]

Boots voters and plain clients as bare x86_64 images under QEMU (software emulation), each as its own
machine, all with one disk. `firmware` instead boots the RISC-V board of platform-qemu/firmware beside
two Linux mounts.

In a terminal run-qemu shows a live table. Keys pull plugs, freeze, thaw and power-cycle hosts, and q
or ctrl-c lets all of them leave. f pauses a machine with its clock, s only stops its process.

Without a terminal, or with --script, it runs a script. One leader is switched off, the next is paused
by QEMU, and the next frozen by SIGSTOP. Others panic, lose their disk or lose their network. At the
end all unmount. `ostrakon status` and `ostrakon dump` verify each step on the device. The exit code is
0 only if every step held.

  --voters N    voters (3)
  --clients N   plain clients (2)
  --linux N     Linux mounts on the same disk and network, also voters (0)
  --firmware N  RISC-V boards, also voters (0)
  --fence HOW   how voters silence earlier leaders (line):
                line   this program kills their QEMU, on a request over the control line
                lease  the read lease, guarded by QEMU's watchdog. The script then lets a leader hang
                       until its watchdog resets it
  --script      run the script, also in a terminal
  --keep        keep the folder with the image file and the log of each machine
";

/// A program for a bare machine.
struct Bare {
    name: &'static str,
    target: &'static str,
    qemu: &'static str,
    /// Its Debian package.
    package: &'static str,
}

const IMAGE: Bare = Bare {
    name: "ostrakon-qemu",
    target: "x86_64-unknown-none",
    qemu: "qemu-system-x86_64",
    package: "qemu-system-x86",
};

const BOARD: Bare = Bare {
    name: "ostrakon-firmware",
    target: "riscv32imac-unknown-none-elf",
    qemu: "qemu-system-riscv32",
    package: "qemu-system-misc",
};

impl Bare {
    fn cargo(&self, verb: &str) -> Command {
        let mut command = cargo([verb, "--release", "--package", self.name, "--target", self.target]);
        command
            .current_dir(workspace().join("platform-qemu"))
            .arg("--target-dir")
            .arg(target_folder().join("qemu"))
            // Flags for programs of this host do not fit.
            .env_remove("RUSTFLAGS")
            .env_remove("CARGO_ENCODED_RUSTFLAGS");
        command
    }

    fn build(&self) -> Result<PathBuf> {
        if let Some(reason) = self.missing()? {
            return Err(Failure::new(reason));
        }
        succeed(&mut self.cargo("build"))?;
        Ok(target_folder()
            .join("qemu")
            .join(self.target)
            .join("release")
            .join(self.name))
    }

    /// What is not installed, and the command that installs it.
    fn missing(&self) -> Result<Option<String>> {
        let Self { qemu, package, .. } = self;
        let how = format!(
            "{qemu} is not installed, or does not run. To install it:\n\n    \
             sudo apt-get install --no-install-recommends {package}\n\n\
             On Fedora, Arch and others the package has the name of the program, or begins with it."
        );
        Ok(without_target(self.target)?.or((!is_there(qemu)).then_some(how)))
    }
}

#[derive(Clone, Copy)]
struct Wishes {
    voters: usize,
    clients: usize,
    linux: usize,
    linux_clients: usize,
    boards: usize,
    lease: bool,
    /// Ends the script after the first election.
    only_election: bool,
    /// Shows the live table if there is a terminal.
    keys: bool,
    keep: bool,
}

const CLUSTER: Wishes = Wishes {
    voters: 3,
    clients: 2,
    linux: 0,
    linux_clients: 0,
    boards: 0,
    lease: false,
    only_election: false,
    keys: false,
    keep: false,
};

/// One board and one Linux voter, so that after each step the other kind serves.
const FIRMWARE: Wishes = Wishes {
    voters: 0,
    clients: 0,
    linux: 1,
    linux_clients: 1,
    boards: 1,
    ..CLUSTER
};

pub(crate) fn run(firmware: bool, arguments: Vec<OsString>) -> Result<ExitCode> {
    let mut wishes = if firmware {
        FIRMWARE
    } else {
        Wishes {
            keys: true,
            ..CLUSTER
        }
    };
    let mut parser = lexopt::Parser::from_args(arguments);
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            Arg::Long("voters") => wishes.voters = parser.value()?.parse()?,
            Arg::Long("clients") => wishes.clients = parser.value()?.parse()?,
            Arg::Long("linux") => wishes.linux = parser.value()?.parse()?,
            Arg::Long("firmware") => wishes.boards = parser.value()?.parse()?,
            Arg::Long("fence") => {
                let how = parser.value()?.string()?;
                demand(["line", "lease"].contains(&&*how), || {
                    format!("--fence {how}: expected line or lease")
                })?;
                wishes.lease = how == "lease";
            }
            Arg::Long("script") => wishes.keys = false,
            Arg::Long("keep") => wishes.keep = true,
            other => return Err(other.unexpected().into()),
        }
    }
    demand(
        (1..=16).contains(&(wishes.voters + wishes.linux + wishes.boards)) && wishes.clients <= 32,
        || "expected 1 to 16 voters, boards and Linux mounts counted, and at most 32 clients".to_owned(),
    )?;
    demand(wishes.boards == 0 || !wishes.lease, || {
        "--firmware with --fence lease: the firmware can fence only by its control line".to_owned()
    })?;
    show(wishes)?;
    Ok(ExitCode::SUCCESS)
}

fn show(wishes: Wishes) -> Result<()> {
    let program = |count: usize, bare: &Bare| {
        if count > 0 {
            bare.build()
        } else {
            Ok(PathBuf::new())
        }
    };
    let image = program(wishes.voters + wishes.clients, &IMAGE)?;
    let board = program(wishes.boards, &BOARD)?;
    let mut cluster = Cluster::unformatted(&ostrakon_binary(false)?, &target_folder(), "run-qemu")?;
    if wishes.keep {
        println!("Everything is kept in {}", cluster.keep_folder().display());
    }
    let voters = wishes.voters + wishes.linux + wishes.boards;
    let quorum = if voters == 2 { 1 } else { voters / 2 + 1 }.to_string();
    // More clients than the machines have memory for would be refused.
    let clients = if wishes.boards > 0 { "8" } else { "64" };
    let formatted = cluster.tool().run(
        "format",
        &[
            "--size",
            "16M",
            "--quorum-count",
            &quorum,
            "--clients-max",
            clients,
        ],
    )?;
    ensure(formatted.status.success(), || {
        String::from_utf8_lossy(&formatted.stderr).into_owned()
    })?;
    let mut story = Story::new(cluster, &[], None);
    for (name, count, machine, votes) in [
        ("n", wishes.voters, Machine::Image, true),
        ("fw", wishes.boards, Machine::Board, true),
        ("lx", wishes.linux, Machine::Linux, true),
        ("c", wishes.clients, Machine::Image, false),
        ("lc", wishes.linux_clients, Machine::Linux, false),
    ] {
        for number in 1..=count {
            story.add(&format!("{name}{number}"), machine, votes)?;
        }
    }
    let switch = Switch::new(&story.cluster, &story.hosts)?;
    story.qemu = Some(Qemu {
        image,
        board,
        lease: wishes.lease,
        switch,
    });
    if wishes.keys && std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
        return table::play(&mut story);
    }
    let outcome = script(&mut story, wishes);
    story.end(outcome)
}

fn script(story: &mut Story, wishes: Wishes) -> Result<()> {
    story.elect("All hosts are switched on", 0..story.hosts.len())?;
    if !wishes.only_election && wishes.voters + wishes.linux + wishes.boards > 1 {
        let lost = story.fail_over(Fault::Kill, true)?;
        story.comes_back(&lost)?;
        if wishes.lease {
            hang(story)?;
        } else {
            for fault in [Fault::Pause, Fault::Freeze] {
                let lost = story.fail_over(fault, true)?;
                story.thaw(&lost)?;
                story.comes_back(&lost)?;
            }
        }
        // Linux mounts have their own tests of the rest.
        if !wishes.lease && wishes.linux + wishes.boards == 0 {
            evict(story)?;
            for (fault, status, words) in [
                (Fault::Panic, guest::EXIT_PANIC, "panic: "),
                (Fault::Disk, guest::EXIT_DISK_LOST, "the disk is lost"),
                (Fault::Network, guest::EXIT_NETWORK_LOST, "the network is lost"),
            ] {
                break_down(story, fault, status, words)?;
            }
        }
    }
    story.all_leave()
}

/// A part of the leader fails. It must end by itself and say why, unless its successor was faster
/// and had it killed.
fn break_down(story: &mut Story, fault: Fault, expected: i32, words: &str) -> Result<()> {
    // A leader without network may be asked to stop through the disk, before anybody fences it.
    let lost = story.fail_over(fault, fault != Fault::Network)?;
    let status = story.cluster.get_mut(lost.mount).wait_exit(PATIENCE)?;
    if let Some(code) = status.code() {
        let said = story.cluster.get(lost.mount).stderr().contains(words);
        ensure(code == expected && said, || {
            format!("ended with {code}, expected {expected} and {words:?}")
        })?;
        story.say(
            Instant::now(),
            &format!("it said {words:?}, and ended with status {code}"),
        );
    }
    story.comes_back(&lost)
}

/// The leader's main loop hangs for good. Its watchdog resets it, and it mounts again.
fn hang(story: &mut Story) -> Result<()> {
    let (host, ballot) = story.leader()?;
    if story.hosts[host].machine != Machine::Image {
        return Ok(());
    }
    story.act("The leader's main loop hangs, until its watchdog resets it");
    let (from, moment) = (story.cluster.log().mark(), Instant::now());
    story.order(host, "hang")?;
    let again = |mount| story.cluster.wait_event(mount, Kind::Started, from);
    let reset = story.hosts[host].mount.map(again).transpose()?;
    let reset = reset.ok_or_else(|| Failure::new("the leader is off"))?;
    story.say(
        reset.seen,
        &format!("the watchdog has reset {}", story.hosts[host].name),
    );
    let (serving, connected) = story.cluster.wait_settled(&story.everyone(), from)?;
    story.took(
        "fail-over after a hang, until all are connected",
        connected - moment,
    );
    story.verify_server(&serving, Some(&ballot))?;
    story.verify_mounted()
}

/// Pauses a client until it is evicted. When it goes on, it learns of the eviction and mounts again.
fn evict(story: &mut Story) -> Result<()> {
    let Some(host) = story.hosts.iter().position(|host| host.addr.is_none()) else {
        return Ok(());
    };
    story.act("A client is paused until it is evicted");
    let (_, leader) = story.leader()?;
    let from = story.cluster.log().mark();
    story.strike(host, Fault::Pause)?;
    let mount = story.hosts[host].mount.take();
    story.verify_mounted()?;
    story.hosts[host].mount = mount;
    let mount = mount.ok_or_else(|| Failure::new("the client is off"))?;
    Qemu::monitor(&story.cluster, mount, "cont")?;
    story.cluster.wait_event(mount, Kind::Started, from)?;
    story.cluster.wait_connected(&[mount], from)?;
    story.say(Instant::now(), "it goes on, and mounts again with a new rid");
    story.still_serves(&leader)?;
    story.verify_mounted()
}

/// The steps of CI. Return what could not be checked on this machine.
pub(crate) fn check() -> Result<Vec<String>> {
    let mut format = cargo(["fmt", "--all", "--check"]);
    succeed(format.current_dir(workspace().join("platform-qemu")))?;
    if let Some(reason) = lint(&IMAGE, &[&[], &["--features", "defmt"]])? {
        return Ok(vec![reason]);
    }
    conformance(&IMAGE.build()?)?;
    show(CLUSTER)?;
    // One image and one Linux mount, so that after each step the other kind serves.
    show(Wishes {
        voters: 1,
        clients: 1,
        linux: 1,
        ..CLUSTER
    })?;
    show(Wishes {
        lease: true,
        clients: 1,
        ..CLUSTER
    })?;
    // The largest number of voters on a volume.
    show(Wishes {
        voters: 16,
        clients: 0,
        only_election: true,
        ..CLUSTER
    })?;
    Ok(Vec::new())
}

pub(crate) fn check_firmware() -> Result<Vec<String>> {
    if let Some(reason) = lint(&BOARD, &[&[]])? {
        return Ok(vec![reason]);
    }
    show(FIRMWARE)?;
    Ok(Vec::new())
}

/// Lints a program with these features. Returns what is missing to run it.
fn lint(bare: &Bare, features: &[&[&str]]) -> Result<Option<String>> {
    if let Some(reason) = without_target(bare.target)? {
        return Ok(Some(reason));
    }
    for features in features {
        succeed(
            bare.cargo("clippy")
                .args(*features)
                .args(["--", "-D", "warnings"]),
        )?;
    }
    bare.missing()
}

/// Core's conformance test must pass with one disk in both slots, and fail with two disks. Then the
/// image must refuse command lines that cannot work.
fn conformance(image: &Path) -> Result<()> {
    let folder = target_folder().join("qemu");
    let disks = ["one.img", "another.img"].map(|name| folder.join(name));
    for disk in &disks {
        std::fs::write(disk, vec![0; 1 << 20]).during("making a disk")?;
    }
    let [one, another] = disks.each_ref().map(PathBuf::as_path);
    let runs: [(&[&Path], &str, i32); 7] = [
        (&[one, one], "conformance=64", guest::EXIT_LEFT),
        (&[one, another], "conformance=64", guest::EXIT_NOT_CONFORMING),
        (&[one], "bogus=1", guest::EXIT_COMMAND_LINE),
        (&[one], "silence-ms=0", guest::EXIT_COMMAND_LINE),
        (&[one], "watchdog-ms=1000", guest::EXIT_COMMAND_LINE),
        (
            &[one],
            "fence=lease lease-ms=1000 watchdog-ms=2000",
            guest::EXIT_COMMAND_LINE,
        ),
        (&[], "", guest::EXIT_NO_DEVICE),
    ];
    for (disks, words, expected) in runs {
        let mut command = guest::image_machine(image, false);
        guest::attach(&mut command, disks);
        command.args([
            "-device",
            "virtio-rng-device",
            "-append",
            &format!("name=alone {words}"),
        ]);
        let status = command.status().during("running QEMU")?;
        ensure(status.code() == Some(expected), || {
            format!(
                "{words:?} with {} disks: {status}, expected {expected}",
                disks.len()
            )
        })?;
    }
    Ok(())
}
