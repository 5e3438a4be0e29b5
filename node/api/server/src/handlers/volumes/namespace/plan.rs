//! The objects of a backed-up namespace that a restore creates, their order and their manifests (pure).
//!
//! As in Velero, whatever a controller makes is left to that controller.  That includes the ReplicaSets and
//! ControllerRevisions with image pins, so their workloads name the pinned images themselves.
//!
//! Invariant: no claim that had data can bind to an empty volume. It is held, or still names its volume.

use std::collections::BTreeMap;

use quorate_objects::{
    compose,
    identity::{DEFAULT_SERVICE_ACCOUNT, ROOT_CA_CONFIG_MAP},
    kinds::{
        CONFIGMAPS, CSISTORAGECAPACITIES, DAEMONSETS, DEPLOYMENTS, EVENTS, JOBS, Kind, LEASES, NAMESPACES,
        PERSISTENTVOLUMECLAIMS, PODS, REPLICASETS, RESOURCEQUOTAS, ROLEBINDINGS, SECRETS, SERVICEACCOUNTS, SERVICES,
        STATEFULSETS,
    },
    object::Object,
    pod::{container_options::PodDefinition, task},
    snapshot::Snapshot,
};
use quorate_policy::{
    inventory,
    pod_security::exceptions::Exceptions,
    security_settings, tenants,
    workload::job::{CONTROLLER_UID, JOB_NAME, OLD_LABELS},
};
use quorate_proto::kv::{key::Key, txn::Document};
use quorate_storage::{
    in_place::{self, HOST_FILES, HOST_PATH},
    persistent_volume::{self, SELECTED_NODE},
    volume_backup::{
        claim_metadata,
        namespace_identity::{self, NAMESPACE_IDENTITY},
    },
    volume_operation::create::Hold,
};
use serde_json::Value;

use super::{access::Grant, images::RestoredImages};

/// The kinds whose objects describe only the moment of the backup.
const TRANSIENT_KINDS: [&Kind; 3] = [&CSISTORAGECAPACITIES, &EVENTS, &LEASES];

/// The fields of `metadata` that are restored. Controllers add their finalizers again.
const KEPT_METADATA: [&str; 4] = ["annotations", "labels", "name", "namespace"];

/// The fields of a pod's `spec` that the scheduler, admission or a debugger has set.
const ASSIGNED_POD_FIELDS: [&str; 5] = ["ephemeralContainers", "nodeName", "overhead", "preemptionPolicy", "priority"];

/// The order of creation. Within a stage it is that of the kinds, in which a Role precedes its bindings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Namespace,
    DefaultAccount,
    /// Claims, and everything else that a pod needs or that restricts it.
    Configuration,
    Workload,
    /// The webhook of a custom resource can be one of the workloads.
    Custom,
    /// A quota may have been lowered below its use, and would then refuse objects that the namespace had.
    Quota,
    /// A binding of tenants restricts the namespace by Pod Security, unless a workload exists that this would stop.
    Tenants,
}

/// An object to create.
#[derive(Debug)]
pub(super) struct Creation {
    pub key: Key,
    /// `KIND/NAME`.
    pub name: String,
    pub stage: Stage,
    pub manifest: Document,
    /// Whether it is a claim that must wait for a restore of its data.
    pub is_held: bool,
    /// The [names](Self::name) of the claims that its controller would create empty if they were missing.
    pub own_claims: Vec<String>,
    /// What the user must be told, if it is a RoleBinding.
    pub access_warning: Option<String>,
}

/// The restore of a namespace's objects.
#[derive(Debug)]
pub(super) struct NamespacePlan {
    /// In order, starting with the Namespace.
    pub creations: Vec<Creation>,
    /// The held claims, each with the volume that it had. That is empty if the claim was waiting for its data.
    pub claims: BTreeMap<String, String>,
    /// The warnings about the RoleBindings that are left out.
    pub void_bindings: Vec<String>,
    pub images: RestoredImages,
}

