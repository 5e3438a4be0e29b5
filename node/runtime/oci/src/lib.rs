//! The OCI runtime configuration of a container, and the native runtime's default confinement.
//!
//! [`Config::new`] is a pure function from a [`Container`] and its [`Host`] to `config.json`. Only
//! [`Accounts`] performs I/O.
//!
//! Invariant: a container gets the confinement that it asks for, or no configuration. No annotation
//! comes from a pod or an image, because OCI runtimes treat some of them as instructions.

mod apparmor;
mod capability;
mod config;
#[cfg(test)]
mod conformance;
mod container;
mod device;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod host;
mod kernel_paths;
mod mount;
mod namespace;
mod path;
mod process;
mod resources;
mod seccomp;
mod user;

pub use apparmor::{APPARMOR_PROFILE_NAME, AppArmor, apparmor_profile};
pub use capability::{Capabilities, CapabilitySet};
pub use config::Config;
pub use container::{Container, Conventions, Hook, HookStage};
pub use device::{Device, DeviceAccess, DeviceKind, DeviceNode, DeviceRule};
pub use error::ConfigError;
pub use host::{Architecture, CgroupVersion, Host, KernelVersion};
pub use mount::{Mount, MountAccess, MountRestrictions, MountSource, Propagation};
pub use namespace::{Namespace, Namespaces, UserNamespace};
pub use process::{Exec, ExecProcess, Process, Ulimit, check_variable_value};
pub use resources::{CpuQuota, Resources, cpu_weight};
pub use seccomp::{LocalhostProfile, Seccomp};
pub use user::{AccountFile, Accounts, Memberships, User, UserError, UserRequest};
