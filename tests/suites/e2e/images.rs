//! Image distribution without a registry, on real engines: import through one node, and
//! peer-to-peer transfer when a pod moves.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    images, pods,
    wait::{ensure, wait_for},
};

/// Returns the nodes that have the imported image, according to `image list`.
fn nodes_with_image(cluster: &DevCluster) -> String {
    let listed = cluster.run_ok("image list");
    let row: Vec<&str> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[0], "docker.io/shop/hello:1", "{listed}");
    row[2].to_owned()
}

#[test]
fn imported_image_is_transferred_between_nodes() {
    let cluster = DevCluster::up();
    let archive = images::hello(&cluster.directory().join("images"));
    let archive = archive.display();

    // Import the image onto a single node first.
    let loaded =
        cluster.run_ok(&format!("image load -l kubernetes.io/hostname=n1 --endpoint 10.99.0.1:7443 {archive}"));
    assert_eq!(loaded.trim(), "image/docker.io/shop/hello:1 loaded");
    assert_eq!(nodes_with_image(&cluster), "n1");
    for host in ["n2", "n3"] {
        let _ = cluster.run_ok(&format!("cordon {host}"));
    }
    cluster.apply(&pods::deployment("moves", 1));
    let first = wait_for("a pod on n1", WAIT_TIMEOUT, || pods::ready(&cluster, "moves", 1, &["n1"]));
    let _ = cluster.run_ok("cordon n1");
    let _ = cluster.run_ok("uncordon n2");
    let _ = cluster.run_ok(&format!("delete pod {}", first[0].name));
    wait_for("the pod to run on n2, which lacked the image", WAIT_TIMEOUT, || {
        pods::ready(&cluster, "moves", 1, &["n2"])
    });
    assert_eq!(nodes_with_image(&cluster), "n1,n2");
    let events = cluster.run_ok("events");
    assert!(events.contains("Successfully pulled image \"shop/hello:1\" from node n1 in "), "{events}");

    // Import it for all nodes. Nodes that already have it are skipped.
    let _ = cluster.run_ok(&format!("image load --endpoint 10.99.0.3:7443 {archive}"));
    assert_eq!(nodes_with_image(&cluster), "n1,n2,n3");
    for host in HOSTS {
        let _ = cluster.run_ok(&format!("uncordon {host}"));
    }
    cluster.apply(&pods::deployment("all", 6));
    wait_for("ready pods on all nodes", WAIT_TIMEOUT, || {
        let pods = pods::ready(&cluster, "all", 6, &HOSTS)?;
        ensure(HOSTS.iter().all(|host| pods.iter().any(|pod| pod.node == *host)), format!("{pods:#?}"))
    });
}
