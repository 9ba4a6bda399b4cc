//! Reports tests that could not run on this machine.
//!
//! `cargo test` hides the output of passing tests. So the reasons go to a file, which `cargo xtask
//! test` names in the environment. It prints them when all tests are done.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::failure::{During, Result};

/// Environment variable that names the file of reasons.
pub const FILE_VARIABLE: &str = "OSTRAKON_SKIPPED_FILE";

static COUNT: AtomicUsize = AtomicUsize::new(0);

/// How many tests this process has skipped so far.
pub fn count() -> usize {
    COUNT.load(Ordering::Relaxed)
}

/// Notes that `test` was skipped, and why. The caller then returns.
pub fn note(test: &str, reason: &str) {
    COUNT.fetch_add(1, Ordering::Relaxed);
    let line = format!("{test}: {reason}");
    if let Some(path) = std::env::var_os(FILE_VARIABLE) {
        // One test may note several reasons, and several tests the same one.
        let thread = std::thread::current();
        let line = format!(
            "{} {:?}\t{}",
            std::process::id(),
            thread.id(),
            line.replace('\n', " ")
        );
        let written = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            // One write, because tests in other threads append to the same file.
            .and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        if let Err(error) = written {
            eprintln!("cannot record it in {}: {error}", path.display());
        }
    } else {
        // `cargo test` captures `eprintln!`, and would show only `ok`.
        let _ = std::io::stderr().write_all(format!("SKIPPED {line}\n").as_bytes());
    }
}

/// The number of tests in a file of reasons, and the different reasons in it.
pub fn read(text: &str) -> (usize, BTreeSet<&str>) {
    let (tests, reasons): (BTreeSet<&str>, _) = text.lines().filter_map(|line| line.split_once('\t')).unzip();
    (tests.len(), reasons)
}

/// Why nothing can be built for `target` here, and what to do. `None` if its libraries are
/// installed.
pub fn without_target(target: &str) -> Result<Option<String>> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let arguments = ["--print", "target-libdir", "--target", target];
    let output = Command::new(rustc)
        .args(arguments)
        .output()
        .during("running rustc")?;
    let is_present = Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir();
    Ok((!is_present).then(|| format!("{target} is not installed (rustup target add {target})")))
}
