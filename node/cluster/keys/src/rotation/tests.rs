use quorate_mesh::join::Verifier;
use quorate_objects::{kinds::CLUSTERS, node_role};
use quorate_state::cluster_config::CLUSTER;
use serde_json::json;

use super::*;
use crate::testing::{KeyedCluster, at};

/// Takes the leader's steps until none is left. The store has no Secrets.
fn converge(cluster: &mut KeyedCluster, second: i64) -> KeyStatus {
    let mut steps = 0;
    while let Some(step) = next_step(&cluster.snapshot, &cluster.sealer, at(second)).unwrap() {
        steps += 1;
        assert!(steps < 20, "the steps do not converge: {step:?}");
        let txn = match step {
            Step::Commit(txn) => txn,
            Step::Reencrypt(_) => settle(&cluster.snapshot, cluster.snapshot.revision()).unwrap(),
        };
        commit_once(cluster, &txn);
    }
    status(&cluster.snapshot, at(second)).unwrap()
}

fn started(members: &[&str]) -> (KeyedCluster, ClusterKey) {
    let mut cluster = KeyedCluster::new();
    members.iter().for_each(|name| cluster.patch_node(name, &json!({"metadata": {"annotations": {PUBLIC_KEY: "k"}}})));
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
    let thief = || SecretSealer::new(old.clone(), Arc::new(quorate_host::clock::SystemRandom));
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
fn ca_is_renewed_in_time_and_keeps_its_credentials_valid() {
    const YEAR: i64 = 365 * 86_400;
    let random = quorate_host::clock::SystemRandom;
    let mut cluster = KeyedCluster::new();
    let first = cluster.sealer.authority(&cluster.snapshot).unwrap();
    let status = converge(&mut cluster, 7 * YEAR);
    assert_eq!(KeyState::read(&cluster.snapshot).unwrap().certificate().unwrap(), *first.certificate());

    let wall = at(8 * YEAR);
    assert_eq!(converge(&mut cluster, 8 * YEAR).authority, status.authority, "the key stays");
    let renewed = cluster.sealer.authority(&cluster.snapshot).unwrap();
    assert_eq!(quorate_mesh::expiry(renewed.certificate()).unwrap(), at(18 * YEAR));
    let previous_expiry = KeyState::read(&cluster.snapshot).unwrap().authority.previous_expiry;
    assert_eq!(previous_expiry, Some(at(10 * YEAR).as_second()));
    for (issuer, trusted) in [(&first, &renewed), (&renewed, &first)] {
        let key = quorate_mesh::PrivateKey::generate().unwrap();
        let leaf = issuer.issue_user(&key.signing_request().unwrap(), "ada", wall, &random).unwrap();
        quorate_mesh::UserIdentity::assemble(key, leaf, vec![trusted.certificate().clone()], wall).unwrap();
    }
}

#[test]
fn rotation_that_began_in_the_future_finishes() {
    let (mut cluster, _) = started(&["n1"]);
    renew(&mut cluster, "n1");
    assert!(converge(&mut cluster, 0).rotation.is_some());
    assert_eq!(converge(&mut cluster, -86_400).rotation, None);
}

#[test]
fn rotation_waits_until_two_members_hold_the_new_key() {
    let (mut cluster, _) = started(&["n1", "n2"]);
    renew(&mut cluster, "n1");
    lose(&mut cluster, "n2");
    assert!(converge(&mut cluster, 600).rotation.unwrap().waits[0].starts_with("a second member"));
    assert_eq!(start(&cluster.snapshot, &cluster.sealer, 0, at(600)).unwrap(), Txn::new(), "starting is idempotent");
}

#[test]
fn paused_encryption_resumes_by_itself() {
    for awaits_old_member in [false, true] {
        let mut cluster = cluster_in(Phase::Paused, &[Seen::Member, Seen::Stale]);
        cluster.patch(&CLUSTERS, CLUSTER, &json!({"spec": {"encryption": {"awaitsOldMember": awaits_old_member}}}));
        assert_eq!(status(&cluster.snapshot, at(0)).unwrap().encryption, EncryptionState::Paused);
        let resumed = converge(&mut cluster, 0);
        assert_eq!((resumed.encryption, resumed.data_key.is_some()), (EncryptionState::Encrypted, true));
        // Release 0.5 cannot read the state without this field, and its leader never sets it.
        let stored = &stored_cluster(&cluster.snapshot).unwrap().object;
        assert_eq!(stored.at(&["spec", "encryption", "paused"]), Some(&json!(false)));
    }
}

#[test]
fn witness_joins_only_while_secrets_are_encrypted() {
    let witness = |cluster: &KeyedCluster| admit_witness("failed to join", &cluster.snapshot);
    let mut cluster = cluster_in(Phase::Encrypted, &[Seen::Member]);
    let planned_earlier = witness(&cluster).unwrap();
    let txn = pause(&cluster, true);
    commit_once(&mut cluster, &txn);
    assert!(cluster.snapshot.commit(&planned_earlier).is_err());
    assert_eq!(witness(&cluster).unwrap_err().because, "Secrets are still stored in clear text");
    converge(&mut cluster, 0);
    witness(&cluster).unwrap();
}

/// The stored state before a step.
#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The cluster was created by release 0.1, and has no data key.
    Unencrypted,
    Encrypted,
    /// The data key has been replaced.
    Migrating,
    /// Encryption is paused, and Secrets have yet to be rewritten in clear text.
    Pausing,
    Paused,
    /// A CA rotation with 60 s of grace has started.
    Started,
    /// As `Started`, with all Secrets encrypted again.
    Reencrypted,
}

