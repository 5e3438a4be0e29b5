//! The steps that `rollback`, `restore` and an update of images share: deploying a release without its files.
//!
//! Invariant: they start no service that a user has stopped, and repeat no task that had finished.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use quorate_args::compose::DataCopyFlag;
use quorate_client::{
    error::CliError,
    output,
    session::{Filter, Session},
};
use quorate_commands::{
    apply::WriteMode,
    compose_state::{
        inventory::{self, WORKLOAD_KINDS, service_of},
        observed_storage, quota,
        secret_versions::SecretVersions,
    },
    diff,
    resource::compose,
};
use quorate_compose::{PROJECT_LABEL, Project};
use quorate_objects::{
    compose::release::{KEPT_FILES, Release, Source},
    kinds::{JOBS, PERSISTENTVOLUMECLAIMS, PODS, Registry},
    object::Object,
    pod::{run_state, task},
};
use quorate_policy::workload::rollout::AUTO_ROLLBACK;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::project::ProjectFacts,
};
use quorate_storage::{in_place::InPlace, standby};
use serde_json::{Value, json};

use crate::{
    admission, build, directories,
    journal::Journal,
    lifecycle,
    plan::{Plan, Target},
    preflight, prepare,
    readiness::{self, Phase},
    release::{
        Contents, History, ReleasedService,
        copy::{self, Occasion},
    },
    rollout,
    settings::{DEFAULT_TIMEOUT, Tasks, UpSettings},
    site,
};

const FAILED: &str = "failed to roll back";

/// How a release is deployed again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RedeployOptions {
    pub(crate) data_copy: DataCopyFlag,
    pub(crate) wait_timeout: Duration,
    /// Whether the release runs on the present data instead of restored data.
    pub(crate) keeps_data: bool,
}

impl Default for RedeployOptions {
    fn default() -> Self {
        Self { data_copy: DataCopyFlag::Auto, wait_timeout: DEFAULT_TIMEOUT, keeps_data: false }
    }
}

/// An earlier release that the cluster would accept again.
pub(crate) struct EarlierRelease {
    target: Target,
    occasion: Occasion,
    /// Whether the current release has the same services.
    pub(crate) is_current: bool,
}

impl EarlierRelease {
    /// Reads and checks a release, and brings its images to the nodes. It changes no service.
    pub(crate) async fn prepare(
        session: &mut Session<'_>,
        journal: &Journal,
        history: &History,
        release: &Release,
        options: RedeployOptions,
    ) -> Result<Self, CliError> {
        let mut contents = history.contents(session, release).await?;
        // The new release must record the claims that it really mounts, because its copy and later returns follow them.
        if options.keeps_data {
            let id = site::project_id(session, &history.project);
            Box::pin(directories::keep_written(session, &id, &mut contents)).await?;
        }
        let mut earlier = Box::pin(Self::read(session, journal, history, release, contents, options)).await?;
        let objects = inventory::list(session, &history.project, &[WORKLOAD_KINDS, &[&PODS]].concat()).await?;
        // The operation's own release says nothing about the tasks that had run before it.
        let was_current = earlier.is_current && !history.ends_with_own(journal);
        let except = finished_tasks(release, earlier.contents(), was_current, &objects);
        earlier.target.settings.tasks = Tasks::Changed { except };
        Box::pin(earlier.check(session, journal)).await?;
        Ok(earlier)
    }

    /// Like [`Self::prepare`], for a release with other images. A finished task runs again if its image changes.
    pub(crate) async fn with_images(
        session: &mut Session<'_>,
        journal: &Journal,
        history: &History,
        release: &Release,
        contents: Contents,
    ) -> Result<Self, CliError> {
        let mut update =
            Box::pin(Self::read(session, journal, history, release, contents, RedeployOptions::default())).await?;
        update.occasion = Occasion::Update;
        update.target.settings.is_unattended = true;
        Box::pin(update.check(session, journal)).await?;
        Ok(update)
    }

