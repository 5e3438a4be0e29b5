//! The work that a runtime does on the node itself: volumes, probes, cgroups, namespaces and devices.
//!
//! Invariant: nothing here calls a container engine. Functions take a process ID or a path instead,
//! so every runtime can use them.

use crate::runtime::RuntimeError;

mod cgroup;
pub(crate) mod command;
pub(crate) mod copy_owner;
pub(crate) mod device;
pub(crate) mod etc_hosts;
pub(crate) mod freezer;
pub(crate) mod host_devices;
pub(crate) mod huge_pages;
pub(crate) mod image_config;
pub(crate) mod ipv6;
pub(crate) mod log_links;
pub(crate) mod marker;
pub(crate) mod netns;
pub(crate) mod node_file;
pub(crate) mod node_stats;
pub(crate) mod oom_score;
pub(crate) mod port_forward;
pub(crate) mod probe;
pub(crate) mod resolv_conf;
pub(crate) mod resolver_redirect;
pub(crate) mod security_profile;
pub(crate) mod stats;
pub(crate) mod sync;
pub(crate) mod termination_message;
pub(crate) mod upload_stream;
pub(crate) mod volume;
pub(crate) mod wait;

/// Runs blocking file system work on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => {
            Err(RuntimeError::Host { what: "file system operation failed".to_owned(), because: error.to_string() })
        }
    }
}