/// Plans the restore of a namespace, or of one project in it, from the objects of a backup into the `present` cluster.
/// Only an administrator may create the volumes in place that are exceptions from Pod Security.
pub(super) fn plan(
    backup: &Snapshot,
    present: &Snapshot,
    namespace: &str,
    project: Option<&str>,
    is_administrator: bool,
) -> NamespacePlan {
    let is_wanted = |kind: &Kind, object: &Object| {
        let is_of = |project| {
            [compose::PROJECT_LABEL, compose::RECORD_LABEL].iter().any(|it| object.label(it) == Some(project))
        };
        is_restored(kind, object) && (kind == &NAMESPACES || project.is_none_or(is_of))
    };
    let all_claims: Vec<&Object> =
        backup.list_in(&PERSISTENTVOLUMECLAIMS, namespace).map(|stored| &stored.object).collect();
    // A namespace that is missing gets the labels that it has in the backup.
    let labelled = if present.find(&NAMESPACES, None, namespace).is_some() { present } else { backup };
    let allows_host_paths = security_settings::allows_host_paths_in(labelled, Some(namespace));
    let exceptions = if is_administrator { Exceptions::read(labelled, Some(namespace)) } else { Exceptions::default() };
    let mut creations = Vec::new();
    let mut claims = BTreeMap::new();
    let mut void_bindings = Vec::new();
    let mut images = RestoredImages::new(backup, present, namespace);
    for kind in backup.kinds().served().filter(|kind| kind.namespaced || *kind == &NAMESPACES) {
        let of_namespace = backup.list_in(kind, namespace).filter(|it| kind.namespaced || it.key.name() == namespace);
        for stored in of_namespace.filter(|stored| is_wanted(kind, &stored.object)) {
            let object = &stored.object;
            let mut manifest = clean(kind, object);
            if kind == &PERSISTENTVOLUMECLAIMS
                && compose::is_project_claim(object)
                && !allows_host_paths
                && !exceptions.covers(object, false)
            {
                manifest.unset(&["metadata", "annotations", HOST_PATH]);
                manifest.unset(&["metadata", "annotations", HOST_FILES]);
            }
            if [&DEPLOYMENTS, &DAEMONSETS].contains(&kind) && is_finished_task(backup, object) {
                task::keep_finished(&mut manifest);
            }
            let is_held = kind == &PERSISTENTVOLUMECLAIMS && detach_claim(backup, object, &mut manifest);
            if is_held {
                claims.insert(object.name().to_owned(), object.as_claim().volume_name().unwrap_or_default().to_owned());
            }
            if kind.is_builtin() && present.get(&stored.key).is_none() {
                images.pin(object, &mut manifest, backup, present);
            }
            let mut access_warning = None;
            if kind == &ROLEBINDINGS && !object.items(&["subjects"]).is_empty() {
                let grant = Grant::new(object, backup, present);
                if grant.is_void() {
                    void_bindings.push(grant.describe(object.name()));
                    continue;
                }
                access_warning = Some(grant.describe(object.name()));
                manifest.set(&["subjects"], grant.subjects);
            }
            creations.push(Creation {
                key: stored.key.clone(),
                name: display_name(kind, object),
                stage: stage(backup, kind, object),
                manifest: manifest.to_document(),
                is_held,
                own_claims: own_claims(backup, object, &all_claims),
                access_warning,
            });
        }
    }
    creations.sort_by_key(|creation| creation.stage);
    NamespacePlan { creations, claims, void_bindings, images }
}

/// Returns whether all pods of a workload have finished. New ones would repeat their work on the restored data.
fn is_finished_task(backup: &Snapshot, workload: &Object) -> bool {
    let sets = backup.controlled_by(&REPLICASETS, workload).into_iter().map(|set| &set.object);
    let pods = sets.chain([workload]).flat_map(|owner| backup.controlled_by(&PODS, owner));
    task::is_finished_workload(workload, pods.map(|pod| &pod.object))
}

fn display_name(kind: &Kind, object: &Object) -> String {
    format!("{}/{}", kind.qualified(), object.name())
}

fn is_restored(kind: &Kind, object: &Object) -> bool {
    if object.is_terminating() || TRANSIENT_KINDS.contains(&kind) {
        false
    } else if kind == &PERSISTENTVOLUMECLAIMS {
        // A controller would create the claim without its data. Only that of a pod was to end with its owner.
        !object.owners().iter().any(|owner| owner.kind == PODS.kind)
    } else if object.has_controller() {
        // Everything else needs the namespace. The Endpoints and EndpointSlices of a Service are left out here.
        kind == &NAMESPACES
    } else if kind == &PODS {
        // These belong to a command, which must not run a second time.
        let is_one_off =
            object.label(compose::ONE_OFF_LABEL).is_some() || object.annotation(compose::POPULATION_SOURCE).is_some();
        !is_one_off && !object.as_pod().is_finished()
    } else if kind == &JOBS {
        !object.is_true("Complete") && !object.is_true("Failed")
    } else if kind == &SECRETS {
        // The token names the UID of the old account.
        object.text(&["type"]) != Some("kubernetes.io/service-account-token")
    } else {
        kind != &CONFIGMAPS || object.name() != ROOT_CA_CONFIG_MAP
    }
}

