//! The container runtime interface, through which the agent performs all effects on its machine.
//!
//! [`Runtime`] is implemented by `quorate-docker`, `quorate-native` and [`simulated`], which share
//! the conformance suite in `testing`. The work on the node that needs no engine is in [`host`].
//!
//! Invariant: a runtime lists and modifies only containers that are labelled with its own cluster.

pub mod archive;
pub mod cdi;
mod container;
mod copy_rights;
mod csi_volume;
mod error;
mod freezer;
pub mod host;
mod hostname;
mod image;
mod info;
pub mod ipam;
mod limits;
mod mount;
mod plugin_devices;
mod probe;
mod process;
mod replicated_mount;
mod runtime;
pub mod simulated;
mod spec;
mod stats;
pub mod suspects;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod volume;
mod volume_stats;

pub use container::{Container, LogOptions, PodRef, Role, RunState, container_name};
pub use copy_rights::CopyRights;
pub use csi_volume::{CsiAccessMode, CsiClaim, CsiPolicy, CsiSecret, CsiVolume};
pub use error::{FailureCause, RuntimeError};
pub use freezer::FreezerState;
pub use image::{
    Archive, Credentials, Image, LayerSelection, LocalImage, OWNERSHIP_TAG_REPOSITORY, PullProgress, count_shared,
    select_source,
};
pub use info::{MachineIds, RuntimeFeatures, RuntimeInfo};
pub use limits::{CPU_PERIOD, Limits, RESERVED_CPU, SANDBOX_OOM_SCORE};
pub use mount::{HostDevice, ImageMount, Mount, Propagation, RecursiveReadOnly, Relabel};
pub use plugin_devices::PluginDevices;
pub use probe::{ProbeFailure, ProbeHandler, ProbeResult, Tls, UnsupportedProbe};
pub use process::{Command, Output, Port, Process, ProcessId};
pub use quorate_image::{archive::ArchivedImage, go_json, registry_pattern};
pub use quorate_offload::KeyedLocks;
pub use replicated_mount::{ReplicatedMount, ReplicatedMounts};
pub use runtime::{PARALLEL_PULLS, RUNTIME_RETRY_DELAY, Runtime};
pub use spec::{ContainerSpec, DnsConfig, SandboxSpec, SeLinuxLabel, SecurityProfile};
pub use stats::{
    AvailableResources, CgroupStats, ContainerStats, DiskSpace, DiskStats, FileSystemStats, NetworkStats, StorageUsage,
};
pub use volume::{File, FsGroup, Volume, VolumeSource};
pub use volume_stats::{VolumeExtent, VolumeStats};
