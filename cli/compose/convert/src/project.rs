//! The result of a conversion: objects, and the steps that only a client can perform.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

pub use quorate_objects::compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use quorate_objects::source::UpdatePolicy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    cluster::MountRecord,
    diagnostic::{Diagnostic, Location},
    sources::Sources,
};

/// The name of a project and its place in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectId {
    /// The name, as a DNS label.
    pub name: String,
    /// The namespace, which is the name unless an option sets it.
    pub namespace: String,
    /// The name as Docker Compose normalises it. Several of these map to one [`Self::name`].
    pub engine_name: String,
}

/// A converted project. Its serialized form is what the cluster needs to deploy it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Project {
    /// The name and namespace.
    pub id: ProjectId,
    /// The name as Docker Compose writes it in its labels.
    pub engine_name: String,
    /// Whether the file has the key `name`.
    pub is_named_by_file: bool,
    /// The Namespace object.
    pub namespace: Resource,
    /// The claims and volumes, which outlive the services.
    pub volumes: Vec<Resource>,
    /// The facts about storage that later commands need.
    pub storage: ProjectStorage,
    /// The enabled services, each after its dependencies.
    pub services: Vec<Service>,
    /// The names of the services whose profiles are not enabled.
    pub disabled: BTreeSet<String>,
    /// Keys that are ignored or approximated, in file order.
    #[serde(skip)]
    pub warnings: Vec<Diagnostic>,
    /// Keys that the objects alone do not implement: builds, start order and volume copies.
    #[serde(skip)]
    pub manifest_warnings: Vec<Diagnostic>,
    /// What it was converted from.
    pub sources: Sources,
}

impl Project {
    /// Returns all objects, in an order in which they can be created.
    pub fn resources(&self) -> impl Iterator<Item = &Resource> {
        let services = self.services.iter().flat_map(|service| service.resources.iter().chain([&service.workload]));
        [&self.namespace].into_iter().chain(&self.volumes).chain(services)
    }

    /// Returns whether a service is defined, but disabled or not selected.
    #[must_use]
    pub fn is_skipped(&self, service: &str) -> bool {
        self.disabled.contains(service) || self.services.iter().any(|it| it.name == service && !it.is_selected)
    }
}

/// A Kubernetes object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Resource {
    /// The manifest.
    pub object: Value,
    /// The definition that it was converted from.
    pub location: Location,
}

/// A service, together with the services that share its network namespace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Service {
    /// The name, as a DNS label.
    pub name: String,
    /// Whether the options select it, directly or as a dependency.
    pub is_selected: bool,
    /// The objects that must exist before the workload.
    pub resources: Vec<Resource>,
    /// The Deployment, DaemonSet or Job.
    pub workload: Resource,
    /// The images of its containers, as the file names them.
    pub images: Vec<String>,
    /// The policies that the file sets, by image.
    #[serde(skip)]
    pub pull_policies: BTreeMap<String, PullPolicy>,
    /// The values of `x-quorate.update`, by container.
    pub update_policies: BTreeMap<String, UpdatePolicy>,
    /// The images to build.
    #[serde(skip)]
    pub builds: Vec<Build>,
    /// The services to wait for.
    pub dependencies: Vec<Dependency>,
    /// One entry for each mount of a claim.
    pub claims: Vec<ClaimMount>,
    /// Its paths on a node, and what keeps it there.
    pub storage: ServiceStorage,
    /// How its pods are replaced.
    pub update_order: UpdateOrder,
    /// The names in `x-quorate.domain`.
    pub domains: Vec<String>,
}

/// How the pods of a service are replaced. A release stores it, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdateOrder {
    /// Why an old pod stops before the new one starts, as in "it has a host port". `None` if it does not.
    pub stops_first_because: Option<String>,
    /// Whether the file asks for one pod at a time, which then keeps its host name.
    pub is_single: bool,
}

/// An entry of `depends_on`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependency {
    /// The [`Service::name`] of the dependency.
    pub service: String,
    /// The state to wait for.
    pub condition: Condition,
    /// Whether a failure of the dependency stops the dependent from starting.
    pub is_required: bool,
    /// Whether the dependent restarts when the dependency's pods are replaced.
    pub restarts_dependent: bool,
}

