//! Warnings about pods whose persistent volumes no other node can mount.

use quorate_client::{
    output::namespaced_name,
    session::{Filter, Session},
};
use quorate_objects::{
    compose::PROJECT_LABEL,
    kinds::{NODES, PERSISTENTVOLUMES},
    object::Object,
};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::{persistent_volume, replicated_volume::Slot};

/// A pod that a drain stops for good.
pub(super) struct Pinned {
    pub(super) warning: String,
    /// Its Compose project.
    pub(super) project: Option<String>,
}

/// Returns whether a pod is running with data that its replacement will need.
pub(super) fn has_claims(pod: &Object) -> bool {
    !pod.as_pod().is_finished() && pod.as_pod().named_claims().next().is_some()
}

/// Finds the pods that cannot leave `node`. With `move_volumes`, volumes of the
/// built-in classes hold no pod back. A replicated volume never does.
///
/// # Errors
/// Fails if the volumes or nodes cannot be listed, except for lack of permission.
pub(super) async fn find(
    session: &Session<'_>,
    node: &str,
    pods: &[&Object],
    move_volumes: bool,
) -> Result<Vec<Pinned>, ApiError> {
    if pods.is_empty() {
        return Ok(Vec::new());
    }
    let all = Filter::default();
    let volumes = session.list(&PERSISTENTVOLUMES, &all).await;
    let nodes = session.list(&NODES, &all).await;
    match (volumes, nodes) {
        (Ok(mut volumes), Ok(mut others)) => {
            volumes.retain(|volume| !(move_volumes && persistent_volume::is_provisioned(volume)));
            volumes.retain(|volume| Slot::of(volume).is_none());
            others.retain(|other| other.name() != node);
            let describe = |pod: &&Object| {
                Some(Pinned {
                    warning: warning(pod, &volumes, &others)?,
                    project: pod.label(PROJECT_LABEL).map(str::to_owned),
                })
            };
            Ok(pods.iter().filter_map(describe).collect())
        }
        // A drain itself does not need these permissions.
        (Err(error), _) | (_, Err(error)) if error.reason == Reason::Forbidden => {
            let warning = format!("cannot check whether other nodes can mount the pods' volumes: {}", error.because);
            Ok(vec![Pinned { warning, project: None }])
        }
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

fn warning(pod: &Object, volumes: &[Object], other_nodes: &[Object]) -> Option<String> {
    let is_pinned = |claim: &&str| {
        let mut own = volumes.iter().filter(|volume| is_volume_of(volume, pod, claim));
        own.any(|volume| {
            let has_affinity = volume.as_volume().required_node_affinity().is_some();
            has_affinity && !other_nodes.iter().any(|node| persistent_volume::is_accessible_from(volume, node))
        })
    };
    let claims: Vec<&str> = pod.as_pod().named_claims().filter(is_pinned).collect();
    if claims.is_empty() {
        return None;
    }
    let mut own = volumes.iter().filter(|volume| claims.iter().any(|claim| is_volume_of(volume, pod, claim)));
    let remedy =
        if own.all(persistent_volume::is_provisioned) { "; --move-volumes moves the data with it" } else { "" };
    Some(format!(
        "{} cannot run on another node, because this node holds its data ({}): it stays down \
         until the node is uncordoned{remedy}",
        super::service_name(pod).unwrap_or_else(|| format!("pod {}", namespaced_name(pod))),
        claims.join(", ")
    ))
}

fn is_volume_of(volume: &Object, pod: &Object, claim: &str) -> bool {
    let reference = volume.as_volume().claim_ref();
    // A released volume still names the deleted claim, which may have a successor.
    let is_released = volume.as_storage().phase() == Some("Released");
    !is_released && reference.namespace() == pod.namespace() && reference.name() == Some(claim)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn warns_only_if_no_other_node_can_mount_the_volume() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db", "namespace": "shop"},
            "spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
        let pod = Object::from_value(pod).unwrap();
        let other = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2", "labels": {"rack": "b"}}});
        let others = [Object::from_value(other).unwrap()];
        for (rack, phase, is_pinned) in [
            (Some("a"), "Bound", true),
            (Some("a"), "Released", false),
            (Some("b"), "Bound", false),
            (None, "Bound", false),
        ] {
            let mut volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
                "spec": {"claimRef": {"namespace": "shop", "name": "data"}}, "status": {"phase": phase}});
            if let Some(rack) = rack {
                let term = json!({"matchExpressions": [{"key": "rack", "operator": "In", "values": [rack]}]});
                volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
            }
            let volumes = [Object::from_value(volume).unwrap()];
            assert_eq!(warning(&pod, &volumes, &others).is_some(), is_pinned, "{rack:?} {phase}");
        }
    }
}
