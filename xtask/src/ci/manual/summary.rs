//! Reads the manual's table of contents, whose parts say what kind of page each one is.

use std::collections::BTreeMap;

use super::links;
use crate::tree::resolve;

/// The table of contents, in mdBook's format. It must link each page below `docs/`.
pub(super) const SUMMARY: &str = "docs/SUMMARY.md";

/// The exceptions are listed, so that a new or renamed part cannot escape the word limit.
const REFERENCE_PARTS: [&str; 2] = ["Reference", "Internals"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A guide or runbook, which is read from start to end, and so has a word limit.
    Guide,
    /// A page for looking things up.
    Reference,
}

/// The kind of each listed page, by its path in the repository.
pub(super) fn kinds(summary: &str) -> BTreeMap<String, Kind> {
    let mut kinds = BTreeMap::new();
    for part in summary.split("\n# ") {
        let title = part.lines().next().unwrap_or_default();
        let kind = if REFERENCE_PARTS.contains(&title) {
            Kind::Reference
        } else {
            Kind::Guide
        };

        for page in links(part).into_iter().filter_map(|link| resolve(SUMMARY, link)) {
            kinds.insert(page, kind);
        }
    }
    kinds
}