fn stage(backup: &Snapshot, kind: &Kind, object: &Object) -> Stage {
    if kind == &NAMESPACES {
        Stage::Namespace
    } else if kind == &SERVICEACCOUNTS && object.name() == DEFAULT_SERVICE_ACCOUNT {
        Stage::DefaultAccount
    } else if kind == &RESOURCEQUOTAS {
        Stage::Quota
    } else if kind == &ROLEBINDINGS && tenants::makes_tenants(object, backup) {
        Stage::Tenants
    } else if !kind.is_builtin() {
        Stage::Custom
    } else if PodDefinition::find(object).is_some() {
        Stage::Workload
    } else {
        Stage::Configuration
    }
}

/// Returns an object without what the cluster has assigned to it.
fn clean(kind: &Kind, object: &Object) -> Object {
    let mut manifest = object.clone();
    manifest.unset(&["status"]);
    let mut metadata = object.at(&["metadata"]).and_then(Value::as_object).cloned().unwrap_or_default();
    metadata.retain(|field, _| KEPT_METADATA.contains(&field.as_str()));
    manifest.set(&["metadata"], metadata);
    inventory::remove_protected(kind, &mut manifest);

    if kind == &NAMESPACES {
        manifest.set(&["metadata", "annotations", NAMESPACE_IDENTITY], namespace_identity::of(object));
    } else if kind == &PODS {
        for field in ASSIGNED_POD_FIELDS {
            manifest.unset(&["spec", field]);
        }
    } else if kind == &SERVICES && !object.as_service().is_headless() {
        // Node ports stay, because clients outside the cluster know them.
        manifest.unset(&["spec", "clusterIP"]);
        manifest.unset(&["spec", "clusterIPs"]);
    } else if kind == &JOBS && !object.as_job().manual_selector() {
        manifest.unset(&["spec", "selector"]);
        for label in [CONTROLLER_UID, JOB_NAME].into_iter().chain(OLD_LABELS) {
            manifest.unset(&["metadata", "labels", label]);
            manifest.unset(&["spec", "template", "metadata", "labels", label]);
        }
    }
    manifest
}

/// Removes the state of a claim's old volume from its manifest. Returns whether the claim must be held.
fn detach_claim(backup: &Snapshot, claim: &Object, manifest: &mut Object) -> bool {
    for key in claim.strings(&["metadata", "annotations"]).into_keys().filter(|key| !claim_metadata::is_portable(key)) {
        manifest.unset(&["metadata", "annotations", key]);
    }
    if claim.as_claim().bound_volume().is_none() && !Hold::awaits_data(claim) {
        return false; // It never had data, and still needs its source if it has one.
    }
    manifest.unset(&["spec", "dataSource"]);
    manifest.unset(&["spec", "dataSourceRef"]);
    let volume = backup.named_volume(claim).map(|stored| &stored.object);
    let is_builtin = match volume {
        Some(volume) => persistent_volume::is_provisioned(volume),
        None => Hold::awaits_data(claim) || persistent_volume::builtin_class(backup, claim).is_some(),
    };
    if !is_builtin {
        return false; // It waits for the volume that it names.
    }
    manifest.unset(&["spec", "volumeName"]);
    // These keep a project on the node that has its directories, which may be newer than the backup.
    let is_tied = compose::is_pin_claim(claim) || in_place::has_files_on_node(claim);
    if let Some(node) = volume.and_then(persistent_volume::node_name).filter(|_| is_tied) {
        manifest.set(&["metadata", "annotations", SELECTED_NODE], node);
    }
    // A pin claim has no data.
    !compose::is_pin_claim(claim)
}

