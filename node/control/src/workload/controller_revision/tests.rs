//! What a user of stateful sets and daemon sets notices of their history.

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, PODS},
    persistent_volume,
    workload::rollout::{CHANGE_CAUSE, RESTART_ON_CONFIG_CHANGE, back_to, history},
};
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::REVISION;
use crate::testing::{Cluster, daemonset, statefulset};

/// Plays a story with a daemon set and with a stateful set: two pods of `web:1` each.
fn with_both(story: impl Fn(&mut Cluster, &Value)) {
    for set in [daemonset("web", "web:1"), statefulset("web", 2, "web:1")] {
        let mut cluster = Cluster::of_nodes(2);
        cluster.apply(persistent_volume::class());
        story(&mut cluster, &set);
    }
}

/// Rolls out another image, and says why.
fn roll_out(cluster: &mut Cluster, key: &Key, image: &str, cause: &str) {
    let template = json!({"spec": {"containers": [{"name": "web", "image": image}]}});
    cluster.patch(key, &json!({"metadata": {"annotations": {CHANGE_CAUSE: cause}}, "spec": {"template": template}}));
    cluster.run();
}

/// The revisions as lines, oldest first: `1 web:1 first`.
fn shown(cluster: &Cluster, key: &Key) -> Vec<String> {
    let kept = cluster.objects.list(&CONTROLLERREVISIONS).map(|stored| &stored.object);
    let line = |(number, kept): (i64, &quorate_objects::object::Object)| {
        let image = kept.at(&["data", "spec", "template", "spec", "containers"]).unwrap()[0]["image"].as_str().unwrap();
        format!("{number} {image} {}", kept.annotation(CHANGE_CAUSE).unwrap_or("-"))
    };
    history(&cluster.get(key).object, kept).into_iter().map(line).collect()
}

/// The pods with their uids: whoever is replaced has another.
fn pods(cluster: &Cluster) -> Vec<String> {
    cluster.objects.list(&PODS).map(|pod| format!("{} {}", pod.object.name(), pod.object.uid())).collect()
}

#[test]
fn every_template_is_kept_with_its_cause_and_one_that_returns_gets_a_new_number() {
    with_both(|cluster, set| {
        let key = cluster.apply(set.clone());
        cluster.run();
        assert_eq!(shown(cluster, &key), ["1 web:1 -"]);
        roll_out(cluster, &key, "web:2", "second");
        roll_out(cluster, &key, "web:3", "third");
        assert_eq!(shown(cluster, &key), ["1 web:1 -", "2 web:2 second", "3 web:3 third"]);

        let second =
            cluster.objects.list(&CONTROLLERREVISIONS).find(|kept| kept.object.at(&["revision"]) == Some(&2.into()));
        let back = back_to(&cluster.get(&key).object, &second.unwrap().object).unwrap();
        cluster.patch(&key, &back);
        cluster.run();
        assert_eq!(shown(cluster, &key), ["1 web:1 -", "3 web:3 third", "4 web:2 second"]);

        cluster.remove(&key);
        cluster.run();
        assert_eq!(cluster.objects.list(&CONTROLLERREVISIONS).count(), 0, "it goes with its set");
    });
}

