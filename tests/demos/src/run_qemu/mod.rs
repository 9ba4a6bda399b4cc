//! `cargo xtask run-qemu` and `cargo xtask firmware`: clusters of bare-metal machines on one disk.

pub(crate) mod guest;
mod pair;
mod store;
mod switch;
mod table;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use clap::Parser;
use ostrakon_harness::cargo::{build, cargo, target_dir, workspace};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::{Cluster, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Failure, Result, ensure, ensure_usage};
use ostrakon_harness::processes::{is_installed, succeed};
use ostrakon_harness::skipped::without_target;

use super::scenario::{Fault, Machine, Scenario};
use guest::Qemu;
use switch::Switch;

/// Boots bare x86_64 images under QEMU (software emulation), all with one disk.
///
/// In a terminal run-qemu shows a live table. Keys pull plugs, freeze, thaw and power-cycle hosts,
/// and q or ctrl-c lets all of them leave. f pauses a machine with its clock, s only stops its
/// process.
///
/// Without a terminal, or with --script, it runs a script. One leader is switched off, the next is
/// paused by QEMU, and the next frozen by SIGSTOP. Others panic, lose their disk or lose their
/// network. If all hosts are images, they also put, get, watch and lock keys of the store. At the
/// end all shut down. `ostrakon status` and `ostrakon dump` verify each step on the device. The exit
/// code is 0 only if every step passed.
#[derive(Parser, Clone, Copy)]
pub(crate) struct Options {
    /// Number of bare-metal voters
    #[arg(long, default_value_t = 3)]
    voters: usize,
    /// Number of bare-metal non-voting clients
    #[arg(long, default_value_t = 2)]
    clients: usize,
    /// Number of Linux voters, on the same disk and network
    #[arg(long, default_value_t = 0)]
    linux: usize,
    /// Number of non-voting Linux clients
    #[arg(long, default_value_t = 0)]
    linux_clients: usize,
    /// RISC-V boards, which vote
    #[arg(long = "firmware", default_value_t = 0)]
    boards: usize,
    /// Run instead: two RISC-V boards that have no network card
    #[arg(long, conflicts_with_all = ["voters", "clients", "linux", "linux_clients", "boards", "fence"])]
    pair: bool,
    /// Run instead: two RISC-V boards that vote, with only a serial line between them
    #[arg(long, conflicts_with_all = ["voters", "clients", "linux", "linux_clients", "boards", "fence", "pair", "items"])]
    serial: bool,
    /// Run instead: the settings application on two RISC-V boards. A script takes it from a
    /// blank disk through a failover and a factory reset
    #[arg(long, exclusive = true)]
    settings: bool,
    /// Run instead: two RISC-V boards that share only a 32 KiB FRAM. A script takes them from
    /// a blank chip through a power failure and a hung bus
    #[arg(long, exclusive = true)]
    fram: bool,
    /// How voters fence former leaders
    #[arg(long, default_value = "line")]
    fence: Fence,
    /// Run the script, even in a terminal
    #[arg(long)]
    script: bool,
    /// Leave the faults out of the script
    #[arg(long)]
    only_election: bool,
    /// In the script, first put this many more keys into the store, and read them at the end
    #[arg(long, default_value_t = 0, conflicts_with_all = ["linux", "linux_clients", "boards", "pair"])]
    items: usize,
    /// Keep the directory with the image file and the log of each machine
    #[arg(long)]
    keep: bool,
    /// Run the lints, the conformance test and the scripts of CI
    #[arg(long, exclusive = true)]
    check: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq)]
enum Fence {
    /// This program kills the victim's QEMU, on a request over the control line
    Line,
    /// The read lease. The script lets a leader hang until QEMU's watchdog resets it
    Lease,
}

/// Size of a disk that only images use.
const DISK_BYTES: usize = 4 << 20;

/// Size of that disk with `--items`. An image formats no larger store.
const LARGE_DISK_BYTES: usize = 64 << 20;

/// Size of a disk that has room for a volume, but not for a store.
const SMALL_DISK_BYTES: usize = 1 << 20;

/// A program for a bare machine.
struct Bare {
    name: &'static str,
    /// The arguments of cargo that select its package and features.
    selection: &'static str,
    target: &'static str,
    qemu: &'static str,
    /// Its Debian package.
    package: &'static str,
}

