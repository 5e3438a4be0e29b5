//! The state of a Compose project in the cluster, which `quorate apply` and `quorate compose` read.

pub mod applied_secrets;
pub mod apply_guard;
pub mod docker_volumes;
mod image_volumes;
pub mod inventory;
pub mod namesakes;
pub mod observed_storage;
pub mod quota;
pub mod record;
pub mod secret_versions;
