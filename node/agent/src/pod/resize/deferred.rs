//! Which pods of this node have to wait for the more that they ask for while they run (pure).
//!
//! The API gives pods no more than there is. But another pod may be bound to the node in the same moment, and then there is too little for
//! both: the one that runs goes on with what it has, and says so as in the kubelet (`PodResizePending`, `Deferred`), until there is room.
//!
//! Invariant: who asks for no more than it has never waits; what several ask for at once is given only as far as there is room for all.

use std::collections::BTreeMap;

use quorate_objects::{kinds::NODES, pod::node_capacity::Room, snapshot::Snapshot};

use crate::pod::BoundPod;

/// The pods that wait, by uid, and why.
pub(crate) fn of<'a>(
    node: &str,
    snapshot: &Snapshot,
    pods: impl Iterator<Item = &'a BoundPod> + Clone,
) -> BTreeMap<String, String> {
    let pods = pods.filter(|pod| !pod.ended());
    let asking = pods.clone().filter_map(|pod| Some((pod, &pod.before.as_ref()?.asks)));
    let Some(node) = snapshot.find(&NODES, None, node).filter(|_| asking.clone().next().is_some()) else {
        return BTreeMap::new();
    };
    let mut room = Room::of(&node.object);
    pods.for_each(|pod| room.take(pod.before.as_ref().map_or(&pod.asks, |before| &before.asks)));
    let lacking = asking.filter_map(|(pod, had)| {
        let lack = room.give(had, &pod.asks).err()?;
        Some((pod.reference.uid.clone(), lack.to_string()))
    });
    lacking.collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::tests::with_metadata;

    /// A pod that asks for so much memory, and was told to have so much.
    fn pod(name: &str, asks: &str, has: Option<&str>) -> BoundPod {
        let resources = |memory: &str| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
        let spec = json!({"containers": [{"name": "a", "image": "i", "resources": resources(asks)}]});
        let status =
            has.map_or(json!({}), |has| json!({"containerStatuses": [{"name": "a", "resources": resources(has)}]}));
        BoundPod::read(&with_metadata(name, spec, &json!({}), &status), "n1").unwrap()
    }

    fn node(memory: &str) -> Snapshot {
        let node: Value = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"allocatable": {"memory": memory}}});
        let mut snapshot = Snapshot::default();
        let document = Object::from_value(node).unwrap().to_document();
        snapshot.commit(&Txn::new().put(NODES.key(None, "n1").unwrap(), document)).unwrap();
        snapshot
    }

    #[test]
    fn a_pod_waits_for_more_while_one_that_was_bound_in_the_same_moment_has_it() {
        let grown = pod("grown", "3Gi", Some("1Gi"));
        let bound = pod("bound", "2Gi", None);
        let waits = of("n1", &node("4Gi"), [&grown, &bound].into_iter());
        let why = "it asks for 2Gi more memory, and node n1 has 1Gi left".to_owned();
        assert_eq!(waits, BTreeMap::from([("uid-grown".to_owned(), why)]));
        let had = grown.deferred("");
        let limits = had.spec.containers[0].resources.as_ref().unwrap().limits.as_ref().unwrap();
        assert_eq!(limits["memory"].0, "1Gi", "it goes on with what it has");
        assert_eq!(of("n1", &node("4Gi"), [&grown].into_iter()), BTreeMap::new(), "the other one is gone");
    }

    #[test]
    fn of_two_that_ask_for_the_last_room_one_gets_it() {
        let pods = ["a", "b"].map(|name| pod(name, "2Gi", Some("1Gi")));
        let waits = of("n1", &node("3Gi"), pods.iter());
        assert_eq!(waits.into_keys().collect::<Vec<_>>(), ["uid-b"]);
    }

    #[test]
    fn who_asks_for_less_never_waits() {
        let pods = [pod("a", "1Gi", Some("2Gi")), pod("b", "4Gi", None)];
        assert_eq!(of("n1", &node("2Gi"), pods.iter()), BTreeMap::new());
    }
}
