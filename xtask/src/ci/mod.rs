//! `cargo xtask ci`: the checks before a merge. Each step can run alone.

mod bare_targets;
mod big_endian;
mod deny;
mod sources;

use std::ffi::OsString;
use std::process::{Command, ExitCode};
use std::thread;
use std::time::Instant;

use lexopt::Arg;
use ostrakon_harness::failure::{Failure, Result, ensure};

use crate::cargo::{build, cargo, succeed};
use crate::commands::{programs, run_qemu, test};

/// A step: its name, its description, and a function that returns what it could not check on this
/// machine.
struct Step {
    name: &'static str,
    about: &'static str,
    run: fn() -> Result<Vec<String>>,
}

/// All steps, in the order in which they run. Quick ones come first. The tests come last, so that
/// their result is the end of the output.
const STEPS: &[Step] = &[
    Step {
        name: "fmt",
        about: "the sources are formatted (rustfmt)",
        run: fmt,
    },
    Step {
        name: "sources",
        about: "no `unsafe` outside platform crates, no platform-dependent code in core, no file over 600 lines, no open to-do",
        run: sources::check,
    },
    Step {
        name: "clippy",
        about: "no compiler or clippy warnings, also in tests",
        run: clippy,
    },
    Step {
        name: "doc",
        about: "the documentation builds without a warning and has no broken link",
        run: doc,
    },
    Step {
        name: "deny",
        about: "licences, sources and known vulnerabilities of our dependencies (cargo-deny)",
        run: deny::check,
    },
    Step {
        name: "no-std",
        about: "core without warnings for bare targets, as a plain client, and with its logs",
        run: bare_targets::check,
    },
    Step {
        name: "big-endian",
        about: "core's tests of bytes pass on an emulated big-endian machine",
        run: big_endian::check,
    },
    Step {
        name: "size",
        about: "core's size on 32-bit targets is within core/SIZE.md and its budget",
        run: || programs::check("size"),
    },
    Step {
        name: "sim",
        about: "the simulator and the exhaustive search find nothing in fixed sets of runs and worlds",
        run: sim,
    },
    Step {
        name: "rules-off",
        about: "the simulator finds a violation for each safety rule that is left out of core",
        run: rules_off,
    },
    Step {
        name: "qemu",
        about: "the bare image has no lints, and clusters of it work under QEMU",
        run: run_qemu::check,
    },
    Step {
        name: "firmware",
        about: "the example firmware of a RISC-V board works beside Linux mounts under QEMU",
        run: run_qemu::check_firmware,
    },
    Step {
        name: "counts",
        about: "small operations take at most a tenth more instructions than core/COUNTS.md says",
        run: || programs::check("counts"),
    },
    Step {
        name: "test",
        about: "every test passes (`cargo xtask test`)",
        run: tests,
    },
];

/// Arguments of the simulator in CI. The seeds are fixed, so a failure never depends on luck.
/// Longer runs are started by hand.
const SIM_ARGUMENTS: [&str; 4] = ["--seed", "1", "--runs", "5000"];

pub(crate) fn run(arguments: Vec<OsString>) -> Result<ExitCode> {
    let mut chosen = Vec::new();
    let mut keep_going = false;
    let mut parser = lexopt::Parser::from_args(arguments);
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("help") | Arg::Short('h') => {
                print!("{}", help());
                return Ok(ExitCode::SUCCESS);
            }
            Arg::Long("keep-going") => keep_going = true,
            Arg::Value(name) => chosen.push(step(&name.to_string_lossy())?),
            other => return Err(other.unexpected().into()),
        }
    }
    if chosen.is_empty() {
        chosen.extend(STEPS);
    }
    run_steps(&chosen, keep_going)
}

fn help() -> String {
    let mut text = String::from(
        "cargo xtask ci [--keep-going] [STEP …]\n\nRuns the named steps, or all of them, in this order. Stops at the \
         first that fails, unless --keep-going is given.\n\n",
    );
    for step in STEPS {
        text.push_str(&format!("  {:10} {}\n", step.name, step.about));
    }
    text
}

fn step(name: &str) -> Result<&'static Step> {
    let found = STEPS.iter().find(|step| step.name == name);
    found.ok_or_else(|| Failure::usage(format!("there is no step {name}\n\n{}", help())))
}

/// Runs the steps. Then prints how each went, and what it could not check on this machine.
fn run_steps(steps: &[&Step], keep_going: bool) -> Result<ExitCode> {
    let mut report = String::new();
    let mut failed = Vec::new();
    for step in steps {
        eprintln!("== {}: {}", step.name, step.about);
        let started = Instant::now();
        let outcome = (step.run)();
        let word = if outcome.is_ok() { "ok" } else { "FAILED" };
        report.push_str(&format!(
            "  {:10} {word:6}  {:6.1} s\n",
            step.name,
            started.elapsed().as_secs_f32()
        ));
        match outcome {
            Ok(unchecked) => {
                unchecked
                    .iter()
                    .for_each(|reason| report.push_str(&format!("            skipped: {reason}\n")));
            }
            Err(failure) => {
                eprintln!("error: {failure}");
                failed.push(step.name);
                if !keep_going {
                    break;
                }
            }
        }
    }
    eprint!("== steps\n{report}");
    ensure(failed.is_empty(), || format!("failed: {}", failed.join(", ")))?;
    Ok(ExitCode::SUCCESS)
}

fn fmt() -> Result<Vec<String>> {
    succeed(&mut cargo(["fmt", "--all", "--check"]))?;
    Ok(Vec::new())
}

fn clippy() -> Result<Vec<String>> {
    succeed(&mut cargo([
        "clippy",
        "--workspace",
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ]))?;
    Ok(Vec::new())
}

fn doc() -> Result<Vec<String>> {
    let mut command = cargo(["doc", "--workspace", "--no-deps"]);
    succeed(command.env("RUSTDOCFLAGS", "-Dwarnings"))?;
    Ok(Vec::new())
}

fn sim() -> Result<Vec<String>> {
    // These are the builds of the tests, so nothing else is compiled, and every assertion holds.
    let sim = build(&["build", "--workspace", "--bin", "sim"], "sim")?;
    let model = build(&["build", "--workspace", "--bin", "model"], "model")?;
    // The search uses one processor only, and the simulator all that are free.
    thread::scope(|scope| {
        let search = scope.spawn(|| succeed(&mut Command::new(&model[0])));
        succeed(Command::new(&sim[0]).args(SIM_ARGUMENTS))?;
        search
            .join()
            .map_err(|_| Failure::new("the exhaustive search panicked"))?
    })?;
    Ok(Vec::new())
}

fn rules_off() -> Result<Vec<String>> {
    succeed(&mut cargo([
        "test",
        "--workspace",
        "--features",
        "ostrakon-tests/rules-off",
        "--test",
        "rules_off",
    ]))?;
    Ok(Vec::new())
}

fn tests() -> Result<Vec<String>> {
    test::all(&[])?;
    Ok(Vec::new())
}
