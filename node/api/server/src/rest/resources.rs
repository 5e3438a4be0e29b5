//! Virtual resources, which are computed on request and never stored.
//!
//! Invariant: `route` serves every resource listed here.

mod access_review;
mod metrics;
pub(crate) mod scale;
mod token;

use crate::rest::route::GroupVersion;

/// A resource without stored objects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VirtualResource {
    pub(crate) version: GroupVersion<'static>,
    /// The resource name in paths.
    pub(crate) name: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) namespaced: bool,
    pub(crate) verbs: &'static [&'static str],
}

const METRICS: GroupVersion<'static> = GroupVersion { group: "metrics.k8s.io", version: "v1beta1" };

const AUTHENTICATION: &str = "authentication.k8s.io";

/// All virtual resources. Within a group, the preferred version comes first.
pub(crate) static VIRTUAL_RESOURCES: [VirtualResource; 9] = [
    review(AUTHENTICATION, "v1", "selfsubjectreviews", "SelfSubjectReview"),
    // kubectl 1.27 supports only this version.
    review(AUTHENTICATION, "v1beta1", "selfsubjectreviews", "SelfSubjectReview"),
    review("authorization.k8s.io", "v1", "selfsubjectaccessreviews", "SelfSubjectAccessReview"),
    review("authorization.k8s.io", "v1", "selfsubjectrulesreviews", "SelfSubjectRulesReview"),
    review(AUTHENTICATION, "v1", "tokenreviews", "TokenReview"),
    review("authorization.k8s.io", "v1", "subjectaccessreviews", "SubjectAccessReview"),
    VirtualResource {
        namespaced: true,
        ..review("authorization.k8s.io", "v1", "localsubjectaccessreviews", "LocalSubjectAccessReview")
    },
    metrics("nodes", "NodeMetrics", false),
    metrics("pods", "PodMetrics", true),
];

/// Describes a node or pod metrics resource.
const fn metrics(name: &'static str, kind: &'static str, namespaced: bool) -> VirtualResource {
    VirtualResource { version: METRICS, name, kind, namespaced, verbs: &["get", "list"] }
}

/// Describes a review resource.
const fn review(group: &'static str, version: &'static str, name: &'static str, kind: &'static str) -> VirtualResource {
    VirtualResource { version: GroupVersion { group, version }, name, kind, namespaced: false, verbs: &["create"] }
}
