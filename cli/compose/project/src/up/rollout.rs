//! The steps that `up`, `rollback` and `restore` share: from a checked project to running services.

use std::collections::BTreeMap;

use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, service_of},
    resource::compose,
};
use quorate_compose::{Condition, Project, Service};
use quorate_objects::{compose::release::Outcome, kinds::PODS, object::Object};
use quorate_proto::error::Reason;
use tokio::time::Instant;

use super::{
    Tasks, UpSettings,
    start::{self, Action, Step},
    workload::{Rerun, Update},
};
use crate::{
    image_watch, images, prepare, readiness,
    release::{Contents, History},
    renew, write,
};

/// The services of a project that are brought to their new definitions.
pub(crate) struct Rollout<'a> {
    pub(crate) project: &'a Project,
    /// The release, which has the IDs of the loaded images.
    pub(crate) contents: &'a Contents,
    pub(crate) settings: &'a UpSettings,
    /// The services on the command line.
    pub(crate) named: &'a [String],
    /// The selected services that stay as they are, with their workloads.
    pub(crate) kept: &'a BTreeMap<String, Object>,
    /// The services whose objects are not pruned.
    pub(crate) spared: &'a [&'a str],
}

impl Rollout<'_> {
    /// Returns the services that are written.
    pub(crate) fn updated(&self) -> Vec<&Service> {
        prepare::selected(self.project).into_iter().filter(|service| !self.kept.contains_key(&service.name)).collect()
    }

    /// Brings each new image to the nodes of the pods that stop for it.
    pub(crate) async fn fetch_images(
        &self,
        session: &mut Session<'_>,
        current: Option<&Contents>,
    ) -> Result<(), CliError> {
        let pods = inventory::list(session, &self.project.id.name, &[&PODS]).await?;
        for service in self.updated().into_iter().filter(|service| service.update_order.stops_first_because.is_some()) {
            let Some(next) = self.contents.service(&service.name) else { continue };
            if current.and_then(|current| current.service(&service.name)).is_some_and(|it| it.has_same_images(next)) {
                continue;
            }
            let running = readiness::pods(&pods, Some(&service.name)).map(Object::as_pod).filter(|pod| !pod.is_lost());
            let containers = service.workload.object["spec"]["template"]["spec"]["containers"].as_array();
            for node in running.filter_map(|pod| pod.node_name()) {
                for image in containers.into_iter().flatten().filter_map(|container| container["image"].as_str()) {
                    Box::pin(images::fetch_on(session, node, image)).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes the objects that pods need. Returns the update of each service's workload.
    pub(super) async fn write_resources(
        &self,
        session: &mut Session<'_>,
        deadline: Instant,
    ) -> Result<BTreeMap<String, Update>, CliError> {
        let mut updates = BTreeMap::new();
        for service in self.updated() {
            let mut inputs = self.contents.service(&service.name).map(|it| it.loaded_ids()).unwrap_or_default();
            for resource in &service.resources {
                let stored = write::object(session, &compose::to_manifest(resource, "apply")?, deadline).await?;
                if service_of(&stored).is_some() && write::holds_data(&stored) {
                    inputs.push(format!("{}@{}", object_name(&stored), renew::input_version(&stored)));
                }
            }
            let recreates = match prepare::is_named(service, self.named) {
                true => self.settings.force_recreate || self.settings.renew_anon_volumes,
                false => self.settings.recreates_dependencies,
            };
            let rerun = match &self.settings.tasks {
                Tasks::All => Rerun::Always,
                Tasks::None => Rerun::Never,
                Tasks::Changed { except } if except.contains(&service.name) => Rerun::FinishedEarlier,
                Tasks::Changed { .. } => Rerun::IfChanged,
            };
            let update = Update { inputs, recreates, stays_stopped: false, rerun };
            updates.insert(service.name.clone(), update);
        }
        Ok(updates)
    }

    /// Writes the services in the order of their dependencies, and waits for them. It ends as soon as another command has
    /// added to the `history`.
    pub(crate) async fn run(&self, session: &mut Session<'_>, history: Option<&History>) -> Result<(), CliError> {
        let Self { project, settings, .. } = *self;
        let deadline = Instant::now() + settings.wait_timeout;
        let is_one_off = |service: &Service| settings.one_off.as_ref() == Some(&service.name);
        let mut written = self.updated();
        written.retain(|service| !is_one_off(service));
        start::ensure_latest(session, history).await?;
        write::remove_predecessors(session, project, &written, deadline).await?;
        // Pods that are not replaced still need the objects that the files no longer define.
        let prunes = settings.one_off.is_none();
        if prunes {
            write::prune(session, project, ROUTING_KINDS, self.spared).await?;
        }
        // Every name resolves and every policy applies before the first pod starts.
        let mut updates = Box::pin(self.write_resources(session, deadline)).await?;
        let mut steps = Vec::new();
        for service in prepare::selected(project) {
            let update = updates.remove(&service.name).filter(|_| !is_one_off(service));
            let kept = self.kept.get(&service.name).cloned().map(Action::Keep);
            steps.push(Step {
                service,
                action: update.map(Action::Write).or(kept).unwrap_or(Action::AwaitDependencies),
            });
        }
        let goal = if settings.waits_for_health { Condition::Healthy } else { Condition::Started };
        Box::pin(start::run(session, &project.id.name, steps, goal, settings.stop_seconds, history, deadline)).await?;
        if prunes {
            write::prune(session, project, SUPPORT_KINDS, self.spared).await?;
        }
        Ok(())
    }
}

/// Records the result of the current release's deployment, and passes it on.
pub(crate) async fn conclude(
    session: &mut Session<'_>,
    history: &mut History,
    Rollout { contents, settings, .. }: &Rollout<'_>,
    result: Result<(), CliError>,
) -> Result<(), CliError> {
    // A later release has the project's objects by now, and its command keeps the history.
    if let Err(error) = history.ensure_latest(session).await
        && error.reason == Reason::Conflict
    {
        return result.and(Err(error.into()));
    }
    let (outcome, cause) = match &result {
        Ok(()) if settings.waits_for_health => (Outcome::Ready, None),
        Ok(()) => (Outcome::Started, None),
        // The cause may quote a container's output, which a viewer may read as well.
        Err(error) => (Outcome::Failed, Some(format!("{:.500}", summary(error)))),
    };
    let recorded = async {
        history.end(session, outcome, cause).await?;
        history.forget_oldest(session).await
    };
    if let Err(error) = Box::pin(recorded).await {
        session.warn(&[format!("failed to update the project's history: {}", error.because)])?;
    }
    let Some((current, earlier)) = history.releases.split_last() else { return result };
    if let Err(error) = Box::pin(image_watch::update(session, &history.project, contents, current)).await {
        session.warn(&[format!("`x-quorate.update` has no effect: {}", error.cause())])?;
    }
    if result.is_ok() {
        let state = if settings.waits_for_health { "is ready" } else { "has started" };
        writeln!(session.console.out, "Release {} {state}", current.number)?;
    } else if let Some(good) = earlier.iter().rfind(|release| release.is_good()).filter(|_| !current.is_good()) {
        let has_copy = current.data_before.as_ref().is_some_and(|copy| !copy.parts.is_empty());
        let with_data = if has_copy { ", and `rollback --data` also to the data from before this one" } else { "" };
        writeln!(
            session.console.err,
            "note: `quorate compose rollback` returns to release {}{with_data}",
            good.number
        )?;
    }
    result
}

fn summary(error: &CliError) -> String {
    match error {
        CliError::Api(errors) if !errors.is_empty() => format!("{}: {}", errors[0].what, errors[0].because),
        other => other.cause(),
    }
}
