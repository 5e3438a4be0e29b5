//! Key rotation as a state machine over the `Cluster` object (pure).
//!
//! 1. One transaction installs a new CA, cluster key and data key. The old CA stays trusted, and the
//!    new cluster key is stored sealed with the old one, from which every member learns it.
//! 2. Each node renews its certificate and records the issuer in its Node. The leader encrypts all
//!    Secrets again, and agents replace their pods' tokens.
//! 3. One transaction drops the old CA and the sealed cluster key. The history is then erased.
//!
//! A node that is offline meanwhile returns by the renewal of its certificate.
//!
//! The renewal of the CA's certificate keeps all keys, and so invalidates no credential.
//!
//! Invariant: every step is derived from the stored state, so any leader can continue.

use std::{fmt, sync::Arc, time::Duration};

use data_encoding::BASE64;
use quorate_mesh::{AUTHORITY_LIFETIME, ClusterKey, MAX_BRIDGES};
use quorate_objects::{
    kinds::JOINTOKENS,
    node_role::{ISSUER, PUBLIC_KEY},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, is_from_the_future, time_between},
    error::{ApiError, Reason},
    kv::txn::{Revision, Txn},
    rpc::cluster_status::{EncryptionState, KeyStatus, RotationProgress},
};

use super::{
    sealer::{SecretError, SecretSealer},
    state::{self, Encryption, KeyState, Rotation},
};

/// Number of members that must hold the new cluster key before the stored copy is dropped. With
/// fewer, the loss of one disk would lose all Secrets.
const MIN_KEY_HOLDERS: usize = 2;

/// Remaining validity below which the CA's certificate is renewed. Users get the new one with their own
/// next certificate, which lasts a year, so none of them still has the old one when it expires.
const RENEW_BEFORE: Duration = Duration::from_hours(3 * 365 * 24);

/// Number of nodes that a progress report names.
const MAX_NAMED: usize = 5;

/// The leader's next action on the keys.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Propose this transaction.
    Commit(Txn),
    /// Rewrite the Secrets that are not stored under this data key, and then [`settle`].
    Reencrypt(String),
}

/// A condition that keeps a CA rotation from finishing.
#[derive(Debug, PartialEq, Eq)]
enum Wait<'a> {
    /// These online nodes still have a certificate from the old CA.
    Renewal(Vec<&'a str>),
    /// Fewer than [`MIN_KEY_HOLDERS`] members have the new cluster key.
    KeyHolders,
    Reencryption,
    GracePeriod,
}

impl fmt::Display for Wait<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renewal(nodes) if nodes.len() > MAX_NAMED => {
                let (named, others) = nodes.split_at(MAX_NAMED);
                write!(formatter, "the renewal of {} and {} more", named.join(", "), others.len())
            }
            Self::Renewal(nodes) => write!(formatter, "the renewal of {}", nodes.join(", ")),
            Self::KeyHolders => {
                formatter.write_str("a second member to store the new key: start or delete the offline members")
            }
            Self::Reencryption => formatter.write_str("the encryption of all Secrets with the new data key"),
            Self::GracePeriod => formatter.write_str("the grace period, in which pods load their new tokens"),
        }
    }
}

/// The progress of a CA rotation.
struct Progress<'a> {
    nodes: usize,
    /// The number of nodes that have a certificate from the new CA.
    renewed: usize,
    waits: Vec<Wait<'a>>,
}

/// Returns the `Cluster` object, which holds the state of the keys.
fn stored_cluster(snapshot: &Snapshot) -> Result<&Stored, SecretError> {
    state::cluster(snapshot).ok_or(SecretError::Missing("spec"))
}

/// Returns the error for an operation that needs the Secrets to be encrypted.
fn clear_text_error(what: &str) -> ApiError {
    ApiError::new(Reason::Conflict, what, "Secrets are still stored in clear text")
        .hint("the leader encrypts them by itself: finish the upgrade if one is running, and try again")
}

/// Returns the encryption state, if its keys can be rotated.
fn rotatable<'a>(what: &str, state: &'a mut KeyState) -> Result<&'a mut Encryption, ApiError> {
    // While encryption is paused, the history is not erased, and the old keys would stay in it.
    state.encryption.as_mut().filter(|encryption| !encryption.paused).ok_or_else(|| clear_text_error(what))
}

