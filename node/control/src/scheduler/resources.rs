//! Resource requests of pods and allocatable resources of nodes.
//!
//! Invariant: amounts are exact integers (millicores for CPU, units otherwise), so subtracting an
//! amount exactly undoes adding it.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_objects::{
    accessors::Container,
    meta::quantity::{Quantity, QuantityError},
    object::Object,
};
use serde_json::Value;

use crate::spec_error::AmountError;

/// Cap on a single amount. It exceeds any node's capacity, and thousands of such amounts can be
/// summed without overflow.
const MAX_AMOUNT: i64 = i64::MAX >> 12;

/// The name of a resource.
pub(super) type ResourceName = Cow<'static, str>;

/// Amounts by resource name. The common resources have their own fields, because they are compared
/// for every node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Resources {
    cpu: i64,
    memory: i64,
    pods: i64,
    /// Extended resources, such as `nvidia.com/gpu`. Zero amounts are not stored.
    others: BTreeMap<String, i64>,
}

impl Resources {
    /// Returns the request of a pod whose resources cannot be parsed: one unit of `pods`.
    pub(super) fn one_pod() -> Self {
        Self { pods: 1, ..Self::default() }
    }

    /// Parses a node's allocatable resources, skipping invalid quantities.
    pub(super) fn from_node(node: &Object) -> Self {
        let mut allocatable = Self::default();
        for (name, text) in node.as_node().status().allocatable() {
            if let Ok(amount) = amount(name, text) {
                allocatable.change(name, |_| amount);
            }
        }
        allocatable
    }

    /// Computes a pod's effective request as Kubernetes does.
    ///
    /// The request is the sum of the containers and sidecars, or the largest init container plus
    /// the sidecars before it if that is more, plus the overhead. A limit without a request counts
    /// as the request. A pod-level request replaces that of the containers. Every pod uses one unit of `pods`.
    ///
    /// # Errors
    /// Fails if a quantity is invalid.
    pub(super) fn from_pod(pod: &Object) -> Result<Self, AmountError> {
        let mut total = Self::default();
        let spec = pod.as_pod().spec();
        for container in spec.containers() {
            total.add(&container_request(container)?);
        }
        let (mut sidecars, mut largest) = (Self::default(), Self::default());
        for container in spec.init_containers() {
            let mut request = container_request(container)?;
            if container.is_sidecar() {
                sidecars.add(&request);
                request = sidecars.clone();
            } else {
                request.add(&sidecars);
            }
            largest.raise_to(&request);
        }
        total.add(&sidecars);
        total.raise_to(&largest);
        total.set_quantities(spec.requests())?;
        if let Some(overhead) = spec.overhead() {
            total.add(&parse_quantities(Some(overhead), None)?);
        }
        total.pods = 1;
        Ok(total)
    }

    /// Adds amounts.
    pub(super) fn add(&mut self, other: &Self) {
        self.merge(other, |sum, amount| sum + amount);
    }

    /// Subtracts amounts that were added earlier.
    pub(super) fn remove(&mut self, other: &Self) {
        self.merge(other, |sum, amount| sum - amount);
    }

    /// Returns the first resource for which `taken` plus `request` exceeds these amounts.
    pub(super) fn first_insufficient(&self, taken: &Self, request: &Self) -> Option<ResourceName> {
        let short = |request: i64, taken: i64, has: i64| request > 0 && taken + request > has;
        if short(request.cpu, taken.cpu, self.cpu) {
            Some(Cow::Borrowed("cpu"))
        } else if short(request.memory, taken.memory, self.memory) {
            Some(Cow::Borrowed("memory"))
        } else if short(request.pods, taken.pods, self.pods) {
            Some(Cow::Borrowed("pods"))
        } else {
            let amount_of = |resources: &Self, name: &String| resources.others.get(name).copied().unwrap_or_default();
            let mut others = request.others.iter();
            let missing =
                others.find(|(name, request)| short(**request, amount_of(taken, name), amount_of(self, name)));
            missing.map(|(name, _)| Cow::Owned(name.clone()))
        }
    }

