//! Checks that an operator can look up each released event and metric, and each alert.

use super::{page_names, text_of};
use crate::tree::Tree;

const REFERENCE: &str = "docs/events-and-metrics.md";
const TROUBLESHOOTING: &str = "docs/troubleshooting.md";
const INTERFACE: &str = "tests/released/interface.txt";
const BREAKS: &str = "tests/released/breaks.txt";
const ALERTS: &str = "platform-linux/packaging/alerts.yml";

pub(super) fn violations(tree: &Tree) -> Vec<String> {
    [
        undocumented_names(tree),
        alerts_without_runbook(text_of(tree, ALERTS)),
        unlisted_alerts(tree),
    ]
    .concat()
}

fn undocumented_names(tree: &Tree) -> Vec<String> {
    let reference = text_of(tree, REFERENCE);
    let breaks = text_of(tree, BREAKS);

    let mut violations = Vec::new();
    for fact in text_of(tree, INTERFACE).lines() {
        // The other facts of an event or metric are about its fields and labels.
        let words: Vec<&str> = fact.split(' ').collect();
        let ([kind @ "event", name] | [kind @ "metric", name, "counter" | "gauge"]) = words[..] else {
            continue;
        };

        let is_withdrawn = breaks.contains(&format!("\n{fact} => "));
        let is_listed = reference.contains(&format!("`{name}`")) || reference.contains(&format!("`{name}{{"));
        if !is_withdrawn && !is_listed {
            violations.push(format!("{REFERENCE}: the released {kind} `{name}` is missing"));
        }
    }
    violations
}

/// That the named page and anchor exist is checked as for any other source.
fn alerts_without_runbook(rules: &str) -> Vec<String> {
    let mut violations = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let runbook = rule
            .lines()
            .find_map(|line| line.trim().strip_prefix("runbook: "));
        if runbook.is_none_or(|runbook| page_names(runbook).next().is_none()) {
            let name = rule.lines().next().unwrap_or_default();
            violations.push(format!(
                "{ALERTS}: {name} needs a `runbook` annotation that names a page of the manual"
            ));
        }
    }
    violations
}

/// An alert has no section of its own, so only this page says what it means.
fn unlisted_alerts(tree: &Tree) -> Vec<String> {
    let page = text_of(tree, TROUBLESHOOTING);

    (text_of(tree, ALERTS).lines())
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .filter(|name| !page.contains(&format!("| `{name}` |")))
        .map(|name| format!("{TROUBLESHOOTING}: the alert `{name}` has no row"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    #[test]
    fn detects_a_missing_event_or_metric() {
        let facts = "event fenced\nevent fenced .rid: string\nevent gone\nmetric up gauge\nmetric up{rid}\n";
        let breaks = "# Breaks\nevent gone => Use `fenced`\n";
        let with = |page: &str| {
            violations(&tree::of(&[
                (INTERFACE, facts),
                (BREAKS, breaks),
                (REFERENCE, page),
            ]))
        };

        assert!(with("`fenced`, `up{rid}`").is_empty());
        assert!(with("fenced, `client_fenced`, `up`")[0].contains("event `fenced`"));
        assert!(with("`fenced`, `uptime`")[0].contains("metric `up`"));
    }

    #[test]
    fn detects_an_alert_without_a_runbook() {
        let rules =
            "- alert: A\n  summary: a\n- alert: B\n  runbook: docs/b.md#b\n- alert: C\n  runbook: later\n";
        let found = alerts_without_runbook(rules);

        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("A needs") && found[1].contains("C needs"));
    }

    #[test]
    fn detects_an_alert_without_a_row() {
        let rules = "- alert: A\n  runbook: docs/a.md\n- alert: B\n  runbook: docs/b.md\n";
        let page = "| `A` | listed |\nThe text mentions `B`.\n";
        let found = violations(&tree::of(&[(ALERTS, rules), (TROUBLESHOOTING, page)]));

        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("`B`"));
    }
}
