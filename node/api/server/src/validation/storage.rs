//! Validation of persistent volume claims and volumes.

use quorate_objects::{
    k8s::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec},
    meta::{quantity::Quantity, resource_list::ResourceList},
    object::Object,
};
use quorate_storage::{csi, persistent_volume};

use super::{UnionReasons, disk, field::Field, immutable_field, immutable_field_as, names, rules};
use crate::errors::{FieldError, FieldReason};

/// The access mode that cannot be combined with any other.
const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";

const ACCESS_MODES: [&str; 4] = ["ReadWriteOnce", READ_WRITE_ONCE_POD, "ReadOnlyMany", "ReadWriteMany"];

const VOLUME_MODES: [&str; 2] = ["Filesystem", "Block"];

const ATTRIBUTES_CLASS: [&str; 2] = ["spec", "volumeAttributesClassName"];

/// The fields of a CSI volume that name a Secret.
const SECRET_REFERENCES: [&str; 5] = [
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodeStageSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

/// The types of static volumes.
const SOURCES: [&str; 7] = ["hostPath", "local", "nfs", "iscsi", "fc", "flexVolume", "csi"];

pub(crate) fn claim(claim: &PersistentVolumeClaim, errors: &mut Vec<FieldError>) {
    claim_spec("spec", claim.spec.as_ref(), errors);
}

pub(crate) fn claim_spec(path: &str, spec: Option<&PersistentVolumeClaimSpec>, errors: &mut Vec<FieldError>) {
    let Some(spec) = spec else {
        errors.push(FieldError::required(path, "is missing: a claim requires access modes and a size"));
        return;
    };
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    if modes.is_empty() {
        let problem = FieldError::required(&format!("{path}.accessModes"), "must have at least one mode");
        errors.push(problem.hint("use `accessModes: [ReadWriteOnce]`"));
    }
    for mode in modes {
        rules::one_of(&format!("{path}.accessModes"), Some(mode), &ACCESS_MODES, errors);
    }
    rules::label_selector(&format!("{path}.selector"), spec.selector.as_ref(), errors);
    if modes.len() > 1 && modes.iter().any(|mode| mode == READ_WRITE_ONCE_POD) {
        let message = format!("must not combine `{READ_WRITE_ONCE_POD}` with other modes");
        errors.push(FieldError::forbidden(&format!("{path}.accessModes"), message));
    }
    let requests = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let size = requests.and_then(|requests| requests.get("storage")?.0.parse::<Quantity>().ok());
    if size.is_none_or(|size| size.units() <= 0) {
        let reason = if size.is_none() { FieldReason::Required } else { FieldReason::Invalid };
        let problem =
            FieldError::new(reason, &format!("{path}.resources.requests"), "must have a `storage` greater than 0");
        errors.push(problem.hint("for example, `resources: {requests: {storage: 1Gi}}`"));
    }
    let references = [
        ("storageClassName", &spec.storage_class_name),
        ("volumeName", &spec.volume_name),
        ("volumeAttributesClassName", &spec.volume_attributes_class_name),
    ];
    for (field, name) in references {
        let name = name.as_deref().filter(|name| !name.is_empty());
        rules::syntax(&format!("{path}.{field}"), name, names::subdomain, errors);
    }
    rules::one_of(&format!("{path}.volumeMode"), spec.volume_mode.as_deref(), &VOLUME_MODES, errors);
    data_sources(path, spec, errors);
}

/// The object from which a new volume is filled.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DataSource<'a> {
    group: &'a str,
    kind: &'a str,
    name: &'a str,
}

/// Validates the `dataSource` and the `dataSourceRef` of the claim spec at `path`.
fn data_sources(path: &str, spec: &PersistentVolumeClaimSpec, errors: &mut Vec<FieldError>) {
    let source = spec.data_source.as_ref().map(|source| DataSource {
        group: source.api_group.as_deref().unwrap_or_default(),
        kind: &source.kind,
        name: &source.name,
    });
    let reference = spec.data_source_ref.as_ref().map(|source| DataSource {
        group: source.api_group.as_deref().unwrap_or_default(),
        kind: &source.kind,
        name: &source.name,
    });
    match (source, reference) {
        (Some(source), Some(reference)) if source != reference => {
            errors.push(FieldError::invalid(&format!("{path}.dataSource"), "must be equal to `dataSourceRef`"));
        }
        // Kubernetes drops such a source, and the volume silently starts empty.
        (Some(source), None) if !csi::is_standard_data_source(source.group, source.kind) => {
            let message =
                "must be a PersistentVolumeClaim, or a VolumeSnapshot of the `apiGroup` snapshot.storage.k8s.io";
            let problem = FieldError::invalid(&format!("{path}.dataSource"), message);
            errors.push(problem.hint("use `dataSourceRef` for the object of a volume populator"));
        }
        (Some(source), _) => data_source(&format!("{path}.dataSource"), source, errors),
        (None, Some(reference)) => data_source(&format!("{path}.dataSourceRef"), reference, errors),
        (None, None) => {}
    }
}

