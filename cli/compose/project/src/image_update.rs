//! The update of images: a release that repeats the previous release with the new images behind its tags.
//!
//! Invariant: an update has only what a user has deployed with their own rights, and what follows from the new images.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::LocalBoxFuture;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory::{self, WORKLOAD_KINDS, service_of};
use quorate_compose::Project;
use quorate_objects::{
    compose::release::{Outcome, Release, Source},
    kinds::PODS,
    object::Object,
    pod::task,
    source::ImageWatch,
};
use quorate_policy::workload::rollout::ROLLED_BACK;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::project::OperationKind,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use crate::images::updates::NewImage;
use crate::{
    definitions::Definitions,
    images::{Resolver, updates, without_digest},
    journal::Journal,
    lifecycle, prepare,
    readiness::{self, Phase},
    redeploy::EarlierRelease,
    release::{Contents, History, ReleasedService},
    request::{Command, OrderType, Turn},
    settings::DEFAULT_TIMEOUT,
    status,
};

const FAILED: &str = "failed to update the images";

/// What an update of images asks the cluster for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ImageOrder {
    /// The ID of the release on which the update is based.
    follows: String,
    services: Vec<ReleasedService>,
}

/// What a project runs, as far as updates are concerned.
pub struct RunningRelease {
    history: History,
    /// The current release, in which a service that the cluster has rolled back has its earlier definition.
    contents: Contents,
    /// The last release that has served.
    served: Contents,
    /// The services that have changed since `served`, and have not become ready.
    broken: BTreeSet<String>,
    /// The services that are stopped or gone.
    stopped: BTreeSet<String>,
}

impl RunningRelease {
    /// Returns `None` if no release has served.
    pub async fn read(session: &Session<'_>, project: &str) -> Result<Option<Self>, ApiError> {
        let history = History::read(session, project).await?;
        let Some(served) = history.releases.iter().rfind(|it| it.has_served()) else { return Ok(None) };
        let served = history.contents(session, served).await?;
        let mut contents = match unserved(&history).next() {
            Some(current) => history.contents(session, current).await?,
            None => served.clone(),
        };
        let objects = inventory::list(session, project, &[WORKLOAD_KINDS, &[&PODS]].concat()).await?;
        let (mut broken, mut stopped) = (BTreeSet::new(), BTreeSet::new());
        for service in &mut contents.services {
            let is_own = |it: &&Object| it.kind() != PODS.kind && service_of(it) == Some(&service.name);
            let is_started = |it: &&Object| !lifecycle::is_stopped(it) || task::has_finished_earlier(it);
            let Some(workload) = objects.iter().find(is_own).filter(is_started) else {
                stopped.insert(service.name.clone());
                continue;
            };
            let Some(earlier) = served.service(&service.name).filter(|it| !it.is_same(service)) else { continue };
            if workload.is_true(ROLLED_BACK) {
                service.clone_from(earlier);
            } else if !matches!(
                readiness::state(workload, &objects).phase,
                Phase::Ready | Phase::Scheduled | Phase::Completed
            ) {
                broken.insert(service.name.clone());
            }
        }
        Ok(Some(Self { history, contents, served, broken, stopped }))
    }

    /// Returns the deployed reference of each image name whose tag is watched. Only an update or a user changes such a
    /// reference, and a commit does not.
    pub(crate) fn watched_images(&self) -> BTreeMap<String, String> {
        let mut pinned = BTreeMap::new();
        for service in &self.contents.services {
            let earlier = self.served.service(&service.name).filter(|_| self.broken.contains(&service.name));
            for (container, image) in earlier.unwrap_or(service).images() {
                if service.update_policies.contains_key(container) && image.contains('@') {
                    pinned.insert(without_digest(image).to_owned(), image.to_owned());
                }
            }
        }
        pinned
    }

    /// Returns the image of each container.
    pub fn images(&self) -> BTreeMap<String, String> {
        self.contents.images()
    }