/// Checks that a witness would receive no Secret in clear text. Returns the compare to add to its
/// registration. `what` is the operation that an error names.
pub fn admit_witness(what: &str, snapshot: &Snapshot) -> Result<Txn, ApiError> {
    let cluster = stored_cluster(snapshot)?;
    if KeyState::of(&cluster.object)?.encryption.is_none_or(|encryption| encryption.paused) {
        return Err(clear_text_error(what));
    }
    // A member of the previous release can still pause encryption.
    Ok(Txn::new().expect(cluster.key.clone(), Some(cluster.modified)))
}

/// Plans the start of a CA rotation. Returns an empty transaction if one is running.
pub fn start(snapshot: &Snapshot, sealer: &SecretSealer, grace_seconds: u32, wall: Timestamp) -> Result<Txn, ApiError> {
    const WHAT: &str = "failed to rotate the CA";
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    if state.rotation.is_some() {
        return Ok(Txn::new());
    }
    let random = sealer.random();
    let (authority, bridge) = sealer.authority(snapshot)?.successor(wall, &**random).map_err(SecretError::Authority)?;
    let next = SecretSealer::new(ClusterKey::generate(&**random), Arc::clone(random));
    let encryption = rotatable(WHAT, &mut state)?;
    if let Some(node) = snapshot.nodes().find(|node| node.object.annotation(PUBLIC_KEY).is_none()) {
        let because = format!("node {} has not recorded its key, and would be locked out", node.object.name());
        return Err(ApiError::new(Reason::Conflict, WHAT, because).hint("start that node, or delete it"));
    }

    // The new data key comes first. The old ones stay until all Secrets have been encrypted again.
    let mut keys = vec![next.generate_data_key()?];
    keys.extend(sealer.reseal_data_keys(&encryption.keys, &next)?);
    encryption.keys = keys;
    encryption.settled = false;

    // With the bridges, a node that trusts only an earlier CA can verify the new one.
    state.bridges.insert(0, BASE64.encode(&bridge));
    state.bridges.truncate(MAX_BRIDGES.into());

    let previous = std::mem::replace(&mut state.authority, next.seal_authority(&authority)?);
    state.rotation = Some(Rotation {
        previous_certificate: previous.certificate,
        sealed_cluster_key: sealer.seal_successor(&next.key())?,
        not_before: wall.as_second().saturating_add(grace_seconds.into()),
    });
    Ok(state.update(cluster))
}

/// Plans the replacement of the data key alone.
pub fn rotate_data_key(snapshot: &Snapshot, sealer: &SecretSealer) -> Result<Txn, ApiError> {
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    let key = generate_data_key(&state, sealer)?;
    let encryption = rotatable("failed to rotate the data key", &mut state)?;
    encryption.keys.insert(0, key);
    encryption.settled = false;
    Ok(state.update(cluster))
}

/// Generates a data key, provided that it would be sealed with the same cluster key as `state`.
fn generate_data_key(state: &KeyState, sealer: &SecretSealer) -> Result<state::DataKey, SecretError> {
    if sealer.is_current(state) { sealer.generate_data_key() } else { Err(SecretError::Missing("cluster key")) }
}

/// Returns the leader's next action, if any.
pub fn next_step(snapshot: &Snapshot, sealer: &SecretSealer, wall: Timestamp) -> Result<Option<Step>, SecretError> {
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    if let Some(token) = outdated_join_token(snapshot, &state, sealer) {
        return Ok(Some(Step::Commit(Txn::new().remove(token.key.clone(), token.modified))));
    }
    let may_finish = progress(snapshot, &state, wall)?.is_some_and(|progress| progress.waits.is_empty());

    let Some(encryption) = &mut state.encryption else {
        // The cluster was created by release 0.1, which stored Secrets in clear text.
        let keys = vec![generate_data_key(&state, sealer)?];
        state.encryption = Some(Encryption { keys, paused: false, settled: false, erase_before: Revision(0) });
        return Ok(Some(Step::Commit(state.update(cluster))));
    };

    if encryption.paused {
        encryption.resume();
    } else if !encryption.settled {
        let key = encryption.active_key().ok_or(SecretError::Missing("data key"))?;
        return Ok(Some(Step::Reencrypt(key.to_owned())));
    } else if may_finish {
        // Settling again erases the history, which has the new cluster key under the old one.
        encryption.settled = false;
        state.rotation = None;
    } else {
        let expiry = quorate_mesh::expiry(&state.certificate()?)?;
        if time_between(wall, expiry) >= RENEW_BEFORE {
            return Ok(None);
        }
        let renewed = sealer.authority(snapshot)?.renewed_certificate(wall, &**sealer.random())?;
        state.authority.certificate = BASE64.encode(&renewed);
        state.authority.previous_expiry = Some(expiry.as_second());
    }
    Ok(Some(Step::Commit(state.update(cluster))))
}

