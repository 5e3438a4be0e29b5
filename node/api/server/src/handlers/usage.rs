//! The part of the nodes' metrics that the users of one namespace may see (pure).

use std::collections::BTreeSet;

use quorate_objects::{kinds::PODS, object::Object, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::metrics::MetricsSample,
};

/// Returns the readings of the nodes that run pods of a namespace, with only the containers of those pods.
pub(super) fn of_namespace(
    readings: &[Document],
    snapshot: &Snapshot,
    namespace: &str,
) -> Result<Vec<Document>, ApiError> {
    let failed =
        |error: serde_json::Error| ApiError::new(Reason::Internal, "failed to read metrics", error.to_string());
    let pods = || snapshot.list_in(&PODS, namespace).map(|stored| &stored.object);
    let uids: BTreeSet<&str> = pods().map(Object::uid).collect();
    let nodes: BTreeSet<&str> = pods().filter_map(|pod| pod.as_pod().node_name()).collect();
    let mut visible = Vec::new();
    for reading in readings {
        let mut sample: MetricsSample = serde_json::from_slice(&reading.0).map_err(failed)?;
        if nodes.contains(sample.node.as_str()) {
            sample.machine = None;
            sample.containers.retain(|container| uids.contains(container.pod.as_str()));
            visible.push(Document(serde_json::to_vec(&sample).map_err(failed)?.into()));
        }
    }
    Ok(visible)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn namespace_sees_neither_other_pods_nor_the_machine() {
        let metadata = json!({"name": "web", "namespace": "shop", "uid": "own"});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "n1"}});
        let mut snapshot = Snapshot::default();
        let key = PODS.key(Some("shop"), "web").unwrap();
        snapshot.commit(&Txn::new().put(key, Object::from_value(pod).unwrap().to_document())).unwrap();
        let container = |pod: &str| json!({"id": pod, "pod": pod, "container": "c", "at": 1, "cpu": 1, "memory": 1});
        let readings = ["n1", "n2"].map(|node| {
            let machine = json!({"at": 1, "cpu": 1, "memory": 1});
            let sample =
                json!({"node": node, "machine": machine, "containers": [container("own"), container("other")]});
            Document(sample.to_string().into())
        });
        let visible = of_namespace(&readings, &snapshot, "shop").unwrap();
        let [only] = &visible[..] else { panic!("{visible:?}") };
        let sample: Value = serde_json::from_slice(&only.0).unwrap();
        assert_eq!((&sample["containers"], &sample["machine"]), (&json!([container("own")]), &Value::Null));
    }
}
