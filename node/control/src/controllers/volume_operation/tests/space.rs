//! The effect of free disk space on the node of a volume.

use quorate_storage::volume_space::{FREE_BYTES, USED_BYTES};

use super::*;
use crate::testing::{claim, pod_with_claim};

fn report_free(cluster: &mut Cluster, gibibytes: [u64; 3]) {
    for (node, free) in ["n1", "n2", "n3"].into_iter().zip(gibibytes) {
        cluster.patch(&node_key(node), &annotation(FREE_BYTES, &(free << 30).to_string()));
    }
}

#[test]
fn new_volume_prefers_a_node_with_space_but_never_waits_for_one() {
    for (free, request, node, warnings) in [
        ([50, 50, 50], "10Gi", "n1", 0),
        ([5, 9, 11], "10Gi", "n3", 0),
        ([1, 40, 50], "100Gi", "n2", 1),
        ([0, 0, 0], "100Gi", "n1", 1),
    ] {
        let mut cluster = empty_cluster();
        report_free(&mut cluster, free);
        let mut data = claim("data");
        data["spec"]["resources"]["requests"]["storage"] = request.into();
        cluster.apply(data);
        cluster.apply(pod_with_claim("user", "data"));
        cluster.run();
        assert_eq!(cluster.volume_node("data"), node, "{free:?}");
        assert_eq!(cluster.events("InsufficientSpace").len(), warnings, "{free:?}");
    }
}

#[test]
fn move_avoids_a_node_without_space_for_the_data() {
    let mut cluster = database();
    report_free(&mut cluster, [50, 2, 50]);
    let volume = PERSISTENTVOLUMES.key(None, cluster.volume_of(DATA).name()).unwrap();
    cluster.patch(&volume, &annotation(USED_BYTES, &(3_u64 << 30).to_string()));
    let named = cluster.start_operation(cluster.plan_move(DATA, Some("n2")));
    assert!(cluster.operation_error(&named).contains("it has 2048 MiB free"));
    let chosen = cluster.start_operation(cluster.plan_move(DATA, None));
    assert_eq!(cluster.operation(&chosen).status().target_node.as_deref(), Some("n3"));
}

#[test]
fn restore_without_a_pod_takes_the_most_free_space() {
    let mut cluster = empty_cluster();
    report_free(&mut cluster, [20, 50, 40]);
    cluster.apply(claim("data"));
    cluster.start_operation(cluster.plan_restore("data"));
    assert_eq!(cluster.volume_node("data"), "n2");
}

#[test]
fn node_that_has_not_reported_its_space_gets_its_share_of_restores() {
    // The first node has room for both requests, or for neither.
    for free in [50_u64 << 30, 1 << 29] {
        let mut cluster = with_target(Cluster::with_nodes(2));
        cluster.patch(&node_key("n1"), &annotation(FREE_BYTES, &free.to_string()));
        for name in ["a", "b"] {
            cluster.apply(claim(name));
            cluster.start_operation(cluster.plan_restore(name));
        }
        assert_eq!([cluster.volume_node("a"), cluster.volume_node("b")], ["n1", "n2"], "{free}");
    }
}