/// Returns a join token that the running rotation revokes, because the old cluster key sealed it.
fn outdated_join_token<'a>(snapshot: &'a Snapshot, state: &KeyState, sealer: &SecretSealer) -> Option<&'a Stored> {
    // To a node whose newest key is not that of `state`, valid tokens would look outdated.
    if state.rotation.is_none() || !sealer.is_current(state) {
        return None;
    }
    let mut tokens = snapshot.list(&JOINTOKENS).map(AsRef::as_ref);
    tokens.find(|token: &&Stored| !sealer.is_current_token(&token.object))
}

/// Plans the end of a re-encryption. The history before `compacted` is gone from the store.
pub fn settle(snapshot: &Snapshot, compacted: Revision) -> Result<Txn, SecretError> {
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    let encryption = state.encryption.as_mut().ok_or(SecretError::Missing("encryption"))?;
    encryption.settled = true;
    // Neither a Secret nor an old revision of one needs the other keys any more.
    encryption.keys.truncate(1);
    encryption.erase_before = compacted;
    Ok(state.update(cluster))
}

/// Returns the progress of the CA rotation, if one is running.
fn progress<'a>(
    snapshot: &'a Snapshot,
    state: &KeyState,
    wall: Timestamp,
) -> Result<Option<Progress<'a>>, SecretError> {
    let Some(rotation) = &state.rotation else { return Ok(None) };
    let issuer = state.fingerprint()?;
    let is_renewed = |node: &Object| node.annotation(ISSUER) == Some(&issuer);

    let mut progress = Progress { nodes: 0, renewed: 0, waits: Vec::new() };
    let mut awaited = Vec::new();
    for node in snapshot.nodes().map(|stored| &stored.object) {
        progress.nodes += 1;
        if is_renewed(node) {
            progress.renewed += 1;
            continue;
        }
        // An offline node does not delay the rotation, because it can renew when it returns.
        let is_offline = node.as_node().ready_status() == Some("Unknown");
        if !is_offline {
            awaited.push(node.name());
        }
    }

    // Workers and witnesses never get the cluster key, so their renewal does not count here.
    let key_holders = snapshot.members().filter(|member| is_renewed(&member.object)).count();
    let required_holders = snapshot.members().count().min(MIN_KEY_HOLDERS);
    if !awaited.is_empty() {
        progress.waits.push(Wait::Renewal(awaited));
    } else if key_holders < required_holders {
        progress.waits.push(Wait::KeyHolders);
    }
    if state.encryption.as_ref().is_some_and(|encryption| !encryption.settled) {
        progress.waits.push(Wait::Reencryption);
    }
    // The new CA dates the start. If the clock was ahead then, the grace period would last until that time.
    let started = quorate_mesh::expiry(&state.certificate()?)?.checked_sub(AUTHORITY_LIFETIME.unsigned_abs());
    let is_misdated = started.is_ok_and(|started| is_from_the_future(started, wall));
    if wall.as_second() < rotation.not_before && !is_misdated {
        progress.waits.push(Wait::GracePeriod);
    }
    Ok(Some(progress))
}

/// Describes the keys for `quorate status`.
pub fn status(snapshot: &Snapshot, wall: Timestamp) -> Result<KeyStatus, SecretError> {
    let state = KeyState::read(snapshot)?;
    let encryption = match &state.encryption {
        Some(Encryption { paused: false, settled: true, .. }) => EncryptionState::Encrypted,
        Some(Encryption { paused: true, .. }) => EncryptionState::Paused,
        _ => EncryptionState::Migrating,
    };
    let data_key = state.encryption.as_ref().and_then(Encryption::active_key).map(str::to_owned);
    let rotation = progress(snapshot, &state, wall)?.map(|progress| RotationProgress {
        nodes: progress.nodes,
        renewed: progress.renewed,
        waits: progress.waits.iter().map(ToString::to_string).collect(),
    });
    Ok(KeyStatus { authority: state.fingerprint()?, data_key, encryption, rotation })
}

#[cfg(test)]
mod tests;
