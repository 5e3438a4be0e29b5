//! The releases that a source of `quorate follow` makes: from a commit, with new images, and back after a failure.
//!
//! Invariant: writes are given up only if the failed release's file asks for that, and only those since its start.

use std::{collections::BTreeMap, io, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_args::compose::ComposeRollback;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    resource::compose::{self, LocalFiles},
};
use quorate_compose::Options;
use quorate_objects::{
    compose::release::{Outcome, Release, Source},
    object::Object,
    pod::task,
    source::ImageWatch,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::project::{OperationKind, ProjectStatus},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    definitions::{self, Definitions},
    images::updates,
    journal::Journal,
    lifecycle, prepare,
    release::{Contents, History},
    request::{Command, OrderType, UNTIL_THE_END},
    rollback,
    settings::{DEFAULT_TIMEOUT, UpSettings},
    status, up,
    way_back::EarlierRelease,
};

pub use crate::images::updates::NewImage;

/// Deploys the files of a commit as `up` does. `options` have no name yet.
pub fn deploy_commit<'a>(
    session: &'a mut Session<'_>,
    project: &'a str,
    mut options: Options,
    commit: &'a str,
    wait_timeout: Duration,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        // The file's own `name` would let a commit move the project away from its data.
        options.project_name = Some(Definitions::read(session, project).await?.name().unwrap_or(project).to_owned());
        options.namespace = Some(session.namespace().to_owned());
        let id = quorate_compose::identify(&options, &LocalFiles).map_err(compose::load_error)?;
        Box::pin(definitions::check_names(session, &options, &id)).await?;
        check_deployable(&prepare::open(session, &options).await?)?;
        let settings = UpSettings {
            commit: Some(commit.to_owned()),
            no_build: true,
            removes_orphans: true,
            waits_for_health: true,
            wait_timeout,
            ..UpSettings::default()
        };
        Box::pin(up::run(session, &options, &settings)).await
    })
}

fn check_deployable(options: &Options) -> Result<(), ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Invalid, "failed to deploy the commit", because);
    let draft = prepare::draft(options)?;
    if draft.services.is_empty() {
        return Err(refuse("the project has no service".to_owned()).hint("`quorate compose down` removes a project"));
    }
    let Some(build) = draft.services.iter().flat_map(|service| &service.builds).next() else { return Ok(()) };
    Err(refuse(format!("{}: the cluster does not run `build`", build.location))
        .hint("build and push the image in CI, name it with `image`, and keep `build` in a file that is not deployed"))
}

/// Returns a project's current release.
pub async fn current_release(session: &Session<'_>, project: &str) -> Result<Option<Release>, ApiError> {
    Ok(History::read(session, project).await?.releases.pop())
}

/// Returns the release to which a failed one leads back. `commit` is the one that has failed, or `None` for an update
/// of images.
pub async fn way_back(session: &Session<'_>, project: &str, commit: Option<&str>) -> Result<Option<u32>, ApiError> {
    let history = History::read(session, project).await?;
    let [.., previous, failed] = &history.releases[..] else { return Ok(None) };
    let is_own = match commit {
        Some(commit) => failed.source == Source::Up && failed.commit.as_deref() == Some(commit),
        None => failed.source == Source::ImageUpdate,
    };
    let lacks_copy = failed.data_before.as_ref().is_some_and(|copy| copy.parts.is_empty());
    let is_verified = status::read(session, project, None).await?.facts.verified_releases.contains(&previous.id);
    // Behind an earlier failure, the last good release's data may be days old.
    if !is_own || failed.outcome != Outcome::Failed || !previous.is_good() || !is_verified || lacks_copy {
        return Ok(None);
    }
    Ok(history.contents(session, failed).await?.returns_on_failure.then_some(previous.number))
}

/// Returns to a release, and to its data if the next one has copied that. Repeating it continues it.
pub fn go_back<'a>(
    session: &'a mut Session<'_>,
    project: &'a str,
    number: u32,
    wait_timeout: Duration,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let releases = History::read(session, project).await?.releases;
        // An interrupted run has succeeded, or a user has deployed since.
        let mut later = releases.iter().filter(|release| release.number > number + 1);
        let is_superseded = later.any(|release| release.source != Source::Rollback { to: number });
        if is_superseded || releases.last().is_none_or(Release::is_good) {
            return Ok(());
        }
        let data = releases.iter().any(|release| release.number == number + 1 && release.data_before.is_some());
        let arguments = ComposeRollback::unattended(number, data, wait_timeout);
        Box::pin(rollback::run(session, project, &arguments, &mut io::empty())).await
    })
}

