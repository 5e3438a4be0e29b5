//! Parsed StatefulSet spec.
//!
//! Missing fields get Kubernetes' defaults, even if the set was stored without them.

use std::time::Duration;

use quorate_objects::{
    k8s::api::apps::v1::StatefulSetSpec,
    meta::int_or_percent::{Rounding, max_unavailable},
    object::Object,
};
use serde_json::Value;

use crate::{
    object::{edit::decode, pod::min_ready},
    spec_error::SpecError,
};

/// A StatefulSet's spec.
#[derive(Debug)]
pub(super) struct Spec {
    pub(super) replicas: usize,
    /// The first ordinal.
    pub(super) start: usize,
    /// Whether `podManagementPolicy` is `Parallel`.
    pub(super) parallel: bool,
    pub(super) min_ready: Duration,
    /// The governing Service, which provides the pods' DNS subdomain.
    pub(super) service: Option<String>,
    /// The volume claim templates.
    pub(super) claims: Vec<Value>,
    /// Whether claims are deleted with the set.
    pub(super) delete_with_set: bool,
    /// Whether a pod's claims are deleted when it is scaled down.
    pub(super) delete_with_pod: bool,
    /// The rolling update settings, or `None` for the `OnDelete` strategy.
    pub(super) rolling: Option<RollingUpdate>,
}

/// The settings of a rolling update.
#[derive(Debug)]
pub(super) struct RollingUpdate {
    /// Number of lowest ordinals that keep their revision.
    pub(super) partition: usize,
    /// Maximum number of unavailable pods during the update.
    pub(super) unavailable: usize,
}

impl Spec {
    /// Parses the spec of a StatefulSet.
    ///
    /// # Errors
    /// Fails if the spec is malformed.
    pub(super) fn parse(set: &Object) -> Result<Self, SpecError> {
        let spec: StatefulSetSpec = decode(set.at(&["spec"])).map_err(SpecError::malformed("spec"))?;
        let count = |number: Option<i32>, missing: i32| usize::try_from(number.unwrap_or(missing)).unwrap_or_default();
        let replicas = count(spec.replicas, 1);
        let strategy = spec.update_strategy.unwrap_or_default();
        let rolling = strategy.rolling_update.unwrap_or_default();
        let retention = spec.persistent_volume_claim_retention_policy.unwrap_or_default();
        Ok(Self {
            replicas,
            start: count(spec.ordinals.and_then(|ordinals| ordinals.start), 0),
            parallel: spec.pod_management_policy.as_deref() == Some("Parallel"),
            min_ready: min_ready(set),
            service: spec.service_name.filter(|name| !name.is_empty()),
            claims: set.as_workload().volume_claim_templates().to_vec(),
            delete_with_set: retention.when_deleted.as_deref() == Some("Delete"),
            delete_with_pod: retention.when_scaled.as_deref() == Some("Delete"),
            rolling: (strategy.type_.as_deref() != Some("OnDelete")).then(|| RollingUpdate {
                partition: count(rolling.partition, 0),
                unavailable: rolling.max_unavailable.map_or(1, |most| max_unavailable(&most, replicas, Rounding::Down)),
            }),
        })
    }
}