/// A condition of `depends_on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    /// The containers are running.
    Started,
    /// The containers pass their health check.
    Healthy,
    /// The containers have exited with code 0.
    Completed,
}

/// A value of `pull_policy`. If services share an image, the greatest of their policies applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PullPolicy {
    /// The image must be present.
    Never,
    /// The image is pulled if it is absent or has the tag `latest`.
    Missing,
    /// The image is pulled if the last pull is older than this.
    Every {
        /// The interval.
        seconds: u32,
    },
    /// The image is pulled by every `up`.
    Always,
    /// The image is built and never pulled.
    Build,
}

/// An image to build with `docker build`.
#[derive(Debug, Clone)]
pub struct Build {
    /// The name of the result.
    pub image: String,
    /// The absolute path or the URL of the build context.
    pub context: PathBuf,
    /// The text of the Dockerfile, if the Compose file contains it.
    pub inline_dockerfile: Option<String>,
    /// The long options without their dashes, and their values.
    pub flags: Vec<(&'static str, Option<String>)>,
    /// The `build` key.
    pub location: Location,
}

/// A claim, and the place where a container mounts it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimMount {
    /// The name of the claim.
    pub claim: String,
    /// What the claim stands for.
    pub origin: ClaimOrigin,
    /// The name of the container.
    pub container: String,
    /// The path in the container. It may show only a part of the claim.
    pub path: String,
    /// That part, relative to the root of the claim.
    pub sub_path: Option<String>,
    /// Whether a new volume gets the image's files at `path`.
    pub copies_image: bool,
    /// The mount, or the service if its image declares the volume.
    pub location: Location,
}

/// The kind of Compose storage that a claim stands for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimOrigin {
    /// A volume that the project creates.
    Named {
        /// The name under `volumes`.
        key: String,
        /// Docker Compose's name of the volume.
        engine_name: String,
    },
    /// A volume that must exist.
    External {
        /// Docker's name of the volume.
        engine_name: String,
    },
    /// An NFS export.
    Nfs,
    /// A volume without a name, from the file or from the image's `VOLUME`.
    Anonymous {
        /// The service's name in the file.
        service: String,
    },
    /// A relative directory of a client that is not a node.
    Bind {
        /// The local directory that corresponds to the root of the claim. It may be missing.
        directory: PathBuf,
    },
}

/// The storage of a service besides its claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStorage {
    /// The paths on its node that hold data.
    pub host_paths: BTreeSet<String>,
    /// The paths on its node that the file excludes from backups.
    pub excluded_paths: BTreeSet<String>,
    /// The names of its ConfigMaps and Secrets that are copies of local files.
    pub copies: BTreeSet<String>,
    /// What keeps it on one node, such as "the device /dev/ttyUSB0". Its own claims are not listed.
    pub pinned_by: Option<String>,
    /// That node, if it is known before the service starts.
    pub node: Option<String>,
    /// Whether it would stay on that node if the project's data moved.
    #[serde(default)]
    pub is_tied_to_node: bool,
}

/// The facts about a project's storage that `up` stores in the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ProjectStorage {
    /// The record of the bind mounts, updated with this conversion.
    pub record: MountRecord,
    /// The claims of the volumes that the file defines, whether or not a service mounts them.
    pub named_volumes: BTreeSet<String>,
    /// The claims of the volumes that the file marks as external.
    pub external_volumes: BTreeSet<String>,
    /// The name in the file of each of the named volumes, by its claim.
    pub volume_names: BTreeMap<String, String>,
    /// The claims that must get their volume on a certain node before a pod lists them, with that node.
    pub placements: BTreeMap<String, String>,
    /// The directories of the claims in place on this machine, which must exist before a pod mounts them.
    pub local_directories: BTreeSet<String>,
    /// Those of them that are separate volumes. The node creates one that is missing.
    pub separate_directories: BTreeSet<String>,
    /// The claims in place whose directories the file now excludes. Deleting them deletes no data.
    pub released: BTreeSet<String>,
    /// The claims that opt out of the copy before a release.
    pub uncopied: BTreeSet<String>,
    /// Whether a release that fails without a user is rolled back together with the data.
    pub returns_on_failure: bool,
    /// Whether a second node keeps a copy of the data.
    #[serde(default)]
    pub has_standby: bool,
}
