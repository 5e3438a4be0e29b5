//! Rotation of the CA and of the data key, with real daemons on loopback.

use quorate_mesh::fingerprint;
use quorate_proto::rpc::cluster_status::{EncryptionState, KeyStatus};
use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    file_search::{OTHER_SECRET, SECRET},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

fn is_settled(keys: &KeyStatus) -> bool {
    keys.rotation.is_none() && keys.encryption == EncryptionState::Encrypted
}

/// Waits until a node has a certificate from the CA `new`, and no longer trusts the certificate `old`.
fn wait_for_authority(machines: &LoopbackCluster, node: &str, new: &str, old: &[u8]) {
    wait_for(&format!("{node} to use only the new CA"), WAIT_TIMEOUT, || {
        let authorities = machines.identity(node).credentials.authorities;
        let trusts_old = authorities.iter().any(|authority| authority[..] == *old);
        ensure(fingerprint(&authorities[0]).unwrap() == new && !trusts_old, machines.read_log(node))
    });
}

#[test]
fn rotation_survives_leader_loss_and_readmits_offline_nodes() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    // Five voters keep a quorum without the offline member and the leader.
    let token = machines.token("n1");
    machines.start("n4", Some(&token));
    machines.join_witness("n1", "witness");
    machines.join_worker("n1", "w1");
    machines.join_worker("n1", "w2");
    machines.wait_for_voters("n1", 5);
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.wait_for_secret("n4", &SECRET);
    let before = machines.wait_for_keys("n1", is_settled);
    let old_authority = machines.identity("n1").credentials.authorities.remove(0);

    // The rotation waits for w2 until that is marked as lost, so the leader dies in the middle of it.
    machines.kill("n4");
    machines.kill("w2");
    machines.wait_for_output("n1", "ca rotate --grace 0s --wait=false", |output| output.contains("renewed"));
    let leader = machines.wait_for_health("n1", |health| {
        health.keys?.rotation?;
        health.leader.filter(|leader| ["n1", "n2", "n3"].contains(&leader.as_str()))
    });
    machines.kill(&leader);
    let survivor = if leader == "n1" { "n2" } else { "n1" };
    machines.apply(survivor, "other", &OTHER_SECRET.manifest());
    machines.wait_for_secret(survivor, &SECRET);
    let rotated = machines.wait_for_keys(survivor, |keys| is_settled(keys) && keys.authority != before.authority);
    assert_ne!(rotated.data_key, before.data_key);

    for node in [leader.as_str(), "n4", "w2"] {
        machines.start(node, None);
    }
    for node in ["n1", "n2", "n3", "n4", "witness", "w1", "w2"] {
        wait_for_authority(&machines, node, &rotated.authority, &old_authority);
        wait_for(&format!("the context to work through {node}"), WAIT_TIMEOUT, || {
            let output = machines.run(&["--endpoint", &machines.address(node), "get", "secrets", "-o", "yaml"]);
            let has_both = output.stdout.contains(SECRET.base64) && output.stdout.contains(OTHER_SECRET.base64);
            ensure(has_both, format!("{output}\n{}", machines.read_log(node)))
        });
    }
    for node in ["n4", "w1", "w2"] {
        machines.run_pod(survivor, &format!("on-{node}"), node, &SECRET);
    }

    let token = machines.token(survivor);
    let _ = machines.run_on(survivor, "ca rotate --data-key-only --timeout 3m").expect_success();
    let keys = machines.wait_for_keys(survivor, |keys| is_settled(keys) && keys.data_key != rotated.data_key);
    assert_eq!(keys.authority, rotated.authority);
    // The new node can read the Secrets only with the keys that the cluster has now.
    machines.start("n5", Some(&token));
    for node in ["n4", "n5"] {
        machines.wait_for_secret(node, &SECRET);
        machines.wait_for_secret(node, &OTHER_SECRET);
    }
}
