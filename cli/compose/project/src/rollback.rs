//! `quorate compose rollback`: deploy an earlier release again, with or without its data.
//!
//! Invariant: the services run until the data has been fetched. From its replacement on, only the release of that data
//! opens it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    time::Duration,
};

use quorate_args::{
    compose::{ComposeRollback, DataCopyFlag},
    volume::OperationWaitArgs,
};
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory::{self, WORKLOAD_KINDS, service_of},
        quota,
        secret_versions::SecretVersions,
    },
    volume::{
        follow, format,
        project::{confirm, release_copy},
    },
};
use quorate_compose::{Project, ProjectId};
use quorate_objects::{
    compose::release::{CopyKind, CopyPart, DataCopy, Release, Source},
    kinds::{JOBS, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    pod::task,
};
use quorate_policy::workload::rollout::AUTO_ROLLBACK;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::OperationStatus,
};
use serde_json::{Value, json};

use crate::{
    admission, build, lifecycle, prepare,
    readiness::{self, Phase},
    release::{
        Contents, History, ReleasedService,
        copy::{self, Occasion},
    },
    up::{self, Rollout, Tasks, UpSettings},
    write,
};

const FAILED: &str = "failed to roll back";
const HISTORY_HINT: &str = "`quorate compose history` lists the releases";
const UNTIL_THE_END: OperationWaitArgs = OperationWaitArgs { no_wait: false, timeout: Duration::ZERO };

pub(crate) async fn run(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRollback,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let mut history = History::read(session, project).await?;
    let target = choose(&history.releases, arguments.release, arguments.data)?.clone();
    let mut begun = None;
    if let Some((current, replaced)) = restored_release(&history.releases, target.number).filter(|_| arguments.data) {
        if current.is_good() {
            writeln!(session.console.out, "Release {} is already back, with its data", target.number)?;
            return Ok(print_undo(session, &history)?);
        }
        begun = release_copy::find_restores(session, replaced).await?;
    }
    let needs_data = arguments.data && begun.is_none();
    let data = needs_data.then(|| data_of(&history.releases, &target)).transpose()?;
    let earlier = Box::pin(EarlierRelease::prepare(session, &history, &target, arguments.wait_timeout)).await?;
    Box::pin(earlier.check_claims(session)).await?;
    if let Some(node) = earlier.contents.sources.as_ref().and_then(|sources| sources.local_node.as_ref()) {
        let consequence = "so the next `up` there deploys them again";
        writeln!(session.console.err, "note: the Compose files on node {node} stay as they are, {consequence}")?;
    }
    let source = Source::Rollback { to: target.number };

    if let Some(operations) = begun {
        writeln!(session.console.out, "Continuing the return to release {} and its data", target.number)?;
        follow::follow(session, operations, UNTIL_THE_END).await.map_err(stays_stopped)?;
        return Box::pin(finish(session, &mut history, earlier)).await;
    }
    let Some((time, data)) = data else {
        if !earlier.is_current || !history.current().is_some_and(Release::is_good) {
            let data_before =
                Box::pin(earlier.copy_data(session, &history, arguments.data_copy, Occasion::WayBack)).await?;
            history.add(session, &earlier.contents, Release { source, data_before, ..Release::default() }).await?;
        }
        writeln!(session.console.out, "Returning to release {}, with the data as it is now", target.number)?;
        return Box::pin(earlier.deploy(session, &mut history)).await;
    };

    let loss = describe_loss(time, &data, session);
    if arguments.yes {
        writeln!(session.console.err, "Returning to release {} and its data. {loss}", target.number)?;
    } else {
        let question = format!("{loss} Stop project {project}, and return to release {} and its data?", target.number);
        confirm(session, &question, FAILED, stdin)?;
    }
    // The confirmation may have taken long, and the restore cannot be taken back.
    history.ensure_latest(session).await?;
    let replaced = history.current().map_or(0, |current| current.number);
    // The restore deletes the pods that use the data once it has fetched that. Their replacements wait.
    let stopped = Box::pin(lifecycle::stop_new_pods(session, project)).await?;
    match Box::pin(replace_data(session, &mut history, &earlier.contents, source, &data)).await {
        Ok(()) => {}
        Err(Failure::Unchanged(error)) => {
            writeln!(session.console.err, "No data was replaced, so release {replaced} stays")?;
            if let Err(not_started) =
                Box::pin(lifecycle::start_again(session, project, &stopped, arguments.wait_timeout)).await
            {
                session.warn(&[format!("failed to start the services again: {}", not_started.cause())])?;
            }
            return Err(error);
        }
        Err(Failure::Uncertain(error)) => return Err(stays_stopped(error)),
    }
    Box::pin(finish(session, &mut history, earlier)).await
}

