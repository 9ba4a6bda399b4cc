//! `cargo xtask cross`: the Linux programs and the C library on other architectures.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ostrakon_harness::cargo::{cargo, target_dir};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{is_installed, output, succeed};
use ostrakon_harness::skipped::without_target;
use ostrakon_harness::wait::retry;

pub(crate) const HELP: &str = "\
cargo xtask cross [--without-front] [PART …]

Runs the named parts, or all of them. Each needs its rustup target.

  armv7    32-bit Arm with glibc. Needs gcc-arm-linux-gnueabihf, libc6-dev-armhf-cross and qemu-user-static
  aarch64  static, with musl. Needs gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user-static
  x86_64   static, with musl
  c        the symbols that the C library exports on RISC-V, aarch64, Cortex-M0 and M4F. Needs
           gcc-riscv64-unknown-elf, gcc-aarch64-linux-gnu and gcc-arm-none-eabi

The first three build both programs. Then two voters elect a leader, and a key must survive its crash.
--without-front leaves out ostrakon-etcd.
";

const WITHOUT_GATEWAY: &str = "--without-front";

struct Target {
    part: &'static str,
    name: &'static str,
    compiler: &'static str,
    /// The command prefix that runs a program for this target.
    launcher: &'static [&'static str],
}

const TARGETS: [Target; 3] = [
    Target {
        part: "armv7",
        name: "armv7-unknown-linux-gnueabihf",
        compiler: "arm-linux-gnueabihf-gcc",
        launcher: &["qemu-arm-static", "-L", "/usr/arm-linux-gnueabihf"],
    },
    // Without `-L`, only a static program runs.
    Target {
        part: "aarch64",
        name: "aarch64-unknown-linux-musl",
        compiler: "aarch64-linux-gnu-gcc",
        launcher: &["qemu-aarch64-static"],
    },
    Target {
        part: "x86_64",
        name: "x86_64-unknown-linux-musl",
        compiler: "cc",
        launcher: &["env"],
    },
];

/// The step `arm` of `cargo xtask ci`: `ostrakon` compiles for both Arm targets. This needs no cross compiler.
pub(crate) fn check(mut command: Command) -> Result<Vec<String>> {
    let mut skipped = Vec::new();
    // The first two targets are the Arm ones.
    let targets = &TARGETS[..2];
    for target in targets {
        match without_target(target.name)? {
            None => _ = command.args(["--target", target.name]),
            Some(reason) => skipped.push(reason),
        }
    }

    if skipped.len() < targets.len() {
        succeed(command.args(["--locked", "-p", "ostrakon-linux", "--no-default-features"]))?;
    }
    Ok(skipped)
}

pub(crate) fn command(arguments: &[&str]) -> Result<()> {
    let all: Vec<_> = TARGETS.iter().map(|target| target.part).chain(["c"]).collect();
    let named: Vec<_> = arguments
        .iter()
        .copied()
        .filter(|&word| word != WITHOUT_GATEWAY)
        .collect();
    if let Some(wrong) = named.iter().find(|part| !all.contains(part)) {
        return Err(Failure::usage(format!("there is no part {wrong}\n\n{HELP}")));
    }

    for part in if named.is_empty() { all } else { named } {
        match TARGETS.iter().find(|target| target.part == part) {
            Some(target) => target.keeps_a_key(&target.build(!arguments.contains(&WITHOUT_GATEWAY))?)?,
            None => succeed(
                cargo("test -p ostrakon-c --test archive -- --include-ignored")
                    .env("OSTRAKON_ALL_TARGETS", "1"),
            )?,
        }
        println!("{part}: ok");
    }
    Ok(())
}

/// A voter, which is killed when it is dropped.
struct Voter {
    process: Child,
    events: PathBuf,
}

impl Drop for Voter {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Voter {
    fn wait_for(&self, event: &str) -> Result<()> {
        retry(&format!("the event {event}"), || {
            let events = fs::read_to_string(&self.events).during("reading the events")?;
            let is_told = events.contains(&format!(r#""event":"{event}""#));
            ensure(is_told, || format!("the voter has said:\n{events}"))
        })
    }
}

impl Target {
    /// Returns the program `ostrakon`.
    fn build(&self, with_gateway: bool) -> Result<PathBuf> {
        if let Some(reason) = without_target(self.name)? {
            return Err(Failure::new(reason));
        }
        for tool in [self.compiler, self.launcher[0]] {
            ensure(is_installed(tool), || format!("{tool} is missing\n\n{HELP}"))?;
        }

        let linker = format!(
            "CARGO_TARGET_{}_LINKER",
            self.name.to_uppercase().replace('-', "_")
        );
        let mut command = cargo("build --locked -p ostrakon-linux --target");
        (command.arg(self.name)).args((!with_gateway).then_some("--no-default-features"));
        // The runs are short, and the optimizations of the tests would take most of the time.
        command.args(["--config", "profile.dev.package.ostrakon-core.opt-level=0"]);
        succeed(command.env(linker, self.compiler).env("TARGET_CC", self.compiler))?;
        Ok(target_dir().join(self.name).join("debug/ostrakon"))
    }

    fn keeps_a_key(&self, program: &Path) -> Result<()> {
        let scratch = tempfile::tempdir_in(target_dir()).during("making a folder")?;
        let folder = scratch.path();
        let ostrakon = |host: &str, line: &str| {
            let mut command = Command::new(self.launcher[0]);
            command
                .args(&self.launcher[1..])
                .arg(program)
                .args(line.split(' '));
            (command.current_dir(folder)).env("OSTRAKON_RUNTIME_DIR", folder.join(host));
            command
        };

        let start = |seat: &str| -> Result<Voter> {
            let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
            let addr = free.during("finding a port")?;
            let events = folder.join(format!("{seat}.events"));
            let file = File::create(&events).during("making a file for events")?;
            let line = format!("mount volume.img --json --server-addr {addr} --seat {seat}");
            let process = ostrakon(seat, &line)
                .stdout(file)
                .spawn()
                .during("starting a voter")?;
            Ok(Voter { process, events })
        };
        let client = |line: &str| output(&mut ostrakon("client", line));

        // The offsets of this volume do not fit into 32 bits.
        client("format volume.img --size 5G --quorum-count 1 --store --no-fence")?;

        let first = start("1")?;
        first.wait_for("serving")?;
        let second = start("2")?;
        second.wait_for("connected")?;

        client("kv put volume.img town Delphi")?;
        drop(first);
        second.wait_for("serving")?;

        let found = client("kv get volume.img town")?;
        ensure(found == "Delphi", || format!("found {found:?}, expected Delphi"))
    }
}
