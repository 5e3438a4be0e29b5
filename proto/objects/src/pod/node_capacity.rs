//! Node capacity check for in-place pod resizing.
//!
//! Invariant: a resize that increases no resource always fits.

use thiserror::Error;

use crate::{
    meta::{quantity::Quantity, resource_list::ResourceList},
    object::Object,
};

/// The resources that can be resized in place.
const RESOURCES: [&str; 2] = ["cpu", "memory"];

/// A node's allocatable resources and the amount allocated to its pods.
#[derive(Debug, Clone)]
pub struct NodeCapacity {
    node: String,
    allocatable: ResourceList,
    allocated: ResourceList,
}

/// A resize needs more than the node has available.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the pod requests {more} more {resource}, but node {node} has only {left} available")]
pub struct InsufficientCapacity {
    node: String,
    resource: &'static str,
    more: Quantity,
    left: Quantity,
}

impl NodeCapacity {
    /// Creates the capacity of `node` with nothing allocated.
    #[must_use]
    pub fn from_node(node: &Object) -> Self {
        let allocatable = ResourceList::from_quantities(node.as_node().status().allocatable_json());
        Self { node: node.name().to_owned(), allocatable, allocated: ResourceList::default() }
    }

    /// Adds a pod's current resources to the allocation.
    pub fn allocate(&mut self, current: &ResourceList) {
        self.allocated.add_all(current);
    }

    /// Resizes an already allocated pod from `current` to `requested`.
    ///
    /// # Errors
    /// Fails without changing the allocation if the increase does not fit.
    pub fn resize(&mut self, current: &ResourceList, requested: &ResourceList) -> Result<(), InsufficientCapacity> {
        let more =
            RESOURCES.map(|resource| (resource, amount(requested, resource).saturating_sub(amount(current, resource))));
        for (resource, more) in more {
            let left = amount(&self.allocatable, resource).saturating_sub(amount(&self.allocated, resource)).max(0);
            if more > 0 && more > left {
                let [more, left] = [more, left].map(|amount| Quantity::from_amount(resource, amount));
                return Err(InsufficientCapacity { node: self.node.clone(), resource, more, left });
            }
        }
        more.into_iter().for_each(|(resource, more)| self.allocated.add(resource, more));
        Ok(())
    }
}

/// Returns whether `requested` increases any resizable resource.
#[must_use]
pub fn is_increase(current: &ResourceList, requested: &ResourceList) -> bool {
    RESOURCES.into_iter().any(|resource| amount(requested, resource) > amount(current, resource))
}

fn amount(amounts: &ResourceList, resource: &str) -> i64 {
    amounts.get(resource).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn amounts(cpu: &str, memory: &str) -> ResourceList {
        ResourceList::from_quantities(Some(&json!({"cpu": cpu, "memory": memory})))
    }

    #[test]
    fn growth_is_limited_by_capacity_and_shrinking_is_not() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"allocatable": {"cpu": "4", "memory": "4Gi"}}});
        let mut capacity = NodeCapacity::from_node(&Object::from_value(node).unwrap());
        let current = amounts("1", "1Gi");
        (0..2).for_each(|_| capacity.allocate(&current));
        let mut resize_to =
            |cpu, memory| capacity.resize(&current, &amounts(cpu, memory)).map_err(|error| error.to_string());
        assert_eq!(resize_to("2", "3Gi"), Ok(()));
        assert_eq!(
            resize_to("2", "2Gi"),
            Err("the pod requests 1Gi more memory, but node n1 has only 0 available".to_owned())
        );
        assert_eq!(
            resize_to("2100m", "1Gi"),
            Err("the pod requests 1100m more cpu, but node n1 has only 1 available".to_owned())
        );
        assert_eq!(resize_to("1", "512Mi"), Ok(()));
        assert_eq!(resize_to("2", "1536Mi"), Ok(()), "the previous resize freed this capacity");
    }
}
