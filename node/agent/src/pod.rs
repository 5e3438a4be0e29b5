//! A pod bound to this node, decoded once per object revision.
//!
//! Invariant: container hashes are computed from the stored JSON, not from a typed view, so a newer
//! binary does not restart the containers that an older one created.

pub(crate) mod cgroup_limits;
pub(crate) mod copy_rights;
pub(crate) mod env;
pub(crate) mod expansion;
pub(crate) mod interrupted_exit;
pub(crate) mod observed;
pub(crate) mod resize;
pub(crate) mod run_as;
pub(crate) mod source;
pub(crate) mod source_error;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    accessors::{self, PodStatus},
    compose::SERVICE_LABEL,
    k8s::api::core::v1::{Container, Pod, PodSpec, Volume},
    k8s::apimachinery::pkg::apis::meta::v1::ObjectMeta,
    meta::resource_list::ResourceList,
    object::Object,
    pod::{
        container_options::{OptionsError, PodDefinition, PodOptions},
        features::PodFeatures,
        host_port::{HostPort, host_ports},
        node_capacity::is_increase,
        run_state,
    },
    snapshot::Stored,
};
use quorate_proto::kv::txn::Revision;
use quorate_runtime::PodRef;
use serde_json::{Value, json};

/// Default `terminationGracePeriodSeconds`.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(30);

/// Minimum grace period for a container after hooks or other containers have used up the pod's, as
/// in the kubelet.
pub(crate) const MIN_GRACE: Duration = Duration::from_secs(2);

/// A pod bound to this node.
#[derive(Debug, Clone)]
pub(crate) struct BoundPod {
    pub(crate) reference: PodRef,
    pub(crate) created: Revision,
    pub(crate) modified: Revision,
    pub(crate) metadata: ObjectMeta,
    pub(crate) spec: PodSpec,
    /// The container options. They can be invalid in a pod that a release before 0.3 stored.
    pub(crate) options: Result<PodOptions, OptionsError>,
    /// The ephemeral containers, each with its `targetContainerName`.
    ephemeral: Vec<(Container, Option<String>)>,
    /// The pod's total resource limits.
    pub(crate) limits: ResourceList,
    pub(crate) host_ports: BTreeSet<HostPort>,
    /// The features that the pod needs from its node.
    pub(crate) features: PodFeatures,
    /// The stored `status`.
    pub(crate) status: Value,
    /// The pod's total resource requests.
    pub(crate) requests: ResourceList,
    /// The currently allocated resources, while a resize that increases requests is pending.
    pub(crate) pre_resize: Option<Box<PreResize>>,
    /// The reason why the resize is deferred.
    pub(crate) deferred: Option<String>,
    /// Two hashes per container: without `resources`, and of the complete definition as older
    /// releases computed it.
    hashes: BTreeMap<String, [String; 2]>,
}

/// A pod's spec and requests with the resources that the node last reported.
#[derive(Debug, Clone)]
pub(crate) struct PreResize {
    spec: PodSpec,
    pub(crate) requests: ResourceList,
}

/// The kind of a container within its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// An init container, which must succeed before the next container starts.
    Init,
    /// An init container with `restartPolicy: Always`, which starts in order and keeps running.
    Sidecar,
    /// An app container.
    Main,
    /// A debugging container that was added to the running pod. It never restarts, and affects
    /// neither the phase nor the readiness of the pod.
    Ephemeral,
}

/// Returns the names in a container's `volumeMounts` and `volumeDevices`.
pub(crate) fn volume_names(container: &Container) -> impl Iterator<Item = &str> {
    let mounts = container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str());
    let devices = container.volume_devices.iter().flatten().map(|device| device.name.as_str());
    mounts.chain(devices)
}

