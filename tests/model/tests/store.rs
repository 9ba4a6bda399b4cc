//! The store is safe with all its rules, and not without any one of them.

#![forbid(unsafe_code)]

use ostrakon_core::store::rules::Rule;
use ostrakon_model::store::search;
use ostrakon_model::store::worlds::{Config, SMALL, cases, needing};

fn assert_safe(config: &Config) {
    let report = search(config, usize::MAX);
    assert!(report.complete, "{config:?}: {report:?}");
}

#[test]
fn each_rule_and_each_assumption_is_needed() {
    for case in cases().iter().filter(|case| case.expected.is_some()) {
        let found = search(&case.config, usize::MAX).violation;
        assert_eq!(found.map(|found| found.0), case.expected, "{}", case.name);
    }
}

#[test]
fn the_world_of_each_rule_is_safe_with_that_rule() {
    for rule in Rule::ALL {
        assert_safe(&needing(rule).0);
    }
}

#[test]
fn the_small_worlds_are_safe() {
    for (_, config) in SMALL {
        assert_safe(config);
    }
}
