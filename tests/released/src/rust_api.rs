//! The public Rust items of the released commit against today's, and its examples.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_folder, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{is_there, succeed};
use ostrakon_harness::released::{self, VERSION_0_1_0};

use crate::signatures;

/// Each library with its folder, and the features that show its interface.
const LIBRARIES: [(&str, &str, &[&str]); 4] = [
    ("ostrakon-core", "core", &[]),
    ("ostrakon-c", "core/c", &["store"]),
    (
        "ostrakon-kit",
        "core/kit",
        &["voter", "store", "blocking", "virtio", "counter", "tcp", "link"],
    ),
    ("ostrakon-linux", "platform-linux", &[]),
];
const EXAMPLES: [&str; 3] = [
    "core/examples/no_network.rs",
    "core/examples/two_controllers.rs",
    "platform-linux/examples/follow_leader.rs",
];

pub(crate) fn check() -> Result<()> {
    let sources = released::sources(VERSION_0_1_0)?;
    let (old, new) = (
        describe(&sources, &sources, "released")?,
        describe(&sources, &workspace(), "today")?,
    );
    let has_semver_checks = is_there("cargo-semver-checks");
    if !has_semver_checks {
        println!(
            "SKIPPED the further rules of cargo-semver-checks (cargo install --locked cargo-semver-checks)"
        );
    }
    for (name, _) in libraries_of(&sources) {
        let [old, new] = [&old, &new].map(|folder| folder.join(format!("{}.json", name.replace('-', "_"))));
        let lost = Vec::from_iter(&signatures::read(&old)? - &signatures::read(&new)?);
        ensure(lost.is_empty(), || {
            format!("released in {name}, but gone or changed:\n{}", lost.join("\n"))
        })?;
        if has_semver_checks {
            // No version number allows a break.
            let mut command = cargo("semver-checks --release-type minor --baseline-rustdoc");
            succeed(command.arg(old).arg("--current-rustdoc").arg(new))?;
        }
    }
    compile_examples(&sources)
}

/// The libraries that a release had, with their features.
fn libraries_of(release: &Path) -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    let had = LIBRARIES
        .into_iter()
        .filter(|(_, folder, _)| release.join(folder).is_dir());
    had.map(|(name, _, features)| (name, features))
}

fn build_folder() -> PathBuf {
    target_folder().join("api")
}

/// All builds of this check share their dependencies. Only nightly features give rustdoc's JSON.
fn cargo_in(folder: &Path, arguments: &str) -> Command {
    let mut command = cargo(arguments);
    command
        .current_dir(folder)
        .env("CARGO_TARGET_DIR", build_folder())
        .env("RUSTC_BOOTSTRAP", "1");
    // Cargo would add up the settings of the checkout and of the released sources within it.
    command.env("RUSTFLAGS", "--cap-lints=allow");
    command
}

/// Returns a folder with rustdoc's JSON of each library that `release` had.
fn describe(release: &Path, sources: &Path, name: &str) -> Result<PathBuf> {
    let (made, kept) = (build_folder().join("doc"), build_folder().join(name));
    // Without its output, cargo runs rustdoc again.
    for folder in [&made, &kept].into_iter().filter(|folder| folder.exists()) {
        fs::remove_dir_all(folder).during(format!("removing {}", folder.display()))?;
    }
    let mut command = cargo_in(sources, "doc --locked --lib --no-deps");
    for (name, features) in libraries_of(release) {
        command.arg(format!("--package={name}"));
        command.args(
            features
                .iter()
                .map(|feature| format!("--features={name}/{feature}")),
        );
    }
    succeed(command.env(
        "RUSTDOCFLAGS",
        "-Zunstable-options --output-format=json --cap-lints=allow",
    ))?;
    fs::rename(&made, &kept).during("keeping the descriptions")?;
    Ok(kept)
}

fn compile_examples(sources: &Path) -> Result<()> {
    let (folder, today) = (build_folder().join("examples"), workspace());
    let mut manifest = format!(
        "[workspace]\n[package]\nname = 'examples'\nedition = '2024'\n[dependencies]\n\
         ostrakon-core.path = '{0}/core'\nostrakon-linux.path = '{0}/platform-linux'\n\
         ostrakon-kit = {{ path = '{0}/core/kit', features = ['voter', 'blocking'] }}\n",
        today.display()
    );
    for (number, path) in EXAMPLES.iter().enumerate() {
        manifest += &format!(
            "[[bin]]\nname = 'example{number}'\npath = '{}'\n",
            sources.join(path).display()
        );
    }
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(folder.join("Cargo.toml"), manifest))
        .and_then(|()| fs::copy(today.join("Cargo.lock"), folder.join("Cargo.lock")))
        .during("writing a package of the examples")?;
    succeed(&mut cargo_in(&folder, "check --offline"))?;
    let mut cc = Command::new("cc");
    cc.args(["-fsyntax-only", "-Werror", "-DOSTRAKON_STORE", "-I"])
        .arg(today.join("core/c/include"));
    succeed(cc.arg(sources.join("core/c/examples/two_controllers.c")))
}