impl BoundPod {
    /// Decodes a pod. Returns `None` if it is bound to another node or was written by a release
    /// that this one cannot decode.
    ///
    /// An undecodable pod that is being deleted is treated as a pod without containers, so that the
    /// deletion completes.
    pub(crate) fn from_stored(stored: &Stored, node: &str) -> Option<Self> {
        // Read a copy, so that the snapshot does not keep the parsed form too. Unlike `unparsed`, a
        // clone shares a parsed form that exists already, which saves parsing it again.
        let object = &stored.object.clone();
        if object.as_pod().node_name() != Some(node) {
            return None;
        }
        let pod = match object.view::<Pod>().or_else(|error| minimal_deleted_pod(object).ok_or(error)) {
            Ok(pod) => pod,
            Err(error) => {
                tracing::error!(key = %stored.key, %error, "failed to decode a pod bound to this node; skipping it");
                return None;
            }
        };
        let hashes = object
            .as_pod()
            .spec()
            .all_containers()
            .chain(object.as_pod().spec().ephemeral_containers())
            .filter_map(|container| Some((container.name()?.to_owned(), fingerprints(container.as_json()))))
            .collect();
        let ephemeral = object.items(&["spec", "ephemeralContainers"]).iter().filter_map(|container| {
            let target = container["targetContainerName"].as_str().filter(|name| !name.is_empty());
            Some((serde_json::from_value(container.clone()).ok()?, target.map(str::to_owned)))
        });
        let requests = ResourceList::from_pod(object, "requests");
        Some(Self {
            pre_resize: PreResize::from_pod(object, &requests).map(Box::new),
            requests,
            options: PodDefinition::find(object).map_or_else(|| Ok(PodOptions::default()), |found| found.options()),
            ephemeral: ephemeral.collect(),
            deferred: None,
            reference: PodRef {
                namespace: object.namespace()?.to_owned(),
                name: object.name().to_owned(),
                uid: object.uid().to_owned(),
            },
            created: stored.created,
            modified: stored.modified,
            host_ports: host_ports(object),
            features: PodFeatures::required_by(object.as_pod().spec()),
            spec: pod.spec?,
            metadata: pod.metadata,
            limits: ResourceList::from_pod(object, "limits"),
            status: object.as_pod().status().as_json().clone(),
            hashes,
        })
    }

    /// Returns the pod with its current resources, for use while its resize is deferred.
    pub(crate) fn with_deferred_resize(&self, why: &str) -> Self {
        let mut deferred = Self { deferred: Some(why.to_owned()), ..self.clone() };
        if let Some(before) = &self.pre_resize {
            deferred.spec = before.spec.clone();
        }
        deferred
    }

    /// Returns a key that identifies this pod and its current version.
    pub(crate) fn version(&self) -> (&str, Revision, Option<&str>) {
        // Destructured without `..` so that new fields are considered here. The others derive from
        // the object revision or from `deferred`.
        let Self {
            reference,
            modified,
            deferred,
            created: _,
            host_ports: _,
            features: _,
            metadata: _,
            spec: _,
            options: _,
            ephemeral: _,
            limits: _,
            status: _,
            requests: _,
            pre_resize: _,
            hashes: _,
        } = self;
        (reference.uid.as_str(), *modified, deferred.as_deref())
    }

    /// Returns the containers in start order, each with its stage.
    pub(crate) fn containers(&self) -> impl Iterator<Item = (&Container, Stage)> {
        let init = self.spec.init_containers.iter().flatten().map(|container| {
            let sidecar = container.restart_policy.as_deref() == Some("Always");
            (container, if sidecar { Stage::Sidecar } else { Stage::Init })
        });
        let ephemeral = self.ephemeral.iter().map(|(container, _)| (container, Stage::Ephemeral));
        init.chain(self.spec.containers.iter().map(|container| (container, Stage::Main))).chain(ephemeral)
    }

    /// Returns whether any container lists a volume in `volumeMounts` or `volumeDevices`.
    pub(crate) fn uses_volume(&self, name: &str) -> bool {
        self.containers().any(|(container, _)| volume_names(container).any(|used| used == name))
    }

