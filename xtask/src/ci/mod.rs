//! `cargo xtask ci`: the checks before a merge, and some before a release. Each step can run alone.

mod layers;
mod manual;
mod rust_version;
mod skips;
mod sources;

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ostrakon_harness::cargo::{cargo, target_dir, without_protoc};
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::processes::{follow, is_installed, output, succeed, with_background};
use ostrakon_harness::skipped::without_target;

use crate::program;
use crate::test::{self, Extent};

/// A step: its name, its description, and a function that returns what it could not check on this
/// machine.
struct Step {
    name: &'static str,
    lane: Lane,
    about: &'static str,
    run: fn() -> Result<Vec<String>>,
}

/// The steps of a lane run in order. After `First`, the lanes run in parallel.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Takes seconds, so a simple mistake is reported before the long builds.
    First,
    /// Runs real processes with timeouts, and owns the tests' build directory. It often waits.
    Main,
    /// Uses the CPU time that `Main` leaves, in other build directories.
    Lints,
    /// Long, and seldom broken by a change. These steps run last, and only on request.
    Release,
}

const STEPS: &[Step] = &[
    Step {
        name: "fmt",
        lane: Lane::First,
        about: "the sources are formatted (rustfmt)",
        run: || {
            succeed(&mut cargo("fmt --all --check"))?;
            all(&mut cargo(&format!(
                "fmt --check --manifest-path {ETCD_CLIENT}/Cargo.toml"
            )))
        },
    },
    Step {
        name: "sources",
        lane: Lane::First,
        about: "imports only from lower layers, no `unsafe` outside platform crates, no platform-dependent code in core, no file over 600 lines of code, no open to-do",
        run: sources::check,
    },
    Step {
        name: "manual",
        lane: Lane::First,
        about: "no broken links, each page, event, metric and runbook is listed, the README's figures are in the benchmarks, and the Rust versions are right",
        run: || rust_version::check().and_then(|()| manual::check()),
    },
    Step {
        name: "deny",
        lane: Lane::First,
        about: "licences, sources and known vulnerabilities of our dependencies (cargo-deny)",
        run: deny,
    },
    Step {
        name: "no-std",
        lane: Lane::Lints,
        about: "core and the kit without warnings for bare targets; core as a plain client, and with its logs",
        run: bare_targets,
    },
    Step {
        name: "demos",
        lane: Lane::Main,
        about: "`cargo xtask demo` passes, also with --etcd and --copies",
        run: demos,
    },
    Step {
        name: "firmware",
        lane: Lane::Main,
        about: "platform-qemu passes clippy. The example firmware of a RISC-V board works with Linux nodes, as a pair without a network, with a serial line, and with the store",
        run: || check("firmware"),
    },
    Step {
        name: "counts",
        lane: Lane::Main,
        about: "small operations take at most a tenth more instructions than docs/benchmarks.md says",
        run: || check("counts"),
    },
    Step {
        name: "clippy",
        lane: Lane::Lints,
        about: "no compiler or clippy warnings, also in tests",
        run: clippy,
    },
    Step {
        name: "pico-lint",
        lane: Lane::Lints,
        about: "the Pico example is formatted, and passes clippy",
        run: crate::pico::lint,
    },
    Step {
        name: "test",
        lane: Lane::Main,
        about: "`cargo xtask test` and the tests that need root or an idle machine pass, and the simulator and the model checker find nothing",
        run: || tests_and_searches(Extent::Merge, &MERGE_SEARCHES),
    },
    Step {
        name: "doc",
        lane: Lane::Release,
        about: "the documentation builds without a warning and has no broken link",
        run: || all(cargo_for_checks("doc --workspace --no-deps").env("RUSTDOCFLAGS", "-Dwarnings")),
    },
    Step {
        name: "size",
        lane: Lane::Release,
        about: "core's size on thumbv7em is within docs/benchmarks.md and its budget",
        run: || check("size"),
    },
    Step {
        name: "qemu",
        lane: Lane::Release,
        about: "clusters of the bare-metal image work under QEMU",
        run: || check("run-qemu"),
    },
    Step {
        name: "pico",
        lane: Lane::Release,
        about: "the Pico example fits its flash budget, and fails over on two emulated boards",
        run: crate::pico::check,
    },
    Step {
        name: "arm",
        lane: Lane::Release,
        about: "the program ostrakon compiles for aarch64 with musl, and for armv7",
        run: || crate::cross::check(cargo_for_checks("check")),
    },
    Step {
        name: "big-endian",
        lane: Lane::Release,
        about: "core's encoding tests pass on an emulated big-endian machine",
        run: big_endian,
    },
    Step {
        name: "rules-off",
        lane: Lane::Release,
        about: "the simulator finds a violation for each safety rule that is left out of core",
        run: rules_off,
    },
    Step {
        name: "searches",
        lane: Lane::Release,
        about: "every test of `cargo xtask test --all` passes, and each search has its full size",
        run: || tests_and_searches(Extent::All, &RELEASE_SEARCHES),
    },
];

