//! The programs in Rust, against today's crates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::output;
use ostrakon_harness::skipped::without_target;
use serde_json::Value;

use super::blocks::{self, Block, PAGES};
use super::{Program, released_files};

/// The crates that users name, and their directories.
const LIBRARIES: [(&str, &str); 5] = [
    ("ostrakon-core", "core"),
    ("ostrakon-kit", "core/kit"),
    ("ostrakon-linux", "platform-linux"),
    ("ostrakon-linux-shim", "platform-linux/shim"),
    ("ostrakon-testkit", "core/testkit"),
];

/// The sources whose comments have examples.
const COMMENTED: [&str; 5] = [
    "core/src/**/*.rs",
    "core/kit/src/**/*.rs",
    "core/testkit/src/**/*.rs",
    "platform-linux/src/**/*.rs",
    "platform-linux/shim/src/**/*.rs",
];

const EXAMPLES: [&str; 4] = [
    "core/examples/*.rs",
    "core/kit/examples/*/main.rs",
    "platform-linux/examples/*.rs",
    "platform-linux/shim/examples/*.rs",
];

/// Blocks that are only an expression, with names that the reader supplies.
const FRAGMENTS: [&str; 1] = ["docs/own-service.md:209"];

/// On these pages, each block uses the items of the earlier ones.
const CONTINUED: [&str; 3] = [
    "README.md",
    "docs/firmware/testing.md",
    "docs/firmware/updating.md",
];

/// The drivers that the guides' programs import as `hal`.
const GUIDE_HAL: &str = "core/kit/tests/guide/hal.rs";

/// The other crates that the programs import. `Cargo.lock` pins their versions.
const DEPENDENCIES: &str = "\
critical-section = { version = '*', features = ['std'] }
ctrlc = '*'
embassy-executor = { version = '*', features = ['platform-std', 'executor-thread'] }
embassy-futures = '*'
embassy-net = { version = '*', features = ['medium-ethernet', 'proto-ipv4', 'udp'] }
embassy-sync = '0.9'
embassy-time = { version = '*', features = ['std'] }
libc = '*'
static_cell = '*'
";

const FEATURES_LEFT_OUT: [&str; 5] = [
    // For our own tests.
    "testing",
    "rules-off",
    // These add code that takes long to build, and no item.
    "etcd",
    "ring",
    // Would enable `etcd`. Its other members are enabled by name.
    "default",
];

/// An example with its own manifest, for another processor.
const PICO: &str = "core/kit/examples/pico";
const PICO_TARGET: &str = "thumbv6m-none-eabi";

/// The facts of the features that are gone, and of the programs that no longer compile.
pub(super) fn lost_facts(sources: &Path, directory: &Path) -> Result<Vec<String>> {
    let mut lost = Vec::new();
    let mut manifest = format!(
        "[workspace]\n[package]\nname = 'programs'\nedition = '2024'\n[lib]\nname = 'hal'\npath = '{}'\n\
         [profile.dev]\ndebug = false\nincremental = false\n[lints.rust]\nwarnings = 'allow'\n\
         [dependencies]\n{DEPENDENCIES}",
        sources.join(GUIDE_HAL).display()
    );

    for (name, path) in LIBRARIES {
        let released = features(sources, name)?;
        let current = features(&workspace(), name)?;
        let kept: Vec<&String> = released.intersection(&current).collect();

        lost.extend(
            released
                .difference(&current)
                .map(|feature| format!("feature {name}/{feature}")),
        );
        manifest += &format!(
            "{name} = {{ path = '{}', default-features = false, features = {kept:?} }}\n",
            workspace().join(path).display()
        );
    }

    let programs = programs(sources, directory)?;
    for (number, program) in programs.iter().enumerate() {
        let source = program.source.display();
        manifest += &format!("[[bin]]\nname = 'program{number}'\npath = '{source}'\n");
    }
    fs::write(directory.join("Cargo.toml"), manifest)
        .and_then(|()| fs::copy(workspace().join("Cargo.lock"), directory.join("Cargo.lock")))
        .during(format!("writing a package in {}", directory.display()))?;

    let compiled = compile(cargo("check --bins --target-dir target").current_dir(directory))?;
    let (working, broken): (Vec<&Program>, Vec<&Program>) = programs
        .iter()
        .partition(|program| compiled.contains(&program.source));
    ensure(!working.is_empty(), || "no program in Rust compiles".to_owned())?;
    println!("{} of {} programs in Rust compile", working.len(), programs.len());

    lost.extend(broken.into_iter().map(Program::fact));
    lost.extend(lost_pico(sources, directory)?);
    Ok(lost)
}

