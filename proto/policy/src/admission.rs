//! Admission control for namespaces.
//!
//! LimitRanges default and bound container resources, ResourceQuotas bound the namespace's total
//! usage, the Pod Security Standards restrict a pod's access to its node, and service accounts
//! determine the identity that a pod runs as.
//!
//! The API server passes its clients' writes through this module, and the leader its own through
//! [`admit_writes`]. Names, units and defaults follow Kubernetes
//! (`plugin/pkg/admission/limitranger`, `pkg/quota/v1/evaluator/core`).
//!
//! Invariant: an admitted object is charged in the transaction that writes it, by a quota update
//! that compares the quota's revision. Two concurrent requests therefore cannot both consume the
//! remaining quota.

use quorate_objects::{
    accessors::Container,
    kinds::{Kind, LIMITRANGES, NAMESPACES, PERSISTENTVOLUMECLAIMS, PODS, RESOURCEQUOTAS},
    object::Object,
    pod::{
        pod_level_resources::{self, Conflict},
        priority,
    },
    resource_claim::ADMIN_ACCESS_LABEL,
    snapshot::Snapshot,
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{csi, persistent_volume, standby};
use thiserror::Error;

use crate::{
    pod_security::{Violations, exceptions::Exceptions},
    security_settings::SecuritySettings,
};

mod admin_access;
mod in_place;
mod inline_disks;
mod leader_writes;
mod limit_range;
mod mountable_secrets;
mod resource_quota;
mod runtime_class;
mod service_account;

use self::resource_quota::QuotaUsage;
pub use self::{
    in_place::{PlaceError, changes_place},
    leader_writes::{RefusedWrite, admit_writes, check_replacement},
    limit_range::{LimitRangeError, LimitSubject},
    resource_quota::{QuotaError, is_quota_resource, is_valid_for_scope, with_quota_status},
    runtime_class::RuntimeClassError,
    service_account::{admit_service_account, preserve_service_account},
};

/// The reason an object was denied admission.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AdmissionError {
    /// The object violates a LimitRange.
    #[error(transparent)]
    LimitRange(#[from] LimitRangeError),
    /// With the defaults of a LimitRange, the containers exceed the pod-level resources.
    #[error("with the defaults of the namespace's LimitRange, `spec.{field}` {0}", field = .0.field)]
    PodLevelResources(Box<Conflict>),
    /// A ResourceQuota does not allow the object.
    #[error(transparent)]
    Quota(#[from] QuotaError),
    /// The pod violates the namespace's pod security level.
    #[error("violates {0}")]
    PodSecurity(Violations),
    /// A claim cannot be a volume in place, or a pod cannot mount one.
    #[error(transparent)]
    Place(#[from] PlaceError),
    /// A claim or a template has `adminAccess` in a namespace that does not permit it.
    #[error("admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing namespace")]
    AdminAccess,
    /// An `iscsi` or `fc` volume in the pod's own spec names the disk of a PersistentVolume.
    #[error("volume `{0}` names a disk that belongs to a PersistentVolume")]
    DiskOfPersistentVolume(String),
    /// The pod's RuntimeClass does not exist or conflicts with the pod.
    #[error("pod rejected: {0}")]
    RuntimeClass(RuntimeClassError),
    /// The pod's service account does not exist.
    #[error("error looking up service account: serviceaccount {0:?} not found in the pod's namespace")]
    ServiceAccountNotFound(String),
    /// The pod's service account limits the Secrets of its pods, and does not list this one.
    #[error("secret `{secret}` is not in `{list}` of service account `{account}`")]
    SecretNotListed {
        /// The Secret's name.
        secret: String,
        /// The service account's name.
        account: String,
        /// `secrets` or `imagePullSecrets`.
        list: &'static str,
    },
}

/// The admission controllers of one namespace.
#[derive(Debug)]
pub struct Admission<'a> {
    snapshot: &'a Snapshot,
    namespace: Option<&'a Object>,
    ranges: Vec<&'a Object>,
    quotas: Vec<QuotaUsage<'a>>,
}

impl<'a> Admission<'a> {
    /// Loads the admission state of `namespace` from `snapshot`.
    #[must_use]
    pub fn for_namespace(namespace: &str, snapshot: &'a Snapshot) -> Self {
        let ranges = snapshot.list_in(&LIMITRANGES, namespace).map(|stored| &stored.object).collect();
        let quotas =
            snapshot.list_in(&RESOURCEQUOTAS, namespace).map(|stored| QuotaUsage::new(stored, snapshot)).collect();
        let namespace = snapshot.find(&NAMESPACES, None, namespace).map(|stored| &stored.object);
        Self { snapshot, namespace, ranges, quotas }
    }

    /// Admits a new object: applies the namespace's defaults and charges the object to its quotas.
    ///
    /// # Errors
    /// See [`AdmissionError`]. Nothing is charged on error.
    pub fn admit_create(&mut self, kind: &Kind, object: &mut Object) -> Result<(), AdmissionError> {
        if kind == &PODS {
            self.set_resource_defaults(object)?;
            priority::set_default_class(object, self.snapshot);
            admit_service_account(object, self.snapshot)?;
            mountable_secrets::check(object, self.snapshot)?;
            runtime_class::admit(object, self.snapshot).map_err(AdmissionError::RuntimeClass)?;
            self.check_pod_security(object)?;
            inline_disks::check(object, self.snapshot)?;
        } else if kind == &PERSISTENTVOLUMECLAIMS {
            // A claim that a controller builds from a template has not been defaulted.
            csi::mirror_data_source(object);
            in_place::check_claim(self.snapshot, None, object)?;
        }
        admin_access::check(self.namespace, kind, None, object)?;
        limit_range::check(&self.ranges, kind, object)?;
        let classified = self.with_default_storage_class(kind, object);
        let charged = classified.as_ref().unwrap_or(object);
        resource_quota::charge(&mut self.quotas, kind, None, charged).map_err(AdmissionError::Quota)
    }

    /// Returns a claim without a class as it will be once the leader has given it the default one.
    fn with_default_storage_class(&self, kind: &Kind, claim: &Object) -> Option<Object> {
        if kind != &PERSISTENTVOLUMECLAIMS || claim.as_storage().class_name_json().is_some() {
            return None;
        }
        let class = persistent_volume::default_class(self.snapshot)?;
        let mut classified = claim.clone();
        classified.set_storage_class_name(class.object.name());
        Some(classified)
    }

    /// Admits an update of an existing object.
    ///
    /// # Errors
    /// Same as [`Self::admit_create`].
    pub fn admit_update(&mut self, kind: &Kind, before: &Object, after: &Object) -> Result<(), AdmissionError> {
        admin_access::check(self.namespace, kind, Some(before), after)?;
        if kind == &PERSISTENTVOLUMECLAIMS {
            in_place::check_claim(self.snapshot, Some(before), after)?;
        }
        // A new image or container changes what the pod runs, so check it like a new pod.
        let images = |pod| {
            let spec = Object::as_pod(pod).spec();
            spec.all_containers().chain(spec.ephemeral_containers()).map(Container::image)
        };
        if kind == &PODS && !images(before).eq(images(after)) {
            self.check_pod_security(after)?;
        }
        let ephemeral = ["spec", "ephemeralContainers"];
        if kind == &PODS && before.at(&ephemeral) != after.at(&ephemeral) {
            mountable_secrets::check(after, self.snapshot)?;
        }
        // Existing usage is exempt from limits added later. Only increases are checked.
        let resources = |pod| Object::as_pod(pod).spec().all_containers().map(Container::resources);
        let has_other_spec = before.at(&["spec"]) != after.at(&["spec"]);
        if has_other_spec && (kind != &PODS || !resources(before).eq(resources(after))) {
            limit_range::check(&self.ranges, kind, after)?;
        } else if kind != &PERSISTENTVOLUMECLAIMS || standby::choice_of(before) == standby::choice_of(after) {
            return Ok(());
        }
        resource_quota::charge(&mut self.quotas, kind, Some(before), after).map_err(AdmissionError::Quota)
    }

    /// Sets the defaults of the containers' resources, and then those of the pod, which depend on them.
    fn set_resource_defaults(&self, pod: &mut Object) -> Result<(), AdmissionError> {
        let was_consistent = pod_level_resources::conflicts(pod.as_pod().spec()).is_empty();
        limit_range::set_defaults(&self.ranges, pod);
        if !was_consistent {
            return Ok(()); // Validation reports the fields as their author wrote them.
        }
        // A controller's pod is not validated, and its template did not have these defaults.
        if let Some(conflict) = pod_level_resources::conflicts(pod.as_pod().spec()).into_iter().next() {
            return Err(AdmissionError::PodLevelResources(Box::new(conflict)));
        }
        pod_level_resources::set_default_requests(pod);
        Ok(())
    }

    /// Checks a pod against the namespace's enforced pod security level.
    fn check_pod_security(&self, pod: &Object) -> Result<(), AdmissionError> {
        let defaults = &SecuritySettings::read(self.snapshot).pod_security;
        let level = self.namespace.map_or(defaults.enforce, |namespace| defaults.levels(namespace).enforce);
        in_place::check_pod(self.snapshot, pod)?;
        let violations = Exceptions::read(self.snapshot, pod.namespace()).violations(level, pod, self.snapshot);
        violations.map_or(Ok(()), |violations| Err(AdmissionError::PodSecurity(violations)))
    }

    /// Adds the quota updates for all admitted objects to `txn`.
    #[must_use]
    pub fn add_quota_updates(&self, txn: Txn) -> Txn {
        self.quotas.iter().fold(txn, |txn, quota| quota.write(txn))
    }
}

#[cfg(test)]
mod tests;
