//! Image locality tests.

use quorate_objects::kinds::NODES;
use serde_json::{Value, json};

use crate::testing::{Cluster, large_pod, pod, replicaset};

/// Makes a node report an image of `mib` MiB.
fn report_image(cluster: &mut Cluster, node: &str, image: &str, mib: u64) {
    let images = json!([{"names": [image], "sizeBytes": mib << 20}]);
    cluster.patch(&NODES.key(None, node).unwrap(), &json!({"status": {"images": images}}));
}

fn with_image(image: &str, mut pod: Value) -> Value {
    pod["spec"]["containers"][0]["image"] = image.into();
    pod
}

#[test]
fn prefers_node_that_has_the_image() {
    let mut cluster = Cluster::with_nodes(3);
    report_image(&mut cluster, "n3", "docker.io/library/web:1", 500);
    cluster.apply(with_image("web:1", pod("a")));
    cluster.apply(with_image("web:2", pod("b")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n3 Ready", "b n1 Ready"]);
}

#[test]
fn utilisation_eventually_outweighs_locality() {
    let mut cluster = Cluster::with_nodes(2);
    report_image(&mut cluster, "n2", "docker.io/library/web:1", 500);
    for name in ["a", "b", "c", "d"] {
        cluster.apply(with_image("web:1", large_pod(name, 1)));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b n2 Ready", "c n2 Ready", "d n1 Ready"]);
}

#[test]
fn replica_spreading_outranks_locality() {
    let mut cluster = Cluster::with_nodes(3);
    report_image(&mut cluster, "n3", "docker.io/library/web:1", 900);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    for node in ["n1", "n2", "n3"] {
        assert_eq!(cluster.show().iter().filter(|line| line.contains(node)).count(), 1, "{node}");
    }
}

#[test]
fn imported_image_counts_by_id() {
    let mut cluster = Cluster::with_nodes(2);
    report_image(&mut cluster, "n2", "sha256:11", 500);
    cluster.apply(
        json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "docker.io|library|web:1"},
        "spec": {"name": "docker.io/library/web:1", "id": "sha256:11"}}),
    );
    cluster.apply(with_image("web:1", pod("a")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready"]);
}
