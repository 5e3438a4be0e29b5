//! Outbound HTTP from the API server to webhooks, aggregated API servers and proxied pods.
//!
//! Each request uses its own connection, which the response body owns. Dropping the body closes it.

use std::{io, pin::Pin};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use quorate_http::http1::{self, Body};
use quorate_objects::{
    kinds::{NAMESPACES, SERVICES},
    snapshot::Snapshot,
};
use quorate_policy::{pod_security::SecurityLevel, security_settings::SecuritySettings};
use serde::Deserialize;
use thiserror::Error;
use url::{Host, Url};

use crate::{
    backend::{ClusterBackend, Connection, Destination, Security},
    errors::truncate,
};

/// The default port of webhooks and aggregated API servers.
pub(crate) const HTTPS_PORT: u16 = 443;

/// The Service of a webhook or an aggregated API server.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceReference {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The URL path. Only a webhook has one.
    pub(crate) path: Option<String>,
    pub(crate) port: Option<u16>,
}

/// The reason why an outbound request has no response.
#[derive(Debug, Error)]
pub(crate) enum EgressError {
    #[error("service `{0}` not found")]
    NoService(String),
    #[error("service `{0}` has no cluster IP")]
    Headless(String),
    #[error("failed to connect to {address}")]
    Connect { address: String, source: io::Error },
    #[error("the HTTP exchange failed")]
    Http(#[from] hyper::Error),
}

impl Destination {
    /// Resolves a Service to its cluster IP, or to its external name.
    pub(crate) fn service(
        snapshot: &Snapshot,
        reference: &ServiceReference,
        security: Security,
    ) -> Result<Self, EgressError> {
        let ServiceReference { namespace, name, port, .. } = reference;
        let port = port.unwrap_or(HTTPS_PORT);
        let qualified = || truncate(&format!("{namespace}/{name}"));
        let service = snapshot.find(&SERVICES, Some(namespace), name);
        let service = &service.ok_or_else(|| EgressError::NoService(qualified()))?.object;
        let address = service.as_service().cluster_ip().filter(|address| !["", "None"].contains(address));
        let host = address.or_else(|| service.as_service().external_name());
        let host = host.ok_or_else(|| EgressError::Headless(qualified()))?.to_owned();
        let is_external_name = address.is_none();
        let is_chosen_by_tenant = is_external_name && is_confined(namespace, snapshot);
        Ok(Self { host, port, server_name: format!("{name}.{namespace}.svc"), security, is_chosen_by_tenant })
    }

    /// Returns the server that an administrator's URL names.
    pub(crate) fn from_url(url: &Url, security: Security) -> Self {
        let host = match url.host() {
            Some(Host::Ipv6(address)) => address.to_string(),
            _ => url.host_str().unwrap_or_default().to_owned(),
        };
        let port = url.port_or_known_default().unwrap_or(HTTPS_PORT);
        Self { server_name: host.clone(), host, port, security, is_chosen_by_tenant: false }
    }

    /// Returns the value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        let Self { server_name, port, .. } = self;
        if server_name.contains(':') { format!("[{server_name}]:{port}") } else { format!("{server_name}:{port}") }
    }
}

/// Returns whether Pod Security keeps the users of a namespace off the nodes. Otherwise they can reach
/// a node's loopback with a pod of their own.
fn is_confined(namespace: &str, snapshot: &Snapshot) -> bool {
    let Some(namespace) = snapshot.find(&NAMESPACES, None, namespace) else { return true };
    SecuritySettings::read(snapshot).pod_security.levels(&namespace.object).enforce != SecurityLevel::Privileged
}

/// Sends a request and returns the head of the response. The caller sets the deadline.
pub(crate) async fn send(
    backend: &dyn ClusterBackend,
    destination: &Destination,
    request: Request<Full<Bytes>>,
) -> Result<Response<Body>, EgressError> {
    Ok(http1::send(connect(backend, destination).await?, request).await?)
}

pub(crate) async fn connect(
    backend: &dyn ClusterBackend,
    destination: &Destination,
) -> Result<Pin<Box<dyn Connection>>, EgressError> {
    backend.dial(destination).await.map_err(|source| EgressError::Connect {
        address: format!("{} port {}", destination.host, destination.port),
        source,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestCluster;

    #[test]
    fn external_name_in_a_namespace_with_pod_security_is_a_tenants_choice() {
        let external = json!({"type": "ExternalName", "externalName": "localhost"});
        let internal = json!({"clusterIP": "10.213.0.9"});
        for (level, spec, expected) in
            [("baseline", &external, true), ("privileged", &external, false), ("baseline", &internal, false)]
        {
            let mut cluster = TestCluster::new();
            let labels = json!({"pod-security.kubernetes.io/enforce": level});
            cluster
                .put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lab", "labels": labels}}));
            let metadata = json!({"name": "hook", "namespace": "lab"});
            cluster.put(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}));
            let reference = ServiceReference { namespace: "lab".into(), name: "hook".into(), path: None, port: None };
            let destination = Destination::service(&cluster.snapshot, &reference, Security::None).unwrap();
            assert_eq!(destination.is_chosen_by_tenant, expected, "{level}: {spec}");
        }
    }
}
