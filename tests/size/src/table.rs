//! The firmware size table in `docs/benchmarks.md`. `--write` records measurements there. `--check` uses
//! it as the baseline for regressions, and also enforces fixed budgets.

use std::fmt::Write;

use ostrakon_harness::cargo::workspace;

use crate::Result;
use crate::build::{BUDGET_TARGET, Variant};
use crate::program::Size;

/// Limits in bytes on `BUDGET_TARGET`: for code plus constants, and for total static RAM.
const BUDGETS: [(Variant, u64, u64); 4] = [
    (Variant::Voter, 110 * 1024, 26 * 1024),
    (Variant::Elector, 61 * 1024, 13 * 1024),
    (Variant::VoterWithStore, 199 * 1024, 128 * 1024),
    (Variant::ElectorOnSharedMemory, 75 * 1024, 20 * 1024),
];
/// The columns that are compared with the baseline even if the compiler version differs.
const RAM_COLUMNS: [&str; 2] = ["mount", "RAM"];
/// How much a figure may exceed the table, in percent.
const GROWTH_PERCENT: u64 = 2;

const BASELINE_PATH: &str = "docs/benchmarks.md";
/// The table's header row. The table must come last in the file, because `write` drops what follows.
const HEADER_ROW: &str = "| target | kind | code | constants | mount | RAM | stack | start | compiler |\n";

/// The measurements of one variant on one target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub(crate) target: String,
    pub(crate) variant: String,
    /// The rustc version.
    pub(crate) compiler: String,
    pub(crate) size: Size,
}

impl Row {
    fn columns(&self) -> [(&'static str, u64); 6] {
        let size = self.size;
        [
            ("code", size.text),
            ("constants", size.constants),
            ("mount", size.mount),
            ("RAM", size.ram),
            ("stack", size.stack),
            ("start", size.start_stack),
        ]
    }
    fn name(&self) -> String {
        format!("{}, {}", self.target, self.variant)
    }
    /// The row in `baseline` with the same target and variant.
    fn find_in<'a>(&self, baseline: &'a [Row]) -> Option<&'a Row> {
        baseline
            .iter()
            .find(|row| (&row.target, &row.variant) == (&self.target, &self.variant))
    }
    /// The totals that exceed their budget. Here, "code" includes the constants.
    fn over_budget(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let budgets = BUDGETS
            .iter()
            .filter(|(variant, ..)| self.target == BUDGET_TARGET && self.variant == variant.name());
        let code = self.size.text + self.size.constants;
        let totals =
            budgets.flat_map(move |budget| [("code", code, budget.1), ("RAM", self.size.ram, budget.2)]);
        let over = totals.filter(|&(_, found, budget)| found > budget);
        over.map(|(what, found, _)| (what, found))
    }
}

/// Formats the rows as a Markdown table.
pub(crate) fn to_markdown(rows: &[Row]) -> String {
    let mut text = String::from(HEADER_ROW);
    text.push_str("|---|---|--:|--:|--:|--:|--:|--:|---|\n");
    for row in rows {
        let _ = write!(text, "| {} | {} |", row.target, row.variant);
        for (_, number) in row.columns() {
            let _ = write!(text, " {number} |");
        }
        let _ = writeln!(text, " {} |", row.compiler);
    }
    text
}

/// Extracts the table's rows from Markdown, and ignores all other lines.
fn parse(text: &str) -> Vec<Row> {
    let rows = text.lines().filter_map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let &["", target, variant, ref numbers @ .., compiler, ""] = cells.as_slice() else {
            return None;
        };
        let numbers: Vec<u64> = numbers.iter().filter_map(|cell| cell.parse().ok()).collect();
        let &[text, constants, mount, ram, stack, start_stack] = numbers.as_slice() else {
            return None;
        };
        let size = Size {
            text,
            constants,
            mount,
            ram,
            stack,
            start_stack,
        };
        Some(Row {
            target: target.to_owned(),
            variant: variant.to_owned(),
            compiler: compiler.to_owned(),
            size,
        })
    });
    rows.collect()
}

/// Writes the table. The text above it, and the rows of other targets, stay as they are.
pub(crate) fn write(rows: &[Row]) -> Result<()> {
    let path = workspace().join(BASELINE_PATH);
    let old_text = std::fs::read_to_string(&path)?;
    let (prose, _) = old_text
        .split_once(HEADER_ROW)
        .ok_or("docs/benchmarks.md has no table")?;
    let mut all = rows.to_vec();
    let measured = |row: &Row| rows.iter().any(|new| new.target == row.target);
    all.extend(parse(&old_text).into_iter().filter(|row| !measured(row)));
    std::fs::write(&path, format!("{prose}{}", to_markdown(&all)))?;
    Ok(())
}

