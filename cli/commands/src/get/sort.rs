//! Client-side sorting and label columns for `quorate get`.
//!
//! Server-side tables support neither, so the objects are listed as well. A row is still shown if
//! its object was created or deleted between the two responses.

use std::collections::BTreeMap;

use quorate_client::session::{Filter, Session};
use quorate_objects::{
    kinds::Kind,
    meta::{jsonpath::JsonPath, quantity::Quantity, selector::Selector},
    object::Object,
};
use quorate_proto::{
    error::ApiError,
    rpc::{Table, TableColumn, TableRow},
};
use serde_json::Value;

/// Sorting and label options.
#[derive(Debug)]
pub(super) struct ListOptions {
    /// The field to sort by. `None` keeps the order by name.
    pub(super) sort_by: Option<JsonPath>,
    /// Whether to add a `LABELS` column.
    pub(super) labels: bool,
    /// Labels that each get their own column.
    pub(super) columns: Vec<String>,
}

impl ListOptions {
    /// Sorts objects.
    pub(super) fn sort_objects(&self, objects: &mut [Object]) {
        if let Some(field) = &self.sort_by {
            objects.sort_by_cached_key(|object| sort_key(field, object));
        }
    }

    /// Sorts a table's rows and adds the label columns.
    pub(super) async fn apply_to_table(
        &self,
        session: &Session<'_>,
        kind: &Kind,
        filter: &Filter,
        table: &mut Table,
    ) -> Result<(), ApiError> {
        if table.rows.is_empty() || self.sort_by.is_none() && !self.labels && self.columns.is_empty() {
            return Ok(());
        }
        let objects = session.list(kind, filter).await?;
        let key = |object: &Object| (object.namespace().unwrap_or_default().to_owned(), object.name().to_owned());
        let objects: BTreeMap<(String, String), &Object> = objects.iter().map(|found| (key(found), found)).collect();
        let object_of = |row: &TableRow| objects.get(&(row.namespace.clone(), row.name.clone())).copied();
        if let Some(field) = &self.sort_by {
            table.rows.sort_by_cached_key(|row| object_of(row).map(|object| sort_key(field, object)));
        }
        for label in &self.columns {
            let heading = label.rsplit('/').next().unwrap_or_default().to_uppercase();
            table.columns.push(TableColumn { name: heading, wide: false });
            for row in &mut table.rows {
                let object = object_of(row);
                row.cells.push(object.and_then(|object| object.label(label)).unwrap_or_default().to_owned());
            }
        }
        if self.labels {
            table.columns.push(TableColumn { name: "LABELS".to_owned(), wide: false });
            for row in &mut table.rows {
                let labels = object_of(row).map(|object| Selector::from_labels(object.labels()).to_string());
                row.cells.push(labels.filter(|labels| !labels.is_empty()).unwrap_or_else(|| "<none>".to_owned()));
            }
        }
        Ok(())
    }
}

/// Returns an object's sort key. Objects without the field come first. Quantities compare
/// numerically, and other values as text.
fn sort_key(field: &JsonPath, object: &Object) -> (Option<Quantity>, String) {
    // Rendering fails only for a list index that is out of bounds, which is a missing field too.
    let text = field.render(&Value::Object(object.as_map().clone())).unwrap_or_default();
    (text.parse().ok(), text)
}
