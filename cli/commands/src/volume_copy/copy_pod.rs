//! The temporary pod through which files are copied to and from claims.
//!
//! The pod runs no program. The engine copies files to and from a container that has failed to
//! start, and only then does the node keep their owners. There are three containers:
//!
//! | Container | Purpose |
//! |---|---|
//! | `image` | Shows the image's files. The engine locks a container during a copy, so it cannot be the next one. |
//! | `volumes` | Mounts the claims. |
//! | `hold` | Is never created, so the pod never finishes and its volumes stay mounted. |

use std::collections::BTreeSet;

use quorate_client::{error::CliError, follower::Pace, output::progress::Progress, session::Session};
use quorate_compose::dns_label;
use quorate_objects::{
    compose::{COPY_PROGRAM, POPULATION_SOURCE},
    json_list::items,
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::transfer::RemoteDirectory;

/// An image that cannot exist, because the domain `invalid` is reserved.
pub const ABSENT_IMAGE: &str = "quorate.invalid/stopped:0";

const IMAGE_CONTAINER: &str = "image";
const VOLUMES_CONTAINER: &str = "volumes";

/// The start of the path at which a claim is mounted. An upload needs it directly below the root.
const MOUNT_PREFIX: &str = "/.quorate-volume-";

/// Maximum length of a claim's name in its mount path.
const MAX_MOUNT_NAME: usize = 200;

/// The fields of the service's pod that decide its node or its access to the image. The copy pod is
/// the first to use the claims, so it decides the node to which they are bound.
const INHERITED_FIELDS: [&str; 6] =
    ["imagePullSecrets", "nodeName", "nodeSelector", "priorityClassName", "serviceAccountName", "tolerations"];

/// The user `nobody`. Any user but root satisfies the restricted Pod Security level.
const UNPRIVILEGED_USER: u32 = 65_534;

/// The definition of a copy pod.
pub struct CopyPod {
    /// The pod to create.
    pub manifest: Value,
    namespace: String,
    name: String,
    /// The names of the mounted claims, for messages.
    subject: String,
    /// The claim that must not be deleted or replaced while the pod starts.
    pub(crate) required_claim: Option<Object>,
}

/// The pod whose placement, image and resources a copy pod takes.
#[derive(Debug, Clone, Copy)]
pub struct PodModel<'a> {
    /// The pod's spec.
    pub spec: &'a Value,
    /// The container that mounts the claims.
    pub container: &'a str,
    /// Whether such pods already reserve their resources.
    pub is_running: bool,
}

impl CopyPod {
    /// Builds the pod that mounts `claims`, all of which are volumes of `model`.
    pub fn new(namespace: &str, name: String, model: PodModel<'_>, claims: &[&str]) -> Self {
        let claims: BTreeSet<&str> = claims.iter().copied().collect();
        let manifest = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "namespace": namespace, "annotations": {POPULATION_SOURCE: "pod"}},
            "spec": pod_spec(model.spec, model.container, &claims, model.is_running),
        });
        let subject = Vec::from_iter(claims).join(", ");
        Self { manifest, namespace: namespace.to_owned(), name, subject, required_claim: None }
    }

    /// Mounts the claims read-only, which lets the pod start on a claim that is being deleted.
    pub(crate) fn make_read_only(&mut self) {
        for container in self.manifest["spec"]["containers"].as_array_mut().into_iter().flatten() {
            for mount in container.get_mut("volumeMounts").and_then(Value::as_array_mut).into_iter().flatten() {
                mount["readOnly"] = json!(true);
            }
        }
    }

    /// Mounts a directory of the pod's node in place of a claim, and returns it.
    pub fn mount_host_directory(&mut self, path: &str) -> RemoteDirectory {
        const NAME: &str = "host";
        let spec = &mut self.manifest["spec"];
        if let Some(volumes) = spec["volumes"].as_array_mut() {
            volumes.push(json!({"name": NAME, "hostPath": {"path": path, "type": "Directory"}}));
        }
        let containers = spec["containers"].as_array_mut().into_iter().flatten();
        for container in containers.filter(|container| container["name"] == VOLUMES_CONTAINER) {
            container["volumeMounts"] = json!([{"name": NAME, "mountPath": mount_path(NAME)}]);
        }
        self.volume(NAME)
    }

    /// Returns the pod's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a directory of the image.
    pub fn image_directory(&self, path: &str) -> RemoteDirectory {
        self.directory(IMAGE_CONTAINER, path.to_owned())
    }

    /// Returns the root of a claim.
    pub fn volume(&self, claim: &str) -> RemoteDirectory {
        self.directory(VOLUMES_CONTAINER, mount_path(claim))
    }

    fn directory(&self, container: &str, path: String) -> RemoteDirectory {
        RemoteDirectory {
            namespace: self.namespace.clone(),
            pod: self.name.clone(),
            container: container.to_owned(),
            path,
        }
    }

    /// Waits until files can be copied, and prints each new obstacle.
    pub async fn wait_until_usable(&self, session: &mut Session<'_>, deadline: Instant) -> Result<(), CliError> {
        let subject = &self.subject;
        let _progress = Progress::spinner(&format!("Preparing volume {subject}"));
        let mut reported: Option<String> = None;
        let pace = Pace::start();
        loop {
            let pod = session.get(&PODS, &self.name, ReadConsistency::Linearizable).await?;
            if let Some(claim) = &self.required_claim {
                Box::pin(check_claim_remains(session, claim, &format!("failed to prepare volume {subject}"))).await?;
            }
            match readiness(&pod) {
                Readiness::Usable => return Ok(()),
                Readiness::Failed(cause) => {
                    let what = format!("failed to prepare volume {subject}");
                    return Err(ApiError::new(Reason::Conflict, what, cause).into());
                }
                Readiness::Waiting(Some(obstacle)) if reported.as_deref() != Some(obstacle) => {
                    writeln!(session.console.err, "volume {subject}: {obstacle}")?;
                    reported = Some(obstacle.to_owned());
                }
                Readiness::Waiting(_) => {}
            }
            if Instant::now() >= deadline {
                let because = reported.as_deref().unwrap_or("its node has not created the containers that fill it");
                let what = format!("timed out preparing volume {subject}");
                let error = ApiError::new(Reason::Timeout, what, because);
                let hint = format!("`quorate explain why pod/{} -n {}` shows the cause", self.name, self.namespace);
                return Err(error.hint(hint).into());
            }
            pace.pause().await;
        }
    }
}

