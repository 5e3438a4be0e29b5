//! A pod bound to this node, read once per version of its object.
//!
//! Invariant: a fingerprint is made from the stored JSON, not from a typed view, so a newer binary does not restart what an older made.

pub(crate) mod cgroup_limits;
pub(crate) mod env;
pub(crate) mod lifecycle_hook;
pub(crate) mod resize;
pub(crate) mod run_as;
pub(crate) mod runtime_spec;

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    admission::Amounts,
    k8s::api::core::v1::{Container, Pod, PodSpec},
    object::Object,
    pod::{node_capacity::is_more, node_name},
    snapshot::Stored,
};
use quorate_proto::kv::txn::Revision;
use serde_json::{Value, json};

use crate::runtime::PodRef;

/// What a pod gets to stop if it does not say.
pub(crate) const GRACE: Duration = Duration::from_secs(30);

/// What a container gets to stop although its hook, or others of its pod, have used up the grace, as in the kubelet.
pub(crate) const LEAST_GRACE: Duration = Duration::from_secs(2);

/// A pod bound to this node.
#[derive(Debug, Clone)]
pub(crate) struct BoundPod {
    pub(crate) reference: PodRef,
    pub(crate) modified: Revision,
    pub(crate) pod: Pod,
    pub(crate) spec: PodSpec,
    /// What it may take of each resource, as a whole.
    pub(crate) limits: Amounts,
    /// `status` as the store has it.
    pub(crate) status: Value,
    /// What it asks for.
    pub(crate) asks: Amounts,
    /// How it was before it asked for more, while it does not have that.
    pub(crate) before: Option<Box<Before>>,
    /// Why it has to wait for more.
    pub(crate) deferred: Option<String>,
    /// By container: of what it is made from, and of all that is written of it, as older versions had it.
    hashes: BTreeMap<String, [String; 2]>,
}

/// A pod with the resources that its node told last.
#[derive(Debug, Clone)]
pub(crate) struct Before {
    spec: PodSpec,
    pub(crate) asks: Amounts,
}

/// Which list of the pod's spec a container is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It must end well before the next one starts.
    Init,
    /// It is started in its turn and goes on beside the others (an init container with `restartPolicy: Always`).
    Sidecar,
    /// One of the pod's own.
    Main,
}

impl BoundPod {
    /// Reads a pod; `None` if it is bound elsewhere, or written by a version whose pods cannot be read here. Such a one can still be deleted:
    /// it is taken for one without containers.
    pub(crate) fn read(stored: &Stored, node: &str) -> Option<Self> {
        let object = &stored.object;
        if node_name(object) != Some(node) {
            return None;
        }
        let pod = match object.view::<Pod>().or_else(|error| to_be_stopped(object).ok_or(error)) {
            Ok(pod) => pod,
            Err(error) => {
                tracing::error!(key = %stored.key, %error, "a pod bound here cannot be read and is left alone");
                return None;
            }
        };
        let hashes = ["initContainers", "containers"]
            .into_iter()
            .filter_map(|list| object.at(&["spec", list])?.as_array())
            .flatten()
            .filter_map(|container| Some((container.get("name")?.as_str()?.to_owned(), fingerprints(container))))
            .collect();
        let asks = Amounts::of_pod(object, "requests");
        Some(Self {
            before: Before::of(object, &asks).map(Box::new),
            asks,
            deferred: None,
            reference: PodRef {
                namespace: object.namespace()?.to_owned(),
                name: object.name().to_owned(),
                uid: object.uid().to_owned(),
            },
            modified: stored.modified,
            spec: pod.spec.clone()?,
            pod,
            limits: Amounts::of_pod(object, "limits"),
            status: object.at(&["status"]).cloned().unwrap_or(Value::Null),
            hashes,
        })
    }

    /// The pod as it goes on while it has to wait for more.
    pub(crate) fn deferred(&self, why: &str) -> Self {
        let mut deferred = Self { deferred: Some(why.to_owned()), ..self.clone() };
        if let Some(before) = &self.before {
            deferred.spec = before.spec.clone();
        }
        deferred
    }

    /// What tells the pod from others, and from what it was before.
    pub(crate) fn version(&self) -> (&str, Revision, Option<&str>) {
        // Without `..`: all else was read from that version of the object, or follows from its having to wait for more.
        let Self {
            reference,
            modified,
            deferred,
            pod: _,
            spec: _,
            limits: _,
            status: _,
            asks: _,
            before: _,
            hashes: _,
        } = self;
        (reference.uid.as_str(), *modified, deferred.as_deref())
    }

    /// The containers in the order they start, each with its stage.
    pub(crate) fn containers(&self) -> impl Iterator<Item = (&Container, Stage)> {
        let init = self.spec.init_containers.iter().flatten().map(|container| {
            let sidecar = container.restart_policy.as_deref() == Some("Always");
            (container, if sidecar { Stage::Sidecar } else { Stage::Init })
        });
        init.chain(self.spec.containers.iter().map(|container| (container, Stage::Main)))
    }

    pub(crate) fn hash(&self, container: &str) -> &str {
        self.hashes.get(container).map_or("", |[made_from, _]| made_from.as_str())
    }

    /// Whether a container with this fingerprint is as the pod has it.
    pub(crate) fn is_made_from(&self, container: &str, hash: &str) -> bool {
        self.hashes.get(container).is_some_and(|known| known.iter().any(|known| known == hash))
    }

