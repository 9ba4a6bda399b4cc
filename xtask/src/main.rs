//! `cargo xtask`: the commands of this repository that plain cargo does not have.

#![forbid(unsafe_code)]

mod book;
mod c_archives;
mod ci;
mod cross;
mod pico;
mod test;
mod tree;

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use ostrakon_harness::cargo::{build, cargo, workspace};
use ostrakon_harness::failure::{During, Failure, Result, exit};

const HELP: &str = "\
cargo xtask COMMAND [OPTIONS]

  demo      run a cluster of real processes on one image file. --etcd shows an etcd client
  test      run the tests, and say what was skipped and why. --all adds the slow ones
  run-qemu  watch bare-metal machines elect, fail over and leave, under QEMU
  run-pico  watch two emulated Raspberry Pi Picos fail over through a shared FRAM
  ci        run all pre-merge checks, or selected steps

cargo xtask help lists the other commands by purpose. cargo xtask COMMAND --help describes one.
";

const MORE_HELP: &str = "\
Search for faults, for as long as you like:
  sim       random runs of the simulator, one seed each
  sim-copies  the same for a store with two replicas and a witness
  sim-memory  the same for two boards on a shared FRAM. --table measures their failover
  model     exhaustive model checking of small clusters
  fuzz      fuzz the parsers and state machines
  torture   repeated fault injection on real hosts and filesystems
  faults    partial failures: link, address, disk, process and free space, on leader and standby
  etcd      the etcd gateway: against real etcd, through failovers, under Kubernetes and Patroni

Measure:
  bench     failover, idle cost and scale, beside etcd and sanlock
  failover  failover time and flash wear of a pair of boards, in virtual time
  counts    instruction counts of core operations
  size      code, RAM and stack on small targets

Try on other platforms:
  cross     the Linux programs on Arm and with musl, and the C library on more processors
  firmware  a RISC-V board beside Linux nodes, and a pair without a network, under QEMU
  scsi      fences, leases and watchdogs, with two guests on one iSCSI target
  guests    the Debian package and the manual's setups, on guests with systemd, NFS and iSCSI

Ship:
  book      the manual as HTML, with a sidebar and search. Needs mdBook
  package   a Debian package
  c-archives  the C library for each installed target, ready to link without Rust
  release   the book, upgrades from the previous release, and each way to install

Exit codes: 0 success, 1 failure, 2 usage error. A command that runs another program passes its exit code on.
";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    exit(run(&words.iter().map(String::as_str).collect::<Vec<_>>()))
}

fn run(words: &[&str]) -> Result<()> {
    match words {
        [] => return Err(Failure::usage(format!("expected a command\n\n{HELP}"))),
        ["--help" | "-h", ..] => print!("{HELP}"),
        ["help", ..] => print!("{HELP}\n{MORE_HELP}"),
        ["book", .., "--help" | "-h"] => print!("{}", book::HELP),
        ["book", arguments @ ..] => book::command(arguments)?,
        ["c-archives", .., "--help" | "-h"] => print!("{}", c_archives::HELP),
        ["c-archives", targets @ ..] => c_archives::command(targets)?,
        ["ci", .., "--help" | "-h"] => print!("{}", ci::help()),
        ["ci", arguments @ ..] => ci::run(arguments)?,
        ["cross", .., "--help" | "-h"] => print!("{}", cross::HELP),
        ["cross", arguments @ ..] => cross::command(arguments)?,
        ["run-pico", .., "--help" | "-h"] => print!("{}", pico::HELP),
        ["run-pico", arguments @ ..] => pico::command(arguments)?,
        ["test", "--help" | "-h"] => print!("{}", test::HELP),
        ["test", arguments @ ..] => test::command(arguments)?,
        [name, arguments @ ..] => return Err(program(name, arguments)?.exec()).during(name),
    }
    Ok(())
}

/// Builds the program behind a command. The program reads the arguments, `--help` too.
fn program(name: &str, arguments: &[&str]) -> Result<Command> {
    let wants_help = arguments.contains(&"--help") || arguments.contains(&"-h");
    let mut command = match name {
        "demo" | "run-qemu" | "firmware" => subcommand("ostrakon-demos", name)?,
        "scsi" | "guests" => subcommand("ostrakon-guests", name)?,
        "torture" | "faults" => subcommand("ostrakon-clusters", name)?,
        // Rules can be disabled only if core is built with this feature.
        "sim" if arguments.iter().any(|word| word.starts_with("--rules-off")) => {
            search("--package ostrakon-simulator --features rules-off")
        }
        "sim" => search("--package ostrakon-simulator"),
        // It runs the offline tools of platform-linux, which refuses the flags of `search`.
        "sim-copies" => Command::new(build("sim-copies", !wants_help)?),
        "sim-memory" if arguments.contains(&"--rules-off") => {
            search("--package ostrakon-boards --bin sim-memory --features rules-off")
        }
        "sim-memory" => search("--package ostrakon-boards --bin sim-memory"),
        "model" => search("--package ostrakon-model"),
        "bench" => Command::new(build("ostrakon-bench", !wants_help)?),
        // Reuse the test build: a regression there is a regression in every build.
        "counts" | "size" => Command::new(build(&format!("ostrakon-{name}"), false)?),
        "failover" => Command::new(build("ostrakon-boards", false)?),
        "etcd" => Command::new(build("ostrakon-etcd-tests", false)?),
        "release" => Command::new(build("ostrakon-released", false)?),
        "fuzz" => script("tests/fuzz/search.sh"),
        "package" => script("platform-linux/packaging/build-deb.sh"),
        _ => return Err(Failure::usage(format!("unknown command {name}\n\n{HELP}"))),
    };

    command.args(arguments);
    Ok(command)
}

fn subcommand(program: &str, name: &str) -> Result<Command> {
    let mut command = Command::new(build(program, false)?);
    command.arg(name);
    Ok(command)
}

fn script(path: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg(workspace().join(path));
    command
}

/// The simulator or the model, optimized for this CPU and with fast, insecure keys. This affects only the
/// speed of a run.
fn search(package: &str) -> Command {
    let flags = std::env::var("RUSTFLAGS").unwrap_or_default() + " -Ctarget-cpu=native --cfg ostrakon_sim";
    let mut command = cargo(&format!("run --quiet --profile sim {package} --manifest-path"));
    command.arg(workspace().join("Cargo.toml")).arg("--");
    // The program writes its files to the user's current directory.
    command.env("RUSTFLAGS", flags).current_dir(".");
    command
}
