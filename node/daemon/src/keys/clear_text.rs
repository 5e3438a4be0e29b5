//! Secrets in clear text, for members of release 0.1, which cannot decrypt them (pure).
//!
//! Encryption resumes by itself once those members have been upgraded or removed.
//!
//! Invariant: only an administrator's request pauses encryption. No version that a node reports or
//! that a joining machine claims does.

use quorate_objects::{
    capability::Capability,
    node_role::{self, NodeRole},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
};

use super::{
    rotation::{old_member, stored_cluster},
    state::KeyState,
};

/// Plans `quorate ca decrypt`. The transaction is empty if there is nothing to change.
pub(crate) fn decrypt(snapshot: &Snapshot) -> Result<Txn, ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Conflict, "failed to decrypt the Secrets", because);
    let cluster = stored_cluster(snapshot)?;
    let before = KeyState::of(&cluster.object)?;
    if before.rotation.is_some() {
        let hint = "wait until `quorate ca status` shows no rotation";
        return Err(refuse("a CA rotation is in progress".to_owned()).hint(hint));
    }
    // Release 0.1 cannot work beside these roles, and a witness's disk must never hold a Secret.
    let mut nodes = snapshot.nodes().map(|stored| &stored.object);
    if let Some(node) = nodes.find(|node| node_role::role(node) != NodeRole::Member) {
        let because =
            format!("node {} is a {}, which release 0.1 does not support", node.name(), node_role::role(node));
        return Err(refuse(because).hint("upgrade the machines that run release 0.1 instead"));
    }
    // As the leader, release 0.2 would resume encryption before an old member has joined.
    if let Some(node) = snapshot.members().find(|node| would_resume_encryption(&node.object)) {
        return Err(refuse(format!("node {} runs release 0.2", node.object.name())).hint("upgrade that node first"));
    }

    let mut state = before.clone();
    let Some(encryption) = &mut state.encryption else {
        return Ok(Txn::new()); // The upgrade from release 0.1 has not encrypted anything yet.
    };
    if !encryption.paused {
        encryption.paused = true;
        encryption.settled = false;
    }
    encryption.awaits_old_member = old_member(snapshot).is_none();
    Ok(if state == before { Txn::new() } else { state.update(cluster) })
}

/// Plans `quorate ca encrypt`. The transaction is empty unless encryption is paused.
pub(crate) fn encrypt(snapshot: &Snapshot) -> Result<Txn, ApiError> {
    if let Some(name) = old_member(snapshot) {
        let because = format!("node {name} runs release 0.1, which cannot read encrypted Secrets");
        return Err(ApiError::new(Reason::Conflict, "failed to encrypt the Secrets", because)
            .hint("upgrade or remove that node first"));
    }
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    let Some(encryption) = state.encryption.as_mut().filter(|encryption| encryption.paused) else {
        return Ok(Txn::new());
    };
    encryption.resume();
    Ok(state.update(cluster))
}

/// Checks that a machine can join while the Secrets are in their present form. Returns the steps to
/// add to its registration. `what` is the operation that an error names.
pub(crate) fn admit(what: &str, snapshot: &Snapshot, role: NodeRole, is_release_0_1: bool) -> Result<Txn, ApiError> {
    if !is_release_0_1 && role != NodeRole::Witness {
        return Ok(Txn::new());
    }
    let refuse = |because: &str, hint: &str| ApiError::new(Reason::Conflict, what, because).hint(hint);
    let cluster = stored_cluster(snapshot)?;
    let mut state = KeyState::of(&cluster.object)?;
    // The registration must fail if an administrator changes the form of the Secrets meanwhile.
    let unchanged = Txn::new().expect(cluster.key.clone(), Some(cluster.modified));
    let Some(encryption) = &mut state.encryption else { return Ok(unchanged) };
    if !is_release_0_1 {
        if encryption.paused {
            let because = "the cluster stores its Secrets in clear text, and a witness would receive them";
            return Err(refuse(because, "run `quorate ca encrypt` first"));
        }
        return Ok(unchanged);
    }
    if !encryption.paused {
        return Err(refuse(
            "the cluster's Secrets are encrypted, and release 0.1 cannot read them",
            "upgrade this machine, or store all Secrets in clear text with `quorate ca decrypt` on a member",
        ));
    }
    // From now on, the new member is what keeps encryption paused.
    encryption.awaits_old_member = false;
    Ok(state.update(cluster))
}

/// Returns an alarm for `quorate status` if the form of the Secrets does not suit the members.
pub(crate) fn alarm(snapshot: &Snapshot) -> Option<String> {
    // The key status reports a state that cannot be read.
    let encryption = KeyState::read(snapshot).ok()?.encryption?;
    match old_member(snapshot) {
        Some(name) if !encryption.paused => Some(format!(
            "{name} runs release 0.1 and cannot read the encrypted Secrets: upgrade or remove it, or store all Secrets \
             in clear text with `quorate ca decrypt`"
        )),
        None if encryption.paused && encryption.awaits_old_member => Some(
            "Secrets are stored in clear text, but no member runs release 0.1: run `quorate ca encrypt`".to_owned(),
        ),
        _ => None,
    }
}

