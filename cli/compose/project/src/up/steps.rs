//! The steps of `up` in the cluster: from a converted project to its release, its volumes and its services.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use quorate_args::compose::DataCopyFlag;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory::{self, WORKLOAD_KINDS, service_of};
use quorate_compose::{Project, Service, first_version, written_claims};
use quorate_objects::{
    compose::release::{Outcome, Release, Source},
    kinds::JOBS,
    object::Object,
    pod::{
        run_state,
        task::{self, MAX_RESTARTS},
    },
};
use quorate_proto::error::{ApiError, Reason};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    admission,
    definitions::{Definitions, Origin},
    directories, images,
    journal::Journal,
    plan::{Effect, Observed, Plan, Target},
    preflight, prepare,
    readiness::{self, Phase},
    release::{
        Contents, History, LoadedName, ReleasedService,
        copy::{self, Occasion},
    },
    rollout,
    settings::{Tasks, UpSettings},
    storage,
    volume_population::{self, PopulationSettings, Side},
    write,
};

/// What `up` asks the cluster for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UpOrder {
    pub(super) project: Project,
    pub(super) settings: UpSettings,
    /// The services on the command line.
    pub(super) named: Vec<String>,
    /// The loaded images of each selected service.
    pub(super) loaded: BTreeMap<String, Vec<LoadedName>>,
    /// The services that other files have defined, which stay.
    pub(super) orphans: BTreeSet<String>,
    pub(super) origin: Origin,
    /// The claims that the client has just created. They have no data that a copy could save.
    pub(super) new_claims: BTreeSet<String>,
    /// The claims of directories that get a successor because no container had written to them.
    pub(super) replaced_claims: BTreeSet<String>,
}

impl UpOrder {
    /// Returns the identity of the command. A repetition has the same identity, whatever the first command has changed
    /// in the cluster by then.
    pub(super) fn identity(&self) -> Value {
        let selected = prepare::selected(&self.project);
        let stamps: Vec<Option<String>> =
            directories::of(&selected).iter().map(directories::Directory::stamp).collect();
        let images: Vec<&Value> =
            selected.iter().map(|it| &it.workload.object["spec"]["template"]["spec"]["containers"]).collect();
        let settings = UpSettings { wait_timeout: Duration::ZERO, is_verbose: false, ..self.settings.clone() };
        json!([self.project.sources.identity(), images, self.loaded, settings, self.named, stamps])
    }
}

/// An order, with the present state of its project and the plan that follows from both.
pub(super) struct Deployment {
    pub(super) target: Target,
    pub(super) plan: Plan,
    history: History,
    definitions: Definitions,
    /// The services that have a workload, as the current release or else the cluster has them.
    deployed: Vec<ReleasedService>,
    /// Whether the target has the services and the files of the current release.
    is_repetition: bool,
    /// Whether the deployment is recorded as a new release.
    is_new: bool,
    observed: Observed,
}

/// Deploys an order. Returns its project with the names that its Secrets have got.
pub(crate) async fn perform(
    session: &mut Session<'_>,
    journal: &Journal,
    name: &str,
    mut order: UpOrder,
) -> Result<Project, CliError> {
    // The order comes from a client, which may name any project in it.
    name.clone_into(&mut order.project.id.name);
    session.namespace().clone_into(&mut order.project.id.namespace);
    preflight::check_kinds(&order.project, session.namespace())?;
    session.console.out.set_for_compose(!order.settings.is_verbose);
    let mut deployment = Box::pin(Deployment::read(session, journal, &order)).await?;
    deployment.check_does_not_undo_rollback()?;
    Box::pin(deployment.check(session)).await?;
    Box::pin(preflight::check_earlier_handovers(session, journal, &deployment.target)).await?;
    if let Some(service) = &order.settings.one_off {
        warn_of_new_image(session, &deployment.target, service)?;
    }
    Box::pin(rollout::fetch_images(session, &deployment.plan)).await?;
    let is_recorded = order.settings.is_release() && Box::pin(deployment.record(session, journal)).await?;
    journal.progress.borrow_mut().has_changed = true;
    let Deployment { target, plan, mut history, definitions, .. } = deployment;
    let Target { project, settings, .. } = &target;
    let result = Box::pin(async {
        Box::pin(storage::commit(session, project, &order.orphans)).await?;
        Box::pin(definitions.commit(session, &order.origin, project, &target.updated())).await?;
        inventory::delete_all(session, &plan.obsolete_workloads).await?;
        // The other objects follow the population, because a changed ConfigMap can replace the pods of `quorate apply`.
        if !journal.notes.borrow().has_data {
            Box::pin(populate_volumes(session, &target, &plan)).await?;
            journal.notes.borrow_mut().has_data = true;
        }
        if settings.no_start {
            return Box::pin(rollout::create_stopped(session, journal, &target, &plan)).await;
        }
        if is_recorded {
            history.mark_claims(session).await?;
        }
        Box::pin(rollout::run(session, journal, &target, &plan)).await?;
        // No commit deletes a claim.
        if settings.is_release() && settings.commit.is_none() && !project.storage.released.is_empty() {
            Box::pin(storage::delete_excluded_claims(session, project)).await?;
        }
        Ok(())
    })
    .await;
    match is_recorded {
        true => Box::pin(rollout::conclude(session, journal, &mut history, &target, result)).await?,
        false => result?,
    }
    let mut replaced = order.replaced_claims;
    let specs = target.current.iter().flat_map(|it| &it.services).map(|it| &it.workload["spec"]["template"]["spec"]);
    // After an interruption, the current release may already be this one.
    let written: BTreeSet<&str> = specs.flat_map(written_claims).map(first_version).collect();
    replaced.retain(|claim| written.contains(first_version(claim)));
    let errors = Box::pin(directories::keep_late_writes(session, project, &replaced)).await?;
    if settings.is_unattended {
        let describe =
            |it: &ApiError| format!("{}: {}; {}", it.what, it.because, it.hint.as_deref().unwrap_or_default());
        session.warn(&Vec::from_iter(errors.iter().map(describe)))?;
    } else {
        CliError::if_any(errors)?;
    }
    Ok(target.project)
}

