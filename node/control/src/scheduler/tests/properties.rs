//! Scheduler property tests.
//!
//! No node is overcommitted, no binding violates affinity, and the cache does not affect decisions.

use proptest::prelude::*;
use quorate_objects::{
    kinds::{NODES, PODS},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::testing::ConstantRandom;
use serde_json::{Value, json};

use crate::{
    decision::ReconcileContext,
    scheduler::Scheduler,
    testing::{Cluster, node, pod},
};

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

#[derive(Debug, Clone)]
enum Action {
    /// Creates a pod with an app label, a memory request in GiB, a scheduling rule and a priority.
    Create(u8, u8, u8, i32),
    Delete(usize),
    Finish(usize),
    Relabel(usize),
    Cordon(usize, u8),
    Join,
    Remove(usize),
    Agents,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        12 => (0..3_u8, 0..4_u8, 0..12_u8, 0..3_i32).prop_map(|(app, gib, rule, priority)| Action::Create(app, gib, rule, priority)),
        2 => (0..40_usize).prop_map(Action::Delete),
        1 => (0..40_usize).prop_map(Action::Finish),
        1 => (0..40_usize).prop_map(Action::Relabel),
        2 => (0..8_usize, 0..3_u8).prop_map(|(node, how)| Action::Cordon(node, how)),
        1 => Just(Action::Join),
        1 => (0..8_usize).prop_map(Action::Remove),
        3 => Just(Action::Agents),
    ]
}

fn term(label: &str, app: u8) -> Value {
    json!({"topologyKey": label, "labelSelector": {"matchLabels": {"app": app.to_string()}}})
}

fn scheduling_rule(rule: u8, app: u8) -> Value {
    let spread = |when: &str| {
        let mut spread = term(ZONE, app);
        spread["maxSkew"] = 1.into();
        spread["whenUnsatisfiable"] = when.into();
        json!({"topologySpreadConstraints": [spread]})
    };
    let preferred = |affinity: &str| json!({"affinity": {affinity: {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 5, "podAffinityTerm": term(ZONE, (app + 1) % 3)}]}}});
    match rule {
        0 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(HOST, app)]}}}),
        1 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(ZONE, (app + 1) % 3)]}}}),
        2 => json!({"affinity": {"podAffinity": {REQUIRED: [term(ZONE, app)]}}}),
        3 => spread("DoNotSchedule"),
        4 => spread("ScheduleAnyway"),
        5 => preferred("podAffinity"),
        6 => preferred("podAntiAffinity"),
        7 => json!({"nodeSelector": {ZONE: "1"}}),
        8 => json!({"schedulerName": "bin-packing-scheduler"}),
        9 => json!({"hostNetwork": true}),
        _ => json!({}),
    }
}

fn perform(cluster: &mut Cluster, action: &Action, created: &mut usize) {
    let chosen = |cluster: &Cluster, index: usize| cluster.objects.list(&PODS).nth(index).map(|pod| pod.key.clone());
    let named = |index: usize| NODES.key(None, &format!("n{index}")).unwrap();
    match action {
        Action::Create(app, gib, kind, priority) => {
            *created += 1;
            let mut pod = pod(&format!("p{created}"));
            pod["metadata"]["labels"] = json!({"app": app.to_string()});
            pod["spec"].as_object_mut().unwrap().extend(scheduling_rule(*kind, *app).as_object().unwrap().clone());
            pod["spec"]["priority"] = (*priority).into();
            pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": format!("{gib}Gi")}});
            pod["spec"]["containers"][0]["image"] = format!("app:{app}").into();
            pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80}]);
            cluster.apply(pod);
        }
        Action::Delete(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
            }
        }
        Action::Finish(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"status": {"phase": "Succeeded"}}));
            }
        }
        Action::Relabel(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"metadata": {"labels": {"app": "2"}}}));
            }
        }
        Action::Cordon(index, how) => {
            if cluster.objects.get(&named(*index)).is_some() {
                cluster.patch(&named(*index), &json!({"spec": {"unschedulable": *how == 0}}));
            }
        }
        Action::Join => {
            let count = cluster.objects.list(&NODES).count();
            let mut node = node(&format!("n{count}"));
            node["metadata"]["labels"][ZONE] = (count % 3).to_string().into();
            let images = json!([{"names": [format!("docker.io/library/app:{}", count % 2)], "sizeBytes": 800 << 20}]);
            node["status"]["images"] = images;
            cluster.apply(node);
        }
        Action::Remove(index) => cluster.remove(&named(*index)),
        Action::Agents => {
            cluster.step_agents();
        }
    }
}

