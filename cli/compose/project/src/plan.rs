//! The plan that takes a project from what the cluster has to a target (pure).
//!
//! An operation executes it, and a dry run prints it.
//!
//! Invariant: the objects that a serving pod uses stay as they are until the pod's successor is ready, or until the pod
//! must stop for its successor.

mod handover;

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::output::object_name;
use quorate_commands::{
    compose_state::inventory::{ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS, service_of},
    resource::compose,
};
use quorate_compose::{ONE_OFF_LABEL, Project, Resource, Service};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, SECRETS},
    object::Object,
};
use quorate_proto::error::ApiError;
use serde_json::Value;

use crate::{
    handover::Handover,
    prepare, ps, readiness,
    release::{
        Contents,
        copy::{CopyPlan, Occasion, Transition},
    },
    renew,
    settings::UpSettings,
    write,
};

/// The state that a deployment is to reach.
pub(crate) struct Target {
    pub(crate) project: Project,
    /// The release, which has the IDs of the loaded images.
    pub(crate) contents: Contents,
    /// The contents of the current release, or the running services if the project has no release.
    pub(crate) current: Option<Contents>,
    pub(crate) settings: UpSettings,
    /// The services on the command line.
    pub(crate) named: Vec<String>,
    /// The selected services that stay as they are, with their workloads.
    pub(crate) kept: BTreeMap<String, Object>,
    /// The services whose objects are not pruned.
    pub(crate) spared: BTreeSet<String>,
}

impl Target {
    /// Returns the services that are written.
    pub(crate) fn updated(&self) -> Vec<&Service> {
        prepare::selected(&self.project).into_iter().filter(|service| !self.kept.contains_key(&service.name)).collect()
    }
}

/// What the cluster has of a project.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// Its workloads, pods, volumes and other objects.
    pub(crate) objects: Vec<Object>,
    /// The claims of its namespace.
    pub(crate) claims: Vec<Object>,
    /// The names of the Secrets that a pod or a kept revision needs.
    pub(crate) needed_secrets: BTreeSet<String>,
}

impl Observed {
    fn find(&self, desired: &Object) -> Option<&Object> {
        self.objects.iter().find(|stored| stored.kind() == desired.kind() && stored.name() == desired.name())
    }

    fn of_kinds<'a>(&'a self, kinds: &'a [&Kind]) -> impl Iterator<Item = &'a Object> {
        self.objects.iter().filter(|object| !object.is_owned() && kinds.iter().any(|kind| kind.kind == object.kind()))
    }
}

/// The steps of a deployment, in the order of the fields.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The images that each node must have before its old pods stop, as pairs of node and image.
    pub(crate) fetches: BTreeSet<(String, String)>,
    pub(crate) copy: Option<CopyPlan>,
    /// The workloads that nothing replaces. They are deleted first, because they may hold ports that new workloads
    /// need.
    pub(crate) obsolete_workloads: Vec<Object>,
    pub(crate) volumes: Vec<Change>,
    /// The workloads whose container moves to another workload, such as a Job that becomes a Deployment. They stay
    /// until the population has saved the data in their containers.
    pub(crate) predecessors: Vec<Object>,
    pub(crate) obsolete_routes: Vec<Object>,
    pub(crate) services: Vec<ServicePlan>,
    /// The other obsolete objects. More Secrets become obsolete as the earlier pods are deleted.
    pub(crate) leftovers: Vec<Object>,
}

/// The writes of one service.
#[derive(Debug)]
pub(crate) struct ServicePlan {
    pub(crate) name: String,
    /// These precede all workloads, so that every name resolves and every policy applies before the first pod starts.
    pub(crate) resources: Vec<Change>,
    pub(crate) workload: Change,
    pub(crate) handover: Option<Handover>,
}

/// The write of one object.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) manifest: ManifestObject,
    pub(crate) stored: Option<Object>,
    pub(crate) effect: Effect,
}

/// What a write does to its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Create,
    Update,
    /// The definition is the same, but someone may have changed the object since.
    Repair,
    None,
}

impl Change {
    fn new(resource: &Resource, observed: &Observed) -> Result<Self, ApiError> {
        let manifest = compose::to_manifest(resource, "apply")?;
        let stored = observed.find(&manifest.object).cloned();
        let effect = stored.as_ref().map_or(Effect::Create, |stored| effect_on(stored, &manifest.object));
        Ok(Self { manifest, stored, effect })
    }
}

