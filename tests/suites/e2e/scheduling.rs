//! Scheduling tests on real hosts: constraints are honoured, pending pods report why, and pods are
//! not evicted when most hosts disappear.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods::{self, Pod},
    wait::{ensure, wait_for},
};

use crate::host_loss::set_link;

/// Spreads pods over the hosts with a maximum skew of one.
const EVEN: &str = "topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, \
    whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: even}}}]";

/// Allows at most one pod per host.
const ANTI_AFFINITY: &str = "affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: \
    [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: apart}}}]}}";

/// Requires a node with the label `camera`.
const NEEDS_CAMERA: &str = "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: \
    {nodeSelectorTerms: [{matchExpressions: [{key: camera, operator: Exists}]}]}}}";

/// Prefers n2, where the default would spread the pods.
const PREFERS_N2: &str = "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, \
    preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n2]}]}}]}}";

/// Returns a Deployment with a scheduling constraint.
fn constrained_deployment(name: &str, replicas: u32, constraint: &str) -> String {
    pods::deployment(name, replicas).replace("    spec:\n", &format!("    spec:\n      {constraint}\n"))
}

/// Returns a Deployment of one pod with a `hostPort`.
fn with_port(name: &str) -> String {
    pods::deployment(name, 1).replace("containerPort: 8080", "containerPort: 8080\n              hostPort: 8081")
}

/// Waits until a Deployment's pod is reported as unschedulable, with one reason per host.
fn wait_until_unschedulable(cluster: &DevCluster, deployment: &str, reasons: &str) {
    let why = format!("is waiting for a node: 0/3 nodes are available: {reasons}\n");
    wait_for(&why, WAIT_TIMEOUT, || {
        let output = cluster.run_ok(&format!("explain why deploy/{deployment}"));
        ensure(output.contains(&why), output)
    });
}

/// Waits until each host runs one ready pod of an app.
fn one_on_each_host(cluster: &DevCluster, app: &str) -> Vec<Pod> {
    wait_for("one pod on each host", WAIT_TIMEOUT, || {
        let pods = pods::ready(cluster, app, HOSTS.len(), &HOSTS)?;
        let everywhere = HOSTS.iter().all(|host| pods.iter().any(|pod| pod.node == *host));
        ensure(everywhere, format!("{pods:#?}")).map(|()| pods)
    })
}

#[test]
fn constraints_are_honoured_and_mass_outage_evicts_nothing() {
    let cluster = DevCluster::up();
    cluster.load_images();
    // Make the leader the only voter, so that it has a quorum without the others.
    let leader = wait_for("a leader", WAIT_TIMEOUT, || cluster.leader());
    let others: Vec<_> = HOSTS.into_iter().filter(|host| *host != leader).collect();
    let _ = cluster.run_ok(&format!("label nodes {} quorate.dev/voter=never", others.join(" ")));

    let _ = cluster.run_ok("cordon n3");
    let daemon = with_port("agent").replace("kind: Deployment", "kind: DaemonSet").replace("  replicas: 1\n", "");
    let all = [
        daemon,
        constrained_deployment("even", 3, EVEN),
        constrained_deployment("apart", 3, ANTI_AFFINITY),
        constrained_deployment("sees", 1, NEEDS_CAMERA),
        constrained_deployment("prefers", 2, PREFERS_N2),
    ];
    cluster.apply(&all.join("---"));
    wait_until_unschedulable(
        &cluster,
        "even",
        "1 node(s) were unschedulable, 2 node(s) would exceed maxSkew for kubernetes.io/hostname",
    );
    wait_until_unschedulable(
        &cluster,
        "apart",
        "1 node(s) were unschedulable, 2 node(s) didn't match pod anti-affinity rules",
    );
    wait_until_unschedulable(&cluster, "sees", "3 node(s) didn't match Pod's node affinity");
    wait_for("two pods on the preferred node", WAIT_TIMEOUT, || pods::ready(&cluster, "prefers", 2, &["n2"]));

    // A DaemonSet also runs on cordoned nodes.
    for pod in one_on_each_host(&cluster, "agent") {
        wait_for("a page from each host port", WAIT_TIMEOUT, || {
            let address = format!("10.99.0.{}:8081", &pod.node[1..]);
            let output = cluster.exec_on("n1", &format!("busybox wget -q -O - http://{address}/"));
            ensure(output.stdout == format!("hello from {}\n", pod.name), output.to_string())
        });
    }
    wait_for("the DaemonSet status to show three pods", WAIT_TIMEOUT, || {
        let shown = cluster.run_ok("get daemonset agent");
        let row: Vec<_> = shown.lines().nth(1).unwrap_or_default().split_whitespace().take(6).collect();
        ensure(row == ["agent", "3", "3", "3", "3", "3"], shown.as_str())
    });
    cluster.apply(&with_port("late"));
    wait_until_unschedulable(
        &cluster,
        "late",
        "1 node(s) were unschedulable, 2 node(s) didn't have host port 8081 free",
    );

    let _ = cluster.run_ok("uncordon n3");
    let _ = cluster.run_ok("label node n2 camera=front");
    one_on_each_host(&cluster, "even");
    one_on_each_host(&cluster, "apart");
    wait_for("a pod on the node with the camera", WAIT_TIMEOUT, || pods::ready(&cluster, "sees", 1, &["n2"]));
    wait_until_unschedulable(&cluster, "late", "3 node(s) didn't have host port 8081 free");

    check_no_eviction_in_mass_outage(&cluster, &others);
}

/// Partitions most hosts from the leader. The leader could be the isolated one, so it replaces no
/// pod, and everything is unchanged after the partition heals.
fn check_no_eviction_in_mass_outage(cluster: &DevCluster, others: &[&str]) {
    wait_for("the leader to be the only voter", WAIT_TIMEOUT, || {
        let output = cluster.run("status");
        ensure(output.stdout.matches(" learner ").count() == others.len(), output.to_string())
    });
    let (before, containers) = (pods::list_pods(cluster, "apart").unwrap(), pods::containers(cluster));
    let wait_for_status = |status: &str, count: usize| {
        wait_for(&format!("{count} pods with status {status}"), WAIT_TIMEOUT, || {
            let output = cluster.run("get pods -l app=apart");
            ensure(output.stdout.matches(status).count() == count, output.to_string())
        });
    };

    others.iter().for_each(|host| set_link(host, "down"));
    wait_for_status("NodeLost", others.len());
    let lost = before.iter().find(|pod| others.contains(&pod.node.as_str())).unwrap();
    let why = "2 of 3 nodes became unreachable or not ready at once: eviction is suspended because the leader may be \
               partitioned";
    let output = cluster.run_ok(&format!("explain why pod/{}", lost.name));
    assert!(output.contains(why), "{output}");
    cluster.apply(&pods::config_map("meanwhile", "a", "b"));
    assert_eq!(pods::list_pods(cluster, "apart").unwrap(), before, "no pod may be terminated or created");

    others.iter().for_each(|host| set_link(host, "up"));
    wait_for_status("Running", before.len());
    cluster.settle();
    assert_eq!(pods::list_pods(cluster, "apart").unwrap(), before);
    assert_eq!(pods::containers(cluster), containers, "the containers must be unchanged");
}
