//! Store keys: `/<group>/<resource>/<namespace>/<name>`.
//!
//! The core group is written as `core`. Cluster-scoped objects use the namespace `_`, which is not
//! a valid namespace name.
//!
//! Invariant: a key has four non-empty segments without `/`, and only a user key may have more. Keys
//! of one kind, and of one namespace within it, sort adjacently.

use std::{borrow::Borrow, fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Visitor};
use thiserror::Error;

/// The prefix of every user key.
pub const USER_PREFIX: &str = "/kv/";

/// The namespace segment of cluster-scoped objects.
pub const CLUSTER_SCOPE: &str = "_";

/// Maximum key length in bytes: four names of Kubernetes' maximum of 253 bytes, each with a slash.
pub const MAX_KEY: usize = 4 * 254;

/// A key of the store. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

/// The reason a key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The key does not consist of four non-empty, slash-prefixed segments.
    #[error("invalid key `{0}`: expected `/group/resource/namespace/name`")]
    Format(String),
    /// Too long.
    #[error("key is {0} bytes, exceeding the limit of {MAX_KEY}")]
    Length(usize),
}

impl Key {
    /// Builds an object's key. An empty group means the core group, and no namespace means cluster
    /// scope.
    ///
    /// # Errors
    /// Fails if a segment is empty, if one of an object contains `/`, or if the key is longer than
    /// [`MAX_KEY`].
    pub fn new(group: &str, resource: &str, namespace: Option<&str>, name: &str) -> Result<Self, KeyError> {
        let group = if group.is_empty() { "core" } else { group };
        Self::parse(&format!("/{group}/{resource}/{}/{name}", namespace.unwrap_or(CLUSTER_SCOPE)))
    }

    /// Parses a key.
    ///
    /// # Errors
    /// Same as [`Key::new`].
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        if text.len() > MAX_KEY {
            return Err(KeyError::Length(text.len()));
        }
        let shape = text.strip_prefix('/').is_some_and(|rest| {
            let mut parts = rest.split('/');
            let has_name = parts.by_ref().take(4).filter(|part| !part.is_empty()).count() == 4;
            has_name && parts.all(|level| !level.is_empty() && text.starts_with(USER_PREFIX))
        });
        if shape { Ok(Self(text.into())) } else { Err(KeyError::Format(text.to_owned())) }
    }

    /// Returns the key as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn part(&self, index: usize) -> &str {
        self.0.splitn(5, '/').nth(index + 1).unwrap_or_default()
    }

    /// The API group; empty for the core group.
    #[must_use]
    pub fn group(&self) -> &str {
        match self.part(0) {
            "core" => "",
            group => group,
        }
    }

    /// The resource: the plural name of the kind.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.part(1)
    }

    /// Returns whether [`Self::group`] and [`Self::resource`] have these values, without splitting the key.
    #[must_use]
    #[inline]
    pub fn has_resource(&self, group: &str, resource: &str) -> bool {
        let (bytes, group) = (self.0.as_bytes(), if group.is_empty() { "core" } else { group });
        let (middle, end) = (1 + group.len(), 2 + group.len() + resource.len());
        bytes.get(end) == Some(&b'/')
            && bytes[middle] == b'/'
            && bytes[middle + 1..end] == *resource.as_bytes()
            && bytes[1..middle] == *group.as_bytes()
    }

    /// The namespace, or `None` for a cluster-scoped object.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        Some(self.part(2)).filter(|namespace| *namespace != CLUSTER_SCOPE)
    }

    /// The object's name, or all levels of a user key's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.part(3)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Keys compare and hash like their text, so ordered maps of keys support string range lookups.
impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// A key is sent and stored as its text.
impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct KeyVisitor;
        impl Visitor<'_> for KeyVisitor {
            type Value = Key;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a key")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Key, E> {
                Key::parse(text).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(KeyVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_exposes_its_segments() {
        let pod = Key::new("", "pods", Some("default"), "web-1").unwrap();
        assert_eq!(pod.as_str(), "/core/pods/default/web-1");
        assert_eq!((pod.group(), pod.resource(), pod.namespace(), pod.name()), ("", "pods", Some("default"), "web-1"));
        let node = Key::new("", "nodes", None, "n1").unwrap();
        assert_eq!((node.as_str(), node.namespace()), ("/core/nodes/_/n1", None));
    }

    #[test]
    fn user_key_may_have_further_levels() {
        let key = Key::parse("/kv/config/shop/web/db/host").unwrap();
        assert_eq!((key.resource(), key.namespace(), key.name()), ("config", Some("shop"), "web/db/host"));
        for text in ["/kv/config/shop/web/", "/kv/config/shop/web//host", "/kv/config//web/host", "/kv.io/a/b/c/d"] {
            assert_eq!(Key::parse(text), Err(KeyError::Format(text.to_owned())));
        }
    }

    #[test]
    fn malformed_keys_are_rejected() {
        for text in ["", "/", "/a/b/c", "a/b/c/d", "/a/b/c/d/e", "/a//c/d", "/a/b/c/"] {
            assert_eq!(Key::parse(text), Err(KeyError::Format(text.to_owned())));
        }
        assert_eq!(Key::parse(&format!("/a/b/c/{}", "x".repeat(MAX_KEY))), Err(KeyError::Length(MAX_KEY + 7)));
    }
}
