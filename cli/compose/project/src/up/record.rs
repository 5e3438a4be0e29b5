//! The release that an `up` makes.

use std::{collections::BTreeSet, io};

use quorate_args::compose::DataCopyFlag;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS};
use quorate_compose::{Options, Project, Service};
use quorate_objects::{
    compose::release::{Outcome, Release, Source},
    kinds::{JOBS, PODS},
    object::Object,
    pod::{
        run_state,
        task::{self, MAX_RESTARTS},
    },
};
use quorate_proto::error::{ApiError, Reason};

use super::{Tasks, UpSettings};
use crate::{
    definitions::Definitions,
    images::{self, Resolver},
    readiness,
    release::{
        Contents, History, ReleasedService,
        copy::{self, Occasion},
    },
};

/// A project's releases before an `up`.
pub(crate) struct Before {
    pub(crate) history: History,
    /// The current release, or else what runs without one.
    pub(crate) current: Option<Contents>,
    /// The services that have a workload, as the current release or else the cluster has them.
    deployed: Vec<ReleasedService>,
}

impl Before {
    /// Reads the current release.
    pub(crate) async fn read(
        session: &mut Session<'_>,
        project: &Project,
        options: &Options,
        definitions: &Definitions,
    ) -> Result<Self, CliError> {
        let running: BTreeSet<&String> =
            options.site.cluster.iter().flat_map(|cluster| cluster.services.keys()).collect();
        let history = History::read(session, &project.id.name).await?;
        let mut current = history.current_contents(session).await?;
        let mut deployed = current.as_ref().map(|current| current.services.clone()).unwrap_or_default();
        deployed.retain(|service| running.contains(&service.name));
        // An earlier release of Quorate, `apply` or `create` has written the others.
        if deployed.len() < running.len() {
            let kinds = [WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS].concat();
            let found = Contents::of_deployed(&inventory::list(session, &project.id.name, &kinds).await?, definitions);
            let known: Vec<String> = deployed.iter().map(|service| service.name.clone()).collect();
            deployed.extend(found.services.iter().filter(|service| !known.contains(&service.name)).cloned());
            current = current.or(Some(found));
        }
        Ok(Self { history, current, deployed })
    }

    /// Returns whether a service runs with this very definition.
    pub(super) fn is_deployed(&self, service: &Service) -> bool {
        self.deployed.iter().any(|it| it.name == service.name && it.workload == service.workload.object)
    }

    /// Returns the release that has the `updated` services of a project, and the deployed ones that stay.
    pub(super) fn next(
        &self,
        project: &Project,
        updated: &[&Service],
        spared: &[&str],
        resolver: &Resolver,
    ) -> Contents {
        let stays = |service: &&ReleasedService| {
            let is_spared = spared.contains(&service.name.as_str()) || project.is_skipped(&service.name);
            is_spared && updated.iter().all(|other| other.name != service.name)
        };
        let mut services: Vec<ReleasedService> = self.deployed.iter().filter(stays).cloned().collect();
        for service in updated {
            let loaded = service.images.iter().filter_map(|image| resolver.loaded_name(image));
            services.push(ReleasedService::new(service, loaded.collect()));
        }
        // Those of other files come first, and depend on none of these.
        services.sort_by_key(|service| project.services.iter().position(|defined| defined.name == service.name));
        Contents {
            services,
            uncopied: project.storage.uncopied.clone(),
            returns_on_failure: project.storage.returns_on_failure,
            sources: Some(project.sources.clone()),
        }
    }

