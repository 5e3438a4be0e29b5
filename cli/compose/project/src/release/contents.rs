//! The contents of a release: everything that deploys it again without its files (pure).

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use data_encoding::HEXLOWER;
use quorate_commands::compose_state::inventory::{WORKLOAD_KINDS, service_of};
use quorate_compose::{
    Condition, Dependency, Location, ONE_OFF_LABEL, Project, ProjectId, ProjectStorage, Resource, Service,
    ServiceStorage, Sources, UpdateOrder, written_claims,
};
use quorate_objects::{
    accessors::PodSpec,
    host_paths::written_paths,
    object::Object,
    pod::{
        container_options::{self, PodOptions},
        run_state, task,
    },
    source::UpdatePolicy,
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{definitions::Definitions, renew, write};

const REPLICAS: &str = "/spec/replicas";

/// The services of a release and their files. It is a stored format, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Contents {
    /// Each service follows its dependencies.
    pub(crate) services: Vec<ReleasedService>,
    /// The claims that opt out of the copy before a release.
    pub(crate) uncopied: BTreeSet<String>,
    /// Whether an unattended release that fails is rolled back to the previous release and its data.
    pub(crate) returns_on_failure: bool,
    /// `None` for a release that no `up` has made.
    pub(crate) sources: Option<Sources>,
}

/// A [`Service`] as it is deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ReleasedService {
    pub(crate) name: String,
    resources: Vec<Value>,
    pub(crate) workload: Value,
    pub(crate) dependencies: Vec<Dependency>,
    update_order: UpdateOrder,
    /// The service's loaded images. A later load can give their names to other images.
    pub(crate) loaded: Vec<LoadedName>,
    /// The values of `x-quorate.update`, by container.
    pub(crate) update_policies: BTreeMap<String, UpdatePolicy>,
}

/// The images that were loaded under a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LoadedName {
    /// The name as the template has it.
    pub(crate) name: String,
    /// The image IDs, one for each architecture.
    pub(crate) ids: Vec<String>,
    /// A name that keeps referring to these IDs. `None` if the cluster could not retain the images.
    pub(crate) retained_as: Option<String>,
}

