//! Conversion of a loaded project to objects.
//!
//! Each service becomes a workload, Services for its names and published ports, a NetworkPolicy,
//! and the ConfigMaps, Secrets and Ingresses that it needs.

pub(crate) mod anonymous;
mod attachments;
mod build;
mod claim_class;
mod container;
mod context;
mod device_rules;
mod directories;
mod discovery;
mod domain;
mod environment;
mod external;
mod file_mount;
mod graph;
mod health_check;
mod host_gateway;
mod host_path;
mod images;
mod kernel_limits;
pub(crate) mod keys;
pub(crate) mod known_keys;
mod logging;
mod mount_source;
mod mount_syntax;
mod mounts;
pub(crate) mod network;
pub(crate) mod outline;
mod path_choices;
mod pinning;
mod placement;
mod pod;
mod ports;
mod project_claim;
mod proxy;
pub(crate) mod render;
mod schedule;
mod secret_variables;
mod security;
pub(crate) mod standby;
mod storage;
mod traefik;
mod traefik_labels;
pub(crate) mod update;
mod workload;

use std::collections::BTreeMap;

use quorate_storage::in_place::EXCLUDED_PATHS;
use serde_json::json;

use self::{
    context::{Context, with_context},
    graph::{Graph, Group},
    pod::Pod,
    ports::Port,
    storage::{Consumer, Storage},
    workload::{Controller, Replication},
};
use crate::{
    diagnostic::{Diagnostic, Result, without_repetitions},
    files::FileSystem,
    load::Options,
    project::{Project, Resource, Service, ServiceStorage, UpdateOrder},
    sources::Sources,
};

/// Loads a project and converts it.
///
/// # Errors
/// Returns the first problem that would make a service run incorrectly: an unreadable or invalid
/// file, an exceeded limit, or a key that can be neither converted nor safely ignored.
pub fn convert(options: &Options, system: &dyn FileSystem) -> std::result::Result<Project, Diagnostic> {
    with_context(options, system, |context, engine_name| convert_loaded(context, engine_name, options))
}

fn convert_loaded(context: Context<'_>, engine_name: String, options: &Options) -> Result<Project> {
    // The new binding shortens the context's lifetime to that of the groups, which plans borrow.
    let mut context = context;
    let mut definitions = context.recorder.read_paths();
    definitions.extend(project_claim::env_files(context.root));
    if options.env_files.is_empty() {
        // A project without one can get it in an edit.
        definitions.insert(context.directory.join(".env"));
    }
    secret_variables::check(&context)?;
    let Graph { groups, disabled } = graph::resolve(&mut context, options)?;
    let plans = groups.iter().map(|group| Plan::new(&mut context, group, &groups)).collect::<Result<Vec<_>>>()?;
    let consumers = plans.iter().map(|plan| Consumer {
        group: plan.group,
        ports: plan.ports.concat(),
        replication: &plan.replication,
    });
    let mut storage = Storage::new(&mut context, &groups, consumers.collect(), &engine_name)?;
    let mut services = Vec::new();
    for plan in &plans {
        services.push(plan.convert(&mut context, &mut storage, &groups, &plans, &engine_name)?);
    }
    // A process that resolved a headless dependency at startup would keep its old address.
    let is_headless: BTreeMap<_, _> = plans.iter().map(|plan| (plan.group.name(), plan.is_headless)).collect();
    for dependency in services.iter_mut().flat_map(|service| &mut service.dependencies) {
        let is_job = plans.iter().any(|it| it.group.name() == dependency.service && it.replication.is_job());
        dependency.restarts_dependent |= !is_job && is_headless.get(dependency.service.as_str()) == Some(&true);
    }
    update::roll_back_without_data(&context, &groups, &mut services);
    proxy::warn(&mut context, &storage, &plans)?;
    traefik::warn_about_middlewares(&mut context, &groups)?;
    images::warn_missing_health_checks(&mut context, &groups)?;
    keys::check_unread(&mut context, &groups)?;

    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": context.id.namespace}});
    let (mut volumes, mut storage) = storage.finish();
    let uncopied = context.root.at(&["x-quorate", "no-data-copy"]);
    storage.uncopied = update::named_claims(&mut context, uncopied, &services, &volumes)?;
    storage.has_standby = standby::apply(&mut context, &groups, &mut services, &mut volumes)?;
    storage.returns_on_failure = update::returns_data_on_failure(context.root)?;
    let Context { id, root, warnings, manifest_warnings, host_gateway, recorder, .. } = context;
    // A service of a disabled profile may still use the recorded node.
    if host_gateway.is_some() {
        storage.record.host_gateway = host_gateway;
    }
    Ok(Project {
        id,
        engine_name,
        is_named_by_file: root.get("name").is_some(),
        namespace: Resource { object, location: root.location.clone() },
        volumes,
        storage,
        services,
        disabled,
        warnings: without_repetitions(warnings),
        manifest_warnings: without_repetitions(manifest_warnings),
        sources: Sources::new(options, definitions, recorder.take()),
    })
}

