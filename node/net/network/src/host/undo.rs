//! Removes what a node has added to its machine, requirement by requirement.

use std::{collections::BTreeSet, path::Path};

use futures_util::future::BoxFuture;

use super::{check::IPV4_FORWARDING, originals, requirement::Requirement};
use crate::{
    error::NetworkError,
    fence,
    kernel::{firewalld, iptables, local_route, netlink::Netlink, nft},
    pod_network::PodNetwork,
    ruleset::FORWARDING_TABLE,
    topology::TUN_DEVICE,
};

/// How much [`release`] removes. Each extent includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// What a relaying node does not need.
    KernelDataPlane,
    /// Everything but the bridge, which the container runtime still uses.
    Node,
    /// The bridge too. Docker does not delete one that the node has created again.
    Machine,
}

/// Undoes all requirements. `originals` is the file with the original values of settings. A failure does
/// not hold up the other requirements. Idempotent.
///
/// # Errors
/// Returns the first failure.
pub fn release<'a>(
    network: &'a PodNetwork,
    originals: &'a Path,
    extent: Extent,
) -> BoxFuture<'a, Result<(), NetworkError>> {
    Box::pin(async move {
        let mut result = Ok(());
        for requirement in Requirement::ALL {
            let undone = undo(requirement, network, originals, extent).await;
            result = result.and(undone);
        }
        result
    })
}

async fn undo(
    requirement: Requirement,
    network: &PodNetwork,
    originals: &Path,
    extent: Extent,
) -> Result<(), NetworkError> {
    match requirement {
        // One record holds the settings of this requirement and of forwarding.
        Requirement::RouteLocalnet => {
            let still_needs: &[&str] = if extent < Extent::Node { &[IPV4_FORWARDING] } else { &[] };
            originals::restore(originals, still_needs)
                .await
                .map_err(NetworkError::kernel("restore the kernel settings"))
        }
        Requirement::Ipv4Forwarding | Requirement::Ipv6Forwarding => Ok(()),
        Requirement::ForwardingRules if extent < Extent::Node => Ok(()),
        Requirement::ForwardingRules => Ok(nft::remove_inet_table(FORWARDING_TABLE).await?),
        // Other programs may have come to depend on the module.
        Requirement::BridgeNetfilter => Ok(()),
        // The node only reports these.
        Requirement::ExclusiveRanges | Requirement::Egress | Requirement::UplinkMtu => Ok(()),
        Requirement::Bridge if extent < Extent::Machine => Ok(()),
        Requirement::Bridge => remove_link(&network.bridge).await,
        Requirement::Tunnel => remove_link(TUN_DEVICE).await,
        Requirement::ServiceRoute if extent < Extent::Node => Ok(()),
        Requirement::ServiceRoute => Ok(local_route::remove(network.services).await?),
        Requirement::PodRoutes => {
            let failed = NetworkError::kernel("remove the routes of the pod network");
            let netlink = Netlink::connect().map_err(&failed)?;
            netlink.remove_routes(|_| true).await.map_err(&failed)?;
            netlink.remove_leases().await.map_err(&failed)?;
            if extent >= Extent::Node {
                local_route::remove_pod_route(network.range).await?;
            }
            Ok(())
        }
        // These have the same protocol number as the other routes to pods.
        Requirement::DirectRoutes => Ok(()),
        Requirement::Ruleset if extent < Extent::Node => nft::remove_tables().await,
        Requirement::Ruleset => nft::remove_tables().await.and(fence::remove_except(&BTreeSet::new()).await),
        Requirement::Firewall if extent < Extent::Node => Ok(()),
        Requirement::Firewall => {
            let distrusted = firewalld::distrust(network.pod_ranges()).await;
            iptables::if_installed(iptables::remove().await)?;
            distrusted
        }
    }
}

async fn remove_link(name: &str) -> Result<(), NetworkError> {
    let failed = NetworkError::kernel("remove a device of the pod network");
    let netlink = Netlink::connect().map_err(&failed)?;
    netlink.remove_link(name).await.map_err(&failed)
}
