//! Node lifecycle controller tests.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::key::Key;

use super::*;
use crate::{
    object::edit::condition_field,
    testing::{Cluster, node, pod},
};

fn key(node: &str) -> Key {
    NODES.key(None, node).unwrap()
}

/// Returns a node's `Ready` status and taints, such as `Unknown unreachable:NoSchedule
/// unreachable:NoExecute`.
fn state(cluster: &Cluster, node: &str) -> String {
    let object = &cluster.get(&key(node)).object;
    let ready = condition_field(object, "Ready", "status").unwrap_or("-").to_owned();
    let taints = taint::taints(object);
    let taints =
        taints.iter().map(|taint| format!(" {}:{}", taint.key.trim_start_matches("node.kubernetes.io/"), taint.effect));
    ready + &taints.collect::<String>()
}

#[test]
fn node_becomes_unknown_at_heartbeat_timeout() {
    let mut cluster = Cluster::with_nodes(3);
    let start = cluster.now;
    cluster.partitioned = vec!["n3".into()];
    for second in [1, 2, 3, 4, 5] {
        let early = cluster.advance(1);
        assert_eq!(
            (state(&cluster, "n3"), early.wake_at),
            ("True".into(), Some(start + Duration::from_secs(6))),
            "{second}"
        );
    }
    let late = cluster.advance(1);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    assert_eq!(late.reasons[&key("n3")], "no heartbeat from n3 for over 6s");
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(["n1", "n3"].map(|node| state(&cluster, node)), ["True", "True"]);
}

#[test]
fn new_leader_restarts_heartbeat_timeout() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.last_heartbeat.clear();
    cluster.leading_since = cluster.now;
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(5);
    assert_eq!(state(&cluster, "n3"), "True");
    cluster.advance(1);
    assert!(state(&cluster, "n3").starts_with("Unknown"));
}

#[test]
fn previous_leader_times_out_from_its_last_response() {
    let lost_after = |seconds_ago: u64| {
        let mut cluster = Cluster::with_nodes(3);
        cluster.advance(60);
        cluster.last_heartbeat.clear();
        cluster.leading_since = cluster.now;
        cluster.previous_leader = Some(("n3".into(), cluster.now - Duration::from_secs(seconds_ago)));
        cluster.partitioned = vec!["n3".into()];
        (1..=6).find(|_| {
            cluster.advance(1);
            state(&cluster, "n3") == "Unknown unreachable:NoSchedule unreachable:NoExecute"
        })
    };
    assert_eq!([0, 2, 5, 30].map(lost_after), [Some(6), Some(4), Some(3), Some(6)]);
}

#[test]
fn heartbeats_from_earlier_term_are_ignored() {
    let mut cluster = Cluster::with_nodes(3);
    // This node was leader before, and received no heartbeats while another node led.
    cluster.now = cluster.now + Duration::from_secs(60);
    cluster.leading_since = cluster.now;
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
}

#[test]
fn new_node_gets_full_heartbeat_timeout() {
    let mut cluster = Cluster::with_nodes(1);
    let mut new = node("n2");
    new["status"] = json!({});
    cluster.partitioned = vec!["n2".into()];
    cluster.apply(new);
    cluster.advance(5);
    assert_eq!(state(&cluster, "n2"), "-");
    cluster.advance(1);
    assert!(state(&cluster, "n2").starts_with("Unknown"));
}

#[test]
fn replacement_node_gets_full_heartbeat_timeout() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(60);
    cluster.remove(&key("n3"));
    let mut new = node("n3");
    new["status"] = json!({});
    cluster.apply(new);
    cluster.advance(5);
    assert_eq!(state(&cluster, "n3"), "-");
    cluster.advance(1);
    assert!(state(&cluster, "n3").starts_with("Unknown"));
}

#[test]
fn node_times_out_even_if_leader_clock_is_unset() {
    let mut cluster = Cluster::with_nodes(3);
    for name in ["n1", "n2", "n3"] {
        let message = json!({"metadata": {"creationTimestamp": "2050-01-01T00:00:00Z"}, "status": {"nodeInfo": {"osImage": "Debian"}}});
        cluster.patch(&key(name), &message);
    }
    cluster.last_heartbeat.clear();
    cluster.leading_since = cluster.now;
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
}

#[test]
fn one_of_two_nodes_is_not_a_mass_outage() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.partitioned = vec!["n2".into()];
    cluster.advance(6);
    assert!(state(&cluster, "n2").starts_with("Unknown"));
}

#[test]
fn mass_outage_sets_unknown_without_taints() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.partitioned = ["n3", "n4", "n5"].map(str::to_owned).into();
    // The last heartbeats are spread over a second, as in a real cluster.
    for (node, late) in [("n4", 300), ("n5", 800)] {
        cluster.last_heartbeat.insert(node.into(), cluster.now + Duration::from_millis(late));
    }
    let (mut last, mut written) = (Decision::default(), 0);
    for _ in 0..200 {
        cluster.now = cluster.now + Duration::from_millis(100);
        for node in ["n1", "n2"] {
            cluster.last_heartbeat.insert(node.into(), cluster.now);
        }
        last = cluster.decide();
        written += last.operations.len();
        cluster.execute(&last);
    }
    assert_eq!(written, 3, "each node is written once");
    let why = "no heartbeat from n4 for over 6s; 3 of 5 nodes became unreachable or not ready at once: eviction is \
        suspended because the leader may be partitioned";
    assert_eq!(last.reasons[&key("n4")], why);
    let message = condition_field(&cluster.get(&key("n4")).object, "Ready", "message").map(str::to_owned);
    assert_eq!((state(&cluster, "n4"), message.as_deref()), ("Unknown".into(), Some(why)));
    // One node returns, and the others get time to follow.
    cluster.partitioned.remove(0);
    cluster.advance(5);
    assert_eq!(["n3", "n4", "n5"].map(|node| state(&cluster, node)), ["True", "Unknown", "Unknown"]);
    // They do not return, and two of five is not a majority.
    cluster.advance(2);
    for lost in ["n4", "n5"] {
        assert_eq!(state(&cluster, lost), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    }
}

