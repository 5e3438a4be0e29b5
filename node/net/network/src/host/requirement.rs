//! The table of host requirements (pure).

/// Something that a node needs from its machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requirement {
    /// IPv4 forwarding is on.
    Ipv4Forwarding,
    /// IPv6 is enabled, forwarded and has its addresses and routes, in a dual-stack cluster.
    Ipv6Forwarding,
    /// Packets with a loopback source may be routed to pods.
    RouteLocalnet,
    /// Forwarding that the node has turned on serves only this machine, and pods are masqueraded.
    ForwardingRules,
    /// Bridged packets pass through netfilter.
    BridgeNetfilter,
    /// The pods are attached to their bridge.
    Bridge,
    /// The TUN device exists.
    Tunnel,
    /// The service range is local.
    ServiceRoute,
    /// The pods of all nodes have routes.
    PodRoutes,
    /// The pods of `direct` nodes have routes that bypass the tunnel.
    DirectRoutes,
    /// No other route takes the cluster's addresses.
    ExclusiveRanges,
    /// Pods have an address family in which the machine reaches the outside.
    Egress,
    /// The packets of pods fit through the uplink.
    UplinkMtu,
    /// Quorate's nftables tables are as it wrote them.
    Ruleset,
    /// Other firewalls let pod traffic pass.
    Firewall,
}

/// The description of a requirement.
pub(super) struct Row {
    pub(super) name: &'static str,
    /// Whether a node that does not meet the requirement cannot run pods.
    pub(super) is_essential: bool,
    /// What an operator can do if the node cannot repair it.
    pub(super) fix: &'static str,
}

impl Requirement {
    /// All requirements, in the order in which they are undone. Rules guard forwarding and
    /// `route_localnet`, so the settings come first.
    pub const ALL: [Self; 15] = [
        Self::Ipv4Forwarding,
        Self::Ipv6Forwarding,
        Self::RouteLocalnet,
        Self::ForwardingRules,
        Self::BridgeNetfilter,
        Self::Bridge,
        Self::Tunnel,
        Self::ServiceRoute,
        Self::PodRoutes,
        Self::DirectRoutes,
        Self::ExclusiveRanges,
        Self::Egress,
        Self::UplinkMtu,
        Self::Ruleset,
        Self::Firewall,
    ];

    /// Returns the name under which the manual lists the requirement.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    /// Returns what an operator can do if the node cannot repair the requirement.
    #[must_use]
    pub const fn fix(self) -> &'static str {
        self.row().fix
    }

    pub(super) const fn row(self) -> Row {
        const fn essential(name: &'static str, fix: &'static str) -> Row {
            Row { name, is_essential: true, fix }
        }
        const fn degrading(name: &'static str, fix: &'static str) -> Row {
            Row { name, is_essential: false, fix }
        }
        const SYSCTL_FIX: &str = "correct the setting in /etc/sysctl.d, and let the daemon write to /proc/sys";
        const LINK_FIX: &str = "stop the network manager from managing the interfaces `quorate*`";
        const ROUTE_FIX: &str = "stop the network manager from removing the routes of other programs";
        match self {
            Self::Ipv4Forwarding => essential("ipv4-forwarding", SYSCTL_FIX),
            Self::Ipv6Forwarding => degrading("ipv6-forwarding", SYSCTL_FIX),
            Self::RouteLocalnet => degrading("route-localnet", SYSCTL_FIX),
            Self::ForwardingRules => {
                degrading("forwarding-rules", "install `nft`, and check that no program keeps flushing its rules")
            }
            Self::BridgeNetfilter => essential("bridge-netfilter", "allow the kernel module br_netfilter"),
            Self::Bridge => essential("bridge", LINK_FIX),
            Self::Tunnel => essential("tunnel", LINK_FIX),
            Self::ServiceRoute => essential("service-route", ROUTE_FIX),
            Self::PodRoutes => essential("pod-routes", ROUTE_FIX),
            // The cause may be another node's address, which must not make every node unfit.
            Self::DirectRoutes => {
                degrading("direct-routes", "check that node's address and the prefix length of both machines")
            }
            Self::ExclusiveRanges => degrading(
                "exclusive-ranges",
                "remove that route, or exclude the range from a VPN's table: `ip rule add to RANGE lookup main priority 1`",
            ),
            Self::Egress => degrading(
                "egress",
                "give the machine an IPv4 default route, or create the cluster with --ipv6-pod-range and \
                 --ipv6-service-range",
            ),
            Self::UplinkMtu => degrading("uplink-mtu", "raise the MTU, or restart the daemon and replace the pods"),
            Self::Ruleset => essential("ruleset", "check that `nft` works and that no program keeps flushing it"),
            Self::Firewall => {
                degrading("firewall", "check that `iptables` works and that no program keeps flushing it")
            }
        }
    }
}