    /// Returns the plan for a return to a release. It changes nothing.
    pub(crate) async fn preview(
        session: &mut Session<'_>,
        history: &History,
        release: &Release,
        options: RedeployOptions,
    ) -> Result<Plan, CliError> {
        let journal = Journal::detached(session.client.request_id(), ProjectFacts::default());
        let contents = history.contents(session, release).await?;
        let earlier = Box::pin(Self::read(session, &journal, history, release, contents, options)).await?;
        Ok(Box::pin(earlier.plan(session)).await?)
    }

    async fn read(
        session: &mut Session<'_>,
        journal: &Journal,
        history: &History,
        release: &Release,
        contents: Contents,
        RedeployOptions { data_copy, wait_timeout, .. }: RedeployOptions,
    ) -> Result<Self, CliError> {
        let mut project = contents.to_project(&history.project, session.namespace(), release.number);
        preflight::check_kinds(&project, session.namespace())?;
        // The claims keep their standby, also if the release had none, so its clients must keep their address.
        let claims = observed_storage::list_if_allowed(session, &PERSISTENTVOLUMECLAIMS).await?;
        let mut own_claims = claims.iter().filter(|claim| claim.label(PROJECT_LABEL) == Some(&history.project));
        if own_claims.any(|claim| standby::choice_of(claim) == Some(true)) {
            quorate_compose::publish_on_cluster_address(&mut project.services);
        }
        prepare::name_secrets(session, &mut project, None, journal.suffix()).await?;
        Box::pin(name_exact_images(session, &mut project, &contents)).await?;
        let current = history.current_contents(session).await?;
        let is_current = current.as_ref().is_some_and(|current| current.has_same_services(&contents));
        let tasks = Tasks::Changed { except: BTreeSet::new() };
        let settings = UpSettings { waits_for_health: true, tasks, wait_timeout, data_copy, ..UpSettings::default() };
        let (named, kept, spared) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        let target = Target { project, contents, current, settings, named, kept, spared };
        Ok(Self { target, occasion: Occasion::Rollback, is_current })
    }

    /// Makes every check and fetch that must precede the first stop.
    async fn check(&mut self, session: &mut Session<'_>, journal: &Journal) -> Result<(), CliError> {
        let project = &mut self.target.project;
        note_stopped_services(session, journal, &project.id.name).await?;
        Box::pin(admission::check(session, project.services.iter_mut().collect())).await?;
        let versions = Box::pin(SecretVersions::read(session, &project.id.name)).await?;
        Box::pin(quota::shorten_revisions(session, &project.id.name, versions.count_new(project.services.iter())))
            .await?;
        let plan = Box::pin(self.plan(session)).await?;
        preflight::check(session, &self.target.project, &plan).await?;
        Box::pin(preflight::check_earlier_handovers(session, journal, &self.target)).await?;
        Box::pin(rollout::fetch_images(session, &plan)).await
    }

    async fn plan(&self, session: &Session<'_>) -> Result<Plan, ApiError> {
        Plan::new(&self.target, &Box::pin(rollout::read_cluster(session, &self.target.project)).await?, self.occasion)
    }

    pub(crate) const fn contents(&self) -> &Contents {
        &self.target.contents
    }

    /// Returns the node from whose files the current release was deployed.
    pub(crate) fn node_of_present_files(&self) -> Option<&str> {
        self.target.current.as_ref().unwrap_or(self.contents()).sources.as_ref()?.local_node.as_deref()
    }

    /// Fails if a claim of the release has been deleted since, for which its pods would wait.
    pub(crate) async fn check_claims(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
        let volumes = self.contents().services.iter().flat_map(|service| service.pod_spec().volumes());
        let mut names = volumes.filter_map(|volume| volume.claim_name());
        let Some(missing) = names.find(|name| claims.iter().all(|claim| claim.name() != *name)) else { return Ok(()) };
        let error = ApiError::new(
            Reason::Conflict,
            FAILED,
            format!("the release mounts volume {missing}, which has been deleted"),
        );
        Err(error
            .hint("bring it back with `quorate compose restore`, or run `quorate compose up` with the earlier files"))
    }

