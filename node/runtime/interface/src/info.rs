//! What a runtime reports about itself and its machine.

use std::collections::BTreeMap;

use quorate_objects::pod::features::{PodFeature, PodFeatures};

use super::{ContainerSpec, RuntimeError, SandboxSpec};

/// The runtime's version and the machine's capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeInfo {
    /// Name and version: `docker://20.10.24`.
    pub version: String,
    /// The kernel's release.
    pub kernel: String,
    /// Human-readable name of the operating system.
    pub os_image: String,
    /// The architecture in Kubernetes notation, such as `amd64` or `arm64`.
    pub architecture: String,
    /// The identifiers of the machine and of its boot.
    pub machine: MachineIds,
    /// Number of cores.
    pub cpus: u32,
    /// Millicores that are reserved for the operating system, the runtime and the daemon.
    pub reserved_cpu: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// The part of the memory that is reserved as huge pages, in bytes by page size.
    pub huge_pages: BTreeMap<u64, u64>,
    /// Ephemeral storage in bytes, or 0 if unknown.
    pub storage: u64,
    /// Allocatable GPUs and other devices as `kind=name`, such as `nvidia.com/gpu=GPU-1f2e…`.
    pub devices: Vec<String>,
    /// The reason why each remaining device kind cannot be allocated.
    pub withheld: BTreeMap<String, String>,
    /// The optional pod features that the runtime and the kernel support.
    pub features: RuntimeFeatures,
}

/// The identifiers in a Node's `status.nodeInfo`. One that the machine does not reveal is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineIds {
    /// The ID of the operating system's installation.
    pub machine_id: String,
    /// The firmware's ID of the hardware.
    pub system_uuid: String,
    /// The ID that the kernel draws at each boot.
    pub boot_id: String,
}

impl MachineIds {
    /// Reads those of this machine. Blocks.
    #[must_use]
    pub fn read() -> Self {
        let read = |path: &str| match std::fs::read_to_string(path) {
            Ok(text) => text.trim().to_owned(),
            Err(error) => {
                // Most boards have no DMI tables, and a system container may not read them.
                tracing::trace!(path, %error, "failed to read an identifier of the machine");
                String::new()
            }
        };
        Self {
            machine_id: read("/etc/machine-id"),
            system_uuid: read("/sys/class/dmi/id/product_uuid"),
            boot_id: read("/proc/sys/kernel/random/boot_id"),
        }
    }
}

/// The pod features that only some nodes support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RuntimeFeatures {
    /// `hostUsers: false`.
    pub user_namespaces: bool,
    /// Volumes of the type `image`.
    pub image_volumes: bool,
    /// Pod-level `resources`.
    pub pod_resources: bool,
}

impl RuntimeFeatures {
    /// All features.
    pub const ALL: Self = Self { user_namespaces: true, image_volumes: true, pod_resources: true };

    /// Returns the supported features.
    #[must_use]
    pub fn supported(self) -> PodFeatures {
        PodFeature::ALL.into_iter().filter(|feature| self.supports(*feature)).collect()
    }

    /// Refuses a sandbox that would otherwise run without its user namespace or its limits.
    ///
    /// # Errors
    /// Names the first feature that is missing.
    pub fn check_sandbox(self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        if sandbox.user_namespace {
            self.require(PodFeature::UserNamespaces)?;
        }
        if sandbox.pod_limits.is_some() {
            self.require(PodFeature::PodLevelResources)?;
        }
        Ok(())
    }

    /// Refuses a container that would otherwise run without its image volumes.
    ///
    /// # Errors
    /// Names the feature that is missing.
    pub fn check_container(self, container: &ContainerSpec) -> Result<(), RuntimeError> {
        if container.image_mounts.is_empty() { Ok(()) } else { self.require(PodFeature::ImageVolumes) }
    }

    fn require(self, feature: PodFeature) -> Result<(), RuntimeError> {
        if self.supports(feature) { Ok(()) } else { Err(RuntimeError::Rejected(feature.refusal("this node"))) }
    }

    const fn supports(self, feature: PodFeature) -> bool {
        match feature {
            PodFeature::UserNamespaces => self.user_namespaces,
            PodFeature::ImageVolumes => self.image_volumes,
            PodFeature::PodLevelResources => self.pod_resources,
        }
    }
}
