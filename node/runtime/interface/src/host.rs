//! The work that a runtime does on the node itself: volumes, probes, cgroups, namespaces and devices.
//!
//! Invariant: nothing here calls a container engine. Functions take a process ID or a path instead,
//! so every runtime can use them.

use crate::RuntimeError;

mod cgroup;
pub mod command;
pub mod container_root;
pub mod copy;
pub mod device;
pub mod etc_hosts;
pub mod freezer;
pub mod host_devices;
pub mod huge_pages;
pub mod image_config;
pub mod ipv6;
pub mod log_links;
pub mod marker;
pub mod netns;
pub mod node_file;
pub mod node_stats;
pub mod oom_score;
pub mod port_forward;
pub mod probe;
pub mod resolv_conf;
pub mod resolver_redirect;
pub mod security_profile;
pub mod stats;
pub mod sync;
pub mod termination_message;
pub mod upload_stream;
pub mod veth;
pub mod volume;
pub mod wait;

/// Runs blocking file system work on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(RuntimeError::host("file system operation failed", error)),
    }
}
