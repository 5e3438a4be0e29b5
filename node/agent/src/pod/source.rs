//! The ConfigMaps and Secrets that a pod refers to (pure).
//!
//! Invariant: reading one key costs only its own size. A pod may name thousands of keys of one large object.

use std::borrow::Cow;

use quorate_objects::{
    k8s::ByteString,
    kinds::{CONFIGMAPS, SECRETS},
    object::Object,
    snapshot::Snapshot,
};
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::pod::source_error::SourceError;

/// The kind of a source, and the use that decides which of its keys count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SourceKind {
    /// As in Kubernetes, `binaryData` does not become variables.
    ConfigMapVariables,
    ConfigMapFiles,
    Secret,
}

impl SourceKind {
    const fn singular(self) -> &'static str {
        match self {
            Self::ConfigMapVariables | Self::ConfigMapFiles => "configmap",
            Self::Secret => "secret",
        }
    }
}

/// The entries of a ConfigMap or Secret. An optional one that is missing has none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) kind: SourceKind,
    pub(crate) name: &'a str,
    /// The entries that are stored as text.
    plain: Option<&'a Map<String, Value>>,
    /// The entries that are stored in base64.
    encoded: Option<&'a Map<String, Value>>,
}

impl<'a> Source<'a> {
    /// Looks up a source.
    ///
    /// # Errors
    /// Fails if it is missing and not optional.
    pub(crate) fn find(
        kind: SourceKind,
        snapshot: &'a Snapshot,
        namespace: &str,
        name: &'a str,
        optional: Option<bool>,
    ) -> Result<Self, SourceError> {
        let stored_kind = if kind == SourceKind::Secret { &SECRETS } else { &CONFIGMAPS };
        let object: Option<&Object> = snapshot.find(stored_kind, Some(namespace), name).map(|stored| &stored.object);
        if object.is_none() && optional != Some(true) {
            return Err(SourceError::NotFound { kind: kind.singular(), name: name.to_owned() });
        }
        let map = |field: &str| object?.at(&[field])?.as_object();
        let (plain, encoded) = match kind {
            SourceKind::ConfigMapVariables => (map("data"), None),
            SourceKind::ConfigMapFiles => (map("data"), map("binaryData")),
            SourceKind::Secret => (None, map("data")),
        };
        Ok(Self { kind, name, plain, encoded })
    }

    /// Iterates over the keys.
    pub(crate) fn keys(self) -> impl Iterator<Item = &'a str> {
        self.plain.into_iter().chain(self.encoded).flat_map(Map::keys).map(String::as_str)
    }

    /// Returns the value of a key, or `None` if there is no such key.
    ///
    /// # Errors
    /// Fails if the value is malformed.
    pub(crate) fn value(self, key: &str) -> Result<Option<Cow<'a, [u8]>>, SourceError> {
        let malformed =
            |source| SourceError::Malformed { kind: self.kind.singular(), name: self.name.to_owned(), source };
        if let Some(value) = self.encoded.and_then(|entries| entries.get(key)) {
            let ByteString(bytes) = ByteString::deserialize(value).map_err(malformed)?;
            return Ok(Some(bytes.into()));
        }
        let Some(value) = self.plain.and_then(|entries| entries.get(key)) else { return Ok(None) };
        let text = <&str>::deserialize(value).map_err(malformed)?;
        Ok(Some(text.as_bytes().into()))
    }
}
