//! The pod network of a trial, which `quorate doctor` sets up in an empty network namespace.
//!
//! It has a node's own links, routes and rules. firewalld is left out, because it belongs to the whole machine.

use std::net::{Ipv4Addr, SocketAddrV4};

use futures_util::future::BoxFuture;

use crate::{
    data_plane::sample_ruleset,
    error::NetworkError,
    host::{self, HostConfig},
    kernel::{
        iptables::{IptablesRules, if_installed},
        local_route, nft,
    },
    pod_network::PodNetwork,
    topology::Mode,
};

/// The MTU of the trial's pods.
pub const MTU: u16 = 1400;

/// The settings of a trial.
#[derive(Debug)]
pub struct TrialNetwork {
    /// The address ranges and the bridge.
    pub network: PodNetwork,
    /// The mode in which the node would run. Unless it relays, [`crate::probe`] must have passed.
    pub mode: Mode,
}

impl TrialNetwork {
    /// Creates the links, routes and settings.
    ///
    /// # Errors
    /// Names an essential host requirement that cannot be met.
    pub fn prepare_host(&self) -> BoxFuture<'_, Result<(), NetworkError>> {
        Box::pin(host::set_up(HostConfig { network: self.network.clone(), mode: self.mode, mtu: MTU, address: None }))
    }

    /// Makes `service` lead to `endpoint`. A relaying node instead redirects [`Self::remote_pod`] to `service`.
    ///
    /// # Errors
    /// Fails if the kernel or a program rejects a rule.
    pub fn install_rules(
        &self,
        service: SocketAddrV4,
        endpoint: SocketAddrV4,
    ) -> BoxFuture<'_, Result<(), NetworkError>> {
        Box::pin(async move {
            let mut rules = IptablesRules::default();
            let allowed = if self.mode == Mode::Relay {
                rules.sync_redirect(&self.network, service).await?;
                local_route::add_pod_route(self.network.range).await?;
                rules.allow_relayed_traffic(&self.network).await
            } else {
                nft::apply(&sample_ruleset(&self.network, service, endpoint)).await?;
                rules.allow_forwarded_traffic(&self.network).await
            };
            Ok(if_installed(allowed)?)
        })
    }

    /// Returns the address of a pod on another node.
    #[must_use]
    pub fn remote_pod(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network.range.broadcast().to_bits() - 1)
    }
}
