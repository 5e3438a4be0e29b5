//! The resource registry: the served kinds, each with its strategy.
//!
//! It is derived from a snapshot, and rebuilt only when a CustomResourceDefinition changes. The
//! strategies of unchanged definitions are reused, with their compiled schemas.
//!
//! Invariant: every served kind has a strategy.

mod document_cache;

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use quorate_objects::{
    kinds::{CUSTOMRESOURCEDEFINITIONS, Kind, Registry},
    snapshot::Snapshot,
};
use quorate_proto::kv::txn::Revision;

pub(crate) use self::document_cache::DocumentCache;
use crate::{
    custom_resources::{CustomResource, CustomResourceDefinitionStrategy},
    printers::Column,
    strategy::{self, Strategy},
};

/// A kind [`Registry`] and the strategy of each served kind.
#[derive(Default)]
pub struct ResourceRegistry {
    kinds: Arc<Registry>,
    custom: Vec<Arc<CustomResource>>,
    documents: DocumentCache,
}

/// The strategy of the kinds that are not served.
struct InternalStrategy;

impl Strategy for InternalStrategy {
    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::age()]
    }
}

impl ResourceRegistry {
    /// Returns the registry that has only the built-in kinds.
    #[must_use]
    pub fn builtin() -> &'static Arc<Self> {
        static BUILTIN: LazyLock<Arc<ResourceRegistry>> = LazyLock::new(Arc::default);
        &BUILTIN
    }

    /// Returns the registry of a snapshot, reusing the entries of this one that are still current.
    #[must_use]
    pub fn updated(&self, snapshot: &Snapshot) -> Self {
        let custom = snapshot.kinds().definitions().iter().filter_map(|definition| {
            if let Some(known) = self.custom.iter().find(|known| Arc::ptr_eq(&known.definition, definition)) {
                return Some(Arc::clone(known));
            }
            let crd = snapshot.find(&CUSTOMRESOURCEDEFINITIONS, None, &definition.name())?;
            Some(Arc::new(CustomResource::new(crd, definition)))
        });
        Self { kinds: Arc::clone(snapshot.kinds()), custom: custom.collect(), documents: DocumentCache::default() }
    }

    /// Returns the kinds.
    #[must_use]
    pub fn kinds(&self) -> &Registry {
        &self.kinds
    }

    /// Returns the cache of the documents that describe these kinds.
    pub(crate) const fn documents(&self) -> &DocumentCache {
        &self.documents
    }

    /// Returns the CRD of a custom kind.
    pub(crate) fn custom(&self, kind: &Kind) -> Option<&Arc<CustomResource>> {
        self.custom.iter().find(|custom| custom.definition.kind.is_same_resource(kind))
    }

    /// Returns the strategy of a kind. All API versions of a built-in kind share one.
    pub(crate) fn strategy(&self, kind: &Kind) -> &dyn Strategy {
        static BUILTIN: LazyLock<Vec<(Kind, Arc<dyn Strategy>)>> = LazyLock::new(strategy::builtin);
        if let Some((_, strategy)) = BUILTIN.iter().find(|(served, _)| served.is_same_resource(kind)) {
            return &**strategy;
        }
        if CUSTOMRESOURCEDEFINITIONS.is_same_resource(kind) {
            return &CustomResourceDefinitionStrategy;
        }
        match self.custom(kind).and_then(|custom| custom.strategy(&kind.version)) {
            Some(strategy) => strategy,
            None => &InternalStrategy,
        }
    }
}

impl fmt::Debug for ResourceRegistry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ResourceRegistry").field("kinds", &self.kinds).finish_non_exhaustive()
    }
}

/// The registry of the newest snapshot that it was derived from. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RegistryCache(Arc<Mutex<(Revision, Arc<ResourceRegistry>)>>);

impl RegistryCache {
    /// Returns the registry that was derived last.
    pub(crate) fn latest(&self) -> Arc<ResourceRegistry> {
        Arc::clone(&self.0.lock().1)
    }

    /// Advances to a snapshot unless it is older, and returns the latest registry.
    pub(crate) fn advance(&self, snapshot: &Snapshot) -> Arc<ResourceRegistry> {
        let (revision, registry) = &mut *self.0.lock();
        if snapshot.revision() >= *revision && !Arc::ptr_eq(&registry.kinds, snapshot.kinds()) {
            (*revision, *registry) = (snapshot.revision(), Arc::new(registry.updated(snapshot)));
        }
        Arc::clone(registry)
    }

    /// Returns a separate cache that starts with the given registry.
    pub(crate) fn detached(registry: Arc<ResourceRegistry>) -> Self {
        Self(Arc::new(Mutex::new((Revision::default(), registry))))
    }
}
