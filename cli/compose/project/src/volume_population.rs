//! Population of a project's claims before its services start.
//!
//! A claim gets the image's files, a local directory, a volume of the local Docker Engine, or the
//! data of the container that it replaces. Each source yields a tar archive, which the node's engine
//! extracts, so no image needs a shell.
//!
//! Invariant: a claim is marked as started before its first byte is written, and as populated after
//! its last byte is on disk. `up` starts no service on a claim that is only marked as started.

mod addition;
mod engine;
mod plan;
mod source;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Filter, Session},
};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::{
        docker_volumes::EngineVolumes,
        inventory::{self, POLL_INTERVAL, WORKLOAD_KINDS, service_of},
        record,
    },
    resource::compose,
    volume_copy::{
        copy_pod::{ABSENT_IMAGE, CopyPod, PodModel},
        transfer::{Contents, Upload},
    },
};
use quorate_compose::{Location, PROJECT_LABEL, Project, ProjectId, Resource, Service, dns_label};
use quorate_objects::{
    json_list::items,
    kinds::{PERSISTENTVOLUMECLAIMS, PODS, Registry},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::Propagation,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::{
    addition::{Addition, UNFINISHED_KEY},
    plan::{Facts, POPULATED, POPULATION_SOURCE, Plan, Population, Source, Target},
    source::{container_directory, copy_engine_volume, ensure_finished_source_is_readable, ensure_source_is_idle},
};
use crate::replicas;

/// The least time that a step may take, however little remains of the command's timeout.
pub(crate) const MIN_STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags of `up` that concern the contents of volumes.
#[derive(Debug, Clone, Default)]
pub(crate) struct PopulationSettings {
    /// Whether to copy the project's volumes from the local Docker Engine.
    pub(crate) import_volumes: bool,
    /// Whether to discard the data of anonymous volumes.
    pub(crate) renew_anon_volumes: bool,
    /// The service whose workload the caller does not write, and which therefore must keep running.
    pub(crate) one_off: Option<String>,
}

/// The machine that populates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The client copies its directories and its engine's volumes, into claims that no pod uses.
    Client,
    /// The operation does everything else.
    Cluster,
}

/// Returns whether this machine has files for a claim of `services`, and warns of the claims that start without data that
/// it has. `claims` are those of the namespace.
pub(crate) async fn has_local_work(
    session: &mut Session<'_>,
    project: &Project,
    services: &[&Service],
    settings: &PopulationSettings,
    claims: &[Object],
) -> Result<bool, CliError> {
    let mut claims = claims.to_vec();
    let is_missing =
        |new: &Object| new.kind() == PERSISTENTVOLUMECLAIMS.kind && claims.iter().all(|it| it.name() != new.name());
    let defined = project.volumes.iter().filter_map(|volume| Object::from_value(volume.object.clone()).ok());
    claims.extend(defined.filter(is_missing).collect::<Vec<Object>>());
    let targets = targets(services, &claims);
    if targets.is_empty() {
        return Ok(false);
    }
    let pods = session.list(&PODS, &Filter::default()).await?;
    let engine = observe_engine(project, &targets, &claims, settings).await?;
    let facts = facts(project, &claims, &pods, engine.as_ref(), settings, Side::Client);
    let plan = plan::decide(&targets, &facts).map_err(CliError::Api)?.for_client();
    session.warn(&plan.warnings)?;
    let mut additions = targets.iter().filter_map(|target| Addition::new(target.mount, &claims));
    Ok(!plan.populations.is_empty() || additions.any(|addition| addition.local_path().try_exists().unwrap_or(true)))
}

fn targets<'a>(services: &[&'a Service], claims: &[Object]) -> Vec<Target<'a>> {
    let of = |service: &'a Service| service.claims.iter().map(move |mount| Target { service: &service.name, mount });
    services.iter().copied().flat_map(of).filter(|target| !plan::is_in_place(target.claim(), claims)).collect()
}

