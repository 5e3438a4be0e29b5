//! The faults that a node finds in itself and cannot repair.
//!
//! Each is a condition of the Node that exists only while the fault does, so `quorate status`,
//! `explain why` and `kubectl describe` all show it.

use crate::object::Object;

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
}

impl NodeFault {
    /// All faults.
    pub const ALL: [Self; 8] = [
        Self::ClockSkew,
        Self::HostDegraded,
        Self::HostUnfit,
        Self::KubeletPortUnavailable,
        Self::SafeMode,
        Self::ObjectsSkipped,
        Self::IngressDegraded,
        Self::HostPathConflict,
    ];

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
        }
    }

    /// Returns whether a node with this fault is not Ready.
    #[must_use]
    pub const fn prevents_readiness(self) -> bool {
        matches!(self, Self::HostUnfit | Self::SafeMode)
    }

    /// Returns what an operator can do about this fault.
    #[must_use]
    pub const fn hint(self) -> &'static str {
        match self {
            Self::ClockSkew | Self::HostDegraded | Self::HostUnfit | Self::KubeletPortUnavailable => {
                "run `quorate doctor` on the machine"
            }
            Self::SafeMode => "this is a bug: delete the objects that were applied last, and report the daemon's log",
            Self::ObjectsSkipped | Self::IngressDegraded => {
                "this is a bug: change or delete the object, and report the daemon's log"
            }
            Self::HostPathConflict => {
                "run `docker update --restart=no CONTAINER` and `docker stop CONTAINER` on the machine, or mount the \
                 path read-only in one of the two"
            }
        }
    }

    /// Returns the message of this fault, if `node` reports it.
    #[must_use]
    pub fn message(self, node: &Object) -> Option<&str> {
        let condition = node.as_node().status().condition(self.condition_type())?;
        condition.is_true().then(|| condition.message().unwrap_or_default())
    }
}
