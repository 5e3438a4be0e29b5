//! The faults that a node finds in itself and cannot repair.
//!
//! Each is a condition of the Node that exists only while the fault does, so `quorate status`,
//! `explain why` and `kubectl describe` all show it.

use crate::{accessors::Condition, object::Object};

/// The condition that is set while the machine has devices that cannot be allocated to containers.
pub const DEVICES_WITHHELD: &str = "DevicesWithheld";

/// The reason of [`DEVICES_WITHHELD`] if a device plugin is not connected or has unhealthy devices.
pub const DEVICE_PLUGIN_FAULT: &str = "DevicePluginFault";

/// A fault of a node's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeFault {
    /// The machine's clock is wrong.
    ClockSkew,
    /// A requirement on the host is not met, and the node can still run pods.
    HostDegraded,
    /// A requirement on the host is not met, and the node cannot run pods.
    HostUnfit,
    /// The node cannot listen on the port of the kubelet API.
    KubeletPortUnavailable,
    /// The daemon has crashed repeatedly, and its agent and controllers wait.
    SafeMode,
    /// The daemon skips objects on which it has crashed.
    ObjectsSkipped,
    /// The Ingress proxy skips objects on which it has crashed, or waits before it builds its routes.
    IngressDegraded,
    /// A container of Docker can write to a host path that a Compose service writes to.
    HostPathConflict,
    /// The file system of a host path that a pod writes to has no space or no inodes left.
    HostPathFull,
    /// The disk of the data directory is read-only, or fails with I/O errors.
    DiskFailed,
    /// Queries for names outside the cluster keep failing, and none of the machine's name servers answers.
    UpstreamDnsUnavailable,
    /// The runtime responds, but the self-test's container does not start or run a command.
    ContainersFailing,
    /// The self-test cannot write a file where volumes live.
    VolumeDiskFailing,
    /// The self-test's pod does not reach cluster DNS or the API server.
    ServicesUnreachable,
    /// The self-test's two pods do not reach each other.
    PodTrafficBlocked,
    /// The self-test's pod does not reach the pods of another node.
    PeersUnreachable,
    /// A port that the node publishes accepts only the node's own connections.
    PublishedPortsUnreachable,
    /// Ports of ready pods serve no connection. The message is a list of
    /// [`FailingPort`](crate::unserved::FailingPort), and each is a problem of its pod.
    PortsNotListening,
    /// The file system of a host path that a pod writes to has become read-only.
    HostPathReadOnly,
    /// The file system of such a path does not respond.
    HostPathHung,
    /// Connections from this node to a port of a Service's ready pod get no answer.
    EndpointsUnreachable,
    /// Many requests for some hosts fail. The message is a list of [`FailingHost`](crate::unserved::FailingHost),
    /// and each is a problem of its Ingress.
    IngressesFailing,
    /// A restore of some volumes would not fit beside their data. The message lists their claims as `NAMESPACE/NAME`.
    RestoreSpaceLacking,
    /// A repair has moved a store aside, and its directory still exists.
    StoreSetAside,
    /// Processes of the machine have ports that Services or pods ask for. The message is a list of
    /// [`TakenPort`](crate::unserved::TakenPort), and each is a problem of its object.
    PortsTaken,
    /// The node's pods get no answer from outside the cluster, although the node does.
    OutboundBlocked,
    /// The kernel's connection tracking table is nearly full.
    ConnectionTableFull,
    /// The member reaches some others only through a third. The message lists their names. It is a problem only
    /// between voters.
    MembersRelayed,
    /// The node cannot keep its copy of the cluster's state current. It cannot update its Node either, so this
    /// fault is no condition.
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
