//! The subresources that change one part of a built-in object, other than `status` and `scale`.
//!
//! Invariant: a write to a subresource changes only its part. A pod's node and ephemeral containers,
//! a namespace's `spec.finalizers` and a signing request's approval change in no other way, so that
//! RBAC can grant them separately.

use quorate_objects::{
    kinds::{CERTIFICATESIGNINGREQUESTS, Kind, NAMESPACES, PODS},
    object::Object,
};
use quorate_proto::{clock::rfc3339, error::Reason};
use quorate_schema::patch::without_nulls;
use serde_json::{Value, json};

use crate::{
    errors::{ErrorSubject, FieldError, FieldReason, StatusError},
    pipeline::{RequestContext, status::copy_field},
};

/// A subresource that writes one part of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Approval,
    Binding,
    EphemeralContainers,
    Finalize,
    Resize,
}

const CONDITIONS: [&str; 2] = ["status", "conditions"];
const EPHEMERAL_CONTAINERS: [&str; 2] = ["spec", "ephemeralContainers"];
const FINALIZERS: [&str; 2] = ["spec", "finalizers"];

impl Part {
    /// Returns the parts of a kind.
    pub(crate) fn of(kind: &Kind) -> &'static [Self] {
        match kind {
            _ if kind == &PODS => &[Self::Binding, Self::EphemeralContainers, Self::Resize],
            _ if kind == &NAMESPACES => &[Self::Finalize],
            _ if kind == &CERTIFICATESIGNINGREQUESTS => &[Self::Approval],
            _ => &[],
        }
    }

    /// Looks up a part of a kind by its name in paths.
    pub(crate) fn find(kind: &Kind, name: &str) -> Option<Self> {
        Self::of(kind).iter().copied().find(|part| part.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Approval => "approval",
            Self::Binding => "binding",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Finalize => "finalize",
            Self::Resize => "resize",
        }
    }

    pub(crate) const fn verbs(self) -> &'static [&'static str] {
        match self {
            Self::Binding => &["create"],
            Self::Finalize => &["update"],
            Self::Approval | Self::EphemeralContainers | Self::Resize => &["get", "patch", "update"],
        }
    }
}

/// Resets the parts of `next` that the request cannot change.
pub(super) fn restrict_update(
    subject: &ErrorSubject,
    kind: &Kind,
    stored: &Object,
    next: &mut Object,
    context: &RequestContext<'_>,
) -> Result<(), StatusError> {
    let Some(part) = Part::find(kind, context.options.subresource) else {
        return protect_parts(kind, stored, next).map_err(|problem| subject.invalid(&[problem]));
    };
    let sent = std::mem::replace(next, stored.clone());
    copy_field(&sent, next, &["metadata", "managedFields"]);
    match part {
        Part::Approval => approve(&sent, next, context).map_err(|problem| subject.invalid(&[problem]))?,
        Part::Binding => bind(&sent, next, context).map_err(|because| subject.error(Reason::Conflict, because))?,
        Part::EphemeralContainers => copy_field(&sent, next, &EPHEMERAL_CONTAINERS),
        Part::Finalize => copy_field(&sent, next, &FINALIZERS),
        Part::Resize => {
            for list in ["containers", "initContainers"] {
                resize(&sent, next, list).map_err(|problem| subject.invalid(&[problem]))?;
            }
            // Validation refuses a change, which would otherwise be dropped in silence.
            if let Some(resources) = sent.at(&["spec", "resources"]) {
                next.set(&["spec", "resources"], resources.clone());
            }
        }
    }
    Ok(())
}