impl Deployment {
    /// Reads the project's state, and plans the order. It changes nothing.
    pub(super) async fn read(session: &mut Session<'_>, journal: &Journal, order: &UpOrder) -> Result<Self, CliError> {
        let (mut project, settings) = (order.project.clone(), &order.settings);
        let name = project.id.name.clone();
        prepare::name_secrets(session, &mut project, settings.one_off.as_ref(), journal.suffix()).await?;
        let (history, definitions, mut observed) = tokio::try_join!(
            History::read(session, &name),
            Definitions::read(session, &name),
            Box::pin(rollout::read_cluster(session, &project)),
        )?;
        observed.claims.retain(|claim| !order.new_claims.contains(claim.name()));
        let objects = &observed.objects;
        let mut current = history.current_contents(session).await?;
        let is_verified = history.current().is_some_and(|it| journal.facts.borrow().verified_releases.contains(&it.id));
        let mut found = Contents::of_deployed(objects, &definitions);
        let mut deployed = current.as_ref().map(|current| current.services.clone()).unwrap_or_default();
        deployed.retain(|service| objects.iter().any(|it| is_workload(it) && service_of(it) == Some(&service.name)));
        let verified: BTreeSet<String> = deployed.iter().filter(|_| is_verified).map(|it| it.name.clone()).collect();
        // The services that no release has were written by an earlier version of Quorate, by `apply` or by `create`.
        current = current.or_else(|| (!found.services.is_empty()).then(|| found.clone()));
        found.services.retain(|service| deployed.iter().all(|known| known.name != service.name));
        deployed.extend(found.services);

        let mut kept = BTreeMap::new();
        if settings.one_off.is_some() || settings.keeps_running {
            kept = running_workloads(&project, objects);
            kept.retain(|service, _| Some(service) != settings.one_off.as_ref());
        }
        let spared = kept.keys().chain(&order.orphans).cloned().collect();
        let (contents, settings, named) = (Contents::default(), settings.clone(), order.named.clone());
        let mut target = Target { project, contents, current, settings, named, kept, spared };
        target.contents = next_contents(&target, &deployed, &order.loaded);
        if !history.ends_with_own(journal) {
            let is_unverified = |service: &ReleasedService| {
                !verified.contains(&service.name) && target.updated().iter().all(|it| it.name != service.name)
            };
            journal.notes.borrow_mut().inherits_unverified = target.contents.services.iter().any(is_unverified);
        }
        let plan = make_plan(&target, &observed)?;
        let is_repetition = is_repetition(&target);
        let wants_copy = match target.settings.data_copy {
            DataCopyFlag::Always => true,
            DataCopyFlag::Auto => reruns(&target, objects),
            DataCopyFlag::Never => false,
        };
        let is_new = (!is_repetition || wants_copy) && !history.ends_with_own(journal);
        Ok(Self { target, plan, history, definitions, deployed, is_repetition, is_new, observed })
    }

