//! Conventions common to all kinds: selectors, quantities, finalizers, ages and API versions.

pub mod age;
mod autoscaler_annotations;
pub mod duration;
pub mod finalizers;
pub mod int_or_percent;
pub mod jsonpath;
pub mod quantity;
pub mod resource_list;
pub mod selector;
pub mod version_conversion;

use crate::object::Object;

/// The label that lets a selector match a namespace by name.
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The label that names a node's zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Returns a label of the namespace `name`, for a namespace selector. The name label is derived,
/// because the namespaces from release 0.1 lack it.
#[must_use]
pub fn namespace_label<'a>(name: &'a str, namespace: Option<&'a Object>, label: &str) -> Option<&'a str> {
    if label == NAMESPACE_NAME_LABEL { Some(name) } else { namespace?.label(label) }
}
