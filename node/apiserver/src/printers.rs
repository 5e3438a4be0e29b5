//! Table printer: converts objects to rows, using the columns in the kind registry.
//!
//! Invariant: every column of every kind produces a cell for any object, however incomplete.

pub(crate) mod columns;

use quorate_objects::{
    kinds::{Cell, Kind},
    meta::age,
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::{TableColumn, TableRow},
};
use serde_json::Value;

/// Placeholder for a cell that this version cannot compute.
const UNKNOWN: &str = "<unknown>";

/// Returns the table columns of a kind.
pub(crate) fn columns(kind: &Kind) -> Vec<TableColumn> {
    kind.columns.iter().map(|column| TableColumn { name: column.name.to_owned(), wide: column.wide }).collect()
}

/// Returns the table row of an object.
pub(crate) fn row(kind: &Kind, object: &Object, now: Timestamp) -> TableRow {
    let cells = kind.columns.iter().map(|column| match column.cell {
        Cell::Path(path, missing) => object.at(path).map_or_else(|| missing.to_owned(), text),
        Cell::Age(path) => object.text(path).map_or_else(|| UNKNOWN.to_owned(), |time| age::since(time, now)),
        Cell::Computed(name) => columns::compute_cell(name, object, now).unwrap_or_else(|| UNKNOWN.to_owned()),
    });
    TableRow {
        namespace: object.namespace().unwrap_or_default().to_owned(),
        name: object.name().to_owned(),
        cells: cells.map(|cell| single_line(&cell)).collect(),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Replaces control characters, so that container output cannot forge another row.
fn single_line(text: &str) -> String {
    text.split(|letter: char| letter.is_control()).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests;
