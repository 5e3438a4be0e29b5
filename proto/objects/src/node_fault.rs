//! The faults that a node finds in itself and cannot repair.
//!
//! Each is a condition of the Node that exists only while the fault does, so `quorate status`,
//! `explain why` and `kubectl describe` all show it.

use crate::{accessors::Condition, object::Object};

/// The condition that is set while the machine has devices that cannot be allocated to containers.
pub const DEVICES_WITHHELD: &str = "DevicesWithheld";

/// A [device plugin](devices.md#health) on the node is not connected, or reports unhealthy devices.
/// Manual: problems/nodes; grace: {START_GRACE:seconds}
///
/// This is the reason of [`DEVICES_WITHHELD`] in that case.
pub const DEVICE_PLUGIN_FAULT: &str = "DevicePluginFault";

/// A fault of a node's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeFault {
    /// The node's [clock](nodes.md#clocks) is wrong.
    /// Manual: problems/nodes
    ClockSkew,
    /// The machine does not meet one of the [host requirements](nodes.md#requirements), but can still run pods.
    /// Manual: problems/nodes
    HostDegraded,
    /// The machine does not meet one of the [host requirements](nodes.md#requirements), and cannot run pods.
    /// Manual: problems/nodes
    HostUnfit,
    /// The node cannot listen on the [kubelet port](metrics.md#kubelet-port).
    /// Manual: problems/nodes
    KubeletPortUnavailable,
    /// The daemon has [crashed repeatedly](recovery.md#crashes). To stay up, it runs without its agent and its
    /// controllers.
    /// Manual: problems/nodes
    SafeMode,
    /// The daemon skips objects on which it has [crashed](recovery.md#crashes).
    /// Manual: problems/nodes
    ObjectsSkipped,
    /// The Ingress proxy skips objects on which it has [crashed](recovery.md#crashes), or waits before it builds its
    /// routes.
    /// Manual: problems/nodes
    IngressDegraded,
    /// A running [container of the node's Docker Engine](compose.md#dockers-containers), which Quorate does not manage,
    /// can write to a directory that a Compose service also writes to through a bind mount.
    /// Manual: problems/nodes
    HostPathConflict,
    /// A pod writes to a host path or a volume in place whose file system is full. That means that less than 1% of its
    /// bytes and also less than {MAX_BYTE_THRESHOLD:bytes} are free, or less than 1% of its inodes and also fewer than
    /// {host_path_space::MAX_INODE_THRESHOLD}. The node checks this about every {host_path_space::CHECK_INTERVAL}.
    /// Manual: problems/nodes
    HostPathFull,
    /// The disk that holds the node's data directory has become [read-only, or returns
    /// errors](recovery.md#failed-disk).
    /// Manual: problems/nodes
    DiskFailed,
    /// The node cannot resolve [external names](network.md#other-names) for its pods. Its name servers are all silent
    /// or return only errors, or they all deny the existence of a name that they resolved before.
    /// Manual: problems/nodes; grace: {upstream_monitor::GRACE}, or {upstream_monitor::STARTUP_GRACE} if no name server
    /// has answered since the daemon started
    UpstreamDnsUnavailable,
    /// The runtime responds, but the container of the [self-test](self-test.md#checks) does not start or run a command.
    /// Manual: problems/nodes
    ContainersFailing,
    /// The [self-test](self-test.md#checks) cannot write a file where volumes live.
    /// Manual: problems/nodes
    VolumeDiskFailing,
    /// The pod of the [self-test](self-test.md#checks) does not reach cluster DNS or the API server.
    /// Manual: problems/nodes
    ServicesUnreachable,
    /// The two pods of the [self-test](self-test.md#checks) do not reach each other.
    /// Manual: problems/nodes
    PodTrafficBlocked,
    /// The pod of the [self-test](self-test.md#checks) does not reach the pods of another node.
    /// Manual: problems/nodes
    PeersUnreachable,
    /// The [self-test](self-test.md#checks) has found that a port which the node publishes accepts only the node's own
    /// connections.
    /// Manual: problems/nodes
    PublishedPortsUnreachable,
    /// Ports of ready pods serve no connection. The message is a list of
    /// [`FailingPort`](crate::unserved::FailingPort), and each is a problem of its pod.
    PortsNotListening,
    /// The file system of a host path or a volume in place that a pod writes to has become read-only. A file system
    /// that was mounted read-only from the start is not reported.
    /// Manual: problems/nodes
    HostPathReadOnly,
    /// The file system of a host path or a volume in place does not respond to a write. While it hangs, the node checks
    /// no other such path.
    /// Manual: problems/nodes; grace: {host_path_space::RESPONSE_TIMEOUT}
    HostPathHung,
    /// The node gets [no answer from a port](self-test.md#ports-without-an-answer) of a ready pod behind a Service.
    /// Manual: problems/nodes; grace: 1 min
    EndpointsUnreachable,
    /// Many requests for some hosts fail. The message is a list of [`FailingHost`](crate::unserved::FailingHost),
    /// and each is a problem of its Ingress.
    IngressesFailing,
    /// A restore of some volumes would not fit beside their data. The message lists their claims as `NAMESPACE/NAME`.
    RestoreSpaceLacking,
    /// A [repair](recovery.md#data-corruption) has moved the node's store aside. The problem ends when you delete that
    /// directory.
    /// Manual: problems/nodes
    StoreSetAside,
    /// Processes of the machine have ports that Services or pods ask for. The message is a list of
    /// [`TakenPort`](crate::unserved::TakenPort), and each is a problem of its object.
    PortsTaken,
    /// The node's pods get [no answer from outside](self-test.md#the-way-out) the cluster, although the node does.
    /// Manual: problems/nodes; grace: 1 min
    OutboundBlocked,
    /// The kernel's table of connections is {traffic::FULL_PERCENT}% full. It drops new connections when it is full.
    /// Manual: problems/nodes; grace: 1 min
    ConnectionTableFull,
    /// The voter reaches another voter only through a third node, whose loss would part the two.
    /// Manual: problems/nodes; grace: 1 min
    ///
    /// The condition's message lists the names of the members that it reaches in this way. Other members than voters
    /// have the condition too, but no problem.
    MembersRelayed,
    /// The cluster has a quorum, but the member does not keep up with the store, so it routes by an old state, and
    /// gives up its [floating addresses](services.md#choice-of-the-node) and its workers. The cause says why, for
    /// example a full disk.
    /// Manual: problems/nodes; grace: {OUTDATED_AFTER}
    ///
    /// The member cannot update its Node either, so this fault is no condition.
    StateOutdated,
}

