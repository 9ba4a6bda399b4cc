//! Runs cargo from within cargo.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use serde_json::Value;

use crate::failure::{Failure, Result};
use crate::processes::{output, run};

/// Only tests turn these hooks on. Without them, a build would compile the crates above once more.
const TEST_HOOKS: &str = "--features=ostrakon-offline/testing";

/// The directory of the workspace.
pub fn workspace() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).unwrap_or(package).to_path_buf()
}

/// The directory for builds.
pub fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Cargo in the workspace root, with space-separated arguments. Uses the cargo that started this program, so
/// the toolchain is the same.
pub fn cargo(arguments: &str) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    // Cargo sets these variables for the calling package. ring's build script tracks them, so each caller
    // would rebuild ring and its dependents.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if prefixes
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    command
        .current_dir(workspace())
        .args(arguments.split_whitespace());
    command
}

/// Builds a program of the workspace. With the whole workspace selected, its crates have the
/// features that they have in the tests, and are not built twice.
pub fn build(name: &str, release: bool) -> Result<PathBuf> {
    let option = if release { "--release" } else { TEST_HOOKS };
    build_with_options(name, &[option])
}

/// Builds `ostrakon` without the dependencies of the etcd gateway, which shortens a first build.
/// Its other crates have the features that they have in the tests.
pub fn build_without_gateway() -> Result<PathBuf> {
    let options = [
        "--no-default-features",
        "--features=ostrakon-host/ring",
        TEST_HOOKS,
    ];
    build_with_options("ostrakon", &options)
}

fn build_with_options(name: &str, options: &[&str]) -> Result<PathBuf> {
    let mut command = cargo("build --workspace --message-format=json-render-diagnostics --bin");
    command.arg(name).args(options);
    let program = output(command.stderr(Stdio::inherit()))?
        .lines()
        .find_map(|line| {
            let message: Value = serde_json::from_str(line).ok()?;
            message["executable"].as_str().map(PathBuf::from)
        });
    program.ok_or_else(|| Failure::new(format!("cargo built no program {name}")))
}

/// Environment variable with the path of a built `ostrakon`, which has the gateway beside it.
pub const BINARY_VARIABLE: &str = "OSTRAKON_UNDER_TEST";

/// Environment variable with the path of the example allocator, if it was built outside the workspace.
pub const ALLOCATOR_VARIABLE: &str = "OSTRAKON_ALLOCATOR_UNDER_TEST";

/// The `ostrakon` binary. Without [`BINARY_VARIABLE`], the first call brings it up to date.
///
/// # Panics
/// If the build fails.
pub fn binary_under_test() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os(BINARY_VARIABLE) {
        Some(path) => path.into(),
        None => build_with_gateway(!cfg!(debug_assertions)).expect("ostrakon builds"),
    })
}

/// An example of the running test's package. Cargo builds it with the tests, unless `--test` selects a single one.
///
/// # Panics
/// If the example is not built.
pub fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test has a path");

    // How deep a test lies in its profile's directory is cargo's private matter.
    test.ancestors()
        .map(|directory| directory.join("examples").join(name))
        .find(|path| path.is_file())
        .unwrap_or_else(|| panic!("the example {name} is missing: run `cargo build --workspace --examples`"))
}

/// Why the crate etcd-client cannot be built here. It needs `protoc` with Google's standard files.
pub fn without_protoc() -> Option<&'static str> {
    let arguments = ["-o", "/dev/null", "google/protobuf/descriptor.proto"];
    let reason = "the crate etcd-client (apt-get install protobuf-compiler libprotobuf-dev)";
    run("protoc", &arguments).is_err().then_some(reason)
}

/// Builds the user of the crate etcd-client. It is a separate workspace.
pub fn build_etcd_client() -> Result<PathBuf> {
    let folder = target_dir().join("etcd-client");
    output(cargo("build --locked --manifest-path tests/etcd/client/Cargo.toml --target-dir").arg(&folder))?;
    Ok(folder.join("debug/ostrakon-etcd-client"))
}

/// Builds `ostrakon`, and beside it the program that `ostrakon etcd` starts. Returns the first.
pub fn build_with_gateway(release: bool) -> Result<PathBuf> {
    build("ostrakon-etcd", release)?;
    build("ostrakon", release)
}