const IMAGE: Bare = Bare {
    name: "ostrakon-qemu",
    selection: "-p ostrakon-qemu",
    target: "x86_64-unknown-none",
    qemu: "qemu-system-x86_64",
    package: "qemu-system-x86",
};

const BOARD: Bare = Bare {
    name: "ostrakon-firmware",
    selection: "-p ostrakon-firmware",
    target: "riscv32imac-unknown-none-elf",
    qemu: "qemu-system-riscv32",
    package: "qemu-system-misc",
};

const PAIR: Bare = Bare {
    name: "pair",
    selection: "-p ostrakon-firmware --no-default-features",
    ..BOARD
};

const FRAM: Bare = Bare { name: "fram", ..PAIR };

const SETTINGS: Bare = Bare {
    name: "settings",
    selection: "-p ostrakon-firmware --no-default-features --features store",
    ..BOARD
};

impl Bare {
    fn cargo(&self, verb: &str) -> Command {
        let Self {
            name,
            selection,
            target,
            ..
        } = self;
        let mut command = cargo(&format!(
            "{verb} --release {selection} --bin {name} --target {target}"
        ));
        command
            .current_dir(workspace().join("platform-qemu"))
            .arg("--target-dir")
            .arg(target_dir().join("qemu"))
            // The host's compiler flags do not apply to this target.
            .env_remove("RUSTFLAGS")
            .env_remove("CARGO_ENCODED_RUSTFLAGS");
        command
    }

    fn build(&self) -> Result<PathBuf> {
        succeed(&mut self.cargo("build"))?;
        Ok(target_dir()
            .join("qemu")
            .join(self.target)
            .join("release")
            .join(self.name))
    }

    /// Adds Rust's target. Returns all that is still missing, each with the command that installs it.
    fn prepare(&self) -> Result<Vec<String>> {
        let Self {
            qemu,
            package,
            target,
            ..
        } = self;
        if without_target(target)?.is_some() && is_installed("rustup") {
            // If this fails, the target is named as missing.
            let _ = succeed(Command::new("rustup").args(["target", "add", target]));
        }
        let how = format!("{qemu} is not installed (Debian: apt-get install {package})");
        Ok(without_target(target)?
            .into_iter()
            .chain((!is_installed(qemu)).then_some(how))
            .collect())
    }
}

pub(crate) fn run(mut options: Options) -> Result<()> {
    if options.serial {
        (options.voters, options.clients, options.boards) = (0, 0, 2);
    }
    if options.settings {
        return settings();
    }
    if options.fram {
        return fram();
    }
    if options.check {
        return check();
    }
    ensure_usage(
        (1..=16).contains(&(options.voters + options.linux + options.boards)) && options.clients <= 32,
        || "expected 1 to 16 voters, including boards and Linux nodes, and at most 32 clients".to_owned(),
    )?;
    ensure_usage(options.boards == 0 || options.fence == Fence::Line, || {
        "--firmware with --fence lease: the firmware can fence only by its control line".to_owned()
    })?;
    show(options)
}

impl Options {
    /// Whether to show the live table in place of the script.
    fn is_live(self) -> bool {
        !self.script && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
    }

    /// Whether all hosts are x86_64 images. An image then formats the disk, with a store.
    const fn has_only_images(self) -> bool {
        !self.pair && self.linux + self.linux_clients + self.boards == 0
    }

    /// The hosts: the start of their names, their number, their kind, and whether they serve.
    fn hosts(self) -> Vec<(&'static str, usize, Machine, bool)> {
        if self.pair {
            return vec![("p", 2, Machine::Elector, false)];
        }
        vec![
            ("n", self.voters, Machine::Image, true),
            ("fw", self.boards, Machine::Board, true),
            ("lx", self.linux, Machine::Linux, true),
            ("c", self.clients, Machine::Image, false),
            ("lc", self.linux_clients, Machine::Linux, false),
        ]
    }
}

