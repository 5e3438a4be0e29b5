//! Admission of the settings that nodes before release 0.3 would ignore, while the cluster has such nodes.
//!
//! An older member could become the leader, so it holds back all of them. The scheduler keeps pods with
//! such settings away from older workers, which therefore matter only to a pod that names its node.
//!
//! Invariant: only what a write adds is refused, so an admitted object can still be scaled and finalized.

use quorate_objects::{
    capability::Capability,
    disk, feature_gate,
    kinds::{CRONJOBS, DAEMONSETS, HORIZONTALPODAUTOSCALERS, JOBS, NODES, PERSISTENTVOLUMES, SERVICES, STORAGECLASSES},
    object::Object,
    pod::{
        container_options::{self, ANNOTATION, PodDefinition},
        extended_spec,
    },
    snapshot::Snapshot,
};
use quorate_policy::{
    admission::mountable_secrets,
    workload::{
        autoscaler,
        job::{external_manager, is_managed_externally},
    },
};
use quorate_proto::error::{ApiError, Reason};
use quorate_routing::endpoints::has_sctp_port;
use quorate_storage::replicated_volume;

use super::{newer_settings, storage};
use crate::errors::ErrorSubject;

/// Rejects an object with a setting that an older node could ignore. `before` is the existing object, if
/// any.
pub(crate) fn check(
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    newer_settings::check(subject, before, after, snapshot)?;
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
    let previous = before.and_then(PodDefinition::find);
    let pod = PodDefinition::find(after);
    if let Some(ignored) = pod.and_then(|pod| ignored_by_named_node(previous, pod, snapshot)) {
        return Some(ignored);
    }
    let of_pod = pod.and_then(|pod| added_pod_setting(previous, pod));
    let setting = of_pod.or_else(|| added_object_setting(before, after))?;
    Some(Ignored { node: feature_gate::member_without(snapshot, Capability::ExtendedSpecs)?, setting })
}

/// Finds a setting that is new to the older node in a pod's `nodeName`.
fn ignored_by_named_node<'a>(
    previous: Option<PodDefinition<'_>>,
    pod: PodDefinition<'_>,
    snapshot: &'a Snapshot,
) -> Option<Ignored<'a>> {
    let name = pod.spec["nodeName"].as_str()?;
    let on_same_node = previous.filter(|previous| previous.spec["nodeName"] == name);
    let setting = added_pod_setting(on_same_node, pod)?;
    let node = &snapshot.find(&NODES, None, name)?.object;
    (!node.supports(Capability::ExtendedSpecs)).then_some(Ignored { node: node.name(), setting })
}

/// Names a setting of release 0.3 that `pod` has and `previous` lacks.
fn added_pod_setting(previous: Option<PodDefinition<'_>>, pod: PodDefinition<'_>) -> Option<String> {
    let has_same_options = previous.is_some_and(|previous| previous.annotation == pod.annotation);
    if !has_same_options && container_options::needs_extended_spec(pod.annotation) {
        return Some(format!("the annotation {ANNOTATION}"));
    }
    let known: Vec<_> = previous.into_iter().flat_map(extended_spec::new_fields).collect();
    extended_spec::new_fields(pod).find(|field| !known.contains(field)).map(str::to_owned)
}

/// Names one of the [`object_settings`] that `after` has and `before` lacks.
fn added_object_setting(before: Option<&Object>, after: &Object) -> Option<String> {
    let known = before.map(object_settings).unwrap_or_default();
    object_settings(after).into_iter().find(|setting| !known.contains(setting))
}

/// Names the settings of release 0.3 that only members act on.
fn object_settings(object: &Object) -> Vec<String> {
    // An older leader would give a claim with a data source or with `volumeMode: Block` an empty directory.
    let mut settings: Vec<String> =
        storage::driver_field_paths(object).iter().map(|path| format!("`{path}`")).collect();
    settings.extend(new_field(object).map(str::to_owned));
    if mountable_secrets::is_enforced(object) {
        settings.push(format!("the annotation {}", mountable_secrets::ANNOTATION));
    }
    settings
}

