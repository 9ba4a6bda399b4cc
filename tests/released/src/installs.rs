//! The three ways to install. Each must give a program that formats, elects and keeps a key.

use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{run, succeed};
use ostrakon_released::Trial;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The crates that `ostrakon-linux` is built from.
const LINUX_PARTS: [&str; 12] = [
    "ostrakon-core",
    "ostrakon-mirror",
    "ostrakon-linux-shim",
    "ostrakon-sys",
    "ostrakon-offline",
    "ostrakon-supervisor",
    "ostrakon-fence",
    "ostrakon-host",
    "ostrakon-placement",
    "ostrakon-daemon",
    "ostrakon-cli",
    "ostrakon-etcd",
];

/// Every crate that is published.
fn crates() -> impl Iterator<Item = &'static str> {
    let others = ["ostrakon-linux", "ostrakon-c", "ostrakon-kit", "ostrakon-testkit"];
    LINUX_PARTS.into_iter().chain(others)
}

/// `install` gets an empty directory outside the checkout, and returns the program.
pub(crate) fn check(install: fn(&Path) -> Result<PathBuf>) -> Result<()> {
    let dir = tempfile::tempdir().during("creating a directory")?;
    let mut trial = Trial::new(&install(dir.path())?)?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store")?;
    let (_, serving) = trial.elect(2)?;
    trial.run("kv put IMAGE town Delphi")?;
    trial.cluster.kill(serving.node)?;
    let found = [trial.run("kv get IMAGE town")?, trial.run("--version")?];
    let expected = ["Delphi".to_owned(), format!("ostrakon {VERSION}")];
    ensure(found == expected, || {
        format!("found {found:?}, expected {expected:?}")
    })
}

/// Cargo without the settings of the checkout. The installs share their builds of dependencies.
fn cargo_in(dir: &Path, arguments: &str) -> Command {
    let mut command = cargo(arguments);
    command
        .current_dir(dir)
        .env("CARGO_TARGET_DIR", target_dir().join("installs"));
    command
}

pub(crate) fn from_git(dir: &Path) -> Result<PathBuf> {
    let url = format!("file://{}", workspace().display());
    succeed(cargo_in(dir, "install --locked --root . --git").args([&url, "ostrakon-linux"]))?;
    Ok(dir.join("bin/ostrakon"))
}

pub(crate) fn from_crates(dir: &Path) -> Result<PathBuf> {
    succeed(cargo("package --locked").args(crates().map(|name| format!("--package={name}"))))?;
    for name in crates().map(|name| format!("{name}-{VERSION}")) {
        let archive = target_dir().join(format!("package/{name}.crate"));
        succeed(Command::new("tar").arg("-xf").arg(archive).current_dir(dir))?;
        has_files(&dir.join(&name), &["README.md", "LICENSE-MIT", "LICENSE-APACHE"])?;
        let manifest = std::fs::read_to_string(dir.join(&name).join("Cargo.toml")).during(&name)?;
        for key in ["keywords", "categories", "[package.metadata.docs.rs]"] {
            ensure(manifest.contains(key), || format!("{name} lacks {key}"))?;
        }
    }
    // The packaged crates stand in for those of the registry.
    let patch = |name: &str| {
        let path = dir.join(format!("{name}-{VERSION}"));
        format!("--config=patch.crates-io.{name}.path='{}'", path.display())
    };
    let kit = dir.join(format!("ostrakon-kit-{VERSION}"));
    succeed(cargo_in(&kit, "check --all-features").arg(patch("ostrakon-core")))?;
    let testkit = dir.join(format!("ostrakon-testkit-{VERSION}"));
    succeed(cargo_in(&testkit, "check").args(["ostrakon-core", "ostrakon-kit"].map(patch)))?;
    let c_files = [
        "CMakeLists.txt",
        "cmake/firmware.toml",
        "cmake/ostrakon.pc.in",
        "tools/archive.rs",
    ];
    has_files(&dir.join(format!("ostrakon-c-{VERSION}")), &c_files)?;
    let mut install = cargo_in(
        dir,
        &format!("install --locked --root . --path ostrakon-linux-{VERSION}"),
    );
    succeed(install.args(LINUX_PARTS.map(patch)))?;
    Ok(dir.join("bin/ostrakon"))
}

pub(crate) fn from_debian(dir: &Path) -> Result<PathBuf> {
    succeed(
        Command::new("sh")
            .arg(workspace().join("platform-linux/packaging/build-deb.sh"))
            .arg(dir),
    )?;
    let package = format!(
        "ostrakon_{VERSION}_{}.deb",
        run("dpkg", &["--print-architecture"])?
    );
    succeed(
        Command::new("dpkg-deb")
            .args(["--extract", &package, "installed"])
            .current_dir(dir),
    )?;
    let usr = dir.join("installed/usr");
    let files = [
        "lib/systemd/system/ostrakon-run@.service",
        "share/man/man1/ostrakon.1.gz",
        "share/bash-completion/completions/ostrakon",
    ];
    has_files(&usr, &files)?;
    Ok(usr.join("bin/ostrakon"))
}

fn has_files(dir: &Path, names: &[&str]) -> Result<()> {
    names.iter().try_for_each(|name| {
        ensure(dir.join(name).is_file(), || {
            format!("{} lacks {name}", dir.display())
        })
    })
}

#[cfg(test)]
mod tests {
    use ostrakon_harness::processes::output;
    use serde_json::Value;

    use super::*;

    /// CI does not package, so it would miss a new crate.
    #[test]
    fn each_crate_that_is_published_is_packaged() -> Result<()> {
        let text = output(&mut cargo("metadata --no-deps --format-version 1"))?;
        let metadata: Value = serde_json::from_str(&text).unwrap();
        let packages = metadata["packages"].as_array().unwrap().iter();
        let published = packages.filter(|package| package["publish"].is_null());
        let names = published.map(|package| package["name"].as_str().unwrap());
        assert_eq!(
            names
                .filter(|name| !crates().any(|listed| listed == *name))
                .collect::<Vec<_>>(),
            [""; 0]
        );
        Ok(())
    }
}
