//! The allocator of docs/own-service.md, built as its reader builds it. The workspace could hide a missing
//! feature, because it enables those of all its members.

use std::fs;

use ostrakon_harness::cargo::{ALLOCATOR_VARIABLE, cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{output, succeed};

const GUIDE: &str = include_str!("../../../docs/own-service.md");
const TEST: &str = "ids_and_locks_survive_a_kill_and_a_freeze";

pub(crate) fn check() -> Result<()> {
    let directory = workspace().join(target_dir()).join("own-service");
    let manifest = code_block("toml")?.replace("../ostrakon", &workspace().to_string_lossy());
    let program = code_block("rust")?;
    fs::create_dir_all(directory.join("src"))
        .and_then(|()| fs::write(directory.join("Cargo.toml"), manifest + "[workspace]\n"))
        .and_then(|()| fs::write(directory.join("src/main.rs"), program))
        .and_then(|()| fs::copy(workspace().join("Cargo.lock"), directory.join("Cargo.lock")))
        .during(format!("writing a package in {}", directory.display()))?;
    succeed(cargo("build --target-dir target").current_dir(&directory))?;
    let mut test = cargo(&format!("test --workspace --test allocator -- --exact {TEST}"));
    let report = output(test.env(ALLOCATOR_VARIABLE, directory.join("target/debug/allocator")))?;
    ensure(report.contains(" 1 passed;"), || {
        format!("the test {TEST} did not run:\n{report}")
    })
}

fn code_block(language: &str) -> Result<&'static str> {
    let block = GUIDE.split("```").find_map(|text| text.strip_prefix(language));
    block.ok_or_else(|| Failure::new(format!("docs/own-service.md has no block of {language}")))
}
