//! The volumes in place and the published ports that a namespace keeps at the level `baseline`.
//!
//! The leader records them in an annotation of the Namespace while that is unrestricted. From then on only an
//! administrator changes the annotation. A later deployment cannot extend it, because it reads objects that the
//! namespace's editors write.
//!
//! Invariant: no recorded path is inside a writable one, and only exact paths match. A node follows symbolic links,
//! so a pod that can replace a part of a path could mount any directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use quorate_objects::{
    compose::{PROJECT_LABEL, is_project_claim},
    host_paths::holds_data,
    kinds::{
        CRONJOBS, DAEMONSETS, DEPLOYMENTS, JOBS, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, REPLICASETS,
        REPLICATIONCONTROLLERS, STATEFULSETS,
    },
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_storage::{in_place::InPlace, persistent_volume};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{SecurityLevel, Violations, containers, items};

/// The annotation of a Namespace that holds its [`Exceptions`] as JSON.
pub const EXCEPTIONS: &str = "quorate.dev/pod-security-exceptions";

/// Directories whose contents a node runs, or that hold its keys.
const NODE_DIRECTORIES: [&str; 8] =
    ["/bin", "/boot", "/etc", "/lib64", "/sbin", "/usr", "/var/lib/quorate", "/var/spool"];

/// The host paths and host ports that the pods of one namespace may use at the level `baseline`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Exceptions {
    /// The paths of volumes in place that pods may write to.
    paths: BTreeSet<PathBuf>,
    read_only_paths: BTreeSet<PathBuf>,
    /// Each as `ADDRESS:PORT/PROTOCOL`.
    ports: BTreeSet<String>,
}

impl Exceptions {
    /// Returns the exceptions of a Namespace that enforces `level`. An unreadable annotation allows nothing.
    #[must_use]
    pub fn at_level(level: SecurityLevel, namespace: &Object) -> Self {
        let text = namespace.annotation(EXCEPTIONS).filter(|_| level == SecurityLevel::Baseline);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the exceptions that the claims and the Compose projects of a namespace need, except for the paths
    /// that would give control of a node.
    #[must_use]
    pub fn in_use(snapshot: &Snapshot, namespace: &str) -> Self {
        let mut found = Self::default();
        // Whether a container can write to each mounted host path.
        let mut is_written: BTreeMap<&Path, bool> = BTreeMap::new();
        for workload in workloads(snapshot, namespace) {
            let Some(PodDefinition { spec, .. }) = PodDefinition::find(workload) else { continue };
            for volume in items(spec, "volumes") {
                if let Some(path) = host_path(volume) {
                    *is_written.entry(path).or_default() |= writes_to(spec, volume);
                }
            }
            if workload.label(PROJECT_LABEL).is_some() {
                found.ports.extend(containers(spec).flat_map(|it| items(it, "ports")).filter_map(host_port));
            }
        }
        // The users of the outer path could replace the inner one with a link to any path of the node.
        let others = snapshot.list(&PERSISTENTVOLUMECLAIMS).filter(|it| it.object.namespace() != Some(namespace));
        let foreign: Vec<PathBuf> = others.filter_map(|it| place_of(&it.object)).flat_map(|it| it.paths()).collect();
        let is_nested = |path: &Path| {
            foreign.iter().any(|other| other != path && (other.starts_with(path) || path.starts_with(other)))
        };
        for place in snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).filter_map(|it| place_of(&it.object)) {
            for path in place.paths().into_iter().filter(|path| !controls_node(path) && !is_nested(path)) {
                // A project that is down mounts nothing. Its directories then hold data, and its files do not.
                if is_written.get(path.as_path()).copied().unwrap_or(place.files.is_none()) {
                    found.paths.insert(path);
                } else {
                    found.read_only_paths.insert(path);
                }
            }
        }
        let writable = found.paths.clone();
        let is_outermost = |path: &PathBuf| path.ancestors().skip(1).all(|parent| !writable.contains(parent));
        found.paths.retain(is_outermost);
        found.read_only_paths.retain(is_outermost);
        found
    }

    /// Replaces the annotation of a Namespace.
    pub fn record_in(&self, namespace: &mut Object) {
        let path = ["metadata", "annotations", EXCEPTIONS];
        if *self == Self::default() {
            namespace.unset(&path);
        } else {
            namespace.set(&path, json!(self).to_string());
        }
    }

    /// Returns whether all paths of a volume in place may be read, or also be written.
    #[must_use]
    pub fn covers(&self, claim: &Object, is_write: bool) -> bool {
        place_of(claim).is_some_and(|place| self.covers_place(&place, is_write))
    }

    /// Like [`Self::covers`], for a claim that does not exist.
    #[must_use]
    pub fn covers_place(&self, place: &InPlace, is_write: bool) -> bool {
        // Without any file, a claim would cover every directory.
        let paths = place.paths();
        !paths.is_empty() && paths.iter().all(|path| self.allows_path(path, is_write))
    }

