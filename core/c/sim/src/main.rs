//! `ostrakon-sim` runs a C firmware through standard scenarios on `ostrakon-testkit`.
//!
//! The firmware is a shared object. It takes `devices` and the whole C API from this program, which works because
//! that API has no global state. So the test kit observes a C kit just as it does a Rust one.

#[cfg(not(target_os = "linux"))]
compile_error!("ostrakon-sim needs a Linux host");

mod devices;
mod firmware;
mod options;
mod scenarios;

use std::io::{self, Write};
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;

use clap::Parser;

use options::Options;
use scenarios::Bench;

/// The same as clap's.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let options = Options::parse();
    let bench = match Bench::new(&options) {
        Ok(bench) => bench,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(EXIT_USAGE);
        }
    };

    // The test kit reports a failure by a panic, whose place in the Rust sources would only mislead.
    panic::set_hook(Box::new(|info| {
        let message = info.payload_as_str().unwrap_or_default();
        let _ = writeln!(io::stderr(), "error: {message}");
    }));

    if let Some(cut) = std::env::var_os("OSTRAKON_CUT") {
        eprintln!("note: OSTRAKON_CUT is set, so power-cuts runs only the cut {cut:?}");
    }

    for scenario in options.scenarios() {
        let run_all = || {
            for seed in options.seeds() {
                scenario.run(&bench, seed);
            }
        };
        let has_passed = panic::catch_unwind(AssertUnwindSafe(run_all)).is_ok();

        // The exit code has the result even if nobody reads this.
        let _ = writeln!(
            io::stdout(),
            "{scenario}: {}",
            if has_passed { "ok" } else { "FAILED" }
        );
        if !has_passed {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
