//! The store is safe with all its rules, and not without any one of them.

#![forbid(unsafe_code)]

use ostrakon_model::store::worlds::{World, cases, rules, world_needing};

fn assert_safe(world: &World) {
    let report = world.search(usize::MAX);
    assert!(report.complete, "{world:?}: {report:?}");
}

#[test]
fn model_for_each_safety_rule_passes_with_that_rule_enabled() {
    for rule in rules() {
        assert_safe(&world_needing(rule).0);
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn small_models_are_safe() {
        let mut small = cases();
        small.retain(|case| case.name.starts_with("safe: small"));
        assert!(!small.is_empty());
        for case in small {
            assert_safe(&case.world);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn model_finds_violation_when_any_safety_rule_or_assumption_is_removed() {
        for case in cases().iter().filter(|case| case.expected.is_some()) {
            let found = case.world.search(usize::MAX).violation;
            assert_eq!(found.map(|found| found.0), case.expected, "{}", case.name);
        }
    }
}