    /// Returns the volumes that a container uses. The kubelet sets up no others, so a missing source of
    /// an unused volume does not block the pod.
    pub(crate) fn used_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.spec.volumes.iter().flatten().filter(|volume| self.uses_volume(&volume.name))
    }

    /// Returns whether the volume with this name is an image volume.
    pub(crate) fn is_image_volume(&self, name: &str) -> bool {
        self.spec.volumes.iter().flatten().any(|volume| volume.name == name && volume.image.is_some())
    }

    /// Returns whether a container is expected to exit. A restart policy alone does not say so, because
    /// servers use `Never` and `OnFailure` too.
    pub(crate) fn runs_to_completion(&self, container: &str) -> bool {
        let mut owners = self.metadata.owner_references.iter().flatten();
        let is_of_job = owners.any(|owner| owner.api_version == "batch/v1" && owner.kind == "Job");
        let completes = |stage: Stage| stage == Stage::Init || (stage == Stage::Main && is_of_job);
        self.containers().any(|(of, stage)| of.name == container && completes(stage))
    }

    /// Returns the container whose process namespace an ephemeral container joins.
    pub(crate) fn target_of(&self, container: &str) -> Option<&str> {
        self.ephemeral.iter().find(|(ephemeral, _)| ephemeral.name == container)?.1.as_deref()
    }

    pub(crate) fn hash(&self, container: &str) -> &str {
        self.hashes.get(container).map_or("", |[made_from, _]| made_from.as_str())
    }

    /// Returns whether `hash` matches the container's current definition.
    pub(crate) fn matches_hash(&self, container: &str, hash: &str) -> bool {
        self.hashes.get(container).is_some_and(|known| known.iter().any(|known| known == hash))
    }

    pub(crate) const fn is_deleting(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Returns whether the pod is in a terminal phase and never runs again.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(PodStatus::new(&self.status).phase(), Some("Succeeded" | "Failed"))
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns whether the containers must stay stopped while the pod stays on this node.
    pub(crate) fn is_stopped(&self) -> bool {
        self.annotation(run_state::STOPPED).is_some()
    }

    /// Returns whether the running containers must be frozen.
    pub(crate) fn is_paused(&self) -> bool {
        self.annotation(run_state::PAUSED).is_some() && !self.is_stopped()
    }

    /// Returns whether a restarted container keeps its files, as those of Compose do under Docker. A new
    /// user namespace would see them with other owners.
    pub(crate) fn keeps_files(&self) -> bool {
        self.is_of_compose() && self.spec.host_users != Some(false)
    }

    pub(crate) fn is_of_compose(&self) -> bool {
        self.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(SERVICE_LABEL))
    }

    /// Returns the grace period of the deletion if there is one, or else the pod's own, which a stop may shorten.
    pub(crate) fn grace(&self) -> Duration {
        let metadata = &self.metadata;
        let requested = metadata.deletion_grace_period_seconds.filter(|_| self.is_deleting());
        let seconds = requested.or(self.spec.termination_grace_period_seconds);
        let grace = seconds.and_then(|seconds| u64::try_from(seconds).ok()).map_or(DEFAULT_GRACE, Duration::from_secs);
        let of_stop = self.annotation(run_state::STOPPED).and_then(|seconds| seconds.parse().ok());
        of_stop.map_or(grace, |seconds| grace.min(Duration::from_secs(seconds)))
    }

    pub(crate) fn host_network(&self) -> bool {
        self.spec.host_network == Some(true)
    }

    /// Returns whether an app container stays stopped after a successful exit, while its pod stays
    /// in the phase `Running`.
    pub(crate) fn stays_completed(&self, container: &str) -> bool {
        let always_restarts = matches!(self.spec.restart_policy.as_deref(), None | Some("Always"));
        always_restarts && self.options.as_ref().is_ok_and(|options| options.stays_completed(container))
    }

    /// Returns whether a container is restarted after exiting with `code`.
    pub(crate) fn restarts(&self, container: &str, stage: Stage, code: i32) -> bool {
        match (self.spec.restart_policy.as_deref().unwrap_or("Always"), stage) {
            (_, Stage::Sidecar) => true,
            ("Never", _) | (_, Stage::Ephemeral) => false,
            ("OnFailure", _) | (_, Stage::Init) => code != 0,
            _ => code != 0 || !self.stays_completed(container),
        }
    }
}

