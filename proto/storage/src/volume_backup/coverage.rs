//! The data in a cluster that its backups leave out, and how far those of a claim are proven.

use std::{collections::BTreeSet, path::Path};

use quorate_objects::{
    compose,
    host_paths::{REMOVABLE_MEDIA, holds_data},
    json_list::items,
    kinds::{
        CRONJOBS, DAEMONSETS, DEPLOYMENTS, JOBS, Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, REPLICASETS,
        STATEFULSETS,
    },
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_proto::rpc::volume::UnprotectedData;
use serde_json::Value;

use super::{
    history::last_backup,
    schedule::{local_volume, needs_no_backup},
    verification::{Fault, Verification},
};
use crate::{
    backup_target::{BackupTarget, repository::BackupRepository},
    in_place::{EXCLUDED_PATHS, HOST_PATH, InPlace},
    persistent_volume,
};

/// The kinds whose pods can write to a host path, also while they have none.
const WORKLOADS: [&Kind; 7] = [&CRONJOBS, &DAEMONSETS, &DEPLOYMENTS, &JOBS, &PODS, &REPLICASETS, &STATEFULSETS];

/// The host paths that hold no lasting data.
const TRANSIENT_PATHS: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/run"];

/// The directory in which storage drivers and device plugins keep their sockets and mounts.
const KUBELET_DIRECTORY: &str = "/var/lib/kubelet";

/// Directories of the system that hold its users' data.
const HOME_DIRECTORIES: [&str; 2] = ["/home", "/root"];

/// The types of a pod's volumes that refer to storage outside the cluster.
const EXTERNAL_TYPES: [&str; 4] = ["fc", "flexVolume", "iscsi", "nfs"];

/// Data that backups cannot include, and of which its owner has not said that it needs none.
#[derive(Debug, Clone)]
pub struct Uncovered {
    /// The claim, the volume or the workload.
    pub object: Object,
    /// Each piece of its data, with the reason why no backup has it.
    pub reasons: Vec<String>,
}

/// Returns the claims of the built-in classes that have no sound backup in the current target, with everything that
/// [`never_backed_up`] returns. `None` selects all namespaces.
#[must_use]
pub fn unprotected(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<UnprotectedData> {
    // `quorate problems` reports an unreadable target, and no backup in it can be restored meanwhile.
    let target = BackupTarget::read(snapshot).unwrap_or_default();
    let mut found = never_backed_up(snapshot, namespace);
    for claim in list(snapshot, &PERSISTENTVOLUMECLAIMS, namespace) {
        // The directories for which a pin claim stands are listed as host paths.
        let is_empty_project_claim = compose::is_project_claim(&claim) && claim.annotation(HOST_PATH).is_none();
        if local_volume(snapshot, &claim).is_none() || compose::is_pin_claim(&claim) || is_empty_project_claim {
            continue;
        }
        let has_backup = |target: &&BackupTarget| last_backup(&claim).is_some_and(|time| time >= target.created);
        let reason = match target.as_ref().filter(has_backup) {
            None if needs_no_backup(snapshot, &claim) => continue,
            None => "it has no backup in the backup target",
            Some(target) if is_beside_target(snapshot, target, &claim) && !target.allows_same_file_system => {
                "the backup target is on a file system with data of its node; see `quorate problems`"
            }
            Some(target) if verification(snapshot, target, &claim).damage().is_some() => {
                "its backups may not restore; see `quorate problems`"
            }
            Some(_) => continue,
        };
        found.push(entry(&claim, reason.to_owned()));
    }
    found.sort();
    found
}

/// Returns whether the backup target would be lost together with the node of a claim.
#[must_use]
pub fn is_beside_target(snapshot: &Snapshot, target: &BackupTarget, claim: &Object) -> bool {
    let node = local_volume(snapshot, claim).and_then(persistent_volume::node_name);
    node.is_some_and(|node| target.same_file_system.contains_key(node))
}

/// Returns one entry for each reason of [`uncovered`].
#[must_use]
pub fn never_backed_up(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<UnprotectedData> {
    let mut found = BTreeSet::new();
    for Uncovered { object, reasons } in uncovered(snapshot, namespace) {
        found.extend(reasons.into_iter().map(|reason| entry(&object, reason)));
    }
    found.into_iter().collect()
}

/// Returns the data that backups cannot include: claims of other classes, retained volumes, and the host paths
/// and external storage that workloads write to. `None` selects all namespaces.
#[must_use]
pub fn uncovered(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Uncovered> {
    let mut found = Vec::new();
    for claim in list(snapshot, &PERSISTENTVOLUMECLAIMS, namespace) {
        let Some(volume) = snapshot.named_volume(&claim).map(|stored| &stored.object) else { continue };
        let is_foreign = !persistent_volume::is_provisioned(volume) && persistent_volume::is_bound_to(volume, &claim);
        if is_foreign && !is_ephemeral(&claim) {
            let reason = format!("its volume {} is not of a built-in class", volume.name());
            found.push(Uncovered { object: claim, reasons: vec![reason] });
        }
    }
    // A volume has no namespace, so only the list of the whole cluster has these.
    if namespace.is_none() {
        for volume in list(snapshot, &PERSISTENTVOLUMES, None).into_iter().filter(|it| is_retained(snapshot, it)) {
            found.push(Uncovered { object: volume, reasons: vec!["it is retained without a claim".to_owned()] });
        }
    }
    for workload in WORKLOADS.into_iter().flat_map(|kind| list(snapshot, kind, namespace)) {
        // The pod of `compose run` has the mounts of its service.
        if is_template_of_listed_owner(&workload) || workload.label(compose::ONE_OFF_LABEL).is_some() {
            continue;
        }
        let Some(pod) = PodDefinition::find(&workload) else { continue };
        let reasons = written_storage(snapshot, &workload, pod.spec);
        if !reasons.is_empty() {
            found.push(Uncovered { object: workload, reasons });
        }
    }
    found.retain(|data| !needs_no_backup(snapshot, &data.object));
    found
}

/// Returns whether a claim ends with its pod.
#[must_use]
pub fn is_ephemeral(claim: &Object) -> bool {
    claim.controller().is_some_and(|owner| owner.kind == PODS.kind)
}

/// Returns whether a host path is neither a part of the system nor a socket, as far as its name tells.
#[must_use]
pub fn is_application_path(path: &Path) -> bool {
    let is_socket = path.extension().is_some_and(|extension| extension == "sock" || extension == "socket");
    holds_data(path) && !is_socket && !path.starts_with(KUBELET_DIRECTORY)
}

/// Returns the host paths that a workload declares to need no backup. An invalid annotation excludes none, so that
/// they are still reported.
#[must_use]
pub fn excluded_paths(workload: &Object) -> Vec<String> {
    workload.annotation(EXCLUDED_PATHS).and_then(|list| serde_json::from_str(list).ok()).unwrap_or_default()
}

/// Combines the test restores of a claim with the checks of its repository: the later one that has passed, and the
/// graver fault.
#[must_use]
pub fn verification(snapshot: &Snapshot, target: &BackupTarget, claim: &Object) -> Verification {
    let mut combined = Verification::of_claim(claim, &target.id);
    let repository = match BackupRepository::read(snapshot, &target.id, claim.namespace()) {
        Ok(Some(repository)) => repository,
        Ok(None) => return combined,
        Err(error) => {
            combined.fault.get_or_insert(Fault { is_damage: false, error: error.to_string() });
            return combined;
        }
    };
    let checks = repository.verification;
    let was_checked = claim.as_claim().volume_name().is_some_and(|name| repository.verified_volumes.contains(name));
    if was_checked && checks.passed >= combined.passed {
        combined.passed = checks.passed;
        combined.is_partial = checks.is_partial;
    }
    if checks.damage().is_some() || combined.fault.is_none() {
        combined.fault = checks.fault;
    }
    combined
}

/// Lists copies, so that their parsed trees stay out of the snapshot.
fn list(snapshot: &Snapshot, kind: &Kind, namespace: Option<&str>) -> Vec<Object> {
    match namespace {
        Some(namespace) => snapshot.list_in(kind, namespace).map(|stored| stored.object.unparsed()).collect(),
        None => snapshot.list(kind).map(|stored| stored.object.unparsed()).collect(),
    }
}

fn is_template_of_listed_owner(workload: &Object) -> bool {
    workload.controller().is_some_and(|owner| WORKLOADS.iter().any(|kind| kind.kind == owner.kind))
}

fn is_retained(snapshot: &Snapshot, volume: &Object) -> bool {
    let reference = volume.as_volume().claim_ref();
    let claim = reference.name().and_then(|name| snapshot.find(&PERSISTENTVOLUMECLAIMS, reference.namespace(), name));
    let has_claim = claim.is_some_and(|claim| persistent_volume::is_bound_to(volume, &claim.object));
    let is_kept = volume.as_volume().reclaim_policy() == Some("Retain");
    persistent_volume::is_provisioned(volume) && is_kept && !has_claim
}

/// Returns the first host path to which the containers of a pod's spec can write lasting data.
#[must_use]
pub fn written_host_path(spec: &Value) -> Option<&str> {
    items(&spec["volumes"]).iter().filter(|volume| is_written(spec, volume)).find_map(lasting_host_path)
}

fn is_written(spec: &Value, volume: &Value) -> bool {
    let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    let mut mounts = containers.flat_map(|container| items(&container["volumeMounts"]));
    mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true)
}

/// Returns the path of a host path volume, unless it holds no lasting data.
fn lasting_host_path(volume: &Value) -> Option<&str> {
    let path = volume["hostPath"]["path"].as_str()?;
    let is_special = matches!(volume["hostPath"]["type"].as_str(), Some("Socket" | "CharDevice"));
    let is_below = |tree: &str| Path::new(path).starts_with(tree);
    let is_transient = TRANSIENT_PATHS.into_iter().any(is_below) && !is_below(REMOVABLE_MEDIA);
    (!is_special && !is_transient).then_some(path)
}

/// Describes the volumes of a pod's spec that are neither claims nor scratch space, and that it can write to. It leaves
/// out the host paths that are excluded, or that belong to one of its volumes in place.
fn written_storage(snapshot: &Snapshot, workload: &Object, spec: &Value) -> Vec<String> {
    let place_of = |volume: &Value| {
        let name = volume["persistentVolumeClaim"]["claimName"].as_str()?;
        // An invalid place covers nothing.
        InPlace::of(&snapshot.find(&PERSISTENTVOLUMECLAIMS, workload.namespace(), name)?.object).ok()?
    };
    let places: Vec<InPlace> = items(&spec["volumes"]).iter().filter_map(place_of).collect();
    let excluded = excluded_paths(workload);
    let advice = if workload.label(compose::PROJECT_LABEL).is_some() {
        "; run `quorate compose up` on its node, or set the path under `x-quorate.paths` to `volume` to include it, or \
         to `host` to exclude it"
    } else {
        ""
    };
    let describe = |volume: &Value| {
        if let Some(path) = lasting_host_path(volume) {
            let is_excluded = excluded.iter().any(|it| Path::new(path).starts_with(it) || volume["name"] == *it);
            let is_covered = places.iter().any(|place| place.contains(path));
            let has_data = is_application_path(Path::new(path)) || HOME_DIRECTORIES.contains(&path);
            return (has_data && !is_excluded && !is_covered)
                .then(|| format!("it writes to the host path {path:.200}{advice}"));
        }
        let kind = EXTERNAL_TYPES.into_iter().find(|kind| volume[kind].is_object())?;
        let name = volume["name"].as_str()?;
        let is_excluded = excluded.iter().any(|excluded| excluded == name);
        (volume[kind]["readOnly"] != true && !is_excluded).then(|| format!("it writes to the {kind} volume {name}"))
    };
    items(&spec["volumes"]).iter().filter(|volume| is_written(spec, volume)).filter_map(describe).collect()
}

fn entry(object: &Object, reason: String) -> UnprotectedData {
    let kind = match object.kind() {
        kind if kind == PERSISTENTVOLUMECLAIMS.kind => "pvc".to_owned(),
        kind if kind == PERSISTENTVOLUMES.kind => "pv".to_owned(),
        kind => kind.to_lowercase(),
    };
    let namespace = object.namespace().map(str::to_owned);
    UnprotectedData { namespace, object: format!("{kind}/{}", object.name()), reason }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::{backup_target::location::Location, persistent_volume::NODE_UID, volume_backup::LAST_BACKUP};

    fn cluster() -> Snapshot {
        let mut values = Vec::new();
        for (name, last_backup) in [("saved", "2027-01-02T00:00:00Z"), ("elsewhere", "2026-01-01T00:00:00Z")] {
            values.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"volumeName": name},
                "metadata": {"namespace": "shop", "name": name, "uid": name, "annotations": {LAST_BACKUP: last_backup}}}));
        }
        values.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"volumeName": "nas"},
            "metadata": {"namespace": "shop", "name": "nas", "uid": "nas"}}));
        for name in ["saved", "elsewhere", "nas", "retained"] {
            let annotations = if name == "nas" { json!({}) } else { json!({NODE_UID: "n1"}) };
            values.push(json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": name, "annotations": annotations},
                "spec": {"persistentVolumeReclaimPolicy": "Retain",
                    "claimRef": {"namespace": "shop", "name": name, "uid": name}}}));
        }
        let mounts =
            json!([{"name": "uploads"}, {"name": "config", "readOnly": true}, {"name": "socket"}, {"name": "media"}]);
        let spec = json!({"containers": [{"name": "web", "volumeMounts": mounts}], "volumes": [
            {"name": "uploads", "hostPath": {"path": "/srv/uploads"}},
            {"name": "config", "hostPath": {"path": "/etc/web"}},
            {"name": "socket", "hostPath": {"path": "/var/run/docker.sock"}},
            {"name": "media", "nfs": {"server": "nas", "path": "/media"}},
        ]});
        values.push(json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"namespace": "shop", "name": "web"}, "spec": {"replicas": 0, "template": {"spec": spec}}}));
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "1", "controller": true});
        values.push(json!({"apiVersion": "v1", "kind": "Pod", "spec": spec,
            "metadata": {"namespace": "shop", "name": "web-1", "ownerReferences": [owner]}}));

        let mut snapshot = Snapshot::default();
        for value in values {
            let object = Object::from_value(value).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        let target = BackupTarget::new("t".to_owned(), Location::parse("/mnt/backups").unwrap(), 1_798_761_600);
        snapshot.commit(&target.write(&snapshot, Txn::new()).unwrap()).unwrap();
        snapshot
    }

    #[test]
    fn host_path_is_covered_by_a_listed_claim_in_place_or_excluded() {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"namespace": "shop", "name": "bind", "annotations": {HOST_PATH: "/srv/shop/data"}}});
        let key = PERSISTENTVOLUMECLAIMS.key(Some("shop"), "bind").unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(key, Object::from_value(claim).unwrap().to_document())).unwrap();
        let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop",
            "name": "web", "labels": {compose::PROJECT_LABEL: "shop"}, "annotations": {EXCLUDED_PATHS: r#"["/cache"]"#}}});
        let workload = Object::from_value(workload).unwrap();
        for (path, claim, is_reported) in [
            ("/srv/shop/data/uploads", "bind", false),
            ("/srv/shop/data/uploads", "other", true),
            ("/srv/shop/database", "bind", true),
            ("/cache/web", "other", false),
        ] {
            let spec = json!({"containers": [{"volumeMounts": [{"name": "path"}]}], "volumes": [
                {"name": "path", "hostPath": {"path": path}},
                {"name": "claim", "persistentVolumeClaim": {"claimName": claim}},
            ]});
            let reasons = written_storage(&snapshot, &workload, &spec);
            assert_eq!(reasons.concat().contains("x-quorate.paths"), is_reported, "{path} {claim}: {reasons:?}");
        }
    }

    #[test]
    fn everything_without_a_backup_is_named_once() {
        let named = |namespace| unprotected(&cluster(), namespace).iter().map(ToString::to_string).collect::<Vec<_>>();
        let expected = [
            "pv/retained: it is retained without a claim",
            "deployment/web in namespace shop: it writes to the host path /srv/uploads",
            "deployment/web in namespace shop: it writes to the nfs volume media",
            "pvc/elsewhere in namespace shop: it has no backup in the backup target",
            "pvc/nas in namespace shop: its volume nas is not of a built-in class",
        ];
        assert_eq!(named(None), expected);
        assert_eq!(named(Some("shop")), expected[1..]);
        assert_eq!(named(Some("other")), [""; 0]);
    }
}
