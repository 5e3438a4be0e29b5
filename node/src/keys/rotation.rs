//! Key rotation as a state machine over the `Cluster` object (pure).
//!
//! 1. One transaction installs a new CA, cluster key and data key. The old CA stays trusted, and the
//!    new cluster key is stored sealed with the old one, from which every member learns it.
//! 2. Each node renews its certificate and records the issuer in its Node. The leader encrypts all
//!    Secrets again, and agents replace their pods' tokens.
//! 3. One transaction drops the old CA and the sealed cluster key. The history is then erased.
//!
//! A node that is offline meanwhile returns by [renewal](crate::membership::renewal).
//!
//! Invariant: every step is derived from the stored state, so any leader can continue.

use std::sync::Arc;

use data_encoding::BASE64;
use quorate_mesh::{ClusterKey, MAX_BRIDGES};
use quorate_objects::{
    kinds::{JOINTOKENS, NODES},
    node_role::{self, ISSUER, PUBLIC_KEY},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::Timestamp,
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

/// Number of nodes that a progress report names.
const MAX_NAMED: usize = 5;

/// The leader's next action on the keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Propose this transaction.
    Commit(Txn),
    /// Rewrite the Secrets that are not stored under this data key, and then [`settle`].
    Reencrypt(Option<String>),
}

/// Returns the name of a member that runs release 0.1.
pub(crate) fn old_member(snapshot: &Snapshot) -> Option<&str> {
    snapshot.members().map(|node| &node.object).find(|node| node_role::is_release_0_1(node)).map(Object::name)
}

fn load(snapshot: &Snapshot) -> Result<(&Stored, KeyState), SecretError> {
    Ok((state::cluster(snapshot).ok_or(SecretError::Missing("spec"))?, KeyState::read(snapshot)?))
}

/// Returns the encryption state, if all members support rotation.
fn rotatable<'a>(what: &str, snapshot: &Snapshot, state: &'a mut KeyState) -> Result<&'a mut Encryption, ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Conflict, what, because);
    if let Some(name) = old_member(snapshot) {
        return Err(refuse(format!("node {name} runs release 0.1")).hint("upgrade or remove it first"));
    }
    state.encryption.as_mut().ok_or_else(|| refuse("the upgrade is not complete yet".to_owned()).hint("try again"))
}

/// Plans the start of a CA rotation. Returns an empty transaction if one is running.
pub(crate) fn start(
    snapshot: &Snapshot,
    sealer: &SecretSealer,
    grace_seconds: u32,
    wall: Timestamp,
) -> Result<Txn, ApiError> {
    const WHAT: &str = "failed to rotate the CA";
    let (cluster, mut state) = load(snapshot)?;
    if state.rotation.is_some() {
        return Ok(Txn::new());
    }
    let random = sealer.random();
    let (authority, bridge) = sealer.authority(snapshot)?.successor(wall, &**random).map_err(SecretError::Authority)?;
    let next = SecretSealer::new(ClusterKey::generate(&**random), Arc::clone(random));
    let encryption = rotatable(WHAT, snapshot, &mut state)?;
    if let Some(node) = snapshot.list(&NODES).find(|node| node.object.annotation(PUBLIC_KEY).is_none()) {
        let because = format!("node {} has not recorded its key, and would be locked out", node.object.name());
        return Err(ApiError::new(Reason::Conflict, WHAT, because).hint("start that node, or delete it"));
    }
    encryption.keys = [vec![next.generate_data_key()?], sealer.reseal_data_keys(&encryption.keys, &next)?].concat();
    encryption.settled = false;
    state.bridges.insert(0, BASE64.encode(&bridge));
    state.bridges.truncate(MAX_BRIDGES.into());
    state.rotation = Some(Rotation {
        previous_certificate: std::mem::replace(&mut state.authority, next.seal_authority(&authority)?).certificate,
        sealed_cluster_key: sealer.seal_successor(&next.key())?,
        not_before: wall.as_second().saturating_add(grace_seconds.into()),
    });
    Ok(state.update(cluster))
}

/// Plans the replacement of the data key alone.
pub(crate) fn rotate_data_key(snapshot: &Snapshot, sealer: &SecretSealer) -> Result<Txn, ApiError> {
    let (cluster, mut state) = load(snapshot)?;
    let key = generate_data_key(&state, sealer)?;
    let encryption = rotatable("failed to rotate the data key", snapshot, &mut state)?;
    encryption.keys.insert(0, key);
    encryption.settled = false;
    Ok(state.update(cluster))
}

/// Generates a data key, provided that it would be sealed with the same cluster key as `state`.
fn generate_data_key(state: &KeyState, sealer: &SecretSealer) -> Result<state::DataKey, SecretError> {
    if sealer.is_current(state) { sealer.generate_data_key() } else { Err(SecretError::Missing("cluster key")) }
}

