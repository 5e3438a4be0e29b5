//! Whom images draw to a node.

use quorate_objects::kinds::NODES;
use serde_json::{Value, json};

use crate::testing::{Cluster, large_pod, pod, replicaset};

/// Lets a node say that it has an image of so many MiB.
fn has(cluster: &mut Cluster, node: &str, image: &str, mib: u64) {
    let images = json!([{"names": [image], "sizeBytes": mib << 20}]);
    cluster.patch(&NODES.key(None, node).unwrap(), &json!({"status": {"images": images}}));
}

fn made_from(image: &str, mut pod: Value) -> Value {
    pod["spec"]["containers"][0]["image"] = image.into();
    pod
}

#[test]
fn of_nodes_that_suit_a_pod_equally_well_one_with_its_image_is_preferred() {
    let mut cluster = Cluster::of_nodes(3);
    has(&mut cluster, "n3", "docker.io/library/web:1", 500);
    cluster.apply(made_from("web:1", pod("a")));
    cluster.apply(made_from("web:2", pod("b")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n3 Ready", "b n1 Ready"]);
}

#[test]
fn an_image_draws_pods_only_until_its_node_is_so_much_fuller() {
    let mut cluster = Cluster::of_nodes(2);
    has(&mut cluster, "n2", "docker.io/library/web:1", 500);
    for name in ["a", "b", "c", "d"] {
        cluster.apply(made_from("web:1", large_pod(name, 1)));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b n2 Ready", "c n2 Ready", "d n1 Ready"]);
}

#[test]
fn pods_of_one_set_are_spread_wherever_their_image_is() {
    let mut cluster = Cluster::of_nodes(3);
    has(&mut cluster, "n3", "docker.io/library/web:1", 900);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    for node in ["n1", "n2", "n3"] {
        assert_eq!(cluster.show().iter().filter(|line| line.contains(node)).count(), 1, "{node}");
    }
}

#[test]
fn an_image_that_a_user_loaded_counts_where_it_is() {
    let mut cluster = Cluster::of_nodes(2);
    has(&mut cluster, "n2", "sha256:11", 500);
    cluster.apply(
        json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "docker.io|library|web:1"},
        "spec": {"name": "docker.io/library/web:1", "id": "sha256:11"}}),
    );
    cluster.apply(made_from("web:1", pod("a")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready"]);
}
