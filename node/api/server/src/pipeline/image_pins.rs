//! Protection of image pins from clients and mutating webhooks.
//!
//! A pin decides which image runs, after admission has seen only its name. A written pin is discarded
//! instead of refused, because exported manifests and `kubectl rollout undo` send pins back.
//!
//! Invariant: no write adds or changes a pin, or removes one from the cluster's own objects.

use quorate_objects::{
    image::{holds_pins, is_pin_annotation},
    kinds::{CRONJOBS, DEPLOYMENTS, Kind},
    object::Object,
};

use crate::errors::truncate;

const ANNOTATIONS: &[&str] = &["metadata", "annotations"];

/// The CronJob controller of an earlier release copied these to its Jobs.
const JOB_TEMPLATE_ANNOTATIONS: &[&str] = &["spec", "jobTemplate", "metadata", "annotations"];

/// Returns a warning if a client sent a pin that [`protect`] discards. `stored` is `None` for a new
/// object.
pub(super) fn warning(kind: &Kind, stored: Option<&Object>, sent: &Object) -> Option<String> {
    // `kubectl rollout undo` copies a ReplicaSet's pins to its Deployment, where they mean nothing.
    if kind == &DEPLOYMENTS {
        return None;
    }
    let key = annotation_maps(kind).iter().find_map(|map| written_pins(map, stored, sent).pop())?;
    Some(format!(
        "the annotation `{}` was ignored, because only the cluster pins images; to choose an image, name it by digest",
        truncate(&key)
    ))
}

/// Reverts the changes to pins. A user's object may lose a pin that an earlier release put on it.
pub(super) fn protect(kind: &Kind, stored: Option<&Object>, next: &mut Object) {
    for map in annotation_maps(kind) {
        for key in written_pins(map, stored, next) {
            let path = [*map, &[key.as_str()][..]].concat();
            match stored.and_then(|stored| stored.text(&path)) {
                Some(pin) => next.set(&path, pin),
                None => next.unset(&path),
            }
            // An empty map would make an otherwise unchanged object differ from the stored one.
            if next.strings(map).is_empty() {
                next.unset(map);
            }
        }
    }
    let Some(holder) = stored.filter(|stored| holds_pins(stored)) else { return };
    for (key, pin) in holder.strings(ANNOTATIONS) {
        if is_pin_annotation(key) {
            next.set(&["metadata", "annotations", key], pin);
        }
    }
}

/// Returns the paths of the annotation maps in which a pin could take effect.
fn annotation_maps(kind: &Kind) -> &'static [&'static [&'static str]] {
    if kind == &CRONJOBS { &[ANNOTATIONS, JOB_TEMPLATE_ANNOTATIONS] } else { &[ANNOTATIONS] }
}

