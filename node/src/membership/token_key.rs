//! The key of service account tokens, which every node loads from its own snapshot. Issuing and
//! verifying a token therefore needs neither the leader nor a quorum.

use std::sync::OnceLock;

use quorate_mesh::TokenSigner;
use quorate_objects::identity::token::TokenKey;
use quorate_proto::error::ApiError;

use crate::{
    cache::Snapshots,
    membership::cluster_secrets::{SecretError, SecretSealer},
};

/// Unseals the cluster's token key on first use. The key never changes.
pub(crate) struct ClusterTokenKey {
    sealer: SecretSealer,
    snapshots: Snapshots,
    signer: OnceLock<TokenSigner>,
}

impl ClusterTokenKey {
    pub(crate) const fn new(sealer: SecretSealer, snapshots: Snapshots) -> Self {
        Self { sealer, snapshots, signer: OnceLock::new() }
    }

    fn signer(&self) -> Result<&TokenSigner, SecretError> {
        if let Some(signer) = self.signer.get() {
            return Ok(signer);
        }
        let signer = self.sealer.authority(&self.snapshots.borrow())?.token_signer().map_err(SecretError::Authority)?;
        Ok(self.signer.get_or_init(|| signer))
    }
}

impl TokenKey for ClusterTokenKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ApiError> {
        Ok(self.signer()?.sign(message).map_err(SecretError::Authority)?)
    }

    fn public_key(&self) -> Result<Vec<u8>, ApiError> {
        Ok(self.signer()?.public_key().to_vec())
    }
}
