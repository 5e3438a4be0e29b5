//! What is served besides objects: resources that are kept nowhere, and worked out when somebody asks.
//!
//! Invariant: each of them is where `route` has it.

pub(crate) mod access_review;
pub(crate) mod endpoints;
mod metrics;
pub(crate) mod scale;

use quorate_objects::kinds::Kind;

use self::endpoints::{ENDPOINTS, ENDPOINTSLICES};
use crate::rest::route::Version;

/// A resource of which there are no objects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Derived {
    pub(crate) version: Version,
    /// As paths have it.
    pub(crate) name: &'static str,
    pub(crate) kind: &'static str,
    /// What else `kubectl` users call it.
    pub(crate) short: &'static [&'static str],
    pub(crate) namespaced: bool,
    pub(crate) verbs: &'static [&'static str],
}

const METRICS: Version = Version { group: "metrics.k8s.io", version: "v1beta1" };

const AUTHENTICATION: &str = "authentication.k8s.io";

/// All of them; of each group the version first that clients should take.
pub(crate) static DERIVED: [Derived; 8] = [
    review(AUTHENTICATION, "v1", "selfsubjectreviews", "SelfSubjectReview"),
    review(AUTHENTICATION, "v1beta1", "selfsubjectreviews", "SelfSubjectReview"), // kubectl 1.27 knows no other
    review("authorization.k8s.io", "v1", "selfsubjectaccessreviews", "SelfSubjectAccessReview"),
    review("authorization.k8s.io", "v1", "selfsubjectrulesreviews", "SelfSubjectRulesReview"),
    metrics("nodes", "NodeMetrics", false),
    metrics("pods", "PodMetrics", true),
    endpoints(&ENDPOINTS),
    endpoints(&ENDPOINTSLICES),
];

/// What nodes or pods use.
const fn metrics(name: &'static str, kind: &'static str, namespaced: bool) -> Derived {
    Derived { version: METRICS, name, kind, short: &[], namespaced, verbs: &["get", "list"] }
}

/// Who is behind services.
const fn endpoints(kind: &Kind) -> Derived {
    let Kind { plural: name, kind: called, short, namespaced, .. } = *kind;
    Derived { version: Version::of(kind), name, kind: called, short, namespaced, verbs: &["get", "list", "watch"] }
}

/// What users ask about themselves.
const fn review(group: &'static str, version: &'static str, name: &'static str, kind: &'static str) -> Derived {
    Derived { version: Version { group, version }, name, kind, short: &[], namespaced: false, verbs: &["create"] }
}