    /// Copies the data and records `next`, unless it is the current release. Returns whether the history ends with it.
    pub(super) async fn record(
        &mut self,
        session: &mut Session<'_>,
        mut next: Contents,
        updated: &[&Service],
        settings: &UpSettings,
    ) -> Result<bool, CliError> {
        let is_same = |current: &Contents| {
            let mut sources = current.sources.iter().zip(&next.sources);
            current.has_same_services(&next) && sources.any(|(current, next)| current.has_same_contents(next))
        };
        let is_same = self.current.as_ref().is_some_and(is_same);
        let is_rerun = next.writes_data() && Box::pin(self.reruns(session, updated, settings)).await?;
        let copies_again = is_rerun && settings.data_copy == DataCopyFlag::Auto;
        if is_same && settings.data_copy != DataCopyFlag::Always && !copies_again {
            return Ok(true);
        }
        // The copy is the data of what runs now, so that must be a release first.
        if let Some(found) = self.current.as_mut().filter(|_| self.history.current().is_none()) {
            retain_images(session, found).await?;
            let draft = Release { source: Source::Found, outcome: Outcome::Started, ..Release::default() };
            let added = self.history.add(session, found, draft).await;
            if !is_recorded(session, &self.history, added).await? {
                return Ok(false);
            }
            self.history.mark_claims(session).await?;
        }
        let occasion = if is_rerun { Occasion::Rerun } else { Occasion::Update };
        let copied = copy::before(session, &self.history, self.current.as_ref(), &next, settings.data_copy, occasion);
        let data_before = Box::pin(copied).await?;
        Box::pin(self.history.make_room(session, updated)).await?;
        retain_images(session, &mut next).await?;
        let draft =
            Release { data_before, is_repetition: is_same, commit: settings.commit.clone(), ..Release::default() };
        let added = self.history.add(session, &next, draft).await;
        is_recorded(session, &self.history, added).await
    }

    /// Returns whether a deployment starts new containers even if no definition changes.
    async fn reruns(
        &self,
        session: &Session<'_>,
        updated: &[&Service],
        settings: &UpSettings,
    ) -> Result<bool, ApiError> {
        if settings.force_recreate || settings.recreates_dependencies {
            return Ok(true);
        }
        let is_task = |service: &&&Service| {
            let workload = &service.workload.object;
            workload["kind"] == *JOBS.kind
                || workload["spec"]["template"]["metadata"]["annotations"][MAX_RESTARTS].is_string()
        };
        let tasks: Vec<&&Service> = updated.iter().filter(is_task).collect();
        if tasks.is_empty() || !matches!(settings.tasks, Tasks::All) {
            return Ok(false);
        }
        // A worker looks like a task too, but keeps running.
        let pods = inventory::list(session, &self.history.project, &[&PODS]).await?;
        let runs = |pod: &Object| pod.as_pod().is_active() && !task::has_finished(pod) && !run_state::is_stopped(pod);
        Ok(tasks.iter().any(|service| !readiness::pods(&pods, Some(&service.name)).any(runs)))
    }

    /// Warns if `run` starts an image that may migrate the data, because only a release copies the data first.
    pub(super) fn warn_of_new_image(
        &self,
        session: &mut Session<'_>,
        next: &Contents,
        service: &str,
    ) -> io::Result<()> {
        let (Some(current), Some(next)) = (&self.current, next.service(service)) else { return Ok(()) };
        let is_new = current.service(service).is_some_and(|deployed| !deployed.has_same_images(next));
        if !is_new || !current.writes_data() {
            return Ok(());
        }
        let warning = format!(
            "the image of service {service} has changed since the last release, and `run` does not copy the data"
        );
        session.warn(&[format!("{warning}; run `quorate compose backup` before a migration")])
    }
}

/// Gives the loaded images of a release names that no later load changes.
async fn retain_images(session: &mut Session<'_>, contents: &mut Contents) -> Result<(), CliError> {
    let loaded = contents.services.iter_mut().flat_map(|service| &mut service.loaded);
    for image in loaded.filter(|image| image.retained_as.is_none() && !image.name.is_empty()) {
        // The name may have another image by now.
        let exact = match &image.ids[..] {
            [id] if !image.name.contains('@') => format!("{}@{id}", image.name),
            _ => image.name.clone(),
        };
        image.retained_as = images::retain(session, &exact).await?;
    }
    Ok(())
}

/// A quota or a role that has no room for releases must not block a deployment that worked without them.
async fn is_recorded(
    session: &mut Session<'_>,
    history: &History,
    added: Result<(), ApiError>,
) -> Result<bool, CliError> {
    match added {
        Err(error) if error.reason == Reason::Forbidden => {
            session
                .warn(&[format!("this release is not recorded, so no rollback can return to it: {}", error.because)])?;
            // Their backups would name a release that has not written the data.
            history.mark_claims_with(session, None).await?;
            Ok(false)
        }
        added => Ok(added.map(|()| true)?),
    }
}