/// Runs an earlier release on its data, which has been restored.
async fn finish(session: &mut Session<'_>, history: &mut History, earlier: EarlierRelease) -> Result<(), CliError> {
    Box::pin(lifecycle::stop_all(session, &history.project)).await?;
    print_undo(session, history)?;
    Box::pin(earlier.deploy_on_restored_data(session, history)).await
}

/// Names the command that undoes the rollback with which the history ends.
fn print_undo(session: &mut Session<'_>, history: &History) -> io::Result<()> {
    let Some(replaced) = history.releases.iter().rev().nth(1) else { return Ok(()) };
    writeln!(session.console.err, "note: `quorate compose rollback {} --data` undoes this", replaced.number)
}

/// Returns the current release with the data that it has replaced, if it is a return to the data of release `target`.
fn restored_release(releases: &[Release], target: u32) -> Option<(&Release, &DataCopy)> {
    let current = releases.last().filter(|current| current.source == Source::Rollback { to: target })?;
    let is_replaced = |copy: &&DataCopy| copy.parts.iter().any(|part| part.kind == CopyKind::Replaced);
    Some((current, current.data_before.as_ref().filter(is_replaced)?))
}

/// Returns the release with this number, or else the last good one before the current one.
fn choose(releases: &[Release], number: Option<u32>, with_data: bool) -> Result<&Release, ApiError> {
    let missing = |because: String| ApiError::new(Reason::NotFound, FAILED, because).hint(HISTORY_HINT);
    let (current, earlier) = releases.split_last().ok_or_else(|| missing("the project has no releases".to_owned()))?;
    // Without its data, a release that a good one merely repeats is no way back.
    let repetitions = releases.iter().rev().take_while(|it| !with_data && it.is_repetition && it.is_good()).count();
    let earlier = &earlier[..earlier.len().saturating_sub(repetitions)];
    // Repeating the command must not return to the release that it has just left.
    match number.or(current.source.repeats()) {
        Some(number) => releases
            .iter()
            .rfind(|it| it.number == number)
            .ok_or_else(|| missing(format!("the project has no release {number}"))),
        None => earlier
            .iter()
            .rfind(|it| it.is_good())
            .ok_or_else(|| missing(format!("no release before {} was ready", current.number))),
    }
}

/// Returns the data that a release had last, with its Unix time: the copy from before the next pod or task started.
fn data_of(releases: &[Release], target: &Release) -> Result<(i64, DataCopy), ApiError> {
    let later: Vec<&Release> = releases.iter().filter(|release| release.number > target.number).collect();
    let is_recorded = |number: &u32| later.iter().any(|release| release.number == *number);
    let holder = later.iter().find_map(|release| Some((release, release.data_before.as_ref()?)));
    // A release that is gone may have changed the data, so a later copy need not be the target's.
    let end = holder.map(|(release, _)| release).or(later.last()).map_or(0, |release| release.number);
    let gap = (target.number..end).skip(1).find(|number| !is_recorded(number));
    let because = match (gap, holder) {
        (Some(number), _) => format!("release {number}, which may have changed the data, has left the history"),
        (None, Some((release, copy))) if !copy.parts.is_empty() => return Ok((release.time, copy.clone())),
        (None, Some((release, _))) => format!("release {} was deployed without a copy of the data", release.number),
        (None, None) => format!(
            "no release after {} has copied the data, because none has replaced a pod or run a task",
            target.number
        ),
    };
    let hint = "omit --data to keep the present data, or return to a backup with `quorate compose restore`";
    Err(ApiError::new(Reason::NotFound, FAILED, because).hint(hint))
}

fn describe_loss(time: i64, data: &DataCopy, session: &Session<'_>) -> String {
    let claims: Vec<&str> = data.parts.iter().flat_map(|part| &part.claims).map(String::as_str).collect();
    let (since, age) = (format::timestamp(time), format::age(time, session.clock.wall()));
    let loss = format!("This gives up all writes to {} since {since} ({age} ago).", claims.join(", "));
    match data.left_out.is_empty() {
        true => loss,
        false => format!("{loss} There is no copy of {}, whose present data stays.", data.left_out.join(", ")),
    }
}

/// A restore that has not succeeded.
enum Failure {
    /// All data is as it was.
    Unchanged(CliError),
    /// Some data may be replaced, now or later.
    Uncertain(CliError),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Uncertain(error.into())
    }
}