impl Plan {
    pub(crate) fn new(target: &Target, observed: &Observed, occasion: Occasion) -> Result<Self, ApiError> {
        let Target { project, settings, .. } = target;
        let updated = target.updated();
        let changes = |resources: &[Resource]| -> Result<Vec<Change>, ApiError> {
            resources.iter().map(|resource| Change::new(resource, observed)).collect()
        };
        let mut services = Vec::new();
        for service in &updated {
            let (resources, workload) = (changes(&service.resources)?, Change::new(&service.workload, observed)?);
            services.push(ServicePlan { name: service.name.clone(), resources, workload, handover: None });
        }
        let mut written = updated.clone();
        written.retain(|service| !settings.no_start && settings.one_off.as_ref() != Some(&service.name));
        let is_replaced = |stored: &&Object| written.iter().any(|service| is_predecessor(stored, service));
        let predecessors: Vec<Object> = observed.of_kinds(WORKLOAD_KINDS).filter(is_replaced).cloned().collect();

        let all_kinds = [WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS].concat();
        let mut obsolete = if settings.is_release() { obsolete(target, observed, &all_kinds) } else { Vec::new() };
        obsolete.retain(|stored| !predecessors.contains(stored));
        for (plan, service) in services.iter_mut().zip(&updated) {
            plan.handover = handover::plan(service, plan, target, observed, &mut obsolete);
        }
        let of_kinds = |kinds: &[&Kind]| -> Vec<Object> {
            obsolete.iter().filter(|object| kinds.iter().any(|kind| kind.kind == object.kind())).cloned().collect()
        };
        let (current, next) = (target.current.as_ref(), &target.contents);
        let transition = Transition { project: &project.id.name, current, next, occasion, flag: settings.data_copy };
        Ok(Self {
            fetches: if settings.is_release() { fetches(target, observed) } else { BTreeSet::new() },
            copy: CopyPlan::new(transition, &observed.claims).filter(|_| settings.is_release()),
            obsolete_workloads: of_kinds(WORKLOAD_KINDS),
            volumes: changes(&project.volumes)?,
            predecessors,
            obsolete_routes: of_kinds(ROUTING_KINDS),
            services,
            leftovers: of_kinds(SUPPORT_KINDS),
        })
    }

    /// Iterates over the writes that may change something, except for the writes of the handovers.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &Change> {
        let of_services = self.services.iter().flat_map(|service| service.resources.iter().chain([&service.workload]));
        self.volumes.iter().chain(of_services).filter(|change| change.effect != Effect::None)
    }

    /// Describes the plan, with one step on each line.
    pub(crate) fn describe(&self) -> Vec<String> {
        let deletion = |object: &Object| format!("{} would be deleted", step_subject(object));
        let write = |change: &Change| match change.effect {
            Effect::Create => Some(format!("{} would be created", step_subject(&change.manifest.object))),
            Effect::Update => Some(format!("{} would be updated", step_subject(&change.manifest.object))),
            Effect::Repair | Effect::None => None,
        };
        let mut lines = Vec::from_iter(self.copy.iter().filter_map(CopyPlan::describe));
        lines.extend(
            self.obsolete_workloads.iter().chain(&self.predecessors).chain(&self.obsolete_routes).map(deletion),
        );
        lines.extend(self.changes().filter_map(write));
        lines.extend(self.services.iter().flat_map(|service| &service.handover).flat_map(Handover::describe));
        lines.extend(self.leftovers.iter().map(deletion));
        lines
    }
}

/// Names the object of a step. A workload and a claim get the words of the Compose file.
pub(crate) fn step_subject(object: &Object) -> String {
    match object.kind() {
        kind if kind == PERSISTENTVOLUMECLAIMS.kind => format!("volume {}", object.name()),
        _ if ps::is_workload(object) => format!("service {}", object.name()),
        _ => object_name(object),
    }
}