fn data_source(path: &str, source: DataSource<'_>, errors: &mut Vec<FieldError>) {
    for (field, value) in [("name", source.name), ("kind", source.kind)] {
        if value.is_empty() {
            errors.push(FieldError::required(&format!("{path}.{field}"), "is missing"));
        }
    }
    if source.group.is_empty() {
        if source.kind != "PersistentVolumeClaim" {
            errors.push(FieldError::invalid(path, "must have an `apiGroup`, unless it is a PersistentVolumeClaim"));
        }
    } else if let Err(error) = names::subdomain(source.group) {
        errors.push(error.at(&format!("{path}.apiGroup")));
    }
}

/// Allows only another storage request, and another attributes class for a bound claim. The hint for
/// other changes warns against deleting the claim, which would delete its data.
pub(crate) fn claim_change(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    const REQUESTS: [&str; 3] = ["spec", "resources", "requests"];
    let mut allowed = stored.clone();
    if let Some(requests) = next.as_claim().requests() {
        allowed.set(&REQUESTS, requests.clone());
    }
    // Binding sets these fields once.
    for path in [["spec", "volumeName"], ["spec", "storageClassName"]] {
        if let Some(name) = next.text(&path).filter(|_| stored.at(&path).is_none()) {
            allowed.set(&path, name);
        }
    }
    if stored.as_storage().phase() == Some("Bound") {
        match next.as_storage().attributes_class_name() {
            Some(class) => allowed.set(&ATTRIBUTES_CLASS, class),
            None => allowed.unset(&ATTRIBUTES_CLASS),
        }
    }
    if allowed.at(&["spec"]) != next.at(&["spec"]) {
        let problem = FieldError::forbidden(
            "spec",
            "of a claim is immutable, except for `resources.requests.storage`, and for `volumeAttributesClassName` \
             once it is bound",
        )
        .with_standard_detail("spec is immutable after creation");
        errors.push(problem.hint(if stored.annotation(quorate_storage::in_place::HOST_PATH).is_some() {
            "delete the claim and create it again: its directory stays as it is"
        } else {
            "create another claim and copy the data to it: deleting this claim deletes its data, unless its volume \
             has `persistentVolumeReclaimPolicy: Retain`"
        }));
        return;
    }

    let has_class = |claim: &Object| claim.as_storage().attributes_class_name().is_some_and(|class| !class.is_empty());
    let is_applied = stored.as_claim().current_attributes_class_name_json().is_some();
    if is_applied && has_class(stored) && !has_class(next) {
        let problem =
            FieldError::forbidden(&ATTRIBUTES_CLASS.join("."), "cannot be removed once the volume has a class");
        errors.push(problem.hint("name another class"));
    }

    let (stored, next) = (stored.as_claim(), next.as_claim());
    let size = |amounts| ResourceList::from_quantities(amounts).get("storage");
    let (Some(before), Some(requested)) = (size(stored.requests()), size(next.requests())) else { return };
    // An expansion that the driver cannot satisfy may be retried with less.
    let still_expands = size(stored.capacity()).is_some_and(|capacity| requested > capacity);
    if requested < before && !still_expands {
        let message = "cannot be decreased, except to more than `status.capacity`";
        let problem = FieldError::forbidden("spec.resources.requests.storage", message);
        errors.push(problem.hint("keep the current size: a volume cannot shrink"));
    }
}

/// Rejects changes to a stateful set's claim templates. Its claims already exist, and a retention
/// policy may delete them with the set.
pub(crate) fn templates_change(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    const TEMPLATES: [&str; 2] = ["spec", "volumeClaimTemplates"];
    if stored.at(&TEMPLATES) != next.at(&TEMPLATES) {
        let problem =
            FieldError::immutable(FieldReason::Forbidden, &TEMPLATES.join("."), "cannot be changed after creation");
        errors.push(problem.hint(
            "to expand volumes, edit the existing claims; to change the claims of new pods, delete the set with \
             `--cascade=orphan`, which keeps its pods and their data, and recreate it",
        ));
    }
}

