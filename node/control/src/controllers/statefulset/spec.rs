//! What a stateful set asks for, read once.
//!
//! Invariant: what is missing is as Kubernetes has it, also in a set that was stored without its defaults.

use std::time::Duration;

use quorate_objects::{
    k8s::api::apps::v1::StatefulSetSpec,
    meta::int_or_percent::{Rounding, most_unavailable},
    object::Object,
};
use serde_json::Value;

use crate::object::edit::view;

/// A stateful set's spec.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) replicas: usize,
    /// The number of the first pod.
    pub(super) start: usize,
    /// Pods wait for nobody.
    pub(super) parallel: bool,
    pub(super) min_ready: Duration,
    /// The service below which the pods have their names.
    pub(super) service: Option<String>,
    /// The claims of each pod, as templates.
    pub(super) claims: Vec<Value>,
    /// Claims go with the set.
    pub(super) delete_with_set: bool,
    /// Claims go with a pod that is scaled away.
    pub(super) delete_with_pod: bool,
    /// How it rolls out; `None`: old pods wait until a user deletes them.
    pub(super) rolling: Option<Rolling>,
}

/// How a rollout goes.
#[derive(Debug)]
pub(super) struct Rolling {
    /// How many of the first pods keep the template they have.
    pub(super) partition: usize,
    /// How many pods may not be available because of it.
    pub(super) unavailable: usize,
}

impl Wanted {
    /// Reads a stateful set.
    ///
    /// # Errors
    /// In words, if something in it cannot be read.
    pub(super) fn of(set: &Object) -> Result<Self, String> {
        let spec: StatefulSetSpec = view(set, &["spec"]).map_err(|error| format!("it cannot be read: {error}"))?;
        let count = |number: Option<i32>, missing: i32| usize::try_from(number.unwrap_or(missing)).unwrap_or_default();
        let replicas = count(spec.replicas, 1);
        let strategy = spec.update_strategy.unwrap_or_default();
        let rolling = strategy.rolling_update.unwrap_or_default();
        let retention = spec.persistent_volume_claim_retention_policy.unwrap_or_default();
        Ok(Self {
            replicas,
            start: count(spec.ordinals.and_then(|ordinals| ordinals.start), 0),
            parallel: spec.pod_management_policy.as_deref() == Some("Parallel"),
            min_ready: Duration::from_secs(
                u64::try_from(spec.min_ready_seconds.unwrap_or_default()).unwrap_or_default(),
            ),
            service: spec.service_name.filter(|name| !name.is_empty()),
            claims: set.items(&["spec", "volumeClaimTemplates"]).to_vec(),
            delete_with_set: retention.when_deleted.as_deref() == Some("Delete"),
            delete_with_pod: retention.when_scaled.as_deref() == Some("Delete"),
            rolling: (strategy.type_.as_deref() != Some("OnDelete")).then(|| Rolling {
                partition: count(rolling.partition, 0),
                unavailable: rolling
                    .max_unavailable
                    .map_or(1, |most| most_unavailable(&most, replicas, Rounding::Down)),
            }),
        })
    }
}
