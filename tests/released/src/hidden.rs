//! Finds and removes `#[doc(hidden)]` in rustdoc's JSON.

use std::fs;
use std::path::Path;

use ostrakon_harness::failure::{During, Result};
use serde_json::Value;

/// Whether the item itself has the attribute. It does not inherit that of its module.
pub(crate) fn is_hidden(item: &Value) -> bool {
    item["attrs"].as_array().into_iter().flatten().any(is_doc_hidden)
}

/// Rewrites `file` as if its crate hid nothing.
///
/// cargo-semver-checks counts a newly hidden item as removed. Without the attribute, it checks the item like
/// any other.
pub(crate) fn show_all(file: &Path) -> Result<()> {
    let mut document: Value =
        serde_json::from_slice(&fs::read(file).during(file.display())?).during(file.display())?;
    remove_attributes(&mut document);
    fs::write(file, document.to_string()).during(file.display())
}

fn remove_attributes(document: &mut Value) {
    for (_, item) in document["index"].as_object_mut().into_iter().flatten() {
        if let Some(attributes) = item["attrs"].as_array_mut() {
            attributes.retain(|attribute| !is_doc_hidden(attribute));
        }
    }
}

/// Older versions of rustdoc list an attribute as plain text.
fn is_doc_hidden(attribute: &Value) -> bool {
    attribute.get("other").unwrap_or(attribute) == "#[doc(hidden)]"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_doc_hidden_is_removed() {
        let with = |attrs: Value| json!({ "index": { "1": { "attrs": attrs } } });
        let mut document = with(json!([{ "other": "#[doc(hidden)]" }, "non_exhaustive", "#[doc(hidden)]"]));
        remove_attributes(&mut document);
        assert_eq!(document, with(json!(["non_exhaustive"])));
    }
}
