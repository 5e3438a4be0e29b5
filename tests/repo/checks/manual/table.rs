//! Replaces the rows of a page's generated tables.
//!
//! Such a table follows the line `<!-- Generated from "Manual: TABLE" in the sources: COLUMN, COLUMN -->`. Its
//! header is written by hand. Its rows are sorted by their text, so that moving code does not change the page.

use std::collections::BTreeMap;

use super::{cell, constant::Constants, marker::Marker, metric};

/// The cells of a marker that are no columns, or that stand for a column of another name.
const OPTIONS: [&str; 3] = ["name", "unit", "rows"];

/// Returns `page` with current rows. The markers of its tables are removed from `unplaced`.
pub(crate) fn regenerate(
    page: &str,
    unplaced: &mut BTreeMap<String, Vec<Marker<'_>>>,
    constants: &Constants<'_>,
) -> Result<String, String> {
    let mut output = String::new();
    let mut lines = page.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        output += line;
        let Some(directive) = line.strip_prefix("<!-- Generated from \"Manual: ") else { continue };
        let parts = directive.trim_end().trim_end_matches(" -->").split_once("\" in the sources: ");
        let (table, columns) = parts.ok_or_else(|| format!("{line:?} names no columns; copy another table's line"))?;
        let columns: Vec<&str> = columns.split(", ").collect();
        let markers =
            unplaced.remove(table).ok_or_else(|| format!("no source has a row of {table}; remove the table"))?;

        // A blank line, the header and its rule stay.
        output.extend(lines.by_ref().take(3));
        while lines.next_if(|line| line.starts_with('|')).is_some() {}

        let mut rows = Vec::new();
        for marker in &markers {
            rows.extend(rows_of(marker, &columns, constants).map_err(|error| format!("{}: {error}", marker.place()))?);
        }
        rows.sort_by_key(|cells| Vec::from_iter(cells.iter().map(|cell| cell.replace('`', "").to_lowercase())));
        output.extend(rows.iter().map(|cells| render(cells)));
    }
    Ok(output)
}

fn rows_of(marker: &Marker<'_>, columns: &[&str], constants: &Constants<'_>) -> Result<Vec<Vec<String>>, String> {
    let mut keys = marker.cells.keys().map(String::as_str);
    if let Some(unknown) = keys.find(|key| !columns.contains(key) && !OPTIONS.contains(key)) {
        return Err(format!("the table has no column `{unknown}`; use one of {columns:?}"));
    }
    match marker.cells.get("rows").map(String::as_str) {
        None => {
            let cells = columns.iter().map(|column| cell::fill(column, marker, constants));
            Ok(vec![cells.collect::<Result<_, _>>()?])
        }
        Some("metrics") => {
            let metrics = metric::registered_in(&marker.code, marker.source, constants.sources);
            if metrics.is_empty() {
                return Err("the code below the marker registers no metric; move or remove the marker".to_owned());
            }
            Ok(metrics.into_iter().map(|it| vec![format!("`{}`", it.name), format!("{}.", it.help)]).collect())
        }
        Some(other) => Err(format!("`rows: {other}` is unknown; only `rows: metrics` exists")),
    }
}

fn render(cells: &[String]) -> String {
    let mut row = String::from("|");
    for cell in cells {
        row += &if cell.is_empty() { " |".to_owned() } else { format!(" {} |", cell.replace('|', "\\|")) };
    }
    row + "\n"
}

#[test]
fn changed_constant_changes_only_its_row() {
    let page = |rows: &str| {
        format!(
            "A\n<!-- Generated from \"Manual: a/b\" in the sources: text, value -->\n\n| A | B |\n|---|---|\n{rows}\nZ\n"
        )
    };
    let generate = |marker: &str| {
        let lines = vec!["/// Size.", marker, "const SIZE: u64 = 2 << 20;", "/// Count.", "/// Manual: a/b; value: 1"];
        let sources = [super::Source { path: "a.rs", lines }];
        let mut unplaced = BTreeMap::from([("a/b".to_owned(), super::marker::find(&sources[0]))]);
        regenerate(&page("| Size. | 1 MiB |\n"), &mut unplaced, &Constants::new(&sources))
    };
    assert_eq!(generate("/// Manual: a/b; unit: bytes"), Ok(page("| Count. | 1 |\n| Size. | 2 MiB |\n")));
    assert!(generate("/// Manual: a/b; grace: 1").unwrap_err().starts_with("a.rs:2: the table has no column `grace`"));
}
