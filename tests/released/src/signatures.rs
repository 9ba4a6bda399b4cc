//! A list of the public items. It has their types, which cargo-semver-checks does not compare.

use std::collections::BTreeSet;
use std::path::Path;

use ostrakon_harness::failure::{During, Result, ensure};
use serde_json::Value;

use crate::hidden::is_hidden;

/// Whether a list includes the `#[doc(hidden)]` items.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Items {
    Shown,
    ShownAndHidden,
}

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
const TYPES: [&str; 13] = [
    "/function/sig",
    "/function/generics",
    "/struct/generics",
    "/enum/generics",
    "/trait/generics",
    "/trait/bounds",
    "/assoc_type/bounds",
    "/static/type",
    "/variant/discriminant/value",
    "/struct_field",
    "/constant/type",
    "/assoc_const/type",
    "/type_alias/type",
];

/// Types that are defined under a new name, and re-exported under their released one.
const RENAMED: [(&str, &str); 3] = [
    ("FenceConfig", "Means"),
    ("LoopExtension", "Steer"),
    ("ServicePolicy", "Course"),
];

/// Stands between a trait and its required members.
const REQUIRES: &str = " requires only: ";

/// The lines of `old` that do not hold in `new`. A trait may require fewer members than before.
pub(crate) fn lost<'a>(old: &'a BTreeSet<String>, new: &'a BTreeSet<String>) -> Vec<&'a str> {
    let required = |line: &'a String| {
        let (path, members) = line.split_once(REQUIRES)?;
        Some((path, members.split_whitespace().collect::<BTreeSet<_>>()))
    };
    let is_relaxed = |line: &'a String| {
        required(line).is_some_and(|(path, before)| {
            let mut traits = new.iter().filter_map(required);
            traits.any(|(same, now)| same == path && now.is_subset(&before))
        })
    };
    let lost = old.difference(new).filter(|line| !is_relaxed(line));
    lost.map(String::as_str).collect()
}

/// Lines for each public path: its type, its traits, and the member lists that must not grow.
pub(crate) fn read(path: &Path, items: Items) -> Result<BTreeSet<String>> {
    let document: Value =
        serde_json::from_slice(&std::fs::read(path).during(path.display())?).during(path.display())?;
    let mut lines = BTreeSet::new();
    visit(&document, items, &document["root"], "", None, &mut lines);
    ensure(lines.len() > 1, || {
        format!(
            "{}: no item found; rustdoc's format may have changed",
            path.display()
        )
    })?;
    Ok(lines)
}

/// `alias` is the name that a re-export gives. A glob gives the empty one.
fn visit(
    document: &Value,
    items: Items,
    id: &Value,
    parent: &str,
    alias: Option<&str>,
    lines: &mut BTreeSet<String>,
) {
    let item = &document["index"][id.to_string()];
    if items == Items::Shown && is_hidden(item) {
        return;
    }
    let inner = &item["inner"];
    if let Some(export) = inner.get("use") {
        let alias = if export["is_glob"] == true {
            Some("")
        } else {
            export["name"].as_str()
        };
        return visit(document, items, &export["id"], parent, alias, lines);
    }
    // The trait owns the types of its implementations.
    if let Some(implemented) = inner
        .pointer("/impl/trait")
        .filter(|implemented| !implemented.is_null())
    {
        let is_unstable = ["Freeze", "UnsafeUnpin"]
            .iter()
            .any(|&name| implemented["path"] == name);
        if inner["impl"]["blanket_impl"].is_null() && inner["impl"]["is_negative"] == false && !is_unstable {
            lines.insert(format!("{parent} implements {}", shape(document, implemented)));
        }
        return;
    }
    let name = alias.or(item["name"].as_str()).filter(|name| !name.is_empty());
    let path = name.map_or_else(|| parent.to_owned(), |name| format!("{parent}::{name}"));
    lines.insert(path.clone());
    lines.extend(
        closed_members(document, items, item).map(|members| match inner.get("trait") {
            Some(_) => format!(
                "{path}{REQUIRES}{}",
                members.into_iter().collect::<Vec<_>>().join(" ")
            ),
            None => format!("{path} has only {members:?}"),
        }),
    );
    for (place, found) in TYPES
        .iter()
        .filter_map(|place| Some((place, inner.pointer(place)?)))
    {
        lines.insert(format!("{path} {place}: {}", shape(document, found)));
    }
    // A function may become constant or safe, but not the other way round.
    for (flag, value) in [("is_const", true), ("is_unsafe", false)] {
        if inner["function"]["header"][flag] == value {
            lines.insert(format!("{path} {flag}: {value}"));
        }
    }
    for member in MEMBERS
        .iter()
        .filter_map(|place| inner.pointer(place)?.as_array())
        .flatten()
    {
        visit(document, items, member, &path, None, lines);
    }
}

/// The members that a user must all name: those of an exhaustive type, and the required ones of a trait.
fn closed_members<'a>(document: &'a Value, items: Items, item: &Value) -> Option<BTreeSet<&'a str>> {
    let mut lists = MEMBERS
        .iter()
        .filter(|place| !place.contains("impl") && !place.starts_with("/module"));
    let ids = lists.find_map(|place| item["inner"].pointer(place)?.as_array())?;
    let has_private =
        ids.contains(&Value::Null) || item["inner"]["struct"]["kind"]["plain"]["has_stripped_fields"] == true;
    let members = ids.iter().map(|id| &document["index"][id.to_string()]);
    // A struct with a hidden field does not promise that users can build it.
    let has_hidden_field =
        items == Items::Shown && item["inner"].get("struct").is_some() && members.clone().any(is_hidden);
    let is_open = has_private || has_hidden_field || item["attrs"].to_string().contains("non_exhaustive");
    let has_default =
        |inner: &Value| inner["function"]["has_body"] == true || inner["assoc_const"]["value"].is_string();
    let required = members.filter(|member| !has_default(&member["inner"]));
    (!is_open).then(|| required.filter_map(|member| member["name"].as_str()).collect())
}

/// A type without what may change: names of parameters, and the modules that define types.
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
        Value::String(text) => with_released_name(text),
        other => other.to_string(),
    }
}

/// A type's name as it was released, also in the name that rustdoc gives to an `impl Trait` parameter.
fn with_released_name(text: &str) -> String {
    let name = text.strip_prefix("impl ").unwrap_or(text);
    let name = name.split_once('<').map_or(name, |(name, _)| name);
    match RENAMED.iter().find(|(new, _)| *new == name) {
        Some((new, released)) => text.replacen(new, released, 1),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trait_may_drop_but_not_add_required_methods() {
        let lines = |name: &str, members: &str| BTreeSet::from([format!("{name}{REQUIRES}{members}")]);
        let old = lines("Board", "fence random");
        let holds = |new| lost(&old, &new).is_empty();
        assert!(holds(lines("Board", "fence random")) && holds(lines("Board", "fence")));
        assert!(!holds(lines("Board", "fence sleep")) && !holds(lines("Clock", "fence")));
    }
}
