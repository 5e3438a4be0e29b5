//! What holds whatever happens: no node gets more than it has, nobody is where affinity forbids, and what the scheduler remembers makes no
//! difference.

use proptest::prelude::*;
use quorate_objects::{
    kinds::{NODES, PODS},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::random::Random;
use serde_json::{Value, json};

use crate::{
    decision::Moment,
    object::pod::{is_finished, node_name},
    scheduler::Scheduler,
    testing::{Cluster, node, pod},
};

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Chance that is the same for whoever asks.
struct Fixed;

impl Random for Fixed {
    fn fill(&self, buffer: &mut [u8]) {
        buffer.fill(7);
    }
}

#[derive(Debug, Clone)]
enum Act {
    /// A pod of an app, with so many GiB, a wish, and a priority.
    Create(u8, u8, u8, i32),
    Delete(usize),
    Finish(usize),
    Relabel(usize),
    Cordon(usize, u8),
    Join,
    Remove(usize),
    Agents,
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        12 => (0..3_u8, 0..4_u8, 0..12_u8, 0..3_i32).prop_map(|(app, gib, wish, priority)| Act::Create(app, gib, wish, priority)),
        2 => (0..40_usize).prop_map(Act::Delete),
        1 => (0..40_usize).prop_map(Act::Finish),
        1 => (0..40_usize).prop_map(Act::Relabel),
        2 => (0..8_usize, 0..3_u8).prop_map(|(node, how)| Act::Cordon(node, how)),
        1 => Just(Act::Join),
        1 => (0..8_usize).prop_map(Act::Remove),
        3 => Just(Act::Agents),
    ]
}

fn term(label: &str, app: u8) -> Value {
    json!({"topologyKey": label, "labelSelector": {"matchLabels": {"app": app.to_string()}}})
}

fn wish(wish: u8, app: u8) -> Value {
    let spread = |when: &str| {
        let mut spread = term(ZONE, app);
        spread["maxSkew"] = 1.into();
        spread["whenUnsatisfiable"] = when.into();
        json!({"topologySpreadConstraints": [spread]})
    };
    let liked = |affinity: &str| json!({"affinity": {affinity: {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 5, "podAffinityTerm": term(ZONE, (app + 1) % 3)}]}}});
    match wish {
        0 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(HOST, app)]}}}),
        1 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(ZONE, (app + 1) % 3)]}}}),
        2 => json!({"affinity": {"podAffinity": {REQUIRED: [term(ZONE, app)]}}}),
        3 => spread("DoNotSchedule"),
        4 => spread("ScheduleAnyway"),
        5 => liked("podAffinity"),
        6 => liked("podAntiAffinity"),
        7 => json!({"nodeSelector": {ZONE: "1"}}),
        8 => json!({"schedulerName": "bin-packing-scheduler"}),
        9 => json!({"hostNetwork": true}),
        _ => json!({}),
    }
}

fn perform(cluster: &mut Cluster, act: &Act, made: &mut usize) {
    let chosen = |cluster: &Cluster, index: usize| cluster.objects.list(&PODS).nth(index).map(|pod| pod.key.clone());
    let named = |index: usize| NODES.key(None, &format!("n{index}")).unwrap();
    match act {
        Act::Create(app, gib, kind, priority) => {
            *made += 1;
            let mut pod = pod(&format!("p{made}"));
            pod["metadata"]["labels"] = json!({"app": app.to_string()});
            pod["spec"].as_object_mut().unwrap().extend(wish(*kind, *app).as_object().unwrap().clone());
            pod["spec"]["priority"] = (*priority).into();
            pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": format!("{gib}Gi")}});
            pod["spec"]["containers"][0]["image"] = format!("app:{app}").into();
            pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80}]);
            cluster.apply(pod);
        }
        Act::Delete(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
            }
        }
        Act::Finish(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"status": {"phase": "Succeeded"}}));
            }
        }
        Act::Relabel(index) => {
            if let Some(key) = chosen(cluster, *index) {
                cluster.patch(&key, &json!({"metadata": {"labels": {"app": "2"}}}));
            }
        }
        Act::Cordon(index, how) => {
            if cluster.objects.get(&named(*index)).is_some() {
                cluster.patch(&named(*index), &json!({"spec": {"unschedulable": *how == 0}}));
            }
        }
        Act::Join => {
            let count = cluster.objects.list(&NODES).count();
            let mut node = node(&format!("n{count}"));
            node["metadata"]["labels"][ZONE] = (count % 3).to_string().into();
            let images = json!([{"names": [format!("docker.io/library/app:{}", count % 2)], "sizeBytes": 800 << 20}]);
            node["status"]["images"] = images;
            cluster.apply(node);
        }
        Act::Remove(index) => cluster.remove(&named(*index)),
        Act::Agents => {
            cluster.agents_act();
        }
    }
}

