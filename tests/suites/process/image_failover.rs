//! Tests of standby copies, of the fallback from a lost pin, and of refused archives, with real daemons
//! on loopback.

use std::fs;

use quorate_runtime::simulated::{save, save_for};
use quorate_tests::{e2e::output::CommandOutput, loopback::LoopbackCluster};
use serde_json::json;

/// Loads an archive through `node`, and distributes it to no other node.
fn load(cluster: &LoopbackCluster, node: &str, archive: &[u8]) -> CommandOutput {
    let file = cluster.directory().join("image.tar");
    fs::write(&file, archive).unwrap();
    cluster.run_on(node, &format!("image load -l kubernetes.io/hostname={node} {}", file.display()))
}

/// Starts three members, of which only n3 is schedulable, has the image and runs its pod.
fn cluster_with_one_copy() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    cluster.wait_until_ready("n3", "n3");
    for node in ["n1", "n2"] {
        cluster.wait_for_output("n1", &format!("cordon {node}"), |_| true);
    }
    // Every simulated machine has the image that `save` gives, but not this one.
    let _ = load(&cluster, "n3", &save_for("shop:1", &["amd64"])).expect_success();
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": {
        "selector": {"matchLabels": {"app": "shop"}},
        "template": {"metadata": {"labels": {"app": "shop"}},
            "spec": {"containers": [{"name": "main", "image": "shop:1"}]}}}});
    cluster.apply("n1", "shop", &deployment.to_string());
    wait_for_pod_on(&cluster, "n3");
    cluster
}

fn wait_for_pod_on(cluster: &LoopbackCluster, node: &str) {
    let line = format!("get pods --field-selector spec.nodeName={node}");
    cluster.wait_for_output("n1", &line, |pods| pods.contains("1/1"));
}

fn wait_for_holders(cluster: &LoopbackCluster, nodes: &str) {
    cluster.wait_for_output("n1", "image list", |images| images.split_whitespace().next_back() == Some(nodes));
}

#[test]
fn image_in_use_is_copied_to_a_second_node_and_again_after_a_loss() {
    let mut cluster = cluster_with_one_copy();
    cluster.wait_for_output("n1", "uncordon n2", |_| true);
    wait_for_holders(&cluster, "n2,n3");

    cluster.kill("n3");
    wait_for_pod_on(&cluster, "n2");
    cluster.wait_for_output("n1", "uncordon n1", |_| true);
    wait_for_holders(&cluster, "n1,n2");
}

#[test]
fn pod_falls_back_to_the_name_when_its_pinned_image_is_gone() {
    let mut cluster = cluster_with_one_copy();
    let _ = load(&cluster, "n1", &save("shop:1")).expect_success();
    cluster.kill("n3");
    cluster.wait_for_output("n1", "uncordon n2", |_| true);
    wait_for_pod_on(&cluster, "n2");
    cluster.wait_for_output("n1", "events", |events| events.contains("PinnedImageGone"));
}

#[test]
fn archive_that_no_node_can_run_changes_nothing() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_until_ready("n1", "n1");
    let _ = load(&cluster, "n1", &save_for("shop:1", &["amd64"])).expect_success();
    let before = cluster.run_on("n1", "image list").expect_success();

    let refused = load(&cluster, "n1", &save_for("shop:1", &["arm64"]));
    assert_ne!(refused.code, Some(0), "{refused}");
    assert!(refused.stderr.contains("is for arm64, but the nodes are amd64"), "{refused}");
    assert_eq!(cluster.run_on("n1", "image list").expect_success(), before);
}