    /// Fails if `run` or `scale` would start, as a side effect, a definition that the project has just rolled back
    /// from. The files still have that definition, and it could damage the data again.
    fn check_does_not_undo_rollback(&self) -> Result<(), ApiError> {
        let Target { current, contents, settings, .. } = &self.target;
        let is_side_effect = settings.one_off.is_some() || matches!(settings.tasks, Tasks::None);
        let returned_to =
            self.history.current().and_then(|release| release.source.repeats()).filter(|_| is_side_effect);
        let Some((number, current)) = returned_to.zip(current.as_ref().filter(|it| it.writes_data())) else {
            return Ok(());
        };
        let differs = |service: &&Service| {
            let definitions = current.service(&service.name).zip(contents.service(&service.name));
            settings.one_off.as_ref() != Some(&service.name)
                && definitions.is_none_or(|(current, next)| !current.has_same_programs(next))
        };
        let Some(service) = self.target.updated().into_iter().find(differs) else { return Ok(()) };
        let what = format!("failed to start service {}", service.name);
        let because = format!("the project has returned to release {number}, and its files have another version");
        let instead = if settings.one_off.is_some() { "pass `--no-deps`" } else { "use `quorate scale`" };
        let hint = format!("{instead}; or correct the files, and deploy them with `quorate compose up`");
        Err(ApiError::new(Reason::Conflict, what, because).hint(hint))
    }

    /// Fails if the cluster would refuse an object or a pod of the plan.
    pub(super) async fn check(&mut self, session: &mut Session<'_>) -> Result<(), CliError> {
        let Self { target, deployed, .. } = self;
        let is_deployed =
            |it: &Service| deployed.iter().any(|old| old.name == it.name && old.workload == it.workload.object);
        let is_changed = |it: &&mut Service| it.is_selected && !target.kept.contains_key(&it.name) && !is_deployed(it);
        let orders: Vec<_> = target.project.services.iter().map(|service| service.update_order.clone()).collect();
        Box::pin(admission::check(session, target.project.services.iter_mut().filter(is_changed).collect())).await?;
        // A quota can make a service stop first.
        if !target.project.services.iter().map(|service| &service.update_order).eq(&orders) {
            let loaded = target.contents.services.iter().map(|it| (it.name.clone(), it.loaded.clone())).collect();
            target.contents = next_contents(target, deployed, &loaded);
            self.plan = make_plan(&self.target, &self.observed)?;
        }
        preflight::check(session, &self.target.project, &self.plan).await
    }

    /// Copies the data and records the release, unless it is already the current release. Returns whether the history
    /// now ends with this release.
    async fn record(&mut self, session: &mut Session<'_>, journal: &Journal) -> Result<bool, CliError> {
        if !self.is_new {
            return Ok(true);
        }
        let Self { target, history, .. } = self;
        // The copy has the data of the services that run now, so they are recorded as a release first.
        if let Some(found) = target.current.as_mut().filter(|_| history.current().is_none()) {
            retain_images(session, found).await?;
            let draft = Release { source: Source::Found, outcome: Outcome::Started, ..Release::default() };
            let added = history.add(session, journal, found, draft).await;
            if !is_recorded(session, history, added).await? {
                return Ok(false);
            }
            history.mark_claims(session).await?;
        }
        let time = session.clock.wall().as_second();
        let data_before = Box::pin(copy::take(session, self.plan.copy.as_ref())).await?;
        Box::pin(history.make_room(session, &target.updated())).await?;
        let mut next = target.contents.clone();
        retain_images(session, &mut next).await?;
        if journal.notes.borrow().inherits_unverified {
            journal.save().await?;
        }
        let commit = target.settings.commit.clone();
        let draft = Release { time, data_before, is_repetition: self.is_repetition, commit, ..Release::default() };
        let added = history.add(session, journal, &next, draft).await;
        is_recorded(session, history, added).await
    }
}

fn make_plan(target: &Target, observed: &Observed) -> Result<Plan, ApiError> {
    Plan::new(target, observed, if reruns(target, &observed.objects) { Occasion::Rerun } else { Occasion::Update })
}

/// Returns whether a target has the services and the files of the current release.
fn is_repetition(Target { current, contents: next, .. }: &Target) -> bool {
    current.as_ref().is_some_and(|current| {
        let mut sources = current.sources.iter().zip(&next.sources);
        current.has_same_services(next) && sources.any(|(current, next)| current.has_same_contents(next))
    })
}

fn is_workload(object: &Object) -> bool {
    WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind())
}

/// Returns the release that has the updated services of a target, and the `deployed` ones that stay.
fn next_contents(
    target: &Target,
    deployed: &[ReleasedService],
    loaded: &BTreeMap<String, Vec<LoadedName>>,
) -> Contents {
    let (project, updated) = (&target.project, target.updated());
    let stays = |service: &&ReleasedService| {
        let is_spared = target.spared.contains(&service.name) || project.is_skipped(&service.name);
        is_spared && updated.iter().all(|other| other.name != service.name)
    };
    let mut services: Vec<ReleasedService> = deployed.iter().filter(stays).cloned().collect();
    for service in &updated {
        services.push(ReleasedService::new(service, loaded.get(&service.name).cloned().unwrap_or_default()));
    }
    // The services of other files come first, and depend on no service of these files.
    services.sort_by_key(|service| project.services.iter().position(|defined| defined.name == service.name));
    Contents {
        services,
        uncopied: project.storage.uncopied.clone(),
        returns_on_failure: project.storage.returns_on_failure,
        sources: Some(project.sources.clone()),
    }
}

