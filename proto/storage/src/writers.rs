//! Who writes to a path of a node.
//!
//! A lock file does not work across containers, so two instances of a database corrupt its directory unnoticed.
//! Other programs share a directory on purpose. What tells them apart is whether the writers are the same service.

use std::path::{Path, PathBuf};

use quorate_objects::{
    accessors::PodSpec,
    compose::{ONE_OFF_LABEL, PROJECT_CLAIM, PROJECT_LABEL},
    host_paths::{WrittenPath, written_paths},
    kinds::{DAEMONSETS, DEPLOYMENTS, JOBS, PERSISTENTVOLUMECLAIMS},
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::{Snapshot, Stored},
};
use serde::{Deserialize, Serialize};

use crate::{in_place::InPlace, persistent_volume};

/// A container that can write to a path of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The namespace of its pod.
    pub namespace: String,
    /// The Compose project of which it is a service. The container of `compose run` has none.
    pub project: Option<String>,
    /// The name of the container, which in a project is that of its service.
    pub container: String,
    /// The path, with everything below it.
    pub path: PathBuf,
    /// The name of its image, without the registry and the version.
    image: String,
}

impl Writer {
    /// Returns the writers in a pod or a workload. `place_of` returns the place of a claim in its namespace.
    pub fn all_in(object: &Object, place_of: impl Fn(&str) -> Option<InPlace>) -> Vec<Self> {
        let Some(definition) = PodDefinition::find(object) else { return Vec::new() };
        let spec = PodSpec::new(definition.spec);
        let mut written = written_paths(spec);
        for (container, claim) in written_claims(spec) {
            let paths = place_of(claim).map(|place| place.paths()).unwrap_or_default();
            written.extend(paths.into_iter().map(|path| WrittenPath { container: container.to_owned(), path }));
        }

        let project = object.label(PROJECT_LABEL).filter(|_| object.label(ONE_OFF_LABEL).is_none());
        let to_writer = |WrittenPath { container, path }| {
            let found = spec.containers().find(|found| found.name() == Some(container.as_str()));
            let image = found.and_then(|found| found.as_json()["image"].as_str()).unwrap_or_default();
            Self {
                namespace: object.namespace().unwrap_or_default().to_owned(),
                project: project.map(str::to_owned),
                image: image_name(image).to_owned(),
                container,
                path,
            }
        };
        written.into_iter().map(to_writer).collect()
    }

    /// Returns whether it writes to `path` or below. One that mounts a parent, such as a file browser, does not count.
    #[must_use]
    pub fn writes_within(&self, path: &Path) -> bool {
        self.path.starts_with(path)
    }

    /// Returns whether `other` is the same service in another project.
    #[must_use]
    pub fn is_duplicate_of(&self, other: &Self) -> bool {
        let are_services = self.project.is_some() && other.project.is_some();
        let is_same_project = self.namespace == other.namespace && self.project == other.project;
        let has_same_image = self.image == other.image || (self.is_built() && other.is_built());
        are_services && !is_same_project && self.container == other.container && has_same_image
    }

    /// An image that a project builds is named after the project.
    fn is_built(&self) -> bool {
        self.project
            .as_ref()
            .is_some_and(|project| self.image.strip_prefix(project).is_some_and(|it| it.starts_with('-')))
    }
}

/// Returns the writers on a node, each with its pod. A pod that is being deleted still writes.
#[must_use]
pub fn on_node<'a>(snapshot: &'a Snapshot, node: &'a str) -> Vec<(&'a Stored, Writer)> {
    let mut writers = Vec::new();
    for stored in snapshot.pods_on_node(node).filter(|stored| !stored.object.as_pod().is_finished()) {
        let pod = stored.object.unparsed();
        // A claim with invalid annotations has no place that a pod could write to.
        let place_of =
            |name: &str| InPlace::of(&snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name)?.object).ok()?;
        let stored: &Stored = stored;
        writers.extend(Writer::all_in(&pod, place_of).into_iter().map(|writer| (stored, writer)));
    }
    writers
}

/// Returns the warning for a workload with at most one replica that gets several, if they would write to the same data.
/// `is_shared` tells whether a claim is meant for several nodes.
pub fn scaling_warning(workload: &Object, is_shared: impl Fn(&str) -> bool) -> Option<String> {
    let spec = PodSpec::new(PodDefinition::find(workload)?.spec);
    let path = written_paths(spec).into_iter().next().map(|written| written.path.display().to_string());
    let claim = written_claims(spec).find(|(_, claim)| !is_shared(claim)).map(|(_, claim)| format!("volume {claim}"));
    let (name, data) = (workload.name(), path.or(claim)?);
    Some(format!("all replicas of {name} write to {data}, which corrupts the files of a database"))
}