#[test]
fn gradual_failures_are_not_a_mass_outage() {
    let mut cluster = Cluster::with_nodes(5);
    for lost in ["n5", "n4", "n3"] {
        cluster.partitioned.push(lost.into());
        cluster.advance(7);
        assert!(state(&cluster, lost).starts_with("Unknown"), "{lost}");
    }
}

#[test]
fn lost_nodes_stay_lost_after_leader_change() {
    let mut cluster = Cluster::with_nodes(5);
    for lost in ["n5", "n4"] {
        cluster.partitioned.push(lost.into());
        cluster.advance(7);
    }
    let before = ["n4", "n5"].map(|node| cluster.get(&key(node)).modified);
    // The leader fails next, and its successor has received no heartbeats yet.
    cluster.last_heartbeat.clear();
    cluster.leading_since = cluster.now;
    cluster.partitioned.push("n1".into());
    cluster.advance(7);
    assert_eq!(state(&cluster, "n1"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    assert_eq!(
        ["n4", "n5"].map(|node| cluster.get(&key(node)).modified),
        before,
        "nodes that were already lost must not be rewritten"
    );
}

#[test]
fn not_ready_node_gets_no_schedule_then_no_execute() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.set_node_ready("n2", "False");
    cluster.advance(5);
    assert_eq!(state(&cluster, "n2"), "False not-ready:NoSchedule");
    cluster.advance(2);
    assert_eq!(state(&cluster, "n2"), "False not-ready:NoSchedule not-ready:NoExecute");
    cluster.set_node_ready("n2", "True");
    cluster.run();
    assert_eq!(state(&cluster, "n2"), "True");
}

#[test]
fn stuck_node_keeps_pods_but_gets_no_new_ones() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod("old"));
    cluster.run();
    cluster.stuck.insert("n1".into());
    let last = cluster.advance(600);
    assert_eq!(state(&cluster, "n1"), "Unknown not-ready:NoSchedule");
    let why = "n1 is not applying committed log entries and gets no new pods until it does: check the node's log \
        for the cause";
    assert_eq!(last.reasons[&key("n1")], why);
    cluster.apply(pod("new"));
    cluster.run();
    assert_eq!(cluster.show(), ["old n1 Ready", "new - Pending"]);
    cluster.stuck.clear();
    cluster.advance(1);
    assert_eq!(state(&cluster, "n1"), "True");
    assert_eq!(cluster.show(), ["old n1 Ready", "new n1 Ready"]);
}

#[test]
fn pressure_condition_adds_no_schedule_taint() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod("old"));
    cluster.run();
    for (condition, taint) in [("DiskPressure", "disk-pressure"), ("MemoryPressure", "memory-pressure")] {
        cluster.set_node_condition("n1", condition, "True");
        cluster.advance(60);
        assert_eq!(state(&cluster, "n1"), format!("True {taint}:NoSchedule"));
        cluster.set_node_condition("n1", condition, "False");
        cluster.run();
        assert_eq!(state(&cluster, "n1"), "True");
    }
    assert_eq!(cluster.show(), ["old n1 Ready"]);
}

#[test]
fn existing_node_gets_kubelet_platform_labels() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.patch(&key("n2"), &json!({"status": {"nodeInfo": {"architecture": "arm64"}}}));
    let mut manifest = pod("web");
    manifest["spec"]["nodeSelector"] = json!({
        "kubernetes.io/arch": "arm64", "beta.kubernetes.io/arch": "arm64",
        "kubernetes.io/os": "linux", "beta.kubernetes.io/os": "linux",
    });
    cluster.apply(manifest);
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready"]);
}

#[test]
fn runtime_label_follows_the_status() {
    let mut cluster = Cluster::with_nodes(1);
    for (version, label) in [("other://1", None), ("docker://20.10.24", Some("docker")), ("native://1", Some("native"))]
    {
        cluster.patch(&key("n1"), &json!({"status": {"nodeInfo": {"containerRuntimeVersion": version}}}));
        cluster.settle();
        assert_eq!(cluster.get(&key("n1")).object.label("quorate.dev/runtime"), label);
    }
}

#[test]
fn foreign_taints_are_kept_and_get_time_added() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.patch(&key("n1"), &json!({"spec": {"taints": [{"key": "mine", "effect": "NoExecute"}]}}));
    cluster.settle();
    assert_eq!(state(&cluster, "n1"), "True mine:NoExecute");
    assert!(taint::taints(&cluster.get(&key("n1")).object)[0].time_added.is_some());
}