fn show(options: Options) -> Result<()> {
    let image = (!options.pair && options.voters + options.clients > 0).then_some(&IMAGE);
    let board = options
        .pair
        .then_some(&PAIR)
        .or((options.boards > 0).then_some(&BOARD));
    let missing = image
        .into_iter()
        .chain(board)
        .map(Bare::prepare)
        .collect::<Result<Vec<_>>>()?
        .concat();
    ensure(missing.is_empty(), || missing.join("\n"))?;
    let program = |bare: Option<&Bare>| bare.map_or_else(|| Ok(PathBuf::new()), Bare::build);
    let image = program(image)?;
    let board = program(board)?;
    let mut scenario = Scenario::new(new_volume(options, &image)?, &[]);
    for (name, count, machine, votes) in options.hosts() {
        for number in 1..=count {
            scenario.add(&format!("{name}{number}"), machine, votes)?;
        }
    }
    let switch = Switch::new(&scenario.cluster, &scenario.hosts)?;
    if options.serial {
        guest::create_serial_line(scenario.cluster.dir())?;
    }
    scenario.qemu = Some(Qemu {
        image,
        board,
        lease: options.fence == Fence::Lease,
        serial: options.serial,
        switch,
    });
    if options.is_live() {
        return table::play(&mut scenario);
    }
    let outcome = if options.pair {
        pair::script(&mut scenario, options.only_election)
    } else {
        script(&mut scenario, options)
    };
    scenario.end(outcome)
}

fn settings() -> Result<()> {
    let missing = SETTINGS.prepare()?;
    ensure(missing.is_empty(), || missing.join("\n"))?;
    let program = SETTINGS.build()?;
    let dir = tempfile::tempdir_in(target_dir()).during("creating a directory")?;
    ostrakon_harness::settings::play(dir.path(), &|slot| guest::settings_board(&program, slot))
}

fn fram() -> Result<()> {
    let missing = FRAM.prepare()?;
    ensure(missing.is_empty(), || missing.join("\n"))?;
    let program = FRAM.build()?;
    let dir = tempfile::tempdir_in(target_dir()).during("creating a directory")?;
    ostrakon_harness::settings::fram::play(dir.path(), &|slot| guest::fram_board(&program, slot))
}

/// Makes a cluster with a formatted disk.
fn new_volume(options: Options, image: &Path) -> Result<Cluster> {
    let only_images = options.has_only_images();
    // The program `ostrakon` takes as long to build as all the rest. A live table of images works
    // without that program.
    let ostrakon = (!options.is_live() || !only_images).then(|| build("ostrakon", false));
    let ostrakon = ostrakon.transpose()?.unwrap_or_default();
    let mut cluster = Cluster::unformatted(&ostrakon, &target_dir(), "run-qemu")?;
    if options.keep {
        println!("Files are kept in {}", cluster.keep_dir().display());
    }
    let voters = options.voters + options.linux + options.boards;
    let quorum = if voters == 2 { 1 } else { voters / 2 + 1 };
    if options.pair {
        cluster.tool().format_for(1, "16M", 0)?;
    } else if only_images {
        let bytes = if options.items > 0 {
            LARGE_DISK_BYTES
        } else {
            DISK_BYTES
        };
        std::fs::write(cluster.image(), vec![0; bytes]).during("creating a disk")?;
        boot_alone(
            image,
            &[cluster.image()],
            &format!("format={quorum}"),
            guest::EXIT_LEFT,
        )?;
    } else {
        // More clients than the machines have memory for would be refused.
        let clients = if options.boards > 0 { 8 } else { 64 };
        cluster.tool().format_for(quorum, "16M", clients)?;
    }
    Ok(cluster)
}

