//! `cargo xtask fuzz`: searches for inputs that break core, guided by coverage.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use lexopt::{Arg, ValueExt};
use ostrakon_harness::failure::{During, Failure, Result, demand, ensure};

use crate::cargo::{cargo, output, succeed, target_folder, words, workspace};

const HELP: &str = "\
cargo xtask fuzz [TARGET …] [--minutes M]

Searches for inputs that break the named targets, or all of them. The coverage of core guides the
search. Each target takes M minutes (1 unless given), one after the other.

  blocks    damaged blocks of each kind, with a correct checksum
  messages  damaged greetings, welcomes and frames in a stream, with a correct checksum
  image     mounts of a whole device that is damaged, forged or cut short
  cluster   sequences of operations on the mounts of one device

The search keeps its corpus in target/fuzz/corpus. An input that breaks a target is printed as a line.
Add this line to tests/fuzz/corpus/TARGET.txt, and the ordinary tests run it too.

Needs a C++ compiler for libFuzzer (Debian: apt-get install --yes g++).
";

/// The targets, as `ostrakon-fuzz` calls them.
const TARGETS: [&str; 4] = ["blocks", "messages", "image", "cluster"];

/// Flags that instrument the code for libFuzzer, as cargo-fuzz does, but for the stable compiler.
/// There is no sanitizer, because the code has no `unsafe`. Assertions and overflow checks stay on.
const FLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares -Cdebug-assertions -Coverflow-checks -Ccodegen-units=1";

/// Longest input, in bytes.
const LENGTH_MAX: u32 = 4_096;

pub(crate) fn run(arguments: Vec<OsString>) -> Result<ExitCode> {
    let (mut targets, mut minutes) = (Vec::new(), 1.0_f64);
    let mut parser = lexopt::Parser::from_args(arguments);
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            Arg::Long("minutes") => {
                minutes = parser.value()?.parse()?;
                demand(minutes > 0.0, || {
                    format!("--minutes {minutes}: expected a number above 0, such as 0.5")
                })?;
            }
            Arg::Value(name) => targets.push(known(&name.to_string_lossy())?),
            other => return Err(other.unexpected().into()),
        }
    }
    if targets.is_empty() {
        targets.extend(TARGETS);
    }
    let compiler = Command::new("c++").arg("--version").output();
    ensure(compiler.is_ok_and(|output| output.status.success()), || {
        "missing: c++, with which libFuzzer is built. On Debian: apt-get install --yes g++".to_owned()
    })?;
    let program = build()?;
    let mut found = Vec::new();
    for target in targets {
        found.extend(search(&program, target, minutes)?);
    }
    ensure(found.is_empty(), || found.join("\n"))?;
    Ok(ExitCode::SUCCESS)
}

fn known(name: &str) -> Result<&'static str> {
    let target = TARGETS.into_iter().find(|target| *target == name);
    target.ok_or_else(|| Failure::usage(format!("there is no target {name}\n\n{HELP}")))
}

fn folder() -> PathBuf {
    target_folder().join("fuzz")
}

/// Builds the program with libFuzzer. It has its own target folder, because other flags would
/// rebuild everything each time.
fn build() -> Result<PathBuf> {
    let version = output(Command::new("rustc").arg("-vV"))?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    let host = host.ok_or_else(|| Failure::new(format!("rustc -vV names no host: {version}")))?;
    let mut command = cargo([
        "build",
        "--release",
        "--package",
        "ostrakon-fuzz",
        "--features",
        "guided",
    ]);
    // With `--target`, the flags do not apply to build scripts.
    command.args(["--bin", "guided", "--target", host, "--target-dir"]);
    succeed(command.arg(folder()).env("RUSTFLAGS", FLAGS))?;
    Ok(folder().join(host).join("release/guided"))
}

/// Searches with one target. Returns a description of what broke it.
fn search(program: &Path, target: &str, minutes: f64) -> Result<Option<String>> {
    let corpus = folder().join("corpus").join(target);
    let found = folder().join(format!("found-{target}"));
    std::fs::create_dir_all(&corpus).during(format!("making {}", corpus.display()))?;
    plant(target, &corpus)?;
    let _ = std::fs::remove_file(&found);
    eprintln!("== {target}: {minutes} minutes");
    let mut command = Command::new(program);
    command
        .arg(&corpus)
        .arg(format!("-max_total_time={}", (minutes * 60.0).ceil()))
        .arg(format!("-max_len={LENGTH_MAX}"))
        .arg(format!("-exact_artifact_path={}", found.display()))
        .args(["-print_final_stats=1", "-timeout=60"])
        .env("OSTRAKON_FUZZ_TARGET", target);
    let status = command.status().during(format!("running {}", words(&command)))?;
    if status.success() {
        return Ok(None);
    }
    let input = std::fs::read(&found).during(format!(
        "{target} ended with {status}; reading {}",
        found.display()
    ))?;
    Ok(Some(format!(
        "{target} is broken by this line for tests/fuzz/corpus/{target}.txt:\n{}",
        hexadecimal(&input)
    )))
}

/// Writes the inputs of the repository into the folder that libFuzzer reads.
fn plant(target: &str, corpus: &Path) -> Result<()> {
    let kept = workspace().join(format!("tests/fuzz/corpus/{target}.txt"));
    let text = std::fs::read_to_string(&kept).during(format!("reading {}", kept.display()))?;
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    for (number, line) in lines.enumerate() {
        let input =
            bytes(line).ok_or_else(|| Failure::new(format!("{}: {line:?} is no input", kept.display())))?;
        let path = corpus.join(format!("kept-{number}"));
        std::fs::write(&path, input).during(format!("writing {}", path.display()))?;
    }
    Ok(())
}

fn hexadecimal(input: &[u8]) -> String {
    input.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(line: &str) -> Option<Vec<u8>> {
    let pair = |at: usize| u8::from_str_radix(line.get(at..at + 2)?, 16).ok();
    (0..line.len()).step_by(2).map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_come_back() {
        assert_eq!(bytes(&hexadecimal(&[0, 7, 0xff])), Some(vec![0, 7, 0xff]));
        assert_eq!(bytes("0"), None);
    }

    #[test]
    fn targets_are_those_that_the_help_tells_of() {
        assert!(
            TARGETS
                .iter()
                .all(|target| HELP.contains(&format!("\n  {target} ")))
        );
        assert!(known("blocks").is_ok() && known("bricks").is_err());
    }
}
