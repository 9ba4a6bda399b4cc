//! Results of several systems, as the columns of one table.

use std::time::Duration;

use crate::report::{median, number};

/// One system's result in one row.
pub(super) struct Figure {
    pub(super) row: String,
    pub(super) text: String,
    /// For the chart. Higher is better, and only its ratios within a row have a meaning.
    pub(super) speed: Option<f64>,
}

/// All columns of a table have their rows in the same order, but some end early.
pub(super) type Column = Vec<Figure>;

impl Figure {
    pub(super) fn plain(row: impl Into<String>, text: impl ToString) -> Self {
        Self {
            row: row.into(),
            text: text.to_string(),
            speed: None,
        }
    }

    pub(super) fn latency(row: &str, times: &[Duration]) -> Self {
        Self {
            speed: Some(median(times).recip()),
            ..Self::plain(row, number(median(times)))
        }
    }
}

pub(super) fn rows(columns: &[&Column]) -> Vec<Vec<String>> {
    let longest = columns.iter().copied().max_by_key(|column| column.len());
    let row = |(index, figure): (usize, &Figure)| -> Vec<String> {
        let cell = |column: &&Column| column.get(index).map_or_else(String::new, |own| own.text.clone());
        [figure.row.clone()]
            .into_iter()
            .chain(columns.iter().map(cell))
            .collect()
    };
    longest.into_iter().flatten().enumerate().map(row).collect()
}
