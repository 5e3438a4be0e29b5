//! Seals the cluster's secrets with the cluster key, and unseals them.
//!
//! Invariant: the sealed secrets in the store, the log and snapshots are useless without a cluster
//! key, which none of them contains in clear text.

use std::{collections::BTreeMap, sync::Arc};

use data_encoding::BASE64;
use parking_lot::Mutex;
use quorate_mesh::{ClusterAuthority, ClusterKey, PrivateKey, SealError, join::Verifier};
use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::{kv::txn::Revision, random::Random};
use serde_json::Value;
use zeroize::Zeroizing;

pub use super::state::SecretError;
use super::state::{DataKey, Encryption, KeyState, SealedAuthority, decode};

/// Sealing context of the certificate authority's key.
const AUTHORITY_CONTEXT: &str = "authority-key";
/// Sealing context of the next cluster key.
const SUCCESSOR_CONTEXT: &str = "cluster-key";

/// A node's keyring. Clones share the keys that any of them learns.
#[derive(Clone)]
pub struct SecretSealer {
    keyring: Arc<Mutex<Keyring>>,
    random: Arc<dyn Random>,
}

struct Keyring {
    newest: ClusterKey,
    /// The cluster keys that a lagging store may still need, newest first.
    older: Vec<ClusterKey>,
    data_keys: BTreeMap<String, ClusterKey>,
}

/// An unsealed value.
struct Opened {
    value: Zeroizing<Vec<u8>>,
    /// The number of cluster keys that are newer than the one that sealed the value.
    key_age: usize,
}

impl Keyring {
    /// Unseals a value with whichever cluster key sealed it.
    fn open(&self, name: &'static str, context: &str, stored: &str) -> Result<Opened, SecretError> {
        let sealed = decode(name, stored)?;
        let keys = [&self.newest].into_iter().chain(&self.older);
        for (key_age, key) in keys.enumerate() {
            if let Ok(value) = key.open(context, &sealed) {
                return Ok(Opened { value, key_age });
            }
        }
        Err(SecretError::Sealed { name, source: SealError::Decryption })
    }

    /// Returns whether the newest cluster key sealed a value.
    fn is_sealed_with_newest(&self, name: &'static str, context: &str, stored: &str) -> bool {
        self.open(name, context, stored).is_ok_and(|opened| opened.key_age == 0)
    }

    /// Adds the cluster key that its predecessor has sealed.
    fn learn_successor(&mut self, stored: &str) -> Result<(), SecretError> {
        let opened = self.open("rotation.sealedClusterKey", SUCCESSOR_CONTEXT, stored)?;
        let successor = to_key("rotation.sealedClusterKey", &opened.value)?;
        if successor == self.newest || self.older.contains(&successor) {
            return Ok(());
        }
        if opened.key_age == 0 {
            let predecessor = std::mem::replace(&mut self.newest, successor);
            self.older.insert(0, predecessor);
        } else {
            // This node got a later key from a peer, and now replays a rotation that it missed. The
            // successor belongs just before its predecessor.
            self.older.insert(opened.key_age - 1, successor);
        }
        Ok(())
    }

    fn open_data_key(&self, key: &DataKey) -> Result<ClusterKey, SecretError> {
        const NAME: &str = "encryption.keys";
        if let Some(exported) = &key.key {
            return to_key(NAME, &decode(NAME, exported)?);
        }
        let opened = self.open(NAME, &data_key_context(&key.id), &key.sealed_key)?;
        to_key(NAME, &opened.value)
    }
}

impl SecretSealer {
    /// Creates a sealer for the cluster key.
    #[must_use]
    pub fn new(key: ClusterKey, random: Arc<dyn Random>) -> Self {
        let keyring = Keyring { newest: key, older: Vec::new(), data_keys: BTreeMap::new() };
        Self { keyring: Arc::new(Mutex::new(keyring)), random }
    }