#[test]
fn a_set_that_comes_back_with_empty_fields_keeps_its_revision_and_its_pods() {
    with_both(|cluster, set| {
        let key = cluster.apply(set.clone());
        cluster.run();
        let (before, history) = (pods(cluster), shown(cluster, &key));
        let container = json!({"name": "web", "image": "web:1", "resources": {}, "env": []});
        cluster.patch(&key, &json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
        cluster.run();
        assert_eq!((pods(cluster), shown(cluster, &key)), (before, history));
    });
}

#[test]
fn the_template_is_kept_as_its_set_has_it_since_other_versions_find_the_revision_by_that() {
    with_both(|cluster, set| {
        let key = cluster.apply(set.clone());
        cluster.run();
        let kept = cluster.objects.list(&CONTROLLERREVISIONS).next().unwrap();
        assert_eq!(kept.object.at(&["data", "spec", "template"]), cluster.get(&key).object.at(&["spec", "template"]));
    });
}

#[test]
fn as_many_are_kept_as_the_set_says_and_those_that_pods_are_made_from() {
    with_both(|cluster, set| {
        let mut set = set.clone();
        set["spec"]["revisionHistoryLimit"] = 1.into();
        set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
        let key = cluster.apply(set);
        cluster.run();
        for version in 2..6 {
            roll_out(cluster, &key, &format!("web:{version}"), "-");
        }
        assert_eq!(shown(cluster, &key), ["1 web:1 -", "4 web:4 -", "5 web:5 -"]);
        cluster.patch(&key, &json!({"spec": {"updateStrategy": {"type": "RollingUpdate"}}}));
        cluster.run();
        assert_eq!(shown(cluster, &key), ["4 web:4 -", "5 web:5 -"]);
    });
}

#[test]
fn pods_are_replaced_when_what_configures_them_has_changed_if_their_set_asks_for_that() {
    let settings = |mode: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"mode": mode}});
    with_both(|cluster, set| {
        cluster.apply(settings("fast"));
        let mut set = set.clone();
        set["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": "settings"}}]);
        let key = cluster.apply(set);
        cluster.run();
        let asks = |on: Option<&str>| json!({"metadata": {"annotations": {RESTART_ON_CONFIG_CHANGE: on}}});
        let mut before = pods(cluster);
        for (asked, restarts) in [(None, false), (Some("true"), false), (Some("true"), true), (Some("true"), true)] {
            cluster.patch(&key, &asks(asked));
            cluster.run();
            assert_eq!(pods(cluster), before, "asking for it changes nothing by itself");
            if asked.is_none() || restarts {
                cluster.apply(settings("slow"));
                cluster.run();
            }
            let now = pods(cluster);
            let stay = now.iter().filter(|pod| before.contains(*pod)).count();
            assert_eq!((now.len(), stay), (2, if restarts { 0 } else { 2 }));
            before = now;
        }
        assert_eq!(shown(cluster, &key), ["1 web:1 -", "2 web:1 -", "3 web:1 -"]);
        cluster.patch(&key, &asks(None));
        cluster.run();
        roll_out(cluster, &key, "web:2", "second");
        assert_eq!(shown(cluster, &key).last().unwrap(), "4 web:2 second");
    });
}

#[test]
fn a_set_from_before_there_was_a_history_gets_one_and_keeps_its_pods() {
    let mut cluster = Cluster::of_nodes(2);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let before = pods(&cluster);
    let kept = cluster.objects.list(&CONTROLLERREVISIONS).next().unwrap().clone();
    assert_eq!(kept.object.label(REVISION), cluster.active("web")[0].object.label(REVISION));
    cluster.remove(&kept.key);
    cluster.run();
    assert_eq!((shown(&cluster, &key), pods(&cluster)), (vec!["1 web:1 -".to_owned()], before));
}

#[test]
fn whoever_takes_over_the_pods_of_a_set_takes_over_its_history_and_replaces_none() {
    with_both(|cluster, set| {
        let key = cluster.apply(set.clone());
        cluster.run();
        roll_out(cluster, &key, "web:2", "second");
        let (before, history) = (pods(cluster), shown(cluster, &key));
        let mut again = cluster.get(&key).object.clone().into_value();
        let without_pods = json!({"deletionTimestamp": "2027-01-15T08:00:00Z", "finalizers": ["orphan"]});
        cluster.patch(&key, &json!({ "metadata": without_pods }));
        cluster.run();
        assert!(cluster.objects.get(&key).is_none());

        again["metadata"] = json!({"name": "web", "annotations": again["metadata"]["annotations"]});
        again["status"] = json!({});
        cluster.apply(again);
        cluster.run();
        assert_eq!((pods(cluster), shown(cluster, &key)), (before, history));
    });
}