/// Returns the leader's next action, if any.
pub(crate) fn next_step(
    snapshot: &Snapshot,
    sealer: &SecretSealer,
    wall: Timestamp,
) -> Result<Option<Step>, SecretError> {
    let (cluster, mut state) = load(snapshot)?;
    let has_old_member = old_member(snapshot).is_some();
    // A member that has not reported its version may run release 0.1.
    let all_new = !has_old_member && snapshot.members().all(|node| node.object.annotation(PUBLIC_KEY).is_some());
    if state.rotation.is_some()
        && sealer.is_current(&state)
        && let Some(token) = snapshot.list(&JOINTOKENS).find(|token| !sealer.is_current_token(&token.object))
    {
        return Ok(Some(Step::Commit(Txn::new().remove(token.key.clone(), token.modified))));
    }
    let may_finish = progress(snapshot, &state, wall)?.is_some_and(|progress| progress.waits.is_empty());
    match &mut state.encryption {
        None if all_new => {
            let keys = vec![generate_data_key(&state, sealer)?];
            state.encryption = Some(Encryption { keys, paused: false, settled: false, erase_before: Revision(0) });
        }
        Some(encryption) if if encryption.paused { all_new } else { has_old_member } => {
            (encryption.paused, encryption.settled) = (has_old_member, false);
        }
        Some(encryption) if !encryption.settled => {
            return Ok(Some(Step::Reencrypt(encryption.active_key().map(str::to_owned))));
        }
        Some(encryption) if may_finish => {
            // Settling again erases the history, which has the new cluster key under the old one.
            encryption.settled = false;
            state.rotation = None;
        }
        _ => return Ok(None),
    }
    Ok(Some(Step::Commit(state.update(cluster))))
}

/// Plans the end of a re-encryption. The history before `compacted` is gone from the store.
pub(crate) fn settle(snapshot: &Snapshot, compacted: Option<Revision>) -> Result<Txn, SecretError> {
    let (cluster, mut state) = load(snapshot)?;
    let encryption = state.encryption.as_mut().ok_or(SecretError::Missing("encryption"))?;
    encryption.settled = true;
    if let Some(compacted) = compacted {
        encryption.keys.truncate(1);
        encryption.erase_before = compacted;
    }
    Ok(state.update(cluster))
}

/// Plans the pause of encryption, for a node of release 0.1 that joins.
pub(crate) fn pause(snapshot: &Snapshot) -> Result<Txn, SecretError> {
    let (cluster, mut state) = load(snapshot)?;
    let Some(encryption) = state.encryption.as_mut().filter(|encryption| !encryption.paused) else {
        return Ok(Txn::new());
    };
    (encryption.paused, encryption.settled) = (true, false);
    Ok(state.update(cluster))
}

fn progress(snapshot: &Snapshot, state: &KeyState, wall: Timestamp) -> Result<Option<RotationProgress>, SecretError> {
    let Some(rotation) = &state.rotation else { return Ok(None) };
    let issuer = state.fingerprint()?;
    let is_renewed = |node: &&Arc<Stored>| node.object.annotation(ISSUER) == Some(&issuer);
    let (renewed, outdated): (Vec<_>, Vec<_>) = snapshot.list(&NODES).partition(is_renewed);
    let online = outdated.iter().filter(|node| node.object.as_node().ready_status() != Some("Unknown"));
    let online: Vec<_> = online.map(|node| node.object.name()).collect();
    let mut waits = Vec::new();
    if !online.is_empty() {
        let more =
            if online.len() > MAX_NAMED { format!(" and {} more", online.len() - MAX_NAMED) } else { String::new() };
        waits.push(format!("the renewal of {}{more}", online[..online.len().min(MAX_NAMED)].join(", ")));
    } else if snapshot.members().filter(is_renewed).count() < snapshot.members().count().min(MIN_KEY_HOLDERS) {
        waits.push("a second member to store the new key: start or delete the offline members".to_owned());
    }
    if state.encryption.as_ref().is_some_and(|encryption| !encryption.settled) {
        waits.push("the encryption of all Secrets with the new data key".to_owned());
    }
    if wall.as_second() < rotation.not_before {
        waits.push("the grace period, in which pods load their new tokens".to_owned());
    }
    Ok(Some(RotationProgress { nodes: renewed.len() + outdated.len(), renewed: renewed.len(), waits }))
}