/// Whether a required term of one pod means the other, which is near it.
fn means(cluster: &Cluster, pod: &Stored, other: &Stored, affinity: &str) -> Option<bool> {
    let term = pod.object.at(&["spec", "affinity", affinity, REQUIRED])?.get(0)?;
    let near = |pod: &Stored| {
        let node = cluster.objects.find(&NODES, None, node_name(&pod.object)?)?;
        node.object.label(term["topologyKey"].as_str()?).map(str::to_owned)
    };
    let meant = other.object.label("app") == term["labelSelector"]["matchLabels"]["app"].as_str();
    Some(meant && near(pod).is_some() && near(pod) == near(other))
}

/// What is wrong with where a pod was bound since `before`.
fn misplaced(cluster: &Cluster, before: &Snapshot, pod: &Stored) -> Option<&'static str> {
    let bound = |other: &&Stored| !is_finished(&other.object) && node_name(&other.object).is_some();
    let others: Vec<&Stored> =
        cluster.objects.list(&PODS).map(AsRef::as_ref).filter(bound).filter(|other| other.key != pod.key).collect();
    let same_node = |other: &&&Stored| node_name(&other.object) == node_name(&pod.object);
    let on_host = |pod: &Stored| pod.object.at(&["spec", "hostNetwork"]) == Some(&true.into());
    if on_host(pod) && others.iter().filter(same_node).any(|other| on_host(other)) {
        return Some("two pods have one port");
    }
    let excludes = |one, other| means(cluster, one, other, "podAntiAffinity") == Some(true);
    if others.iter().any(|other| excludes(pod, other) || excludes(other, pod)) {
        return Some("anti-affinity is violated");
    }
    let near: Vec<_> = others.iter().filter_map(|other| means(cluster, pod, other, "podAffinity")).collect();
    // The first of those that want to be together may be alone.
    let was_there = |other: &Stored| before.get(&other.key).is_some_and(|other| node_name(&other.object).is_some());
    let like = |other: &&Stored| other.object.label("app") == pod.object.label("app") && was_there(other);
    let alone = !near.is_empty() && !near.contains(&true) && others.iter().copied().any(|other| like(&other));
    alone.then_some("affinity is violated")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decisions_are_right_and_the_same_with_and_without_a_memory(acts in prop::collection::vec(act(), 1..60)) {
        let mut cluster = Cluster::of_nodes(0);
        let mut scheduler = Scheduler::default();
        let mut made = 0;
        for _ in 0..4 {
            perform(&mut cluster, &Act::Join, &mut made);
        }
        for act in acts {
            perform(&mut cluster, &act, &mut made);
            let moment = Moment { random: &Fixed, ..cluster.moment() };
            let decision = scheduler.decide(&cluster.objects, &moment);
            let anew = Scheduler::default().decide(&cluster.objects, &moment);
            prop_assert_eq!(&decision, &anew, "after {:?}", act);
            let before = cluster.objects.clone();
            // Commits also check that no node gets more memory than it has.
            prop_assert_eq!(cluster.carry_out(&decision), 0);
            let waited = before.list(&PODS).filter(|pod| node_name(&pod.object).is_none());
            for pod in waited.filter_map(|pod| cluster.objects.get(&pod.key)).filter(|pod| node_name(&pod.object).is_some()) {
                prop_assert_eq!(misplaced(&cluster, &before, pod), None, "{} after {:?}: {:?}", pod.key, act, cluster.show());
            }
        }
    }
}
