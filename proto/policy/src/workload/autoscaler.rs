//! The requests of HorizontalPodAutoscalers for metrics and for `scale` subresources.
//!
//! The controller decides what to ask, and the API server's client sends the requests.

use quorate_objects::{
    kinds::{Kind, SCALABLE},
    meta::selector::Selector,
};
use thiserror::Error;

/// The service account that autoscalers act as. The bundles of metrics adapters bind roles to it.
pub const SERVICE_ACCOUNT: &str = "horizontal-pod-autoscaler";

/// The namespace of [`SERVICE_ACCOUNT`].
pub const SERVICE_ACCOUNT_NAMESPACE: &str = "kube-system";

/// The field manager that owns the replica counts which autoscalers set.
pub const FIELD_MANAGER: &str = "kube-controller-manager";

/// An object that an autoscaler refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectReference {
    /// The group and version.
    pub api_version: String,
    /// The kind name, such as `Rollout`.
    pub kind: String,
    /// The autoscaler's own namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl ObjectReference {
    /// Returns the API group, which is empty for the core group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }
}

/// The state of a scale target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    /// The desired replica count.
    pub replicas: i64,
    /// The number of replicas that exist.
    pub observed_replicas: i64,
    /// Selects the target's pods. `None` if the selector is missing, empty or invalid.
    pub selector: Option<Selector>,
}

/// A change of a target's desired replica count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rescale {
    /// The count that the decision is based on. The change fails if the target has another one.
    pub from: i64,
    /// The new count.
    pub to: i64,
}

/// A request to a metrics adapter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricQuery {
    /// The autoscaler's namespace.
    pub namespace: String,
    /// The metric's name.
    pub metric: String,
    /// A label selector for the metric's series. It may be empty.
    pub metric_selector: String,
    /// What the metric describes.
    pub subject: MetricSubject,
}

/// What a metric of an adapter describes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetricSubject {
    /// Each pod that this label selector matches.
    Pods(String),
    /// One object.
    Object(ObjectReference),
    /// Something outside the cluster.
    External,
}

/// One value in an adapter's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricValue {
    /// The name of the described object. Empty for an external metric.
    pub object: String,
    /// The value in thousandths.
    pub millis: i64,
}

/// An adapter's answer to a [`MetricQuery`].
pub type MetricAnswer = Result<Vec<MetricValue>, RequestError>;

/// The reason why a request of an autoscaler failed.
///
/// The message stays the same while the cause lasts. Text that can differ between attempts is in
/// [`Self::detail`], so that a lasting failure causes no writes.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RequestError {
    /// No APIService delegates this metrics API.
    #[error("no APIService serves {0}: install a metrics adapter")]
    NoAdapter(&'static str),
    /// No API serves this kind.
    #[error("no matches for kind `{kind}` in group `{group}`: install its definition or correct the reference")]
    UnknownKind {
        /// The API group.
        group: String,
        /// The kind name.
        kind: String,
    },
    /// This kind is cluster-scoped or has no `scale` subresource.
    #[error("kind `{0}` is not a namespaced resource with a `scale` subresource")]
    NotScalable(String),
    /// The scale target does not exist.
    #[error("scale target {kind} `{name}` not found")]
    NoTarget {
        /// The singular name of its kind.
        kind: String,
        /// Its name.
        name: String,
    },
    /// The connection failed. Holds the detail.
    #[error("the aggregated API server is unreachable")]
    Unreachable(String),
    /// The answer took longer than this many seconds.
    #[error("the aggregated API server did not answer within {0} s")]
    Timeout(u64),
    /// The answer is larger than this many MiB.
    #[error("the answer exceeds the limit of {0} MiB")]
    TooLarge(usize),
    /// The answer has an error status.
    #[error("the aggregated API server answered with status {code}")]
    Status {
        /// The HTTP status code.
        code: u16,
        /// The server's message.
        detail: String,
    },
    /// The answer cannot be used. Holds the detail.
    #[error("the answer is invalid")]
    Malformed(String),
    /// Authorization, validation or admission refused the request. Holds the detail.
    #[error("the API server rejected the request")]
    Rejected(String),
    /// Another client changed the target since it was read.
    #[error("another client changed the target")]
    Conflict,
}

impl RequestError {
    /// Returns the server's own words, or an empty string.
    #[must_use]
    pub fn detail(&self) -> &str {
        match self {
            Self::Unreachable(detail)
            | Self::Status { detail, .. }
            | Self::Malformed(detail)
            | Self::Rejected(detail) => detail,
            _ => "",
        }
    }
}

/// Returns the kind of a scale target if it is a built-in workload.
#[must_use]
pub fn builtin_target(api_version: &str, kind: &str) -> Option<&'static Kind> {
    Kind::from_type_meta(api_version, kind).filter(|kind| SCALABLE.contains(kind))
}
