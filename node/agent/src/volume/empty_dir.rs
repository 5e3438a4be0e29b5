//! Resolution of `emptyDir` volumes to a directory, a tmpfs or a hugetlbfs (pure).

use std::collections::BTreeMap;

use quorate_objects::{
    k8s::api::core::v1::{Container, EmptyDirVolumeSource},
    meta::quantity::Quantity,
    pod::{
        huge_pages,
        resources::{limit, pod_limit},
    },
};
use quorate_runtime::VolumeSource;

use crate::{pod::BoundPod, volume::error::VolumeError};

/// Returns the source of an `emptyDir` volume.
///
/// # Errors
/// Fails if the size limit or the medium is invalid, or if the pod lacks the medium's huge pages.
pub(crate) fn resolve(
    bound: &BoundPod,
    name: &str,
    volume: &EmptyDirVolumeSource,
) -> Result<VolumeSource, VolumeError> {
    let size = volume.size_limit.as_ref().map(|size| size.0.parse::<Quantity>());
    let size = size.transpose().map_err(VolumeError::SizeLimit)?.and_then(positive_bytes);
    match volume.medium.as_deref().unwrap_or_default() {
        "" => Ok(VolumeSource::Empty { memory: false, size, no_exec: false }),
        "Memory" => {
            // A tmpfs would otherwise default to half of the machine's memory.
            let size = [size, pod_memory_limit(bound)].into_iter().flatten().min();
            let no_exec = bound.options.as_ref().is_ok_and(|options| options.no_exec_volumes.contains(name));
            Ok(VolumeSource::Empty { memory: true, size, no_exec })
        }
        medium => hugetlbfs(bound, medium),
    }
}

/// Returns the hugetlbfs for the medium `HugePages` or `HugePages-SIZE`. It is as large as the pod's
/// limit for that page size. As in the kubelet, `sizeLimit` does not apply.
fn hugetlbfs(bound: &BoundPod, medium: &str) -> Result<VolumeSource, VolumeError> {
    let mut limits = huge_page_limits(bound);
    if medium != "HugePages" {
        let wanted = medium.strip_prefix("HugePages-").and_then(parse_page_size);
        let wanted = wanted.ok_or_else(|| VolumeError::UnknownMedium { medium: medium.to_owned() })?;
        limits.retain(|page_size, _| *page_size == wanted);
    }
    if limits.len() > 1 {
        return Err(VolumeError::AmbiguousPageSize);
    }
    let (page_size, size) = limits.pop_first().ok_or_else(|| VolumeError::NoHugePages { medium: medium.to_owned() })?;
    Ok(VolumeSource::HugePages { page_size, size })
}

/// Returns the pod's total limit in bytes for each page size.
fn huge_page_limits(bound: &BoundPod) -> BTreeMap<u64, u64> {
    let mut limits = BTreeMap::new();
    for resource in bound.limits.to_quantities().keys() {
        let page_size = huge_pages::page_size(resource);
        let total = bound.limits.get(resource).map(Quantity::from_bytes).and_then(positive_bytes);
        limits.extend(page_size.zip(total));
    }
    limits
}

fn parse_page_size(text: &str) -> Option<u64> {
    positive_bytes(text.parse().ok()?)
}

fn positive_bytes(amount: Quantity) -> Option<u64> {
    u64::try_from(amount.units()).ok().filter(|bytes| *bytes > 0)
}

/// Returns the pod's total memory limit in bytes, or `None` if neither it nor every container has one.
fn pod_memory_limit(bound: &BoundPod) -> Option<u64> {
    let is_limited = |container: &Container| limit(container, "memory").is_some_and(|limit| limit > Quantity::ZERO);
    let memory_limit = bound.limits.get("memory").and_then(|memory_limit| u64::try_from(memory_limit).ok());
    let has_own_limit = pod_limit(&bound.spec, "memory").is_some();
    memory_limit
        .filter(|bytes| *bytes > 0 && (has_own_limit || bound.containers().all(|(container, _)| is_limited(container))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::tests::bound;

    #[test]
    fn huge_page_medium_needs_exactly_one_matching_limit() {
        let small = json!({"hugepages-2Mi": "8Mi"});
        let both = json!({"hugepages-2Mi": "8Mi", "hugepages-1Gi": "2Gi"});
        let none = json!({});
        let pages = |page_size: u64, size: u64| Ok(VolumeSource::HugePages { page_size, size });
        for (medium, limits, expected) in [
            ("HugePages", &small, pages(2 << 20, 8 << 20)),
            ("HugePages-2048Ki", &both, pages(2 << 20, 8 << 20)),
            ("HugePages-1Gi", &both, pages(1 << 30, 2 << 30)),
            ("HugePages", &both, Err("several page sizes")),
            ("HugePages-1Gi", &small, Err("needs huge pages")),
            ("HugePages", &none, Err("needs huge pages")),
            ("Tape", &small, Err("unknown medium")),
        ] {
            let pod = bound("web", json!({"containers": [{"name": "c", "resources": {"limits": limits}}]}));
            let volume = EmptyDirVolumeSource { medium: Some(medium.to_owned()), size_limit: None };
            match (resolve(&pod, "cache", &volume), expected) {
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{medium}: {error}"),
                (source, expected) => assert_eq!(source.ok(), expected.ok(), "{medium}"),
            }
        }
    }
}
