//! Tests of graceful node shutdown with real daemons on loopback.

use nix::sys::signal::Signal;
use quorate_tests::loopback::LoopbackCluster;

/// Returns a pod that stays bound to `node` when that node fails.
fn pod_on(node: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec:\n  nodeName: {node}\n  \
         tolerations: [{{operator: Exists}}]\n  containers: [{{name: web, image: 'web:1'}}]\n"
    )
}

#[test]
fn sigusr1_stops_pods_and_reports_the_node_not_ready() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    cluster.apply("n1", "web", &pod_on("n3"));
    let _ = cluster.wait_for_output("n1", "get pod web", |pods| pods.contains("1/1"));

    cluster.stop_with("n3", Signal::SIGUSR1);
    assert!(cluster.read_log("n3").contains("stopped all pods"), "{}", cluster.read_log("n3"));
    let _ = cluster.wait_for_output("n1", "get pod web -o json", |pod| pod.contains("\"terminated\""));
    let _ = cluster.wait_for_output("n1", "get node n3", |node| node.contains("NotReady"));

    cluster.start("n3", None);
    let _ = cluster.wait_for_output("n1", "get pod web", |pods| pods.contains("1/1"));
}
