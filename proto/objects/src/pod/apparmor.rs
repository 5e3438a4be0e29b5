//! The deprecated annotations that select the AppArmor profile of a container.
//!
//! An annotation overrides the pod's `appArmorProfile`, but not the container's own.
//!
//! Invariant: the annotations of a pod never change, so they need no part in a container's hash.

use serde_json::Value;

/// The start of an annotation's key, which ends with the container's name.
pub const ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The value of an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile<'a> {
    /// `runtime/default`, or an empty value.
    RuntimeDefault,
    /// `unconfined`.
    Unconfined,
    /// `localhost/NAME`, a profile that the node has loaded.
    Localhost(&'a str),
}

impl<'a> Profile<'a> {
    /// Parses the value of an annotation. Returns `None` if it is invalid.
    #[must_use]
    pub fn parse(value: &'a str) -> Option<Self> {
        match value {
            "" | "runtime/default" => Some(Self::RuntimeDefault),
            "unconfined" => Some(Self::Unconfined),
            _ => value.strip_prefix("localhost/").filter(|name| !name.trim().is_empty()).map(Self::Localhost),
        }
    }
}

/// Returns the container name and the value of each AppArmor annotation in a map of annotations.
pub fn annotations(all: &Value) -> impl Iterator<Item = (&str, &str)> {
    let entries = all.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.strip_prefix(ANNOTATION_PREFIX)?, value.as_str()?)))
}
