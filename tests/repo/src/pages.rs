//! The tables of the manual's reference pages, for the tests that compare them with the code.

use std::{collections::BTreeSet, fs};

use crate::sources::root;

/// Returns the cells of each table row under a second-level heading of a page in `docs/reference/`.
///
/// # Panics
/// If the page or the heading does not exist.
#[must_use]
pub fn table_rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(root().join("docs/reference").join(page)).unwrap();
    let found = text.split_once(&format!("\n## {heading}\n"));
    assert!(found.is_some(), "{page} has no section {heading:?}");
    let section = found.unwrap().1.lines().take_while(|line| !line.starts_with("## "));
    let rows = section.filter_map(|line| line.strip_prefix('|'));
    rows.map(|row| row.split('|').map(|cell| cell.trim().to_owned()).collect()).collect()
}

/// Returns the code spans in one column of the [`table_rows`], counted from 0.
///
/// # Panics
/// If there are none.
#[must_use]
pub fn names_in_column(page: &str, heading: &str, column: usize) -> BTreeSet<String> {
    let rows = table_rows(page, heading);
    let cells = rows.iter().filter_map(|row| row.get(column));
    let names: BTreeSet<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect();
    assert!(!names.is_empty(), "column {column} of {heading:?} in {page} has no names");
    names
}