/// The current release of a project whose images are watched.
pub struct WatchedRelease {
    history: History,
    release: Release,
    contents: Contents,
}

impl WatchedRelease {
    /// Reads the release, which must be the one that the source's author has deployed.
    pub async fn read(session: &Session<'_>, project: &str, watch: &ImageWatch) -> Result<Self, ApiError> {
        let history = History::read(session, project).await?;
        let other = || {
            let because =
                "the project's release is not the one that has set up the updates, as after an interrupted `up`";
            ApiError::new(Reason::Conflict, "failed to look for new images", because)
        };
        let release = history.current().ok_or_else(other)?.clone();
        let contents = history.contents(session, &release).await?;
        if contents.digest_without_images() != watch.release_digest {
            return Err(other());
        }
        Ok(Self { history, release, contents })
    }

    /// Returns the image of each container.
    pub fn images(&self) -> BTreeMap<String, String> {
        self.contents.images()
    }

    /// Returns the image behind the tag of a deployed reference, if that is another one.
    pub async fn check(&self, session: &Session<'_>, deployed: &str) -> Result<Option<NewImage>, CliError> {
        Box::pin(updates::check(session, &self.history.project, deployed)).await
    }

    /// Returns whether the release is an update that was interrupted, or has failed.
    pub fn is_unfinished_update(&self) -> bool {
        self.release.source == Source::ImageUpdate && !self.release.is_good()
    }

    /// Returns whether an update would change nothing but images. It must not start what a user has stopped.
    pub async fn is_running(&self, session: &Session<'_>) -> Result<bool, ApiError> {
        let workloads = inventory::list(session, &self.history.project, WORKLOAD_KINDS).await?;
        let is_stopped_by_user = |it: &Object| lifecycle::is_stopped(it) && !task::has_finished_earlier(it);
        let runs = |name: &str| workloads.iter().any(|it| service_of(it) == Some(name) && !is_stopped_by_user(it));
        Ok(self.release.is_good() && self.contents.services.iter().all(|service| runs(&service.name)))
    }

    /// Deploys the release with other images, which are by container. If it has them already, it is continued.
    pub fn deploy<'a>(
        self,
        session: &'a mut Session<'_>,
        images: &'a BTreeMap<String, String>,
    ) -> LocalBoxFuture<'a, Result<(), CliError>> {
        Box::pin(async move {
            let project = &self.history.project;
            let release_digest = self.contents.digest_without_images();
            let order = ImageOrder { release_digest, images: images.clone() };
            let command = Command::new(project, OperationKind::Release, &json!(order));
            let make = async |_: &mut Session<'_>, _: &ProjectStatus| Ok(Some(order.clone()));
            command.run(session, OrderType::ImageUpdate, DEFAULT_TIMEOUT, UNTIL_THE_END, make).await
        })
    }
}

/// What an update of images asks the cluster for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ImageOrder {
    /// See [`ImageWatch::release_digest`].
    release_digest: String,
    /// By container.
    images: BTreeMap<String, String>,
}

/// Takes the steps of an update of images.
pub(crate) async fn update_images(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    ImageOrder { release_digest, images }: ImageOrder,
) -> Result<(), CliError> {
    let watch = ImageWatch { release_digest, policies: BTreeMap::new() };
    let WatchedRelease { mut history, release, mut contents } = WatchedRelease::read(session, project, &watch).await?;
    contents.set_images(&images);
    let update = Box::pin(EarlierRelease::with_images(session, journal, &history, &release, contents)).await?;
    if !update.is_current {
        Box::pin(update.record(session, journal, &mut history, Source::ImageUpdate)).await?;
    }
    Box::pin(update.deploy(session, journal, &mut history)).await?;
    for reference in images.values() {
        if let Err(error) = Box::pin(updates::remember(session, project, reference)).await {
            session.warn(&[format!("the next `up` may return from {reference}: {}", error.cause())])?;
        }
    }
    Ok(())
}