/// The sizes of the searches that run beside the tests. Their seeds are fixed, so a failure never depends on luck.
struct SearchSizes {
    simulator_runs: &'static str,
    half_dead_runs: &'static str,
    model_arguments: &'static [&'static str],
}

const MERGE_SEARCHES: SearchSizes = SearchSizes {
    simulator_runs: "300",
    half_dead_runs: "100",
    // This bounds the larger worlds, which take most of the model checker's time.
    model_arguments: &["--states", "200000"],
};

const RELEASE_SEARCHES: SearchSizes = SearchSizes {
    simulator_runs: "1000",
    half_dead_runs: "300",
    model_arguments: &[],
};

/// A user of the crate etcd-client. It is a separate cargo workspace.
const ETCD_CLIENT: &str = "tests/etcd/client";

const KEEP_GOING: &str = "--keep-going";
const STRICT: &str = "--strict";
const FOR_RELEASE: &str = "--for-release";

#[derive(Clone, Copy)]
struct Options {
    keeps_going: bool,
    is_strict: bool,
}

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let options = Options {
        keeps_going: arguments.contains(&KEEP_GOING),
        is_strict: arguments.contains(&STRICT),
    };

    let names = arguments
        .iter()
        .filter(|word| ![KEEP_GOING, STRICT, FOR_RELEASE].contains(word));
    let mut chosen = names.map(|name| step(name)).collect::<Result<Vec<_>>>()?;
    if arguments.contains(&FOR_RELEASE) {
        chosen.extend(STEPS.iter().filter(|step| step.lane == Lane::Release));
    } else if chosen.is_empty() {
        chosen.extend(STEPS.iter().filter(|step| step.lane != Lane::Release));
    }

    run_steps(&chosen, options)
}

pub(crate) fn help() -> String {
    let mut text = String::from(
        "cargo xtask ci [--keep-going] [--strict] [--for-release] [STEP …]\n\nRuns the named steps, or all that a \
         merge needs. Stops at the first that fails, unless --keep-going is given.\nWith --strict, a step also fails \
         if it skips a check that .ci/allowed-skips does not list.\n",
    );
    for (lane, title) in [
        (Lane::First, "First"),
        (Lane::Main, "Then"),
        (Lane::Lints, "Beside those, at the lowest priority"),
        (Lane::Release, "Only if named, or with --for-release"),
    ] {
        text.push_str(&format!("\n{title}:\n"));
        for step in STEPS.iter().filter(|step| step.lane == lane) {
            text.push_str(&format!("  {:10} {}\n", step.name, step.about));
        }
    }
    text
}

fn step(name: &str) -> Result<&'static Step> {
    let found = STEPS.iter().find(|step| step.name == name);
    found.ok_or_else(|| Failure::usage(format!("unknown step {name}\n\n{}", help())))
}

