//! `cargo xtask run-pico`: builds the Pico example, and runs it on the emulator rig in `tests/pico`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{is_installed, succeed};
use ostrakon_harness::skipped::without_target;

pub(crate) const HELP: &str = "\
cargo xtask run-pico [--seed NUMBER]

Runs core/kit/examples/pico on two emulated Raspberry Pi Picos that share an FRAM: from a blank chip through
a save, a stuck data line, a power failure and a hung bus. Time is emulated, so each seed repeats exactly.

Needs Node.js 26 or later, npm, and Rust's target thumbv6m-none-eabi. The first run downloads rp2040js.
";

/// A separate cargo workspace.
const PROJECT: &str = "core/kit/examples/pico";
const TARGET: &str = "thumbv6m-none-eabi";
const DEFAULT_SEED: &str = "1";

pub(crate) fn command(arguments: &[&str]) -> Result<()> {
    let seed = match arguments {
        [] => DEFAULT_SEED,
        ["--seed", seed] if seed.parse::<u64>().is_ok() => seed,
        _ => {
            return Err(Failure::usage(format!(
                "unexpected arguments: {}\n\n{HELP}",
                arguments.join(" ")
            )));
        }
    };

    let missing = missing_tools()?;
    ensure(missing.is_empty(), || missing.join("\n"))?;
    run(seed)
}

/// The step `pico-lint`. Returns what is missing for it.
pub(crate) fn lint() -> Result<Vec<String>> {
    succeed(&mut project_cargo("fmt --check"))?;

    let missing = without_target(TARGET)?;
    if missing.is_none() {
        succeed(&mut project_cargo("clippy --release --locked -- -D warnings"))?;
    }
    Ok(missing.into_iter().collect())
}

/// The step `pico`. Returns what is missing for it.
pub(crate) fn check() -> Result<Vec<String>> {
    let missing = missing_tools()?;
    if missing.is_empty() {
        run(DEFAULT_SEED)?;
    }
    Ok(missing)
}

fn missing_tools() -> Result<Vec<String>> {
    let mut missing: Vec<String> = without_target(TARGET)?.into_iter().collect();
    if !is_installed("node") || !is_installed("npm") {
        missing.push("Node.js or npm is not installed (https://nodejs.org has both)".to_owned());
    }
    Ok(missing)
}

fn build_directory() -> PathBuf {
    workspace().join(target_dir()).join("pico")
}

fn project_cargo(arguments: &str) -> Command {
    let mut command = cargo(arguments);
    command
        .current_dir(workspace().join(PROJECT))
        .env("CARGO_TARGET_DIR", build_directory());

    // These would override the project's own configuration.
    for name in [
        "RUSTFLAGS",
        "CARGO_ENCODED_RUSTFLAGS",
        "CARGO_BUILD_TARGET",
        "DEFMT_LOG",
    ] {
        command.env_remove(name);
    }
    command
}

fn run(seed: &str) -> Result<()> {
    let rig = build_directory().join("rig");
    // The copy keeps node_modules out of the source tree.
    copy_files(&workspace().join("tests/pico"), &rig).during("copying the emulator rig")?;
    let install = [
        "ci",
        "--prefer-offline",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
    ];
    succeed(Command::new("npm").args(install).current_dir(&rig))?;

    succeed(&mut project_cargo("build --release --locked"))?;
    let image = build_directory().join(TARGET).join("release/ostrakon-pico");
    succeed(Command::new("node").arg(rig.join("main.js")).arg(image).arg(seed))
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
