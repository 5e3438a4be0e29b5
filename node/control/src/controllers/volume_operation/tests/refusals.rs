//! The requests that are refused before an operation is stored.

use quorate_objects::compose;
use quorate_storage::volume_operation::create::MAX_UNFINISHED;

use super::*;
use crate::testing::{claim, daemonset, pod, pod_with_claim};

fn mounts(claims: &[&str]) -> Value {
    claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})).collect()
}

#[test]
fn impossible_moves_are_refused() {
    type Setup = fn(&mut Cluster);
    let cases: [(Setup, &str, &str, &str); 9] = [
        (|_| {}, "other", "n2", "claim other not found"),
        (|_| {}, DATA, "n9", "node n9 not found"),
        (|_| {}, DATA, "n1", "already on node n1"),
        (|cluster| drop(cluster.apply(claim("new"))), "new", "n2", "has no volume yet"),
        (|cluster| cluster.remove(&node_key("n1")), DATA, "n2", "is lost"),
        (|cluster| drop(cluster.apply(pod_with_claim("bare", DATA))), DATA, "n2", "has no controller"),
        (
            |cluster| {
                let mut set = daemonset("agent", "agent:1");
                set["spec"]["selector"]["matchLabels"]["app"] = "agent".into();
                set["spec"]["template"]["metadata"]["labels"]["app"] = "agent".into();
                set["spec"]["template"]["spec"]["volumes"] = mounts(&[DATA]);
                cluster.apply(set);
            },
            DATA,
            "n2",
            "tied to its node by its DaemonSet",
        ),
        (|cluster| drop(cluster.start_operation(cluster.plan_move(DATA, None))), DATA, "n3", "already doing this"),
        (
            |cluster| {
                let mut thief = claim("thief");
                thief["spec"]["volumeName"] = cluster.volume_of(DATA).name().into();
                cluster.apply(thief);
            },
            "thief",
            "n2",
            "is not bound to the volume that it names",
        ),
    ];
    for (setup, claim, node, refusal) in cases {
        let mut cluster = database();
        setup(&mut cluster);
        cluster.run();
        let error = cluster.plan_move(claim, Some(node)).unwrap_err().to_string();
        assert!(error.contains(refusal), "{error}");
    }
}

#[test]
fn backup_includes_the_claims_that_pods_tie_together() {
    let mut cluster = empty_cluster();
    for name in ["a", "b", "c", "d"] {
        cluster.apply(claim(name));
    }
    for (name, claims) in [("one", &["a", "b"][..]), ("two", &["b", "c"][..]), ("three", &["d"][..])] {
        let mut user = pod(name);
        user["spec"]["volumes"] = mounts(claims);
        cluster.apply(user);
        cluster.run();
    }
    assert_eq!(cluster.plan_backup("c", false).unwrap().status().claims, ["a", "b", "c"]);
    cluster.patch(&claim_key("d"), &annotation(compose::POPULATION_SOURCE, compose::VOLUME_IMPORT));
    assert!(matches!(cluster.plan_backup("d", false), Err(CreateError::UnfinishedImport { .. })));
    let removal = BackupTarget::remove(&cluster.objects, Txn::new()).unwrap();
    cluster.commit(&removal).unwrap();
    assert!(matches!(cluster.plan_backup("c", false), Err(CreateError::NoBackupTarget)));
}

#[test]
fn schedule_cannot_use_up_the_queue_of_a_namespace() {
    let mut cluster = database();
    let template = Operation { volumes: Vec::new(), ..cluster.plan_backup(DATA, true).unwrap() };
    for number in 1..=MAX_UNFINISHED {
        let queued = Operation { id: format!("queued{number}"), ..template.clone() };
        cluster.commit(&create::transaction(&queued).unwrap()).unwrap();
        assert_eq!(cluster.plan_backup(DATA, true).is_ok(), number < create::MAX_UNFINISHED_SCHEDULED);
        assert_eq!(cluster.plan_move(DATA, None).is_ok(), number < MAX_UNFINISHED);
    }
}
