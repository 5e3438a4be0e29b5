//! Typed records, each stored in one field of the `spec` of an object that no API client can write.
//!
//! Invariant: a record that cannot be decoded is an error, and never reads as absent. Code that acts
//! on an absent record would overwrite it, delete data or release a lock.

use std::marker::PhantomData;

use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    kv::{
        key::{Key, KeyError},
        txn::{Document, Txn},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    kinds::Kind,
    snapshot::{Snapshot, Stored},
};

/// A type that is stored as a [`Record`].
pub trait RecordType: Serialize + DeserializeOwned {
    /// The kind of the object, which is not namespaced.
    const KIND: &'static Kind;
    /// The field of `spec` that holds the value.
    const FIELD: &'static str;
    /// Whether a record counts only in the cluster that its field `cluster` names. A restore creates a
    /// cluster with a new ID, in which such a record is absent.
    const IS_BOUND_TO_CLUSTER: bool = false;

    /// Returns the name of the object.
    fn name(&self) -> String;

    /// Returns the UID of the object.
    fn uid(&self) -> String;
}

/// A stored record that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the stored record {kind}/{name} is unreadable: {cause}")]
pub struct RecordError {
    kind: String,
    name: String,
    cause: String,
}

impl RecordError {
    /// The remedy. A record is checked when it is written, so the likely writer is a newer release.
    pub const HINT: &'static str = "run the release that wrote the record on all members";
}

impl From<RecordError> for ApiError {
    fn from(error: RecordError) -> Self {
        Self::new(Reason::Internal, "failed to read the cluster's state", error.to_string()).hint(RecordError::HINT)
    }
}

/// The reads and writes of the records of one type.
#[derive(Debug)]
pub struct Record<T>(PhantomData<T>);

impl<T: RecordType> Record<T> {
    /// Reads the record with this name.
    ///
    /// # Errors
    /// Fails if it exists and cannot be decoded.
    pub fn read<'a>(snapshot: &'a Snapshot, name: &str) -> Result<Option<(&'a Stored, T)>, RecordError> {
        let Some(stored) = snapshot.find(T::KIND, None, name) else { return Ok(None) };
        Ok(Self::decode(snapshot, stored)?.map(|value| (stored.as_ref(), value)))
    }

    /// Iterates over all objects of the kind, which must hold no other type.
    pub fn list(snapshot: &Snapshot) -> impl Iterator<Item = Result<(&Stored, T), RecordError>> {
        snapshot.list(T::KIND).filter_map(|stored| {
            let decoded = Self::decode(snapshot, stored).transpose()?;
            Some(decoded.map(|value| (stored.as_ref(), value)))
        })
    }

    /// Returns whether a record satisfies `predicate`, or might because it is unreadable.
    pub fn any_may_match(snapshot: &Snapshot, predicate: impl Fn(T) -> bool) -> bool {
        Self::list(snapshot).any(|record| match record {
            Ok((_, value)) => predicate(value),
            Err(_) => true,
        })
    }

    /// Decodes an object of the snapshot. Returns `None` for the record of another cluster.
    ///
    /// # Errors
    /// Fails if the field is missing or does not have the type's format.
    pub fn decode(snapshot: &Snapshot, stored: &Stored) -> Result<Option<T>, RecordError> {
        let value = stored.object.at(&["spec", T::FIELD]).unwrap_or(&Value::Null);
        // This precedes the decoding, so that a restore also voids an unreadable record.
        if T::IS_BOUND_TO_CLUSTER
            && let Ok(writer) = ClusterId::deserialize(&value["cluster"])
            && cluster_id(snapshot) != Some(writer)
        {
            return Ok(None);
        }
        T::deserialize(value).map(Some).map_err(|error| RecordError {
            kind: T::KIND.kind.to_string(),
            name: stored.key.name().to_owned(),
            cause: error.to_string(),
        })
    }

    /// Returns the key of the record with this name.
    ///
    /// # Errors
    /// Fails if the name cannot be part of a key.
    pub fn key(name: &str) -> Result<Key, KeyError> {
        T::KIND.key(None, name)
    }

    /// Returns the object as it is stored.
    pub fn document(value: &T) -> Document {
        let object = json!({
            "apiVersion": T::KIND.api_version(),
            "kind": T::KIND.kind,
            "metadata": {"name": value.name(), "uid": value.uid()},
            "spec": {(T::FIELD): value},
        });
        Document(object.to_string().into())
    }

    /// Makes a transaction fail if the record has been written or deleted since `snapshot`.
    ///
    /// # Errors
    /// Fails like [`Self::key`].
    pub fn expect_unchanged(snapshot: &Snapshot, name: &str, txn: Txn) -> Result<Txn, KeyError> {
        let key = Self::key(name)?;
        let seen = snapshot.get(&key).map(|stored| stored.modified);
        Ok(txn.expect(key, seen))
    }

    /// Adds the write of a record to a transaction, under the condition of [`Self::expect_unchanged`].
    ///
    /// # Errors
    /// Fails like [`Self::key`].
    pub fn write(value: &T, snapshot: &Snapshot, txn: Txn) -> Result<Txn, KeyError> {
        let name = value.name();
        Ok(Self::expect_unchanged(snapshot, &name, txn)?.put(Self::key(&name)?, Self::document(value)))
    }
}

/// Returns the ID of the cluster that a snapshot belongs to.
#[must_use]
pub fn cluster_id(snapshot: &Snapshot) -> Option<ClusterId> {
    snapshot.cluster()?.object.text(&["spec", "clusterId"])?.parse().ok()
}

#[cfg(test)]
mod tests {
    use quorate_proto::version::Version;

    use super::*;
    use crate::{kinds::CLUSTERS, object::Object, upgrade::Upgrade};

    fn put(snapshot: &mut Snapshot, name: &str, spec: &Value) {
        let object =
            json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": name}, "spec": spec});
        let document = Object::from_value(object).unwrap().to_document();
        snapshot.commit(&Txn::new().put(CLUSTERS.key(None, name).unwrap(), document)).unwrap();
    }

    #[test]
    fn write_stores_the_object_and_fails_after_another_write() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, "cluster", &json!({"clusterId": ClusterId(7)}));
        let upgrade = Upgrade::new("a".to_owned(), ClusterId(7), Version::new(0, 3, 0));
        let metadata = json!({"name": "upgrade", "uid": format!("upgrade-{}", ClusterId(7))});
        let object = json!({
            "apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": metadata, "spec": {"upgrade": upgrade},
        });
        assert_eq!(Record::document(&upgrade), Object::from_value(object).unwrap().to_document());

        assert_eq!(Upgrade::read(&snapshot), Ok(None));
        let txn = Record::write(&upgrade, &snapshot, Txn::new()).unwrap();
        snapshot.commit(&txn).unwrap();
        assert_eq!(Upgrade::read(&snapshot), Ok(Some(upgrade)));
        assert!(snapshot.commit(&txn).is_err());
    }

    #[test]
    fn unreadable_upgrade_is_an_error_until_a_restore_voids_it() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, "cluster", &json!({"clusterId": ClusterId(7)}));
        for spec in [json!({}), json!({"upgrade": {"cluster": ClusterId(7), "phase": "Unknown"}})] {
            put(&mut snapshot, "upgrade", &spec);
            let error = Upgrade::read(&snapshot).unwrap_err().to_string();
            assert!(error.starts_with("the stored record Cluster/upgrade is unreadable: "), "{error}");
        }
        put(&mut snapshot, "cluster", &json!({"clusterId": ClusterId(8)}));
        assert_eq!(Upgrade::read(&snapshot), Ok(None));
    }
}