fn would_resume_encryption(node: &Object) -> bool {
    node.supports(Capability::EncryptedSecrets) && !node.supports(Capability::PausedEncryption)
}

#[cfg(test)]
mod tests {
    use quorate_objects::node_role::{PUBLIC_KEY, ROLE_LABEL};
    use quorate_proto::rpc::cluster_status::EncryptionState;
    use serde_json::json;

    use super::*;
    use crate::keys::{
        rotation::{self, tests::converge},
        testing::{KeyedCluster, at},
    };

    fn report_version(cluster: &mut KeyedCluster, name: &str, version: &str) {
        let status = json!({"nodeInfo": {"kubeletVersion": version}});
        cluster.patch_node(name, &json!({"metadata": {"annotations": {PUBLIC_KEY: "k"}}, "status": status}));
    }

    fn encrypted_cluster() -> KeyedCluster {
        let mut cluster = KeyedCluster::new();
        report_version(&mut cluster, "n1", "v0.3.0");
        cluster
    }

    fn run(cluster: &mut KeyedCluster, plan: impl Fn(&Snapshot) -> Result<Txn, ApiError>) -> EncryptionState {
        let txn = plan(&cluster.snapshot).unwrap();
        cluster.snapshot.commit(&txn).unwrap();
        converge(cluster, 0).encryption
    }

    #[test]
    fn old_machine_joins_only_after_decrypt_and_its_upgrade_resumes_encryption() {
        let mut cluster = encrypted_cluster();
        let join = |snapshot: &Snapshot| admit("failed to join", snapshot, NodeRole::Member, true);
        assert!(join(&cluster.snapshot).unwrap_err().hint.unwrap().contains("`quorate ca decrypt`"));

        assert_eq!(run(&mut cluster, decrypt), EncryptionState::Paused);
        assert_eq!(decrypt(&cluster.snapshot).unwrap(), Txn::new(), "decrypting is idempotent");
        assert!(alarm(&cluster.snapshot).unwrap().contains("`quorate ca encrypt`"));

        report_version(&mut cluster, "old", "v0.1.0");
        assert_eq!(run(&mut cluster, join), EncryptionState::Paused);
        assert_eq!(alarm(&cluster.snapshot), None);
        assert!(encrypt(&cluster.snapshot).unwrap_err().because.starts_with("node old runs release 0.1"));

        report_version(&mut cluster, "old", "v0.3.0");
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Encrypted);
    }

    #[test]
    fn downgrade_after_decrypt_and_a_later_upgrade_resume_encryption() {
        let mut cluster = encrypted_cluster();
        assert_eq!(run(&mut cluster, decrypt), EncryptionState::Paused);
        report_version(&mut cluster, "n1", "v0.1.0");
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Paused);
        report_version(&mut cluster, "n1", "v0.3.0");
        assert_eq!(converge(&mut cluster, 0).encryption, EncryptionState::Encrypted);
    }

    #[test]
    fn old_member_of_an_encrypted_cluster_raises_an_alarm() {
        let mut cluster = encrypted_cluster();
        report_version(&mut cluster, "old", "v0.1.0");
        assert!(converge(&mut cluster, 0).data_key.is_some());
        assert!(alarm(&cluster.snapshot).unwrap().contains("`quorate ca decrypt`"));
        assert_eq!(run(&mut cluster, decrypt), EncryptionState::Paused);
        assert_eq!(alarm(&cluster.snapshot), None);
    }

    #[test]
    fn clear_text_excludes_a_witness_and_a_rotation_until_encrypt() {
        let mut cluster = encrypted_cluster();
        let witness = |snapshot: &Snapshot| admit("failed to join", snapshot, NodeRole::Witness, false);
        let planned_earlier = witness(&cluster.snapshot).unwrap();
        run(&mut cluster, decrypt);
        assert!(cluster.snapshot.commit(&planned_earlier).is_err());
        assert!(witness(&cluster.snapshot).unwrap_err().because.ends_with("a witness would receive them"));
        let refused = rotation::start(&cluster.snapshot, &cluster.sealer, 0, at(0)).unwrap_err();
        assert_eq!(refused.because, "Secrets are stored in clear text");

        assert_eq!(run(&mut cluster, encrypt), EncryptionState::Encrypted);
        assert_eq!(encrypt(&cluster.snapshot).unwrap(), Txn::new(), "encrypting is idempotent");
        witness(&cluster.snapshot).unwrap();
    }

    #[test]
    fn decrypt_is_refused_where_release_0_1_cannot_join() {
        let cause = |cluster: &KeyedCluster| decrypt(&cluster.snapshot).unwrap_err().because;
        let mut cluster = encrypted_cluster();
        report_version(&mut cluster, "n2", "v0.2.0+8cc39183b0dd");
        assert_eq!(cause(&cluster), "node n2 runs release 0.2");
        cluster.patch_node("n2", &json!({"metadata": {"labels": {ROLE_LABEL: "witness"}}}));
        assert_eq!(cause(&cluster), "node n2 is a witness, which release 0.1 does not support");
        let txn = rotation::start(&cluster.snapshot, &cluster.sealer, 60, at(0)).unwrap();
        cluster.snapshot.commit(&txn).unwrap();
        assert_eq!(cause(&cluster), "a CA rotation is in progress");
    }
}