/// The features of a library that its users may name.
fn features(sources: &Path, library: &str) -> Result<BTreeSet<String>> {
    let text = output(cargo("metadata --no-deps --format-version 1").current_dir(sources))?;
    let metadata: Value = serde_json::from_str(&text).during("reading cargo's metadata")?;

    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == library);
    let features = package
        .and_then(|package| package["features"].as_object())
        .ok_or_else(|| Failure::new(format!("{} has no {library}", sources.display())))?;

    let named = features
        .keys()
        .filter(|name| !FEATURES_LEFT_OUT.contains(&name.as_str()));
    Ok(named.cloned().collect())
}

fn programs(sources: &Path, directory: &Path) -> Result<Vec<Program>> {
    let mut blocks: Vec<Block> = Vec::new();
    for page in released_files(&PAGES)? {
        blocks.extend(blocks_of_page(sources, &page)?);
    }
    for file in released_files(&COMMENTED)? {
        let of_file = blocks::read(sources, &file)?;
        blocks.extend(
            of_file
                .into_iter()
                .filter(|block| ["", "no_run"].contains(&block.language.as_str())),
        );
    }
    blocks.retain(|block| !FRAGMENTS.contains(&block.name.as_str()));

    let mut programs = Vec::new();
    for block in blocks {
        // As in a documentation test, a block may be the body of `main`, and may end with a `Result`.
        let code = if block.code.contains("fn main") {
            block.code.clone()
        } else {
            format!("fn main() {{ let _ = || {{ {} }}; }}", block.code)
        };
        programs.push(block.write(&code, directory, "rs")?);
    }

    for file in released_files(&EXAMPLES)? {
        programs.push(Program::example(sources, file));
    }
    Ok(programs)
}

fn blocks_of_page(sources: &Path, page: &str) -> Result<Vec<Block>> {
    let mut blocks = blocks::read(sources, page)?;
    blocks.retain(|block| block.language == "rust");

    let mut earlier = String::new();
    for block in &mut blocks {
        // Outside a test build, the compiler would skip these functions.
        block.code = earlier.clone() + &block.code.replace("#[test]", "");
        if CONTINUED.contains(&page) {
            earlier.clone_from(&block.code);
        }
    }
    Ok(blocks)
}

/// Runs a `cargo check`, which prints its errors. Returns the main files of the targets that compile.
fn compile(check: &mut Command) -> Result<BTreeSet<PathBuf>> {
    check
        .args([
            "--quiet",
            "--keep-going",
            "--message-format=json-render-diagnostics",
        ])
        .stderr(Stdio::inherit());
    let messages = check.output().during("running cargo")?.stdout;

    let mut compiled = BTreeSet::new();
    for message in serde_json::Deserializer::from_slice(&messages).into_iter::<Value>() {
        let message = message.during("reading cargo's messages")?;
        if message["reason"] == "compiler-artifact" {
            compiled.extend(message["target"]["src_path"].as_str().map(PathBuf::from));
        }
    }
    Ok(compiled)
}

/// Copies the Pico project, and points it at this checkout, as its README tells users to.
fn lost_pico(sources: &Path, directory: &Path) -> Result<Option<String>> {
    if let Some(reason) = without_target(PICO_TARGET)? {
        println!("SKIPPED {reason}");
        return Ok(None);
    }

    let checkout = format!("{}/", workspace().display());
    for file in released_files(&[&format!("{PICO}/**")])? {
        let copy = directory.join(&file);
        let text = fs::read_to_string(sources.join(&file)).during(format!("reading {file}"))?;
        fs::create_dir_all(copy.with_file_name(""))
            .and_then(|()| fs::write(&copy, text.replace("../../../../", &checkout)))
            .during(format!("writing {}", copy.display()))?;
    }

    // Today's project has the same dependencies, so the two share their builds.
    let mut check = cargo("check --release");
    check
        .current_dir(directory.join(PICO))
        .env("CARGO_TARGET_DIR", workspace().join(target_dir()).join("pico"))
        .env_remove("RUSTFLAGS");

    let program = Program::example(directory, format!("{PICO}/src/main.rs"));
    let compiles = compile(&mut check)?.contains(&program.source);
    Ok((!compiles).then(|| program.fact()))
}