fn script(scenario: &mut Scenario, options: Options) -> Result<()> {
    scenario.elect("All hosts are powered on", 0..scenario.hosts.len())?;
    store::put_items(scenario, options.items)?;
    if !options.only_election && options.voters + options.linux + options.boards > 1 {
        let (lost, ledger) = if options.has_only_images() {
            store::across_power_cut(scenario).map(|(lost, ledger)| (lost, Some(ledger)))?
        } else {
            (scenario.fail_over(Fault::Kill, true)?, None)
        };
        scenario.rejoin(&lost)?;
        if options.fence == Fence::Lease {
            hang(scenario)?;
        } else {
            // To a serial line, a frozen machine and a paused one are the same.
            let faults = [Fault::Pause, Fault::Freeze];
            for &fault in &faults[..if options.serial { 1 } else { 2 }] {
                let lost = scenario.fail_over(fault, true)?;
                scenario.thaw(&lost)?;
                scenario.rejoin(&lost)?;
            }
        }
        // Linux nodes have their own tests of the rest.
        if options.fence == Fence::Line && options.linux + options.boards == 0 {
            evict(scenario)?;
            for (fault, status, text) in [
                (Fault::Panic, guest::EXIT_PANIC, "panic: "),
                (Fault::Disk, guest::EXIT_DISK_LOST, "the disk is lost"),
                (Fault::Network, guest::EXIT_NETWORK_LOST, "the network is lost"),
            ] {
                fail_component(scenario, fault, status, text)?;
            }
        }
        if let Some(ledger) = ledger {
            scenario.step("The store has survived all these failovers");
            ledger.verify_values(scenario)?;
        }
    }
    store::verify_items(scenario, options.items)?;
    scenario.all_leave()
}

/// One of the leader's components fails. The leader must exit and report why, unless its successor was faster
/// and had it killed.
fn fail_component(scenario: &mut Scenario, fault: Fault, expected: i32, text: &str) -> Result<()> {
    // A leader without network may be asked to stop through the disk, before anybody fences it.
    let lost = scenario.fail_over(fault, fault != Fault::Network)?;
    let status = scenario.cluster.get_mut(lost.node).wait_exit(TEST_TIMEOUT)?;
    if let Some(code) = status.code() {
        let printed = scenario.cluster.get(lost.node).stderr().contains(text);
        ensure(code == expected && printed, || {
            format!("exited with {code}, expected {expected} and {text:?}")
        })?;
        scenario.print(
            Instant::now(),
            &format!("it logged {text:?}, and exited with status {code}"),
        );
    }
    scenario.rejoin(&lost)
}

/// The leader's main loop hangs permanently. Its watchdog resets it, and it mounts again.
fn hang(scenario: &mut Scenario) -> Result<()> {
    let (host, ballot) = scenario.leader()?;
    if scenario.hosts[host].machine != Machine::Image {
        return Ok(());
    }
    scenario.step("The leader's main loop hangs, until its watchdog resets it");
    let from = scenario.cluster.log().mark();
    let moment = Instant::now();
    scenario.send_command(host, "hang")?;
    let again = |node| scenario.cluster.wait_event(node, Kind::Started, from);
    let reset = scenario.hosts[host].node.map(again).transpose()?;
    let reset = reset.ok_or_else(|| Failure::new("the leader is off"))?;
    scenario.print(
        reset.seen,
        &format!("the watchdog has reset {}", scenario.hosts[host].name),
    );
    let (serving, connected) = scenario.cluster.wait_settled(&scenario.running_nodes(), from)?;
    scenario.took(
        "failover after a hang, until all are connected",
        connected - moment,
    );
    scenario.verify_server(&serving, Some(&ballot))?;
    scenario.verify_mounted()
}

/// Pauses a client until it is evicted. When it continues, it learns of the eviction and mounts again.
fn evict(scenario: &mut Scenario) -> Result<()> {
    let Some(host) = scenario.hosts.iter().position(|host| host.addr.is_none()) else {
        return Ok(());
    };
    scenario.step("A client is paused until it is evicted");
    let (_, leader) = scenario.leader()?;
    let from = scenario.cluster.log().mark();
    scenario.inject(host, Fault::Pause)?;
    let node = scenario.hosts[host].node.take();
    scenario.verify_mounted()?;
    scenario.hosts[host].node = node;
    let node = node.ok_or_else(|| Failure::new("the client is off"))?;
    Qemu::monitor(&scenario.cluster, node, "cont")?;
    scenario.cluster.wait_event(node, Kind::Started, from)?;
    scenario.cluster.wait_connected(&[node], from)?;
    scenario.print(Instant::now(), "it resumes, and rejoins with a new node ID");
    scenario.still_serves(&leader)?;
    scenario.verify_mounted()
}

/// Runs the script with these arguments of run-qemu.
fn play(arguments: &str) -> Result<()> {
    run(Options::parse_from(
        format!("run-qemu --script {arguments}").split_whitespace(),
    ))
}