/// What the leader observes of a node.
#[derive(Debug, Clone, Copy)]
enum Seen {
    /// An online member that has not renewed its certificate.
    Member,
    Renewed,
    Offline,
    /// A member that is online, but whose runtime is down.
    NotReady,
    /// A member that has recorded neither its version nor its key.
    Unreported,
    /// A member whose Node is as release 0.1 left it, because it has not started since.
    Stale,
    Worker,
    RenewedWorker,
    OfflineWorker,
    RenewedWitness,
}

/// The effect of a step on the stored state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Nothing,
    Enable,
    Resume,
    Encrypt,
    Finish,
}

fn key_state(cluster: &KeyedCluster) -> KeyState {
    KeyState::read(&cluster.snapshot).unwrap()
}

/// Commits a transaction, and checks that a leader that repeats it gets a conflict.
fn commit_once(cluster: &mut KeyedCluster, txn: &Txn) {
    cluster.snapshot.commit(txn).unwrap();
    assert!(cluster.snapshot.commit(txn).is_err(), "the step was applied twice");
}

/// Plans the pause that `quorate ca decrypt` of release 0.5 stores.
fn pause(cluster: &KeyedCluster, settled: bool) -> Txn {
    let mut state = key_state(cluster);
    let encryption = state.encryption.as_mut().unwrap();
    encryption.paused = true;
    encryption.settled = settled;
    state.update(stored_cluster(&cluster.snapshot).unwrap())
}

fn cluster_in(phase: Phase, nodes: &[Seen]) -> KeyedCluster {
    let mut cluster = KeyedCluster::new();
    let enter = match phase {
        Phase::Unencrypted => {
            let state = KeyState { encryption: None, ..key_state(&cluster) };
            Some(state.update(stored_cluster(&cluster.snapshot).unwrap()))
        }
        Phase::Encrypted => None,
        Phase::Migrating => Some(rotate_data_key(&cluster.snapshot, &cluster.sealer).unwrap()),
        Phase::Pausing => Some(pause(&cluster, false)),
        Phase::Paused => Some(pause(&cluster, true)),
        Phase::Started | Phase::Reencrypted => Some(start(&cluster.snapshot, &cluster.sealer, 60, at(0)).unwrap()),
    };
    if let Some(txn) = enter {
        commit_once(&mut cluster, &txn);
    }
    if matches!(phase, Phase::Reencrypted) {
        let txn = settle(&cluster.snapshot, cluster.snapshot.revision()).unwrap();
        commit_once(&mut cluster, &txn);
    }
    for (index, seen) in nodes.iter().enumerate() {
        add_node(&mut cluster, &format!("n{}", index + 1), *seen);
    }
    cluster
}

fn add_node(cluster: &mut KeyedCluster, name: &str, seen: Seen) {
    let role = match seen {
        Seen::Worker | Seen::RenewedWorker | Seen::OfflineWorker => Some("worker"),
        Seen::RenewedWitness => Some("witness"),
        _ => None,
    };
    let key = (!matches!(seen, Seen::Unreported | Seen::Stale)).then_some("k");
    let metadata = json!({"labels": {node_role::ROLE_LABEL: role}, "annotations": {PUBLIC_KEY: key}});
    cluster.patch_node(name, &json!({"metadata": metadata}));
    match seen {
        Seen::Renewed | Seen::RenewedWorker | Seen::RenewedWitness => renew(cluster, name),
        Seen::Offline | Seen::OfflineWorker => lose(cluster, name),
        Seen::NotReady => {
            cluster.patch_node(name, &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}));
        }
        Seen::Stale => cluster.patch_node(name, &json!({"status": {"nodeInfo": {"kubeletVersion": "v0.1.0"}}})),
        Seen::Member | Seen::Unreported | Seen::Worker => {}
    }
}

