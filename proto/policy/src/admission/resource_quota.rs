//! ResourceQuota admission.
//!
//! Usage is always recomputed from the existing objects and never accumulated, so it cannot drift.

use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, PODS, RESOURCECLAIMS, Registry, SERVICES, is_reserved_group},
    meta::resource_list::{ResourceList, format_amount},
    object::Object,
    pod::resources::is_best_effort,
    ports::has_node_ports,
    resource_claim,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};
use thiserror::Error;

/// Resources that a quota may also name without the `count/` prefix.
const LEGACY_COUNT_NAMES: [&str; 8] = [
    "configmaps",
    "persistentvolumeclaims",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// The reason why a ResourceQuota does not allow an object. Amounts are in the units of a
/// [`ResourceList`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum QuotaError {
    /// A container does not state its amount of a resource that the quota bounds.
    #[error("failed quota: {quota}: must specify {resource} for every container")]
    Unspecified {
        /// The quota's name.
        quota: String,
        /// The resource, such as `limits.cpu`.
        resource: String,
    },
    /// The object needs more than is left.
    #[error(
        "exceeded quota: {quota}, requested: {resource}={}, used: {resource}={}, limited: {resource}={}",
        format_amount(.resource, *.requested),
        format_amount(.resource, *.used),
        format_amount(.resource, *.hard)
    )]
    Exceeded {
        /// The quota's name.
        quota: String,
        /// The resource.
        resource: String,
        /// The additional amount.
        requested: i64,
        /// The amount in use.
        used: i64,
        /// The limit.
        hard: i64,
    },
}

/// A quota and its current usage.
#[derive(Debug)]
pub(super) struct QuotaUsage<'a> {
    stored: &'a Stored,
    hard: ResourceList,
    used: ResourceList,
    /// Whether usage was added and must be written back.
    charged: bool,
}

impl<'a> QuotaUsage<'a> {
    pub(super) fn new(stored: &'a Stored, snapshot: &Snapshot) -> Self {
        let hard = ResourceList::from_quantities(stored.object.at(&["spec", "hard"]));
        let mut used = ResourceList(hard.0.keys().map(|name| (name.clone(), 0)).collect());
        let namespace = stored.object.namespace().unwrap_or_default();
        for kind in snapshot.kinds().namespaced().filter(|kind| applies_to(&hard, kind)) {
            for other in snapshot.list_in(kind, namespace).filter(|other| in_scope(&stored.object, kind, &other.object))
            {
                used.add_all(&object_usage(&hard, kind, &other.object));
            }
        }
        Self { stored, hard, used, charged: false }
    }

    /// Adds the quota update to `txn` if anything was charged. The update is needed even if the
    /// status is unchanged, because its compare serialises concurrent admissions.
    pub(super) fn write(&self, txn: Txn) -> Txn {
        if !self.charged {
            return txn;
        }
        let changed = self.with_status();
        txn.update(self.stored.key.clone(), self.stored.modified, changed.to_document())
    }

    fn with_status(&self) -> Object {
        let mut changed = self.stored.object.clone();
        changed.set(&["status"], json!({"hard": self.hard.to_quantities(), "used": self.used.to_quantities()}));
        changed
    }
}

/// Returns the quota with its status recomputed.
#[must_use]
pub fn with_quota_status(stored: &Stored, snapshot: &Snapshot) -> Object {
    QuotaUsage::new(stored, snapshot).with_status()
}

