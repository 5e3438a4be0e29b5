//! Pod volumes: their resolution from the snapshot, and the plugins that set them up.

pub(crate) mod csi;
pub(crate) mod empty_dir;
pub(crate) mod error;
mod kubelet_paths;
mod local;
pub(crate) mod persistent;
pub(crate) mod plugin;
pub(crate) mod projected;
pub(crate) mod replicated;
pub(crate) mod stats;
pub(crate) mod token;
