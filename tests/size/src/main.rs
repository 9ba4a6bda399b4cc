//! `cargo xtask size`: measures ostrakon's code, RAM and stack use on bare-metal targets, by analysing
//! the *probe*, a dummy firmware in `tests/size/probe`.
//!
//! - `build`: builds the probe for each target that is installed.
//! - `program`: finds the parts of the library that the probe's entry points reach.
//! - `table`: records the results in `docs/benchmarks.md`, and checks for regressions.

#![forbid(unsafe_code)]

mod build;
mod program;
mod table;

use std::process::ExitCode;

use build::{BUDGET_TARGET, TARGETS, Variant};
use ostrakon_harness::skipped;
use table::Row;

const HELP: &str = "\
cargo xtask size [--write [TARGET...] | --check | --parts TARGET]

Measures a voter, a plain client and an elector on each bare target that is installed. On
thumbv7em it also measures the voter and the plain client with the store, a voter with the
serial link, an elector on shared memory, and an elector that formats its disk. The programs in
Rust use the kit.

                     print the table
  --write [TARGET..] write it to docs/benchmarks.md, for all targets or the named ones
  --check            fail if the elector, the voter or the store for thumbv7em has grown by more than
                     2 % over docs/benchmarks.md, or exceeds its budget
  --parts TARGET     list the largest functions and the deepest call chains
";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Exit code after a usage error, the same as clap's.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match args[..] {
        [] => measure(&TARGETS, &Variant::ALL).map(drop),
        ["--write"] => measure(&TARGETS, &Variant::ALL).and_then(|rows| table::write(&rows)),
        ["--write", ref targets @ ..] => measure(targets, &Variant::ALL).and_then(|rows| table::write(&rows)),
        ["--check"] => measure(&[BUDGET_TARGET], &Variant::CHECKED).and_then(|rows| table::check(&rows)),
        ["--parts", target] => parts(target),
        ["--help" | "-h"] => {
            print!("{HELP}");
            Ok(())
        }
        _ => {
            eprintln!("error: unknown arguments: {}\n\n{HELP}", args.join(" "));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Prints each variant's largest functions and constants, and its deepest call chains.
fn parts(target: &str) -> Result<()> {
    if let Some(reason) = skipped::without_target(target)? {
        return Err(reason.into());
    }
    for variant in Variant::ALL {
        let library = build::build_probe(target, variant)?;
        println!("{target}, {}", variant.name());
        print!("{}", program::parts(&std::fs::read(&library)?)?);
    }
    Ok(())
}

/// Measures the variants on each installed target, and reports the targets that are missing.
fn measure(targets: &[&str], variants: &[Variant]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for &target in targets {
        if let Some(reason) = skipped::without_target(target)? {
            println!("SKIPPED {reason}");
            continue;
        }
        for &variant in variants.iter().filter(|variant| variant.is_listed_for(target)) {
            let library = build::build_probe(target, variant)?;
            let size = program::measure(&std::fs::read(&library)?)
                .map_err(|error| format!("{}: {error}", library.display()))?;
            rows.push(Row {
                target: target.to_owned(),
                variant: variant.name().to_owned(),
                compiler: build::compiler_version()?,
                size,
            });
        }
    }
    if rows.is_empty() {
        println!("SKIPPED everything: no bare-metal target is available");
    }
    print!("{}", table::to_markdown(&rows));
    Ok(rows)
}
