//! The programs in C, against today's header.

use std::path::Path;
use std::process::Command;

use ostrakon_harness::cargo::{target_dir, workspace};
use ostrakon_harness::failure::{During, Result, ensure};

use super::blocks::{self, Block, PAGES};
use super::{Program, released_files};

const INCLUDE: &str = "#include \"ostrakon.h\"\n";

/// A page whose blocks use the types of another page, and that other page.
const CONTINUATION: (&str, &str) = ("docs/firmware/fitting-in.md", "docs/firmware/tasks.md");

const LWIP_EXAMPLE: &str = "core/c/examples/lwip";

/// The facts of the programs that no longer compile.
pub(super) fn lost_facts(sources: &Path, directory: &Path) -> Result<Vec<String>> {
    let lwip = workspace().join(target_dir()).join("lwip/src/include");
    let mut examples = released_files(&["core/c/examples/**/*.c"])?;
    if !lwip.exists() {
        println!("SKIPPED the released example for lwIP, whose sources `.ci/run` fetches");
        examples.retain(|file| !file.starts_with(LWIP_EXAMPLE));
    }

    let mut programs = programs_of_pages(sources, directory)?;
    ensure(!programs.is_empty(), || {
        "found no block of C in the manual".to_owned()
    })?;
    programs.extend(examples.into_iter().map(|file| Program::example(sources, file)));

    let mut lost = Vec::new();
    for program in &programs {
        let status = compiler(sources, &lwip).arg(&program.source).status();
        if !status.during("running cc")?.success() {
            lost.push(program.fact());
        }
    }

    println!(
        "{} of {} programs in C compile",
        programs.len() - lost.len(),
        programs.len()
    );
    Ok(lost)
}

fn programs_of_pages(sources: &Path, directory: &Path) -> Result<Vec<Program>> {
    let mut programs = Vec::new();

    for page in released_files(&PAGES)? {
        let mut code = INCLUDE.to_owned();
        if page == CONTINUATION.0 {
            code.extend(
                blocks_of(sources, CONTINUATION.1)?
                    .into_iter()
                    .map(|block| block.code),
            );
        }

        for block in blocks_of(sources, &page)? {
            // A block without the header continues the previous one.
            if block.code.contains(INCLUDE) {
                code.clear();
            }
            code += &block.code;
            programs.push(block.write(&code, directory, "c")?);
        }
    }
    Ok(programs)
}

fn blocks_of(sources: &Path, page: &str) -> Result<Vec<Block>> {
    let mut blocks = blocks::read(sources, page)?;
    blocks.retain(|block| block.language == "c");
    Ok(blocks)
}

fn compiler(sources: &Path, lwip: &Path) -> Command {
    let mut cc = Command::new("cc");
    cc.args(["-fsyntax-only", "-Werror", "-pedantic-errors"]).args([
        "-DOSTRAKON_KIT",
        "-DOSTRAKON_STORE",
        "-DOSTRAKON_DURABLE",
    ]);

    for directory in [
        workspace().join("core/c/include"),
        sources.join("core/c/examples/pair"),
        sources.join(LWIP_EXAMPLE),
        sources.join("core/c/tests/settings/lwip"),
        lwip.to_owned(),
    ] {
        cc.arg("-I").arg(directory);
    }
    cc
}
