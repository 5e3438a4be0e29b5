//! Stateful sets and daemon sets whose template changes: which of their pods real engines replace, in which order. And what a node that joins
//! later runs of them.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    engines, pods,
    wait::{clock, until},
};

/// A set in a release, which its pods have as a label; `spec` is what else is asked of it.
fn set(kind: &str, name: &str, release: &str, spec: &str) -> String {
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

/// A database of three pods, of which the first ones may keep the release they have.
fn db(release: &str, partition: u32) -> String {
    let spec = format!("replicas: 3\n  updateStrategy: {{rollingUpdate: {{partition: {partition}}}}}");
    set("StatefulSet", "db", release, &spec)
}

/// A daemon on every node.
fn agent(release: &str, strategy: &str) -> String {
    set("DaemonSet", "agent", release, &format!("updateStrategy: {{type: {strategy}}}"))
}

/// What the engines did for the database: `db-2 die`.
fn for_db(since: Duration) -> Vec<String> {
    engines::told("db", since).into_iter().map(|event| format!("{} {}", event.owner, event.action)).collect()
}

/// What the engines did for the daemons, whose names mean nothing.
fn for_agent(since: Duration) -> Vec<String> {
    engines::told("agent", since).into_iter().map(|event| event.action).collect()
}

#[test]
fn pods_of_sets_are_replaced_in_their_order_or_when_they_are_deleted_and_a_node_that_joins_gets_its_daemon() {
    let cluster = Cluster::none();
    let _ = cluster.done("dev up --nodes 2");
    cluster.load_images();
    let is_rolled_out = |what: &str, words: &str| {
        let said = cluster.done(&format!("rollout status {what} --timeout 60s"));
        assert!(said.ends_with(words), "{said}");
    };

    // None of the cache counts as available for an hour: in order, the second pod would wait for that.
    let cache = "replicas: 3\n  podManagementPolicy: Parallel\n  minReadySeconds: 3600";
    let cache = set("StatefulSet", "cache", "r1", cache);
    let begun = clock();
    cluster.apply(&[db("r1", 0), agent("r1", "RollingUpdate"), cache].join("---\n"));
    for (app, count) in [("db", 3), ("agent", 2), ("cache", 3)] {
        until("all pods of every set", PATIENCE, || pods::ready(&cluster, app, count, &HOSTS));
    }
    assert_eq!(for_db(begun), ["db-0 start", "db-1 start", "db-2 start"]);

    let begun = clock();
    cluster.apply(&[db("r2", 1), agent("r2", "RollingUpdate")].join("---\n"));
    is_rolled_out("sts/db", "partitioned roll out complete: 2 new pods have been updated...\n");
    is_rolled_out("ds/agent", "daemon set \"agent\" successfully rolled out\n");
    assert_eq!(for_db(begun), ["db-2 die", "db-2 start", "db-1 die", "db-1 start"]);
    assert_eq!(for_agent(begun), ["die", "start", "die", "start"], "one node after the other");

    let begun = clock();
    cluster.apply(&[db("r2", 0), agent("r3", "OnDelete")].join("---\n"));
    is_rolled_out("sts/db", "partitioned roll out complete: 3 new pods have been updated...\n");
    assert_eq!(for_db(begun), ["db-0 die", "db-0 start"]);
    let deleted = pods::ready(&cluster, "agent,release=r2", 2, &HOSTS).unwrap().remove(0);
    let _ = cluster.done(&format!("delete pod {}", deleted.name));
    let there = [deleted.node.as_str()];
    until("its successor", PATIENCE, || pods::ready(&cluster, "agent,release=r3", 1, &there));
    cluster.run("rollout status ds/agent").refused_because(1, &["its update strategy is OnDelete"]);

    cluster.make();
    until("a daemon on the node that joined", PATIENCE, || pods::ready(&cluster, "agent,release=r3", 1, &["n3"]));
    assert_eq!(for_agent(begun), ["die", "start", "start"], "the one that nobody deleted goes on");
}
