//! Conversion of Compose files to Kubernetes objects, following the Compose Specification.
//!
//! `load` parses, interpolates and merges the files into one tree whose values keep their file and
//! line. `convert` turns that tree into objects. The crate does no I/O: files come through
//! [`FileSystem`].
//!
//! Invariant: every key of an enabled service is converted, or reported with its file and line.

mod cluster;
mod convert;
mod diagnostic;
mod dotenv;
mod files;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod hidden_data;
mod interpolate;
mod load;
mod merge;
mod names;
mod node;
mod project;
mod replay;
mod site;
mod sources;
#[cfg(test)]
mod tests;
mod units;
mod yaml;

pub use quorate_routing::network_policy::HOST_PORT_RULE;

pub use cluster::{
    ClaimRole, Cluster, DeployedService, ExistingClaim, MountRecord, PIN_CLAIM, PROJECT_CLAIM, RECORD_LABEL,
    ROLE_ANNOTATION, first_version,
};
pub use convert::{
    anonymous::image_volume_paths,
    convert,
    network::opened_service,
    outline::{Declarations, Outline, ServiceOutline, declarations, outline},
    render::{EnvFiles, Rendered, render},
    standby::publish_on_cluster_address,
    update::written_claims,
};
pub use diagnostic::{Diagnostic, Location};
pub use dotenv::{env_names, env_values, merge_env_files};
pub use files::{
    FileKind, FileSystem, IS_LFS_POINTER, LFS_POINTER, MAX_FILE_BYTES, Metadata, decode as decode_text, decode_exactly,
};
pub use hidden_data::{hidden_data, unwritable_copy};
pub use load::{FileVariables, Options, default_file, file_paths, identify, parse_env_file, read_variables};
pub use names::dns_label;
pub use project::{
    Build, ClaimMount, ClaimOrigin, Condition, Dependency, ONE_OFF_LABEL, PROJECT_LABEL, Project, ProjectId,
    ProjectStorage, PullPolicy, Resource, SERVICE_LABEL, Service, ServiceStorage, UpdateOrder,
};
pub use site::{ResolvedImage, Site};
pub use sources::{RecordedFiles, Sources};
pub use yaml::is_compose_file;
