//! Custom resources: the kinds that CustomResourceDefinitions (CRDs) declare.
//!
//! `definition` and `structural` validate a CRD. Each version of an established CRD gets a
//! `strategy`, which prunes, defaults and validates objects with the compiled `schema`.
//!
//! The handlers and the write pipeline know nothing about the versions of a custom kind. A request
//! runs against a `versioned_store`, which presents all objects in the requested version and
//! converts writes to the storage version.

mod conversion;
mod definition;
mod formats;
mod normalize;
mod path;
mod rules;
mod schema;
mod strategy;
mod structural;
mod validate;
mod versioned_store;

use std::sync::Arc;

use quorate_objects::{
    kinds::{CUSTOMRESOURCEDEFINITIONS, Definition, Kind},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
};

pub(crate) use self::{
    conversion::WebhookAccess,
    definition::CustomResourceDefinitionStrategy,
    strategy::CustomStrategy,
    versioned_store::{Header, Scope, VersionedStore},
};
use crate::errors::ErrorSubject;

/// An established CRD with the strategies of its versions.
pub(crate) struct CustomResource {
    crd: Arc<Stored>,
    pub(crate) definition: Arc<Definition>,
    versions: Vec<CustomStrategy>,
}

impl CustomResource {
    pub(crate) fn new(crd: &Stored, definition: &Arc<Definition>) -> Self {
        // A copy keeps the parsed schema, which can be large, out of the snapshot.
        let crd = Arc::new(crd.unparsed());
        let versions = definition.versions.iter().map(|version| CustomStrategy::new(Arc::clone(&crd), version.clone()));
        Self { versions: versions.collect(), definition: Arc::clone(definition), crd }
    }

    /// Returns the strategy of a version, such as `v1` or `example.com/v1`.
    pub(crate) fn strategy(&self, version: &str) -> Option<&CustomStrategy> {
        let version = version.rsplit('/').next()?;
        self.versions.iter().find(|strategy| strategy.version.kind.version == version)
    }
}

/// Admits a new object unless its CRD is being deleted. The transaction compares the CRD's revision,
/// so that no object is created after the CRD controller has found none.
pub(crate) fn admit_create(
    kind: &Kind,
    subject: &ErrorSubject,
    snapshot: &Snapshot,
    txn: Txn,
) -> Result<Txn, ApiError> {
    if kind.is_builtin() {
        return Ok(txn);
    }
    match snapshot.find(&CUSTOMRESOURCEDEFINITIONS, None, &format!("{}.{}", kind.plural, kind.group)) {
        Some(crd) if !crd.object.is_terminating() => Ok(txn.expect(crd.key.clone(), Some(crd.modified))),
        _ => {
            Err(subject.error(Reason::Forbidden, "create not allowed while custom resource definition is terminating"))
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