/// Fails if a claim is gone. A pod names its claims, so it would take a new and empty one of the same name.
pub(crate) async fn check_claim_remains(session: &Session<'_>, claim: &Object, what: &str) -> Result<(), ApiError> {
    match session.find(&PERSISTENTVOLUMECLAIMS, claim.name()).await? {
        Some(stored) if stored.uid() == claim.uid() => Ok(()),
        _ => Err(ApiError::new(Reason::Conflict, what, "the claim was deleted meanwhile")),
    }
}

fn mount_path(claim: &str) -> String {
    // A claim's name can be as long as a whole file name.
    let name = if claim.len() > MAX_MOUNT_NAME { dns_label(claim) } else { claim.to_owned() };
    format!("{MOUNT_PREFIX}{name}")
}

fn pod_spec(template: &Value, container: &str, populated: &BTreeSet<&str>, is_running: bool) -> Value {
    // The pod lists all claims of the service, so that they are bound to one node.
    let claims: BTreeSet<&str> = items(&template["volumes"])
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
        .collect();
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    for (index, claim) in claims.into_iter().enumerate() {
        let name = format!("claim-{index}");
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": claim}}));
        if populated.contains(claim) {
            mounts.push(json!({"name": name, "mountPath": mount_path(claim)}));
        }
    }

    let original = items(&template["containers"]).iter().find(|it| it["name"] == container).unwrap_or(&Value::Null);
    let mut image_container = inert_container(IMAGE_CONTAINER, original);
    if let Some(resources) = original.get("resources").filter(|_| !is_running) {
        // The node must have room for the service, which cannot leave it afterwards.
        image_container["resources"] = resources.clone();
    }
    let mut volumes_container = inert_container(VOLUMES_CONTAINER, original);
    volumes_container["volumeMounts"] = json!(mounts);
    let mut hold_container = inert_container("hold", original);
    hold_container["image"] = json!(ABSENT_IMAGE);
    hold_container["imagePullPolicy"] = json!("Never");

    let mut spec = json!({
        "automountServiceAccountToken": false,
        "containers": [image_container, volumes_container, hold_container],
        "enableServiceLinks": false,
        "restartPolicy": "Never",
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": UNPRIVILEGED_USER,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "terminationGracePeriodSeconds": 1,
        "volumes": volumes,
    });
    for field in INHERITED_FIELDS {
        if let Some(value) = template.get(field) {
            spec[field] = value.clone();
        }
    }
    if let Some(affinity) = template["affinity"].get("nodeAffinity") {
        spec["affinity"] = json!({"nodeAffinity": affinity});
    }
    spec
}