async fn observe_engine(
    project: &Project,
    targets: &[Target<'_>],
    claims: &[Object],
    settings: &PopulationSettings,
) -> Result<Option<EngineVolumes>, CliError> {
    if settings.import_volumes || plan::has_interrupted_import(targets, claims) {
        Ok(Some(EngineVolumes::observe(&project.engine_name).await?))
    } else if plan::has_new_claim(targets, claims) {
        Ok(EngineVolumes::observe_if_present(&project.engine_name).await)
    } else {
        Ok(None)
    }
}

fn facts<'a>(
    project: &'a Project,
    claims: &'a [Object],
    pods: &'a [Object],
    engine: Option<&'a EngineVolumes>,
    settings: &'a PopulationSettings,
    side: Side,
) -> Facts<'a> {
    Facts {
        project: &project.id,
        claims,
        pods,
        engine,
        import_volumes: settings.import_volumes && side == Side::Client,
        renew_anon_volumes: settings.renew_anon_volumes,
        one_off: settings.one_off.as_deref(),
        directory_exists: match side {
            // If the directory is inaccessible, the copy reports why.
            Side::Client => |path: &Path| path.try_exists().unwrap_or(true),
            Side::Cluster => |_| false,
        },
    }
}

/// Populates the claims of `services`. The time until `deadline` limits each wait, but not a copy that
/// makes progress. Deletes the workloads that cannot keep running, which the caller writes again.
pub(crate) async fn run(
    session: &mut Session<'_>,
    project: &Project,
    services: &[&Service],
    settings: &PopulationSettings,
    side: Side,
    deadline: Instant,
) -> Result<(), CliError> {
    if services.iter().all(|service| service.claims.is_empty()) {
        return Ok(());
    }
    let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let targets = targets(services, &claims);
    let pods = session.list(&PODS, &Filter::default()).await?;
    let engine = if side == Side::Client { observe_engine(project, &targets, &claims, settings).await? } else { None };
    let facts = facts(project, &claims, &pods, engine.as_ref(), settings, side);
    let mut plan = plan::decide(&targets, &facts).map_err(CliError::Api)?;
    if side == Side::Client {
        plan = plan.for_client();
    }
    if engine.is_some() {
        for population in &plan.populations {
            ensure_source_is_idle(population).await?;
        }
    }

    for population in &plan.populations {
        Box::pin(ensure_finished_source_is_readable(session, population)).await?;
    }

    let mut populator = Populator {
        project,
        step_timeout: deadline.saturating_duration_since(Instant::now()).max(MIN_STEP_TIMEOUT),
        claims: BTreeMap::new(),
    };
    Box::pin(populator.prepare_claims(session, &plan, &pods)).await?;
    for service in services {
        Box::pin(populator.populate_service(session, service, &plan, &pods)).await?;
    }
    if side == Side::Client {
        // The additions follow all populations, because a population takes any file in a claim for the user's data.
        for service in services {
            Box::pin(populator.add_to_claims(session, service, &claims, &pods)).await?;
        }
        return Ok(());
    }
    let mut written = services.to_vec();
    written.retain(|service| settings.one_off.as_ref() != Some(&service.name));
    Box::pin(populator.remove_stopped_services(session, &written)).await
}

/// The progress of one claim in this command.
struct ClaimProgress {
    /// Detects that another command has replaced the claim.
    uid: String,
    /// The number of populations that have yet to run. It becomes zero once a population has copied files.
    remaining_populations: usize,
    is_started: bool,
}

/// Creates a copy pod, lets `work` use it, and removes it.
pub(crate) async fn with_copy_pod<T>(
    session: &mut Session<'_>,
    copier: &CopyPod,
    location: &Location,
    step_timeout: Duration,
    work: impl AsyncFnOnce(&mut Session<'_>) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let manifest =
        compose::to_manifest(&Resource { object: copier.manifest.clone(), location: location.clone() }, "create")?;
    let remove = async |session: &Session<'_>, pod: &Object| {
        inventory::delete(session, pod, Propagation::Background).await?;
        inventory::wait_until_gone(session, pod, Instant::now() + step_timeout).await
    };
    // The copy pod of version 0.2 has the same name, but not the annotation.
    if let Some(leftover) = inventory::find(session, &manifest.object).await?.filter(|pod| !pod.is_owned()) {
        remove(session, &leftover).await?;
    }
    let pod = apply::write(session, Registry::builtin(), WriteMode::Create, &manifest, false).await?.object;
    let result = match copier.wait_until_usable(session, Instant::now() + step_timeout).await {
        Ok(()) => Box::pin(work(session)).await,
        Err(error) => Err(error),
    };
    let removed = remove(session, &pod).await;
    let result = result?;
    removed?;
    Ok(result)
}