/// Returns whether a required term of `pod` selects `other` and both are in the same domain.
fn term_matches(cluster: &Cluster, pod: &Stored, other: &Stored, affinity: &str) -> Option<bool> {
    let term = pod.object.at(&["spec", "affinity", affinity, REQUIRED])?.get(0)?;
    let near = |pod: &Stored| {
        let node = cluster.objects.find(&NODES, None, pod.object.as_pod().node_name()?)?;
        node.object.label(term["topologyKey"].as_str()?).map(str::to_owned)
    };
    let selected = other.object.label("app") == term["labelSelector"]["matchLabels"]["app"].as_str();
    Some(selected && near(pod).is_some() && near(pod) == near(other))
}

/// Returns the rule that a binding made since `before` violates, if any.
fn misplaced(cluster: &Cluster, before: &Snapshot, pod: &Stored) -> Option<&'static str> {
    let bound = |other: &&Stored| !other.object.as_pod().is_finished() && other.object.as_pod().node_name().is_some();
    let others: Vec<&Stored> =
        cluster.objects.list(&PODS).map(AsRef::as_ref).filter(bound).filter(|other| other.key != pod.key).collect();
    let same_node = |other: &&&Stored| other.object.as_pod().node_name() == pod.object.as_pod().node_name();
    let on_host = |pod: &Stored| pod.object.at(&["spec", "hostNetwork"]) == Some(&true.into());
    if on_host(pod) && others.iter().filter(same_node).any(|other| on_host(other)) {
        return Some("two pods use the same host port");
    }
    let excludes = |one, other| term_matches(cluster, one, other, "podAntiAffinity") == Some(true);
    if others.iter().any(|other| excludes(pod, other) || excludes(other, pod)) {
        return Some("anti-affinity is violated");
    }
    let near: Vec<_> = others.iter().filter_map(|other| term_matches(cluster, pod, other, "podAffinity")).collect();
    // The first pod of a self-affine group may be alone.
    let was_there =
        |other: &Stored| before.get(&other.key).is_some_and(|other| other.object.as_pod().node_name().is_some());
    let like = |other: &&Stored| other.object.label("app") == pod.object.label("app") && was_there(other);
    let alone = !near.is_empty() && !near.contains(&true) && others.iter().copied().any(|other| like(&other));
    alone.then_some("affinity is violated")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn cached_and_fresh_schedulers_agree_and_are_valid(actions in prop::collection::vec(any_action(), 1..60)) {
        let mut cluster = Cluster::with_nodes(0);
        let mut scheduler = Scheduler::default();
        let mut created = 0;
        for _ in 0..4 {
            perform(&mut cluster, &Action::Join, &mut created);
        }
        for action in actions {
            perform(&mut cluster, &action, &mut created);
            let context = ReconcileContext { random: &ConstantRandom(7), ..cluster.context() };
            let decision = scheduler.reconcile(&cluster.objects, &context);
            let fresh = Scheduler::default().reconcile(&cluster.objects, &context);
            prop_assert_eq!(&decision, &fresh, "after {:?}", action);
            let before = cluster.objects.clone();
            // Each commit also asserts that no node's memory is overcommitted.
            prop_assert_eq!(cluster.execute(&decision), 0);
            let waited = before.list(&PODS).filter(|pod| pod.object.as_pod().node_name().is_none());
            for pod in waited.filter_map(|pod| cluster.objects.get(&pod.key)).filter(|pod| pod.object.as_pod().node_name().is_some()) {
                prop_assert_eq!(misplaced(&cluster, &before, pod), None, "{} after {:?}: {:?}", pod.key, action, cluster.show());
            }
        }
    }
}