    /// Returns the image behind the tag of a deployed reference, if it differs from the deployed image.
    pub async fn check(&self, session: &Session<'_>, deployed: &str) -> Result<Option<NewImage>, CliError> {
        Box::pin(updates::check(session, &self.history.project, deployed)).await
    }

    /// Returns whether a release with this image has failed, or was rolled back.
    pub fn has_rejected(&self, reference: &str) -> bool {
        let releases = &self.history.releases;
        releases.iter().enumerate().any(|(index, release)| {
            let is_left = releases.get(index + 1).is_some_and(|next| next.source.repeats().is_some());
            (is_left || release.outcome == Outcome::Failed) && release.images.values().any(|it| it == reference)
        })
    }

    /// Removes the updates that must wait from `updates`, which has an image for each container. Returns the reasons.
    pub fn hold_back(&self, updates: &mut BTreeMap<String, String>) -> BTreeSet<String> {
        let service_of = |container: &str| {
            let mut services = self.contents.services.iter();
            services.find(|it| it.images().any(|(name, _)| name == container)).map_or("", |it| it.name.as_str())
        };
        let has_other_failure = unserved(&self.history).any(|release| release.source != Source::ImageUpdate);
        let has_correction = updates.keys().any(|container| self.broken.contains(service_of(container)));
        let mut reasons = BTreeSet::new();
        updates.retain(|container, _| {
            let because = if self.stopped.contains(service_of(container)) {
                "it is stopped"
            } else if has_other_failure || !self.broken.is_empty() && !has_correction {
                "the project's release has failed"
            } else {
                return true;
            };
            reasons.insert(format!("service {container} is not updated, because {because}"));
            false
        });
        reasons
    }

    /// Fails unless a user has deployed the last release that has served, and nobody can have changed it since.
    pub async fn check_author(&self, session: &Session<'_>, watch: &ImageWatch) -> Result<(), ApiError> {
        let verified = status::read(session, &self.history.project, None).await?.facts.verified_releases;
        let served = self.history.releases.iter().rfind(|release| release.has_served());
        if served.is_some_and(|it| verified.contains(&it.id))
            || self.served.digest_without_images() == watch.release_digest
        {
            return Ok(());
        }
        let error = ApiError::new(Reason::Conflict, FAILED, "the project's release is unverified");
        Err(error.hint("deploy all its services once with `quorate compose up`"))
    }

    /// Requests a release with `images`, which has the new image of each container. Returns the ID of the operation,
    /// which is tagged with `tag`.
    pub fn ask<'a>(
        &'a self,
        session: &'a mut Session<'_>,
        images: &'a BTreeMap<String, String>,
        tag: &'a str,
    ) -> LocalBoxFuture<'a, Result<String, CliError>> {
        Box::pin(async move {
            let mut contents = self.contents.clone();
            contents.set_images(images);
            match Box::pin(self.convert(session, images)).await {
                Ok(converted) => adopt(session, &self.contents, &mut contents, &converted)?,
                Err(error) if error.is_interruption() => return Err(error),
                Err(error) => session.warn(&[format!("the update changes only the images: {}", error.cause())])?,
            }
            let follows = self.history.current().map(|current| current.id.clone()).unwrap_or_default();
            let order = ImageOrder { follows, services: contents.services };
            let mut command = Command::new(&self.history.project, OperationKind::Release, &json!(order));
            tag.clone_into(&mut command.tag);
            let status = match command.await_turn(session, DEFAULT_TIMEOUT).await? {
                Turn::Joined(id) => return Ok(id),
                Turn::Free(status) => status,
            };
            Ok(command.start(session, &status, OrderType::ImageUpdate, &order).await?.ok_or_else(superseded_error)?)
        })
    }

    /// Converts the release's files with the images that it has, and then with the new ones.
    async fn convert(
        &self,
        session: &mut Session<'_>,
        images: &BTreeMap<String, String>,
    ) -> Result<[Project; 2], CliError> {
        let name = &self.history.project;
        let missing = || ApiError::new(Reason::NotFound, FAILED, "the release has no files");
        let mut options = self.contents.sources.clone().ok_or_else(missing)?.into_options();
        options.project_name = Some(Definitions::read(session, name).await?.name().unwrap_or(name).to_owned());
        options.namespace = Some(session.namespace().to_owned());
        let mut options = prepare::open(session, &options).await?;
        let mut resolver = Resolver::open(session, &prepare::draft(&options)?, true).await?;
        let mut running = self.images();
        running.retain(|container, image| images.contains_key(container) && image.contains('@'));
        let suffix = session.client.request_id().to_string();
        let mut convert = async |references: &BTreeMap<String, String>| {
            for reference in references.values() {
                resolver.pin(session, reference).await?;
            }
            options.site.images = resolver.resolved();
            let mut project = prepare::convert_silently(&options)?;
            prepare::name_secrets(session, &mut project, None, &suffix[..8]).await?;
            Ok::<_, CliError>(project)
        };
        Ok([Box::pin(convert(&running)).await?, Box::pin(convert(images)).await?])
    }
}