/// Builds the pod that copies to or from `claims`, which a container of a project's service mounts.
pub(crate) fn copy_pod(project: &ProjectId, model: PodModel<'_>, claims: &[&str]) -> CopyPod {
    let name = dns_label(&format!("{}-volume-copy", model.container));
    let mut copier = CopyPod::new(&project.namespace, name, model, claims);
    copier.manifest["metadata"]["labels"] = json!({PROJECT_LABEL: project.name});
    copier
}

/// Returns the pod spec of a service, with the constraints of all services that mount one of `claims`. The first pod
/// decides the node of a new volume.
fn spec_for_claims(service: &Service, services: &[Service], claims: &[&str]) -> Value {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let spec_of = |service: &Service| service.workload.object["spec"]["template"]["spec"].clone();
    let is_user = |other: &&Service| other.claims.iter().any(|mount| claims.contains(&mount.claim.as_str()));
    let mut expressions = Vec::new();
    for user in services.iter().filter(is_user).map(spec_of) {
        // The conversion writes a single term.
        let term = &user["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"][0];
        expressions.extend_from_slice(items(&term["matchExpressions"]));
    }
    let mut spec = spec_of(service);
    if !expressions.is_empty() {
        spec["affinity"]["nodeAffinity"][REQUIRED] = json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
    }
    spec
}

/// The executor of a [`Plan`].
struct Populator<'a> {
    project: &'a Project,
    step_timeout: Duration,
    claims: BTreeMap<String, ClaimProgress>,
}

