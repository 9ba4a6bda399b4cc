//! Checks the minimum Rust versions that the manual states. The README's covers the whole workspace and its
//! dependencies. The install guide's covers only the Linux programs, and is that of their manifest.

use ostrakon_harness::cargo::{cargo, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::output;
use serde_json::Value;

const LINUX: &str = "ostrakon-linux";

/// A package that declares a minimum Rust version.
#[derive(Clone, Copy, Default)]
struct Package<'a> {
    name: &'a str,
    version: &'a str,
    rust_minor: u32,
}

pub(super) fn check() -> Result<()> {
    let mut command =
        cargo("metadata --format-version 1 --locked --all-features --filter-platform host-tuple");
    let metadata: Value = serde_json::from_str(&output(&mut command)?).during("reading cargo's metadata")?;
    let listed = metadata["packages"].as_array().into_iter().flatten();
    let packages: Vec<_> = listed.filter_map(package).collect();

    let newest = packages.iter().max_by_key(|package| package.rust_minor);
    check_page("README.md", newest.copied().unwrap_or_default())?;

    let linux = packages.iter().find(|package| package.name == LINUX);
    let linux = linux.copied().unwrap_or_default();
    check_page("docs/install.md", linux)?;

    // The metadata merges the features of all members, so it cannot tell what one of them needs.
    let arguments = format!("tree --locked --package {LINUX} --all-features --edges no-dev --prefix none");
    let tree = output(&mut cargo(&arguments))?;
    for newer in packages
        .iter()
        .filter(|package| package.rust_minor > linux.rust_minor)
    {
        let dependency = format!("{} v{}", newer.name, newer.version);
        ensure(!tree.lines().any(|line| line.starts_with(&dependency)), || {
            format!(
                "{dependency} needs Rust 1.{}, but {LINUX} depends on it and declares 1.{}",
                newer.rust_minor, linux.rust_minor
            )
        })?;
    }
    Ok(())
}

fn check_page(page: &str, package: Package<'_>) -> Result<()> {
    let text = std::fs::read_to_string(workspace().join(page)).during(page)?;
    let needed = format!("Rust 1.{} ", package.rust_minor);
    ensure(text.contains(&needed), || {
        format!(
            "{} needs {needed}or later, but {page} names another version",
            package.name
        )
    })
}

fn package(metadata: &Value) -> Option<Package<'_>> {
    Some(Package {
        name: metadata["name"].as_str()?,
        version: metadata["version"].as_str()?,
        rust_minor: minor(metadata["rust_version"].as_str()?)?,
    })
}

/// The 91 of `1.91.0`.
fn minor(version: &str) -> Option<u32> {
    version.split('.').nth(1)?.parse().ok()
}