impl NodeFault {
    /// All faults that are conditions.
    pub const ALL: [Self; 28] = [
        Self::ClockSkew,
        Self::HostDegraded,
        Self::HostUnfit,
        Self::KubeletPortUnavailable,
        Self::SafeMode,
        Self::ObjectsSkipped,
        Self::IngressDegraded,
        Self::HostPathConflict,
        Self::HostPathFull,
        Self::DiskFailed,
        Self::UpstreamDnsUnavailable,
        Self::ContainersFailing,
        Self::VolumeDiskFailing,
        Self::ServicesUnreachable,
        Self::PodTrafficBlocked,
        Self::PeersUnreachable,
        Self::PublishedPortsUnreachable,
        Self::PortsNotListening,
        Self::HostPathReadOnly,
        Self::HostPathHung,
        Self::EndpointsUnreachable,
        Self::IngressesFailing,
        Self::RestoreSpaceLacking,
        Self::StoreSetAside,
        Self::PortsTaken,
        Self::OutboundBlocked,
        Self::ConnectionTableFull,
        Self::MembersRelayed,
    ];

    /// The faults for which the scheduler prefers other nodes. Many pods work despite them, and all nodes may
    /// have them, so they forbid nothing.
    pub const DISCOURAGING: [Self; 3] = [Self::VolumeDiskFailing, Self::ServicesUnreachable, Self::PodTrafficBlocked];

    /// Returns the faults that are the administrator's to fix, and so raise an alarm.
    pub fn of_machine() -> impl Iterator<Item = Self> {
        let lists = [
            Self::PortsNotListening,
            Self::IngressesFailing,
            Self::RestoreSpaceLacking,
            Self::PortsTaken,
            Self::MembersRelayed,
        ];
        Self::ALL.into_iter().filter(move |fault| !lists.contains(fault))
    }