impl Contents {
    /// Describes the services that run, from the manifests that the cluster has on record. `objects` are the project's.
    pub(crate) fn of_deployed(objects: &[Object], definitions: &Definitions) -> Self {
        let own = objects.iter().filter(|object| !object.is_owned() && object.label(ONE_OFF_LABEL).is_none());
        let (workloads, others): (Vec<&Object>, Vec<&Object>) =
            own.partition(|object| WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind()));
        let describe = |workload: &Object| {
            let name = service_of(workload)?;
            let inputs = workload.as_workload().pod_annotations_json().and_then(|all| all[renew::INPUTS].as_str());
            let inputs = inputs.unwrap_or_default().split(' ');
            let ids: Vec<String> = inputs.filter(|input| input.starts_with("sha256:")).map(str::to_owned).collect();
            // With several containers, it is unknown which name each ID belongs to. The same template still finds its
            // pinned images.
            let image = match workload.as_workload().pod_spec().containers().as_json() {
                [only] => only["image"].as_str().unwrap_or_default(),
                _ => "",
            };
            let loaded = LoadedName { name: image.to_owned(), ids, retained_as: None };
            let resources = others.iter().filter(|object| service_of(object) == Some(name));
            Some(ReleasedService {
                name: name.to_owned(),
                resources: resources.filter_map(|object| manifest_of(object)).collect(),
                workload: manifest_of(workload)?,
                dependencies: definitions.dependencies(name),
                update_order: UpdateOrder {
                    is_single: workload.as_workload().strategy_type() == Some("Recreate"),
                    stops_first_because: None,
                },
                loaded: if loaded.ids.is_empty() { Vec::new() } else { vec![loaded] },
                update_policies: BTreeMap::new(),
            })
        };
        Self { services: workloads.into_iter().filter_map(describe).collect(), ..Self::default() }
    }

    pub(crate) fn service(&self, name: &str) -> Option<&ReleasedService> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Returns whether another service waits for a service to complete.
    pub(super) fn awaits_completion(&self, name: &str) -> bool {
        let mut dependencies = self.services.iter().flat_map(|service| &service.dependencies);
        dependencies.any(|it| it.service == name && it.condition == Condition::Completed && it.is_required)
    }

    /// Returns whether both run the same services, in whatever order.
    pub(crate) fn has_same_services(&self, other: &Self) -> bool {
        let is_in_other = |own: &ReleasedService| other.service(&own.name).is_some_and(|it| it.is_same(own));
        self.services.len() == other.services.len() && self.services.iter().all(is_in_other)
    }

    /// Returns whether a service can write to a claim or to a directory of its node.
    pub(crate) fn writes_data(&self) -> bool {
        self.services.iter().any(|service| {
            let has_claims = written_claims(&service.workload["spec"]["template"]["spec"]).into_iter().next().is_some();
            has_claims || !written_paths(service.pod_spec()).is_empty()
        })
    }

    /// Returns the image of each container.
    pub(crate) fn images(&self) -> BTreeMap<String, String> {
        let images = self.services.iter().flat_map(ReleasedService::images);
        images.map(|(container, image)| (container.to_owned(), image.to_owned())).collect()
    }

    /// Gives containers other images. `images` is by container.
    pub(crate) fn set_images(&mut self, images: &BTreeMap<String, String>) {
        for service in &mut self.services {
            let containers =
                service.workload.pointer_mut("/spec/template/spec/containers").and_then(Value::as_array_mut);
            for container in containers.into_iter().flatten() {
                if let Some(image) = container["name"].as_str().and_then(|name| images.get(name)) {
                    container["image"] = json!(image);
                }
            }
        }
    }

    /// Returns a digest of the objects that an update of their images does not change.
    pub(crate) fn digest_without_images(&self) -> String {
        let mut names = self.images();
        names.values_mut().for_each(|image| image.truncate(image.find('@').unwrap_or(image.len())));
        let mut plain = Self { services: self.services.clone(), ..Self::default() };
        plain.set_images(&names);
        // The digest covers only the objects. Unlike these types, they get no new fields in a later version of Quorate.
        let objects: Vec<_> = plain.services.iter().map(|service| (&service.workload, &service.resources)).collect();
        HEXLOWER.encode(digest(&SHA256, json!([objects, self.returns_on_failure]).to_string().as_bytes()).as_ref())
    }

    /// Returns the paths in the project's directory that the services mount from their node, and that no copy has.
    pub(crate) fn unwritten_paths(&self) -> BTreeSet<&str> {
        let definitions = self.sources.iter().flat_map(|sources| &sources.definitions);
        let directories: Vec<&Path> = definitions.filter_map(|file| file.parent()).collect();
        let written: Vec<_> = self.services.iter().flat_map(|service| written_paths(service.pod_spec())).collect();
        let volumes = self.services.iter().flat_map(|service| service.pod_spec().volumes());
        let paths = volumes.filter_map(|volume| volume.host_path()?["path"].as_str());
        let own = paths.filter(|path| directories.iter().any(|directory| Path::new(path).starts_with(directory)));
        own.filter(|path| !written.iter().any(|it| Path::new(path).starts_with(&it.path))).collect()
    }

    /// Returns the claims that the services list.
    pub(crate) fn claims(&self) -> BTreeSet<String> {
        let volumes = self.services.iter().flat_map(|service| service.pod_spec().volumes());
        volumes.filter_map(|volume| volume.claim_name()).map(str::to_owned).collect()
    }

    pub(super) fn retained_images(&self) -> Vec<String> {
        let loaded = self.services.iter().flat_map(|service| &service.loaded);
        Vec::from_iter(loaded.filter_map(|image| image.retained_as.clone()).collect::<BTreeSet<_>>())
    }

    /// Returns the project that has these services, and no volumes to create.
    pub(crate) fn to_project(&self, name: &str, namespace: &str, number: u32) -> Project {
        let id = ProjectId { name: name.to_owned(), engine_name: name.to_owned(), namespace: namespace.to_owned() };
        let location = Location { file: format!("release {number}").into(), line: 1 };
        let resource = |object: &Value| Resource { object: object.clone(), location: location.clone() };
        let service = |released: &ReleasedService| Service {
            name: released.name.clone(),
            is_selected: true,
            resources: released.resources.iter().map(resource).collect(),
            workload: resource(&released.workload),
            images: Vec::new(),
            pull_policies: BTreeMap::new(),
            update_policies: released.update_policies.clone(),
            builds: Vec::new(),
            dependencies: released.dependencies.clone(),
            claims: Vec::new(),
            storage: ServiceStorage::default(),
            update_order: released.update_order.clone(),
            domains: Vec::new(),
        };
        Project {
            engine_name: id.engine_name.clone(),
            id,
            is_named_by_file: true,
            namespace: resource(&Value::Null),
            volumes: Vec::new(),
            storage: ProjectStorage::default(),
            services: self.services.iter().map(service).collect(),
            disabled: BTreeSet::new(),
            warnings: Vec::new(),
            manifest_warnings: Vec::new(),
            sources: Sources::default(),
        }
    }
}

