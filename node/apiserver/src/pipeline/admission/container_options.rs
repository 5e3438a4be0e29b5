//! Admission of container options and of new pod fields while the cluster has nodes before release 0.3,
//! which ignore them.
//!
//! The scheduler of release 0.3 keeps such pods away from those nodes. This check covers the two
//! ways around it: an older member that becomes the leader, and a pod that names its node.

use quorate_objects::{
    admission::mountable_secrets,
    identity,
    kinds::NODES,
    node_role,
    object::Object,
    pod::{
        container_options::{self, ANNOTATION, PodDefinition},
        release_0_3,
    },
    release::Release,
    snapshot::Snapshot,
};
use quorate_proto::error::{ApiError, Reason};

use crate::errors::ErrorSubject;

/// Rejects an object with a setting that an older node could ignore. `before` is the existing object, if
/// any.
pub(crate) fn check(
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let Some(Ignored { node, setting }) = find_ignored(before, after, snapshot) else { return Ok(()) };
    let because = format!("node {node} runs a release before 0.3, which would ignore {setting}");
    Err(subject.error(Reason::Forbidden, because).hint("upgrade all nodes first"))
}

/// A setting, and an older node that could ignore it.
struct Ignored<'a> {
    node: &'a str,
    setting: String,
}

fn find_ignored<'a>(before: Option<&Object>, after: &Object, snapshot: &'a Snapshot) -> Option<Ignored<'a>> {
    if after.is_custom() {
        return None;
    }
    if mountable_secrets::is_enforced(after) && !before.is_some_and(mountable_secrets::is_enforced) {
        let setting = format!("the annotation {}", mountable_secrets::ANNOTATION);
        return Some(Ignored { node: identity::member_before_0_3(snapshot)?, setting });
    }
    let definition = PodDefinition::find(after).filter(|found| release_0_3::is_needed(*found))?;
    let previous = before.and_then(PodDefinition::find);
    // An object that was admitted earlier can still be scaled and finalized.
    let added = added_setting(previous, definition);
    let node_name = &definition.spec["nodeName"];
    let has_same_node = previous.is_some_and(|previous| previous.spec["nodeName"] == *node_name);
    if added.is_none() && has_same_node {
        return None;
    }
    if let Some(node) = node_name.as_str().and_then(|name| snapshot.find(&NODES, None, name))
        && node_role::runs_before(&node.object, Release::V0_3)
    {
        return Some(Ignored { node: node.object.name(), setting: added_setting(None, definition)? });
    }
    let setting = added?;
    Some(Ignored { node: identity::member_before_0_3(snapshot)?, setting })
}

/// Names a setting of release 0.3 that `definition` has and `previous` lacks.
fn added_setting(previous: Option<PodDefinition<'_>>, definition: PodDefinition<'_>) -> Option<String> {
    let has_same_options = previous.is_some_and(|previous| previous.annotation == definition.annotation);
    if !has_same_options && container_options::needs_release_0_3(definition.annotation) {
        return Some(format!("the annotation {ANNOTATION}"));
    }
    let known: Vec<_> = previous.into_iter().flat_map(release_0_3::new_fields).collect();
    release_0_3::new_fields(definition).find(|field| !known.contains(field)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    fn ignoring_node<'a>(before: Option<&Object>, after: &Object, snapshot: &'a Snapshot) -> Option<&'a str> {
        find_ignored(before, after, snapshot).map(|ignored| ignored.node)
    }

    fn cluster_with_old_node(role: Option<&str>) -> Snapshot {
        let mut node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": "old"},
            "status": {"nodeInfo": {"kubeletVersion": "v0.2.0"}},
        });
        if let Some(role) = role {
            node["metadata"]["labels"] = json!({node_role::ROLE_LABEL: role});
        }
        let document = Object::from_value(node).unwrap().to_document();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(NODES.key(None, "old").unwrap(), document)).unwrap();
        snapshot
    }

    fn pod(options: &str, node: Option<&str>) -> Object {
        let metadata = json!({"name": "web", "annotations": {ANNOTATION: options}});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}}))
            .unwrap()
    }

    #[test]
    fn new_field_is_refused_when_it_is_added() {
        let plain = pod("{}", None);
        let mut gated = plain.clone();
        gated.set(&["spec", "readinessGates"], json!([{"conditionType": "example.com/ready"}]));
        let snapshot = cluster_with_old_node(None);
        assert_eq!(ignoring_node(None, &plain, &snapshot), None);
        assert_eq!(find_ignored(Some(&plain), &gated, &snapshot).unwrap().setting, "`readinessGates`");
        assert_eq!(ignoring_node(Some(&gated), &gated, &snapshot), None);
    }

    #[test]
    fn options_are_refused_where_an_older_node_could_ignore_them() {
        let user = r#"{"containers": {"web": {"user": "www"}}}"#;
        let completion = r#"{"containers": {"web": {"staysCompleted": true}}}"#;
        let (unbound, bound) = (pod(user, None), pod(user, Some("old")));

        let with_member = cluster_with_old_node(None);
        assert_eq!(ignoring_node(None, &unbound, &with_member), Some("old"));
        assert_eq!(ignoring_node(Some(&unbound), &unbound, &with_member), None);
        assert_eq!(ignoring_node(None, &pod(completion, None), &with_member), None);

        let with_worker = cluster_with_old_node(Some("worker"));
        assert_eq!(ignoring_node(None, &unbound, &with_worker), None);
        assert_eq!(ignoring_node(None, &bound, &with_worker), Some("old"));
        assert_eq!(ignoring_node(Some(&unbound), &bound, &with_worker), Some("old"));
    }
}