const IMAGE_LINTS: &[&str] = &["clippy", "clippy --features defmt"];

fn check() -> Result<()> {
    if !lint(&IMAGE, IMAGE_LINTS)? {
        return Ok(());
    }
    conformance(&IMAGE.build()?)?;
    play("")?;
    // One image and one Linux node, so that after each step the other kind serves.
    play("--voters 1 --clients 1 --linux 1")?;
    play("--fence lease --clients 1")?;
    // The largest number of voters on a volume.
    play("--voters 16 --clients 0 --only-election")
}

pub(crate) fn firmware(check: bool) -> Result<()> {
    if check && !lint_workspace()? {
        return Ok(());
    }
    // One board and one Linux voter, so that after each step the other kind serves.
    play("--voters 0 --clients 0 --firmware 1 --linux 1 --linux-clients 1")?;
    play("--pair")?;
    fram()?;
    play("--serial")?;
    settings()
}

/// Lints all of platform-qemu. Returns whether the boards can run here.
fn lint_workspace() -> Result<bool> {
    // `--all` would also check the root workspace again.
    let mut format = cargo("fmt --check -p ostrakon-qemu -p ostrakon-devices -p ostrakon-firmware");
    succeed(format.current_dir(workspace().join("platform-qemu")))?;
    lint(&IMAGE, IMAGE_LINTS)?;

    for bare in [&BOARD, &PAIR, &FRAM, &SETTINGS] {
        if !lint(bare, &["clippy"])? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Lints a program. Returns whether it can run here. If not, prints what is missing.
fn lint(bare: &Bare, verbs: &[&str]) -> Result<bool> {
    let missing = bare.prepare()?;
    if without_target(bare.target)?.is_none() {
        for verb in verbs {
            succeed(bare.cargo(verb).args(["--", "-D", "warnings"]))?;
        }
    }
    for reason in &missing {
        println!("SKIPPED {reason}");
    }
    Ok(missing.is_empty())
}

/// Core's conformance test must pass with one disk in both slots, and fail with two disks. Then the
/// image must refuse command lines that cannot work.
fn conformance(image: &Path) -> Result<()> {
    let dir = target_dir().join("qemu");
    let disks = ["one.img", "another.img"].map(|name| dir.join(name));
    for disk in &disks {
        std::fs::write(disk, vec![0; SMALL_DISK_BYTES]).during("creating a disk")?;
    }
    let [one, another] = disks.each_ref().map(PathBuf::as_path);
    let runs: [(&[&Path], &str, i32); 10] = [
        (&[one, one], "conformance=64", guest::EXIT_LEFT),
        (&[one, another], "conformance=64", guest::EXIT_NOT_CONFORMING),
        (&[one], "bogus=1", guest::EXIT_COMMAND_LINE),
        (&[one], "format=0", guest::EXIT_COMMAND_LINE),
        (&[another], "format=1", guest::EXIT_LEFT),
        (&[another], "format=1", guest::EXIT_NO_DEVICE),
        (&[one], "silence-ms=0", guest::EXIT_COMMAND_LINE),
        (&[one], "watchdog-ms=1000", guest::EXIT_COMMAND_LINE),
        (
            &[one],
            "fence=lease lease-ms=1000 watchdog-ms=2000",
            guest::EXIT_COMMAND_LINE,
        ),
        (&[], "", guest::EXIT_NO_DEVICE),
    ];
    for (disks, text, expected) in runs {
        boot_alone(image, disks, text, expected)?;
    }
    Ok(())
}

/// Boots the image without a network and a control line. It must end with the `expected` status.
fn boot_alone(image: &Path, disks: &[&Path], text: &str, expected: i32) -> Result<()> {
    let mut command = guest::image_machine(image, false);
    guest::attach(&mut command, disks);
    command.args(["-device", "virtio-rng-device", "-append"]);
    let status = command.arg(format!("name=alone {text}")).status();
    let status = status.during("running QEMU")?;
    ensure(status.code() == Some(expected), || {
        let disks = disks.len();
        format!("{text:?} with {disks} disks: {status}, expected {expected}")
    })
}