/// Restores a copy, and records the release that will run on it with the data that it replaces.
async fn replace_data(
    session: &mut Session<'_>,
    history: &mut History,
    contents: &Contents,
    source: Source,
    data: &DataCopy,
) -> Result<(), Failure> {
    let is_single = data.parts.len() == 1;
    let operations = match release_copy::start_restores(session, data).await {
        Err(error) if is_single && is_refusal(&error) => return Err(Failure::Unchanged(error.into())),
        started => started?,
    };
    let replaced = |operation: &OperationStatus| CopyPart {
        kind: CopyKind::Replaced,
        id: operation.id.clone(),
        claims: operation.claims.clone(),
    };
    let data_before =
        Some(DataCopy { parts: operations.iter().map(replaced).collect(), left_out: data.left_out.clone() });
    // The restores end without this command, so the way back is recorded first.
    history.add(session, contents, Release { source, data_before, ..Release::default() }).await?;
    history.mark_claims(session).await?;

    match follow::follow(session, operations, UNTIL_THE_END).await {
        // A restore that has failed has replaced nothing, but one on another node may have.
        Err(CliError::Api(errors)) if is_single && errors.iter().all(|error| error.reason == Reason::Conflict) => {
            history.discard_current(session).await?;
            Err(Failure::Unchanged(CliError::Api(errors)))
        }
        restored => restored.map_err(Failure::Uncertain),
    }
}

/// Returns whether an error proves that no operation was recorded.
const fn is_refusal(error: &ApiError) -> bool {
    matches!(error.reason, Reason::NotFound | Reason::Conflict | Reason::Invalid | Reason::Forbidden)
}

/// Adds the state of the services to the errors of a restore.
pub(crate) fn stays_stopped(mut error: CliError) -> CliError {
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

/// An earlier release that the cluster would accept again.
pub(crate) struct EarlierRelease {
    pub(crate) contents: Contents,
    /// Whether the current release has the same services.
    pub(crate) is_current: bool,
    current: Option<Contents>,
    project: Project,
    settings: UpSettings,
}

impl EarlierRelease {
    /// Reads and checks a release, and brings its images to the nodes. It changes no service.
    pub(crate) async fn prepare(
        session: &mut Session<'_>,
        history: &History,
        release: &Release,
        wait_timeout: Duration,
    ) -> Result<Self, CliError> {
        let contents = history.contents(session, release).await?;
        let mut earlier = Box::pin(Self::with_contents(session, history, release, contents, wait_timeout)).await?;
        let objects = inventory::list(session, &history.project, &[WORKLOAD_KINDS, &[&PODS]].concat()).await?;
        let except = finished_tasks(release, &earlier.contents, earlier.is_current, &objects);
        earlier.settings.tasks = Tasks::Changed { except };
        Ok(earlier)
    }

    /// Like [`Self::prepare`], for contents that the caller has read, and may have changed. A task that changes runs.
    pub(crate) async fn with_contents(
        session: &mut Session<'_>,
        history: &History,
        release: &Release,
        contents: Contents,
        wait_timeout: Duration,
    ) -> Result<Self, CliError> {
        contents.check_kinds(release.number)?;
        let current = history.current_contents(session).await?;
        let name = history.project.clone();
        let id = ProjectId { engine_name: name.clone(), name, namespace: session.namespace().to_owned() };
        let mut project = contents.to_project(id, release.number);
        prepare::name_secrets(session, &mut project, None).await?;
        Box::pin(name_exact_images(session, &mut project, &contents)).await?;
        Box::pin(admission::check(session, project.services.iter_mut().collect())).await?;
        let versions = Box::pin(SecretVersions::read(session, &history.project)).await?;
        Box::pin(quota::shorten_revisions(session, &history.project, versions.count_new(project.services.iter())))
            .await?;
        write::preflight(session, &project, &prepare::selected(&project)).await?;

        let is_current = current.as_ref().is_some_and(|current| current.has_same_services(&contents));
        let tasks = Tasks::Changed { except: BTreeSet::new() };
        let settings = UpSettings { waits_for_health: true, tasks, wait_timeout, ..UpSettings::default() };
        let earlier = Self { contents, is_current, current, project, settings };
        Box::pin(earlier.rollout().fetch_images(session, earlier.current.as_ref())).await?;
        Ok(earlier)
    }

    /// Fails if a claim of the release has been deleted since, for which its pods would wait.
    async fn check_claims(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
        let volumes = self.contents.services.iter().flat_map(|service| service.pod_spec().volumes());
        let mut names = volumes.filter_map(|volume| volume.claim_name());
        let Some(missing) = names.find(|name| claims.iter().all(|claim| claim.name() != *name)) else { return Ok(()) };
        let error = ApiError::new(
            Reason::Conflict,
            FAILED,
            format!("the release mounts pvc/{missing}, which has been deleted"),
        );
        Err(error
            .hint("bring it back with `quorate compose restore`, or run `quorate compose up` with the earlier files"))
    }

    pub(crate) async fn copy_data(
        &self,
        session: &mut Session<'_>,
        history: &History,
        flag: DataCopyFlag,
        occasion: Occasion,
    ) -> Result<Option<DataCopy>, CliError> {
        copy::before(session, history, self.current.as_ref(), &self.contents, flag, occasion).await
    }

    fn rollout(&self) -> Rollout<'_> {
        static NONE: BTreeMap<String, Object> = BTreeMap::new();
        Rollout {
            project: &self.project,
            contents: &self.contents,
            settings: &self.settings,
            named: &[],
            kept: &NONE,
            spared: &[],
        }
    }

    /// Deploys the release without an automatic rollback, which would start the one that it replaces on this data.
    pub(crate) async fn deploy_on_restored_data(
        mut self,
        session: &mut Session<'_>,
        history: &mut History,
    ) -> Result<(), CliError> {
        for service in &mut self.project.services {
            if let Some(Value::Object(annotations)) = service.workload.object.pointer_mut("/metadata/annotations") {
                annotations.remove(AUTO_ROLLBACK);
            }
        }
        Box::pin(self.deploy(session, history)).await
    }

    /// Deploys the release, with which the history must end.
    pub(crate) async fn deploy(&self, session: &mut Session<'_>, history: &mut History) -> Result<(), CliError> {
        history.mark_claims(session).await?;
        let result = Box::pin(async {
            let spared: Vec<&str> = self.project.services.iter().flat_map(prepare::container_names).collect();
            write::prune(session, &self.project, WORKLOAD_KINDS, &spared).await?;
            self.rollout().run(session, Some(history)).await
        })
        .await;
        Box::pin(up::conclude(session, history, &self.rollout(), result)).await
    }
}

