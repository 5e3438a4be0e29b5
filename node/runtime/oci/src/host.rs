//! The facts about a host that a configuration depends on.

use std::collections::BTreeSet;

use crate::{capability::CapabilitySet, device::DeviceNode};

/// What a host can enforce and pass on to its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The processor architecture.
    pub architecture: Architecture,
    /// The running kernel.
    pub kernel: KernelVersion,
    /// The daemon's bounding set.
    pub capabilities: CapabilitySet,
    /// The hierarchy that has the controllers.
    pub cgroup_version: CgroupVersion,
    /// Whether the memory controller can limit swap.
    pub has_swap_accounting: bool,
    /// The lowest OOM score adjustment that the daemon may set.
    pub min_oom_score: i32,
    /// The names of the loaded AppArmor profiles, or `None` without AppArmor.
    pub apparmor_profiles: Option<BTreeSet<String>>,
    /// The device files below `/dev`. Only privileged containers use them.
    pub devices: Vec<DeviceNode>,
}

/// A processor architecture that has a default seccomp profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    /// x86-64, which also runs i386 and x32 programs.
    Amd64,
    /// AArch64, which may also run 32-bit Arm programs.
    Arm64,
}

/// The version of the cgroup hierarchy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    /// One hierarchy per controller, also in hybrid mode.
    V1,
    /// The unified hierarchy.
    V2,
}

/// A kernel release without its patch level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KernelVersion {
    /// The 6 of 6.1.
    pub major: u32,
    /// The 1 of 6.1.
    pub minor: u32,
}

impl KernelVersion {
    /// Parses the start of a release such as `6.1.0-18-amd64`.
    #[must_use]
    pub fn parse(release: &str) -> Option<Self> {
        let (major, rest) = release.split_once('.')?;
        let minor = rest.split(|character: char| !character.is_ascii_digit()).next()?;
        Some(Self { major: major.parse().ok()?, minor: minor.parse().ok()? })
    }
}