impl Populator<'_> {
    fn step_deadline(&self) -> Instant {
        Instant::now() + self.step_timeout
    }

    /// Creates and replaces claims, and records the identity of those that will be populated.
    async fn prepare_claims(
        &mut self,
        session: &mut Session<'_>,
        plan: &Plan<'_>,
        pods: &[Object],
    ) -> Result<(), CliError> {
        // The copy pod of an interrupted command would keep its claims from being deleted.
        for leftover in pods.iter().filter(|pod| plan::is_copy_pod(pod, &self.project.id.name)) {
            self.remove(session, leftover, Propagation::Background).await?;
        }
        for service in &plan.stopped_services {
            self.remove_workloads(session, service).await?;
        }
        for target in &plan.replaced_claims {
            self.replace_claim(session, target).await?;
        }
        for target in &plan.abandoned_populations {
            let patch = json!({"metadata": {"annotations": {POPULATION_SOURCE: null}}});
            session.patch(&PERSISTENTVOLUMECLAIMS, target.claim(), &patch, false).await?;
        }
        for target in &plan.created_claims {
            // Without the project's label, the claim outlives `down -v`, as an external volume must.
            let object = json!({
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": {"name": target.claim(), "namespace": self.project.id.namespace},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
            });
            let manifest =
                compose::to_manifest(&Resource { object, location: target.mount.location.clone() }, "create")?;
            apply::write(session, Registry::builtin(), WriteMode::Create, &manifest, false).await?;
        }
        for population in &plan.populations {
            let name = population.target.claim();
            if let Some(progress) = self.claims.get_mut(name) {
                progress.remaining_populations += 1;
                continue;
            }
            let claim = session.get(&PERSISTENTVOLUMECLAIMS, name, ReadConsistency::Linearizable).await?;
            let progress = ClaimProgress { uid: claim.uid().to_owned(), remaining_populations: 1, is_started: false };
            self.claims.insert(name.to_owned(), progress);
            // A later `up` must know the source even if this one ends before the copy begins.
            if population.is_known_empty && matches!(population.source, Source::Engine(_) | Source::Container(_)) {
                self.mark_started(session, population).await?;
            }
        }
        Ok(())
    }

    /// Replaces a claim with an empty one.
    async fn replace_claim(&self, session: &Session<'_>, target: &Target<'_>) -> Result<(), ApiError> {
        let is_claim = |resource: &&Resource| {
            resource.object["kind"] == "PersistentVolumeClaim" && resource.object["metadata"]["name"] == target.claim()
        };
        let Some(resource) = self.project.volumes.iter().find(is_claim) else {
            return Err(target.error("the project does not define its claim"));
        };
        let manifest = compose::to_manifest(resource, "apply")?;
        if let Some(stored) = inventory::find(session, &manifest.object).await? {
            self.remove(session, &stored, Propagation::Background).await?;
        }
        apply::write(session, Registry::builtin(), WriteMode::Apply, &manifest, false).await.map(drop)
    }

    /// Runs the populations of a service, with one copy pod for each of its containers that has some.
    async fn populate_service(
        &mut self,
        session: &mut Session<'_>,
        service: &Service,
        plan: &Plan<'_>,
        pods: &[Object],
    ) -> Result<(), CliError> {
        let mut by_container: BTreeMap<&str, Vec<&Population<'_>>> = BTreeMap::new();
        for population in &plan.populations {
            if population.target.service == service.name && self.is_pending(population) {
                by_container.entry(population.target.mount.container.as_str()).or_default().push(population);
            }
        }
        let is_running = pods.iter().any(|pod| service_of(pod) == Some(service.name.as_str()));
        for (container, populations) in by_container {
            let claims: Vec<&str> = populations.iter().map(|population| population.target.claim()).collect();
            let copier = self.copy_pod(service, container, &claims, is_running);
            let timeout = self.step_timeout;
            let populate =
                async |session: &mut Session<'_>| self.populate_through(session, &copier, &populations).await;
            with_copy_pod(session, &copier, &service.workload.location, timeout, populate).await?;
        }
        Ok(())
    }

    /// Builds the pod that populates `claims`, which `container` of `service` mounts. `is_running` tells
    /// whether the service's own pods already reserve its resources.
    fn copy_pod(&self, service: &Service, container: &str, claims: &[&str], is_running: bool) -> CopyPod {
        let spec = spec_for_claims(service, &self.project.services, claims);
        copy_pod(&self.project.id, PodModel { spec: &spec, container, is_running }, claims)
    }

    /// Copies the newly mounted paths of a service that their claims lack.
    async fn add_to_claims(
        &self,
        session: &mut Session<'_>,
        service: &Service,
        claims: &[Object],
        pods: &[Object],
    ) -> Result<(), CliError> {
        let mut additions: Vec<Addition<'_>> =
            service.claims.iter().filter_map(|mount| Addition::new(mount, claims)).collect();
        additions.retain(|addition| !plan::is_in_place(&addition.mount.claim, claims));
        // If the path is inaccessible, the copy reports why.
        additions.retain(|addition| addition.local_path().try_exists().unwrap_or(true));
        if additions.is_empty() {
            return Ok(());
        }
        let mut unfinished: BTreeSet<String> = record::read(session, &self.project.id.name, UNFINISHED_KEY).await?;
        additions.retain(|addition| unfinished.contains(&addition.key()) || !addition.is_mounted(pods));
        let Some(first) = additions.first() else { return Ok(()) };

        let names: Vec<&str> = additions.iter().map(|addition| addition.mount.claim.as_str()).collect();
        let is_running = pods.iter().any(|pod| service_of(pod) == Some(service.name.as_str()));
        let copier = self.copy_pod(service, &first.mount.container, &names, is_running);
        let add =
            async |session: &mut Session<'_>| self.add_through(session, &copier, &additions, &mut unfinished).await;
        with_copy_pod(session, &copier, &service.workload.location, self.step_timeout, add).await
    }

    async fn add_through(
        &self,
        session: &mut Session<'_>,
        copier: &CopyPod,
        additions: &[Addition<'_>],
        unfinished: &mut BTreeSet<String>,
    ) -> Result<(), CliError> {
        let (client, project) = (session.client.clone(), &self.project.id.name);
        for addition in additions {
            let (claim, key) = (&addition.mount.claim, addition.key());
            if !unfinished.contains(&key) && copier.volume(claim).contains(&client, addition.sub_path).await? {
                continue;
            }
            unfinished.insert(key.clone());
            record::write(session, project, UNFINISHED_KEY, &*unfinished).await?;
            let label = format!("Copying {} into volume {claim}", addition.local_path().display());
            let upload =
                Upload { client: &client, destination: copier.volume(claim), label, stall_timeout: self.step_timeout };
            upload.announce(session.console.err)?;
            Box::pin(upload.copy_local(addition.directory, Some(addition.sub_path), session.console.err)).await?;
            unfinished.remove(&key);
            record::write(session, project, UNFINISHED_KEY, &*unfinished).await?;
        }
        Ok(())
    }

    fn is_pending(&self, population: &Population<'_>) -> bool {
        self.claims.get(population.target.claim()).is_some_and(|claim| claim.remaining_populations > 0)
    }

    async fn populate_through(
        &mut self,
        session: &mut Session<'_>,
        copier: &CopyPod,
        populations: &[&Population<'_>],
    ) -> Result<(), CliError> {
        for population in populations {
            if !self.is_pending(population) {
                continue;
            }
            let name = population.target.claim();
            let is_started = self.claims.get(name).is_some_and(|claim| claim.is_started);
            let must_check = !is_started && !population.is_known_empty && !population.is_interrupted;
            let is_complete = if must_check && copier.volume(name).contents(&session.client).await? == Contents::Files {
                population.accept_existing_data(&self.project.id)?;
                true
            } else {
                if !is_started {
                    self.mark_started(session, population).await?;
                }
                Box::pin(self.copy(session, copier, population)).await? == Contents::Files
            };
            let Some(progress) = self.claims.get_mut(name) else { continue };
            // Like Docker, try the image of each container that mounts the volume until one has files.
            progress.remaining_populations = if is_complete { 0 } else { progress.remaining_populations - 1 };
            if progress.remaining_populations == 0 {
                self.annotate(session, population, |claim| claim.set(&["metadata", "annotations", POPULATED], "true"))
                    .await?;
            }
        }
        Ok(())
    }

    /// Copies the source into the claim. Returns what the source held, which is only known for an image.
    async fn copy(
        &self,
        session: &mut Session<'_>,
        copier: &CopyPod,
        population: &Population<'_>,
    ) -> Result<Contents, CliError> {
        let (client, mount) = (session.client.clone(), population.target.mount);
        let destination = copier.volume(&mount.claim);
        let label = format!("Copying {} into volume {}", population.source, mount.claim);
        let upload = Upload { client: &client, destination, label, stall_timeout: self.step_timeout };
        match population.source {
            Source::Directory(directory) => {
                upload.announce(session.console.err)?;
                Box::pin(upload.copy_local(directory, None, session.console.err)).await?;
                return Ok(Contents::Files);
            }
            Source::Engine(volume) => {
                upload.announce(session.console.err)?;
                Box::pin(copy_engine_volume(&upload, volume, session.console.err)).await?;
                ensure_source_is_idle(population).await?;
                return Ok(Contents::Files);
            }
            Source::Container(pod) => {
                let source = container_directory(pod, mount);
                let is_finished = pod.as_pod().is_finished();
                let contents = match source.contents(&client).await {
                    Err(error) if is_finished && error.reason == Reason::Conflict => {
                        let (claim, pod) = (&mount.claim, pod.name());
                        let cause = format!("its node has removed the container of pod/{pod}");
                        writeln!(session.console.err, "warning: volume {claim} starts without earlier data: {cause}")?;
                        Contents::Missing
                    }
                    contents => contents?,
                };
                // The path is missing if only the new image has it.
                if contents != Contents::Missing {
                    upload.announce(session.console.err)?;
                    if !is_finished {
                        self.stop_container(session, pod, &mount.container).await?;
                    }
                    Box::pin(upload.copy_remote(&source, plan::nested_mounts(pod, mount), session.console.err)).await?;
                    return Ok(Contents::Files);
                }
            }
            Source::Image => {}
        }
        let source = copier.image_directory(&mount.path);
        let contents = if mount.copies_image { source.contents(&client).await? } else { Contents::Missing };
        if contents != Contents::Missing {
            Box::pin(upload.copy_remote(&source, Vec::new(), session.console.err)).await?;
        }
        Ok(contents)
    }

    /// Stops a container gracefully, and keeps its files.
    ///
    /// Deleting the pod would delete them. With an image that does not exist, the node stops the
    /// container and cannot create its successor, and no controller replaces the pod.
    async fn stop_container(&self, session: &Session<'_>, pod: &Object, container: &str) -> Result<(), ApiError> {
        let patch = json!({"spec": {"containers": [{"name": container, "image": ABSENT_IMAGE}]}});
        session.strategic_patch(&PODS, pod.name(), &patch, false).await?;
        let grace = pod.as_pod().spec().termination_grace_period_seconds().and_then(|it| u64::try_from(it).ok());
        let deadline = self.step_deadline() + Duration::from_secs(grace.unwrap_or_default().min(u32::MAX.into()));
        loop {
            let pod = session.get(&PODS, pod.name(), ReadConsistency::Linearizable).await?;
            let state = replicas::container_status(&pod, container).map(|status| status.state());
            if state.is_some_and(|state| state.waiting().is_some() || state.terminated().is_some()) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let what = format!("timed out stopping {}", object_name(&pod));
                let error = ApiError::new(Reason::Timeout, what, format!("container {container} is still running"));
                return Err(error.hint(inventory::explain(session, &pod)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the workloads whose containers this or an interrupted command has stopped. Their data
    /// is in claims now, and their pods would be mistaken for failures of the new version.
    async fn remove_stopped_services(&self, session: &mut Session<'_>, services: &[&Service]) -> Result<(), CliError> {
        let mut pods = inventory::list(session, &self.project.id.name, &[&PODS]).await?;
        pods.retain(|pod| pod.as_pod().spec().containers().any(|it| it.image() == Some(ABSENT_IMAGE)));
        for service in services {
            if pods.iter().any(|pod| service_of(pod) == Some(service.name.as_str())) {
                self.remove_workloads(session, &service.name).await?;
            }
        }
        Ok(())
    }

    async fn remove_workloads(&self, session: &mut Session<'_>, service: &str) -> Result<(), CliError> {
        let workloads = inventory::list(session, &self.project.id.name, WORKLOAD_KINDS).await?;
        for workload in workloads.iter().filter(|workload| service_of(workload) == Some(service)) {
            self.remove(session, workload, Propagation::Foreground).await?;
            writeln!(session.console.err, "{service}: stopped for its new volumes")?;
        }
        Ok(())
    }

    async fn remove(&self, session: &Session<'_>, object: &Object, propagation: Propagation) -> Result<(), ApiError> {
        inventory::delete(session, object, propagation).await?;
        inventory::wait_until_gone(session, object, self.step_deadline()).await
    }

    async fn mark_started(&mut self, session: &Session<'_>, population: &Population<'_>) -> Result<(), ApiError> {
        let mark = |claim: &mut Object| {
            claim.unset(&["metadata", "annotations", POPULATED]);
            claim.set(&["metadata", "annotations", POPULATION_SOURCE], population.source.kind());
        };
        self.annotate(session, population, mark).await?;
        if let Some(progress) = self.claims.get_mut(population.target.claim()) {
            progress.is_started = true;
        }
        Ok(())
    }

    /// Changes the annotations of a claim, unless another command has replaced it.
    async fn annotate(
        &self,
        session: &Session<'_>,
        population: &Population<'_>,
        change: impl Fn(&mut Object),
    ) -> Result<(), ApiError> {
        let name = population.target.claim();
        let edit = |stored: &Object| {
            if self.claims.get(name).is_none_or(|progress| progress.uid != stored.uid()) {
                let error = population.target.error("another command has replaced its claim");
                return Err(error.hint("run `quorate compose up` again when that command has ended"));
            }
            let mut claim = stored.clone();
            change(&mut claim);
            Ok(claim)
        };
        session.edit(&PERSISTENTVOLUMECLAIMS, name, false, edit).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_pod_obeys_the_constraints_of_every_service_with_its_volume() {
        let file = "{name: shop, volumes: {data: {}, other: {}}, services: {backup: {image: i, volumes: ['data:/a', 'other:/b']}, \
            db: {image: i, volumes: ['data:/a'], deploy: {placement: {constraints: ['node.hostname == n1']}}}}}";
        let directory = tempfile::tempdir().unwrap();
        let options = quorate_compose::Options {
            files: vec!["-".into()],
            stdin: file.into(),
            working_directory: directory.path().to_owned(),
            ..Default::default()
        };
        let services = quorate_compose::convert(&options, &compose::LocalFiles).unwrap().services;
        let backup = services.iter().find(|service| service.name == "backup").unwrap();
        let is_on_n1 = |claim| spec_for_claims(backup, &services, &[claim])["affinity"].to_string().contains("n1");
        assert_eq!(["data", "other"].map(is_on_n1), [true, false]);
    }
}
