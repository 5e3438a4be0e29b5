//! The health checks `/healthz`, `/livez` and `/readyz`.
//!
//! A node is ready if it can serve a linearizable read, which needs a quorum. `/livez` and
//! `/healthz` succeed whenever the node responds, because a restart does not restore a quorum.

use std::time::Duration;

use futures_util::StreamExt as _;
use hyper::StatusCode;
use quorate_objects::kinds::NAMESPACES;
use quorate_proto::{
    error::Reason,
    kv::query::ReadConsistency,
    rpc::{Reference, Request, Response},
};

use url::form_urlencoded;

use crate::rest::{
    handler::RestHandler,
    response::{self, Reply},
};

/// Timeout of the read, as for the etcd check of kube-apiserver.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A health endpoint, or one of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HealthCheck {
    endpoint: &'static str,
    reads_store: bool,
}

impl HealthCheck {
    /// Resolves the segments of a path. The store's check has kube-apiserver's name, which clients request.
    pub(crate) fn find(endpoint: &str, part: &[&str]) -> Option<Self> {
        let endpoint = ["healthz", "livez", "readyz"].into_iter().find(|known| *known == endpoint)?;
        let reads_store = match part {
            [] => endpoint == "readyz",
            ["ping"] => false,
            ["etcd" | "etcd-readiness"] => true,
            _ => return None,
        };
        Some(Self { endpoint, reads_store })
    }
}

impl RestHandler {
    /// Runs a health check. The client may be anonymous, so the response gives no cause.
    pub(crate) async fn health(&self, check: HealthCheck, query: Option<&str>) -> Reply {
        let HealthCheck { endpoint, reads_store } = check;
        if reads_store && !self.can_read_store().await {
            let text = format!("[-]store failed\n{endpoint} check failed\n");
            return response::buffered(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", text);
        }
        let mut parameters = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        if !parameters.any(|(name, _)| name == "verbose") {
            return response::buffered(StatusCode::OK, "text/plain", "ok");
        }
        let store = if reads_store { "[+]etcd ok\n" } else { "" };
        response::buffered(StatusCode::OK, "text/plain", format!("[+]ping ok\n{store}{endpoint} check passed\n"))
    }

    async fn can_read_store(&self) -> bool {
        let object = Reference { kind: NAMESPACES.qualified(), namespace: None, name: "default".to_owned() };
        let mut responses =
            self.backend.handle(&self.user, Request::Get { object, read: ReadConsistency::Linearizable });
        match tokio::time::timeout(READ_TIMEOUT, responses.next()).await {
            Ok(Some(Response::Error(error))) => error.reason == Reason::NotFound,
            result => result.is_ok(),
        }
    }
}
