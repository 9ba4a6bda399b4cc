//! Checks the manual: links resolve, sources refer only to existing pages, and each page is listed. Prints its size.

mod figures;
mod monitoring;

use std::path::Path;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{Result, ensure};

use crate::tree::{self, Tree, resolve};

/// The table of contents, in mdBook's format. It must link each page below `docs/`.
const SUMMARY: &str = "docs/SUMMARY.md";

/// Generated files, which are not manual pages.
const GENERATED: [&str; 2] = ["bench.md", "target/bench.md"];

/// Where the Debian package has the manual.
const INSTALLED: &str = "usr/share/doc/ostrakon/";

pub(super) fn check() -> Result<Vec<String>> {
    let mut tree = tree::read(&workspace(), "")?;

    // The tests of these checks name pages that do not exist.
    for (file, text) in &mut tree {
        if file.starts_with("xtask/src/")
            && let Some(start) = text.find("#[cfg(test)]")
        {
            text.truncate(start);
        }
    }

    // The checks of the previous release's programs name pages of that release's manual.
    tree.retain(|file, _| !file.starts_with("tests/released/src/programs/"));

    let (pages, words) = size(&tree);
    println!("the manual has {pages} pages and {words} words");

    let violations = [
        violations(&tree),
        figures::violations(&tree),
        monitoring::violations(&tree),
    ]
    .concat();
    ensure(violations.is_empty(), || violations.join("\n")).map(|()| Vec::new())
}

fn violations(tree: &Tree) -> Vec<String> {
    let listed: Vec<String> = links(text_of(tree, SUMMARY))
        .into_iter()
        .filter_map(|link| resolve(SUMMARY, link))
        .collect();

    let mut violations = Vec::new();
    for (file, text) in tree {
        let mut complain = |what: String| violations.push(format!("{file}: {what}"));
        let links = if is_page(file) { links(text) } else { Vec::new() };
        for link in links.iter().filter(|link| !exists(tree, file, link)) {
            complain(format!("the link {link} leads to no file or heading"));
        }

        // A page named outside a link may be relative to this file, to the repository or to `docs/`.
        for name in page_names(text).filter(|name| !links.contains(name)) {
            let from_top = name
                .rsplit(INSTALLED)
                .next()
                .unwrap_or(name)
                .trim_start_matches(['.', '/']);
            if !exists(tree, file, name) && !["", "docs/"].iter().any(|top| exists(tree, top, from_top)) {
                complain(format!("{name} is no page or heading of the manual"));
            }
        }

        if is_in_manual(file) && file != SUMMARY && !listed.contains(file) {
            complain(format!("no link to this page in {SUMMARY}"));
        }
    }
    violations
}

/// The number of pages, and their words as `wc -w` counts them.
fn size(tree: &Tree) -> (usize, usize) {
    let words: Vec<usize> = tree
        .iter()
        .filter(|(file, _)| is_in_manual(file))
        .map(|(_, text)| text.split_whitespace().count())
        .collect();
    (words.len(), words.iter().sum())
}

fn is_in_manual(file: &str) -> bool {
    file.starts_with("docs/") && is_page(file)
}

/// Empty for a missing file.
fn text_of<'a>(tree: &'a Tree, file: &str) -> &'a str {
    tree.get(file).map_or("", String::as_str)
}

fn is_page(path: &str) -> bool {
    Path::new(path)
        .extension()
        .is_some_and(|extension| extension == "md")
}

/// The lines outside blocks of code.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// The targets of links and pictures, except those on the web.
fn links(page: &str) -> Vec<&str> {
    prose(page)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|target| !target.contains("://"))
        .collect()
}

/// The words that look like the path of a page, with or without an anchor, except those on the web.
fn page_names(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && !"_-./#".contains(letter))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.split('#').next().is_some_and(is_page))
        .filter(|word| !word.starts_with("//") && !GENERATED.contains(word))
}

/// Whether a link target, relative to this file, exists and has the anchor.
fn exists(tree: &Tree, from: &str, target: &str) -> bool {
    let (path, wanted) = target.split_once('#').unwrap_or((target, ""));
    let text = resolve(from, path).and_then(|path| tree.get(&path));
    text.is_some_and(|text| wanted.is_empty() || prose(text).filter_map(anchor).any(|found| found == wanted))
}

/// The GitHub-style anchor of this line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line
        .strip_prefix('#')?
        .trim_start_matches('#')
        .strip_prefix(' ')?;
    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    Some(anchor)
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = "[a](docs/a.md) [index](docs/README.md)\n";

    const CONTENTS: &str = "[index](README.md)\n# Runbooks\n- [b](b.md)\n# Reference\n- [a](a.md)\n";

    fn with(file: &str, text: &str) -> Vec<String> {
        violations(&tree::of(&[
            ("README.md", README),
            (SUMMARY, CONTENTS),
            ("docs/README.md", "[b](b.md)"),
            ("docs/a.md", "## Store: `fsync`\n```sh\n# comment\n```\n"),
            ("docs/b.md", ""),
            (file, text),
        ]))
    }

    #[test]
    fn detects_broken_links_and_anchors() {
        for (target, faults) in [
            ("a.md#store-fsync", 0),
            ("../README.md", 0),
            ("#own", 0),
            ("https://example.org/c.md", 0),
            ("a.md#comment", 1),
            ("#store-fsync", 1),
            ("docs/a.md", 1),
            ("../../README.md", 1),
            ("gone.svg", 1),
        ] {
            let found = with("docs/b.md", &format!("# Own\n[two\nlines]({target})"));
            assert_eq!(found.len(), faults, "{target}: {found:?}");
        }
    }

    #[test]
    fn detects_source_references_to_missing_pages() {
        for (name, faults) in [
            ("docs/a.md#store-fsync", 0),
            ("docs/a.md#gone", 1),
            ("GONE.md", 1),
        ] {
            assert_eq!(
                with("src/a.rs", &format!("\"See {name}.\"")).len(),
                faults,
                "{name}"
            );
        }
    }

    #[test]
    fn each_page_must_be_listed() {
        assert!(with("docs/c.md", "")[0].contains("no link"));
        assert!(with(SUMMARY, &CONTENTS.replace("[b](b.md)", ""))[0].starts_with("docs/b.md: no link"));
    }

    #[test]
    fn size_counts_only_the_pages_of_the_manual() {
        let tree = tree::of(&[
            ("README.md", "not counted"),
            ("docs/figure.svg", "not counted"),
            ("docs/a.md", "# One\ntwo"),
            ("docs/runbooks/b.md", "three"),
        ]);
        assert_eq!(size(&tree), (2, 4));
    }
}