    pub(crate) const fn deleting(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }

    /// The pod ended for good: it is never started again.
    pub(crate) fn ended(&self) -> bool {
        matches!(self.status.get("phase").and_then(Value::as_str), Some("Succeeded" | "Failed"))
    }

    /// What the pod gets to stop: the deletion's grace period, or else its own.
    pub(crate) fn grace(&self) -> Duration {
        let metadata = &self.pod.metadata;
        let asked = metadata.deletion_grace_period_seconds.filter(|_| self.deleting());
        let seconds = asked.or(self.spec.termination_grace_period_seconds);
        seconds.and_then(|seconds| u64::try_from(seconds).ok()).map_or(GRACE, Duration::from_secs)
    }

    pub(crate) fn host_network(&self) -> bool {
        self.spec.host_network == Some(true)
    }

    /// Whether a container of this stage that ended is started again.
    pub(crate) fn restarts(&self, stage: Stage, code: i32) -> bool {
        match (self.spec.restart_policy.as_deref().unwrap_or("Always"), stage) {
            (_, Stage::Sidecar) => true,
            ("Never", _) => false,
            ("OnFailure", _) | (_, Stage::Init) => code != 0,
            _ => true,
        }
    }
}

impl Before {
    /// Of a pod that asks for more than its node has told that its containers have.
    fn of(pod: &Object, asks: &Amounts) -> Option<Self> {
        let mut before = pod.clone();
        for (list, told) in [("containers", "containerStatuses"), ("initContainers", "initContainerStatuses")] {
            let told = pod.items(&["status", told]);
            let mut containers = pod.items(&["spec", list]).to_vec();
            for container in &mut containers {
                if let Some(told) = told.iter().find(|told| told.get("name") == container.get("name")) {
                    container["resources"] = told.get("resources").cloned().unwrap_or_else(|| json!({}));
                }
            }
            if !containers.is_empty() {
                before.set(&["spec", list], containers);
            }
        }
        let had = Amounts::of_pod(&before, "requests");
        // Hardly any pod does: only then is it read a second time.
        if is_more(&had, asks) { Some(Self { spec: before.view::<Pod>().ok()?.spec?, asks: had }) } else { None }
    }
}

/// What has to be known of a pod that is to be deleted, whatever else is written of it.
fn to_be_stopped(pod: &Object) -> Option<Pod> {
    pod.deletion_timestamp()?;
    let mut bare = pod.clone();
    bare.set(&["spec"], json!({ "containers": [] }));
    bare.unset(&["status"]);
    bare.view().ok()
}

/// Tells whether a container is to be made anew: equal for equal JSON, whatever it may use, since that changes while it runs.
fn fingerprints(container: &Value) -> [String; 2] {
    let mut made_from = container.clone();
    if let Value::Object(fields) = &mut made_from {
        fields.remove("resources");
    }
    [&made_from, container].map(|value| format!("{:08x}", crc32fast::hash(value.to_string().as_bytes())))
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_proto::kv::txn::{Revision, Versioned};

    use super::*;

    /// A pod as the API would store it, from its spec.
    pub(crate) fn stored(name: &str, spec: Value) -> Stored {
        with_metadata(name, spec, &json!({}), &json!({}))
    }

    pub(crate) fn with_metadata(name: &str, mut spec: Value, metadata: &Value, status: &Value) -> Stored {
        spec["nodeName"] = json!("n1");
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "uid": format!("uid-{name}")}, "spec": spec, "status": status});
        let mut object = Object::from_value(pod).unwrap();
        object.merge(&json!({ "metadata": metadata }));
        let key = quorate_objects::kinds::PODS.key(Some("shop"), name).unwrap();
        let versioned = Versioned { document: object.to_document(), created: Revision(1), modified: Revision(1) };
        Stored::new(key, &versioned).unwrap()
    }

    pub(crate) fn bound(name: &str, spec: Value) -> BoundPod {
        BoundPod::read(&stored(name, spec), "n1").unwrap()
    }

    #[test]
    fn a_pod_bound_to_another_node_is_none_of_ours() {
        assert!(BoundPod::read(&stored("web", json!({"containers": []})), "n2").is_none());
    }

    #[test]
    fn a_changed_image_changes_the_fingerprint_and_a_changed_neighbour_or_limit_does_not() {
        let pod = |image: &str| {
            bound("web", json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": image}]}))
        };
        let (one, two) = (pod("y:1"), pod("y:2"));
        assert_eq!(one.hash("a"), two.hash("a"));
        assert_ne!(one.hash("b"), two.hash("b"));
        let resized = json!({"name": "a", "image": "x", "resources": {"limits": {"cpu": "2"}}});
        assert_eq!(one.hash("a"), bound("web", json!({"containers": [resized]})).hash("a"));
    }

    #[test]
    fn a_deletion_may_shorten_the_grace_period() {
        let spec = json!({"containers": [], "terminationGracePeriodSeconds": 60});
        assert_eq!(bound("web", spec.clone()).grace().as_secs(), 60);
        let metadata = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 1});
        let deleted = with_metadata("web", spec, &metadata, &json!({}));
        assert_eq!(BoundPod::read(&deleted, "n1").unwrap().grace().as_secs(), 1);
    }
}
