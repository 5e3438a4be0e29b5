//! The key of service account tokens, which every member loads from its own snapshot. Issuing and
//! verifying a token therefore needs neither the leader nor a quorum.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mesh::TokenSigner;
use quorate_objects::{identity::token::TokenKey, snapshot::Snapshot};
use quorate_proto::{error::ApiError, kv::txn::Revision};
use tokio::sync::watch;

use super::{
    sealer::{SecretError, SecretSealer},
    state::{self, KeyState},
};

/// Unseals the cluster's token key on first use, and again whenever the `Cluster` object changes.
pub struct ClusterTokenKey {
    sealer: SecretSealer,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    loaded: Mutex<Option<Arc<LoadedKeys>>>,
}

struct LoadedKeys {
    revision: Revision,
    signer: TokenSigner,
    trusted: Vec<Vec<u8>>,
}

impl ClusterTokenKey {
    /// Creates a key that follows the rotations of the cluster's CA.
    pub const fn new(sealer: SecretSealer, snapshots: watch::Receiver<Arc<Snapshot>>) -> Self {
        Self { sealer, snapshots, loaded: Mutex::new(None) }
    }

    fn keys(&self) -> Result<Arc<LoadedKeys>, SecretError> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let revision = state::cluster(&snapshot).ok_or(SecretError::Missing("spec"))?.modified;
        let mut loaded = self.loaded.lock();
        if let Some(keys) = loaded.as_ref().filter(|keys| keys.revision == revision) {
            return Ok(Arc::clone(keys));
        }
        let roots = KeyState::read(&snapshot)?.roots()?;
        let trusted = roots.iter().map(|root| quorate_mesh::public_key(root)).collect::<Result<_, _>>()?;
        let signer = self.sealer.authority(&snapshot)?.token_signer()?;
        Ok(Arc::clone(loaded.insert(Arc::new(LoadedKeys { revision, signer, trusted }))))
    }
}

impl TokenKey for ClusterTokenKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ApiError> {
        Ok(self.keys()?.signer.sign(message).map_err(SecretError::Authority)?)
    }

    fn public_key(&self) -> Result<Vec<u8>, ApiError> {
        Ok(self.keys()?.signer.public_key().to_vec())
    }

    fn trusted_keys(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        Ok(self.keys()?.trusted.clone())
    }
}