/// Returns the keys of the pins in one annotation map that `next` adds or changes.
fn written_pins(map: &[&str], stored: Option<&Object>, next: &Object) -> Vec<String> {
    let mut pins = next.strings(map);
    pins.retain(|key, _| is_pin_annotation(key));
    let known = stored.map(|stored| stored.strings(map)).unwrap_or_default();
    pins.into_iter().filter(|(key, pin)| known.get(key) != Some(pin)).map(|(key, _)| key.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::{
        ChangeKind,
        write::{Patch, PatchType, WriteOperation},
    };
    use serde_json::{Value, json};

    use crate::{
        pipeline::{self, RequestContext, mutation::Mutation},
        testing::{TestCluster, cronjob, deployment, document, job, reference},
    };

    const KEY: &str = "images.quorate.dev/web";
    const GENUINE: &str = "web:1 sha256:genuine";
    const FORGED: &str = "web:1 sha256:forged";

    fn with_pin(mut object: Value, pin: &str) -> Value {
        object["metadata"]["annotations"][KEY] = json!(pin);
        object
    }

    fn replica_set() -> Value {
        let mut set = deployment("web");
        set["kind"] = json!("ReplicaSet");
        set["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "u0", "controller": true}]);
        set
    }

    /// Returns a cluster with an object that the cluster has pinned.
    fn cluster_with_pinned(object: &Value) -> TestCluster {
        let mut world = TestCluster::new();
        let created = world.create(object).unwrap().object.into_value();
        world.put(with_pin(created, GENUINE));
        world
    }

    #[test]
    fn new_object_loses_its_pins_with_a_warning() {
        let revision = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {"name": "web"},
            "data": {}, "revision": 1});
        for object in [job("web"), replica_set(), revision] {
            let plan = TestCluster::new().create(&with_pin(object, FORGED)).unwrap();
            assert_eq!(plan.object.annotation(KEY), None, "{}", plan.object);
            let expected = "the annotation `images.quorate.dev/web` was ignored, because only the cluster pins images; \
                to choose an image, name it by digest";
            assert!(plan.warnings.iter().any(|warning| warning == expected), "{:?}", plan.warnings);
        }
    }

    #[test]
    fn no_update_changes_or_removes_a_pin() {
        let annotations = |pin: Option<&str>| json!({"metadata": {"annotations": {KEY: pin}}});
        let json_patch = json!([{"op": "add", "path": "/metadata/annotations", "value": {KEY: FORGED}}]);
        let patch = |patch_type: PatchType, body: &Value| {
            WriteOperation::Patch(reference("replicaset", "web"), Patch::new(patch_type, document(body)))
        };
        let forged = document(&with_pin(replica_set(), FORGED));
        for (operation, subresource) in [
            (WriteOperation::Replace(forged.clone()), None),
            (WriteOperation::Replace(forged.clone()), Some("status")),
            (WriteOperation::Replace(document(&replica_set())), None),
            (WriteOperation::Apply(forged), None),
            (patch(PatchType::Merge, &annotations(Some(FORGED))), None),
            (patch(PatchType::Merge, &annotations(Some(FORGED))), Some("status")),
            (patch(PatchType::Merge, &annotations(None)), None),
            (patch(PatchType::Strategic, &annotations(Some(FORGED))), None),
            (patch(PatchType::Json, &json_patch), None),
            (patch(PatchType::Apply { force: true }, &annotations(Some(FORGED))), None),
        ] {
            let (mut world, case) = (cluster_with_pinned(&replica_set()), format!("{operation:?} {subresource:?}"));
            let written = world.write(operation, |write| {
                write.field_manager = Some("tenant".to_owned());
                write.subresource = subresource.map(str::to_owned);
            });
            assert_eq!(written.unwrap().object.annotation(KEY), Some(GENUINE), "{case}");
        }
    }

    #[test]
    fn mutating_webhook_cannot_add_a_pin() {
        let mut mutated = with_pin(job("web"), FORGED);
        mutated["metadata"]["namespace"] = json!("default");
        let plan = TestCluster::new().dry_run(|snapshot, context| {
            let context = RequestContext { mutation: Mutation::Done(&mutated), ..*context };
            pipeline::create(&document(&job("web")), snapshot, &context)
        });
        assert_eq!(plan.unwrap().object.annotation(KEY), None);
    }

    #[test]
    fn job_template_loses_its_pins() {
        let mut cron = cronjob("web");
        cron["spec"]["jobTemplate"]["metadata"] = json!({"annotations": {KEY: FORGED, "team": "shop"}});
        let stored = TestCluster::new().create(&cron).unwrap().object;
        assert_eq!(stored.at(&["spec", "jobTemplate", "metadata", "annotations"]), Some(&json!({"team": "shop"})));
    }

    #[test]
    fn pin_of_an_earlier_release_stays_on_a_job_until_it_is_removed() {
        let mut world = cluster_with_pinned(&job("web"));
        let mut patch = |annotations: Value| {
            let plan = world.patch("job", "web", &json!({"metadata": {"annotations": annotations}})).unwrap();
            plan.object.annotation(KEY).map(str::to_owned)
        };
        assert_eq!(patch(json!({"team": "shop"})).as_deref(), Some(GENUINE));
        assert_eq!(patch(json!({KEY: FORGED})).as_deref(), Some(GENUINE));
        assert_eq!(patch(json!({KEY: null})), None);
        assert_eq!(patch(json!({KEY: GENUINE})), None);
    }

    #[test]
    fn pin_that_kubectl_copies_to_a_deployment_is_dropped_quietly() {
        let mut world = TestCluster::new();
        world.create(&deployment("web")).unwrap();
        let plan = world.patch("deployment", "web", &json!({"metadata": {"annotations": {KEY: GENUINE}}})).unwrap();
        assert_eq!(plan.change, ChangeKind::Unchanged);
        assert!(plan.warnings.is_empty(), "{:?}", plan.warnings);
    }
}