/// Gives each service of `next` that has a new image the settings that follow from the image, such as its health check.
/// The files may have changes that nobody has deployed, so a service takes its settings from the files only if they
/// define it exactly as it runs.
fn adopt(
    session: &mut Session<'_>,
    running: &Contents,
    next: &mut Contents,
    [before, after]: &[Project; 2],
) -> Result<(), CliError> {
    for (service, deployed) in next.services.iter_mut().zip(&running.services).filter(|(it, old)| !it.is_same(old)) {
        let find = |project: &Project| {
            let converted = project.services.iter().find(|it| it.name == deployed.name)?;
            Some(ReleasedService::new(converted, deployed.loaded.clone()).with_replicas_of(deployed))
        };
        match find(after)
            .filter(|_| find(before).is_some_and(|it| it.has_same_pods(deployed) && it.has_same_resources(deployed)))
        {
            Some(converted) => *service = converted,
            None => {
                let because = "the release's files define it otherwise; run `quorate compose up`";
                session.warn(&[format!("service {} keeps its health check, because {because}", service.name)])?;
            }
        }
    }
    Ok(())
}

/// Iterates over the releases after the last one that has served.
fn unserved(history: &History) -> impl Iterator<Item = &Release> {
    history.releases.iter().rev().take_while(|release| !release.has_served())
}

fn superseded_error() -> ApiError {
    ApiError::new(Reason::Conflict, FAILED, "a user has changed the project meanwhile")
}

/// Takes the steps of an update of images.
pub(crate) async fn perform(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    ImageOrder { follows, services }: ImageOrder,
) -> Result<(), CliError> {
    let mut history = History::read(session, project).await?;
    let is_next = history.ends_with_own(journal) || history.current().is_some_and(|current| current.id == follows);
    // The objects of a failed release need not have been admitted for its author.
    let is_own = unserved(&history).all(|release| release.author == journal.requester);
    let current = history.current().filter(|_| is_next && is_own).ok_or_else(superseded_error)?.clone();
    let contents = Contents { services, ..history.contents(session, &current).await? };
    let update = Box::pin(EarlierRelease::with_images(session, journal, &history, &current, contents)).await?;
    if !update.is_current {
        Box::pin(update.record(session, journal, &mut history, Source::ImageUpdate)).await?;
    }
    let result = Box::pin(update.deploy(session, journal, &mut history)).await;
    if let Err(error) = Box::pin(remember(session, project)).await {
        session.warn(&[format!("the next `up` may return to an earlier image: {}", error.cause())])?;
    }
    result
}

/// Records the images that serve as those of their tags, so that the next `up` keeps them.
async fn remember(session: &Session<'_>, project: &str) -> Result<(), CliError> {
    let Some(running) = RunningRelease::read(session, project).await? else { return Ok(()) };
    let project = running.contents.to_project(project, session.namespace(), 0);
    let mut resolver = Resolver::open(session, &project, true).await?;
    for reference in running.watched_images().values() {
        resolver.pin(session, reference).await?;
    }
    Ok(resolver.write(session, &project.id.name).await?)
}
