//! Checks that the README quotes its measurements from the benchmarks.

use super::text_of;
use crate::tree::Tree;

const README: &str = "README.md";
const BENCHMARKS: &str = "docs/benchmarks.md";

/// The words that mark the README's sentence about the operations of a failover.
const OPERATIONS: &str = "disk operations";

/// The section of the benchmarks whose first column of figures counts those operations.
const OPERATIONS_SECTION: &str = "Disk operations of a failover";

pub(super) fn violations(tree: &Tree) -> Vec<String> {
    let readme = text_of(tree, README);
    let benchmarks = text_of(tree, BENCHMARKS);

    let violations = [of_tables(readme, benchmarks), of_operations(readme, benchmarks)].concat();
    violations
        .iter()
        .map(|what| format!("{README}: {what}"))
        .collect()
}

/// Each cell with figures must quote one cell of the benchmarks.
fn of_tables(readme: &str, benchmarks: &str) -> Vec<String> {
    let quoted = rows(section(readme, "Performance")).concat();
    if quoted.is_empty() {
        return vec!["expected a table in the section Performance".to_owned()];
    }

    let measured = rows(benchmarks).concat();
    quoted
        .into_iter()
        .filter(|cell| !measured.iter().any(|source| quotes(cell, source)))
        .map(|cell| format!("no cell of {BENCHMARKS} has the figures `{cell}`, even when rounded"))
        .collect()
}

fn of_operations(readme: &str, benchmarks: &str) -> Vec<String> {
    let limits: Vec<&str> = section(readme, "Limits").split_whitespace().collect();
    let limits = limits.join(" ");
    let Some(sentence) = limits.split(". ").find(|sentence| sentence.contains(OPERATIONS)) else {
        return vec![format!(
            "expected a sentence with \"{OPERATIONS}\" in the section Limits"
        )];
    };

    let table = rows(section(benchmarks, OPERATIONS_SECTION));
    let measured: Vec<&str> = table.iter().filter_map(|row| row.first().copied()).collect();
    numbers(sentence)
        .iter()
        .filter(|count| !measured.contains(&count.as_str()))
        .map(|count| {
            format!("{count} {OPERATIONS}, but \"{OPERATIONS_SECTION}\" in {BENCHMARKS} has {measured:?}")
        })
        .collect()
}

/// The text below a second-level heading. Empty if there is no such heading.
fn section<'a>(page: &'a str, title: &str) -> &'a str {
    let mut sections = page.split("\n## ").filter_map(|section| section.split_once('\n'));
    sections
        .find(|&(heading, _)| heading == title)
        .map_or("", |(_, text)| text)
}

/// The rows of all tables. Headers and first columns are left out, because their numbers are only labels.
fn rows(text: &str) -> Vec<Vec<&str>> {
    let mut rows = Vec::new();
    for paragraph in text.split("\n\n") {
        let lines = paragraph.lines().filter_map(|line| line.trim().strip_prefix('|'));
        for line in lines.skip(2) {
            rows.push(line.split_terminator('|').skip(1).map(str::trim).collect());
        }
    }
    rows
}

/// Whether a cell has the first numbers of `source`, in order. So it may omit a range, or be only words.
fn quotes(cell: &str, source: &str) -> bool {
    let quoted = numbers(cell);
    let measured = numbers(source);
    quoted.len() <= measured.len()
        && quoted
            .iter()
            .zip(&measured)
            .all(|(short, exact)| is_rounded(short, exact))
}

/// Whether `short` is `exact`, rounded to as many decimals as it has.
fn is_rounded(short: &str, exact: &str) -> bool {
    let decimals = short.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    let scale = 10_f64.powi(decimals as i32);
    let digits = |number: &str| number.parse().map(|value: f64| (value * scale).round() as u64);
    digits(short).is_ok() && digits(short) == digits(exact)
}

/// The numbers in a text, without thousands separators.
fn numbers(text: &str) -> Vec<String> {
    text.split(|letter: char| !letter.is_ascii_digit() && !".,".contains(letter))
        .map(|word| word.trim_matches(['.', ',']).replace(',', ""))
        .filter(|number| !number.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    const MEASURED: &str = "# Benchmarks\n\n| | 3 members |\n|---|--:|\n\
        | killed | 47.0 (37.5-51.2) |\n| 64 clients | 19832 (9.03) |\n\
        \n## Disk operations of a failover\n\n| | operations | ms |\n|---|--:|--:|\n\
        | seats | 34 | 48 |\n| replicas | 49 | 216 |\n";

    fn with(cell: &str, limit: &str) -> Vec<String> {
        let readme = format!(
            "# Title\n\n## Performance\n\n| | 5 hosts |\n|---|--:|\n| 7 clients | {cell} |\n\n## Limits\n\n\
             - At most 16 voters.\n- {limit}. Then 4 s more.\n"
        );
        violations(&tree::of(&[(README, &readme), (BENCHMARKS, MEASURED)]))
    }

    #[test]
    fn a_cell_must_quote_one_cell_of_the_benchmarks() {
        for (cell, faults) in [
            ("47 (38–51)", 0),
            ("47.0", 0),
            ("19,832", 0),
            ("47, plus the power switch", 0),
            ("not measured", 0),
            ("47 (38–52)", 1),
            ("47.1", 1),
            ("19,832 (51)", 1),
            ("38", 1),
            ("64", 1),
        ] {
            let found = with(cell, "34 disk operations");
            assert_eq!(found.len(), faults, "{cell}: {found:?}");
        }
    }

    #[test]
    fn operations_must_be_in_their_column() {
        assert!(with("47", "34 disk\n  operations with seats, 49 with replicas").is_empty());
        assert!(with("47", "34 disk operations with seats, 48 with replicas")[0].contains("48 disk"));
    }

    #[test]
    fn rewording_does_not_turn_the_check_off() {
        assert_eq!(violations(&tree::of(&[(BENCHMARKS, MEASURED)])).len(), 2);
    }
}