/// Runs the steps. Then prints how each went, and what it could not check on this machine.
fn run_steps(steps: &[&Step], options: Options) -> Result<()> {
    let failed = AtomicBool::new(false);
    let run = |lane: Lane| -> String {
        let wanted = steps
            .iter()
            .filter(|step| step.lane == lane)
            .take_while(|_| options.keeps_going || !failed.load(Ordering::Relaxed));
        wanted.map(|step| run_step(step, options, &failed)).collect()
    };

    let first = run(Lane::First);
    let (main, lints) = with_background(|| run(Lane::Main), || run(Lane::Lints));
    let release = run(Lane::Release);

    eprint!("== steps\n{first}{lints}{main}{release}");
    ensure(!failed.into_inner(), || {
        "a step has FAILED: see the list above".to_owned()
    })
}

/// Runs a step, and returns its lines of the report. Sets `failed` if the step fails.
fn run_step(step: &Step, options: Options, failed: &AtomicBool) -> String {
    eprintln!("== {}: {}", step.name, step.about);
    let started = Instant::now();

    let judge = |reasons: Vec<String>| {
        if options.is_strict {
            skips::check(&reasons).map(|()| reasons)
        } else {
            Ok(reasons)
        }
    };
    let outcome = (step.run)()
        .and_then(judge)
        .inspect_err(|failure| eprintln!("error: {}: {failure}", step.name));
    failed.fetch_or(outcome.is_err(), Ordering::Relaxed);

    let seconds = started.elapsed().as_secs_f32();
    let word = if outcome.is_ok() { "ok" } else { "FAILED" };
    let mut lines = format!("  {:10} {word:6}  {seconds:6.1} s\n", step.name);
    for reason in outcome.unwrap_or_default() {
        lines.push_str(&format!("            skipped: {reason}\n"));
    }
    lines
}

/// Runs a command that never skips a check.
fn all(command: &mut Command) -> Result<Vec<String>> {
    succeed(command).map(|()| Vec::new())
}

/// Cargo with a build directory of its own. The tests run cargo too, and must not wait for its lock.
fn cargo_for_checks(arguments: &str) -> Command {
    let mut command = cargo(arguments);
    command.env("CARGO_TARGET_DIR", target_dir().join("checks"));
    command
}

/// Runs `cargo xtask NAME --check`.
fn check(name: &str) -> Result<Vec<String>> {
    with_skips(&mut program(name, &["--check"])?)
}

/// Runs a command that says what it has skipped.
fn with_skips(command: &mut Command) -> Result<Vec<String>> {
    let mut skipped = Vec::new();
    follow(command, |line| {
        skipped.extend(line.strip_prefix("SKIPPED ").map(str::to_owned));
    })?;
    Ok(skipped)
}

fn demos() -> Result<Vec<String>> {
    for arguments in [&[][..], &["--etcd"], &["--copies"]] {
        succeed(&mut program("demo", arguments)?)?;
    }
    Ok(Vec::new())
}

/// The tests mostly wait, so the searches run in parallel, at the lowest priority.
fn tests_and_searches(extent: Extent, sizes: &SearchSizes) -> Result<Vec<String>> {
    // Reuse the test build: nothing else is compiled, and assertions are enabled.
    succeed(&mut cargo("test --workspace --no-run --quiet"))?;

    let programs = target_dir().join("debug");
    let simulator = ["--seed", "1", "--runs", sizes.simulator_runs];
    let half_dead = ["--half-dead", "--seed", "1", "--runs", sizes.half_dead_runs];
    let searches = [
        (programs.join("sim"), &simulator[..]),
        (programs.join("sim"), &half_dead),
        (programs.join("model"), sizes.model_arguments),
    ];
    let search = |(program, arguments): &(PathBuf, &[&str])| succeed(Command::new(program).args(*arguments));
    let (tested, searched) = with_background(|| test::run(extent), || searches.iter().try_for_each(search));

    let report = tested?;
    println!("\n{}", report.totals);
    report.outcome.and(searched)?;
    Ok(report.totals.reasons.into_iter().collect())
}

fn clippy() -> Result<Vec<String>> {
    succeed(&mut cargo_for_checks(
        "clippy --workspace --all-targets -- -D warnings",
    ))?;

    if let Some(reason) = without_protoc() {
        return Ok(vec![reason.to_owned()]);
    }
    // In the directory of its test, which needs the same macros and build scripts.
    let mut command = cargo(&format!(
        "clippy --locked --manifest-path {ETCD_CLIENT}/Cargo.toml -- -D warnings"
    ));
    all(command.env("CARGO_TARGET_DIR", target_dir().join("etcd-client")))
}