/// Fails if a figure exceeds its budget, or has grown too far beyond the table.
pub(crate) fn check(rows: &[Row]) -> Result<()> {
    let baseline = parse(&std::fs::read_to_string(workspace().join(BASELINE_PATH))?);
    for row in rows {
        if let Some(before) = row
            .find_in(&baseline)
            .filter(|kept| kept.compiler != row.compiler)
        {
            println!(
                "SKIPPED growth of code and stack, {}: built by {}, docs/benchmarks.md by {}",
                row.name(),
                row.compiler,
                before.compiler
            );
        }
    }
    let complaints = violations(rows, &baseline);
    if complaints.is_empty() {
        println!("not grown by more than {GROWTH_PERCENT} % over docs/benchmarks.md");
        return Ok(());
    }
    Err(complaints.join("\n").into())
}

/// One message for each exceeded budget, missing baseline row and excessive growth.
fn violations(rows: &[Row], baseline: &[Row]) -> Vec<String> {
    let mut violations = Vec::new();
    for row in rows {
        let name = row.name();
        let before = row.find_in(baseline);
        for (what, bytes) in row.over_budget() {
            violations.push(format!("{name}: {bytes} bytes of {what} exceed the budget"));
        }
        let Some(before) = before else {
            violations.push(format!(
                "{name}: not in docs/benchmarks.md; cargo xtask size --write"
            ));
            continue;
        };
        let same_compiler = row.compiler == before.compiler;
        for ((what, found), (_, before)) in row.columns().into_iter().zip(before.columns()) {
            if !same_compiler && !RAM_COLUMNS.contains(&what) {
                continue;
            }
            if found > before + before * GROWTH_PERCENT / 100 {
                violations.push(format!(
                    "{name}: {what} grew from {before} to {found} bytes; run cargo xtask size --write if \
                     that is intended"
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE_BUDGET: u64 = BUDGETS[0].1;
    const RAM_BUDGET: u64 = BUDGETS[0].2;

    fn row(text: u64, ram: u64) -> Row {
        Row {
            target: "thumbv7em-none-eabi".to_owned(),
            variant: "voter, 8 clients".to_owned(),
            compiler: "1.90.0".to_owned(),
            size: Size {
                text,
                constants: 100,
                mount: 1000,
                ram,
                stack: 500,
                start_stack: 900,
            },
        }
    }

    #[test]
    fn size_table_round_trips() {
        let rows = [row(1, 2), row(3, 4)];
        assert_eq!(
            parse(&format!("| column | meaning |\n\n{}", to_markdown(&rows))),
            rows
        );
    }

    #[test]
    fn reports_growth_over_two_percent_and_exceeded_budgets() {
        let kept = [row(10_000, 20_000)];
        assert!(violations(&[row(10_200, 20_400)], &kept).is_empty());
        assert_eq!(violations(&[row(10_201, 20_000)], &kept).len(), 1);
        assert_eq!(violations(&[row(10_000, 20_401)], &kept).len(), 1);
        assert_eq!(violations(&[row(10_000, RAM_BUDGET + 1)], &kept).len(), 2);
        assert_eq!(violations(&[row(CODE_BUDGET - 99, 20_000)], &kept).len(), 2);
        assert_eq!(violations(&[row(1, 1)], &[]).len(), 1);
    }

    #[test]
    fn exceeded_budget_fails_even_if_recorded_in_table() {
        let rows = [row(CODE_BUDGET, RAM_BUDGET + 1)];
        assert_eq!(violations(&rows, &rows).len(), 2);
    }

    #[test]
    fn size_budget_depends_on_role_and_target() {
        let (_, code, ram) = BUDGETS[1];
        let elector = Row {
            variant: Variant::Elector.name().to_owned(),
            ..row(code, ram + 1)
        };
        assert_eq!(row(code, ram + 1).over_budget().count(), 0);
        assert_eq!(
            elector.over_budget().collect::<Vec<_>>(),
            [("code", code + 100), ("RAM", ram + 1)]
        );
        let target = "thumbv6m-none-eabi".to_owned();
        assert_eq!(Row { target, ..elector }.over_budget().count(), 0);
    }

    #[test]
    fn compiler_version_change_skips_only_code_size_regression_check() {
        let kept = [row(10_000, 20_000)];
        let other = |text, ram| Row {
            compiler: "1.91.0".to_owned(),
            ..row(text, ram)
        };
        assert!(violations(&[other(11_000, 20_000)], &kept).is_empty());
        assert_eq!(violations(&[other(10_000, 20_401)], &kept).len(), 1);
        assert_eq!(violations(&[other(CODE_BUDGET, 20_000)], &kept).len(), 1);
    }
}