/// Returns a container of the service's image whose program does not exist.
fn inert_container(name: &str, original: &Value) -> Value {
    let mut container = json!({
        "name": name,
        "image": original["image"],
        "command": [COPY_PROGRAM],
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    if let Some(policy) = original.get("imagePullPolicy") {
        container["imagePullPolicy"] = policy.clone();
    }
    // A quota rejects a container that omits a resource which it counts.
    for resource in ["cpu", "memory"] {
        if original["resources"]["requests"].get(resource).is_some() {
            container["resources"]["requests"][resource] = json!("0");
        }
        if let Some(limit) = original["resources"]["limits"].get(resource) {
            container["resources"]["requests"][resource] = json!("0");
            container["resources"]["limits"][resource] = limit.clone();
        }
    }
    container
}

#[derive(Debug, PartialEq, Eq)]
enum Readiness<'a> {
    Usable,
    /// With the obstacle, if there is one.
    Waiting(Option<&'a str>),
    Failed(&'a str),
}

fn readiness(pod: &Object) -> Readiness<'_> {
    if pod.is_terminating() || pod.as_pod().is_finished() {
        return Readiness::Failed(pod.as_pod().status().message().unwrap_or("the pod that fills it was stopped"));
    }
    let scheduled = pod.as_pod().status().condition("PodScheduled");
    if let Some(condition) = scheduled.filter(|condition| condition.status() == Some("False")) {
        return Readiness::Waiting(condition.message());
    }
    for container in [IMAGE_CONTAINER, VOLUMES_CONTAINER] {
        let status = pod.as_pod().status().container_statuses().find(|status| status.name() == Some(container));
        let Some(status) = status else { return Readiness::Waiting(None) };
        if status.state().terminated().is_some() {
            continue;
        }
        let Some(waiting) = status.state().waiting() else { return Readiness::Waiting(None) };
        let message = waiting.message().filter(|message| !message.is_empty());
        return match waiting.reason() {
            // The start is meant to fail.
            Some("RunContainerError") => continue,
            Some(reason @ ("ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName")) => {
                Readiness::Failed(message.unwrap_or(reason))
            }
            _ => Readiness::Waiting(message),
        };
    }
    Readiness::Usable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_is_placed_like_the_service_and_mounts_only_the_populated_claims() {
        let claim = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let resources = json!({"requests": {"memory": "1Gi"}});
        let template = json!({
            "affinity": {"nodeAffinity": {"a": 1}, "podAntiAffinity": {"b": 2}},
            "containers": [{"name": "vpn", "image": "vpn:1"}, {"name": "db", "image": "db:1", "resources": resources}],
            "hostNetwork": true,
            "volumes": [claim("data"), claim("logs"), {"name": "host", "hostPath": {"path": "/srv"}}],
        });
        let spec = pod_spec(&template, "db", &BTreeSet::from(["logs"]), false);
        assert_eq!(spec["affinity"], json!({"nodeAffinity": {"a": 1}}));
        assert_eq!(spec.get("hostNetwork"), None);
        assert_eq!(items(&spec["volumes"]).len(), 2);
        assert_eq!(spec["containers"][0]["image"], "db:1");
        assert_eq!(spec["containers"][0]["resources"], resources);
        let mounts = json!([{"name": "claim-1", "mountPath": "/.quorate-volume-logs"}]);
        assert_eq!(spec["containers"][1]["volumeMounts"], mounts);

        let beside_service = pod_spec(&template, "db", &BTreeSet::from(["logs"]), true);
        assert_eq!(beside_service["containers"][0]["resources"], json!({"requests": {"memory": "0"}}));
    }

    #[test]
    fn pod_is_usable_when_both_containers_have_failed_to_start() {
        let terminated = json!({"terminated": {"exitCode": 127}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason, "message": "why"}});
        for (state, expected) in [
            (terminated.clone(), Readiness::Usable),
            (waiting("ContainerCreating"), Readiness::Waiting(Some("why"))),
            (waiting("RunContainerError"), Readiness::Usable),
            (waiting("ImagePullBackOff"), Readiness::Failed("why")),
        ] {
            let statuses = json!([
                {"name": "image", "state": terminated},
                {"name": "volumes", "state": state},
                {"name": "hold", "state": waiting("ErrImageNeverPull")},
            ]);
            let status = json!({"phase": "Pending", "containerStatuses": statuses});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "status": status});
            assert_eq!(readiness(&Object::from_value(pod).unwrap()), expected);
        }
    }
}