impl PreResize {
    /// Returns `Some` if the pod requests more than its container statuses report.
    fn from_pod(pod: &Object, requests: &ResourceList) -> Option<Self> {
        let mut before = pod.clone();
        let (spec, status) = (pod.as_pod().spec(), pod.as_pod().status());
        for (list, containers, statuses) in [
            ("containers", spec.containers(), status.container_statuses()),
            ("initContainers", spec.init_containers(), status.init_container_statuses()),
        ] {
            let with_reported_resources = |container: accessors::Container<'_>| {
                let mut json = container.as_json().clone();
                if let Some(status) = statuses.clone().find(|status| status.name() == container.name()) {
                    json["resources"] = status.resources().cloned().unwrap_or_else(|| json!({}));
                }
                json
            };
            let containers: Vec<_> = containers.map(with_reported_resources).collect();
            if containers != pod.items(&["spec", list]) {
                before.set(&["spec", list], containers);
            }
        }
        if before == *pod {
            return None;
        }
        let allocated = ResourceList::from_pod(&before, "requests");
        // Decode the pod a second time only in this rare case.
        if is_increase(&allocated, requests) {
            Some(Self { spec: before.view::<Pod>().ok()?.spec?, requests: allocated })
        } else {
            None
        }
    }
}

/// Returns the minimal view of a deleted pod that is needed to terminate it.
fn minimal_deleted_pod(pod: &Object) -> Option<Pod> {
    pod.deletion_timestamp()?;
    let mut bare = pod.clone();
    bare.set(&["spec"], json!({ "containers": [] }));
    bare.unset(&["status"]);
    bare.view().ok()
}

/// Returns the hashes that decide whether a container must be recreated.
///
/// Equal JSON gives equal hashes. The first hash excludes `resources`, which can be resized in
/// place.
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

    /// Returns a stored pod with the given spec.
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
        BoundPod::from_stored(&stored(name, spec), "n1").unwrap()
    }

    #[test]
    fn pod_bound_to_another_node_is_ignored() {
        assert!(BoundPod::from_stored(&stored("web", json!({"containers": []})), "n2").is_none());
    }

    #[test]
    fn hash_depends_on_image_but_not_on_siblings_or_limits() {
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
    fn deletion_can_shorten_grace_period() {
        let spec = json!({"containers": [], "terminationGracePeriodSeconds": 60});
        assert_eq!(bound("web", spec.clone()).grace().as_secs(), 60);
        let metadata = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 1});
        let deleted = with_metadata("web", spec, &metadata, &json!({}));
        assert_eq!(BoundPod::from_stored(&deleted, "n1").unwrap().grace().as_secs(), 1);
    }

    /// An upgraded node would replace every container whose hash has changed.
    #[test]
    fn container_hash_is_stable() {
        let app = json!({
            "name": "app", "image": "registry.example.com/web:1.2", "imagePullPolicy": "IfNotPresent",
            "command": ["serve", "--port=8080"], "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
            "env": [{"name": "MODE", "value": "fast"}], "resources": {"limits": {"memory": "64Mi"}},
            "terminationMessagePath": "/dev/termination-log",
        });
        let pod = bound("web", json!({"containers": [app]}));
        assert_eq!(pod.hash("app"), "22c5e954");
        assert!(pod.matches_hash("app", "ebdb387e"), "some releases included resources in the hash");
    }
}
