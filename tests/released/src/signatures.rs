//! The types of public functions, fields and constants. cargo-semver-checks does not compare them.

use std::collections::BTreeSet;
use std::path::Path;

use ostrakon_harness::failure::{During, Result, ensure};
use serde_json::Value;

/// Where rustdoc's JSON lists the members of an item.
const MEMBERS: [&str; 10] = [
    "/module/items",
    "/struct/kind/plain/fields",
    "/struct/kind/tuple",
    "/struct/impls",
    "/enum/variants",
    "/enum/impls",
    "/variant/kind/tuple",
    "/variant/kind/struct/fields",
    "/trait/items",
    "/impl/items",
];

/// Where it has the type of an item.
const TYPES: [&str; 5] = [
    "/function/sig",
    "/struct_field",
    "/constant/type",
    "/assoc_const/type",
    "/type_alias/type",
];

/// One line for each public path that has a type.
pub(crate) fn read(path: &Path) -> Result<BTreeSet<String>> {
    let document: Value =
        serde_json::from_slice(&std::fs::read(path).during(path.display())?).during(path.display())?;
    let mut lines = BTreeSet::new();
    visit(&document, &document["root"], "", None, &mut lines);
    ensure(!lines.is_empty(), || {
        format!(
            "{}: no item found; rustdoc's format may have changed",
            path.display()
        )
    })?;
    Ok(lines)
}

/// `alias` is the name that a re-export gives. A glob gives the empty one.
fn visit(document: &Value, id: &Value, parent: &str, alias: Option<&str>, lines: &mut BTreeSet<String>) {
    let item = &document["index"][id.to_string()];
    let inner = &item["inner"];
    if let Some(export) = inner.get("use") {
        let alias = if export["is_glob"] == true {
            Some("")
        } else {
            export["name"].as_str()
        };
        return visit(document, &export["id"], parent, alias, lines);
    }
    // The trait owns the types of its implementations.
    if !inner["impl"]["trait"].is_null() {
        return;
    }
    let name = alias.or(item["name"].as_str()).filter(|name| !name.is_empty());
    let path = name.map_or_else(|| parent.to_owned(), |name| format!("{parent}::{name}"));
    for found in TYPES.iter().filter_map(|place| inner.pointer(place)) {
        lines.insert(format!("{path}: {}", shape(document, found)));
    }
    for member in MEMBERS
        .iter()
        .filter_map(|place| inner.pointer(place)?.as_array())
        .flatten()
    {
        visit(document, member, &path, None, lines);
    }
}

/// A type without what may change: names of parameters, and the modules in which types stand.
fn shape(document: &Value, value: &Value) -> String {
    let list = |parts: Vec<String>| format!("({})", parts.join(" "));
    match value {
        Value::Array(items) => list(
            items
                .iter()
                .filter(|item| !item.is_string())
                .map(|item| shape(document, item))
                .collect(),
        ),
        Value::Object(fields) if fields.contains_key("id") => {
            let defined = document["paths"][value["id"].to_string()]["path"].as_array();
            let ends = defined
                .into_iter()
                .flat_map(|path| [path.first(), path.last()])
                .flatten();
            list(
                ends.chain([&value["args"]])
                    .map(|part| shape(document, part))
                    .collect(),
            )
        }
        Value::Object(fields) => list(
            fields
                .iter()
                .map(|(name, field)| format!("{name}={}", shape(document, field)))
                .collect(),
        ),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