    fn allows_path(&self, path: &Path, is_write: bool) -> bool {
        self.paths.contains(path) || !is_write && self.read_only_paths.contains(path)
    }

    /// Like [`Violations::of_object`], but disregards the excepted paths and ports.
    #[must_use]
    pub fn violations(&self, level: SecurityLevel, object: &Object, snapshot: &Snapshot) -> Option<Violations> {
        if *self == Self::default() {
            return Violations::of_object(level, object);
        }
        let definition = PodDefinition::find(object)?;
        // A claim keeps the pod on the node that has the data. The same path of another node may be someone else's.
        let listed = reachable_paths(definition.spec, object.namespace().unwrap_or_default(), snapshot);
        let is_excepted = |volume: &Value| {
            let path = host_path(volume).filter(|path| listed.contains(*path));
            path.is_some_and(|path| self.allows_path(path, writes_to(definition.spec, volume)))
        };
        let mut spec = definition.spec.clone();
        if let Some(Value::Array(volumes)) = spec.get_mut("volumes") {
            volumes.retain(|volume| !is_excepted(volume));
        }
        for container in spec.get_mut("containers").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(Value::Array(ports)) = container.get_mut("ports") {
                ports.retain(|port| host_port(port).is_none_or(|port| !self.ports.contains(&port)));
            }
        }
        Violations::of_definition(level, PodDefinition { spec: &spec, ..definition })
    }
}

/// Returns the paths of the volumes in place that a pod lists, and of the others on their node. An earlier release of a
/// project does not list a claim that has been added since.
fn reachable_paths(spec: &Value, namespace: &str, snapshot: &Snapshot) -> BTreeSet<PathBuf> {
    let node_of = |claim: &Object| {
        let volume = &snapshot.find(&PERSISTENTVOLUMES, None, claim.as_claim().bound_volume()?)?.object;
        persistent_volume::node_name(volume).filter(|_| persistent_volume::is_bound_to(volume, claim))
    };
    let is_listed = |claim: &Object| {
        items(spec, "volumes").any(|volume| volume["persistentVolumeClaim"]["claimName"] == claim.name())
    };
    let claims = || snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).map(|stored| &stored.object);
    let is_tying = |claim: &&Object| is_listed(claim) && (place_of(claim).is_some() || is_project_claim(claim));
    let nodes: BTreeSet<&str> = claims().filter(is_tying).filter_map(node_of).collect();
    let reachable = claims().filter(|claim| is_listed(claim) || node_of(claim).is_some_and(|it| nodes.contains(it)));
    reachable.filter_map(place_of).flat_map(|place| place.paths()).collect()
}

/// Iterates over the objects of a namespace that run pods or will create some, templates first.
pub(crate) fn workloads<'a>(snapshot: &'a Snapshot, namespace: &'a str) -> impl Iterator<Item = &'a Object> {
    let list = move |kind| snapshot.list_in(kind, namespace).map(|stored| &stored.object);
    let owners = [&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS, &CRONJOBS, &REPLICATIONCONTROLLERS];
    // Those with a controller include its earlier revisions.
    let standalone = [&REPLICASETS, &JOBS].into_iter().flat_map(list).filter(|object| !object.has_controller());
    let pods = list(&PODS).filter(|pod| !pod.as_pod().is_finished());
    owners.into_iter().flat_map(list).chain(standalone).chain(pods).filter(|object| !object.is_terminating())
}

/// Returns whether a container of a pod spec mounts one of its volumes without `readOnly`.
pub(crate) fn writes_to(spec: &Value, volume: &Value) -> bool {
    let mut mounts = containers(spec).flat_map(|container| items(container, "volumeMounts"));
    mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true)
}

/// A claim with an invalid place has no data there.
fn place_of(claim: &Object) -> Option<InPlace> {
    InPlace::of(claim).ok().flatten()
}

fn host_path(volume: &Value) -> Option<&Path> {
    volume["hostPath"]["path"].as_str().map(Path::new)
}

fn host_port(port: &Value) -> Option<String> {
    let number = port["hostPort"].as_u64().filter(|number| *number > 0)?;
    let address = port["hostIP"].as_str().unwrap_or("0.0.0.0");
    Some(format!("{address}:{number}/{}", port["protocol"].as_str().unwrap_or("TCP")))
}

/// Returns whether access to a path gives control of its node.
fn controls_node(path: &Path) -> bool {
    let is_home =
        |directory: &&Path| *directory == Path::new("/root") || directory.parent() == Some(Path::new("/home"));
    if let Some(inside) = path.ancestors().find(is_home).and_then(|home| path.strip_prefix(home).ok()) {
        // Hidden files hold the user's keys and run at login. `.env` belongs to a project in the home directory.
        let name = inside.to_string_lossy();
        return name.is_empty() || name.starts_with('.') && name != ".env";
    }
    !holds_data(path) || NODE_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
}
