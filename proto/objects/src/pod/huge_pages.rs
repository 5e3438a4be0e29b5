//! The resources `hugepages-SIZE`, whose amounts are bytes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;

use crate::meta::quantity::Quantity;

/// The start of a resource's name, which ends with the page size.
pub const PREFIX: &str = "hugepages-";

/// Returns the page size of a resource in bytes, or `None` if it is not a valid huge page resource.
#[must_use]
pub fn page_size(resource: &str) -> Option<u64> {
    let size: Quantity = resource.strip_prefix(PREFIX)?.parse().ok()?;
    u64::try_from(size.units()).ok().filter(|bytes| *bytes > 0)
}

/// Returns the name of the resource for a page size in bytes, such as `hugepages-2Mi`.
#[must_use]
pub fn resource_name(page_size: u64) -> String {
    format!("{PREFIX}{}", to_quantity(page_size))
}

/// Formats a page size in bytes as the kernel does in the names of the hugetlb controller's files, such as `2MB`.
#[must_use]
pub fn cgroup_size_name(page_size: u64) -> String {
    if page_size >= 1 << 30 {
        format!("{}GB", page_size >> 30)
    } else if page_size >= 1 << 20 {
        format!("{}MB", page_size >> 20)
    } else {
        format!("{}KB", page_size >> 10)
    }
}

/// Converts an amount of bytes to a quantity in binary notation.
#[must_use]
pub fn to_quantity(bytes: u64) -> Quantity {
    Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Returns a container's limits in bytes, by page size.
#[must_use]
pub fn limits(container: &Container) -> BTreeMap<u64, u64> {
    let mut by_size = BTreeMap::new();
    for (resource, amount) in container.resources.iter().flat_map(|resources| resources.limits.iter().flatten()) {
        let (Some(size), Ok(amount)) = (page_size(resource), amount.0.parse::<Quantity>()) else { continue };
        by_size.insert(size, u64::try_from(amount.units()).unwrap_or_default());
    }
    by_size
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_and_page_sizes_correspond() {
        for (name, size) in [("hugepages-64Ki", 64 << 10), ("hugepages-2Mi", 2 << 20), ("hugepages-1Gi", 1 << 30)] {
            assert_eq!(page_size(name), Some(size));
            assert_eq!(resource_name(size), name);
        }
        for name in ["memory", "hugepages-", "hugepages-0", "hugepages--2Mi", "hugepages-large"] {
            assert_eq!(page_size(name), None, "{name}");
        }
    }

    #[test]
    fn limits_are_keyed_by_page_size() {
        let container = json!({"name": "db", "resources": {"limits": {"memory": "1Gi", "hugepages-2Mi": "8Mi"}}});
        assert_eq!(limits(&serde_json::from_value(container).unwrap()), BTreeMap::from([(2 << 20, 8 << 20)]));
    }
}
