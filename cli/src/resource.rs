//! Resolution of command-line arguments to objects: manifests, targets and pods.

pub(crate) mod compose;
pub(crate) mod custom_kinds;
pub(crate) mod manifests;
pub(crate) mod pod_selection;
pub(crate) mod targets;
