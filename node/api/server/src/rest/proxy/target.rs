//! The target of the `proxy` subresource: `…/pods/[scheme:]name[:port]/proxy/path`, or a service.
//!
//! Invariant: a target is the address of a pod. A user who can write a pod's status still cannot
//! reach the node's loopback or link-local addresses.

use std::net::Ipv4Addr;

use quorate_objects::{
    kinds::{Kind, PODS, SERVICES},
    meta::selector::Selector,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    address_scope::{LoopbackAccess, check_destination},
    error::Reason,
};
use quorate_routing::endpoints::named_port;
use serde_json::Value;

use crate::{
    backend::{Destination, Security},
    errors::{ErrorSubject, StatusError, Verb, not_found, truncate},
};

/// The port of a pod that declares none.
const HTTP_PORT: u16 = 80;

/// A parsed request path of the `proxy` subresource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProxyTarget<'a> {
    kind: &'static Kind,
    namespace: &'a str,
    name: &'a str,
    port: &'a str,
    is_https: bool,
    /// The request path up to and including `/proxy`.
    pub(super) prefix: &'a str,
    /// The rest of the request path. It is empty or starts with `/`.
    pub(super) path: &'a str,
}

impl<'a> ProxyTarget<'a> {
    /// Parses a request path. Returns `None` unless it addresses the subresource.
    pub(crate) fn parse(request_path: &'a str) -> Option<Self> {
        let mut segments = request_path.strip_prefix("/api/v1/namespaces/")?.splitn(4, '/');
        let (namespace, plural, id, rest) = (segments.next()?, segments.next()?, segments.next()?, segments.next()?);
        let path = rest.strip_prefix("proxy").filter(|path| path.is_empty() || path.starts_with('/'))?;
        let kind = [&PODS, &SERVICES].into_iter().find(|kind| kind.plural == plural)?;
        let (is_https, name, port) = match id.split(':').collect::<Vec<_>>()[..] {
            [name] => (false, name, ""),
            [name, port] => (false, name, port),
            [scheme @ ("http" | "https"), name, port] => (scheme == "https", name, port),
            _ => return None,
        };
        // The prefix is written into pages, so it must need no escaping.
        let prefix = request_path.strip_suffix(path)?;
        let is_plain = prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/:.-".contains(&byte));
        is_plain.then_some(Self { kind, namespace, name, port, is_https, prefix, path })
    }

    /// Selects the pod and the port.
    pub(super) fn resolve(&self, snapshot: &Snapshot) -> Result<Destination, StatusError> {
        let subject = ErrorSubject::new(Verb::Read, self.kind, self.name);
        let found = snapshot.find(self.kind, Some(self.namespace), self.name);
        let object = &found.ok_or_else(|| not_found(&subject, self.kind, Some(self.namespace), self.name))?.object;
        let endpoint = if self.kind == &PODS { self.pod_port(object) } else { self.ready_pod(object, snapshot) };
        let is_allowed = |address: &Ipv4Addr| check_destination((*address).into(), LoopbackAccess::Denied).is_ok();
        let address = |pod: &Object| pod.text(&["status", "podIP"])?.parse().ok().filter(is_allowed);
        let (host, port) =
            endpoint.and_then(|(pod, port)| Some((address(pod)?.to_string(), port))).ok_or_else(|| {
                let because = format!("no endpoints available for port `{}`", truncate(self.port));
                subject.error(Reason::Unavailable, because).hint("check the port's name, and that a pod is ready")
            })?;
        let security = if self.is_https { Security::Unverified } else { Security::None };
        Ok(Destination { server_name: host.clone(), host, port, security, is_chosen_by_tenant: true })
    }

    fn pod_port<'s>(&self, pod: &'s Object) -> Option<(&'s Object, u16)> {
        let port = if self.port.is_empty() {
            let mut declared = pod.items(&["spec", "containers"]).iter();
            declared.find_map(|container| number(&container["ports"][0]["containerPort"])).unwrap_or(HTTP_PORT)
        } else {
            self.port.parse().ok().or_else(|| named_port(pod, self.port))?
        };
        Some((pod, port))
    }

    fn ready_pod<'s>(&self, service: &Object, snapshot: &'s Snapshot) -> Option<(&'s Object, u16)> {
        let is_requested = |port: &&Value| {
            self.port.is_empty() || port["name"] == self.port || number(&port["port"]) == self.port.parse().ok()
        };
        let target = &service.as_service().ports().iter().find(is_requested)?["targetPort"];
        let selector = Some(Selector::from_labels(service.as_service().selector())).filter(|s| !s.is_empty())?;
        let pods = snapshot.select(&PODS, self.namespace, &selector).into_iter().map(|stored| &stored.object);
        pods.filter(|pod| pod.as_pod().is_ready() && !pod.is_terminating())
            .find_map(|pod| Some((pod, number(target).or_else(|| named_port(pod, target.as_str()?))?)))
    }
}

fn number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestCluster;

    fn resolve(pod_address: &str, id: &str) -> Result<(String, u16, Security), Reason> {
        let mut cluster = TestCluster::new();
        let metadata = json!({"name": "web", "namespace": "default", "labels": {"app": "web"}});
        cluster.put(json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
            "spec": {"containers": [{"name": "web", "ports": [{"containerPort": 8080}, {"name": "tls", "containerPort": 8443}]}]},
            "status": {"phase": "Running", "podIP": pod_address, "conditions": [{"type": "Ready", "status": "True"}]},
        }));
        let ports =
            json!([{"name": "a", "port": 80, "targetPort": 8080}, {"name": "b", "port": 443, "targetPort": "tls"}]);
        let spec = json!({"selector": {"app": "web"}, "ports": ports});
        cluster.put(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}));
        let path = format!("/api/v1/namespaces/default/{id}/proxy/");
        let destination = ProxyTarget::parse(&path).unwrap().resolve(&cluster.snapshot);
        destination.map(|found| (found.host, found.port, found.security)).map_err(|failure| failure.error.reason)
    }

    #[test]
    fn ports_resolve_by_name_and_number() {
        for (id, port, security) in [
            ("pods/web", 8080, Security::None),
            ("pods/web:9", 9, Security::None),
            ("pods/https:web:tls", 8443, Security::Unverified),
            ("services/web:80", 8080, Security::None),
            ("services/https:web:b", 8443, Security::Unverified),
        ] {
            assert_eq!(resolve("10.214.0.2", id), Ok(("10.214.0.2".to_owned(), port, security)), "{id}");
        }
        assert_eq!(resolve("10.214.0.2", "services/web:c"), Err(Reason::Unavailable));
        assert_eq!(resolve("10.214.0.2", "pods/db"), Err(Reason::NotFound));
    }

    #[test]
    fn host_local_addresses_are_not_targets() {
        for address in ["127.0.0.1", "169.254.0.1", "0.0.0.0", "localhost"] {
            assert_eq!(resolve(address, "pods/web"), Err(Reason::Unavailable), "{address}");
        }
    }

    #[test]
    fn other_paths_are_not_proxied() {
        for rest in ["pods/web", "pods/web/proxying", "secrets/web/proxy", "pods/ftp:web:1/proxy", "pods/web:\"/proxy"]
        {
            assert_eq!(ProxyTarget::parse(&format!("/api/v1/namespaces/default/{rest}")), None, "{rest}");
        }
    }
}
