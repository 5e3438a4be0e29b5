//! The keys' part of the `Cluster` object's spec. Binary values are in base64.

use bytes::Bytes;
use data_encoding::BASE64;
use quorate_mesh::SealError;
use quorate_objects::{
    kinds::CLUSTERS,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::{Revision, Txn},
};
use quorate_state::cluster_config::CLUSTER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;

/// An error from sealing or unsealing a cluster secret.
#[derive(Debug, Error)]
pub enum SecretError {
    /// The stored field is absent or malformed.
    #[error("the cluster's `{0}` is missing or malformed")]
    Missing(&'static str),
    /// None of this node's keys unseals the secret.
    #[error("failed to unseal `{name}`")]
    Sealed {
        /// The secret's field name.
        name: &'static str,
        /// The underlying error.
        #[source]
        source: SealError,
    },
    /// The unsealed data is not a valid certificate authority.
    #[error("the stored certificate authority is invalid")]
    Authority(#[from] quorate_mesh::IdentityError),
}

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> Self {
        Self::new(Reason::Internal, "failed to use the cluster secrets on this node", chain(&error))
            .hint("try another node; if all nodes fail, the store is corrupt")
    }
}

/// The stored state of the cluster's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The CA that issues certificates.
    pub authority: SealedAuthority,
    /// Each recent CA's certificate as signed by its predecessor, newest first.
    #[serde(default)]
    pub bridges: Vec<String>,
    /// The rotation in progress.
    pub rotation: Option<Rotation>,
    /// `None` in a cluster from release 0.1, until the leader has created its first data key.
    pub encryption: Option<Encryption>,
}

/// A CA whose key is sealed with the cluster key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SealedAuthority {
    /// The CA's certificate.
    pub certificate: String,
    /// Empty in a worker's view.
    #[serde(default)]
    pub sealed_key: String,
    /// The Unix time at which the certificate from before the last renewal expires. Clients may still have it.
    #[serde(default)]
    pub previous_expiry: Option<i64>,
}

/// The state that exists only during a CA rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    /// The outgoing CA, which is still trusted.
    pub previous_certificate: String,
    /// The new cluster key, sealed with the outgoing one. Empty in a worker's view.
    #[serde(default)]
    pub sealed_cluster_key: String,
    /// The Unix time before which the rotation does not finish.
    pub not_before: i64,
}

/// The encryption of Secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// The data keys. The first one encrypts, and the others remain until nothing needs them.
    pub keys: Vec<DataKey>,
    /// Whether Secrets are written in clear text. Releases up to 0.5 could set this, and the leader
    /// clears it.
    pub paused: bool,
    /// Whether all Secrets are encrypted with the first of `keys`.
    pub settled: bool,
    /// The revision before which each replica must erase its history from disk.
    pub erase_before: Revision,
}

/// A key that encrypts Secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataKey {
    /// The ID by which an encrypted Secret names this key.
    pub id: String,
    /// The key, sealed with the cluster key.
    #[serde(default)]
    pub sealed_key: String,
    /// The key itself. Only a backup has it, because a restore has no cluster key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl Encryption {
    /// Ends a pause. The leader then encrypts all Secrets.
    pub(crate) const fn resume(&mut self) {
        self.paused = false;
        self.settled = false;
    }

    /// Returns the key with which Secrets are to be stored, or `None` for clear text.
    pub(crate) fn active_key(&self) -> Option<&str> {
        self.keys.first().filter(|_| !self.paused).map(|key| key.id.as_str())
    }
}

/// Returns the `Cluster` object.
pub fn cluster(snapshot: &Snapshot) -> Option<&Stored> {
    snapshot.find(&CLUSTERS, None, CLUSTER).map(AsRef::as_ref)
}

/// Decodes a stored binary value.
pub(crate) fn decode(name: &'static str, text: &str) -> Result<Bytes, SecretError> {
    BASE64.decode(text.as_bytes()).map(Bytes::from).map_err(|_| SecretError::Missing(name))
}

impl KeyState {
    /// Reads the state from a snapshot.
    pub fn read(snapshot: &Snapshot) -> Result<Self, SecretError> {
        Self::of(&cluster(snapshot).ok_or(SecretError::Missing("spec"))?.object)
    }

    /// Reads the state from the `Cluster` object.
    pub fn of(cluster: &Object) -> Result<Self, SecretError> {
        cluster.at(&["spec"]).and_then(|spec| Self::deserialize(spec).ok()).ok_or(SecretError::Missing("authority"))
    }

    /// Returns the state as a merge patch of the spec. It removes the fields that are `None`.
    pub(crate) fn to_patch(&self) -> Value {
        json!(self)
    }

    /// Returns `cluster` with this state.
    pub(crate) fn apply_to(&self, cluster: &Object) -> Object {
        let mut cluster = cluster.clone();
        cluster.merge(&json!({"spec": self.to_patch()}));
        cluster
    }

    /// Returns the transaction that stores this state, unless `cluster` has changed.
    pub fn update(&self, cluster: &Stored) -> Txn {
        Txn::new().update(cluster.key.clone(), cluster.modified, self.apply_to(&cluster.object).to_document())
    }

    /// Returns the certificate of the issuing CA in DER.
    pub fn certificate(&self) -> Result<Bytes, SecretError> {
        decode("authority.certificate", &self.authority.certificate)
    }

    /// Returns the certificate of the outgoing CA in DER, during a rotation.
    pub fn previous_certificate(&self) -> Result<Option<Bytes>, SecretError> {
        self.rotation.as_ref().map(|rotation| decode("rotation", &rotation.previous_certificate)).transpose()
    }

    /// Returns the trusted CAs, the issuing one first.
    pub(crate) fn roots(&self) -> Result<Vec<Bytes>, SecretError> {
        Ok([self.certificate()?].into_iter().chain(self.previous_certificate()?).collect())
    }

    /// Returns the trusted CAs followed by the bridges, as a node's credentials list them.
    pub fn authorities(&self) -> Result<Vec<Bytes>, SecretError> {
        self.roots()?.into_iter().map(Ok).chain(self.bridges.iter().map(|bridge| decode("bridges", bridge))).collect()
    }

    /// Returns the fingerprint of the issuing CA.
    pub fn fingerprint(&self) -> Result<String, SecretError> {
        Ok(quorate_mesh::fingerprint(&self.certificate()?)?)
    }
}
