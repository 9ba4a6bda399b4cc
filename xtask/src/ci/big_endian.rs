//! Checks that a big-endian host reads and writes the same bytes. Core's tests of formats,
//! checksums, sessions and frozen volumes are built for s390x (IBM Z) and run by QEMU.

use std::process::Command;

use ostrakon_harness::failure::Result;
use ostrakon_harness::skipped;

use crate::cargo::{cargo, is_there, succeed};

const TARGET: &str = "s390x-unknown-linux-gnu";
/// The linker, and the emulators that run programs of that machine.
const LINKER: &str = "s390x-linux-gnu-gcc";
const RUNNERS: [&str; 2] = ["qemu-s390x-static", "qemu-s390x"];
/// Where Debian's cross compiler has its libraries.
const LIBRARIES: &str = "/usr/s390x-linux-gnu";

/// The unit tests that check bytes.
const FILTERS: [&str; 3] = ["format::", "checksum::", "session::handshake::"];

/// Returns what is missing.
pub(super) fn check() -> Result<Vec<String>> {
    let Some(runner) = RUNNERS.into_iter().find(|program| is_there(program)) else {
        return Ok(vec![missing("qemu-s390x", "apt-get install qemu-user-static")]);
    };
    if !is_there(LINKER) {
        return Ok(vec![missing(
            LINKER,
            "apt-get install gcc-s390x-linux-gnu libc6-dev-s390x-cross",
        )]);
    }
    if let Some(reason) = skipped::without_target(TARGET)? {
        return Ok(vec![format!("big-endian bytes: {reason}")]);
    }
    let runner = format!("{runner} -L {LIBRARIES}");
    succeed(test(&runner).arg("--lib").arg("--").args(FILTERS))?;
    succeed(test(&runner).args(["--test", "frozen"]))?;
    Ok(Vec::new())
}

fn test(runner: &str) -> Command {
    let mut command = cargo(["test", "--package", "ostrakon-core", "--target", TARGET]);
    command
        .env("CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_LINKER", LINKER)
        .env("CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_RUNNER", runner)
        // Optimizing would take longer than these tests run.
        .args(["--config", "profile.dev.package.ostrakon-core.opt-level=0"]);
    command
}

fn missing(what: &str, how: &str) -> String {
    format!("big-endian bytes: {what} for {TARGET} is not here ({how})")
}
