//! Object selection for lists and watches.
//!
//! Invariant: selectors are parsed once, before any read.

use std::sync::Arc;

use quorate_objects::{
    kinds::Kind,
    meta::selector::{FieldSelector, Selector, SelectorError},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{OutputFormat, Selection},
};

use crate::{
    errors::{ErrorSubject, Verb},
    pipeline::decode,
    printers::Column,
    registry::ResourceRegistry,
};

/// A parsed selection.
pub(crate) struct ParsedSelection {
    pub(crate) kind: Kind,
    pub(crate) columns: Vec<Column>,
    pub(crate) shape: OutputFormat,
    namespace: Option<String>,
    labels: Selector,
    fields: FieldSelector,
}

impl ParsedSelection {
    pub(crate) fn parse(selection: &Selection, registry: &ResourceRegistry) -> Result<Self, ApiError> {
        let kind = decode::resolve_kind(Verb::Read, &selection.kind, registry.kinds())?;
        let strategy = registry.strategy(kind);
        let subject = ErrorSubject::new(Verb::Read, kind, "");
        let refuse = |error: SelectorError| subject.error(Reason::BadRequest, error.to_string());
        let labels = Selector::parse(&selection.labels).map_err(refuse)?;
        let fields = FieldSelector::parse(&selection.fields).map_err(refuse)?;
        fields.check(kind, &strategy.selectable_fields()).map_err(refuse)?;
        let namespace = selection.namespace.clone().filter(|_| kind.namespaced);
        Ok(Self { kind: kind.clone(), columns: strategy.columns(), shape: selection.format, namespace, labels, fields })
    }

    /// Returns whether an object of the selected kind matches.
    pub(crate) fn selects(&self, stored: &Stored) -> bool {
        self.namespace.as_deref().is_none_or(|namespace| stored.key.namespace() == Some(namespace))
            && self.labels.selects(&stored.object)
            && self.fields.selects(&stored.object)
    }

    /// Iterates over all matching objects, ordered by namespace and name.
    pub(crate) fn matching<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a> {
        let (some, all) = match &self.namespace {
            Some(namespace) => (Some(snapshot.list_in(&self.kind, namespace)), None),
            None => (None, Some(snapshot.list(&self.kind))),
        };
        some.into_iter().flatten().chain(all.into_iter().flatten()).filter(|stored| self.selects(stored))
    }
}
