//! Amounts by the name of a resource, and what the containers of a pod come to.
//!
//! Invariant: whole numbers that never wrap: thousandths of a CPU, bytes, and units of everything else.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::{meta::quantity::Quantity, object::Object};

/// Amounts by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Amounts(pub(super) BTreeMap<String, i64>);

impl Amounts {
    /// Reads a map of quantities. What is no quantity is left out: validation has refused it.
    #[must_use]
    pub fn read(quantities: Option<&Value>) -> Self {
        let quantities = quantities.and_then(Value::as_object).into_iter().flatten();
        Self(quantities.filter_map(|(name, value)| Some((name.clone(), amount(name, value)?))).collect())
    }

    /// The amount of one resource.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<i64> {
        self.0.get(name).copied()
    }

    /// Adds to the amount of one resource.
    pub fn add(&mut self, name: &str, amount: i64) {
        let sum = self.0.entry(name.to_owned()).or_default();
        *sum = sum.saturating_add(amount);
    }

    /// Adds all amounts of another.
    pub fn add_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, amount)| self.add(name, *amount));
    }

    fn raise_to(&mut self, other: &Self) {
        for (name, amount) in &other.0 {
            let largest = self.0.entry(name.clone()).or_default();
            *largest = (*largest).max(*amount);
        }
    }

    /// As quantities, by name.
    #[must_use]
    pub fn write(&self) -> Map<String, Value> {
        self.0.iter().map(|(name, amount)| (name.clone(), written(name, *amount).into())).collect()
    }

    /// What a pod's containers ask for (`requests`) or may take (`limits`): all that run at once together, or the largest of those that
    /// run before them if that is more.
    #[must_use]
    pub fn of_pod(pod: &Object, field: &str) -> Self {
        let of = |container: &Value| Self::read(container.get("resources").and_then(|resources| resources.get(field)));
        let mut total = Self::default();
        containers(pod, "containers").for_each(|container| total.add_all(&of(container)));
        let (mut sidecars, mut largest) = (Self::default(), Self::default());
        for container in containers(pod, "initContainers") {
            if container.get("restartPolicy").and_then(Value::as_str) == Some("Always") {
                sidecars.add_all(&of(container));
                largest.raise_to(&sidecars);
            } else {
                let mut before = sidecars.clone();
                before.add_all(&of(container));
                largest.raise_to(&before);
            }
        }
        total.add_all(&sidecars);
        total.raise_to(&largest);
        total
    }
}

/// The containers of a pod in one of its lists.
pub(super) fn containers<'a>(pod: &'a Object, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    pod.items(&["spec", list]).iter()
}

/// An amount as a whole number, in the unit of its resource.
pub(super) fn amount(name: &str, value: &Value) -> Option<i64> {
    // A whole number may stand in a manifest without quotes.
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let quantity: Quantity = text.parse().ok()?;
    Some(if is_cpu(name) { quantity.millis() } else { quantity.units() })
}

/// An amount as a quantity.
pub(super) fn written(name: &str, amount: i64) -> String {
    let bytes = ["memory", "storage"].iter().any(|unit| name.ends_with(unit));
    match name {
        _ if is_cpu(name) => Quantity::from_millis(amount).to_string(),
        _ if bytes => Quantity::from_bytes(amount).to_string(),
        _ => amount.to_string(),
    }
}

fn is_cpu(name: &str) -> bool {
    matches!(name, "cpu" | "requests.cpu" | "limits.cpu")
}