/// The facts about a service that the conversion of other services depends on.
struct Plan<'a> {
    group: &'a Group<'a>,
    /// The ports of each member.
    ports: Vec<Vec<Port<'a>>>,
    routes: Vec<traefik::Route>,
    replication: Replication,
    is_headless: bool,
}

impl<'a> Plan<'a> {
    fn new(context: &mut Context<'a>, group: &'a Group<'a>, groups: &'a [Group<'a>]) -> Result<Self> {
        let (mut ports, mut routes) = (Vec::new(), Vec::new());
        for member in &group.members {
            let own = ports::parse(context, member.node, group.node())?;
            routes.extend(traefik::routes(context, member, &own, groups)?);
            routes.extend(domain::routes(context, member, &own)?);
            ports.push(own);
        }
        let is_server = ports.iter().any(|ports| !ports.is_empty()) || !routes.is_empty();
        let replication = workload::replication(context, group, groups, is_server)?;
        let is_headless = discovery::is_headless(context, group)?;
        Ok(Self { group, ports, routes, replication, is_headless })
    }

    fn convert(
        &self,
        context: &mut Context<'a>,
        storage: &mut Storage<'a>,
        groups: &[Group<'a>],
        plans: &[Self],
        engine_name: &str,
    ) -> Result<Service> {
        let Self { group, replication, .. } = self;
        let mut pod = Pod::new(context, group)?;
        placement::apply(context, &mut pod, group)?;
        let (mut images, mut builds, mut claims) = (Vec::new(), Vec::new(), Vec::new());
        for (member, ports) in group.members.iter().zip(&self.ports) {
            let (image, build) = build::image(context, member, engine_name)?;
            let mut container = container::convert(context, &mut pod, member, &image, ports)?;
            security::apply(context, &mut pod, &mut container, member.node)?;
            claims.extend(storage.mount(context, &mut pod, &mut container, member)?);
            context::push(&mut pod.spec["containers"], container);
            images.push(image);
            builds.extend(build);
        }
        let storage = storage.pin(context, &mut pod, group)?;
        placement::require_docker_socket(context, &mut pod, group, storage.node.as_deref())?;

        let ports = self.ports.concat();
        // Docker resolves a name as soon as its container starts. Swarm balances over healthy tasks.
        let includes_unready = replication.replicas == 1 && replication.controller != Controller::DaemonSet;
        // A router of any service may ask this one for authentication, on a port that only its image exposes.
        let auth_ports = plans.iter().flat_map(|plan| &plan.routes).filter_map(|route| route.auth_port(group));
        let endpoints = discovery::Endpoints {
            ports: &ports,
            routed_ports: self.routes.iter().map(|route| route.port).chain(auth_ports).collect(),
            is_headless: self.is_headless,
            includes_unready: includes_unready && replication.starts_first != Some(true),
        };
        let mut resources = discovery::services(context, group, groups, &endpoints)?;
        resources.extend(network::policy(context, &mut pod, group, groups, &ports)?);
        resources.extend(traefik::ingresses(context, group, &self.routes)?);
        resources.append(&mut pod.resources);
        let update_order = self.update_order(&pod, &storage);
        let starts_first = update_order.stops_first_because.is_none();
        if starts_first {
            update::await_port(&mut pod, &self.routes);
        }
        let mut workload = workload::convert(context, group, pod, replication, starts_first)?;
        if !storage.excluded_paths.is_empty() {
            workload.object["metadata"]["annotations"][EXCLUDED_PATHS] =
                json!(json!(storage.excluded_paths).to_string());
        }
        Ok(Service {
            name: group.name().to_owned(),
            is_selected: group.is_selected,
            resources,
            workload,
            images,
            pull_policies: images::pull_policies(context, group)?,
            update_policies: images::update_policies(context, group)?,
            builds,
            dependencies: group.dependencies.clone(),
            claims,
            storage,
            update_order,
            domains: self.routes.iter().filter_map(|route| route.domain.clone()).collect(),
        })
    }

    fn update_order(&self, pod: &Pod, storage: &ServiceStorage) -> UpdateOrder {
        let Replication { controller, replicas, starts_first, .. } = self.replication;
        let stops_first_because = match starts_first {
            _ if self.replication.is_job() => Some("it runs to completion".to_owned()),
            Some(true) => None,
            Some(false) => Some("its `update_config.order` says so".to_owned()),
            // Two instances of a worker could do the same work twice.
            None => update::obstacle_to_overlap(self.group, pod, storage)
                .or_else(|| self.routes.is_empty().then(|| "it has no domain".to_owned())),
        };
        let is_single = controller == Controller::Deployment && replicas == 1 && starts_first != Some(true);
        UpdateOrder { stops_first_because, is_single }
    }
}
