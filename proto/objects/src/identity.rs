//! The parts of identity and RBAC that the API server, the controllers and the agent share.

pub mod token;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use crate::snapshot::Snapshot;

/// The group whose members bypass RBAC.
pub const MASTERS: &str = "system:masters";

/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";

/// The group of anonymous clients.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";

/// The group of all service accounts.
pub const SERVICE_ACCOUNTS: &str = "system:serviceaccounts";

/// The prefix of the user and group names that are reserved for the cluster's own use.
pub const SYSTEM_PREFIX: &str = "system:";

/// The name in the certificates that a node's local socket issues.
pub const ROOT: &str = "root";

/// The names of the administrators that exist without a User object. `quorate init` issues the
/// certificate of `admin`.
pub const BUILT_IN: [&str; 2] = ["admin", ROOT];

/// The service account of pods that do not specify one.
pub const DEFAULT_SERVICE_ACCOUNT: &str = "default";

/// The ConfigMap that publishes the cluster's CA certificate in every namespace.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

/// The Service in the namespace `default` through which pods reach the API server.
pub const API_SERVICE: &str = "kubernetes";

/// The common name of the client certificate with which a node calls aggregated API servers.
pub const FRONT_PROXY_NAME: &str = "quorate:front-proxy";

/// The prefix of a service account's user name.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// Line length of PEM (RFC 7468).
const PEM_LINE: usize = 64;

/// The delimiter around the label of a PEM block.
const PEM_DASHES: &str = "-----";

/// Returns the service account that a pod's `spec.serviceAccountName` selects.
#[must_use]
pub fn pod_service_account(name: Option<&str>) -> &str {
    name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_SERVICE_ACCOUNT)
}

/// Returns the user name of a service account.
#[must_use]
pub fn service_account_user(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}")
}

/// Returns the namespace and name of the service account that a user name refers to.
#[must_use]
pub fn parse_service_account_user(username: &str) -> Option<(&str, &str)> {
    let (namespace, name) = username.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}

/// Returns the address of [`API_SERVICE`], which is the first one of the service range.
#[must_use]
pub const fn api_service_address(service_network: Ipv4Addr) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::from_bits(service_network.to_bits().saturating_add(1)), 443)
}

/// Returns the endpoints of [`API_SERVICE`]: the first address of each member, with its API port.
#[must_use]
pub fn api_endpoints(snapshot: &Snapshot) -> Vec<SocketAddr> {
    let endpoints = snapshot.members().filter_map(|member| {
        let status = member.object.as_node().status();
        let port = crate::daemon_ports::api_port(&member.object)?;
        Some(SocketAddr::new(status.internal_ips().next()?.parse().ok()?, port))
    });
    endpoints.collect()
}

/// Returns the network address of the cluster's service range.
#[must_use]
pub fn service_network(snapshot: &Snapshot) -> Option<Ipv4Addr> {
    cluster_setting(snapshot, &["spec", "serviceRange"])?.split('/').next()?.parse().ok()
}

/// Returns the issuer of service account tokens, which is also the API server's audience.
#[must_use]
pub fn issuer(snapshot: &Snapshot) -> String {
    let zone = cluster_setting(snapshot, &["spec", "zone"]).unwrap_or("cluster.local");
    format!("https://{API_SERVICE}.default.svc.{zone}")
}

/// Returns the cluster's CA certificate in PEM. The outgoing one follows it during a rotation.
#[must_use]
pub fn root_ca(snapshot: &Snapshot) -> Option<String> {
    let previous = cluster_setting(snapshot, &["spec", "rotation", "previousCertificate"]);
    [encoded_root_ca(snapshot)?].into_iter().chain(previous).map(to_pem).collect()
}

/// Wraps a certificate in base64 as a PEM block.
#[must_use]
pub fn to_pem(mut rest: &str) -> Option<String> {
    let mut pem = format!("{PEM_DASHES}BEGIN CERTIFICATE{PEM_DASHES}\n");
    while !rest.is_empty() {
        let (line, tail) = rest.split_at_checked(PEM_LINE.min(rest.len()))?;
        pem.extend([line, "\n"]);
        rest = tail;
    }
    Some(format!("{pem}{PEM_DASHES}END CERTIFICATE{PEM_DASHES}\n"))
}

/// Returns whether pods can be given API credentials, which needs the cluster's CA.
#[must_use]
pub fn is_supported(snapshot: &Snapshot) -> bool {
    encoded_root_ca(snapshot).is_some()
}

/// Returns the certificate of the issuing CA in base64. It changes with the key that signs tokens.
#[must_use]
pub fn encoded_root_ca(snapshot: &Snapshot) -> Option<&str> {
    cluster_setting(snapshot, &["spec", "authority", "certificate"])
}

fn cluster_setting<'a>(snapshot: &'a Snapshot, path: &[&str]) -> Option<&'a str> {
    snapshot.cluster()?.object.text(path)
}