/// Shares the build directory of the tests, and replaces their `sim`. The next test build restores it.
fn rules_off() -> Result<Vec<String>> {
    all(cargo("test --workspace --test rules_off")
        .arg("--features=ostrakon-simulator/rules-off,ostrakon-boards/rules-off"))
}

/// `deny.toml` has the rules.
fn deny() -> Result<Vec<String>> {
    if !is_installed("cargo-deny") {
        return Ok(vec!["everything (cargo install --locked cargo-deny)".to_owned()]);
    }

    let deny = |folder: &str, verb: &str| {
        cargo(&format!(
            "deny --config deny.toml --manifest-path {folder}/Cargo.toml {verb}"
        ))
    };

    // A stale advisory database would miss the newest vulnerabilities.
    let fetched = output(&mut deny(".", "fetch db")).inspect_err(|failure| eprintln!("{failure}"));
    for folder in [".", "platform-qemu", "platform-qemu/firmware", ETCD_CLIENT] {
        succeed(deny(folder, "check licenses bans sources").args(fetched.is_ok().then_some("advisories")))?;
    }

    let reason = "known vulnerabilities: github.com/RustSec/advisory-db cannot be fetched here";
    Ok(fetched.is_err().then(|| reason.to_owned()).into_iter().collect())
}

/// The steps `size`, `qemu` and `firmware` build core for three more targets. `size` also shows
/// that core links no alloc: its probe has no allocator.
fn bare_targets() -> Result<Vec<String>> {
    let lint = |arguments: &str| {
        succeed(&mut cargo_for_checks(&format!(
            "clippy -p ostrakon-core {arguments} -- -D warnings"
        )))
    };

    let mut installed = Vec::new();
    let mut skipped = Vec::new();
    // 32 bits without atomic operations, and 64 bits.
    for target in ["thumbv6m-none-eabi", "aarch64-unknown-none"] {
        match without_target(target)? {
            None => installed.push(format!("--target {target}")),
            Some(reason) => skipped.push(reason),
        }
    }

    lint("--no-default-features")?;
    lint("--no-default-features --features client")?;
    if let Some(first) = installed.first() {
        lint(&installed.join(" "))?;
        lint(&format!("{first} --features log,defmt,store"))?;
        // The steps `qemu` and `firmware` lint the kit's other features.
        let kit =
            "kv blocking counter link async-link sdmmc shared-memory embedded-hal-async rand_core defmt"
                .split(' ');
        let kit: String = kit
            .map(|feature| format!(" --features ostrakon-kit/{feature}"))
            .collect();
        lint(&format!("{first} -p ostrakon-kit{kit}"))?;
    }
    Ok(skipped)
}

/// Builds core's encoding tests for s390x (IBM Z), and runs them with QEMU.
fn big_endian() -> Result<Vec<String>> {
    let target = "s390x-unknown-linux-gnu";
    let linker = "s390x-linux-gnu-gcc";
    let mut emulators = ["qemu-s390x-static", "qemu-s390x"].into_iter();
    let (Some(emulator), true) = (emulators.find(|name| is_installed(name)), is_installed(linker)) else {
        let packages = "qemu-user-static gcc-s390x-linux-gnu libc6-dev-s390x-cross";
        return Ok(vec![format!("everything (apt-get install {packages})")]);
    };
    if let Some(reason) = without_target(target)? {
        return Ok(vec![reason]);
    }

    let runner = format!("{emulator} -L /usr/s390x-linux-gnu");
    // Optimizing would take longer than these tests run.
    let test = "test -p ostrakon-core --config profile.dev.package.ostrakon-core.opt-level=0";
    for tests in [
        "--lib -- format:: checksum:: session::handshake::",
        "--test frozen",
    ] {
        let mut command = cargo_for_checks(&format!("{test} --target {target} {tests}"));
        command.env("CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_LINKER", linker);
        succeed(command.env("CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_RUNNER", &runner))?;
    }
    Ok(Vec::new())
}