/// Returns the names of the claims that an object owns, or that come from its templates or those of its StatefulSets.
fn own_claims(backup: &Snapshot, object: &Object, claims: &[&Object]) -> Vec<String> {
    let sets = backup.controlled_by(&STATEFULSETS, object).into_iter().map(|stored| &stored.object);
    let mut prefixes = Vec::new();
    for set in sets.chain([object]) {
        let templates = set.as_workload().volume_claim_templates().iter();
        let names = templates.filter_map(|template| template["metadata"]["name"].as_str());
        prefixes.extend(names.map(|template| format!("{template}-{}-", set.name())));
    }
    let is_own = |claim: &Object| {
        let mut ordinals = prefixes.iter().filter_map(|prefix| claim.name().strip_prefix(prefix.as_str()));
        claim.is_owned_by(object) || ordinals.any(|ordinal| ordinal.parse::<u32>().is_ok())
    };
    claims.iter().filter(|claim| is_own(claim)).map(|claim| display_name(&PERSISTENTVOLUMECLAIMS, claim)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::site_backup::{self, RESTORED};

    fn planned() -> NamespacePlan {
        plan(&site_backup::objects(), &Snapshot::default(), "lab", None, true)
    }

    fn manifest(plan: &NamespacePlan, name: &str) -> Value {
        let creation = plan.creations.iter().find(|creation| creation.name == name).unwrap();
        serde_json::from_slice(&creation.manifest.0).unwrap()
    }

    #[test]
    fn only_what_users_made_is_created_with_configuration_first() {
        let plan = planned();
        assert_eq!(plan.creations.iter().map(|creation| creation.name.as_str()).collect::<Vec<_>>(), RESTORED);
    }

    #[test]
    fn manifests_lack_what_the_cluster_has_assigned() {
        let plan = planned();
        for name in RESTORED {
            let manifest = manifest(&plan, name);
            let mut fields = manifest["metadata"].as_object().unwrap().keys();
            assert!(fields.all(|field| KEPT_METADATA.contains(&field.as_str())), "{manifest}");
            assert_eq!(manifest.get("status"), None, "{name}");
        }
        for (name, path, expected) in [
            ("namespace/lab", "/metadata/labels/team", Some(json!("research"))),
            ("service/web", "/spec/clusterIP", None),
            ("service/web", "/spec/clusterIPs", None),
            ("service/web", "/spec/ports/0/nodePort", Some(json!(30080))),
            ("service/db", "/spec/clusterIP", Some(json!("None"))),
            ("pod/shell", "/spec/nodeName", None),
            ("pod/shell", "/spec/priority", None),
            ("pod/shell", "/metadata/annotations/quorate.dev~1forced", None),
            ("job.batch/migrate", "/spec/selector", None),
            ("job.batch/migrate", "/spec/template/metadata/labels", Some(json!({}))),
            ("cronjob.batch/nightly", "/spec/schedule", Some(json!("30 2 * * *"))),
        ] {
            assert_eq!(manifest(&plan, name).pointer(path), expected.as_ref(), "{name} {path}");
        }
    }

    #[test]
    fn no_claim_that_had_data_can_get_an_empty_volume() {
        let plan = planned();
        for (claim, is_held, volume, has_source) in [
            ("data-db-0", true, None, false),
            ("cloned", true, None, false),
            ("lost", true, None, false),
            ("unrestored", true, None, false),
            ("nas", false, Some("nas"), false),
            ("unused", false, None, true),
            ("compose-node", false, None, false),
        ] {
            let name = format!("persistentvolumeclaim/{claim}");
            let spec = manifest(&plan, &name)["spec"].take();
            let creation = plan.creations.iter().find(|creation| creation.name == name).unwrap();
            let found = (creation.is_held, spec["volumeName"].as_str(), spec.get("dataSource").is_some());
            assert_eq!(found, (is_held, volume, has_source), "{claim}");
        }
        assert_eq!(json!(plan.claims), json!({"data-db-0": "v1", "cloned": "v2", "lost": "deleted", "unrestored": ""}));
        let annotations = |name: &str| manifest(&plan, name)["metadata"]["annotations"].take();
        assert_eq!(annotations("persistentvolumeclaim/data-db-0"), json!({"quorate.dev/backup-every": "6h"}));
        assert_eq!(annotations("persistentvolumeclaim/compose-node"), json!({SELECTED_NODE: "n1"}));
    }

    #[test]
    fn objects_depend_on_the_claims_that_their_controllers_would_create() {
        let plan = planned();
        let dependent = plan.creations.iter().filter(|creation| !creation.own_claims.is_empty());
        let found: BTreeMap<_, _> = dependent.map(|creation| (&creation.name, &creation.own_claims)).collect();
        let expected = json!({
            "statefulset.apps/db": ["persistentvolumeclaim/data-db-0"],
            "widget.example.com/queue": ["persistentvolumeclaim/cloned", "persistentvolumeclaim/data-queue-0"],
        });
        assert_eq!(json!(found), expected);
    }
}
