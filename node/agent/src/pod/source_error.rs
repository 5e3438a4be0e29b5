//! The reasons why the source of an environment variable or of a projected file has no value.
//!
//! The messages begin as the kubelet's do, so that a search finds the usual advice.

use quorate_objects::meta::quantity::QuantityError;
use thiserror::Error;

use crate::pod::expansion::ExpansionError;

/// A ConfigMap, Secret, pod field or container resource that cannot be read.
#[derive(Debug, Error)]
pub(crate) enum SourceError {
    #[error("{kind} {name:?} not found; create it, or set `optional: true`")]
    NotFound { kind: &'static str, name: String },
    #[error("failed to decode {kind} {name:?}: {source}")]
    Malformed { kind: &'static str, name: String, source: serde_json::Error },
    #[error("couldn't find key {key} in {kind} {namespace}/{name}; add it, or set `optional: true`")]
    KeyNotFound { kind: &'static str, namespace: String, name: String, key: String },
    #[error("unsupported valueFrom source in an environment variable")]
    UnsupportedValueFrom,
    #[error("unsupported fieldPath: {path}")]
    UnsupportedField { path: String },
    #[error("container {container} not found in pod {pod}")]
    ContainerNotFound { container: String, pod: String },
    #[error("unsupported container resource: {path}")]
    UnsupportedResource { path: String },
    #[error(transparent)]
    Divisor(QuantityError),
    #[error("the variable {name:.64} {limit}")]
    VariableTooLarge { name: String, limit: ExpansionError },
    #[error("a variable of the Service {service} {limit}; set `enableServiceLinks: false`")]
    ServiceLinksTooLarge { service: String, limit: ExpansionError },
}
