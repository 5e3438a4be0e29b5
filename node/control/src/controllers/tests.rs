//! Property test of all controllers together, under random events.

use std::{collections::BTreeSet, time::Duration};

use proptest::prelude::*;
use quorate_objects::kinds::{NODES, REPLICASETS};
use quorate_proto::kv::key::Key;
use serde_json::json;

use crate::testing::{Cluster, deployment};

#[derive(Debug, Clone)]
enum Action {
    Scale(u64),
    Image(u8),
    Surge(u8, u8),
    Fail(usize),
    Cordon(usize, bool),
    Partition(usize),
    Heal,
    Seconds(u64),
    Agents,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        (0..9_u64).prop_map(Action::Scale),
        (0..3_u8).prop_map(Action::Image),
        (0..3_u8, 0..3_u8).prop_map(|(surge, unavailable)| Action::Surge(surge, unavailable)),
        (0..9_usize).prop_map(Action::Fail),
        (1..4_usize, any::<bool>()).prop_map(|(node, cordoned)| Action::Cordon(node, cordoned)),
        (1..4_usize).prop_map(Action::Partition),
        Just(Action::Heal),
        (1..8_u64).prop_map(Action::Seconds),
        Just(Action::Agents),
    ]
}

fn perform(cluster: &mut Cluster, web: &Key, action: &Action) {
    match action {
        Action::Scale(replicas) => cluster.patch(web, &json!({"spec": {"replicas": replicas}})),
        Action::Image(image) => {
            let image = format!("web:{image}");
            cluster.patch(
                web,
                &json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}}}),
            );
        }
        Action::Surge(surge, unavailable) => {
            let rolling = json!({"maxSurge": surge, "maxUnavailable": unavailable});
            cluster.patch(web, &json!({"spec": {"strategy": {"rollingUpdate": rolling}}}));
        }
        Action::Fail(index) => {
            let failing = cluster.active("web").get(*index).map(|pod| pod.key.clone());
            if let Some(pod) = failing {
                cluster.patch(&pod, &json!({"status": {"phase": "Failed"}}));
            }
        }
        Action::Cordon(node, cordoned) => {
            let node = NODES.key(None, &format!("n{node}")).unwrap();
            cluster.patch(&node, &json!({"spec": {"unschedulable": cordoned}}));
        }
        Action::Partition(node) => cluster.partitioned.push(format!("n{node}")),
        Action::Heal => cluster.partitioned.clear(),
        Action::Seconds(seconds) => cluster.now = cluster.now + Duration::from_secs(*seconds),
        Action::Agents => {
            cluster.step_agents();
        }
    }
}

/// Counts the active pods with a name prefix that are not displaced.
fn replica_count(cluster: &Cluster, prefix: &str) -> usize {
    cluster.active(prefix).iter().filter(|pod| !pod.object.as_pod().is_displaced()).count()
}

/// Returns the maximum number of pods after a step. This is the strategy's limit, or the existing
/// or requested count if that is higher because the strategy was tightened.
fn allowed(cluster: &Cluster) -> usize {
    let spec = cluster.deployment("web").at(&["spec"]).unwrap();
    let replicas = spec["replicas"].as_u64().unwrap();
    let surge = spec["strategy"]["rollingUpdate"]["maxSurge"].as_u64().unwrap_or_else(|| (replicas * 25).div_ceil(100));
    let desired_or_active = cluster.objects.list(&REPLICASETS).map(|set| {
        let desired = set.object.at(&["spec", "replicas"]).unwrap().as_u64().unwrap();
        desired.max(replica_count(cluster, set.object.name()) as u64)
    });
    usize::try_from(desired_or_active.sum::<u64>().max(replicas + surge)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rollout_stays_within_bounds_and_converges(
        steps in prop::collection::vec((any_action(), any::<u16>(), any::<bool>()), 0..40),
    ) {
        let mut cluster = Cluster::with_nodes(3);
        let web = cluster.apply(deployment("web", 3, "web:0"));
        for (action, lost, twice) in steps {
            perform(&mut cluster, &web, &action);
            let mut decision = cluster.decide();
            let keys: Vec<_> = decision.operations.iter().flat_map(|txn| &txn.writes).map(|write| write.key().clone()).collect();
            prop_assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), keys.len(), "each key must be written at most once");
            // Drop some transactions, and let a second leader make the same decision.
            let mut index = 0;
            decision.operations.retain(|_| { index += 1; index > 16 || lost & (1 << (index - 1)) == 0 });
            let theirs = twice.then(|| cluster.decide());
            let allowed = allowed(&cluster);
            cluster.execute(&decision);
            if let Some(theirs) = theirs {
                cluster.execute(&theirs);
            }
            let after = replica_count(&cluster, "web");
            prop_assert!(after <= allowed, "{after} of {allowed}: {:?}", cluster.show());
        }
        cluster.partitioned.clear();
        for node in 1..=3 {
            perform(&mut cluster, &web, &Action::Cordon(node, false));
        }
        cluster.advance(20);
        let replicas = cluster.deployment("web").at(&["spec", "replicas"]).unwrap().as_u64().unwrap();
        let running = cluster.show().iter().filter(|line| line.ends_with("Ready")).count();
        prop_assert_eq!(running as u64, replicas, "{:?}", cluster.show());
        let image = &cluster.deployment("web").at(&["spec", "template", "spec", "containers"]).unwrap()[0]["image"];
        for pod in cluster.active("web") {
            prop_assert_eq!(&pod.object.at(&["spec", "containers"]).unwrap()[0]["image"], image);
        }
        let sized = cluster.objects.list(&REPLICASETS).filter(|set| set.object.at(&["spec", "replicas"]) != Some(&0.into())).count();
        prop_assert_eq!(sized, usize::from(replicas > 0));
        prop_assert_eq!(cluster.decide().operations, vec![], "a converged cluster writes nothing");
    }
}
