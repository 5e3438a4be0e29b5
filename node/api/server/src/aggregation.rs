//! API aggregation: the APIServices that delegate a group and version to a server in the cluster.
//!
//! Invariant: a group that Quorate serves itself is never delegated.

use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, StatusCode, header::HOST};
use quorate_objects::{
    k8s::ByteString,
    kinds::{APISERVICES, Registry},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::chain,
};
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;

use crate::{
    backend::{ClusterBackend, Destination, Security},
    egress::{self, EgressError, ServiceReference},
};

/// The header with the name of the user that a request is forwarded for.
pub(crate) const USER_HEADER: &str = "x-remote-user";

/// The groups that are served without being stored.
const VIRTUAL_GROUPS: [&str; 3] = ["authentication.k8s.io", "authorization.k8s.io", "metrics.k8s.io"];

/// Time for an aggregated API server to answer the availability check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The `spec` of an APIService that names a Service.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Delegation {
    pub(crate) group: String,
    pub(crate) version: String,
    #[serde(default)]
    version_priority: i64,
    service: ServiceReference,
    ca_bundle: Option<ByteString>,
    #[serde(default, rename = "insecureSkipTLSVerify")]
    insecure_skip_tls_verify: bool,
    /// Whether the APIService's status says that the server has passed its check.
    #[serde(skip)]
    pub(crate) is_available: bool,
}

/// The reason why an aggregated API server is not available.
#[derive(Debug, Error)]
enum Unavailable {
    #[error("{}", chain(.0))]
    Service(EgressError),
    #[error("failing or missing response: {}", chain(.0))]
    Request(hyper::http::Error),
    #[error("failing or missing response: {}", chain(.0))]
    Exchange(EgressError),
    #[error("failing or missing response: status {0}")]
    Status(StatusCode),
    #[error("failing or missing response: timed out after {} s", CHECK_TIMEOUT.as_secs())]
    Timeout,
}

impl Unavailable {
    /// Returns the reason of the `Available` condition, as in Kubernetes.
    const fn reason(&self) -> &'static str {
        match self {
            Self::Service(_) => "ServiceNotFound",
            _ => "FailedDiscoveryCheck",
        }
    }
}

/// Returns the delegated group versions. The preferred version of a group comes first.
pub(crate) fn delegations(snapshot: &Snapshot, kinds: &Registry) -> Vec<Delegation> {
    let mut found: Vec<_> = snapshot.list(&APISERVICES).filter_map(|api| Delegation::of(&api.object, kinds)).collect();
    found.sort_by_key(|delegation| -delegation.version_priority);
    found
}

impl Delegation {
    fn of(api: &Object, kinds: &Registry) -> Option<Self> {
        let spec = Self::deserialize(api.at(&["spec"])?).ok()?;
        let delegation = Self { is_available: api.is_true("Available"), ..spec };
        let group = delegation.group.as_str();
        (!VIRTUAL_GROUPS.contains(&group) && kinds.iter().all(|kind| kind.group != group)).then_some(delegation)
    }

    /// Resolves the aggregated API server.
    pub(crate) fn destination(&self, snapshot: &Snapshot) -> Result<Destination, EgressError> {
        let bundle = (!self.insecure_skip_tls_verify).then(|| self.ca_bundle.clone().unwrap_or_default().0.into());

        Destination::service(snapshot, &self.service, Security::FrontProxy(bundle))
    }

    /// Requests the discovery document.
    async fn check(&self, backend: &dyn ClusterBackend, snapshot: &Snapshot) -> Result<(), Unavailable> {
        let destination = self.destination(snapshot).map_err(Unavailable::Service)?;
        let request = Request::get(format!("/apis/{}/{}", self.group, self.version))
            .header(HOST, destination.authority())
            .header(USER_HEADER, "system:kube-aggregator")
            .header("x-remote-group", "system:masters")
            .body(Full::default())
            .map_err(Unavailable::Request)?;
        match tokio::time::timeout(CHECK_TIMEOUT, Box::pin(egress::send(backend, &destination, request))).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            Ok(Ok(response)) => Err(Unavailable::Status(response.status())),
            Ok(Err(error)) => Err(Unavailable::Exchange(error)),
            Err(_) => Err(Unavailable::Timeout),
        }
    }
}

/// Checks an APIService. Returns it with a new `Available` condition, if the reason has changed.
pub(crate) async fn check_availability(
    api: &Stored,
    (snapshot, kinds): (&Snapshot, &Registry),
    backend: &dyn ClusterBackend,
    wall: Timestamp,
) -> Option<Object> {
    let delegation = Delegation::of(&api.object, kinds);
    let outcome = match &delegation {
        Some(delegation) => delegation.check(backend, snapshot).await,
        None => Ok(()),
    };
    let status = if outcome.is_ok() { "True" } else { "False" };
    let (reason, message) = match outcome {
        Ok(()) if delegation.is_none() => ("Local", "Quorate serves this API itself".to_owned()),
        Ok(()) => ("Passed", "all checks passed".to_owned()),
        Err(failure) => (failure.reason(), failure.to_string()),
    };
    // The message can differ between checks, and an idle cluster must not write.
    if api.object.condition("Available").is_some_and(|known| known["reason"] == reason) {
        return None;
    }
    let condition = json!({
        "type": "Available", "status": status, "reason": reason, "message": message,
        "lastTransitionTime": rfc3339(wall),
    });
    let mut changed = api.object.clone();
    changed.set(&["status", "conditions"], vec![condition]);
    Some(changed)
}