/// Charges a new object, or the increase caused by an update, to all quotas atomically.
pub(super) fn charge(
    quotas: &mut [QuotaUsage<'_>],
    kind: &Kind,
    before: Option<&Object>,
    after: &Object,
) -> Result<(), QuotaError> {
    let mut charges = Vec::new();
    for quota in quotas.iter() {
        let name = quota.stored.object.name();
        let scoped = |object| in_scope(&quota.stored.object, kind, object);
        if !scoped(after) {
            charges.push(ResourceList::default());
            continue;
        }
        if let Some(missing) = unspecified_resource(&quota.hard, kind, after) {
            return Err(QuotaError::Unspecified { quota: name.to_owned(), resource: missing });
        }
        let mut more = object_usage(&quota.hard, kind, after);
        if let Some(before) = before.filter(|before| scoped(*before)) {
            for (resource, amount) in object_usage(&quota.hard, kind, before).0 {
                more.add(&resource, -amount);
            }
        }
        more.0.retain(|_, amount| *amount > 0);
        for (resource, amount) in &more.0 {
            let used = quota.used.get(resource).unwrap_or_default();
            let hard = quota.hard.get(resource).unwrap_or_default();
            if used.saturating_add(*amount) > hard {
                return Err(QuotaError::Exceeded {
                    quota: name.to_owned(),
                    resource: resource.clone(),
                    requested: *amount,
                    used,
                    hard,
                });
            }
        }
        charges.push(more);
    }
    for (quota, more) in quotas.iter_mut().zip(charges) {
        quota.charged |= !more.0.is_empty();
        quota.used.add_all(&more);
    }
    Ok(())
}

/// Computes an object's usage of the resources listed in `hard`.
fn object_usage(hard: &ResourceList, kind: &Kind, object: &Object) -> ResourceList {
    let mut amounts = ResourceList::default();
    amounts.add(&count_resource_name(kind), 1);
    if LEGACY_COUNT_NAMES.contains(&&*kind.plural) && kind.group.is_empty() {
        amounts.add(&kind.plural, 1);
    }
    if kind == &SERVICES {
        let balanced = object.as_service().is_load_balancer();
        amounts.add("services.loadbalancers", balanced.into());
        let ports = if has_node_ports(object) { object.as_service().ports().len() } else { 0 };
        amounts.add("services.nodeports", i64::try_from(ports).unwrap_or(i64::MAX));
    }
    // A terminating or displaced pod on an unreachable node must not block its replacement
    // (`QuotaV1Pod`).
    let is_abandoned = object.as_pod().is_lost() && (object.is_terminating() || object.as_pod().is_displaced());
    if kind == &PODS && !object.as_pod().is_finished() && !is_abandoned {
        amounts.add("pods", 1);
        for (name, amount) in ResourceList::from_pod(object, "requests").0 {
            amounts.add(&format!("requests.{name}"), amount);
            amounts.add(&name, amount);
        }
        for (name, amount) in ResourceList::from_pod(object, "limits").0 {
            amounts.add(&format!("limits.{name}"), amount);
        }
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        let size = |amounts| ResourceList::from_quantities(amounts).get("storage").unwrap_or_default();
        // Lowering a request frees nothing while the driver may still allocate the earlier one.
        let requested = size(object.as_claim().requests()).max(size(object.as_claim().allocated_resources()));
        let copies = if quorate_storage::standby::choice_of(object) == Some(true) { 2 } else { 1 };
        let requested = requested.saturating_mul(copies);
        amounts.add("requests.storage", requested);
        if let Some(class) = object.as_storage().class_name() {
            amounts.add(&format!("{class}{STORAGE_CLASS_INFIX}requests.storage"), requested);
            amounts.add(&format!("{class}{STORAGE_CLASS_INFIX}persistentvolumeclaims"), 1);
        }
    }
    if kind == &RESOURCECLAIMS {
        for request in object.items(&["spec", "devices", "requests"]) {
            amounts.add_all(&device_usage(request));
        }
    }
    amounts.0.retain(|name, _| hard.0.contains_key(name));
    amounts
}

/// Suffix of the resource name that limits the devices of one DeviceClass.
const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";

/// Returns the most devices of each class that a request of a claim can get.
fn device_usage(request: &Value) -> ResourceList {
    let mut most = ResourceList::default();
    for alternative in resource_claim::alternatives(request) {
        let count = if alternative["allocationMode"] == "All" {
            i64::try_from(resource_claim::MAX_DEVICES).unwrap_or(i64::MAX)
        } else {
            alternative["count"].as_i64().unwrap_or(1)
        };
        let class = alternative["deviceClassName"].as_str().unwrap_or_default();
        let amount = most.0.entry(format!("{class}{DEVICE_CLASS_SUFFIX}")).or_default();
        *amount = count.max(*amount);
    }
    most
}

fn count_resource_name(kind: &Kind) -> String {
    let dot = if kind.group.is_empty() { "" } else { "." };
    format!("count/{}{dot}{}", kind.plural, kind.group)
}

/// Returns whether any resource in `hard` applies to `kind`.
fn applies_to(hard: &ResourceList, kind: &Kind) -> bool {
    let storage = kind == &PERSISTENTVOLUMECLAIMS && hard.0.keys().any(|name| is_storage(name));
    let own = |name: &String| *name == count_resource_name(kind) || name.split('.').next() == Some(&*kind.plural);
    let devices = kind == &RESOURCECLAIMS && hard.0.keys().any(|name| name.ends_with(DEVICE_CLASS_SUFFIX));
    storage || devices || hard.0.keys().any(|name| own(name) || kind == &PODS && is_compute(name))
}

/// Infix of per-storage-class resource names.
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";

/// Returns whether `name` limits the size of claims, or the claims of one storage class.
fn is_storage(name: &str) -> bool {
    let of_class = name.split_once(STORAGE_CLASS_INFIX).map(|(_, resource)| resource);
    name == "requests.storage" || matches!(of_class, Some("requests.storage" | "persistentvolumeclaims"))
}

/// Returns whether `name` is a compute resource that pods request.
fn is_compute(name: &str) -> bool {
    let is_of_class = name.contains(STORAGE_CLASS_INFIX) || name.ends_with(DEVICE_CLASS_SUFFIX);
    let extended = name.contains('/') && !name.starts_with("count/") && !is_of_class;
    extended
        || base_resource(name).starts_with("hugepages-")
        || matches!(base_resource(name), "cpu" | "memory" | "ephemeral-storage")
}

/// Strips the `requests.` or `limits.` prefix from a resource name.
fn base_resource(name: &str) -> &str {
    name.strip_prefix("requests.").or_else(|| name.strip_prefix("limits.")).unwrap_or(name)
}

/// Returns whether quotas support the resource `name`.
#[must_use]
pub fn is_quota_resource(name: &str) -> bool {
    is_compute(name)
        || name == "pods"
        || is_storage(name)
        || name.ends_with(DEVICE_CLASS_SUFFIX)
        || LEGACY_COUNT_NAMES.contains(&name)
        || Registry::builtin().namespaced().any(|kind| count_resource_name(kind) == name)
        // A quota may be created before the CustomResourceDefinition whose objects it counts.
        || name.strip_prefix("count/").and_then(|name| name.split_once('.')).is_some_and(|(_, group)| !is_reserved_group(group))
}

/// The only scope that matches claims. All others match pods.
const ATTRIBUTES_CLASS_SCOPE: &str = "VolumeAttributesClass";

/// Returns whether the resource `name` is valid for a quota scope.
#[must_use]
pub fn is_valid_for_scope(scope: &str, name: &str) -> bool {
    if scope == ATTRIBUTES_CLASS_SCOPE {
        return is_storage(name) || ["persistentvolumeclaims", "count/persistentvolumeclaims"].contains(&name);
    }
    let of_pods = is_compute(name) || ["pods", "count/pods"].contains(&name);
    of_pods && !(scope == "BestEffort" && ["cpu", "memory"].contains(&base_resource(name)))
}

/// Finds a CPU or memory resource that the quota limits, but neither the pod nor all its containers specify.
/// Kubernetes rejects such pods too.
fn unspecified_resource(hard: &ResourceList, kind: &Kind, pod: &Object) -> Option<String> {
    let named = |field: &str, name: &str| {
        if pod.at(&["spec", "resources", field, name]).is_some() {
            return true;
        }
        let mut all = pod.as_pod().spec().all_containers();
        all.all(|container| container.resources().is_some_and(|resources| resources[field].get(name).is_some()))
    };
    let bounded = hard.0.keys().filter(|_| kind == &PODS).find(|bounded| {
        let (field, name) = bounded.split_once('.').unwrap_or(("requests", bounded));
        matches!(name, "cpu" | "memory") && ["requests", "limits"].contains(&field) && !named(field, name)
    });
    bounded.cloned()
}

/// Returns whether a quota applies to an object. A scoped quota applies only to matching pods or claims.
fn in_scope(quota: &Object, kind: &Kind, object: &Object) -> bool {
    let has_scope = |scope: &Value| scope_values(scope, kind, object).is_some_and(|values| !values.is_empty());
    let selects = |expression: &Value| {
        let Some(values) = scope_values(&expression["scopeName"], kind, object) else { return false };
        let listed = expression["values"].as_array().map_or(&[][..], Vec::as_slice);
        let is_listed = |value: &&str| listed.iter().any(|item| item.as_str() == Some(*value));
        match expression["operator"].as_str() {
            Some("In") => values.iter().any(is_listed),
            Some("NotIn") => values.is_empty() || !values.iter().all(is_listed),
            Some("DoesNotExist") => values.is_empty(),
            _ => !values.is_empty(),
        }
    };
    quota.items(&["spec", "scopes"]).iter().all(has_scope)
        && quota.items(&["spec", "scopeSelector", "matchExpressions"]).iter().all(selects)
}

/// Returns the values that an object has in a scope, or `None` if the scope is for another kind.
fn scope_values<'a>(scope: &Value, kind: &Kind, object: &'a Object) -> Option<Vec<&'a str>> {
    if scope.as_str() != Some(ATTRIBUTES_CLASS_SCOPE) {
        return (kind == &PODS).then(|| Vec::from_iter(scope_value(scope, object)));
    }
    if kind != &PERSISTENTVOLUMECLAIMS {
        return None;
    }
    // A claim counts towards both classes while its volume is being modified.
    let classes = [
        object.as_storage().attributes_class_name(),
        object.as_claim().current_attributes_class_name(),
        object.as_claim().target_attributes_class_name(),
    ];
    Some(classes.into_iter().flatten().filter(|class| !class.is_empty()).collect())
}

/// Returns `None` if a pod is outside a scope. Only the scope `PriorityClass` has a non-empty value.
fn scope_value<'a>(scope: &Value, pod: &'a Object) -> Option<&'a str> {
    let has_deadline = pod.as_pod().spec().active_deadline_seconds().is_some();
    let is_member = match scope.as_str()? {
        "PriorityClass" => return pod.text(&["spec", "priorityClassName"]).filter(|name| !name.is_empty()),
        "BestEffort" => is_best_effort(pod),
        "NotBestEffort" => !is_best_effort(pod),
        "Terminating" => has_deadline,
        "NotTerminating" => !has_deadline,
        "CrossNamespacePodAffinity" => pod.at(&["spec", "affinity"]).is_some_and(names_namespaces),
        _ => false,
    };
    is_member.then_some("")
}

/// Returns whether any affinity term below `value` refers to other namespaces.
fn names_namespaces(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(names_namespaces),
        Value::Object(fields) => {
            value["namespaceSelector"].is_object()
                || value["namespaces"][0].is_string()
                || fields.values().any(names_namespaces)
        }
        _ => false,
    }
}
