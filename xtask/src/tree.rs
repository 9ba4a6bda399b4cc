//! A directory's files in memory, so that the checks of the manual can be tested without a disk.

use std::collections::BTreeMap;
use std::path::Path;

use ostrakon_harness::failure::{During, Result};

/// Each file and directory by its path, with its text if it has one.
pub(crate) type Tree = BTreeMap<String, String>;

/// Reads everything below `folder`, except hidden files and builds. Each path begins with `prefix`.
pub(crate) fn read(folder: &Path, prefix: &str) -> Result<Tree> {
    let mut tree = Tree::new();
    for entry in std::fs::read_dir(folder).during(folder.display())? {
        let path = entry.during(folder.display())?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let hidden = name.starts_with('.') && ![".ci", ".cargo"].contains(&&*name);
        if hidden || name == "target" || path.join("CACHEDIR.TAG").exists() {
            continue;
        }

        if path.is_dir() {
            tree.append(&mut read(&path, &format!("{prefix}{name}/"))?);
        }
        tree.insert(
            format!("{prefix}{name}"),
            std::fs::read_to_string(&path).unwrap_or_default(),
        );
    }
    Ok(tree)
}

/// The path that a link in the file `from` leads to. `None` if it leaves the tree.
pub(crate) fn resolve(from: &str, path: &str) -> Option<String> {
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

/// A tree of these paths and texts. A later text replaces an earlier one.
#[cfg(test)]
pub(crate) fn of(files: &[(&str, &str)]) -> Tree {
    files
        .iter()
        .map(|&(path, text)| (path.to_owned(), text.to_owned()))
        .collect()
}
