//! Whether a node has room for what its pods ask for while they run, beyond what they had.
//!
//! Invariant: a pod that asks for no more than before never lacks room.

use thiserror::Error;

use crate::{admission::Amounts, meta::quantity::Quantity, object::Object};

/// What can change while a pod runs.
const RESOURCES: [&str; 2] = ["cpu", "memory"];

/// What a node has, and how much of it its pods have.
#[derive(Debug, Clone)]
pub struct Room {
    node: String,
    allocatable: Amounts,
    taken: Amounts,
}

/// A pod asks for more than its node has left.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("it asks for {more} more {resource}, and node {node} has {left} left")]
pub struct Lack {
    node: String,
    resource: &'static str,
    more: Quantity,
    left: Quantity,
}

impl Room {
    /// All that a node has to give.
    #[must_use]
    pub fn of(node: &Object) -> Self {
        let allocatable = Amounts::read(node.at(&["status", "allocatable"]));
        Self { node: node.name().to_owned(), allocatable, taken: Amounts::default() }
    }

    /// Counts what a pod has.
    pub fn take(&mut self, had: &Amounts) {
        self.taken.add_all(had);
    }

    /// Gives a pod, whose share is counted, what it asks for instead of what it had.
    ///
    /// # Errors
    /// If that is more than is left. Then it keeps what it had.
    pub fn give(&mut self, had: &Amounts, asks: &Amounts) -> Result<(), Lack> {
        let more = RESOURCES.map(|resource| (resource, amount(asks, resource).saturating_sub(amount(had, resource))));
        for (resource, more) in more {
            let left = amount(&self.allocatable, resource).saturating_sub(amount(&self.taken, resource)).max(0);
            if more > 0 && more > left {
                let [more, left] = [more, left].map(|amount| Quantity::of(resource, amount));
                return Err(Lack { node: self.node.clone(), resource, more, left });
            }
        }
        more.into_iter().for_each(|(resource, more)| self.taken.add(resource, more));
        Ok(())
    }
}

/// Whether a pod asks for more than it had of anything that can change while it runs.
#[must_use]
pub fn is_more(had: &Amounts, asks: &Amounts) -> bool {
    RESOURCES.into_iter().any(|resource| amount(asks, resource) > amount(had, resource))
}

fn amount(amounts: &Amounts, resource: &str) -> i64 {
    amounts.get(resource).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn amounts(cpu: &str, memory: &str) -> Amounts {
        Amounts::read(Some(&json!({"cpu": cpu, "memory": memory})))
    }

    #[test]
    fn pods_get_more_until_their_node_has_no_more_and_less_always() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"allocatable": {"cpu": "4", "memory": "4Gi"}}});
        let mut room = Room::of(&Object::from_value(node).unwrap());
        let had = amounts("1", "1Gi");
        (0..2).for_each(|_| room.take(&had));
        let mut ask = |cpu, memory| room.give(&had, &amounts(cpu, memory)).map_err(|lack| lack.to_string());
        assert_eq!(ask("2", "3Gi"), Ok(()));
        assert_eq!(ask("2", "2Gi"), Err("it asks for 1Gi more memory, and node n1 has 0 left".to_owned()));
        assert_eq!(ask("2100m", "1Gi"), Err("it asks for 1100m more cpu, and node n1 has 1 left".to_owned()));
        assert_eq!(ask("1", "512Mi"), Ok(()));
        assert_eq!(ask("2", "1536Mi"), Ok(()), "the other one left that");
    }
}
