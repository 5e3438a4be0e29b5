//! The resource registry: the served kinds, each with its strategy.
//!
//! Invariant: every served kind has a strategy.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use quorate_objects::kinds::{Kind, Registry};

use crate::{
    printers::Column,
    strategy::{self, Strategy},
};

/// A kind [`Registry`] and the strategy of each served kind.
#[derive(Clone)]
pub struct ResourceRegistry {
    kinds: Registry,
    strategies: Vec<(Kind, Arc<dyn Strategy>)>,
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
        static BUILTIN: LazyLock<Arc<ResourceRegistry>> = LazyLock::new(|| {
            Arc::new(ResourceRegistry { kinds: Registry::builtin().clone(), strategies: strategy::builtin() })
        });
        &BUILTIN
    }

    /// Returns the kinds.
    #[must_use]
    pub const fn kinds(&self) -> &Registry {
        &self.kinds
    }

    /// Returns the strategy of a kind, which is the same for all of its API versions.
    pub(crate) fn strategy(&self, kind: &Kind) -> &dyn Strategy {
        match self.strategies.iter().find(|(served, _)| served.is_same_resource(kind)) {
            Some((_, strategy)) => &**strategy,
            None => &InternalStrategy,
        }
    }
}

impl fmt::Debug for ResourceRegistry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ResourceRegistry").field("kinds", &self.kinds).finish_non_exhaustive()
    }
}