    /// Returns the type of the fault's condition, which is also its reason.
    #[must_use]
    pub const fn condition_type(self) -> &'static str {
        match self {
            Self::ClockSkew => "ClockSkew",
            Self::HostDegraded => "HostDegraded",
            Self::HostUnfit => "HostUnfit",
            Self::KubeletPortUnavailable => "KubeletPortUnavailable",
            Self::SafeMode => "SafeMode",
            Self::ObjectsSkipped => "ObjectsSkipped",
            Self::IngressDegraded => "IngressDegraded",
            Self::HostPathConflict => "HostPathConflict",
            Self::HostPathFull => "HostPathFull",
            Self::DiskFailed => "DiskFailed",
            Self::UpstreamDnsUnavailable => "UpstreamDnsUnavailable",
            Self::ContainersFailing => "ContainersFailing",
            Self::VolumeDiskFailing => "VolumeDiskFailing",
            Self::ServicesUnreachable => "ServicesUnreachable",
            Self::PodTrafficBlocked => "PodTrafficBlocked",
            Self::PeersUnreachable => "PeersUnreachable",
            Self::PublishedPortsUnreachable => "PublishedPortsUnreachable",
            Self::PortsNotListening => "PortsNotListening",
            Self::HostPathReadOnly => "HostPathReadOnly",
            Self::HostPathHung => "HostPathHung",
            Self::EndpointsUnreachable => "EndpointsUnreachable",
            Self::IngressesFailing => "IngressesFailing",
            Self::RestoreSpaceLacking => "RestoreSpaceLacking",
            Self::StoreSetAside => "StoreSetAside",
            Self::PortsTaken => "PortsTaken",
            Self::OutboundBlocked => "OutboundBlocked",
            Self::ConnectionTableFull => "ConnectionTableFull",
            Self::MembersRelayed => "MembersRelayed",
            Self::StateOutdated => "StateOutdated",
        }
    }

    /// Returns whether a node with this fault is not Ready.
    #[must_use]
    pub const fn prevents_readiness(self) -> bool {
        matches!(self, Self::HostUnfit | Self::DiskFailed | Self::SafeMode | Self::ContainersFailing)
    }

    /// Returns what an operator can do about this fault.
    #[must_use]
    pub const fn hint(self) -> &'static str {
        match self {
            Self::ClockSkew | Self::HostDegraded | Self::HostUnfit | Self::KubeletPortUnavailable => {
                "run `quorate doctor` on the machine"
            }
            Self::ContainersFailing
            | Self::VolumeDiskFailing
            | Self::ServicesUnreachable
            | Self::PodTrafficBlocked
            | Self::PeersUnreachable
            | Self::PublishedPortsUnreachable => "the node tests this again by itself; so does `quorate doctor` there",
            Self::PortsNotListening => {
                "read the program's logs, and check that it listens on this port, and on 0.0.0.0 instead of 127.0.0.1"
            }
            Self::SafeMode => "this is a bug: delete the objects that were applied last, and report the daemon's log",
            Self::ObjectsSkipped | Self::IngressDegraded => {
                "this is a bug: change or delete the object, and report the daemon's log"
            }
            Self::UpstreamDnsUnavailable => {
                "check the site's router and uplink; if the site has no name server, remove the `nameserver` lines \
                 from the machine's /etc/resolv.conf"
            }
            Self::HostPathReadOnly => {
                "see `dmesg` on the machine, and repair that file system or mount it writable again"
            }
            Self::HostPathHung => "see `dmesg` on the machine, and check that file system's disk or server",
            Self::EndpointsUnreachable => {
                "look for a rule about that port in the firewalls of both machines; the pod may also have a firewall \
                 of its own, or be overloaded"
            }
            Self::IngressesFailing => "see the logs of the application, and the proxy's lines in the daemon's log",
            Self::PortsTaken => {
                "publish another port, or move that process to one; `ss -lntup` on the machine names it"
            }
            Self::OutboundBlocked => "the node tests this again by itself",
            Self::ConnectionTableFull => {
                "raise `net.netfilter.nf_conntrack_max` with `sysctl` on the machine; `conntrack -L` shows who has the \
                 connections"
            }
            Self::MembersRelayed => "check the network and the firewalls between these two machines",
            Self::StoreSetAside => {
                "the node has replicated the store again; check its disk and that no write is missing, and then delete \
                 that directory"
            }
            Self::RestoreSpaceLacking => {
                "free space on that disk, or enlarge it; otherwise a restore works only on another node, or after the \
                 present data has been deleted"
            }
            Self::StateOutdated => {
                "the node catches up by itself once the cause is gone; until then, other nodes take its floating addresses"
            }
            Self::HostPathFull => "delete files on that file system, or enlarge it; `df -h` and `df -i` show its usage",
            Self::DiskFailed => {
                "see `dmesg` on the machine, and repair or replace the disk; running pods keep their DNS and traffic, \
                 but the daemon cannot start again on a read-only disk"
            }
            Self::HostPathConflict => {
                "run `docker update --restart=no CONTAINER` and `docker stop CONTAINER` on the machine, or mount the \
                 path read-only in one of the two"
            }
        }
    }

    /// Returns the condition of this fault, if `node` reports it.
    #[must_use]
    pub fn condition(self, node: &Object) -> Option<Condition<'_>> {
        node.as_node().status().condition(self.condition_type()).filter(|found| found.is_true())
    }

    /// Returns the message of this fault, if `node` reports it.
    #[must_use]
    pub fn message(self, node: &Object) -> Option<&str> {
        Some(self.condition(node)?.message().unwrap_or_default())
    }

    /// Iterates over the namespaces and names of the objects that the message of this fault lists.
    pub fn listed_objects(self, node: &Object) -> impl Iterator<Item = (&str, &str)> {
        self.message(node).into_iter().flat_map(str::split_whitespace).filter_map(|entry| entry.split_once('/'))
    }
}
