//! Checks our dependencies with cargo-deny: their licences, sources and known vulnerabilities
//! (`deny.toml`).

use std::process::Command;

use ostrakon_harness::failure::Result;

use crate::cargo::{cargo, is_there, output, succeed};

/// Workspaces with their own lock file.
const WORKSPACES: [&str; 3] = [
    "Cargo.toml",
    "platform-qemu/Cargo.toml",
    "platform-qemu/firmware/Cargo.toml",
];

/// Returns what is missing.
pub(super) fn check() -> Result<Vec<String>> {
    if !is_there("cargo-deny") {
        let how = "`cargo install --locked cargo-deny`; .ci/run installs it from PyPI";
        return Ok(vec![format!("everything: cargo-deny is not here ({how})")]);
    }
    for workspace in WORKSPACES {
        succeed(deny(workspace).args(["check", "licenses", "bans", "sources"]))?;
    }
    // An old list would miss the newest vulnerabilities.
    if let Err(failure) = output(deny(WORKSPACES[0]).args(["fetch", "db"])) {
        eprintln!("{failure}");
        return Ok(vec![
            "known vulnerabilities: the list of advisories (github.com/RustSec/advisory-db) cannot be fetched here"
                .to_owned(),
        ]);
    }
    for workspace in WORKSPACES {
        succeed(deny(workspace).args(["check", "advisories"]))?;
    }
    Ok(Vec::new())
}

fn deny(workspace: &str) -> Command {
    cargo(["deny", "--config", "deny.toml", "--manifest-path", workspace])
}