/// Keeps a request for the object itself, or for its status, from changing a part.
fn protect_parts(kind: &Kind, stored: &Object, next: &mut Object) -> Result<(), FieldError> {
    let forbidden = |path: &str, part: Part| {
        Err(FieldError::forbidden(path, format!("cannot be changed, except through the `{}` subresource", part.name())))
    };
    if kind == &PODS {
        if stored.as_pod().node_name().is_none() && next.as_pod().node_name().is_some() {
            return forbidden("spec.nodeName", Part::Binding);
        }
        let sent = next.items(&EPHEMERAL_CONTAINERS);
        if !sent.is_empty() && sent != stored.items(&EPHEMERAL_CONTAINERS) {
            return forbidden("spec.ephemeralContainers", Part::EphemeralContainers);
        }
        copy_field(stored, next, &EPHEMERAL_CONTAINERS);
    } else if kind == &NAMESPACES {
        copy_field(stored, next, &FINALIZERS);
    } else if kind == &CERTIFICATESIGNINGREQUESTS && decisions(stored) != decisions(next) {
        return forbidden("status.conditions", Part::Approval);
    }
    Ok(())
}

/// Returns the `Approved` and `Denied` conditions of a signing request, as type and status.
fn decisions(request: &Object) -> Vec<[&Value; 2]> {
    let conditions = request.items(&CONDITIONS).iter().map(|condition| [&condition["type"], &condition["status"]]);
    conditions.filter(|[kind, _]| **kind == "Approved" || **kind == "Denied").collect()
}

fn approve(sent: &Object, request: &mut Object, context: &RequestContext<'_>) -> Result<(), FieldError> {
    let before = decisions(request);
    let after = decisions(sent);
    let violation = if !after.starts_with(&before) {
        Some(FieldReason::Forbidden)
    } else if after.iter().any(|[_, status]| **status != "True") {
        Some(FieldReason::NotSupported)
    } else if after.len() > 1 {
        Some(FieldReason::Invalid)
    } else {
        None
    };
    if let Some(reason) = violation {
        let message = "must have at most one of `Approved` and `Denied`, which must be `True` and cannot be removed";
        return Err(FieldError::new(reason, "status.conditions", message));
    }
    let mut conditions: Vec<_> = sent.items(&CONDITIONS).iter().map(without_nulls).collect();
    for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
        for field in ["lastUpdateTime", "lastTransitionTime"] {
            condition.entry(field).or_insert_with(|| rfc3339(context.wall).into());
        }
    }
    request.set(&CONDITIONS, conditions);
    ["annotations", "labels"].into_iter().for_each(|field| copy_field(sent, request, &["metadata", field]));
    Ok(())
}