/// Names the field of a workload, an autoscaler, a Service, a volume or its class that needs release 0.3.
fn new_field(object: &Object) -> Option<&'static str> {
    let kind = object.kind();
    if kind == DAEMONSETS.kind {
        let surge = object.as_workload().max_surge()?;
        (*surge != 0 && *surge != "0%").then_some("`maxSurge`")
    } else if kind == JOBS.kind {
        is_managed_externally(object).then_some("`managedBy`")
    } else if kind == CRONJOBS.kind {
        external_manager(object.as_cron_job().job_managed_by()).map(|_| "`managedBy`")
    } else if kind == HORIZONTALPODAUTOSCALERS.kind {
        autoscaler::needs_extended_spec(object)
            .then_some("an autoscaler with a metric of an adapter or a custom target")
    } else if kind == SERVICES.kind {
        has_sctp_port(object).then_some("SCTP ports")
    } else if kind == PERSISTENTVOLUMES.kind {
        object.as_storage().is_block().then_some("`spec.volumeMode`").or_else(|| disk::driver_field(object))
    } else if kind == STORAGECLASSES.kind {
        let is_replicated = object.text(&["provisioner"]) == Some(replicated_volume::PROVISIONER);
        is_replicated.then_some("a class of replicated volumes")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::node_role::ROLE_LABEL;
    use quorate_proto::{ids::NodeId, kv::txn::Txn};
    use serde_json::json;

    use super::*;
    use crate::testing::{self, TestCluster};

    fn ignoring_node<'a>(before: Option<&Object>, after: &Object, snapshot: &'a Snapshot) -> Option<&'a str> {
        find_ignored(before, after, snapshot).map(|ignored| ignored.node)
    }

    fn cluster_with_old_node(role: Option<&str>) -> Snapshot {
        let mut node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": "old"},
            "status": {"nodeInfo": {"kubeletVersion": "v0.2.0"}},
        });
        if let Some(role) = role {
            node["metadata"]["labels"] = json!({ROLE_LABEL: role});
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

    #[test]
    fn storage_that_needs_a_driver_waits_for_the_members() {
        let source = json!({"kind": "PersistentVolumeClaim", "name": "original"});
        let object = |api_version: &str, kind: &str, spec: &serde_json::Value| {
            let value = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "data"}, "spec": spec});
            Object::from_value(value).unwrap()
        };
        let (with_member, with_worker) = (cluster_with_old_node(None), cluster_with_old_node(Some("worker")));
        for (spec, expected) in [
            (json!({"dataSource": source}), Some("old")),
            (json!({"dataSourceRef": source}), Some("old")),
            (json!({"volumeMode": "Block"}), Some("old")),
            (json!({"volumeMode": "Filesystem"}), None),
        ] {
            let set = object("apps/v1", "StatefulSet", &json!({"volumeClaimTemplates": [{"spec": spec}]}));
            for stored in [object("v1", "PersistentVolumeClaim", &spec), set] {
                assert_eq!(ignoring_node(None, &stored, &with_member), expected, "{spec}");
                assert_eq!(ignoring_node(Some(&stored), &stored, &with_member), None, "{spec}");
                assert_eq!(ignoring_node(None, &stored, &with_worker), None, "{spec}");
            }
        }

        let mut bound = pod("{}", Some("old"));
        assert_eq!(ignoring_node(None, &bound, &with_worker), None);
        bound.set(&["spec", "volumes"], json!([{"name": "data", "ephemeral": {}}]));
        assert_eq!(ignoring_node(None, &bound, &with_worker), Some("old"));
    }

    #[test]
    fn replicated_class_waits_for_the_members() {
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "safe"},
            "provisioner": replicated_volume::PROVISIONER});
        let class = Object::from_value(class).unwrap();
        assert_eq!(ignoring_node(None, &class, &cluster_with_old_node(None)), Some("old"));
        assert_eq!(ignoring_node(None, &class, &cluster_with_old_node(Some("worker"))), None);
    }

    #[test]
    fn adapters_and_custom_targets_wait_for_the_last_old_member() {
        let external = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}});
        let rollout = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Rollout", "name": "web"});
        for spec in
            [json!({"metrics": [{"type": "External", "external": external}]}), json!({"scaleTargetRef": rollout})]
        {
            let mut world = TestCluster::new();
            let mut member = testing::node("n2", NodeId(2), "True");
            member["status"]["nodeInfo"] = json!({"kubeletVersion": "v0.2.0"});
            world.put(member.clone());
            world.create(&testing::autoscaler("web")).unwrap();
            let patch = json!({"spec": spec});
            let error = world.patch("hpa", "web", &patch).unwrap_err();
            assert_eq!(error.reason, Reason::Forbidden);
            assert!(error.because.starts_with("node n2 runs a release before 0.3"), "{error}");

            member["status"]["nodeInfo"] = json!({"kubeletVersion": "v0.3.0"});
            world.put(member);
            world.patch("hpa", "web", &patch).unwrap();
        }
    }
}