    /// Copies the data and records the release, unless an interrupted run has already recorded it.
    pub(crate) async fn record(
        &self,
        session: &mut Session<'_>,
        journal: &Journal,
        history: &mut History,
        source: Source,
    ) -> Result<(), CliError> {
        if history.ends_with_own(journal) {
            return Ok(());
        }
        let plan = Box::pin(self.plan(session)).await?;
        let time = session.clock.wall().as_second();
        let data_before = Box::pin(copy::take(session, plan.copy.as_ref())).await?;
        Ok(history
            .add(session, journal, self.contents(), Release { source, time, data_before, ..Release::default() })
            .await?)
    }

    /// Makes the next restore leave the project's Compose files as they are. A service that mounts their directory makes
    /// them part of its data.
    pub(crate) async fn keep_compose_files(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let sources =
            self.target.current.iter().chain([self.contents()]).filter_map(|contents| contents.sources.as_ref());
        let files: BTreeSet<&Path> = sources.flat_map(|sources| &sources.definitions).map(Path::new).collect();
        mark_kept_files(session, &self.target.project.id.name, &files).await
    }

    /// Deploys the release without an automatic rollback, which would start the replaced release on the restored data.
    pub(crate) async fn deploy_on_restored_data(
        mut self,
        session: &mut Session<'_>,
        journal: &Journal,
        history: &mut History,
    ) -> Result<(), CliError> {
        for service in &mut self.target.project.services {
            if let Some(Value::Object(annotations)) = service.workload.object.pointer_mut("/metadata/annotations") {
                annotations.remove(AUTO_ROLLBACK);
            }
        }
        Box::pin(self.deploy(session, journal, history)).await
    }

    /// Deploys the release. The last release in `history` must have its services.
    pub(crate) async fn deploy(
        &self,
        session: &mut Session<'_>,
        journal: &Journal,
        history: &mut History,
    ) -> Result<(), CliError> {
        // A release that has the same services need not have the same contents.
        journal.notes.borrow_mut().inherits_unverified = !history.ends_with_own(journal);
        journal.progress.borrow_mut().has_changed = true;
        history.mark_claims(session).await?;
        let result = Box::pin(async {
            let plan = Box::pin(self.plan(session)).await?;
            inventory::delete_all(session, &plan.obsolete_workloads).await?;
            Box::pin(rollout::run(session, journal, &self.target, &plan)).await
        })
        .await;
        Box::pin(rollout::conclude(session, journal, history, &self.target, result)).await
    }
}

/// Prints how the objects of an unverified release differ from those that run. Returns whether they do.
pub(crate) async fn show_difference(
    session: &mut Session<'_>,
    history: &History,
    release: &Release,
) -> Result<bool, CliError> {
    let options = RedeployOptions { data_copy: DataCopyFlag::Never, ..RedeployOptions::default() };
    let plan = Box::pin(EarlierRelease::preview(session, history, release, options)).await?;
    let steps = plan.describe();
    if steps.is_empty() {
        return Ok(false);
    }
    let cause = "it was never deployed whole, or an editor of the namespace may have changed it";
    writeln!(
        session.console.err,
        "Release {} is unverified, because {cause}. It differs from what runs:",
        release.number
    )?;
    let waiting = plan.services.iter().flat_map(|service| &service.handover).flat_map(|handover| &handover.writes);
    let waiting = waiting.map(|resource| compose::to_manifest(resource, "apply")).collect::<Result<Vec<_>, _>>()?;
    for manifest in plan.changes().map(|change| &change.manifest).chain(&waiting) {
        // The server may refuse an update for which the operation creates the object again.
        let text = match diff::difference(session, Registry::builtin(), WriteMode::Apply, manifest).await {
            Ok(difference) => difference.text,
            Err(_) => diff::unified(None, &manifest.object)?,
        };
        output::lines(&text, session.console.err)?;
    }
    steps.iter().try_for_each(|step| writeln!(session.console.err, "{step}"))?;
    Ok(true)
}

