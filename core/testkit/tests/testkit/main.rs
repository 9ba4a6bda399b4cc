//! Tests the test kit as a firmware team uses it.

mod card_faults;
mod faults;
mod guide;
mod leaks;
mod media;
mod mistakes;
mod readme;
mod sweeps;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// The message with which `test` panics.
fn failure_of(test: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(test)).expect_err("the test kit has noticed nothing");
    let literal = panic.downcast_ref::<&str>().map(ToString::to_string);
    literal.unwrap_or_else(|| *panic.downcast().expect("a message"))
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "expected {part:?} in:\n{text}");
    }
}

/// A doctest would not run a `#[test]` function, so the manual's programs are copies of these modules.
#[test]
fn manual_shows_the_tested_programs() {
    let guide = include_str!("../../../../docs/firmware/testing.md");
    let readme = include_str!("../../../../README.md");

    for (page, source, count) in [
        (guide, include_str!("guide.rs"), 8),
        (readme, include_str!("readme.rs"), 1),
    ] {
        let blocks: Vec<_> = page
            .split("```rust\n")
            .skip(1)
            .filter_map(|rest| rest.split("```").next())
            .collect();
        assert_eq!(blocks.len(), count);
        for block in blocks {
            assert!(source.contains(block), "no test has this code:\n{block}");
        }
    }
}
