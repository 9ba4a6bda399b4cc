//! `cargo xtask test`: builds all tests once, and runs the test binaries in parallel.

mod failures;
mod suite;
mod totals;

use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use ostrakon_harness::cargo::{build_etcd_client, cargo, without_protoc};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{follow, with_background};
use ostrakon_harness::skipped;
use tempfile::NamedTempFile;

use suite::{Class, Suite};
pub(crate) use totals::Totals;

pub(crate) const HELP: &str = "\
cargo xtask test [--all]
cargo xtask test ARGUMENTS OF cargo test

Builds the tests, and runs them side by side. Prints one line per suite, why tests were skipped, and
each failure with the command that repeats it. The whole output is in target/test-logs.

  --all   also long searches and waits (modules named `slow`), tests that need root, tests that
          build the C library, and tests with short timeouts, which need an idle machine. Searches
          have their full size

Other arguments go to `cargo test --workspace`, which runs one suite after the other.
";

const INCLUDE_IGNORED: &str = "--include-ignored";

/// Which classes of tests run, and how large their searches are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Quick,
    /// `Quick`, and the tests that need root or an idle machine.
    Merge,
    All,
}

/// What a run has found.
pub(crate) struct Report {
    pub(crate) totals: Totals,
    /// An error if a suite has failed.
    pub(crate) outcome: Result<()>,
}

pub(crate) fn command(arguments: &[&str]) -> Result<()> {
    let report = match arguments {
        [] => run(Extent::Quick)?,
        ["--all"] => run(Extent::All)?,
        _ => through_cargo(arguments)?,
    };
    println!("\n{}", report.totals);
    report.outcome
}

/// Runs the suites in four parallel lanes, then those that need the machine to themselves.
pub(crate) fn run(extent: Extent) -> Result<Report> {
    let started = Instant::now();
    let (binary, suites) = suite::build()?;
    let build_time = started.elapsed();

    let totals = Mutex::new(Totals::default());
    let failed = Mutex::new(Vec::new());
    let lane = |class: Class| {
        for suite in suites.iter().filter(|suite| suite.class == class) {
            if let Err(failure) = run_suite(suite, extent, &binary, &totals) {
                failed
                    .lock()
                    .expect("no lane panics")
                    .push(format!("{}: {failure}", suite.name));
            }
        }
    };

    // All at the same priority: on a busy machine, a lower one would get next to no CPU time.
    thread::scope(|scope| {
        for class in [Class::Root, Class::Light, Class::Plain] {
            scope.spawn(move || lane(class));
        }
        lane(Class::Computing);
        if extent == Extent::Quick {
            lane(Class::Simulating);
        }
        lane(Class::Compiling);
        if extent == Extent::All && without_protoc().is_none() {
            // Only to overlap with the other lanes. Its test builds it again, and reports a failure.
            let _ = build_etcd_client();
        }
    });

    // The timed tests run one at a time and mostly wait, so the simulations take the CPU time that they leave.
    let simulate = || {
        if extent != Extent::Quick {
            lane(Class::Simulating);
        }
    };
    with_background(|| lane(Class::Timed), simulate);

    let totals = totals.into_inner().expect("no lane panics");
    let test_time = started.elapsed() - build_time;
    println!(
        "The build took {} s, and the tests {} s.",
        build_time.as_secs(),
        test_time.as_secs()
    );

    let failed = failed.into_inner().expect("no lane panics");
    let outcome = ensure(failed.is_empty(), || failed.join("\n"));
    Ok(Report { totals, outcome })
}

/// Runs a suite, and prints its line.
fn run_suite(suite: &Suite, extent: Extent, binary: &Path, totals: &Mutex<Totals>) -> Result<()> {
    let selected = suite.select(extent);
    let left_out = suite.count_left_out(selected.as_ref())?;
    totals.lock().expect("no lane panics").left_out += left_out;
    let Some(suite) = selected else {
        return Ok(());
    };

    let started = Instant::now();
    let reasons = new_reasons()?;
    let (status, text) = suite.run(extent, binary, reasons.path())?;

    let mut own = Totals::default();
    for line in text.lines() {
        own.add(line);
    }
    own.add_skips(&read(reasons.path())?);
    if !status.success() {
        let failures = failures::describe(&suite.name, &suite.selector, &text);
        own.add_failures(&format!("{failures}  log: {}\n", suite.log().display()));
    }

    let verdict = if status.success() { "ok" } else { "FAILED" };
    let seconds = started.elapsed().as_secs();
    println!("{verdict:6} {seconds:4} s  {:40} {}", suite.name, own.counts());
    totals.lock().expect("no lane panics").merge(own);
    ensure(status.success(), || format!("ended with {status}"))
}

fn through_cargo(arguments: &[&str]) -> Result<Report> {
    let reasons = new_reasons()?;
    let mut command = cargo("test --workspace --no-fail-fast");
    command
        .args(arguments)
        .env(skipped::FILE_VARIABLE, reasons.path());
    if !arguments
        .iter()
        .any(|word| ["--ignored", INCLUDE_IGNORED].contains(word))
    {
        command
            .args((!arguments.contains(&"--")).then_some("--"))
            .arg(INCLUDE_IGNORED);
    }

    let mut totals = Totals::default();
    let outcome = follow(&mut command, |line| totals.add(line));
    totals.add_skips(&read(reasons.path())?);
    Ok(Report { totals, outcome })
}

/// Creates the file in which tests record their skip reasons.
fn new_reasons() -> Result<NamedTempFile> {
    NamedTempFile::new().during("making a temporary file")
}

fn read(reasons: &Path) -> Result<String> {
    std::fs::read_to_string(reasons).during(format!("reading {}", reasons.display()))
}
