//! Strategies of the `apps` group.

use quorate_objects::{kinds::Kind, object::Object};

use super::Strategy;
use crate::{
    defaults::{self, edit},
    errors::{FieldError, FieldReason},
    printers::{
        Column,
        columns::{self},
    },
    validation::{self, immutable_field, immutable_field_as, typed},
};

pub(super) struct DeploymentStrategy;

impl Strategy for DeploymentStrategy {
    /// As in Kubernetes, a status write cannot change a Deployment's labels.
    fn status_metadata(&self, _: &Kind) -> &'static [&'static str] {
        &["annotations", "managedFields"]
    }

    fn set_defaults(&self, object: &mut Object) {
        edit(object, "spec", defaults::apps::deployment);
    }

    fn prepare_for_update(&self, stored: &Object, next: &mut Object) {
        clear_stale_rolling_update(stored, next, "strategy");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::apps::deployment);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "selector"], errors);
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::computed("READY", columns::ready_replicas),
            Column::path("UP-TO-DATE", &["status", "updatedReplicas"], "0"),
            Column::path("AVAILABLE", &["status", "availableReplicas"], "0"),
            Column::age(),
            Column::computed("CONTAINERS", columns::template_containers).wide(),
            Column::computed("IMAGES", columns::template_images).wide(),
            Column::computed("SELECTOR", columns::label_selector).wide(),
        ]
    }
}

pub(super) struct ReplicaSetStrategy;

impl Strategy for ReplicaSetStrategy {
    fn set_defaults(&self, object: &mut Object) {
        edit(object, "spec", defaults::apps::replicaset);
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::apps::replicaset);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "selector"], errors);
    }

    fn selectable_fields(&self) -> Vec<&str> {
        vec!["status.replicas"]
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::path("DESIRED", &["spec", "replicas"], "1"),
            Column::path("CURRENT", &["status", "replicas"], "0"),
            Column::path("READY", &["status", "readyReplicas"], "0"),
            Column::age(),
            Column::computed("CONTAINERS", columns::template_containers).wide(),
            Column::computed("IMAGES", columns::template_images).wide(),
            Column::computed("SELECTOR", columns::label_selector).wide(),
        ]
    }
}

pub(super) struct DaemonSetStrategy;

impl Strategy for DaemonSetStrategy {
    fn set_defaults(&self, object: &mut Object) {
        edit(object, "spec", defaults::apps::daemonset);
    }

    fn prepare_for_update(&self, stored: &Object, next: &mut Object) {
        clear_stale_rolling_update(stored, next, "updateStrategy");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::apps::daemonset);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "selector"], errors);
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::path("DESIRED", &["status", "desiredNumberScheduled"], "0"),
            Column::path("CURRENT", &["status", "currentNumberScheduled"], "0"),
            Column::path("READY", &["status", "numberReady"], "0"),
            Column::path("UP-TO-DATE", &["status", "updatedNumberScheduled"], "0"),
            Column::path("AVAILABLE", &["status", "numberAvailable"], "0"),
            Column::computed("NODE SELECTOR", columns::template_node_selector),
            Column::age(),
            Column::computed("CONTAINERS", columns::template_containers).wide(),
            Column::computed("IMAGES", columns::template_images).wide(),
            Column::computed("SELECTOR", columns::label_selector).wide(),
        ]
    }
}

pub(super) struct StatefulSetStrategy;

impl Strategy for StatefulSetStrategy {
    fn set_defaults(&self, object: &mut Object) {
        edit(object, "spec", defaults::apps::statefulset);
    }

    fn prepare_for_update(&self, stored: &Object, next: &mut Object) {
        clear_stale_rolling_update(stored, next, "updateStrategy");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::apps::statefulset);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        let mut forbidden = Vec::new();
        for field in ["selector", "serviceName", "podManagementPolicy"] {
            immutable_field_as(FieldReason::Forbidden, stored, next, &["spec", field], &mut forbidden);
        }
        validation::storage::templates_change(stored, next, &mut forbidden);
        // Operators recreate the set when they read the start of this phrase.
        let phrase = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
            'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' \
            are forbidden";
        errors.extend(forbidden.into_iter().map(|error| error.with_standard_detail(phrase)));
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::computed("READY", columns::ready_replicas),
            Column::age(),
            Column::computed("CONTAINERS", columns::template_containers).wide(),
            Column::computed("IMAGES", columns::template_images).wide(),
        ]
    }
}

pub(super) struct ControllerRevisionStrategy;

impl Strategy for ControllerRevisionStrategy {
    fn normalize(&self, value: &mut serde_json::Value) {
        // Responses add this directive, and clients send it back.
        if let Some(template) = value.pointer_mut("/data/spec/template").and_then(|value| value.as_object_mut()) {
            template.remove("$patch");
        }
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        validation::field::check(object, errors, |revision| {
            revision.get("data").required();
            revision.get("revision").at_least(0);
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["data"], errors);
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::computed("CONTROLLER", columns::controller),
            Column::path("REVISION", &["revision"], "0"),
            Column::age(),
        ]
    }
}

/// Removes the stored `rollingUpdate` parameters if the strategy in `field` changes to another type.
fn clear_stale_rolling_update(stored: &Object, next: &mut Object, field: &str) {
    let path = ["spec", field, "rollingUpdate"];
    // An empty type is unset and gets the default.
    let is_other_type = next.text(&["spec", field, "type"]).is_some_and(|name| !["", "RollingUpdate"].contains(&name));
    if is_other_type && next.at(&path) == stored.at(&path) {
        next.unset(&path);
    }
}
