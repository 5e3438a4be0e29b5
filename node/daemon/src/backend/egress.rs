//! Connections from the API server to webhooks, aggregated API servers and proxied pods.
//!
//! The host reaches cluster IPs and pod addresses like any pod does, so a plain socket suffices.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
};

use quorate_apiserver::{Connection, Destination, Security, tolerate_missing_close};
use quorate_http::{
    dial::{self, AddressPolicy},
    proxy_environment::{IsInCluster, ProxyEnvironment, Target},
};
use quorate_mesh::{Credentials, connect_outbound};
use quorate_objects::identity::FRONT_PROXY_NAME;
use quorate_proto::address_scope::{LoopbackAccess, check_destination};
use quorate_routing::addresses;
use quorate_state::cluster_config::ClusterSettings;
use tokio::net::TcpStream;

use super::cluster::NodeClusterBackend;

impl NodeClusterBackend {
    /// Connects to a destination, and completes the TLS handshake if it requires one.
    pub(super) async fn connect(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        if self.simulated {
            let settings = ClusterSettings::read(&self.snapshots.borrow());
            if settings.is_some_and(|settings| is_in_cluster_network(&destination.host, &settings)) {
                // Nothing routes these addresses, so the connection would follow the default route.
                let because = "this node simulates its pods, and has no pod network";
                return Err(io::Error::new(io::ErrorKind::HostUnreachable, because));
            }
        }
        let stream = open_socket(destination, &|address| self.is_in_cluster(address)).await?;
        stream.set_nodelay(true)?;
        let (bundle, client) = match &destination.security {
            Security::None => return Ok(Box::pin(stream)),
            Security::Unverified => (None, None),
            Security::Verified(bundle) => (Some(&bundle[..]), None),
            Security::FrontProxy(bundle) => (bundle.as_deref(), Some(self.front_proxy_credentials()?)),
        };
        let (name, clock) = (destination.server_name.clone(), Arc::clone(&self.clock));
        Ok(tolerate_missing_close(connect_outbound(stream, name, bundle, client, clock).await?))
    }

    pub(super) fn is_in_cluster(&self, address: IpAddr) -> bool {
        addresses::is_in_cluster(address, &self.snapshots.borrow())
    }

    fn front_proxy_credentials(&self) -> io::Result<Credentials> {
        let authority = self.sealer.authority(&self.snapshots.borrow()).map_err(io::Error::other)?;
        authority.issue_front_proxy(FRONT_PROXY_NAME, self.clock.wall(), &*self.random).map_err(io::Error::other)
    }
}

async fn open_socket(destination: &Destination, is_in_cluster: IsInCluster<'_>) -> io::Result<TcpStream> {
    let target =
        Target { host: &destination.host, port: destination.port, is_tls: destination.security != Security::None };
    // Plain HTTP is not tunnelled: its sender asks for `http_proxy`, and addresses the request to that.
    let proxies = if target.is_tls { ProxyEnvironment::from_process() } else { ProxyEnvironment::default() };
    if !destination.is_chosen_by_tenant {
        return proxies.connect(target, is_in_cluster).await;
    }
    let check = |address: SocketAddr| {
        let checked = check_destination(address.ip(), LoopbackAccess::Denied);
        checked.map_err(|denial| io::Error::new(io::ErrorKind::PermissionDenied, denial))
    };
    let allowed = dial::resolve(target.host, target.port, AddressPolicy::Checked(&check)).await?;
    proxies.connect_checked(target, &allowed, is_in_cluster).await
}

/// Returns whether a host is the address of a pod or a Service, other than one on loopback.
fn is_in_cluster_network(host: &str, settings: &ClusterSettings) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => false,
        Ok(IpAddr::V4(address)) => settings.pod_range.contains(&address) || settings.service_range.contains(&address),
        Ok(IpAddr::V6(address)) => {
            settings.ipv6.is_some_and(|ranges| ranges.pods.contains(&address) || ranges.services.contains(&address))
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::CLUSTER;
    use quorate_objects::dual_stack::Ipv6Ranges;

    use super::*;

    #[tokio::test]
    async fn only_an_administrators_destination_may_be_on_loopback() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for host in ["127.0.0.1", "localhost", "0.0.0.0"] {
            let mut destination = Destination {
                host: host.to_owned(),
                port: listener.local_addr().unwrap().port(),
                server_name: host.to_owned(),
                security: Security::None,
                is_chosen_by_tenant: false,
            };
            open_socket(&destination, &|_| false).await.unwrap();
            destination.is_chosen_by_tenant = true;
            assert_eq!(
                open_socket(&destination, &|_| false).await.unwrap_err().kind(),
                io::ErrorKind::PermissionDenied,
                "{host}"
            );
        }
    }

    #[test]
    fn cluster_network_is_the_pod_and_service_ranges() {
        let settings = ClusterSettings {
            cluster_id: CLUSTER,
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            ipv6: Some(Ipv6Ranges { services: "fd00:1::/112".parse().unwrap(), pods: "fd00:2::/56".parse().unwrap() }),
            zone: "cluster.local".to_owned(),
            max_voters: 3,
        };
        for host in ["10.213.0.9", "10.214.1.2", "fd00:1::9", "fd00:2::102"] {
            assert!(is_in_cluster_network(host, &settings), "{host}");
        }
        for host in ["127.0.0.1", "192.0.2.1", "fd00:3::1", "id.example.org"] {
            assert!(!is_in_cluster_network(host, &settings), "{host}");
        }
    }
}