/// Returns the texts in a pod's `spec` that decide what its containers do: images, commands, variables and the names
/// of what they mount. The server's defaults add none of them.
pub(crate) fn programs(pod: &Value) -> BTreeSet<&str> {
    let containers = pod["containers"].as_array().into_iter().flatten();
    let parts = containers.flat_map(|it| ["image", "command", "args", "env", "envFrom"].map(|key| &it[key]));
    let (mut pending, mut texts): (Vec<&Value>, _) = (parts.chain([&pod["volumes"]]).collect(), BTreeSet::new());
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) if !text.is_empty() => _ = texts.insert(text.as_str()),
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => {
                let is_normalized = |key: &str| ["apiVersion", "divisor", "sizeLimit"].contains(&key);
                pending.extend(fields.iter().filter(|(key, _)| !is_normalized(key)).map(|(_, value)| value));
            }
            _ => {}
        }
    }
    texts
}

impl ReleasedService {
    pub(crate) fn new(service: &Service, loaded: Vec<LoadedName>) -> Self {
        Self {
            name: service.name.clone(),
            resources: service.resources.iter().map(|resource| resource.object.clone()).collect(),
            workload: service.workload.object.clone(),
            dependencies: service.dependencies.clone(),
            update_order: service.update_order.clone(),
            loaded,
            update_policies: service.update_policies.clone(),
        }
    }

    pub(crate) fn pod_spec(&self) -> PodSpec<'_> {
        PodSpec::new(&self.workload["spec"]["template"]["spec"])
    }

    /// Returns the IDs of its loaded images, sorted.
    pub(crate) fn loaded_ids(&self) -> Vec<String> {
        let mut ids: Vec<String> = self.loaded.iter().flat_map(|image| image.ids.clone()).collect();
        ids.sort();
        ids
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.workload == other.workload && self.resources == other.resources && self.loaded_ids() == other.loaded_ids()
    }

    /// Returns whether both run the same programs with the same inputs, on however many pods.
    pub(crate) fn has_same_programs(&self, other: &Self) -> bool {
        self.has_same_images(other) && programs(self.pod_spec().as_json()) == programs(other.pod_spec().as_json())
    }

    pub(crate) fn has_same_resources(&self, other: &Self) -> bool {
        self.resources == other.resources
    }

    /// Returns whether its container stays stopped after a success.
    pub(crate) fn may_complete(&self) -> bool {
        let annotations = &self.workload["spec"]["template"]["metadata"]["annotations"];
        PodOptions::parse(annotations[container_options::ANNOTATION].as_str())
            .is_ok_and(|it| it.stays_completed(&self.name))
    }

    /// Returns the service with the number of replicas of `other`, which a command may have set.
    pub(crate) fn with_replicas_of(mut self, other: &Self) -> Self {
        if let Some((own, theirs)) = self.workload.pointer_mut(REPLICAS).zip(other.workload.pointer(REPLICAS)) {
            own.clone_from(theirs);
        }
        self
    }

    /// Returns the image of each container.
    pub(crate) fn images(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pod_spec().containers().filter_map(|it| it.name().zip(it.image()))
    }

    pub(crate) fn has_same_images(&self, other: &Self) -> bool {
        let [own, theirs] = [self, other].map(|it| it.pod_spec().containers().map(|container| container.image()));
        own.eq(theirs) && self.loaded_ids() == other.loaded_ids()
    }

    /// Returns whether both have the same pod template and images, so that deploying one keeps the pods of the other.
    pub(crate) fn has_same_pods(&self, other: &Self) -> bool {
        let [own, theirs] = [self, other].map(|it| (&it.workload["kind"], &it.workload["spec"]["template"]));
        own == theirs && self.loaded_ids() == other.loaded_ids()
    }
}

/// Returns the manifest from which an object was last written.
fn manifest_of(stored: &Object) -> Option<Value> {
    if !write::holds_data(stored) {
        let mut manifest = write::last_manifest(stored)?;
        // `create` writes its manifests as stopped, and a rollback does the same for finished tasks.
        if let Some(annotations) = manifest.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            annotations.remove(run_state::STOPPED);
            annotations.remove(task::FINISHED_EARLIER);
        }
        return Some(manifest);
    }
    let metadata = json!({"name": stored.name(), "namespace": stored.namespace(), "labels": stored.labels()});
    let mut manifest = json!({"apiVersion": "v1", "kind": stored.kind(), "metadata": metadata});
    for key in ["data", "binaryData"] {
        if let Some(data) = stored.at(&[key]) {
            manifest[key] = data.clone();
        }
    }
    Some(manifest)
}