/// Takes the leader's next step, and returns its effect.
fn take_step(cluster: &mut KeyedCluster, second: i64) -> Effect {
    let before = key_state(cluster);
    let txn = match next_step(&cluster.snapshot, &cluster.sealer, at(second)).unwrap() {
        None => return Effect::Nothing,
        Some(Step::Reencrypt(key)) => {
            assert_eq!(key, before.encryption.unwrap().keys[0].id);
            return Effect::Encrypt;
        }
        Some(Step::Commit(txn)) => txn,
    };
    commit_once(cluster, &txn);
    let after = key_state(cluster);
    let encryption = after.encryption.unwrap();
    assert!(!encryption.settled, "each change must be followed by a pass over the Secrets");
    let Some(previous) = before.encryption else { return Effect::Enable };
    assert_eq!(encryption.keys, previous.keys, "only settling may drop a data key");
    if before.rotation != after.rotation {
        assert_eq!(after.rotation, None);
        return Effect::Finish;
    }
    assert!(!encryption.paused, "the leader never pauses encryption");
    assert!(previous.paused);
    Effect::Resume
}

#[test]
fn next_step_follows_from_phase_and_nodes() {
    use Effect::*;
    use Seen::*;
    let cases: &[(Phase, &[Seen], i64, Effect)] = &[
        (Phase::Unencrypted, &[Member, Member], 0, Enable),
        (Phase::Unencrypted, &[Member, Offline], 0, Enable),
        (Phase::Unencrypted, &[Member, Stale], 0, Enable),
        (Phase::Unencrypted, &[Member, Unreported], 0, Enable),
        (Phase::Encrypted, &[Member, Offline], 0, Nothing),
        (Phase::Encrypted, &[Member, Unreported], 0, Nothing),
        (Phase::Encrypted, &[Member, Stale], 0, Nothing),
        (Phase::Migrating, &[Member, Offline], 0, Encrypt),
        (Phase::Migrating, &[Member, Unreported], 0, Encrypt),
        (Phase::Migrating, &[Member, Stale], 0, Encrypt),
        (Phase::Pausing, &[Member, Stale], 0, Resume),
        (Phase::Pausing, &[Member, Member], 0, Resume),
        (Phase::Paused, &[Member, Stale], 0, Resume),
        (Phase::Paused, &[Member, Unreported], 0, Resume),
        (Phase::Paused, &[Member, Offline], 0, Resume),
        (Phase::Started, &[Member, Member], 0, Encrypt),
        (Phase::Started, &[Renewed, Renewed], 60, Encrypt),
        (Phase::Started, &[Renewed, Stale], 60, Encrypt),
        (Phase::Reencrypted, &[Renewed, Renewed], 59, Nothing),
        (Phase::Reencrypted, &[Renewed, Renewed], 60, Finish),
        (Phase::Reencrypted, &[Renewed], 60, Finish),
        (Phase::Reencrypted, &[Renewed, Renewed, Offline], 60, Finish),
        (Phase::Reencrypted, &[Renewed, OfflineWorker], 60, Finish),
        (Phase::Reencrypted, &[Renewed, Renewed, Member], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Renewed, NotReady], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Renewed, Unreported], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Renewed, Worker], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Offline], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Offline, RenewedWorker, RenewedWitness], 60, Nothing),
        (Phase::Reencrypted, &[Renewed, Renewed, Stale], 60, Nothing),
    ];
    for &(phase, nodes, second, expected) in cases {
        let mut cluster = cluster_in(phase, nodes);
        assert_eq!(take_step(&mut cluster, second), expected, "{phase:?} with {nodes:?} at {second} s");
        // No combination makes the leader alternate between two states.
        converge(&mut cluster, second);
    }
}