/// Notes which services a user has stopped, before the operation stops any.
pub(crate) async fn note_stopped_services(
    session: &Session<'_>,
    journal: &Journal,
    project: &str,
) -> Result<(), ApiError> {
    if journal.notes.borrow().stopped_by_owner.is_some() {
        return Ok(());
    }
    let mut workloads = inventory::list(session, project, WORKLOAD_KINDS).await?;
    workloads.retain(|workload| lifecycle::is_stopped(workload) && !task::has_finished_earlier(workload));
    let stopped: BTreeSet<String> = workloads.iter().filter_map(service_of).map(str::to_owned).collect();
    let held: BTreeSet<&str> = workloads.iter().filter(|it| run_state::is_held(it)).filter_map(service_of).collect();
    let mut facts = journal.facts.borrow_mut();
    facts.held_services.retain(|service| held.contains(service.as_str()));
    let mut notes = journal.notes.borrow_mut();
    notes.stopped_by_owner = Some(&stopped - &facts.held_services);
    notes.held_earlier.clone_from(&facts.held_services);
    Ok(())
}

/// Annotates the claim of each of a project's volumes in place with those `files` that are in the volume's root. A
/// restore leaves the annotated files as they are.
async fn mark_kept_files(session: &Session<'_>, project: &str, files: &BTreeSet<&Path>) -> Result<(), ApiError> {
    for claim in inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await? {
        let Ok(Some(InPlace { directory, files: None })) = InPlace::of(&claim) else { continue };
        let own = files.iter().filter(|file| file.parent() == Some(Path::new(&directory)));
        let names: Vec<&str> = own.filter_map(|file| file.file_name()?.to_str()).collect();
        let kept = (!names.is_empty()).then(|| json!(names).to_string());
        if claim.annotation(KEPT_FILES) != kept.as_deref() {
            let patch = json!({"metadata": {"annotations": {KEPT_FILES: kept}}});
            session.patch(&PERSISTENTVOLUMECLAIMS, claim.name(), &patch, false).await?;
        }
    }
    Ok(())
}

/// Lets the next restore of a project's volumes replace all their files.
pub(crate) async fn clear_kept_files(session: &Session<'_>, project: &str) -> Result<(), ApiError> {
    mark_kept_files(session, project, &BTreeSet::new()).await
}

/// A restore that has not succeeded.
pub(crate) enum RestoreFailure {
    /// All data is as it was.
    Unchanged(CliError),
    /// Some data may be replaced, now or later.
    Uncertain(CliError),
}

impl From<CliError> for RestoreFailure {
    fn from(error: CliError) -> Self {
        Self::Uncertain(error)
    }
}

impl From<ApiError> for RestoreFailure {
    fn from(error: ApiError) -> Self {
        Self::Uncertain(error.into())
    }
}

/// Returns whether an error proves that a restore has replaced nothing.
pub(crate) const fn is_refusal(error: &ApiError) -> bool {
    matches!(error.reason, Reason::NotFound | Reason::Conflict | Reason::Invalid | Reason::Forbidden)
}

