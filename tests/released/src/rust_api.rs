//! The public Rust items of released commits against today's, and their examples.
//!
//! A release promises the items that its documentation shows. They must remain, even if they have since
//! become `#[doc(hidden)]`. An item that no release has shown may change.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{is_installed, output, succeed};
use ostrakon_harness::released;
use serde_json::Value;

use crate::signatures::Items;
use crate::{hidden, reexports, semver, signatures};

const LIBRARIES: [&str; 5] = [
    "ostrakon-core",
    "ostrakon-c",
    "ostrakon-kit",
    "ostrakon-linux",
    "ostrakon-linux-shim",
];

const FEATURES_LEFT_OUT: [&str; 6] = [
    // For our own tests.
    "testing",
    "rules-off",
    // These need symbols from a firmware.
    "panic-handler",
    "platform-checksum",
    // Adds a program with many dependencies, and nothing to the library.
    "etcd",
    // Would enable `etcd`. Its other members are enabled by name.
    "default",
];

const EXAMPLES: [&str; 3] = [
    "core/examples/no_network.rs",
    "core/examples/two_controllers.rs",
    "platform-linux/examples/follow_leader.rs",
];

/// A library's place in a source tree, and its features.
struct Package {
    dir: PathBuf,
    features: Vec<String>,
}

/// What a release has promised: one line for each fact of a library.
struct Library {
    name: String,
    /// Its description by rustdoc.
    file: PathBuf,
    facts: BTreeSet<String>,
}

pub(crate) fn check(commits: &[&str]) -> Result<()> {
    let today = describe(&workspace(), "today", Items::ShownAndHidden)?;
    let has_semver_checks = is_installed("cargo-semver-checks");
    if has_semver_checks {
        for library in &today {
            hidden::show_all(&library.file)?;
        }
    } else {
        println!(
            "SKIPPED the further rules of cargo-semver-checks (cargo install --locked cargo-semver-checks)"
        );
    }
    let mut lost_count = 0;
    for commit in commits {
        let sources = released::sources(commit)?;
        for old in describe(&sources, commit, Items::Shown)? {
            let new = today.iter().find(|new| new.name == old.name);
            let new = new.ok_or_else(|| Failure::new(format!("{} of {commit} is gone", old.name)))?;
            let lost = signatures::lost(&old.facts, &new.facts);
            for fact in &lost {
                eprintln!("gone or changed: {fact}");
            }
            lost_count += lost.len();
            println!(
                "{} of {commit}: {} of {} API facts are unchanged",
                old.name,
                old.facts.len() - lost.len(),
                old.facts.len()
            );
            if has_semver_checks {
                semver::check(commit, &old.file, &new.file)?;
            }
        }
        compile_examples(&sources)?;
    }
    ensure(lost_count == 0, || {
        format!("{lost_count} released API facts are gone or changed: see the list above")
    })
}

/// The libraries in these sources, by name.
fn libraries(sources: &Path) -> Result<BTreeMap<String, Package>> {
    let text = output(&mut cargo_in(sources, "metadata --no-deps --format-version 1"))?;
    let metadata: Value = serde_json::from_str(&text).during("reading cargo's metadata")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let found = packages.filter_map(|package| {
        let name = package["name"].as_str().filter(|name| LIBRARIES.contains(name))?;
        let dir = Path::new(package["manifest_path"].as_str()?).parent()?.to_owned();
        let features = package["features"].as_object()?.keys().cloned().collect();
        Some((name.to_owned(), Package { dir, features }))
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

/// Writes a package that uses these libraries with their features, at the dependency versions of `sources`.
///
/// A build in the workspace would resolve the features for each library separately, and so compile their
/// dependencies several times. It would also optimize the C code of `ring`.
fn write_user(
    dir: &Path,
    sources: &Path,
    libraries: &BTreeMap<String, Package>,
    targets: &str,
) -> Result<()> {
    let mut manifest = format!(
        "[workspace]\n[package]\nname = 'user'\nedition = '2024'\n{targets}\
         [profile.dev]\ndebug = false\nincremental = false\n[dependencies]\n"
    );
    for (name, package) in libraries {
        let mut features = package.features.clone();
        features.retain(|feature| !FEATURES_LEFT_OUT.contains(&feature.as_str()));
        manifest += &format!(
            "{name} = {{ path = '{}', default-features = false, features = {features:?} }}\n",
            package.dir.display()
        );
    }
    fs::create_dir_all(dir.join("src"))
        .and_then(|()| fs::write(dir.join("src/lib.rs"), ""))
        .and_then(|()| fs::write(dir.join("Cargo.toml"), manifest))
        .and_then(|()| fs::copy(sources.join("Cargo.lock"), dir.join("Cargo.lock")))
        .during(format!("writing a package in {}", dir.display()))?;
    Ok(())
}

/// Describes each library with all its features. `name` names the directory of the descriptions.
fn describe(sources: &Path, name: &str, items: Items) -> Result<Vec<Library>> {
    let libraries = libraries(sources)?;
    let made = build_dir().join("doc");
    let kept = build_dir().join(name);
    // Without its output, cargo runs rustdoc again.
    for dir in [&made, &kept].into_iter().filter(|dir| dir.exists()) {
        fs::remove_dir_all(dir).during(format!("removing {}", dir.display()))?;
    }
    let user = build_dir().join("user");
    write_user(&user, sources, &libraries, "")?;
    // Without hidden items, the JSON would also lack the shown re-exports from hidden modules.
    let flags = "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow";
    let mut command = cargo_in(&user, "doc --lib --no-deps");
    command.args(libraries.keys().map(|name| format!("--package={name}")));
    succeed(command.env("RUSTDOCFLAGS", flags))?;
    fs::rename(&made, &kept).during("keeping the descriptions")?;
    let shim = kept.join("ostrakon_linux_shim.json");
    // Older releases have no shim.
    if shim.exists() {
        reexports::inline(&kept.join("ostrakon_linux.json"), &shim)?;
    }
    let read = |(name, Package { features, .. }): (String, Package)| {
        let file = kept.join(format!("{}.json", name.replace('-', "_")));
        let mut facts = signatures::read(&file, items)?;
        facts.extend(features.iter().map(|feature| format!("feature {feature}")));
        Ok(Library { name, file, facts })
    };
    libraries.into_iter().map(read).collect()
}

fn compile_examples(sources: &Path) -> Result<()> {
    let dir = build_dir().join("examples");
    let today = workspace();
    let mut libraries = libraries(&today)?;
    // The kit gets only the features that the examples name. The C API would add more.
    libraries.remove("ostrakon-c");
    if let Some(kit) = libraries.get_mut("ostrakon-kit") {
        kit.features = vec!["voter".to_owned(), "blocking".to_owned()];
    }
    let mut targets = String::new();
    for (number, path) in EXAMPLES.iter().enumerate() {
        targets += &format!(
            "[[bin]]\nname = 'example{number}'\npath = '{}'\n",
            sources.join(path).display()
        );
    }
    write_user(&dir, &today, &libraries, &targets)?;
    succeed(&mut cargo_in(&dir, "check --offline"))?;
    let mut cc = Command::new("cc");
    cc.args(["-fsyntax-only", "-Werror", "-DOSTRAKON_STORE", "-I"])
        .arg(today.join("core/c/include"));
    succeed(cc.arg(sources.join("core/c/examples/two_controllers.c")))
}