/// Replaces each name under which other images have been loaded since with the one that has kept the release's.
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
    use quorate_objects::compose::release::Outcome::{self, Failed, Ready};

    use super::*;

    /// `copy` is the ID of its only part, or empty for a release that went without one.
    fn release(number: u32, outcome: Outcome, copy: Option<&str>) -> Release {
        let part = |id: &str| CopyPart { kind: CopyKind::Backup, id: id.to_owned(), claims: Vec::new() };
        let parts = |id: &str| Vec::from_iter((!id.is_empty()).then(|| part(id)));
        let data_before = copy.map(|id| DataCopy { parts: parts(id), left_out: Vec::new() });
        Release { number, outcome, data_before, ..Release::default() }
    }

    #[test]
    fn default_target_is_the_last_good_release_also_when_the_command_is_repeated() {
        let mut releases = vec![release(1, Ready, None), release(2, Failed, None), release(3, Ready, None)];
        assert_eq!(choose(&releases, None, false).unwrap().number, 1);
        releases.push(Release { source: Source::Rollback { to: 1 }, ..release(4, Ready, None) });
        assert_eq!(choose(&releases, None, false).unwrap().number, 1);
        assert_eq!(choose(&releases, Some(3), false).unwrap().number, 3);
        assert!(choose(&releases, Some(9), false).is_err() && choose(&releases[..1], None, false).is_err());
    }

    #[test]
    fn only_a_rollback_with_data_returns_to_a_release_that_was_repeated() {
        let repetition = Release { is_repetition: true, ..release(3, Ready, Some("a")) };
        let releases = [release(1, Ready, None), release(2, Ready, None), repetition];
        assert_eq!([false, true].map(|with_data| choose(&releases, None, with_data).unwrap().number), [1, 2]);
    }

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

    #[test]
    fn data_of_a_release_is_the_next_copy_and_never_a_later_one() {
        let data = |later: &[Release]| match data_of(later, &release(1, Ready, None)) {
            Ok((_, copy)) => copy.parts[0].id.clone(),
            Err(error) => error.because,
        };
        assert_eq!(data(&[release(2, Ready, None), release(3, Ready, Some("a")), release(4, Ready, Some("b"))]), "a");
        assert!(data(&[release(2, Ready, Some("")), release(3, Ready, Some("b"))]).contains("without a copy"));
        assert!(data(&[release(3, Ready, Some("b"))]).contains("has left the history"));
        assert!(data(&[release(2, Ready, None)]).contains("none has replaced a pod"));
    }
}
