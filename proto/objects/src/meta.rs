//! Conventions common to all kinds: selectors, quantities, finalizers, ages and API versions.

pub mod age;
pub mod finalizers;
pub mod int_or_percent;
pub mod jsonpath;
pub mod quantity;
pub mod resource_list;
pub mod selector;
pub mod version_conversion;

/// The label that lets a selector match a namespace by name.
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";
