//! Checks the manual: links resolve, sources refer only to existing pages, and guides stay short.

use std::collections::BTreeMap;
use std::path::Path;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Result, ensure};

/// The README's word limit, excluding code and tables.
const README_WORDS_MAX: usize = 1_000;

/// A guide's word limit, as counted by `wc -w`.
const GUIDE_WORDS_MAX: usize = 3_000;

/// Prefixes of the reference pages, which have no word limit.
const REFERENCES: [&str; 3] = ["CHANGELOG.md", "docs/benchmarks.md", "docs/internals/"];

/// One of these must link each page below `docs/`.
const INDEXES: [&str; 2] = ["docs/README.md", "README.md"];

/// Generated files, which are not manual pages.
const GENERATED: [&str; 2] = ["bench.md", "target/bench.md"];

/// Where the Debian package has the manual.
const INSTALLED: &str = "usr/share/doc/ostrakon/";

/// Each file and directory by its path in the repository, with its text if it has one.
type Tree = BTreeMap<String, String>;

pub(super) fn check() -> Result<Vec<String>> {
    let mut tree = Tree::new();
    read(&workspace(), "", &mut tree)?;
    // The tests below name pages that do not exist.
    tree.insert(file!().to_owned(), String::new());

    let violations = violations(&tree);
    ensure(violations.is_empty(), || violations.join("\n")).map(|()| Vec::new())
}

fn read(folder: &Path, prefix: &str, tree: &mut Tree) -> Result<()> {
    for entry in std::fs::read_dir(folder).during(folder.display())? {
        let path = entry.during(folder.display())?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let hidden = name.starts_with('.') && ![".ci", ".cargo"].contains(&&*name);
        if hidden || name == "target" || path.join("CACHEDIR.TAG").exists() {
            continue;
        }

        if path.is_dir() {
            read(&path, &format!("{prefix}{name}/"), tree)?;
        }
        tree.insert(
            format!("{prefix}{name}"),
            std::fs::read_to_string(&path).unwrap_or_default(),
        );
    }
    Ok(())
}

fn violations(tree: &Tree) -> Vec<String> {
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

        if !is_page(file) {
            continue;
        }
        if let Some((words, most)) = words_and_limit(file, text).filter(|(words, most)| words > most) {
            complain(format!("{words} words, at most {most} are allowed"));
        }
        if file.starts_with("docs/") && !is_indexed(tree, file) {
            complain(format!("no link to this page in {}", INDEXES.join(" or ")));
        }
    }
    violations
}

fn words_and_limit(file: &str, text: &str) -> Option<(usize, usize)> {
    if file == "README.md" {
        let lines = prose(text).filter(|line| !line.trim_start().starts_with('|'));
        let words = lines.flat_map(str::split_whitespace);
        let count = words.filter(|word| word.contains(char::is_alphanumeric)).count();
        return Some((count, README_WORDS_MAX));
    }

    let is_guide = !REFERENCES.iter().any(|prefix| file.starts_with(prefix));
    is_guide.then(|| (text.split_whitespace().count(), GUIDE_WORDS_MAX))
}

fn is_indexed(tree: &Tree, page: &str) -> bool {
    INDEXES.iter().any(|&index| {
        let mut targets = tree.get(index).into_iter().flat_map(|text| links(text));
        targets.any(|target| resolve(index, target).as_deref() == Some(page))
    })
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

/// The words that look like `PAGE.md` or `PAGE.md#ANCHOR`, except those on the web.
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

fn resolve(from: &str, path: &str) -> Option<String> {
    let mut parts: Vec<_> = from.split('/').collect();
    if !path.is_empty() {
        parts.pop();
    }
    for part in path.split('/').filter(|part| !["", "."].contains(part)) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(parts.join("/"))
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

    fn with(file: &str, text: &str) -> Vec<String> {
        let files = [
            ("README.md", README),
            ("docs/README.md", "[b](b.md)"),
            ("docs/a.md", "## Store: `fsync`\n```sh\n# comment\n```\n"),
            ("docs/b.md", ""),
            (file, text),
        ];
        violations(
            &files
                .map(|(file, text)| (file.to_owned(), text.to_owned()))
                .into(),
        )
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
    fn guides_must_be_short_and_indexed() {
        assert!(with("docs/b.md", &"word ".repeat(3_000)).is_empty());
        assert!(with("docs/b.md", &"word ".repeat(3_001))[0].contains("3001 words"));
        assert!(with("docs/c.md", "")[0].contains("no link"));
        assert!(with("docs/README.md", "")[0].starts_with("docs/b.md: no link"));
    }

    #[test]
    fn word_limit_excludes_changelog_and_readme_code_and_tables() {
        let long = "word ".repeat(5_000);
        assert!(with("CHANGELOG.md", &long).is_empty());
        assert!(with("README.md", &format!("{README}```\n{long}\n```\n| {long} |\n")).is_empty());
        assert!(with("README.md", &format!("{README}- {long}"))[0].contains("5002 words"));
    }
}