/// Describes the keys for `quorate status`.
pub(crate) fn status(snapshot: &Snapshot, wall: Timestamp) -> Result<KeyStatus, SecretError> {
    let state = KeyState::read(snapshot)?;
    let encryption = match &state.encryption {
        Some(Encryption { paused: false, settled: true, .. }) => EncryptionState::Encrypted,
        Some(Encryption { paused: false, .. }) => EncryptionState::Migrating,
        None if old_member(snapshot).is_none() => EncryptionState::Migrating,
        _ => EncryptionState::Paused,
    };
    let data_key = state.encryption.as_ref().and_then(Encryption::active_key).map(str::to_owned);
    Ok(KeyStatus { authority: state.fingerprint()?, data_key, encryption, rotation: progress(snapshot, &state, wall)? })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::keys::testing::{KeyedCluster, at};

    /// Takes the leader's steps until none is left. The store has no Secrets.
    fn converge(cluster: &mut KeyedCluster, second: i64) -> KeyStatus {
        while let Some(step) = next_step(&cluster.snapshot, &cluster.sealer, at(second)).unwrap() {
            let txn = match step {
                Step::Commit(txn) => txn,
                Step::Reencrypt(key) => settle(&cluster.snapshot, key.map(|_| cluster.snapshot.revision())).unwrap(),
            };
            cluster.snapshot.commit(&txn).unwrap();
        }
        status(&cluster.snapshot, at(second)).unwrap()
    }

    fn started(members: &[&str]) -> (KeyedCluster, ClusterKey) {
        let mut cluster = KeyedCluster::new();
        members
            .iter()
            .for_each(|name| cluster.patch_node(name, &json!({"metadata": {"annotations": {PUBLIC_KEY: "k"}}})));
        let (old, txn) = (cluster.sealer.key(), start(&cluster.snapshot, &cluster.sealer, 60, at(0)).unwrap());
        cluster.snapshot.commit(&txn).unwrap();
        (cluster, old)
    }

    fn renew(cluster: &mut KeyedCluster, name: &str) {
        let issuer = KeyState::read(&cluster.snapshot).unwrap().fingerprint().unwrap();
        cluster.patch_node(name, &json!({"metadata": {"annotations": {ISSUER: issuer}}}));
    }

    fn lose(cluster: &mut KeyedCluster, name: &str) {
        cluster.patch_node(name, &json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}));
    }

    #[test]
    fn old_cluster_key_opens_nothing_once_the_rotation_has_finished() {
        let (mut cluster, old) = started(&["n1", "n2", "n3"]);
        let thief = || SecretSealer::new(old.clone(), Arc::new(crate::clock::SystemRandom));
        assert!(thief().authority(&cluster.snapshot).is_ok(), "members learn the new key from the old one");
        ["n1", "n2"].into_iter().for_each(|name| renew(&mut cluster, name));
        assert_eq!(converge(&mut cluster, 60).rotation.unwrap().waits, ["the renewal of n3"]);
        lose(&mut cluster, "n3");
        assert!(converge(&mut cluster, 59).rotation.is_some(), "the grace period is not over");
        cluster.sealer.authority(&cluster.snapshot).unwrap();
        let finished = converge(&mut cluster, 60);
        assert_eq!((finished.rotation, finished.encryption), (None, EncryptionState::Encrypted));
        let (state, thief) = (KeyState::read(&cluster.snapshot).unwrap(), thief());
        assert!(!thief.learn(&state) && thief.authority(&cluster.snapshot).is_err());
        assert!(cluster.sealer.is_current(&state));
        assert_eq!((state.roots().unwrap().len(), state.encryption.unwrap().keys.len()), (1, 1));
    }

    #[test]
    fn rotation_waits_until_two_members_hold_the_new_key() {
        let (mut cluster, _) = started(&["n1", "n2"]);
        renew(&mut cluster, "n1");
        lose(&mut cluster, "n2");
        assert!(converge(&mut cluster, 600).rotation.unwrap().waits[0].starts_with("a second member"));
        assert_eq!(
            start(&cluster.snapshot, &cluster.sealer, 0, at(600)).unwrap(),
            Txn::new(),
            "starting is idempotent"
        );
    }

    #[test]
    fn encryption_pauses_for_an_old_member_but_not_for_a_worker() {
        let mut cluster = KeyedCluster::new();
        let version = |version| json!({"status": {"nodeInfo": {"kubeletVersion": version}}});
        cluster.patch_node("w1", &json!({"metadata": {"labels": {node_role::ROLE_LABEL: "worker"}}}));
        cluster.patch_node("w1", &version("v0.1.0"));
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Encrypted);
        cluster.patch_node("n1", &version("v0.1.0"));
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Paused);
        assert_eq!(
            start(&cluster.snapshot, &cluster.sealer, 0, at(0)).unwrap_err().because,
            "node n1 runs release 0.1"
        );
        cluster.patch_node("n1", &version("v0.2.0"));
        cluster.patch_node("n1", &json!({"metadata": {"annotations": {PUBLIC_KEY: "k"}}}));
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Encrypted);
    }
}
