//! What a user of nodes notices.

use quorate_proto::kv::key::Key;

use super::*;
use crate::testing::{Cluster, node, pod};

fn key(node: &str) -> Key {
    NODES.key(None, node).unwrap()
}

/// `Unknown unreachable:NoSchedule unreachable:NoExecute`
fn state(cluster: &Cluster, node: &str) -> String {
    let object = &cluster.get(&key(node)).object;
    let ready = of_condition(object, "Ready", "status").unwrap_or("-").to_owned();
    let taints = taint::taints(object);
    let taints =
        taints.iter().map(|taint| format!(" {}:{}", taint.key.trim_start_matches("node.kubernetes.io/"), taint.effect));
    ready + &taints.collect::<String>()
}

#[test]
fn a_node_is_unknown_the_moment_it_was_silent_too_long() {
    let mut cluster = Cluster::of_nodes(3);
    let start = cluster.now;
    cluster.cut = vec!["n3".into()];
    for second in [1, 2, 3, 4, 5] {
        let early = cluster.pass(1);
        assert_eq!(
            (state(&cluster, "n3"), early.wake_at),
            ("True".into(), Some(start + Duration::from_secs(6))),
            "{second}"
        );
    }
    let late = cluster.pass(1);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    assert_eq!(late.reasons[&key("n3")], "n3 not heard for 6s");
    cluster.cut.clear();
    cluster.pass(1);
    assert_eq!(["n1", "n3"].map(|node| state(&cluster, node)), ["True", "True"]);
}

#[test]
fn a_new_leader_counts_from_its_own_first_moment() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.heard.clear();
    cluster.leading_since = cluster.now;
    cluster.cut = vec!["n3".into()];
    cluster.pass(5);
    assert_eq!(state(&cluster, "n3"), "True");
    cluster.pass(1);
    assert!(state(&cluster, "n3").starts_with("Unknown"));
}

#[test]
fn the_last_leader_was_silent_since_its_last_answer_unless_that_was_long_ago() {
    let lost_after = |answered: u64| {
        let mut cluster = Cluster::of_nodes(3);
        cluster.pass(60);
        cluster.heard.clear();
        cluster.leading_since = cluster.now;
        cluster.led_before = Some(("n3".into(), cluster.now - Duration::from_secs(answered)));
        cluster.cut = vec!["n3".into()];
        (1..=6).find(|_| {
            cluster.pass(1);
            state(&cluster, "n3") == "Unknown unreachable:NoSchedule unreachable:NoExecute"
        })
    };
    assert_eq!([0, 2, 5, 30].map(lost_after), [Some(6), Some(4), Some(3), Some(6)]);
}

#[test]
fn who_spoke_to_another_leader_meanwhile_is_not_taken_for_one_that_was_lost() {
    let mut cluster = Cluster::of_nodes(3);
    // This node led before, and heard nobody while another did.
    cluster.now = cluster.now + Duration::from_secs(60);
    cluster.leading_since = cluster.now;
    cluster.cut = vec!["n3".into()];
    cluster.pass(6);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
}

#[test]
fn a_node_that_joined_a_moment_ago_has_time_to_speak() {
    let mut cluster = Cluster::of_nodes(1);
    let mut new = node("n2");
    new["status"] = json!({});
    cluster.cut = vec!["n2".into()];
    cluster.apply(new);
    cluster.pass(5);
    assert_eq!(state(&cluster, "n2"), "-");
    cluster.pass(1);
    assert!(state(&cluster, "n2").starts_with("Unknown"));
}

#[test]
fn a_machine_that_takes_the_name_of_a_lost_one_has_time_to_speak() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.cut = vec!["n3".into()];
    cluster.pass(60);
    cluster.remove(&key("n3"));
    let mut new = node("n3");
    new["status"] = json!({});
    cluster.apply(new);
    cluster.pass(5);
    assert_eq!(state(&cluster, "n3"), "-");
    cluster.pass(1);
    assert!(state(&cluster, "n3").starts_with("Unknown"));
}

