//! Puts what is shown in the order of a field, and labels beside rows. Nodes that make tables know neither, so the objects are asked for, too.
//!
//! Invariant: a row whose object came or went between the two answers is shown all the same.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::Kind,
    meta::{quantity::Quantity, selector::Selector},
    object::Object,
};
use quorate_proto::{
    error::Refusal,
    rpc::{Table, TableColumn, TableRow},
};
use serde_json::Value;

use crate::{
    output::jsonpath::JsonPath,
    session::{Filter, Session},
};

/// What is asked for.
#[derive(Debug)]
pub(super) struct Arrangement {
    /// The field that says the order; `None`: by name.
    pub(super) sort_by: Option<JsonPath>,
    /// Whether rows have their labels.
    pub(super) labels: bool,
    /// Labels that have a column of their own.
    pub(super) columns: Vec<String>,
}

impl Arrangement {
    /// Arranges objects.
    pub(super) fn of_objects(&self, objects: &mut [Object]) {
        if let Some(field) = &self.sort_by {
            objects.sort_by_cached_key(|object| rank(field, object));
        }
    }

    /// Arranges the rows of a kind.
    pub(super) async fn of_rows(
        &self,
        session: &Session<'_>,
        kind: &Kind,
        filter: &Filter,
        table: &mut Table,
    ) -> Result<(), Refusal> {
        if table.rows.is_empty() || self.sort_by.is_none() && !self.labels && self.columns.is_empty() {
            return Ok(());
        }
        let (_, objects) = session.list(kind, filter).await?;
        let place = |object: &Object| (object.namespace().unwrap_or_default().to_owned(), object.name().to_owned());
        let objects: BTreeMap<(String, String), &Object> = objects.iter().map(|found| (place(found), found)).collect();
        let object_of = |row: &TableRow| objects.get(&(row.namespace.clone(), row.name.clone())).copied();
        if let Some(field) = &self.sort_by {
            table.rows.sort_by_cached_key(|row| object_of(row).map(|object| rank(field, object)));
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
                let labels = object_of(row).map(|object| Selector::of_labels(object.labels()).to_string());
                row.cells.push(labels.filter(|labels| !labels.is_empty()).unwrap_or_else(|| "<none>".to_owned()));
            }
        }
        Ok(())
    }
}

/// Where an object belongs: behind those that do not have the field; amounts by what they mean, everything else as text.
fn rank(field: &JsonPath, object: &Object) -> (Option<Quantity>, String) {
    let text = field.of(&Value::Object(object.as_map().clone())).unwrap_or_default();
    (text.parse().ok(), text)
}
