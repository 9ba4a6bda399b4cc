//! Commands that build and run another program of this repository. Options are passed on to it, and
//! it answers `--help` itself.

use std::ffi::OsString;
use std::process::{Command, ExitCode, Stdio};

use ostrakon_harness::failure::{During, Result};

use crate::cargo::{cargo, ostrakon_binary, output, pass_on, words, workspace};

/// Runs the program of a command.
pub(crate) fn run(name: &str, arguments: Vec<OsString>) -> Result<ExitCode> {
    let mut command = match name {
        "sim" | "model" => search(name, &arguments)?,
        // Help needs no optimized build.
        "bench" if !arguments.iter().any(|word| word == "--help" || word == "-h") => {
            let mut command = cargo(["run", "--quiet", "--release", "--bin", "ostrakon-bench", "--"]);
            command.env("OSTRAKON_BINARY", ostrakon_binary(true)?);
            command
        }
        "package" => {
            let mut command = Command::new("sh");
            command.arg(workspace().join("platform-linux/packaging/build-deb.sh"));
            command
        }
        _ => measure(name),
    };
    let status = command.args(arguments).status();
    Ok(pass_on(status.during(format!("running {}", words(&command)))?))
}

/// Runs a measurement as a step of CI. Returns what it could not check.
pub(crate) fn check(name: &str) -> Result<Vec<String>> {
    let told = output(measure(name).arg("--check").stderr(Stdio::inherit()))?;
    eprint!("{told}");
    let skipped = told.lines().filter_map(|line| line.strip_prefix("SKIPPED "));
    Ok(skipped.map(str::to_owned).collect())
}

/// `size` and `counts`, in the build of the tests: what has grown there has grown in every build.
fn measure(name: &str) -> Command {
    cargo(["run", "--quiet", "--bin", &format!("ostrakon-{name}"), "--"])
}

/// The simulator and the exhaustive search, in optimized builds.
fn search(name: &str, arguments: &[OsString]) -> Result<Command> {
    let package = if name == "sim" {
        "ostrakon-tests"
    } else {
        "ostrakon-model"
    };
    let mut command = cargo([
        "run",
        "--quiet",
        "--profile",
        "sim",
        "--bin",
        name,
        "--package",
        package,
    ]);
    command.arg("--manifest-path").arg(workspace().join("Cargo.toml"));
    // Rules can be left out only of a core that was built with this feature.
    if name == "sim"
        && arguments
            .iter()
            .any(|word| word.to_string_lossy().starts_with("--rules-off"))
    {
        command.arg("--features=rules-off");
    }
    // Optimizes for this processor, with keys that cost no time. That changes the speed of a run and
    // nothing else.
    let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    command
        .arg("--")
        .env(
            "RUSTFLAGS",
            format!("{flags} -Ctarget-cpu=native --cfg ostrakon_sim"),
        )
        // The program writes its files to the user's current folder.
        .current_dir(std::env::current_dir().during("asking for the current folder")?);
    Ok(command)
}
