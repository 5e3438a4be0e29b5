//! Image pins from status reports, which are the only writes that set one.

use quorate_objects::{
    image::{PinSlot, annotated_pin, holds_pins, pin_record_key, template_owner},
    kinds::CONTROLLERREVISIONS,
    node_role::{self, NodeRole},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{clock::rfc3339, kv::key::Key, rpc::image::TemplateImage};
use serde_json::json;

use super::ReportContext;
use crate::authorization;

/// The image that a node reports for a container.
#[derive(Clone, Copy)]
pub(super) struct PinReport<'a> {
    pub(super) container: &'a str,
    pub(super) image: &'a TemplateImage,
    /// The pin that the image is to replace.
    pub(super) gone: Option<&'a TemplateImage>,
}

/// Returns the object that stores the pin for a pod's template, with the pin added. Returns `None` if
/// the report sets no pin. `present` reads an object as the report's earlier updates left it.
pub(super) fn record(
    pod: &Object,
    report: PinReport<'_>,
    snapshot: &Snapshot,
    present: &dyn Fn(&Key) -> Option<Object>,
    context: ReportContext<'_>,
) -> Option<(Key, Object)> {
    // A pin would let a worker choose the code that other nodes run.
    let reporter = authorization::caller_node(context.caller, snapshot, context.cluster)?;
    if node_role::role(reporter) != NodeRole::Member {
        return None;
    }
    let PinReport { container, image, gone } = report;
    let architecture = reporter.as_node().architecture().unwrap_or_default();
    let slot = PinSlot { container, image: &image.name, architecture };
    let template_key = template_owner(pod, snapshot)?.key.clone();
    let template = present(&template_key)?;
    let record_key = pin_record_key(&template);
    let record = record_key.as_ref().and_then(present);
    let current = slot.read(&template, record.as_ref());

    // A pin that an earlier release put on a user's object is replaced there.
    let replaces_own_pin = gone.is_some() && annotated_pin(&template, container, &image.name).is_some();
    let (key, mut holder) = if holds_pins(&template) || replaces_own_pin {
        (template_key, template)
    } else {
        let key = record_key?;
        let record = record.or_else(|| new_record(&template, key.name(), context))?;
        (key, record)
    };
    // The first report wins, so that all pods of a template run the same image.
    slot.write(&mut holder, &current, image, gone).then_some((key, holder))
}

/// Builds an empty pin record, which is garbage collected with its template.
fn new_record(template: &Object, name: &str, context: ReportContext<'_>) -> Option<Object> {
    let owner = json!({
        "apiVersion": template.api_version(),
        "kind": template.kind(),
        "name": template.name(),
        "uid": template.uid(),
        "controller": true,
    });
    let record = json!({
        "apiVersion": CONTROLLERREVISIONS.api_version(),
        "kind": CONTROLLERREVISIONS.kind,
        "metadata": {
            "name": name,
            "namespace": template.namespace(),
            "uid": context.random.uid(),
            "creationTimestamp": rfc3339(context.wall),
            "ownerReferences": [owner],
        },
        "data": {},
        "revision": 1,
    });
    Object::from_value(record).ok()
}

#[cfg(test)]
mod tests {
    use quorate_objects::image::is_pin_record;
    use quorate_proto::{ids::NodeId, testing::SeededRandom};
    use serde_json::Value;

    use super::*;
    use crate::testing::{CLUSTER, TestCluster, caller, node, wall};

    /// Returns the object that is written when a node reports the image of a pod of a new template.
    fn holder(
        world: &mut TestCluster,
        [api_version, kind]: [&str; 2],
        owners: &Value,
        reporter: u128,
    ) -> Option<Object> {
        let metadata = json!({"name": "web", "namespace": "default", "uid": "u1", "ownerReferences": owners});
        world.put(json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}));
        let owner = json!({"apiVersion": api_version, "kind": kind, "name": "web", "uid": "u1", "controller": true});
        let metadata = json!({"name": "web-1", "namespace": "default", "ownerReferences": [owner]});
        let pod = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
        let image = TemplateImage { name: "web:1".into(), id: "sha256:1".into(), source: None };
        let (random, caller) = (SeededRandom::default(), caller(reporter));
        let context = ReportContext { caller: &caller, cluster: CLUSTER, wall: wall(), random: &random };
        let report = PinReport { container: "app", image: &image, gone: None };
        let present = |key: &Key| world.snapshot.get(key).map(|stored| stored.object.clone());
        let (_, holder) = record(&pod, report, &world.snapshot, &present, context)?;
        assert_eq!(annotated_pin(&holder, "app", "web:1"), Some(image));
        Some(holder)
    }

    const JOB: [&str; 2] = ["batch/v1", "Job"];
    const REPLICA_SET: [&str; 2] = ["apps/v1", "ReplicaSet"];

    #[test]
    fn only_the_clusters_objects_are_annotated() {
        let mut world = TestCluster::new();
        for kind in [JOB, REPLICA_SET] {
            assert!(is_pin_record(&holder(&mut world, kind, &json!([]), 1).unwrap()), "{kind:?}");
        }
        let deployment = json!([{"kind": "Deployment", "name": "web", "uid": "u0", "controller": true}]);
        assert_eq!(holder(&mut world, REPLICA_SET, &deployment, 1).unwrap().kind(), "ReplicaSet");
    }

    #[test]
    fn neither_a_worker_nor_an_unknown_node_sets_a_pin() {
        let (mut world, mut worker) = (TestCluster::new(), node("w2", NodeId(2), "True"));
        worker["metadata"]["labels"] = json!({(node_role::ROLE_LABEL): "worker"});
        world.put(worker);
        for reporter in [2, 3] {
            assert_eq!(holder(&mut world, JOB, &json!([]), reporter), None, "{reporter}");
        }
    }
}
