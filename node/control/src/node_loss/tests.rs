//! Tests of the predictions that the simulation of whole clusters does not cover.

use quorate_objects::kinds::NODES;
use quorate_proto::rpc::node_loss::LossSummary;
use quorate_storage::replicated_volume::{CLASS, Health};
use serde_json::json;

use super::*;
use crate::testing::{Cluster, deployment, job, statefulset};

fn predict_n1(cluster: &Cluster, keeps_quorum: bool) -> NodeLoss {
    predict(&cluster.objects, cluster.objects.find(&NODES, None, "n1").unwrap(), keeps_quorum, &cluster.context())
}

fn outcomes(loss: &NodeLoss) -> Vec<(&str, PodOutcome, bool)> {
    loss.workloads.iter().map(|entry| (entry.object.name.as_str(), entry.outcome, entry.stops)).collect()
}

fn summary(cluster: &Cluster) -> LossSummary {
    summarize(&cluster.objects, |_| true, &cluster.context())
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
    assert!(summary(&cluster).message.contains("the only copy of 1 volume"));
    // Without a quorum, no outcome of the pod names the path.
    assert!(predict_n1(&cluster, false).volumes[0].cause.contains("/srv/uploads"));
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

/// Returns the prediction for a cluster whose only pod runs on `n1`, after `change`.
fn predict_after(workload: serde_json::Value, change: impl FnOnce(&mut Cluster)) -> WorkloadLoss {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(workload);
    cluster.run();
    change(&mut cluster);
    cluster.run();
    let mut loss = predict_n1(&cluster, true);
    assert_eq!(loss.workloads.len(), 1, "{loss:?}");
    loss.workloads.remove(0)
}

#[test]
fn replacement_that_admission_refuses_does_not_move() {
    let loss = predict_after(deployment("web", 1, "web:1"), |cluster| {
        let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
        cluster
            .apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "labels": labels}}));
    });
    assert_eq!((loss.outcome, loss.stops), (PodOutcome::NotReplaced, true), "{loss:?}");
    assert!(loss.cause.as_ref().is_some_and(|cause| cause.contains("PodSecurity")), "{loss:?}");
}

#[test]
fn long_toleration_keeps_a_pod_from_moving() {
    for (seconds, expected) in [(120, PodOutcome::Moves), (3600, PodOutcome::NotReplaced)] {
        let mut web = deployment("web", 1, "web:1");
        web["spec"]["template"]["spec"]["tolerations"] = json!([{"key": "node.kubernetes.io/unreachable",
            "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
        assert_eq!(predict_after(web, |_| {}).outcome, expected, "{seconds}");
    }
}

#[test]
fn device_of_the_host_makes_the_outcome_unknown() {
    for (path, expected) in [("/dev/ttyUSB0", PodOutcome::Unknown), ("/dev/net/tun", PodOutcome::Moves)] {
        let mut web = deployment("web", 1, "web:1");
        web["spec"]["template"]["spec"]["volumes"] = json!([{"name": "device", "hostPath": {"path": path}}]);
        assert_eq!(predict_after(web, |_| {}).outcome, expected, "{path}");
    }
}

#[test]
fn cron_job_stops_only_if_the_loss_keeps_it_from_running() {
    let mut cluster = Cluster::with_nodes(2);
    for (name, node) in [("pinned", "n1"), ("elsewhere", "n2"), ("never-runs", "n9")] {
        let mut template = job(name, &json!({}))["spec"].take();
        template["template"]["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
            {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]}}});
        template["template"]["metadata"] = json!({});
        template.as_object_mut().unwrap().remove("selector");
        cluster.apply(
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name, "namespace": "default"},
            "spec": {"schedule": "@yearly", "jobTemplate": {"spec": template}}}),
        );
    }
    cluster.run();
    assert_eq!(outcomes(&predict_n1(&cluster, true)), [("pinned", PodOutcome::NoRoom, true)]);
}

#[test]
fn loss_names_the_service_of_a_compose_project() {
    let mut web = deployment("web", 1, "web:1");
    web["spec"]["template"]["metadata"]["labels"][compose::PROJECT_LABEL] = "shop".into();
    web["spec"]["template"]["metadata"]["labels"][compose::SERVICE_LABEL] = "web".into();
    let loss = predict_after(web, |_| {});
    assert_eq!(loss.scope.describe(&loss.object), "service/web of project shop in default");
}
