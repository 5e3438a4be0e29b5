//! Encryption at rest for cluster secrets, which are sealed with the cluster key and stored in the
//! spec of the `Cluster` object and of join tokens.
//!
//! Invariant: the sealed secrets in the store, the log and snapshots are useless without the
//! cluster key, which none of them contains.

use std::sync::Arc;

use data_encoding::BASE64;
use quorate_mesh::{ClusterAuthority, ClusterKey, PrivateKey, join::Verifier};
use quorate_objects::{kinds::CLUSTERS, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    random::Random,
};
use serde_json::{Value, json};
use thiserror::Error;

use crate::cluster_config::CLUSTER;

/// Sealing context of the certificate authority's key.
const AUTHORITY_CONTEXT: &str = "authority-key";

/// An error from sealing or unsealing a cluster secret.
#[derive(Debug, Error)]
pub enum SecretError {
    /// The object lacks the field.
    #[error("the Cluster object has no `{0}`")]
    Missing(&'static str),
    /// The secret cannot be unsealed with this node's cluster key.
    #[error("failed to unseal `{name}`")]
    Sealed {
        /// The secret's field name.
        name: &'static str,
        /// The underlying error.
        #[source]
        source: quorate_mesh::SealError,
    },
    /// The unsealed data is not a valid certificate authority.
    #[error("the stored certificate authority is invalid")]
    Authority(#[source] quorate_mesh::IdentityError),
}

/// Seals and unseals the secrets in the store.
#[derive(Clone)]
pub struct SecretSealer {
    key: ClusterKey,
    random: Arc<dyn Random>,
}

impl SecretSealer {
    /// Creates a sealer for the cluster key.
    #[must_use]
    pub fn new(key: ClusterKey, random: Arc<dyn Random>) -> Self {
        Self { key, random }
    }

    /// Returns the cluster key, which is sent in a join response.
    #[must_use]
    pub const fn key(&self) -> &ClusterKey {
        &self.key
    }

    /// Returns the `Cluster` spec fields that hold the authority's certificate and sealed key.
    ///
    /// # Errors
    /// Never fails for an authority that was generated or loaded.
    pub fn seal_authority(&self, authority: &ClusterAuthority) -> Result<Value, SecretError> {
        let sealed = self.seal("authority.sealedKey", AUTHORITY_CONTEXT, authority.key().der())?;
        Ok(json!({"authority": {"certificate": BASE64.encode(authority.certificate()), "sealedKey": sealed}}))
    }

    /// Reads the authority from the `Cluster` object and unseals its key.
    ///
    /// # Errors
    /// Fails if the fields are missing or the key cannot be unsealed.
    pub fn authority(&self, snapshot: &Snapshot) -> Result<ClusterAuthority, SecretError> {
        let cluster = snapshot.find(&CLUSTERS, None, CLUSTER).ok_or(SecretError::Missing("spec"))?;
        let text = |field: &'static str| {
            let text = cluster.object.text(&["spec", "authority", field]).ok_or(SecretError::Missing(field))?;
            BASE64.decode(text.as_bytes()).map_err(|_| SecretError::Missing(field))
        };
        let source = |source| SecretError::Sealed { name: "authority.sealedKey", source };
        let key = self.key.open(AUTHORITY_CONTEXT, &text("sealedKey")?).map_err(source)?;
        ClusterAuthority::from_parts(text("certificate")?.into(), PrivateKey::new(key.to_vec()))
            .map_err(SecretError::Authority)
    }

    /// Seals a join token's verifier for storage in the token's object.
    ///
    /// # Errors
    /// Never fails for a valid verifier.
    pub fn seal_verifier(&self, token: &str, verifier: &Verifier) -> Result<String, SecretError> {
        self.seal("verifier", &verifier_context(token), verifier.as_bytes())
    }

    /// Unseals a join token's verifier.
    ///
    /// # Errors
    /// Fails if the verifier cannot be unsealed.
    pub fn verifier(&self, token: &str, stored: &str) -> Result<Verifier, SecretError> {
        let sealed = BASE64.decode(stored.as_bytes()).map_err(|_| SecretError::Missing("verifier"))?;
        let opened = self.key.open(&verifier_context(token), &sealed);
        let opened = opened.map_err(|source| SecretError::Sealed { name: "verifier", source })?;
        let bytes = opened.as_slice().try_into().map_err(|_| SecretError::Missing("verifier"))?;
        Ok(Verifier::from_bytes(bytes))
    }

    fn seal(&self, name: &'static str, context: &str, secret: &[u8]) -> Result<String, SecretError> {
        let sealed = self.key.seal(context, secret, &*self.random);
        Ok(BASE64.encode(&sealed.map_err(|source| SecretError::Sealed { name, source })?))
    }
}

fn verifier_context(token: &str) -> String {
    format!("join-token/{token}")
}

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> Self {
        Self::new(Reason::Internal, "failed to use the cluster secrets on this node", chain(&error))
            .hint("try another node; if all nodes fail, the store is corrupt")
    }
}