    /// Creates a sealer for a node's stored keys, newest first. Returns `None` if there are none.
    pub fn with_keys(keys: &[ClusterKey], random: Arc<dyn Random>) -> Option<Self> {
        let (newest, older) = keys.split_first()?;
        let sealer = Self::new(newest.clone(), random);
        sealer.keyring.lock().older = older.to_vec();
        Some(sealer)
    }

    /// Returns the newest cluster key.
    #[must_use]
    pub fn key(&self) -> ClusterKey {
        self.keyring.lock().newest.clone()
    }

    /// Returns all cluster keys, newest first.
    pub fn keys(&self) -> Vec<ClusterKey> {
        let keyring = self.keyring.lock();
        [&keyring.newest].into_iter().chain(&keyring.older).cloned().collect()
    }

    /// Forgets all cluster keys but the newest.
    pub fn forget_older_keys(&self) {
        self.keyring.lock().older.clear();
    }

    /// Returns the source of new keys and nonces.
    pub fn random(&self) -> &Arc<dyn Random> {
        &self.random
    }

    /// Learns the keys in a stored state, and returns whether there was a new data key. Keys that
    /// this node cannot unseal are skipped: it is a witness, or it replays a log that predates it.
    pub fn learn(&self, state: &KeyState) -> bool {
        let mut keyring = self.keyring.lock();
        if let Some(Err(error)) = state.rotation.as_ref().map(|next| keyring.learn_successor(&next.sealed_cluster_key))
        {
            tracing::trace!(%error, "this node lacks the outgoing cluster key");
        }
        let known = keyring.data_keys.len();
        for stored in state.encryption.iter().flat_map(|encryption| &encryption.keys) {
            if let Ok(key) = keyring.open_data_key(stored) {
                keyring.data_keys.insert(stored.id.clone(), key);
            }
        }
        keyring.data_keys.len() > known
    }

    /// Returns a data key that this node has learned.
    pub(crate) fn data_key(&self, id: &str) -> Option<ClusterKey> {
        self.keyring.lock().data_keys.get(id).cloned()
    }

    /// Returns whether `state` is sealed with the newest cluster key. It is not on a node that has
    /// received that key from a peer and has yet to catch up.
    pub fn is_current(&self, state: &KeyState) -> bool {
        self.learn(state);
        self.keyring.lock().is_sealed_with_newest("authority.sealedKey", AUTHORITY_CONTEXT, &state.authority.sealed_key)
    }

    /// Returns the `Cluster` spec fields of a new cluster: its CA and its first data key.
    ///
    /// # Errors
    /// Never fails for an authority that was generated or loaded.
    pub fn initial_state(&self, authority: &ClusterAuthority) -> Result<Value, SecretError> {
        let encryption = Encryption {
            keys: vec![self.generate_data_key()?],
            paused: false,
            settled: true,
            erase_before: Revision(0),
        };
        let authority = self.seal_authority(authority)?;
        Ok(KeyState { authority, bridges: Vec::new(), rotation: None, encryption: Some(encryption) }.to_patch())
    }

    /// Returns the `Cluster` object for a backup, with its data keys unsealed. The CA key stays
    /// sealed, so that a backup cannot impersonate a node or a user.
    pub fn export_for_backup(&self, cluster: &Object) -> Result<Object, SecretError> {
        let mut state = KeyState::of(cluster)?;
        self.learn(&state);
        state.rotation = None;
        for stored in state.encryption.iter_mut().flat_map(|encryption| &mut encryption.keys) {
            stored.key = Some(BASE64.encode(self.keyring.lock().open_data_key(stored)?.as_bytes()));
        }
        Ok(state.apply_to(cluster))
    }

