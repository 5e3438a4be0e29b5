//! Tests of the predictions that the simulation of whole clusters does not cover.

use quorate_objects::kinds::NODES;
use quorate_proto::rpc::node_loss::LossSummary;
use quorate_storage::replicated_volume::{CLASS, Health};
use serde_json::json;

use super::*;
use crate::testing::{Cluster, deployment, job, statefulset};

fn predict_n1(cluster: &Cluster, keeps_quorum: bool) -> NodeLoss {
    predict(&cluster.objects, cluster.objects.find(&NODES, None, "n1").unwrap(), keeps_quorum, cluster.context().wall)
}

fn outcomes(loss: &NodeLoss) -> Vec<(&str, PodOutcome, bool)> {
    loss.workloads.iter().map(|entry| (entry.object.name.as_str(), entry.outcome, entry.stops)).collect()
}

fn summary(cluster: &Cluster) -> LossSummary {
    summarize(&cluster.objects, |_| true, cluster.context().wall)
}

#[test]
fn replicated_volume_follows_only_to_a_current_copy() {
    let mut cluster = Cluster::with_replication(3);
    let mut database = statefulset("db", 1, "db:1");
    database["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] = CLASS.into();
    cluster.apply(database);
    cluster.run();
    let claim = quorate_objects::kinds::PERSISTENTVOLUMECLAIMS.key(Some("default"), "data-db-0").unwrap();
    let slot = cluster.replicated(&claim).slot;
    cluster.synchronize(slot);
    cluster.run();

    let loss = predict_n1(&cluster, true);
    assert_eq!(outcomes(&loss), [("db", PodOutcome::Moves, false)], "{loss:?}");
    assert_eq!(loss.workloads[0].destinations, BTreeSet::from(["n2".to_owned()]));
    assert_eq!(summary(&cluster).survives, Some(true));
    assert_eq!(outcomes(&predict_n1(&cluster, false)), [("db", PodOutcome::NoQuorum, true)]);

    cluster.report_health(slot, "n2", Health::Failed);
    let loss = predict_n1(&cluster, true);
    assert_eq!(outcomes(&loss), [("db", PodOutcome::DataOnNode, true)]);
    assert_eq!(loss.volumes[0].cause, "no ready node has a current copy of it, and it has no backup");
    assert_eq!(
        summary(&cluster).message,
        "losing n1 would stop 1 workload and take the only copy of 1 volume: run `quorate explain loss node/n1`"
    );
}

#[test]
fn pod_that_writes_to_a_host_path_moves_without_its_data() {
    let mut cluster = Cluster::with_nodes(2);
    let mut web = deployment("web", 1, "web:1");
    let spec = &mut web["spec"]["template"]["spec"];
    spec["volumes"] = json!([{"name": "uploads", "hostPath": {"path": "/srv/uploads"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "uploads", "mountPath": "/uploads"}]);
    cluster.apply(web);
    cluster.run();

    assert_eq!(outcomes(&predict_n1(&cluster, true)), [("web", PodOutcome::MovesWithoutData, false)]);
    assert_eq!(summary(&cluster).survives, Some(false));
}

#[test]
fn job_moves_only_if_it_replaces_a_lost_pod() {
    for (spec, expected) in [
        (json!({}), PodOutcome::Moves),
        (json!({"backoffLimit": 0}), PodOutcome::NotReplaced),
        (json!({"podReplacementPolicy": "Failed"}), PodOutcome::NotReplaced),
    ] {
        let mut cluster = Cluster::with_nodes(2);
        cluster.apply(job("work", &spec));
        cluster.run();
        assert_eq!(predict_n1(&cluster, true).workloads[0].outcome, expected, "{spec}");
    }
}