    /// Returns the utilisation from 0 to [`FULL`]: the mean over CPU, memory and pods.
    pub(super) fn utilization(&self, allocatable: &Self) -> u32 {
        let share = |taken: i64, has: i64| taken.saturating_mul(i64::from(FULL)) / has.max(1);
        let mean = share(self.cpu, allocatable.cpu).min(FULL.into())
            + share(self.memory >> 20, allocatable.memory >> 20).min(FULL.into())
            + share(self.pods, allocatable.pods).min(FULL.into());
        u32::try_from(mean / 3).unwrap_or(FULL)
    }

    fn merge(&mut self, other: &Self, change: impl Fn(i64, i64) -> i64) {
        self.cpu = change(self.cpu, other.cpu);
        self.memory = change(self.memory, other.memory);
        self.pods = change(self.pods, other.pods);
        for (name, amount) in &other.others {
            self.change(name, |sum| change(sum, *amount));
        }
    }

    fn change(&mut self, name: &str, change: impl FnOnce(i64) -> i64) {
        match name {
            "cpu" => self.cpu = change(self.cpu),
            "memory" => self.memory = change(self.memory),
            "pods" => self.pods = change(self.pods),
            _ => match change(self.others.get(name).copied().unwrap_or_default()) {
                0 => drop(self.others.remove(name)),
                amount => drop(self.others.insert(name.to_owned(), amount)),
            },
        }
    }

    /// Replaces the amounts that a map of quantities names.
    fn set_quantities(&mut self, quantities: Option<&Value>) -> Result<(), AmountError> {
        for (name, quantity) in quantities.and_then(Value::as_object).into_iter().flatten() {
            let amount = match quantity {
                Value::String(text) => amount(name, text),
                // A manifest may contain an unquoted integer.
                other => amount(name, &other.to_string()),
            };
            let amount = amount.map_err(|source| AmountError::Request { resource: name.clone(), source })?;
            self.change(name, |_| amount);
        }
        Ok(())
    }

    fn raise_to(&mut self, other: &Self) {
        self.merge(other, i64::max);
    }
}

/// The utilisation of a fully allocated node.
pub(super) const FULL: u32 = 3000;

fn container_request(container: Container<'_>) -> Result<Resources, AmountError> {
    parse_quantities(container.limits(), container.requests())
}

/// Parses two maps of quantities. Entries in the second override the first.
fn parse_quantities(first: Option<&Value>, second: Option<&Value>) -> Result<Resources, AmountError> {
    let mut read = Resources::default();
    read.set_quantities(first)?;
    read.set_quantities(second)?;
    Ok(read)
}

fn amount(name: &str, text: &str) -> Result<i64, QuantityError> {
    let quantity: Quantity = text.parse()?;
    Ok(quantity.to_amount(name).clamp(0, MAX_AMOUNT))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn effective_request_matches_kubernetes() {
        let container = |cpu: &str, memory: &str| json!({"resources": {"requests": {"cpu": cpu, "memory": memory}}});
        let mut sidecar = container("100m", "10Mi");
        sidecar["restartPolicy"] = "Always".into();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {
            "initContainers": [container("1", "1Mi"), sidecar, container("2", "1Mi")],
            "containers": [container("500m", "64Mi"), {"resources": {"limits": {"cpu": 1, "memory": "1Mi"}, "requests": {"cpu": "0.25"}}}],
            "overhead": {"cpu": "1m"},
        }});
        let mut pod = Object::from_value(pod).unwrap();
        let request = Resources::from_pod(&pod).unwrap();
        assert_eq!((request.cpu, request.memory, request.pods), (2101, 75 << 20, 1));

        pod.set(&["spec", "resources"], json!({"requests": {"cpu": "3"}}));
        let request = Resources::from_pod(&pod).unwrap();
        assert_eq!((request.cpu, request.memory), (3001, 75 << 20));
    }
}
