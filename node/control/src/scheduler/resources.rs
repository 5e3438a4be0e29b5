//! How much a pod asks for, and how much a node has.
//!
//! Invariant: amounts are exact whole numbers: thousandths of a CPU, units of everything else; what is added and taken away again leaves
//! what was there before.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_objects::{
    meta::quantity::{Quantity, QuantityError},
    object::Object,
};
use serde_json::Value;

/// The most that is counted of one amount: more than any node has, and thousands of such pods still have a sum.
const MOST: i64 = i64::MAX >> 12;

/// The name of a resource.
pub(super) type Name = Cow<'static, str>;

/// Amounts by the name of the resource. Those that every pod takes have a place of their own: they are compared for every node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Resources {
    cpu: i64,
    memory: i64,
    pods: i64,
    /// Extended resources, such as `nvidia.com/gpu`. None is zero.
    others: BTreeMap<String, i64>,
}

impl Resources {
    /// What a pod takes of which nothing more can be read: one of `pods`.
    pub(super) fn one_pod() -> Self {
        Self { pods: 1, ..Self::default() }
    }

    /// Reads what a node has to give; what is no quantity is left out.
    pub(super) fn of_node(node: &Object) -> Self {
        let mut allocatable = Self::default();
        for (name, text) in node.strings(&["status", "allocatable"]) {
            if let Ok(amount) = amount(name, text) {
                allocatable.change(name, |_| amount);
            }
        }
        allocatable
    }

    /// What a pod asks for, as in `k8s.io/component-helpers/resource`: the sum of its containers and sidecars, or the largest init container
    /// with the sidecars before it if that is more, and the overhead. A limit without a request is a request. Every pod takes one of `pods`.
    ///
    /// # Errors
    /// If an amount is no quantity.
    pub(super) fn of_pod(pod: &Object) -> Result<Self, String> {
        let mut total = Self::default();
        for container in pod.items(&["spec", "containers"]) {
            total.add(&of_container(container)?);
        }
        let (mut sidecars, mut largest) = (Self::default(), Self::default());
        for container in pod.items(&["spec", "initContainers"]) {
            let mut request = of_container(container)?;
            if container.get("restartPolicy").and_then(Value::as_str) == Some("Always") {
                sidecars.add(&request);
                request = sidecars.clone();
            } else {
                request.add(&sidecars);
            }
            largest.raise_to(&request);
        }
        total.add(&sidecars);
        total.raise_to(&largest);
        if let Some(overhead) = pod.at(&["spec", "overhead"]) {
            total.add(&of_quantities(Some(overhead), None)?);
        }
        total.pods = 1;
        Ok(total)
    }

    /// Adds amounts.
    pub(super) fn add(&mut self, other: &Self) {
        self.merge(other, |sum, amount| sum + amount);
    }

    /// Takes away amounts that were added.
    pub(super) fn remove(&mut self, other: &Self) {
        self.merge(other, |sum, amount| sum - amount);
    }

    /// What there is too little of, if `taken` and `asked` together are more than this.
    pub(super) fn short_of(&self, taken: &Self, asked: &Self) -> Option<Name> {
        let short = |asked: i64, taken: i64, has: i64| asked > 0 && taken + asked > has;
        if short(asked.cpu, taken.cpu, self.cpu) {
            Some(Cow::Borrowed("cpu"))
        } else if short(asked.memory, taken.memory, self.memory) {
            Some(Cow::Borrowed("memory"))
        } else if short(asked.pods, taken.pods, self.pods) {
            Some(Cow::Borrowed("pods"))
        } else {
            let of = |resources: &Self, name: &String| resources.others.get(name).copied().unwrap_or_default();
            let mut others = asked.others.iter();
            let missing = others.find(|(name, asked)| short(**asked, of(taken, name), of(self, name)));
            missing.map(|(name, _)| Cow::Owned(name.clone()))
        }
    }

    /// How much of a node is taken, from nothing to [`FULL`]: the mean of CPU, memory and pods.
    pub(super) fn fullness(&self, allocatable: &Self) -> u32 {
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

    fn raise_to(&mut self, other: &Self) {
        self.merge(other, i64::max);
    }
}

/// How full a node is of which all is taken.
pub(super) const FULL: u32 = 3000;

fn of_container(container: &Value) -> Result<Resources, String> {
    let Some(resources) = container.get("resources") else { return Ok(Resources::default()) };
    of_quantities(resources.get("limits"), resources.get("requests"))
}

/// Reads maps of quantities; what the second says holds.
fn of_quantities(first: Option<&Value>, second: Option<&Value>) -> Result<Resources, String> {
    let mut read = Resources::default();
    for (name, quantity) in [first, second].into_iter().flatten().filter_map(Value::as_object).flatten() {
        let amount = match quantity {
            Value::String(text) => amount(name, text),
            // A whole number may stand in a manifest without quotes.
            other => amount(name, &other.to_string()),
        };
        let amount = amount.map_err(|error| format!("its request for {name} cannot be read: {error}"))?;
        read.change(name, |_| amount);
    }
    Ok(read)
}

fn amount(name: &str, text: &str) -> Result<i64, QuantityError> {
    let quantity: Quantity = text.parse()?;
    Ok(quantity.counted(name).clamp(0, MOST))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_asks_for_what_it_asks_for_in_kubernetes() {
        let container = |cpu: &str, memory: &str| json!({"resources": {"requests": {"cpu": cpu, "memory": memory}}});
        let mut sidecar = container("100m", "10Mi");
        sidecar["restartPolicy"] = "Always".into();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {
            "initContainers": [container("1", "1Mi"), sidecar, container("2", "1Mi")],
            "containers": [container("500m", "64Mi"), {"resources": {"limits": {"cpu": 1, "memory": "1Mi"}, "requests": {"cpu": "0.25"}}}],
            "overhead": {"cpu": "1m"},
        }});
        let asked = Resources::of_pod(&Object::from_value(pod).unwrap()).unwrap();
        assert_eq!((asked.cpu, asked.memory, asked.pods), (2101, 75 << 20, 1));
    }
}