    /// Adds the data keys of a backup's `Cluster` object to the [`Self::initial_state`] of the
    /// cluster that it is restored to. The leader then encrypts all Secrets with the new key.
    pub fn import_from_backup(&self, initial: &Value, backed_up: &Object) -> Result<Value, SecretError> {
        let mut state: KeyState = serde_json::from_value(initial.clone()).map_err(|_| SecretError::Missing("spec"))?;
        // A backup from release 0.1 has no data keys.
        let old = KeyState::of(backed_up)?.encryption.map(|encryption| encryption.keys).unwrap_or_default();
        let encryption = state.encryption.as_mut().ok_or(SecretError::Missing("encryption"))?;
        encryption.keys.extend(self.reseal_data_keys(&old, self)?);
        encryption.settled = false;
        Ok(state.to_patch())
    }

    pub(crate) fn seal_authority(&self, authority: &ClusterAuthority) -> Result<SealedAuthority, SecretError> {
        let sealed_key = self.seal("authority.sealedKey", AUTHORITY_CONTEXT, authority.key().der())?;
        Ok(SealedAuthority { certificate: BASE64.encode(authority.certificate()), sealed_key, previous_expiry: None })
    }

    /// Reads the issuing CA from the `Cluster` object and unseals its key.
    ///
    /// # Errors
    /// Fails if the fields are missing or the key cannot be unsealed.
    pub fn authority(&self, snapshot: &Snapshot) -> Result<ClusterAuthority, SecretError> {
        let state = KeyState::read(snapshot)?;
        self.learn(&state);
        let key = self.keyring.lock().open("authority.sealedKey", AUTHORITY_CONTEXT, &state.authority.sealed_key)?;
        Ok(ClusterAuthority::from_parts(state.certificate()?, PrivateKey::new(key.value.to_vec()))?)
    }

    /// Seals the cluster key that replaces this one.
    pub(crate) fn seal_successor(&self, next: &ClusterKey) -> Result<String, SecretError> {
        self.seal("rotation.sealedClusterKey", SUCCESSOR_CONTEXT, next.as_bytes())
    }

    /// Generates a data key and seals it.
    pub(crate) fn generate_data_key(&self) -> Result<DataKey, SecretError> {
        self.seal_data_key(format!("{:016x}", self.random.number()), &ClusterKey::generate(&*self.random))
    }

    /// Unseals data keys, and seals them with the cluster key of `next`.
    pub(crate) fn reseal_data_keys(&self, keys: &[DataKey], next: &Self) -> Result<Vec<DataKey>, SecretError> {
        let reseal = |stored: &DataKey| {
            let key = self.keyring.lock().open_data_key(stored)?;
            next.seal_data_key(stored.id.clone(), &key)
        };
        keys.iter().map(reseal).collect()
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
        let opened = self.keyring.lock().open("verifier", &verifier_context(token), stored)?;
        Ok(Verifier::from_bytes(opened.value.as_slice().try_into().map_err(|_| SecretError::Missing("verifier"))?))
    }

    /// Returns whether a join token was created under the newest cluster key.
    pub(crate) fn is_current_token(&self, token: &Object) -> bool {
        let Some(stored) = token.text(&["spec", "verifier"]) else { return false };
        self.keyring.lock().is_sealed_with_newest("verifier", &verifier_context(token.name()), stored)
    }

    fn seal_data_key(&self, id: String, key: &ClusterKey) -> Result<DataKey, SecretError> {
        Ok(DataKey { sealed_key: self.seal("encryption.keys", &data_key_context(&id), key.as_bytes())?, id, key: None })
    }

    fn seal(&self, name: &'static str, context: &str, secret: &[u8]) -> Result<String, SecretError> {
        let sealed = self.key().seal(context, secret, &*self.random);
        Ok(BASE64.encode(&sealed.map_err(|source| SecretError::Sealed { name, source })?))
    }
}

fn to_key(name: &'static str, bytes: &[u8]) -> Result<ClusterKey, SecretError> {
    bytes.try_into().map(ClusterKey::from_bytes).map_err(|_| SecretError::Missing(name))
}

fn verifier_context(token: &str) -> String {
    format!("join-token/{token}")
}

fn data_key_context(id: &str) -> String {
    format!("data-key/{id}")
}
