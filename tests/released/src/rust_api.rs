//! The public Rust items of released commits against today's, and their examples.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{is_installed, output, succeed};
use ostrakon_harness::released;
use serde_json::Value;

use crate::{reexports, signatures};

const LIBRARIES: [&str; 5] = [
    "ostrakon-core",
    "ostrakon-c",
    "ostrakon-kit",
    "ostrakon-linux",
    "ostrakon-linux-shim",
];

/// These features are for our own tests, or need symbols from a firmware.
const FEATURES_LEFT_OUT: [&str; 4] = ["testing", "rules-off", "panic-handler", "platform-checksum"];

const EXAMPLES: [&str; 3] = [
    "core/examples/no_network.rs",
    "core/examples/two_controllers.rs",
    "platform-linux/examples/follow_leader.rs",
];

/// What a release has promised: one line for each fact of a library.
struct Library {
    name: String,
    /// Its description by rustdoc.
    file: PathBuf,
    facts: BTreeSet<String>,
}

pub(crate) fn check(commits: &[&str]) -> Result<()> {
    let today = describe(&workspace(), "today")?;
    let has_semver_checks = is_installed("cargo-semver-checks");
    if !has_semver_checks {
        println!(
            "SKIPPED the further rules of cargo-semver-checks (cargo install --locked cargo-semver-checks)"
        );
    }
    for commit in commits {
        let sources = released::sources(commit)?;
        for old in describe(&sources, commit)? {
            let new = today.iter().find(|new| new.name == old.name);
            let new = new.ok_or_else(|| Failure::new(format!("{} of {commit} is gone", old.name)))?;
            let lost = signatures::lost(&old.facts, &new.facts).join("\n");
            ensure(lost.is_empty(), || {
                format!(
                    "released in {} of {commit}, but gone or changed:\n{lost}",
                    old.name
                )
            })?;
            println!(
                "{} of {commit}: {} API facts are unchanged",
                old.name,
                old.facts.len()
            );
            if has_semver_checks {
                // No version number allows a break.
                let mut command = cargo("semver-checks --release-type minor --baseline-rustdoc");
                succeed(command.arg(old.file).arg("--current-rustdoc").arg(&new.file))?;
            }
        }
        compile_examples(&sources)?;
    }
    Ok(())
}

/// The libraries in these sources, each with its features.
fn libraries(sources: &Path) -> Result<Vec<(String, Vec<String>)>> {
    let text = output(&mut cargo_in(sources, "metadata --no-deps --format-version 1"))?;
    let metadata: Value = serde_json::from_str(&text).during("reading cargo's metadata")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let found = packages.filter_map(|package| {
        let name = package["name"].as_str().filter(|name| LIBRARIES.contains(name))?;
        let features = package["features"].as_object()?.keys().cloned();
        Some((name.to_owned(), features.collect()))
    });
    Ok(found.collect())
}

fn build_dir() -> PathBuf {
    target_dir().join("api")
}

/// All builds of this check share their dependencies. Only nightly features give rustdoc's JSON.
fn cargo_in(dir: &Path, arguments: &str) -> Command {
    let mut command = cargo(arguments);
    command
        .current_dir(dir)
        .env("CARGO_TARGET_DIR", build_dir())
        .env("RUSTC_BOOTSTRAP", "1");
    // Cargo would merge the settings of the checkout and of the released sources within it.
    command.env("RUSTFLAGS", "--cap-lints=allow");
    command
}

/// Describes each library with all its features. `name` names the directory of the descriptions.
fn describe(sources: &Path, name: &str) -> Result<Vec<Library>> {
    let libraries = libraries(sources)?;
    let made = build_dir().join("doc");
    let kept = build_dir().join(name);
    // Without its output, cargo runs rustdoc again.
    for dir in [&made, &kept].into_iter().filter(|dir| dir.exists()) {
        fs::remove_dir_all(dir).during(format!("removing {}", dir.display()))?;
    }
    // Until the version is raised, cargo mistakes a release's builds for today's. All others depend on core.
    succeed(&mut cargo_in(sources, "clean --package ostrakon-core"))?;
    // One at a time. With `PACKAGE/FEATURE`, only a dependency of the kit's tests would get a feature.
    for (name, features) in &libraries {
        let shown = features
            .iter()
            .filter(|feature| !FEATURES_LEFT_OUT.contains(&feature.as_str()));
        let mut command = cargo_in(sources, &format!("doc --locked --lib --no-deps --package {name}"));
        command.args(shown.map(|feature| format!("--features={feature}")));
        succeed(command.env(
            "RUSTDOCFLAGS",
            "-Zunstable-options --output-format=json --cap-lints=allow",
        ))?;
    }
    fs::rename(&made, &kept).during("keeping the descriptions")?;
    let shim = kept.join("ostrakon_linux_shim.json");
    // Older releases have no shim.
    if shim.exists() {
        reexports::inline(&kept.join("ostrakon_linux.json"), &shim)?;
    }
    let read = |(name, features): (String, Vec<String>)| {
        let file = kept.join(format!("{}.json", name.replace('-', "_")));
        let mut facts = signatures::read(&file)?;
        facts.extend(features.iter().map(|feature| format!("feature {feature}")));
        Ok(Library { name, file, facts })
    };
    libraries.into_iter().map(read).collect()
}

fn compile_examples(sources: &Path) -> Result<()> {
    let dir = build_dir().join("examples");
    let today = workspace();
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
    fs::create_dir_all(&dir)
        .and_then(|()| fs::write(dir.join("Cargo.toml"), manifest))
        .and_then(|()| fs::copy(today.join("Cargo.lock"), dir.join("Cargo.lock")))
        .during("writing a package of the examples")?;
    succeed(&mut cargo_in(&dir, "check --offline"))?;
    let mut cc = Command::new("cc");
    cc.args(["-fsyntax-only", "-Werror", "-DOSTRAKON_STORE", "-I"])
        .arg(today.join("core/c/include"));
    succeed(cc.arg(sources.join("core/c/examples/two_controllers.c")))
}