#[test]
fn progress_lists_each_unmet_condition() {
    use Seen::*;
    let cases: &[(Phase, &[Seen], i64, &[Wait<'_>])] = &[
        (Phase::Started, &[Renewed, Member], 0, &[Wait::Renewal(vec!["n2"]), Wait::Reencryption, Wait::GracePeriod]),
        (Phase::Started, &[Renewed, Offline], 60, &[Wait::KeyHolders, Wait::Reencryption]),
        (Phase::Reencrypted, &[Member, Offline, Worker], 60, &[Wait::Renewal(vec!["n1", "n3"])]),
        (Phase::Reencrypted, &[Renewed, Renewed, Offline], 59, &[Wait::GracePeriod]),
    ];
    for &(phase, nodes, second, expected) in cases {
        let cluster = cluster_in(phase, nodes);
        let progress = progress(&cluster.snapshot, &key_state(&cluster), at(second)).unwrap().unwrap();
        assert_eq!(progress.waits, expected, "{phase:?} with {nodes:?} at {second} s");
    }

    let cluster = cluster_in(Phase::Reencrypted, &[Renewed, Offline, Member, Member, Member, Member, Member, Worker]);
    let waits = vec!["the renewal of n3, n4, n5, n6, n7 and 1 more".to_owned()];
    let reported = status(&cluster.snapshot, at(60)).unwrap().rotation;
    assert_eq!(reported, Some(RotationProgress { nodes: 8, renewed: 1, waits }));
}

#[test]
fn rotation_is_refused_if_it_would_lock_out_a_node() {
    use Seen::*;
    const CLEAR_TEXT: Option<&str> = Some("Secrets are still stored in clear text");
    const NO_KEY: Option<&str> = Some("node n2 has not recorded its key, and would be locked out");
    // The causes are for the CA and for the data key.
    let cases = [
        (Phase::Encrypted, Offline, None, None),
        (Phase::Migrating, Member, None, None),
        (Phase::Encrypted, Unreported, NO_KEY, None),
        (Phase::Encrypted, Stale, NO_KEY, None),
        (Phase::Paused, Member, CLEAR_TEXT, CLEAR_TEXT),
        (Phase::Unencrypted, Member, CLEAR_TEXT, CLEAR_TEXT),
    ];
    for (phase, second_node, authority, data_key) in cases {
        let cluster = cluster_in(phase, &[Member, second_node]);
        let cause = |result: Result<Txn, ApiError>| result.err().map(|error| error.because);
        let case = format!("{phase:?} with {second_node:?}");
        assert_eq!(cause(start(&cluster.snapshot, &cluster.sealer, 0, at(0))).as_deref(), authority, "{case}");
        assert_eq!(cause(rotate_data_key(&cluster.snapshot, &cluster.sealer)).as_deref(), data_key, "{case}");
    }
}

#[test]
fn stale_settle_keeps_the_data_keys_that_secrets_need() {
    let mut cluster = cluster_in(Phase::Migrating, &[Seen::Member]);
    let stale = settle(&cluster.snapshot, cluster.snapshot.revision()).unwrap();
    let rotate = rotate_data_key(&cluster.snapshot, &cluster.sealer).unwrap();
    commit_once(&mut cluster, &rotate);
    assert!(cluster.snapshot.commit(&stale).is_err());
    assert_eq!(key_state(&cluster).encryption.unwrap().keys.len(), 3);
    converge(&mut cluster, 0);
    assert_eq!(key_state(&cluster).encryption.unwrap().keys.len(), 1);
}

#[test]
fn rotation_revokes_only_the_join_tokens_of_the_old_key() {
    let add_token = |cluster: &mut KeyedCluster, name: &str| {
        cluster.sealer.learn(&key_state(cluster));
        let verifier = cluster.sealer.seal_verifier(name, &Verifier::from_bytes([1; 32])).unwrap();
        cluster.patch(&JOINTOKENS, name, &json!({"spec": {"verifier": verifier}}));
    };
    let mut cluster = cluster_in(Phase::Encrypted, &[Seen::Member]);
    add_token(&mut cluster, "before");
    assert_eq!(take_step(&mut cluster, 0), Effect::Nothing);
    let txn = start(&cluster.snapshot, &cluster.sealer, 60, at(0)).unwrap();
    commit_once(&mut cluster, &txn);
    add_token(&mut cluster, "after");

    let without_key = SecretSealer::new(ClusterKey::from_bytes([9; 32]), Arc::clone(cluster.sealer.random()));
    assert!(outdated_join_token(&cluster.snapshot, &key_state(&cluster), &without_key).is_none());
    converge(&mut cluster, 0);
    let remaining: Vec<_> = cluster.snapshot.list(&JOINTOKENS).map(|token| token.key.name()).collect();
    assert_eq!(remaining, ["after"]);
}

#[test]
fn member_that_missed_rotations_learns_their_keys_in_order() {
    let mut cluster = cluster_in(Phase::Encrypted, &[Seen::Member]);
    let first_key = cluster.sealer.key();
    let mut log = Vec::new();
    for _ in 0..3 {
        let txn = start(&cluster.snapshot, &cluster.sealer, 0, at(0)).unwrap();
        commit_once(&mut cluster, &txn);
        log.push(key_state(&cluster));
        renew(&mut cluster, "n1");
        assert_eq!(converge(&mut cluster, 0).rotation, None);
    }
    // The member may have got the newest key from a peer before it replays the log.
    for stored in [vec![first_key.clone()], vec![cluster.sealer.key(), first_key]] {
        let returning = SecretSealer::with_keys(&stored, Arc::clone(cluster.sealer.random())).unwrap();
        for state in log.iter().chain(&log) {
            returning.learn(state);
        }
        assert!(returning.keys() == cluster.sealer.keys());
        assert_eq!(log.iter().map(|state| returning.is_current(state)).collect::<Vec<_>>(), [false, false, true]);
    }
}
