//! The constants, types and functions of the C header.

use super::Facts;

const HEADER: &str = include_str!("../../../../../core/c/include/ostrakon.h");

/// A port takes these numbers from the header of its library, so they may change.
const CHANGING: [&str; 8] = [
    "OSTRAKON_VERSION_",
    "OSTRAKON_DURABLE_BASE_BYTES",
    "OSTRAKON_ELECTOR_BYTES",
    "OSTRAKON_KIT_BASE_BYTES",
    "OSTRAKON_KIT_LINK_BYTES",
    "OSTRAKON_MOUNT_BASE_BYTES",
    "OSTRAKON_MOUNT_STORE_BYTES",
    "OSTRAKON_MOUNT_CLIENT_BYTES",
];

pub(super) fn collect(facts: &mut Facts) {
    let mut add = |text: &str| {
        facts.add(format!(
            "c {}",
            text.split_whitespace().collect::<Vec<_>>().join(" ")
        ));
    };
    let mut declaration = String::new();
    let mut depth = 0;
    for line in HEADER.replace("\\\n", "").lines().map(str::trim) {
        if let Some(definition) = line.strip_prefix("#define ") {
            let name = definition.split(' ').next().unwrap();
            add(if CHANGING.iter().any(|start| name.starts_with(start)) {
                name
            } else {
                definition
            });
        } else if line.starts_with("OSTRAKON_") {
            // An enumeration may grow, so each enumerator is a fact. It must not depend on its position.
            assert!(line.contains('='), "{line}");
            add(line);
        } else if !line.starts_with(['#', '/', '*']) && !line.contains("extern \"C\"") && line != "}" {
            declaration = declaration + " " + line;
            depth = depth + line.matches('{').count() - line.matches('}').count();
            if depth == 0 && line.ends_with(';') {
                add(&std::mem::take(&mut declaration));
            }
        }
    }
}