/// Returns the project's objects of some kinds that the target no longer defines.
pub(crate) fn obsolete(target: &Target, observed: &Observed, kinds: &[&Kind]) -> Vec<Object> {
    let project = &target.project;
    let is_obsolete = |stored: &&Object| {
        let is_same =
            |it: &Resource| it.object["kind"] == stored.kind() && it.object["metadata"]["name"] == stored.name();
        let is_updated = |service: &str| !project.is_skipped(service) && !target.spared.contains(service);
        // A service that stays needs its earlier Secrets, for its earlier pods and for a rollback to them.
        let is_needed = stored.kind() == SECRETS.kind
            && observed.needed_secrets.contains(stored.name())
            && project.services.iter().any(|service| service_of(stored) == Some(&service.name));
        let is_one_off = stored.label(ONE_OFF_LABEL).is_some();
        service_of(stored).is_some_and(is_updated) && !is_one_off && !is_needed && !project.resources().any(is_same)
    };
    observed.of_kinds(kinds).filter(is_obsolete).cloned().collect()
}

/// Returns whether a stored workload runs one of a service's containers, but is not the service's own workload.
fn is_predecessor(stored: &Object, service: &Service) -> bool {
    let desired = &service.workload.object;
    let is_same = desired["kind"] == stored.kind() && desired["metadata"]["name"] == stored.name();
    !is_same && service_of(stored).is_some_and(|name| prepare::container_names(service).contains(&name))
}

fn fetches(target: &Target, observed: &Observed) -> BTreeSet<(String, String)> {
    let mut fetches = BTreeSet::new();
    for service in target.updated() {
        let Some(next) = target.contents.service(&service.name) else { continue };
        let current = target.current.as_ref().and_then(|current| current.service(&service.name));
        let is_new = current.is_none_or(|current| !current.has_same_images(next));
        let stops_first = service.update_order.stops_first_because.is_some();
        // If a pod cannot pull an unchanged image, its successor could not pull the image either.
        let needs_image = |pod: &&Object| if is_new { stops_first } else { readiness::fails_to_pull(pod) };
        let pods = readiness::pods(&observed.objects, Some(&service.name)).filter(needs_image).map(Object::as_pod);
        let containers = service.workload.object["spec"]["template"]["spec"]["containers"].as_array();
        for node in pods.filter(|pod| !pod.is_lost()).filter_map(|pod| pod.node_name()) {
            let images = containers.into_iter().flatten().filter_map(|container| container["image"].as_str());
            fetches.extend(images.map(|image| (node.to_owned(), image.to_owned())));
        }
    }
    fetches
}

fn effect_on(stored: &Object, desired: &Object) -> Effect {
    if write::holds_data(desired) {
        return if write::has_same_data(stored, desired) { Effect::None } else { Effect::Update };
    }
    let Some(mut last) = last_applied(stored) else { return Effect::Update };
    renew::remove_additions(&mut last, desired);
    if last.at(&["spec"]) != desired.at(&["spec"]) {
        return Effect::Update;
    }
    if is_as_written(stored, &last, desired) { Effect::None } else { Effect::Repair }
}

/// Returns the manifest that was last applied to an object.
pub(crate) fn last_applied(stored: &Object) -> Option<Object> {
    Object::from_value(write::last_manifest(stored)?).ok()
}

/// Returns whether applying `desired` would change nothing. `last` is the manifest that was applied before.
pub(crate) fn is_as_written(stored: &Object, last: &Object, desired: &Object) -> bool {
    let is_same = |path: &&[&str]| {
        let is_stored = |wanted: &Value| stored.at(path).is_some_and(|present| contains(present, wanted));
        last.at(path) == desired.at(path) && desired.at(path).is_none_or(is_stored)
    };
    !stored.is_terminating()
        && [&["metadata", "labels"][..], &["metadata", "annotations"], &["spec"]].iter().all(is_same)
}

/// Returns whether a stored value has everything that was written, besides the server's defaults.
fn contains(stored: &Value, written: &Value) -> bool {
    match (stored, written) {
        (Value::Object(stored), Value::Object(written)) => {
            written.iter().all(|(key, value)| stored.get(key).is_some_and(|present| contains(present, value)))
        }
        (Value::Array(stored), Value::Array(written)) => {
            stored.len() == written.len() && stored.iter().zip(written).all(|(present, value)| contains(present, value))
        }
        _ => stored == written,
    }
}

#[cfg(test)]
mod tests;
