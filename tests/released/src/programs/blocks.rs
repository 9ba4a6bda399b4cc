//! Finds the blocks of code in a page of the manual, and in the documentation comments of a source file.

use std::fs;
use std::path::Path;

use ostrakon_harness::failure::{During, Result};

use super::Program;

/// The globs of the manual's pages.
pub(super) const PAGES: [&str; 2] = ["README.md", "docs/**/*.md"];

const FENCE: &str = "```";

/// A fenced block of code.
pub(super) struct Block {
    /// Its file and line.
    pub(super) name: String,
    /// The text after the opening fence.
    pub(super) language: String,
    pub(super) code: String,
}

impl Block {
    /// Writes `code`, which completes this block, into a file of `directory`.
    pub(super) fn write(&self, code: &str, directory: &Path, extension: &str) -> Result<Program> {
        let stem = self.name.replace(['/', '.', ':'], "_");
        let source = directory.join(stem).with_extension(extension);

        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&source, code))
            .during(format!("writing {}", source.display()))?;
        Ok(Program {
            name: self.name.clone(),
            source,
        })
    }
}

/// The blocks of a file below `sources`.
pub(super) fn read(sources: &Path, file: &str) -> Result<Vec<Block>> {
    let text = fs::read_to_string(sources.join(file)).during(format!("reading {file}"))?;
    Ok(parse(file, &text))
}

fn parse(file: &str, text: &str) -> Vec<Block> {
    let is_source = file.ends_with(".rs");
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;

    for (index, line) in text.lines().enumerate() {
        let line = if is_source { documentation(line) } else { line };

        match (line.strip_prefix(FENCE), &mut open) {
            (Some(language), None) => {
                open = Some(Block {
                    name: format!("{file}:{}", index + 1),
                    language: language.to_owned(),
                    code: String::new(),
                });
            }
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (None, Some(block)) => block.code += &format!("{line}\n"),
            (None, None) => {}
        }
    }
    blocks
}

/// The text of a documentation comment, without the mark by which rustdoc hides a line of code.
fn documentation(line: &str) -> &str {
    let line = line.trim_start();
    let Some(text) = line.strip_prefix("//!").or(line.strip_prefix("///")) else {
        return "";
    };

    match text.trim_start() {
        "#" => "",
        text => text.strip_prefix("# ").unwrap_or(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_blocks_in_pages_and_in_comments() {
        let page = parse("page", "Text\n```c\n#include <a.h>\n```\n\n```sh\nls\n```\n");
        assert_eq!(page.len(), 2);
        assert_eq!(page[0].name, "page:2");
        assert_eq!(page[0].language, "c");
        assert_eq!(page[0].code, "#include <a.h>\n");

        let source = parse(
            "a.rs",
            "/// ```\n/// # use a::b;\n/// #[test]\n/// ```\nlet text = \"```\";\n",
        );
        assert_eq!(source.len(), 1);
        assert_eq!(source[0].code, "use a::b;\n#[test]\n");
    }
}
