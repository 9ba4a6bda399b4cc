//! Core and its optional parts build for bare targets, which have no std. The steps `size`, `qemu` and
//! `firmware` build core for three more targets. `size` also shows that core links no alloc: its probe
//! has no allocator.

use ostrakon_harness::failure::Result;
use ostrakon_harness::skipped;

use crate::cargo::{cargo, succeed};

/// 32 bits without atomic operations, and 64 bits.
const TARGETS: [&str; 2] = ["thumbv6m-none-eabi", "aarch64-unknown-none"];

/// Returns the targets that are not installed.
pub(super) fn check() -> Result<Vec<String>> {
    let (mut installed, mut skipped) = (Vec::new(), Vec::new());
    for target in TARGETS {
        match skipped::without_target(target)? {
            None => installed.extend(["--target", target]),
            Some(reason) => skipped.push(reason),
        }
    }
    // A plain client, without elections.
    lint(&["--no-default-features"])?;
    if !installed.is_empty() {
        lint(&installed)?;
        // What tells events to the crates `log` and `defmt`.
        lint(&[&installed[..2], &["--features", "log,defmt"]].concat())?;
    }
    Ok(skipped)
}

fn lint(arguments: &[&str]) -> Result<()> {
    let mut command = cargo(["clippy", "--package", "ostrakon-core"]);
    succeed(command.args(arguments).args(["--", "-D", "warnings"]))
}
