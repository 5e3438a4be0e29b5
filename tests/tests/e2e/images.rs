//! Images without a registry, on real engines: given to the cluster through one node, and to a node by another when a pod moves there.

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    images, pods,
    wait::{so, until},
};

/// The nodes that have the one image that was loaded, as the cluster says.
fn nodes(cluster: &Cluster) -> String {
    let listed = cluster.done("image list");
    let row: Vec<&str> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[0], "docker.io/shop/hello:1", "{listed}");
    row[2].to_owned()
}

#[test]
fn an_archive_that_one_node_got_runs_on_all_and_a_pod_moves_to_a_node_that_has_no_copy() {
    let cluster = Cluster::up();
    let archive = images::hello(&cluster.directory().join("images"));
    let archive = archive.display();

    // Only one node gets it at first.
    let loaded = cluster.done(&format!("image load -l kubernetes.io/hostname=n1 --endpoint 10.99.0.1:7443 {archive}"));
    assert_eq!(loaded.trim(), "image/docker.io/shop/hello:1 loaded");
    assert_eq!(nodes(&cluster), "n1");
    for host in ["n2", "n3"] {
        let _ = cluster.done(&format!("cordon {host}"));
    }
    cluster.apply(&pods::deployment("moves", 1));
    let first = until("a pod on n1", PATIENCE, || pods::ready(&cluster, "moves", 1, &["n1"]));
    let _ = cluster.done("cordon n1");
    let _ = cluster.done("uncordon n2");
    let _ = cluster.done(&format!("delete pod {}", first[0].name));
    until("the pod on n2, which had no copy", PATIENCE, || pods::ready(&cluster, "moves", 1, &["n2"]));
    assert_eq!(nodes(&cluster), "n1,n2");
    let events = cluster.done("events");
    assert!(events.contains("Successfully pulled image \"shop/hello:1\" from node n1 in "), "{events}");

    // The same again, for all: who has it already is not sent it.
    let _ = cluster.done(&format!("image load --endpoint 10.99.0.3:7443 {archive}"));
    assert_eq!(nodes(&cluster), "n1,n2,n3");
    for host in HOSTS {
        let _ = cluster.done(&format!("uncordon {host}"));
    }
    cluster.apply(&pods::deployment("all", 6));
    until("ready pods on all nodes", PATIENCE, || {
        let pods = pods::ready(&cluster, "all", 6, &HOSTS)?;
        so(HOSTS.iter().all(|host| pods.iter().any(|pod| pod.node == *host)), format!("{pods:#?}"))
    });
}
