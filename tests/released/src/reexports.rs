//! Merges the rustdoc JSON of a dependency into that of the crate that re-exports its items.
//!
//! Rustdoc describes only a crate's own items, so an item that moved to a dependency would look removed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ostrakon_harness::failure::{During, Result};
use serde_json::Value;

/// Added to the dependency's item ids, which are unique only within one file.
const ID_OFFSET: u64 = 1 << 24;

/// Rewrites `file` as if its crate defined the items of `dependency_file` itself.
pub(crate) fn inline(file: &Path, dependency_file: &Path) -> Result<()> {
    let mut document = read(file)?;
    merge(&mut document, read(dependency_file)?);
    fs::write(file, document.to_string()).during(file.display())
}

fn read(file: &Path) -> Result<Value> {
    serde_json::from_slice(&fs::read(file).during(file.display())?).during(file.display())
}

fn merge(document: &mut Value, mut dependency: Value) {
    // An item that both files name keeps its id in `document`, where the re-exports refer to it.
    let known: BTreeMap<String, u64> = paths(document).collect();
    let shared: BTreeMap<u64, u64> = paths(&dependency)
        .filter_map(|(path, id)| Some((id, *known.get(&path)?)))
        .collect();
    let new_id: &dyn Fn(u64) -> u64 = &|id| shared.get(&id).copied().unwrap_or(id + ID_OFFSET);
    let crate_name = document["index"][document["root"].to_string()]["name"].clone();
    let implementations = implementations(document);
    for table in ["index", "paths"] {
        for (id, entry) in dependency[table].as_object_mut().into_iter().flatten() {
            renumber(entry, new_id);
            let impl_ids = entry["id"].as_u64().and_then(|id| implementations.get(&id));
            for impl_id in impl_ids.into_iter().flatten() {
                attach(entry, impl_id);
            }
            if table == "paths" && entry["crate_id"] == 0 {
                entry["path"][0] = crate_name.clone();
            }
            let slot = &mut document[table][new_id(parse_id(id)).to_string()];
            if slot.is_null() || entry["crate_id"] == 0 {
                *slot = entry.take();
            }
        }
    }
}

/// The impl ids by type id. Rustdoc lists `impl From<A> for B` under both types, but only within a crate.
fn implementations(document: &Value) -> BTreeMap<u64, Vec<Value>> {
    const TYPE_IDS: [&str; 2] = [
        "/inner/impl/for/resolved_path/id",
        "/inner/impl/trait/args/angle_bracketed/args/0/type/resolved_path/id",
    ];
    let mut by_type: BTreeMap<u64, Vec<Value>> = BTreeMap::new();
    for (_, item) in document["index"].as_object().into_iter().flatten() {
        for type_id in TYPE_IDS.iter().filter_map(|place| item.pointer(place)?.as_u64()) {
            by_type.entry(type_id).or_default().push(item["id"].clone());
        }
    }
    by_type
}

fn attach(item: &mut Value, impl_id: &Value) {
    for place in ["/inner/struct/impls", "/inner/enum/impls"] {
        if let Some(Value::Array(ids)) = item.pointer_mut(place) {
            ids.push(impl_id.clone());
        }
    }
}

/// The kind and defining path of each named item, with its id.
fn paths(document: &Value) -> impl Iterator<Item = (String, u64)> {
    (document["paths"].as_object().into_iter().flatten())
        .map(|(id, entry)| (format!("{} {}", entry["kind"], entry["path"]), parse_id(id)))
}

fn parse_id(key: &str) -> u64 {
    key.parse().expect("rustdoc's ids are numbers")
}

fn renumber(value: &mut Value, new_id: &dyn Fn(u64) -> u64) {
    /// Every number outside these fields is an item id.
    const WITHOUT_IDS: [&str; 3] = ["attrs", "crate_id", "span"];
    match value {
        Value::Number(id) => *value = id.as_u64().map(new_id).into(),
        Value::Array(items) => {
            for item in items.iter_mut() {
                renumber(item, new_id);
            }
        }
        Value::Object(fields) => {
            for (_, field) in fields
                .iter_mut()
                .filter(|(name, _)| !WITHOUT_IDS.contains(&name.as_str()))
            {
                renumber(field, new_id);
            }
        }
        _ => {}
    }
}
