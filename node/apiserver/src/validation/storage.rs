//! Persistent volume claims and volumes.

use quorate_objects::{
    admission::Amounts,
    k8s::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec},
    meta::quantity::Quantity,
    object::Object,
};

use super::names;
use crate::errors::Problem;

/// The access mode that no other goes with.
const ONE_POD: &str = "ReadWriteOncePod";

pub(super) fn claim(claim: &PersistentVolumeClaim, problems: &mut Vec<Problem>) {
    claim_spec("spec", claim.spec.as_ref(), problems);
}

pub(super) fn claim_spec(path: &str, spec: Option<&PersistentVolumeClaimSpec>, problems: &mut Vec<Problem>) {
    let Some(spec) = spec else {
        problems.push(Problem::new(path, "is missing: a claim says how it is accessed, and how large it is"));
        return;
    };
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    if modes.is_empty() {
        let problem = Problem::new(&format!("{path}.accessModes"), "must have at least one mode");
        problems.push(problem.hint("write `accessModes: [ReadWriteOnce]`"));
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == ONE_POD) {
        let sentence = format!("must not have another mode beside `{ONE_POD}`");
        problems.push(Problem::new(&format!("{path}.accessModes"), sentence));
    }
    let requests = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let size = requests.and_then(|requests| requests.get("storage")?.0.parse::<Quantity>().ok());
    if size.is_none_or(|size| size.units() <= 0) {
        let problem = Problem::new(&format!("{path}.resources.requests"), "must have a `storage` of more than 0");
        problems.push(problem.hint("write `resources: {requests: {storage: 1Gi}}`"));
    }
    for (field, name) in [("storageClassName", &spec.storage_class_name), ("volumeName", &spec.volume_name)] {
        if let Some(Err(sentence)) = name.as_deref().filter(|name| !name.is_empty()).map(names::subdomain) {
            problems.push(Problem::new(&format!("{path}.{field}"), sentence));
        }
    }
}

/// A claim may ask for more room, which its volume has as far as there is some. Who wants anything else is not sent to delete the data.
pub(super) fn claim_change(stored: &Object, next: &Object, problems: &mut Vec<Problem>) {
    const REQUESTS: [&str; 3] = ["spec", "resources", "requests"];
    let size = |claim: &Object| Amounts::read(claim.at(&REQUESTS)).get("storage");
    let mut allowed = stored.clone();
    if let Some(requests) = next.at(&REQUESTS) {
        allowed.set(&REQUESTS, requests.clone());
    }
    if allowed.at(&["spec"]) != next.at(&["spec"]) {
        let problem =
            Problem::new("spec", "of a claim cannot be changed, except for a larger `resources.requests.storage`");
        problems.push(problem.hint(
            "make another claim and copy the data to it: when this one is deleted, its data is lost, unless its volume \
             has `persistentVolumeReclaimPolicy: Retain`",
        ));
    } else if size(next).is_some_and(|asked| size(stored).is_some_and(|before| asked < before)) {
        let problem = Problem::new("spec.resources.requests.storage", "can only become larger");
        problems.push(problem.hint("leave it as it is: a volume takes no more of the disk than its data does"));
    }
}

/// The claims of a stateful set are there already, and outlive it only if nobody says otherwise.
pub(super) fn templates_change(stored: &Object, next: &Object, problems: &mut Vec<Problem>) {
    const TEMPLATES: [&str; 2] = ["spec", "volumeClaimTemplates"];
    if stored.at(&TEMPLATES) != next.at(&TEMPLATES) {
        let problem = Problem::new(&TEMPLATES.join("."), "cannot be changed after creation");
        problems.push(problem.hint(
            "to enlarge volumes, change the claims that are there; to give new pods others, delete the set with \
             `--cascade=orphan`, which keeps its pods and their data, and create it anew",
        ));
    }
}

/// A volume is given up for another claim, never to one.
pub(super) fn volume_change(stored: &Object, next: &Object, problems: &mut Vec<Problem>) {
    const CLAIM: [&str; 2] = ["spec", "claimRef"];
    if next.at(&CLAIM).is_none() && stored.text(&["status", "phase"]) == Some("Bound") {
        let sentence = "cannot be removed while the claim is there: its data may be in use";
        problems.push(Problem::new(&CLAIM.join("."), sentence).hint("delete the claim first"));
    }
    if next.at(&CLAIM).is_some() && next.at(&CLAIM) != stored.at(&CLAIM) {
        let problem = Problem::new(&CLAIM.join("."), "can only be removed, so that another claim may have the volume");
        problems.push(problem.hint("name the volume in the claim: `volumeName`"));
    }
}