/// Iterates over the names of each container and of the claims that it can write to.
fn written_claims(spec: PodSpec<'_>) -> impl Iterator<Item = (&str, &str)> {
    spec.containers().flat_map(move |container| {
        container.volume_mounts().filter(|mount| !mount.read_only()).filter_map(move |mount| {
            let source =
                &spec.volumes().find(|volume| volume.name() == mount.name())?.as_json()["persistentVolumeClaim"];
            Some((container.name()?, source["claimName"].as_str().filter(|_| source["readOnly"] != true)?))
        })
    })
}

fn image_name(reference: &str) -> &str {
    let name = reference.rsplit('/').next().unwrap_or(reference);
    name.split([':', '@']).next().unwrap_or(name)
}

/// A writer of a Compose project, running or stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectWriter {
    /// The writer.
    pub writer: Writer,
    /// The node that has the project's data, if that is known.
    pub node: Option<String>,
}

/// Returns the writers of all Compose projects.
#[must_use]
pub fn of_projects(snapshot: &Snapshot) -> Vec<ProjectWriter> {
    let project_node = |namespace: &str| {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), PROJECT_CLAIM)?;
        persistent_volume::node_name(&snapshot.named_volume(&claim.object)?.object).map(str::to_owned)
    };
    let workloads = [&DEPLOYMENTS, &DAEMONSETS, &JOBS].into_iter().flat_map(|kind| snapshot.list(kind));
    let of_projects = workloads.filter(|stored| stored.object.label(PROJECT_LABEL).is_some());
    let writers = of_projects.flat_map(|stored| Writer::all_in(&stored.object, |_| None));
    writers.map(|writer| ProjectWriter { node: project_node(&writer.namespace), writer }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(project: &str, service: &str, image: &str, volume: &Value) -> Object {
        let container =
            json!({"name": service, "image": image, "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        let mut volume = volume.clone();
        volume["name"] = json!("data");
        let metadata = json!({"name": service, "namespace": project, "labels": {PROJECT_LABEL: project}});
        let spec = json!({"containers": [container], "volumes": [volume]});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})).unwrap()
    }

    fn writer(project: &str, service: &str, image: &str) -> Writer {
        Writer::all_in(&pod(project, service, image, &json!({"hostPath": {"path": "/srv/data"}})), |_| None).remove(0)
    }

    #[test]
    fn only_the_same_service_of_another_project_is_a_duplicate() {
        let original = writer("shop", "db", "postgres:16");
        assert!(writer("store", "db", "docker.io/library/postgres:17@sha256:00").is_duplicate_of(&original));
        assert!(writer("store", "db", "store-db:latest").is_duplicate_of(&writer("shop", "db", "shop-db")));
        assert!(writer("uptime", "app", "uptime-kuma:1").is_duplicate_of(&writer("kuma", "app", "uptime-kuma:1")));
        for other in [
            writer("shop", "db", "postgres:16"),
            writer("store", "dump", "postgres:16"),
            writer("store", "db", "rclone"),
        ] {
            assert!(!other.is_duplicate_of(&original), "{other:?}");
        }
    }

    #[test]
    fn mount_of_a_claim_in_place_writes_to_its_directory() {
        let pod = pod("shop", "db", "postgres", &json!({"persistentVolumeClaim": {"claimName": "db"}}));
        let writers = Writer::all_in(&pod, |_| InPlace::parse("/srv/db", None).ok());
        assert!(writers[0].writes_within(Path::new("/srv")) && !writers[0].writes_within(Path::new("/srv/db/wal")));
    }

    #[test]
    fn scaling_is_a_danger_only_with_data_that_is_not_meant_to_be_shared() {
        let warning = |volume: Value| scaling_warning(&pod("shop", "db", "postgres", &volume), |claim| claim == "nas");
        assert!(warning(json!({"hostPath": {"path": "/srv/data"}})).unwrap().contains("/srv/data"));
        assert!(warning(json!({"persistentVolumeClaim": {"claimName": "db"}})).unwrap().contains("volume db"));
        assert_eq!(warning(json!({"persistentVolumeClaim": {"claimName": "db", "readOnly": true}})), None);
        assert_eq!(warning(json!({"persistentVolumeClaim": {"claimName": "nas"}})), None);
        assert_eq!(warning(json!({"hostPath": {"path": "/var/run/docker.sock"}})), None);
        assert_eq!(warning(json!({"emptyDir": {}})), None);
    }
}