/// Returns whether a deployment starts new containers on its data even if no definition changes. `objects` has the
/// project's pods.
fn reruns(target: &Target, objects: &[Object]) -> bool {
    if !target.contents.writes_data() {
        return false;
    }
    let settings = &target.settings;
    let is_task = |service: &&Service| {
        let workload = &service.workload.object;
        workload["kind"] == *JOBS.kind
            || workload["spec"]["template"]["metadata"]["annotations"][MAX_RESTARTS].is_string()
    };
    // A worker looks like a task too, but keeps running.
    let runs = |pod: &Object| pod.as_pod().is_active() && !task::has_finished(pod) && !run_state::is_stopped(pod);
    let mut tasks = target.updated().into_iter().filter(is_task);
    let has_idle_task = tasks.any(|service| !readiness::pods(objects, Some(&service.name)).any(runs));
    settings.force_recreate || settings.recreates_dependencies || has_idle_task && matches!(settings.tasks, Tasks::All)
}

/// Returns the stored workloads of the selected services that have running pods, by service.
fn running_workloads(project: &Project, objects: &[Object]) -> BTreeMap<String, Object> {
    let mut running = BTreeMap::new();
    for service in prepare::selected(project) {
        let is_own = |it: &&Object| is_workload(it) && service_of(it) == Some(service.name.as_str());
        let Some(stored) = objects.iter().find(is_own) else { continue };
        // A stopped service is ready too, because it wants no pod.
        let pods: Vec<Object> = readiness::pods(objects, Some(&service.name)).cloned().collect();
        if !pods.is_empty() && matches!(readiness::state(stored, &pods).phase, Phase::Started | Phase::Ready) {
            running.insert(service.name.clone(), stored.clone());
        }
    }
    running
}

/// Warns if `run` starts an image that may migrate the data, because only a release copies the data first.
fn warn_of_new_image(session: &mut Session<'_>, target: &Target, service: &str) -> io::Result<()> {
    let (Some(current), Some(next)) = (&target.current, target.contents.service(service)) else { return Ok(()) };
    let is_new = current.service(service).is_some_and(|deployed| !deployed.has_same_images(next));
    if !is_new || !current.writes_data() {
        return Ok(());
    }
    let warning =
        format!("the image of service {service} has changed since the last release, and `run` does not copy the data");
    session.warn(&[format!("{warning}; run `quorate compose backup` before a migration")])
}

/// Creates and changes the volumes of a plan.
pub(super) async fn write_volumes(
    session: &mut Session<'_>,
    project: &Project,
    plan: &Plan,
    deadline: Instant,
) -> Result<(), CliError> {
    for change in plan.volumes.iter().filter(|change| change.effect != Effect::None) {
        write::object(session, &change.manifest, deadline).await?;
    }
    Ok(Box::pin(storage::place_claims(session, project, deadline)).await?)
}

/// Creates and populates the volumes. Only the named services lose their anonymous volumes to a renewal,
/// so that `up -V web` keeps the database that `web` depends on.
async fn populate_volumes(session: &mut Session<'_>, target: &Target, plan: &Plan) -> Result<(), CliError> {
    let Target { project, settings, named, .. } = target;
    write_volumes(session, project, plan, Instant::now() + settings.wait_timeout).await?;
    let is_renewed = |service: &&Service| settings.renew_anon_volumes && prepare::is_named(service, named);
    let (renewed, others): (Vec<&Service>, Vec<&Service>) = target.updated().into_iter().partition(is_renewed);
    for (services, renew_anon_volumes) in [(others, false), (renewed, true)] {
        let population =
            PopulationSettings { import_volumes: false, renew_anon_volumes, one_off: settings.one_off.clone() };
        let deadline = Instant::now() + settings.wait_timeout;
        Box::pin(volume_population::run(session, project, &services, &population, Side::Cluster, deadline)).await?;
    }
    Ok(())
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

/// Returns whether a release was added. A refusal is only a warning, because a quota or a role that allows no releases
/// must not block a deployment that worked without them.
async fn is_recorded(
    session: &mut Session<'_>,
    history: &History,
    added: Result<(), ApiError>,
) -> Result<bool, CliError> {
    match added {
        Err(error) if error.reason == Reason::Forbidden => {
            session
                .warn(&[format!("this release is not recorded, so no rollback can return to it: {}", error.because)])?;
            // The backups of the claims would otherwise name a release that has not written the data.
            history.mark_claims_with(session, None).await?;
            Ok(false)
        }
        added => Ok(added.map(|()| true)?),
    }
}
