//! Rules for the sources that the compiler does not check.

use std::path::{Path, PathBuf};

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Failure, Result};

/// The longest source file, in lines.
const LINES_MAX: usize = 600;

/// The workspace denies `unsafe`. Only platforms may allow it again, and code that uses the C ABI or defines
/// linker symbols. Two tests free the memory of their simulated boards.
const WITH_UNSAFE: [&str; 8] = [
    "platform-",
    "core/c/",
    "core/testkit/src/boot/",
    "core/testkit/tests/memory.rs",
    "core/kit/src/virtio/device.rs",
    "tests/boards/tests/updating/search.rs",
    "tests/size/probe/",
    "tests/fuzz/src/bin/guided.rs",
];

/// Directories that hold sources.
const PACKAGES: [&str; 5] = ["core", "platform-linux", "platform-qemu", "tests", "xtask"];

/// Signs of platform-specific code. Core must have none: its source is the same everywhere.
const PLATFORM_CONDITIONALS: [&str; 8] = [
    "target_os",
    "target_arch",
    "target_family",
    "target_env",
    "target_vendor",
    "target_abi",
    "cfg(unix",
    "cfg(windows",
];

/// The lint, in two parts, so that this file does not match itself.
const UNSAFE: &str = concat!("unsafe", "_code");

pub(super) fn check() -> Result<Vec<String>> {
    let root = workspace();
    let mut violations = Vec::new();
    for package in PACKAGES {
        for file in sources(&root.join(package))? {
            let text = std::fs::read_to_string(&file).during(format!("reading {}", file.display()))?;
            let name = file.strip_prefix(&root).unwrap_or(&file).display().to_string();

            violations.extend(too_long(&name, &text));
            violations.extend(super::layers::check(&name, &text));
            violations.extend(open_task(&name, &text));
            if name.starts_with("core/src/") {
                violations.extend(platform_conditional(&name, &text));
            }
            if !WITH_UNSAFE.iter().any(|path| name.starts_with(path)) {
                violations.extend(allows_unsafe(&name, &text));
            }
        }
    }

    if violations.is_empty() {
        Ok(Vec::new())
    } else {
        Err(Failure::new(violations.join("\n")))
    }
}

fn too_long(name: &str, text: &str) -> Option<String> {
    // A blank line or a comment must never force a split.
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//");
    let lines = text.lines().map(str::trim_start).filter(is_code).count();
    (lines > LINES_MAX).then(|| format!("{name}: {lines} lines of code, at most {LINES_MAX} are allowed"))
}

fn open_task(name: &str, text: &str) -> Option<String> {
    // Each mark is in two parts, so that this file does not match itself.
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X:")];
    let found = marks.into_iter().find(|mark| text.contains(mark))?;
    Some(format!("{name}: contains {found}; write an issue instead"))
}

fn platform_conditional(name: &str, text: &str) -> Option<String> {
    let found = PLATFORM_CONDITIONALS
        .into_iter()
        .find(|mark| text.contains(mark))?;
    Some(format!(
        "{name}: contains {found}; core must not depend on the platform"
    ))
}

fn allows_unsafe(name: &str, text: &str) -> Option<String> {
    let allows = text.replace(&format!("forbid({UNSAFE})"), "").contains(UNSAFE);
    allows.then(|| format!("{name}: this file may only forbid {UNSAFE}"))
}

/// The Rust sources below a directory, sorted.
fn sources(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_path_buf()];
    while let Some(folder) = folders.pop() {
        let entries = std::fs::read_dir(&folder).during(format!("listing {}", folder.display()))?;
        for entry in entries {
            let path = entry.during(format!("listing {}", folder.display()))?.path();
            if path.is_dir() && !path.ends_with("target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }

    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_overlong_files() {
        assert!(too_long("a.rs", &"code\n\n    // comment\n".repeat(LINES_MAX)).is_none());
        assert!(too_long("a.rs", &"code\n".repeat(LINES_MAX + 1)).is_some());
    }

    #[test]
    fn detects_platform_conditionals_in_core() {
        assert!(platform_conditional("a.rs", "#[cfg(feature = \"voter\")]\n#[cfg(test)]").is_none());
        assert!(platform_conditional("a.rs", "#[cfg(target_os = \"none\")]").is_some());
        assert!(platform_conditional("a.rs", "if cfg!(target_arch = \"x86_64\") {}").is_some());
    }

    #[test]
    fn detects_allow_unsafe() {
        assert!(allows_unsafe("a.rs", &format!("#![forbid({UNSAFE})]")).is_none());
        assert!(allows_unsafe("a.rs", &format!("#[allow(dead_code, {UNSAFE})]")).is_some());
    }
}