/// Validates a volume that a user or an external provisioner writes.
pub(crate) fn static_volume(volume: &Field<'_>) {
    let spec = volume.get("spec");
    spec.get("capacity.storage").required();
    spec.get("accessModes").required();
    spec.each("accessModes").iter().for_each(|mode| mode.one_of(&ACCESS_MODES));
    spec.get("storageClassName").syntax(names::subdomain);
    spec.exactly_one(&SOURCES, UnionReasons::REQUIRED_OR_FORBIDDEN);
    spec.get("volumeMode").one_of(&VOLUME_MODES);
    spec.get("volumeAttributesClassName").syntax(names::subdomain);
    if spec.get("csi").is_set() {
        csi_source(&spec.get("csi"));
    } else {
        spec.get("volumeAttributesClassName").forbidden("without `csi`");
        let is_directory = ["hostPath", "nfs", "flexVolume"].into_iter().any(|source| spec.get(source).is_set());
        if spec.get("volumeMode").text() == Some("Block") && is_directory {
            let because = "can be `Block` only for a `csi`, `local`, `iscsi` or `fc` volume";
            spec.get("volumeMode").error(FieldReason::NotSupported, because);
        }
    }
    for source in ["hostPath", "local", "nfs"].map(|source| spec.get(source)).iter().filter(|source| source.is_set()) {
        source.get("path").required().syntax(names::host_path);
    }
    let types = ["DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice"];
    spec.get("hostPath.type").one_of(&types);
    if spec.get("local").is_set() {
        spec.get("nodeAffinity.required.nodeSelectorTerms").required();
        spec.get("local").typed(disk::fs_type);
    }
    if spec.get("iscsi").is_set() {
        spec.get("iscsi").typed(disk::iscsi);
        san_access_modes(&spec, "iscsi");
    }
    if spec.get("flexVolume").is_set() {
        spec.get("flexVolume").typed(disk::flex);
        spec.get("mountOptions").forbidden("for a `flexVolume`, whose driver takes only `options`");
    }
    if spec.get("fc").is_set() {
        spec.get("fc").typed(disk::fc);
        san_access_modes(&spec, "fc");
    }
    if spec.get("nfs").is_set() {
        let host = |text: &str| names::ip_address(text).map(drop).or_else(|_| names::subdomain(&text.to_lowercase()));
        spec.get("nfs.server").required().syntax(host);
    } else if spec.get("hostPath").is_set() {
        spec.get("mountOptions").forbidden("for a directory on the node");
    } else if spec.get("volumeMode").text() == Some("Block") && !spec.get("csi").is_set() {
        spec.get("mountOptions").forbidden("for a raw block device");
    }
}

/// Keeps nodes from sharing a file system that one of them writes, which would destroy it.
fn san_access_modes(spec: &Field<'_>, source: &str) {
    let is_shared =
        spec.each("accessModes").iter().any(|mode| matches!(mode.text(), Some("ReadWriteMany" | "ReadOnlyMany")));
    let is_block = spec.get("volumeMode").text() == Some("Block");
    if is_shared && !is_block && !spec.get(source).get("readOnly").is_true() {
        let because = format!(
            "must not allow several nodes, which would corrupt the file system: keep only `ReadWriteOnce`, or set \
             `{source}.readOnly` or `volumeMode: Block`"
        );
        spec.get("accessModes").error(FieldReason::Forbidden, because);
    }
}

fn csi_source(source: &Field<'_>) {
    source.get("driver").required().syntax(names::driver);
    source.get("volumeHandle").required();
    for secret in SECRET_REFERENCES.map(|field| source.get(field)).iter().filter(|secret| secret.is_set()) {
        secret.get("name").required().syntax(names::subdomain);
        secret.get("namespace").required().syntax(names::label);
    }
}

/// Returns whether a provisioned volume may name another claim. With the policy `Delete`, the UID of a claim that
/// does not exist would remove its data.
fn can_reserve(stored: &Object, next: &Object) -> bool {
    let is_retained = |volume: &Object| volume.as_volume().reclaim_policy() == Some("Retain");
    is_retained(stored) && is_retained(next) && stored.as_storage().phase() != Some("Bound")
}

/// Keeps the source of a volume immutable. The `claimRef` of a provisioned volume can be removed so
/// that another claim can bind it. It can be set only while the volume is retained and not bound.
pub(crate) fn volume_change(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    const CLAIM: [&str; 2] = ["spec", "claimRef"];
    if next.at(&CLAIM).is_none() && stored.as_storage().phase() == Some("Bound") {
        let message = "cannot be removed while the claim exists: the data may be in use";
        errors.push(FieldError::forbidden(&CLAIM.join("."), message).hint("delete the claim first"));
    }
    if !persistent_volume::is_provisioned(stored) {
        if persistent_volume::is_provisioned(next) {
            errors
                .push(FieldError::forbidden("metadata", "must not mark a static volume as provisioned by the cluster"));
        }
        // A volume that predates its driver's support for expansion or topology can gain these fields.
        let mut allowed = stored.clone();
        for path in [&["spec", "csi", "controllerExpandSecretRef"][..], &["spec", "nodeAffinity"]] {
            if let Some(value) = next.at(path).filter(|_| stored.at(path).is_none()) {
                allowed.set(path, value.clone());
            }
        }
        for source in SOURCES {
            immutable_field_as(FieldReason::Forbidden, &allowed, next, &["spec", source], errors);
        }
        for field in ["nodeAffinity", "volumeMode"] {
            immutable_field(&allowed, next, &["spec", field], errors);
        }
        if csi::driver_of(stored).is_some()
            && stored.at(&ATTRIBUTES_CLASS).is_some()
            && next.at(&ATTRIBUTES_CLASS).is_none()
        {
            errors.push(FieldError::forbidden(&ATTRIBUTES_CLASS.join("."), "cannot be removed"));
        }
    } else if next.at(&CLAIM).is_some() && next.at(&CLAIM) != stored.at(&CLAIM) && !can_reserve(stored, next) {
        let problem = FieldError::forbidden(
            &CLAIM.join("."),
            "can only be removed, to make the volume available to another claim",
        );
        errors.push(problem.hint("set `volumeName` in the claim instead"));
    }
}