/// Lets `replace` restore a project's data, unless an interrupted run has already restored it. The pods run until the
/// data is fetched, and their successors stay stopped until the release that belongs to the data is deployed.
pub(crate) async fn replace_data(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    wait_timeout: Duration,
    replace: impl AsyncFnOnce(&mut Session<'_>) -> Result<(), RestoreFailure>,
) -> Result<(), CliError> {
    if journal.notes.borrow().has_data {
        return Ok(());
    }
    Box::pin(lifecycle::stop_new_pods(session, journal, project)).await?;
    match Box::pin(replace(session)).await {
        Ok(()) => {}
        Err(RestoreFailure::Unchanged(error)) => {
            writeln!(session.console.err, "No data was replaced, so the present release stays")?;
            clear_kept_files(session, project).await?;
            let earlier = journal.notes.borrow().held_earlier.clone();
            if let Err(other) =
                Box::pin(lifecycle::start_again(session, journal, project, &earlier, wait_timeout)).await
            {
                session.warn(&[format!("failed to start the services again: {}", other.cause())])?;
            }
            return Err(error);
        }
        Err(RestoreFailure::Uncertain(error)) => return Err(add_stopped_hint(error)),
    }
    clear_kept_files(session, project).await?;
    journal.notes.borrow_mut().has_data = true;
    Ok(journal.save().await?)
}

/// Adds the state of the services to the errors of a restore.
fn add_stopped_hint(mut error: CliError) -> CliError {
    if let CliError::Api(errors) = &mut error
        && let Some(last) = errors.last_mut()
    {
        let state = "no stopped service starts, because it could damage restored data; repeat the command";
        last.hint = Some(last.hint.as_ref().map_or_else(|| state.to_owned(), |hint| format!("{hint}; {state}")));
    }
    error
}

/// Returns the services that a return to `release` must not run again. `objects` are the present workloads and pods.
fn finished_tasks(release: &Release, contents: &Contents, is_current: bool, objects: &[Object]) -> BTreeSet<String> {
    let has_finished = |service: &&ReleasedService| {
        let is_job = service.workload["kind"] == *JOBS.kind;
        let stored = objects.iter().find(|it| it.kind() != PODS.kind && service_of(it) == Some(&service.name));
        let had_finished = match (&release.finished_tasks, stored) {
            (Some(recorded), _) => recorded.contains(&service.name),
            // Without a record, a second run is the greater risk.
            (None, None) => is_job || service.may_complete(),
            (None, Some(stored)) => {
                is_job
                    || task::has_finished_earlier(stored)
                    || readiness::state(stored, objects).phase == Phase::Completed
            }
        };
        // The record may be older than a site backup, whose restore leaves out the Jobs that had finished.
        had_finished || is_current && stored.map_or(is_job, task::has_finished_earlier)
    };
    contents.services.iter().filter(has_finished).map(|service| service.name.clone()).collect()
}

/// If other images have been loaded under an image name since the release, replaces the name with the alias that has
/// retained the release's images.
async fn name_exact_images(
    session: &mut Session<'_>,
    project: &mut Project,
    contents: &Contents,
) -> Result<(), CliError> {
    let images = contents.services.iter().flat_map(|service| &service.loaded);
    let names = images.flat_map(|image| [&image.name].into_iter().chain(&image.retained_as)).cloned().collect();
    let Some(loaded) = build::loaded_images(session, names).await? else { return Ok(()) };
    for (service, released) in project.services.iter_mut().zip(&contents.services) {
        for image in released.loaded.iter().filter(|image| !image.name.is_empty()) {
            if build::loaded_ids(&loaded, &image.name) == image.ids {
                continue;
            }
            let Some(alias) = image.retained_as.as_ref().filter(|alias| !build::loaded_ids(&loaded, alias).is_empty())
            else {
                let because =
                    format!("the image that service {} had as {} is no longer loaded", service.name, image.name);
                return Err(ApiError::new(Reason::NotFound, FAILED, because)
                    .hint("load it again under that name")
                    .into());
            };
            let containers = service.workload.object["spec"]["template"]["spec"]["containers"].as_array_mut();
            for container in containers.into_iter().flatten().filter(|container| container["image"] == image.name) {
                container["image"] = json!(alias);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_repeats_no_task_that_had_finished_and_starts_what_was_running() {
        let service = |name: &str, kind: &str| {
            let options = json!({"containers": {"seed": {"staysCompleted": name == "seed"}}}).to_string();
            let template = json!({"metadata": {"annotations": {"quorate.dev/container-options": options}}});
            json!({"name": name, "workload": {"kind": kind, "spec": {"template": template}}})
        };
        let kinds = [("seed", "Deployment"), ("web", "Deployment"), ("worker", "Job"), ("migration", "Job")];
        let services = kinds.map(|(name, kind)| service(name, kind));
        let contents: Contents = serde_json::from_value(json!({"services": services})).unwrap();
        let finished = |recorded: Option<&[&str]>, is_current| {
            let finished_tasks = recorded.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
            let release = Release { finished_tasks, ..Release::default() };
            Vec::from_iter(super::finished_tasks(&release, &contents, is_current, &[]))
        };
        assert_eq!(finished(Some(&["migration", "seed"]), false), ["migration", "seed"]);
        assert_eq!(finished(None, false), ["migration", "seed", "worker"]);
        assert_eq!(finished(Some(&["seed"]), true), ["migration", "seed", "worker"]);
    }
}
