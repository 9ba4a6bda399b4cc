//! The constants, types and functions of the C header.

use super::Facts;

const HEADER: &str = include_str!("../../../../../core/c/include/ostrakon.h");

/// A program compiles with the header of its library, so versions and sizes of memory may change.
const CHANGING: [&str; 13] = [
    "OSTRAKON_VERSION_",
    "OSTRAKON_DURABLE_",
    "OSTRAKON_ELECTOR_BYTES",
    "OSTRAKON_KIT_",
    "OSTRAKON_KV_BASE_BYTES",
    "OSTRAKON_KV_BYTES",
    "OSTRAKON_KV_CALL_BYTES",
    "OSTRAKON_KV_MEMORY",
    "OSTRAKON_KV_PAGE",
    "OSTRAKON_KV_SERIAL",
    "OSTRAKON_KV_TCP",
    "OSTRAKON_MOUNT_",
    "OSTRAKON_TCP_CONNECTION_BYTES",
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
            let name = definition.split([' ', '(']).next().unwrap();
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
                for part in parts(&std::mem::take(&mut declaration)) {
                    add(&part);
                }
            }
        }
    }
}

/// A struct may grow at its end, so each member and its position is a fact.
fn parts(declaration: &str) -> Vec<String> {
    let Some((head, body)) = declaration
        .split_once('{')
        .filter(|(head, _)| head.contains("struct"))
    else {
        return vec![declaration.to_owned()];
    };

    let members = body.rsplit_once('}').unwrap().0.trim().split_terminator(';');
    members
        .enumerate()
        .map(|(position, member)| format!("{head} #{position} {member}"))
        .collect()
}
