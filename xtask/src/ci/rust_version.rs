//! Checks that the README states the minimum Rust version of the workspace and its dependencies.

use ostrakon_harness::cargo::{cargo, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::output;
use serde_json::Value;

pub(super) fn check() -> Result<()> {
    let mut command =
        cargo("metadata --format-version 1 --locked --all-features --filter-platform host-tuple");
    let metadata: Value = serde_json::from_str(&output(&mut command)?).during("reading cargo's metadata")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let needs = packages.filter_map(|package| {
        Some((
            minor(package["rust_version"].as_str()?)?,
            package["name"].as_str()?,
        ))
    });
    let (needed, package) = needs.max().unwrap_or_default();
    let readme = std::fs::read_to_string(workspace().join("README.md")).during("reading README.md")?;
    ensure(readme.contains(&format!("Rust 1.{needed} ")), || {
        format!("{package} needs Rust 1.{needed}, but README.md names another version")
    })
}

/// The 91 of `1.91.0`.
fn minor(version: &str) -> Option<u32> {
    version.split('.').nth(1)?.parse().ok()
}
