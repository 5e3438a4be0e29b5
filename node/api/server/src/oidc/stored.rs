//! The provider's endpoints and keys, as the `Cluster` object stores them (pure).
//!
//! Only members write that object. Through it, every member has the keys after a restart, a join or
//! a restore, without the provider.
//!
//! Invariant: keys are used only for the issuer that they were fetched from.

use quorate_objects::{kinds::CONFIGMAPS, settings::NAMESPACE, snapshot::Snapshot};
use quorate_policy::security_settings::NAME;
use quorate_proto::kv::txn::Txn;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Metadata, keys::SigningKey};

const PATH: [&str; 2] = ["status", "identityProvider"];

/// What a member last fetched from the provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredProvider {
    pub(crate) metadata: Metadata,
    pub(crate) keys: Vec<SigningKey>,
}

impl StoredProvider {
    /// Reads the record, whichever issuer it belongs to.
    pub(crate) fn read(snapshot: &Snapshot) -> Option<Self> {
        Self::deserialize(snapshot.cluster()?.object.at(&PATH)?).ok()
    }

    /// Reads the record of `issuer`.
    pub(crate) fn of(issuer: &str, snapshot: &Snapshot) -> Option<Self> {
        Self::read(snapshot).filter(|stored| stored.metadata.issuer == issuer)
    }
}

/// Plans the transaction that stores `fetched`, or removes the record. Returns `None` if nothing
/// would change.
///
/// `snapshot` must be from before the fetch. A slow member then cannot overwrite newer keys, or store
/// those of settings that have been replaced.
pub(crate) fn plan_update(snapshot: &Snapshot, fetched: Option<&StoredProvider>) -> Option<Txn> {
    if StoredProvider::read(snapshot).as_ref() == fetched {
        return None;
    }
    let cluster = snapshot.cluster()?;
    let mut updated = cluster.object.clone();
    match fetched {
        Some(fetched) => updated.set(&PATH, json!(fetched)),
        None => updated.unset(&PATH),
    }
    let settings = CONFIGMAPS.key(Some(NAMESPACE), NAME).ok()?;
    let settings_revision = snapshot.get(&settings).map(|stored| stored.modified);
    let txn = Txn::new().update(cluster.key.clone(), cluster.modified, updated.to_document());
    Some(txn.expect(settings, settings_revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        oidc::testing::{ISSUER, TestSigner},
        testing::TestCluster,
    };

    fn fetched() -> StoredProvider {
        let metadata = Metadata { issuer: ISSUER.to_owned(), ..Metadata::default() };
        StoredProvider { metadata, keys: TestSigner::generate("ES256").keys() }
    }

    fn test_cluster() -> TestCluster {
        let mut cluster = TestCluster::new();
        cluster.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"}}));
        cluster
    }

    #[test]
    fn only_a_change_is_written() {
        let (mut snapshot, fetched) = (test_cluster().snapshot, fetched());
        assert!(plan_update(&snapshot, None).is_none(), "a cluster without a provider writes nothing");
        snapshot.commit(&plan_update(&snapshot, Some(&fetched)).unwrap()).unwrap();
        assert!(plan_update(&snapshot, Some(&fetched)).is_none());
        assert_eq!(StoredProvider::of(ISSUER, &snapshot), Some(fetched));
        assert_eq!(StoredProvider::of("https://other.test", &snapshot), None);

        snapshot.commit(&plan_update(&snapshot, None).unwrap()).unwrap();
        assert_eq!(StoredProvider::read(&snapshot), None);
    }

    #[test]
    fn slow_fetch_conflicts_with_newer_keys_and_with_newer_settings() {
        let mut cluster = test_cluster();
        let slow = plan_update(&cluster.snapshot, Some(&fetched())).unwrap();
        let mut with_newer_keys = cluster.snapshot.clone();
        with_newer_keys.commit(&plan_update(&cluster.snapshot, Some(&fetched())).unwrap()).unwrap();
        assert!(with_newer_keys.commit(&slow).is_err());

        cluster
            .put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME, "namespace": NAMESPACE}}));
        assert!(cluster.snapshot.commit(&slow).is_err());
    }
}
