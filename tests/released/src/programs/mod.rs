//! Compiles the documented programs of the previous release against today's libraries: its examples, and the
//! Rust and C blocks of its manual and its API documentation.

mod blocks;
mod c;
mod rust;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{target_dir, workspace};
use ostrakon_harness::failure::Result;
use ostrakon_harness::processes::output;
use ostrakon_harness::promises;
use ostrakon_harness::released::{self, PREVIOUS};

/// The kinds of facts that this check judges.
const KINDS: [&str; 2] = ["program", "feature"];

/// A program that users of the previous release may have copied.
struct Program {
    /// Its file in that release, and the line of a block.
    name: String,
    /// The file to compile.
    source: PathBuf,
}

impl Program {
    fn example(sources: &Path, name: String) -> Self {
        let source = sources.join(&name);
        Self { name, source }
    }

    fn fact(&self) -> String {
        format!("program {}", self.name)
    }
}

pub(crate) fn check() -> Result<()> {
    let sources = workspace().join(released::sources(PREVIOUS)?);
    let directory = workspace().join(target_dir()).join("api");

    let mut lost = BTreeSet::new();
    lost.extend(rust::lost_facts(&sources, &directory)?);
    lost.extend(c::lost_facts(&sources, &directory)?);
    promises::judge(&KINDS, &lost)
}

/// The files of the previous release that match one of these globs.
fn released_files(globs: &[&str]) -> Result<Vec<String>> {
    let mut git = Command::new("git");
    git.current_dir(workspace())
        .args(["grep", "--files-with-matches", "", PREVIOUS, "--"])
        .args(globs.iter().map(|glob| format!(":(glob){glob}")));

    let listing = output(&mut git)?;
    let files = listing.lines().filter_map(|line| line.split_once(':'));
    Ok(files.map(|(_, file)| file.to_owned()).collect())
}