#[test]
fn a_node_that_does_not_return_after_a_power_cut_is_lost_also_to_a_leader_whose_clock_is_not_set_yet() {
    let mut cluster = Cluster::of_nodes(3);
    for name in ["n1", "n2", "n3"] {
        let told = json!({"metadata": {"creationTimestamp": "2050-01-01T00:00:00Z"}, "status": {"nodeInfo": {"osImage": "Debian"}}});
        cluster.patch(&key(name), &told);
    }
    cluster.heard.clear();
    cluster.leading_since = cluster.now;
    cluster.cut = vec!["n3".into()];
    cluster.pass(6);
    assert_eq!(state(&cluster, "n3"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
}

#[test]
fn one_of_two_nodes_may_be_lost_since_the_other_alone_can_act() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.cut = vec!["n2".into()];
    cluster.pass(6);
    assert!(state(&cluster, "n2").starts_with("Unknown"));
}

#[test]
fn when_most_nodes_vanish_at_once_they_say_so_and_nothing_more_is_written() {
    let mut cluster = Cluster::of_nodes(5);
    cluster.cut = ["n3", "n4", "n5"].map(str::to_owned).into();
    // Their last heartbeats came spread over a second, as heartbeats do.
    for (node, late) in [("n4", 300), ("n5", 800)] {
        cluster.heard.insert(node.into(), cluster.now + Duration::from_millis(late));
    }
    let (mut last, mut written) = (Decision::default(), 0);
    for _ in 0..200 {
        cluster.now = cluster.now + Duration::from_millis(100);
        for node in ["n1", "n2"] {
            cluster.heard.insert(node.into(), cluster.now);
        }
        last = cluster.decide();
        written += last.operations.len();
        cluster.carry_out(&last);
    }
    assert_eq!(written, 3, "each node once");
    let why = "n4 not heard for 6s; 3 of 5 nodes fell silent or failed at once: the leader may be the one cut off, so nothing is evicted";
    assert_eq!(last.reasons[&key("n4")], why);
    let told = of_condition(&cluster.get(&key("n4")).object, "Ready", "message").map(str::to_owned);
    assert_eq!((state(&cluster, "n4"), told.as_deref()), ("Unknown".into(), Some(why)));
    // One of them is back, and the others may follow.
    cluster.cut.remove(0);
    cluster.pass(5);
    assert_eq!(["n3", "n4", "n5"].map(|node| state(&cluster, node)), ["True", "Unknown", "Unknown"]);
    // They do not: two of five are not most.
    cluster.pass(2);
    for lost in ["n4", "n5"] {
        assert_eq!(state(&cluster, lost), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    }
}

#[test]
fn nodes_that_were_lost_long_ago_do_not_count_as_lost_at_once() {
    let mut cluster = Cluster::of_nodes(5);
    for lost in ["n5", "n4", "n3"] {
        cluster.cut.push(lost.into());
        cluster.pass(7);
        assert!(state(&cluster, lost).starts_with("Unknown"), "{lost}");
    }
}

#[test]
fn nodes_that_were_lost_before_are_lost_to_a_new_leader_too() {
    let mut cluster = Cluster::of_nodes(5);
    for lost in ["n5", "n4"] {
        cluster.cut.push(lost.into());
        cluster.pass(7);
    }
    let before = ["n4", "n5"].map(|node| cluster.get(&key(node)).modified);
    // The leader is the next one that is lost, and its successor has heard nobody yet.
    cluster.heard.clear();
    cluster.leading_since = cluster.now;
    cluster.cut.push("n1".into());
    cluster.pass(7);
    assert_eq!(state(&cluster, "n1"), "Unknown unreachable:NoSchedule unreachable:NoExecute");
    assert_eq!(["n4", "n5"].map(|node| cluster.get(&key(node)).modified), before, "there is nothing new about them");
}

#[test]
fn a_node_that_says_it_is_not_ready_gets_no_new_pods_at_once_and_loses_its_pods_if_that_lasts() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.say_ready("n2", "False");
    cluster.pass(5);
    assert_eq!(state(&cluster, "n2"), "False not-ready:NoSchedule");
    cluster.pass(2);
    assert_eq!(state(&cluster, "n2"), "False not-ready:NoSchedule not-ready:NoExecute");
    cluster.say_ready("n2", "True");
    cluster.run();
    assert_eq!(state(&cluster, "n2"), "True");
}

#[test]
fn a_node_that_is_heard_and_yet_takes_in_nothing_keeps_its_pods_and_gets_no_new_ones_until_it_does() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(pod("old"));
    cluster.run();
    cluster.stuck.insert("n1".into());
    let last = cluster.pass(600);
    assert_eq!(state(&cluster, "n1"), "Unknown not-ready:NoSchedule");
    let why = "n1 takes in nothing of what is agreed on, and gets no new pods before it does: its log says why";
    assert_eq!(last.reasons[&key("n1")], why);
    cluster.apply(pod("new"));
    cluster.run();
    assert_eq!(cluster.show(), ["old n1 Ready", "new - Pending"]);
    cluster.stuck.clear();
    cluster.pass(1);
    assert_eq!(state(&cluster, "n1"), "True");
    assert_eq!(cluster.show(), ["old n1 Ready", "new n1 Ready"]);
}

#[test]
fn a_node_that_is_short_of_something_gets_no_new_pods_meanwhile_and_keeps_those_it_has() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(pod("old"));
    cluster.run();
    for (condition, taint) in [("DiskPressure", "disk-pressure"), ("MemoryPressure", "memory-pressure")] {
        cluster.say("n1", condition, "True");
        cluster.pass(60);
        assert_eq!(state(&cluster, "n1"), format!("True {taint}:NoSchedule"));
        cluster.say("n1", condition, "False");
        cluster.run();
        assert_eq!(state(&cluster, "n1"), "True");
    }
    assert_eq!(cluster.show(), ["old n1 Ready"]);
}

#[test]
fn a_node_has_the_label_by_which_pods_ask_for_its_architecture() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.patch(&key("n2"), &json!({"status": {"nodeInfo": {"architecture": "arm64"}}}));
    let mut wanted = pod("web");
    wanted["spec"]["nodeSelector"] = json!({"kubernetes.io/arch": "arm64"});
    cluster.apply(wanted);
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready"]);
}

#[test]
fn taints_of_others_stay_and_get_the_time_they_were_first_seen() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.patch(&key("n1"), &json!({"spec": {"taints": [{"key": "mine", "effect": "NoExecute"}]}}));
    cluster.settle();
    assert_eq!(state(&cluster, "n1"), "True mine:NoExecute");
    assert!(taint::taints(&cluster.get(&key("n1")).object)[0].time_added.is_some());
}
