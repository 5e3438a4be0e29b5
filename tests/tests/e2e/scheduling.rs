//! Where pods run, on real hosts: as they ask, or they say what is in the way. They stay there when most hosts vanish.

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods::{self, Pod},
    wait::{so, until},
};

use crate::host_loss::cable;

/// As many on each host, but for one.
const EVEN: &str = "topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, \
    whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: even}}}]";

/// Never two on a host.
const APART: &str = "affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: \
    [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: apart}}}]}}";

/// Only where there is a camera.
const SEES: &str = "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: \
    {nodeSelectorTerms: [{matchExpressions: [{key: camera, operator: Exists}]}]}}}";

/// Rather on the second host, where others would spread.
const PREFERS: &str = "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, \
    preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n2]}]}}]}}";

/// A deployment whose pods ask for something.
fn asking(name: &str, replicas: u32, wish: &str) -> String {
    pods::deployment(name, replicas).replace("    spec:\n", &format!("    spec:\n      {wish}\n"))
}

/// A deployment of one pod that wants a port of its host.
fn with_port(name: &str) -> String {
    pods::deployment(name, 1).replace("containerPort: 8080", "containerPort: 8080\n              hostPort: 8081")
}

/// Waits until a pod of a deployment says why it has no host: of each host, one reason.
fn waits(cluster: &Cluster, deployment: &str, reasons: &str) {
    let why = format!("waits for a node: 0 of 3 nodes fit: {reasons}\n");
    until(&why, PATIENCE, || {
        let said = cluster.done(&format!("explain why deploy/{deployment}"));
        so(said.contains(&why), said)
    });
}

/// Waits until each host has one pod of an app.
fn one_on_each_host(cluster: &Cluster, app: &str) -> Vec<Pod> {
    until("one pod on each host", PATIENCE, || {
        let pods = pods::ready(cluster, app, HOSTS.len(), &HOSTS)?;
        let everywhere = HOSTS.iter().all(|host| pods.iter().any(|pod| pod.node == *host));
        so(everywhere, format!("{pods:#?}")).map(|()| pods)
    })
}

#[test]
fn pods_run_where_they_ask_to_or_say_why_not_and_stay_there_when_most_hosts_vanish_at_once() {
    let cluster = Cluster::up();
    cluster.load_images();
    // Whoever leads is to have a quorum without the others.
    let leader = until("a leader", PATIENCE, || cluster.leader());
    let others: Vec<_> = HOSTS.into_iter().filter(|host| *host != leader).collect();
    let _ = cluster.done(&format!("label nodes {} quorate.dev/voter=never", others.join(" ")));

    let _ = cluster.done("cordon n3");
    let daemon = with_port("agent").replace("kind: Deployment", "kind: DaemonSet").replace("  replicas: 1\n", "");
    let all = [
        daemon,
        asking("even", 3, EVEN),
        asking("apart", 3, APART),
        asking("sees", 1, SEES),
        asking("prefers", 2, PREFERS),
    ];
    cluster.apply(&all.join("---"));
    waits(&cluster, "even", "1 cordoned, 2 beyond maxSkew over kubernetes.io/hostname");
    waits(&cluster, "apart", "1 cordoned, 2 near pods its anti-affinity excludes");
    waits(&cluster, "sees", "3 not matching node affinity");
    until("two pods where they prefer to be", PATIENCE, || pods::ready(&cluster, "prefers", 2, &["n2"]));

    // A daemon set means cordoned hosts, too.
    for pod in one_on_each_host(&cluster, "agent") {
        until("a page at the port of each host", PATIENCE, || {
            let address = format!("10.99.0.{}:8081", &pod.node[1..]);
            let said = cluster.on("n1", &format!("busybox wget -q -O - http://{address}/"));
            so(said.out == format!("hello from {}\n", pod.name), said.to_string())
        });
    }
    until("a daemon set that says so", PATIENCE, || {
        let shown = cluster.done("get daemonset agent");
        let row: Vec<_> = shown.lines().nth(1).unwrap_or_default().split_whitespace().take(6).collect();
        so(row == ["agent", "3", "3", "3", "3", "3"], shown.as_str())
    });
    cluster.apply(&with_port("late"));
    waits(&cluster, "late", "1 cordoned, 2 with host port 8081 taken");

    let _ = cluster.done("uncordon n3");
    let _ = cluster.done("label node n2 camera=front");
    one_on_each_host(&cluster, "even");
    one_on_each_host(&cluster, "apart");
    until("a pod where the camera is", PATIENCE, || pods::ready(&cluster, "sees", 1, &["n2"]));
    waits(&cluster, "late", "3 with host port 8081 taken");

    stay_while_most_hosts_are_cut_off(&cluster, &others);
}

/// Whoever leads goes on, but may be the one that is cut off: nothing is replaced, and in the end all is as it was.
fn stay_while_most_hosts_are_cut_off(cluster: &Cluster, others: &[&str]) {
    until("a leader that has the only vote", PATIENCE, || {
        let said = cluster.run("status");
        so(said.out.matches(" learner ").count() == others.len(), said.to_string())
    });
    let (before, containers) = (pods::of(cluster, "apart").unwrap(), pods::containers(cluster));
    let are_shown = |status: &str, count: usize| {
        until(&format!("{count} pods that are {status}"), PATIENCE, || {
            let said = cluster.run("get pods -l app=apart");
            so(said.out.matches(status).count() == count, said.to_string())
        });
    };

    others.iter().for_each(|host| cable(host, "down"));
    are_shown("NodeLost", others.len());
    let lost = before.iter().find(|pod| others.contains(&pod.node.as_str())).unwrap();
    let why = "2 of 3 nodes fell silent or failed at once: the leader may be the one cut off, so nothing is evicted";
    let said = cluster.done(&format!("explain why pod/{}", lost.name));
    assert!(said.contains(why), "{said}");
    cluster.apply(&pods::config_map("meanwhile", "a", "b"));
    assert_eq!(pods::of(cluster, "apart").unwrap(), before, "none is told to end, and none is new");

    others.iter().for_each(|host| cable(host, "up"));
    are_shown("Running", before.len());
    cluster.settle();
    assert_eq!(pods::of(cluster, "apart").unwrap(), before);
    assert_eq!(pods::containers(cluster), containers, "the same containers as before, and no other");
}