/// Assigns a pod to a node. Repeating an assignment changes nothing, so a retry succeeds.
fn bind(sent: &Object, pod: &mut Object, context: &RequestContext<'_>) -> Result<(), String> {
    match pod.as_pod().node_name() {
        Some(node) if Some(node) == sent.as_pod().node_name() => return Ok(()),
        Some(node) => return Err(format!("the pod is already assigned to node {node:?}")),
        None if pod.is_terminating() => return Err("the pod is being deleted".to_owned()),
        None => {}
    }
    copy_field(sent, pod, &["spec", "nodeName"]);
    copy_field(sent, pod, &["metadata", "annotations"]);
    let mut conditions = pod.items(&CONDITIONS).to_vec();
    conditions.retain(|condition| condition["type"] != "PodScheduled");
    conditions.push(json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": rfc3339(context.wall)}));
    pod.set(&CONDITIONS, conditions);
    Ok(())
}

/// Copies the resources of the containers in one list.
fn resize(sent: &Object, pod: &mut Object, list: &str) -> Result<(), FieldError> {
    let mut containers = pod.items(&["spec", list]).to_vec();
    let is_unknown = |requested: &serde_json::Value| containers.iter().all(|known| known["name"] != requested["name"]);
    if let Some(index) = sent.items(&["spec", list]).iter().position(is_unknown) {
        return Err(FieldError::forbidden(&format!("spec.{list}[{index}].name"), "names no container of the pod"));
    }
    for container in &mut containers {
        let requested = sent.items(&["spec", list]).iter().find(|other| other["name"] == container["name"]);
        if let Some(resources) = requested.and_then(|requested| requested.get("resources")) {
            container["resources"] = resources.clone();
        }
    }
    if !containers.is_empty() {
        pod.set(&["spec", list], containers);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        error::ApiError,
        ids::RequestId,
        rpc::write::{Patch, PatchType, WriteOperation, WriteRequest},
    };

    use super::*;
    use crate::testing::{TestCluster, document, pod, reference};

    /// Sends a merge patch to a subresource of the object named `x`.
    fn patch(cluster: &mut TestCluster, resource: &str, body: &Value) -> Result<Object, ApiError> {
        let (kind, subresource) = resource.split_once('/').unwrap();
        let operation = WriteOperation::Patch(reference(kind, "x"), Patch::new(PatchType::Merge, document(body)));
        let write = WriteRequest {
            subresource: Some(subresource.to_owned()),
            ..WriteRequest::new(RequestId(1), operation, false)
        };
        cluster.run(|snapshot, context| crate::pipeline::plan(&write, snapshot, context)).map(|plan| plan.object)
    }

    #[test]
    fn pod_is_bound_once_and_only_through_binding() {
        let mut cluster = TestCluster::new();
        cluster.create(&pod("x")).unwrap();
        let on = |node: &str| json!({"spec": {"nodeName": node}});
        assert_eq!(patch(&mut cluster, "pods/", &on("n1")).unwrap_err().reason, Reason::Invalid);
        let bound = patch(&mut cluster, "pods/binding", &on("n1")).unwrap();
        assert_eq!((bound.as_pod().node_name(), bound.is_true("PodScheduled")), (Some("n1"), true));
        assert_eq!(patch(&mut cluster, "pods/binding", &on("n2")).unwrap_err().reason, Reason::Conflict);
    }

    #[test]
    fn ephemeral_containers_can_only_be_appended_through_their_subresource() {
        let mut cluster = TestCluster::new();
        cluster.create(&pod("x")).unwrap();
        let with = |name: &str| json!({"spec": {"ephemeralContainers": [{"name": name, "image": "busybox:1"}]}});
        assert_eq!(patch(&mut cluster, "pods/", &with("a")).unwrap_err().reason, Reason::Invalid);
        assert_eq!(
            patch(&mut cluster, "pods/ephemeralcontainers", &with("a")).unwrap().items(&EPHEMERAL_CONTAINERS).len(),
            1
        );
        assert_eq!(patch(&mut cluster, "pods/ephemeralcontainers", &with("b")).unwrap_err().reason, Reason::Invalid);
    }

    #[test]
    fn resize_changes_only_resources() {
        let (mut cluster, mut pod) = (TestCluster::new(), pod("x"));
        let container =
            |image: &str, cpu: &str| json!([{"name": "c", "image": image, "resources": {"requests": {"cpu": cpu}}}]);
        pod["spec"]["containers"] = container("a:1", "1");
        cluster.create(&pod).unwrap();
        let resized =
            patch(&mut cluster, "pods/resize", &json!({"spec": {"containers": container("b:1", "2")}})).unwrap();
        let resized = &resized.items(&["spec", "containers"])[0];
        assert_eq!([&resized["image"], &resized["resources"]["requests"]["cpu"]], ["a:1", "2"]);
    }

    #[test]
    fn approval_is_final_and_needs_its_subresource() {
        let mut cluster = TestCluster::new();
        let pem = data_encoding::BASE64.encode(b"-----BEGIN CERTIFICATE REQUEST-----");
        let spec = json!({"request": pem, "signerName": "example.com/x", "usages": ["any"], "username": "admin"});
        let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "x"}, "spec": spec});
        assert_eq!(
            cluster.create(&request).unwrap().object.at(&["spec", "username"]),
            None,
            "a client cannot choose it"
        );
        let decide = |kind: &str| json!({"status": {"conditions": [{"type": kind, "status": "True"}]}});
        assert_eq!(patch(&mut cluster, "csr/status", &decide("Approved")).unwrap_err().reason, Reason::Invalid);
        assert!(patch(&mut cluster, "csr/approval", &decide("Approved")).unwrap().is_true("Approved"));
        assert_eq!(patch(&mut cluster, "csr/approval", &decide("Denied")).unwrap_err().reason, Reason::Invalid);
    }
}
