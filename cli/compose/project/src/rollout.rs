//! The execution of a plan, which all operations that deploy share, and the observation of its result.

mod handover;
mod outcome;
mod start;
mod step;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS, service_of},
        secret_versions::SecretVersions,
    },
    resource::compose,
};
use quorate_compose::{Project, Service};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_proto::error::ApiError;
use tokio::time::Instant;

pub(crate) use self::outcome::{CHECK_INTERVAL, conclude, observe};
use self::{
    step::{Action, Step},
    workload::{Rerun, Update},
};
use crate::{
    images,
    journal::Journal,
    plan::{self, Effect, Observed, Plan, ServicePlan, Target},
    prepare, renew,
    settings::Tasks,
    write,
};

/// Reads what a plan for a project depends on.
pub(crate) async fn read_cluster(session: &Session<'_>, project: &Project) -> Result<Observed, ApiError> {
    let (name, all) = (&project.id.name, Filter::default());
    let kinds = [WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS, &[&PODS]].concat();
    let volumes = project.volumes.iter().map(|volume| compose::to_manifest(volume, "apply"));
    let volumes = volumes.collect::<Result<Vec<_>, _>>()?;
    let (mut objects, claims, volumes) = tokio::try_join!(
        inventory::list(session, name, &kinds),
        session.list(&PERSISTENTVOLUMECLAIMS, &all),
        try_join_all(volumes.iter().map(|volume| inventory::find(session, &volume.object))),
    )?;
    objects.extend(volumes.into_iter().flatten());
    Ok(Observed { objects, claims, needed_secrets: Box::pin(SecretVersions::read(session, name)).await?.needed() })
}

/// Fetches each new image on the nodes whose old pods must stop before the new pods start.
pub(crate) async fn fetch_images(session: &mut Session<'_>, plan: &Plan) -> Result<(), CliError> {
    for (node, image) in &plan.fetches {
        Box::pin(images::fetch_on(session, node, image)).await?;
    }
    Ok(())
}

/// Writes the new workloads of a target with their objects. Their containers wait for `start`.
pub(crate) async fn create_stopped(
    session: &mut Session<'_>,
    journal: &Journal,
    target: &Target,
    plan: &Plan,
) -> Result<(), CliError> {
    let deadline = Instant::now() + target.settings.wait_timeout;
    let mut updates = Box::pin(write_resources(session, journal, target, plan, deadline)).await?;
    let deployed = inventory::list(session, &target.project.id.name, WORKLOAD_KINDS).await?;
    let is_new = |service: &&Service| deployed.iter().all(|workload| service_of(workload) != Some(&service.name));
    for service in target.updated().into_iter().filter(is_new) {
        let Some(update) = updates.remove(&service.name) else { continue };
        let update = Update { recreates: false, stays_stopped: true, ..update };
        Box::pin(workload::apply(session, service, &update, &[], deadline)).await?;
    }
    Ok(())
}

/// Writes the services in the order of their dependencies, and waits for them.
pub(crate) async fn run(
    session: &mut Session<'_>,
    journal: &Journal,
    target: &Target,
    plan: &Plan,
) -> Result<(), CliError> {
    let Target { project, settings, .. } = target;
    let deadline = Instant::now() + settings.wait_timeout;
    write::remove_workloads(session, &plan.predecessors, deadline).await?;
    inventory::delete_all(session, &plan.obsolete_routes).await?;
    let mut updates = Box::pin(write_resources(session, journal, target, plan, deadline)).await?;
    let mut steps = Vec::new();
    for service in prepare::selected(project) {
        let update = updates.remove(&service.name).filter(|_| settings.one_off.as_ref() != Some(&service.name));
        let kept = target.kept.get(&service.name).cloned().map(Action::Keep);
        let handover = plan.services.iter().find(|it| it.name == service.name).and_then(|it| it.handover.clone());
        let action = update.map(Action::Write).or(kept).unwrap_or(Action::AwaitDependencies);
        steps.push(Step { service, action, handover });
    }
    Box::pin(start::run(session, journal, target, steps, deadline)).await?;
    if !settings.is_release() {
        return Ok(());
    }
    // Pods that are not replaced still need the objects that the files no longer define.
    let objects = inventory::list(session, &project.id.name, SUPPORT_KINDS).await?;
    let needed_secrets = Box::pin(SecretVersions::read(session, &project.id.name)).await?.needed();
    let mut leftovers =
        plan::obsolete(target, &Observed { objects, claims: Vec::new(), needed_secrets }, SUPPORT_KINDS);
    let waiting: BTreeSet<String> =
        journal.notes.borrow().handovers.iter().flat_map(|it| it.removals()).map(|it| object_name(&it)).collect();
    leftovers.retain(|object| !waiting.contains(&object_name(object)));
    inventory::delete_all(session, &leftovers).await
}

/// Writes the objects that pods need. Returns the update of each service's workload.
async fn write_resources(
    session: &mut Session<'_>,
    journal: &Journal,
    target: &Target,
    plan: &Plan,
    deadline: Instant,
) -> Result<BTreeMap<String, Update>, CliError> {
    let settings = &target.settings;
    let mut updates = BTreeMap::new();
    for (service, ServicePlan { resources, .. }) in target.updated().into_iter().zip(&plan.services) {
        let mut inputs = target.contents.service(&service.name).map(|it| it.loaded_ids()).unwrap_or_default();
        for change in resources {
            let stored: Option<Object> = match change.effect {
                Effect::None => change.stored.clone(),
                _ => Some(write::object(session, &change.manifest, deadline).await?),
            };
            let input = stored.filter(|stored| service_of(stored).is_some() && write::holds_data(stored));
            inputs.extend(input.map(|stored| format!("{}@{}", object_name(&stored), renew::input_version(&stored))));
        }
        let recreates = match prepare::is_named(service, &target.named) {
            true => settings.force_recreate || settings.renew_anon_volumes,
            false => settings.recreates_dependencies,
        };
        let rerun = match &settings.tasks {
            Tasks::All => Rerun::Always,
            Tasks::None => Rerun::Never,
            Tasks::Changed { except } if except.contains(&service.name) => Rerun::FinishedEarlier,
            Tasks::Changed { .. } => Rerun::IfChanged,
        };
        let stays_stopped = journal.notes.borrow().stopped_by_owner.iter().flatten().any(|name| *name == service.name);
        let operation = journal.suffix().to_owned();
        updates.insert(service.name.clone(), Update { inputs, recreates, operation, stays_stopped, rerun });
    }
    Ok(updates)
}
