//! StatefulSet and DaemonSet rollouts on real engines: which pods are replaced and in which order,
//! and what runs on a node that joins later.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    engines, pods,
    wait::{unix_now, wait_for},
};

/// Returns a StatefulSet or DaemonSet with a `release` pod label. `spec` holds additional spec
/// fields.
fn set_manifest(kind: &str, name: &str, release: &str, spec: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: {kind}
metadata: {{name: {name}}}
spec:
  {spec}
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}, release: {release}}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: work
          image: shop/hello:1
          command: [sh, -c, 'trap exit TERM; sleep 100000 & wait']
"
    )
}

/// Returns a StatefulSet of three pods. Pods below `partition` are not updated.
fn db(release: &str, partition: u32) -> String {
    let spec = format!("replicas: 3\n  updateStrategy: {{rollingUpdate: {{partition: {partition}}}}}");
    set_manifest("StatefulSet", "db", release, &spec)
}

/// Returns a DaemonSet.
fn agent(release: &str, strategy: &str) -> String {
    set_manifest("DaemonSet", "agent", release, &format!("updateStrategy: {{type: {strategy}}}"))
}

/// Returns the StatefulSet's container events, such as `db-2 die`.
fn db_events(since: Duration) -> Vec<String> {
    engines::container_events("db", since)
        .into_iter()
        .map(|event| format!("{} {}", event.owner, event.action))
        .collect()
}

/// Returns the DaemonSet's container events, without the random pod names.
fn agent_events(since: Duration) -> Vec<String> {
    engines::container_events("agent", since).into_iter().map(|event| event.action).collect()
}

#[test]
fn set_rollouts_follow_their_update_strategy() {
    let cluster = DevCluster::on_docker();
    let _ = cluster.run_ok("dev up --nodes 2");
    cluster.load_images();
    let wait_for_rollout = |workload: &str, words: &str| {
        let output = cluster.run_ok(&format!("rollout status {workload} --timeout 60s"));
        assert!(output.ends_with(words), "{output}");
    };

    // No cache pod is available for an hour, so with `OrderedReady` the second pod would not start.
    let cache = "replicas: 3\n  podManagementPolicy: Parallel\n  minReadySeconds: 3600";
    let cache = set_manifest("StatefulSet", "cache", "r1", cache);
    let started = unix_now();
    cluster.apply(&[db("r1", 0), agent("r1", "RollingUpdate"), cache].join("---\n"));
    for (app, count) in [("db", 3), ("agent", 2), ("cache", 3)] {
        wait_for("all pods of every set to be ready", WAIT_TIMEOUT, || pods::ready(&cluster, app, count, &HOSTS));
    }
    assert_eq!(db_events(started), ["db-0 start", "db-1 start", "db-2 start"]);

    let started = unix_now();
    cluster.apply(&[db("r2", 1), agent("r2", "RollingUpdate")].join("---\n"));
    wait_for_rollout("sts/db", "partitioned roll out complete: 2 new pods have been updated...\n");
    wait_for_rollout("ds/agent", "daemon set \"agent\" successfully rolled out\n");
    assert_eq!(db_events(started), ["db-2 die", "db-2 start", "db-1 die", "db-1 start"]);
    assert_eq!(agent_events(started), ["die", "start", "die", "start"], "nodes must be updated one at a time");

    let started = unix_now();
    cluster.apply(&[db("r2", 0), agent("r3", "OnDelete")].join("---\n"));
    wait_for_rollout("sts/db", "partitioned roll out complete: 3 new pods have been updated...\n");
    assert_eq!(db_events(started), ["db-0 die", "db-0 start"]);
    let deleted = pods::ready(&cluster, "agent,release=r2", 2, &HOSTS).unwrap().remove(0);
    let _ = cluster.run_ok(&format!("delete pod {}", deleted.name));
    let there = [deleted.node.as_str()];
    wait_for("the replacement pod", WAIT_TIMEOUT, || pods::ready(&cluster, "agent,release=r3", 1, &there));
    cluster.run("rollout status ds/agent").assert_error_hint_optional(1, &["its update strategy is OnDelete"]);

    cluster.create_hosts();
    wait_for("a daemon pod on the new node", WAIT_TIMEOUT, || pods::ready(&cluster, "agent,release=r3", 1, &["n3"]));
    assert_eq!(agent_events(started), ["die", "start", "start"], "the pod that was not deleted must keep running");
}
