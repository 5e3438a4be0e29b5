//! Tests of rolling updates with `maxSurge`.

use super::*;

/// Returns a cluster of three nodes that run `web:1`.
fn running(max_surge: &Value) -> (Cluster, Key) {
    let mut cluster = Cluster::with_nodes(3);
    let mut set = daemonset("web", "web:1");
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxSurge": max_surge, "maxUnavailable": 0}});
    let key = cluster.apply(set);
    cluster.run();
    (cluster, key)
}

/// Rolls out an image whose pods never become ready.
fn roll_out_broken(cluster: &mut Cluster, key: &Key, image: &str) {
    cluster.patch(key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "true"}}}}}));
    update_image(cluster, key, image);
    cluster.run();
}

#[test]
fn every_node_keeps_an_available_pod() {
    for (max_surge, most_pods) in [(json!(1), 4), (json!("34%"), 5), (json!("100%"), 6)] {
        let (mut cluster, key) = running(&max_surge);
        update_image(&mut cluster, &key, "web:2");
        let mut peak = 0;
        loop {
            cluster.settle();
            peak = peak.max(cluster.active("web").len());
            assert_eq!(status(&cluster, &key)[4], 3, "{max_surge}: {:?}", pod_lines(&cluster));
            if !cluster.step_agents() {
                break;
            }
        }
        assert_eq!(peak, most_pods, "{max_surge}");
        assert_eq!(images(&cluster), ["n1 web:2", "n2 web:2", "n3 web:2"]);
        assert_eq!(status(&cluster, &key), [3, 3, 3, 3, 3, 0, 0]);
    }
}

#[test]
fn unready_pod_stalls_the_rollout_until_the_next_template() {
    let (mut cluster, key) = running(&json!(1));
    roll_out_broken(&mut cluster, &key, "web:2");
    assert_eq!(images(&cluster), ["n1 web:1", "n1 web:2", "n2 web:1", "n3 web:1"]);
    assert_eq!(status(&cluster, &key), [3, 3, 0, 3, 3, 0, 0]);
    roll_out_broken(&mut cluster, &key, "web:3");
    assert_eq!(images(&cluster), ["n1 web:1", "n1 web:3", "n2 web:1", "n3 web:1"]);
}

#[test]
fn failed_surge_pod_is_retried_with_backoff() {
    let (mut cluster, key) = running(&json!(1));
    roll_out_broken(&mut cluster, &key, "web:2");
    let new = cluster.active("web").into_iter().find(|pod| !pod.object.as_pod().is_ready()).unwrap().key.clone();
    cluster.patch(&new, &json!({"status": {"phase": "Failed"}}));
    cluster.run();
    assert_eq!(images(&cluster), ["n1 web:1", "n2 web:1", "n3 web:1"]);
    cluster.advance(2);
    assert_eq!(images(&cluster), ["n1 web:1", "n1 web:2", "n2 web:1", "n3 web:1"]);
}
