//! Tests `ostrakon-sim` as a C team uses it. `cargo xtask release c-archives` also tries it from its archive.

mod correct;
mod mistakes;
mod usage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::processes::output;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ostrakon-sim");
const SOURCE: &str = env!("CARGO_MANIFEST_DIR");

const GUIDE: [&str; 2] = [
    include_str!("../../../examples/guide/elector.c"),
    include_str!("../../../examples/guide/hal_sim.c"),
];
const PIN_BOARD: &str = include_str!("pin_board.c");
const STORE: &str = include_str!("store.c");
const FAULTY: &str = include_str!("faulty.c");

/// A shared object.
struct Firmware {
    directory: TempDir,
}

impl Firmware {
    /// Compiles the sources as one file. Rust needs `cc` anyway, as its linker.
    fn build(sources: &[&str], flags: &[&str]) -> Self {
        // The replay command must quote this name.
        let directory = tempfile::Builder::new().prefix("two words").tempdir().unwrap();
        fs::write(directory.path().join("firmware.c"), sources.concat()).unwrap();

        let mut compile = Command::new("cc");
        compile.current_dir(&directory).args(flags);
        compile.args([
            "-Wall",
            "-Werror",
            "-fPIC",
            "-shared",
            "-DOSTRAKON_KIT",
            "-DOSTRAKON_STORE",
        ]);
        compile.args([format!("-I{SOURCE}/include"), format!("-I{SOURCE}/../include")]);
        compile.arg(format!("-Wl,--version-script={SOURCE}/package/ostrakon_sim.map"));
        output(compile.args(["firmware.c", "-o", "firmware.so"])).unwrap();
        Self { directory }
    }

    fn faulty(function: &str) -> Self {
        Self::build(&[FAULTY], &[&format!("-DFAULT={function}")])
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("firmware.so")
    }

    fn command(&self, options: &str) -> Command {
        sim(&self.path(), options)
    }

    #[track_caller]
    fn passes(&self, options: &str) -> String {
        exits_with(0, &mut self.command(options))
    }

    #[track_caller]
    fn fails(&self, options: &str) -> String {
        exits_with(1, &mut self.command(options))
    }
}

fn sim(firmware: &Path, options: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg(firmware).args(options.split_whitespace());
    command.env_remove("OSTRAKON_CUT");
    command
}

/// Returns stdout, and then stderr.
#[track_caller]
fn exits_with(code: i32, command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}:\n{text}");
    text
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "expected {part:?} in:\n{text}");
    }
}
