//! A pod of a stateful set: the template of its revision, under a name of its own, with its own claims.
//!
//! Invariant: a pod that is on a lost node stays bound to it unless its template says otherwise. Nobody can know that it has ended, so that
//! nothing could take its place; ended, it would only have to begin anew when its node is heard again.

use quorate_objects::{k8s::api::core::v1::Taint, object::Object, workload::rollout};
use serde_json::{Value, json};

use super::{claims, ordinal::Ordinal, spec::Wanted};
use crate::{
    decision::Moment,
    object::taint::{NO_EXECUTE, NOT_READY, UNREACHABLE, tolerates, tolerations},
    workload::{controller_revision::REVISION, pod_template},
};

/// The label of a pod with its own name, by which a service can select it alone.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// The label of a pod with its number.
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// The pod of an ordinal.
pub(super) fn of(
    set: &Object,
    wanted: &Wanted,
    revision: &Object,
    ordinal: &Ordinal<'_>,
    moment: &Moment<'_>,
) -> Option<Object> {
    let mut pod = pod_template::named(set, rollout::template(revision), &ordinal.name, moment)?;
    let number = ordinal.number.to_string();
    for (label, value) in [(POD_NAME, ordinal.name.as_str()), (POD_INDEX, &number), (REVISION, revision.name())] {
        pod.set(&["metadata", "labels", label], value);
    }
    pod.set(&["spec", "hostname"], ordinal.name.as_str());
    if let Some(service) = &wanted.service {
        pod.set(&["spec", "subdomain"], service.as_str());
    }
    let mut volumes = pod.items(&["spec", "volumes"]).to_vec();
    for name in wanted.claims.iter().filter_map(claims::name_of) {
        volumes.retain(|volume| volume.get("name").and_then(Value::as_str) != Some(name));
        volumes.push(json!({
            "name": name,
            "persistentVolumeClaim": {"claimName": claims::name(name, &ordinal.name)},
        }));
    }
    if !volumes.is_empty() {
        pod.set(&["spec", "volumes"], volumes);
    }
    stay(&mut pod);
    Some(pod)
}

/// Has a pod tolerate that its node fails, unless it says itself for how long.
fn stay(pod: &mut Object) {
    let own = tolerations(pod);
    let mut all = pod.items(&["spec", "tolerations"]).to_vec();
    for key in [NOT_READY, UNREACHABLE] {
        let taint = Taint { key: key.to_owned(), effect: NO_EXECUTE.to_owned(), ..Taint::default() };
        if !own.iter().any(|toleration| tolerates(toleration, &taint)) {
            all.push(json!({"key": key, "operator": "Exists", "effect": NO_EXECUTE}));
        }
    }
    if !all.is_empty() {
        pod.set(&["spec", "tolerations"], all);
    }
}
