//! `quorate compose up`: reconcile the cluster with a project.
//!
//! Every step is idempotent, so an interrupted command can be repeated.

mod domain;
mod overlay;
mod record;
mod rollout;
mod start;
mod workload;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use quorate_args::compose::{ComposeCommand, ComposeCreate, ComposeScale, ComposeUp, DataCopyFlag, PullFlag, Scale};
use quorate_client::{
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};
use quorate_commands::{
    compose_state::inventory::{self, ROUTING_KINDS, WORKLOAD_KINDS, service_of},
    compose_state::{docker_volumes, namesakes},
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{ONE_OFF_LABEL, Options, Project, Service};
use quorate_objects::{
    kinds::{DEPLOYMENTS, PODS},
    object::Object,
};
use quorate_proto::error::ApiError;
use serde_json::json;
use tokio::time::Instant;

use self::{record::Before, workload::Update};
pub(crate) use self::{
    rollout::{Rollout, conclude},
    workload::remove_additions,
};
use crate::{
    admission,
    definitions::{self, Definitions},
    images::{self, BuildMode, Resolver},
    port_ranges, prepare, ps,
    readiness::{self, Phase},
    shared_data, site, storage, takeover,
    volume_population::{self, PopulationSettings},
    write,
};

/// The time that the commands without `--wait-timeout` wait.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The settings of a deployment by `up` or `run`.
#[derive(Debug, Default)]
pub(crate) struct UpSettings {
    pub(crate) pull: Option<PullFlag>,
    pub(crate) no_build: bool,
    pub(crate) no_deps: bool,
    pub(crate) force_recreate: bool,
    pub(crate) renew_anon_volumes: bool,
    pub(crate) import_volumes: bool,
    pub(crate) no_import_volumes: bool,
    pub(crate) shares_data: bool,
    pub(crate) waits_for_health: bool,
    pub(crate) wait_timeout: Duration,
    pub(crate) checks_domains: bool,
    pub(crate) data_copy: DataCopyFlag,
    /// For `run`: this service (a `Service::name`) gets its image, volumes and other objects, but its
    /// workload is not written, nothing is pruned, and dependencies that already run are left as they
    /// are. Progress goes to stderr.
    pub(crate) one_off: Option<String>,
    pub(crate) forces_build: bool,
    pub(crate) recreates_dependencies: bool,
    pub(crate) keeps_running: bool,
    pub(crate) tasks: Tasks,
    pub(crate) no_start: bool,
    pub(crate) removes_orphans: bool,
    pub(crate) quiet_pull: bool,
    pub(crate) quiet_build: bool,
    /// The longest time that a replaced pod gets to stop.
    pub(crate) stop_seconds: Option<u32>,
    /// Numbers of pods that override the file's, by the service's name in the file.
    pub(crate) replicas: BTreeMap<String, u16>,
    /// The commit that has the files, if `quorate follow` deploys them.
    pub(crate) commit: Option<String>,
}

/// The finished tasks that a deployment runs again.
#[derive(Debug, Default)]
pub(crate) enum Tasks {
    /// All of them, as with Docker Compose.
    #[default]
    All,
    /// Not even one whose definition changes.
    None,
    /// Only those whose definition changes.
    Changed {
        /// The services that have finished with their new definition before.
        except: BTreeSet<String>,
    },
}

impl UpSettings {
    const fn build_mode(&self) -> BuildMode {
        if self.no_build {
            BuildMode::Never
        } else if self.forces_build {
            BuildMode::Always
        } else {
            BuildMode::ByPolicy
        }
    }

    fn of_up(arguments: &ComposeUp) -> Self {
        Self {
            pull: arguments.pull,
            no_build: arguments.no_build,
            no_deps: arguments.no_deps,
            force_recreate: arguments.force_recreate,
            renew_anon_volumes: arguments.renew_anon_volumes,
            import_volumes: arguments.import_volumes,
            no_import_volumes: arguments.no_import_volumes,
            shares_data: arguments.share_data,
            waits_for_health: arguments.wait || !arguments.detach,
            wait_timeout: arguments.wait_timeout,
            checks_domains: !arguments.detach,
            data_copy: arguments.data_copy,
            one_off: None,
            forces_build: arguments.build,
            recreates_dependencies: arguments.always_recreate_deps,
            keeps_running: arguments.no_recreate,
            tasks: Tasks::All,
            no_start: arguments.no_start,
            removes_orphans: arguments.remove_orphans,
            quiet_pull: arguments.quiet_pull,
            quiet_build: arguments.quiet_build,
            stop_seconds: arguments.timeout,
            replicas: replicas(&arguments.scale),
            commit: None,
        }
    }

    fn of_create(arguments: &ComposeCreate) -> Self {
        Self {
            pull: arguments.pull,
            no_build: arguments.no_build,
            forces_build: arguments.build,
            wait_timeout: DEFAULT_TIMEOUT,
            keeps_running: true,
            no_start: true,
            quiet_pull: arguments.quiet_pull,
            replicas: replicas(&arguments.scale),
            ..Self::default()
        }
    }

    fn of_scale(arguments: &ComposeScale) -> Self {
        Self {
            pull: Some(PullFlag::Missing),
            no_build: true,
            no_deps: arguments.no_deps,
            wait_timeout: DEFAULT_TIMEOUT,
            tasks: Tasks::None,
            replicas: replicas(&arguments.scale),
            ..Self::default()
        }
    }
}

fn replicas(scales: &[Scale]) -> BTreeMap<String, u16> {
    scales.iter().map(|scale| (scale.service.clone(), scale.replicas)).collect()
}

/// Returns the services and the settings of a command that deploys, or `None` for any other command.
pub(crate) fn request_of(command: &ComposeCommand) -> Option<(Vec<String>, UpSettings)> {
    match command {
        ComposeCommand::Up(arguments) => Some((arguments.services.clone(), UpSettings::of_up(arguments))),
        ComposeCommand::Create(arguments) => Some((arguments.services.clone(), UpSettings::of_create(arguments))),
        ComposeCommand::Scale(arguments) => {
            let services = arguments.scale.iter().map(|scale| scale.service.clone());
            Some((services.collect(), UpSettings::of_scale(arguments)))
        }
        _ => None,
    }
}

/// Deploys the services that `options.services` selects.
pub(crate) async fn run(session: &mut Session<'_>, options: &Options, settings: &UpSettings) -> Result<(), CliError> {
    let options = prepare::open(session, options).await?;
    Box::pin(deploy(session, options, settings)).await.map(drop)
}

/// Deploys the services that `options.services` selects, and switches the session to their namespace.
/// Returns the project as it was finally converted. For `run`, so all output goes to stderr.
pub(crate) async fn bring_up(
    session: &mut Session<'_>,
    options: &Options,
    settings: &UpSettings,
) -> Result<Project, CliError> {
    let options = prepare::open(session, options).await?;
    // Standard output belongs to the one-off command.
    let stderr = RefCell::new(&mut *session.console.err);
    let (mut out, mut err) = (SharedWriter(&stderr), SharedWriter(&stderr));
    let mut redirected = Session {
        client: session.client.clone(),
        named_namespace: session.named_namespace.clone(),
        default_namespace: session.default_namespace.clone(),
        clock: Arc::clone(&session.clock),
        console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
    };
    Box::pin(deploy(&mut redirected, options, settings)).await
}

async fn deploy(session: &mut Session<'_>, mut options: Options, settings: &UpSettings) -> Result<Project, CliError> {
    // The overlay of `run` concerns only its pod, so the project is converted and recorded without it.
    let one_off_overlay = settings.one_off.as_ref().and_then(|name| Some((name, options.overlay.take()?)));
    // The objects depend on the images, and only a conversion tells which images there are.
    let draft = prepare::draft(&options)?;
    if !settings.shares_data {
        let scaled = settings.replicas.iter().filter(|(_, replicas)| **replicas > 1).map(|(name, _)| name.as_str());
        Box::pin(shared_data::confirm_scaling(session, &draft, &scaled.collect::<Vec<_>>())).await?;
    }
    let draft = adjust(draft, &options, settings)?;
    let definitions = Definitions::read(session, &draft.id.name).await?;
    let wanted = images::wanted(&prepare::selected(&draft), settings.pull);
    Box::pin(images::ensure_buildable(session, &wanted, settings.build_mode())).await?;
    Box::pin(check_data(session, &draft, &options, settings)).await?;
    write::create_namespace(session, &draft).await?;
    Box::pin(site::check_host_paths(session, &mut options.site)).await?;
    Box::pin(storage::check(session, &draft)).await?;
    // The files of a release are not on this machine, whatever node they once were on.
    let is_local = options.recorded_files.is_none();
    Box::pin(takeover::prepare(session, &draft, options.site.local_node.as_deref().filter(|_| is_local))).await?;
    let resolver = Box::pin(obtain_images(session, &draft, settings, is_local)).await?;
    options.site.images = resolver.resolved();
    let mut project = compose::load(&options, session.console.err)?;
    if let Some((service, document)) = one_off_overlay {
        let random = session.client.request_id().to_string();
        let warnings = overlay::apply(&mut project, &options, service, document, &random[..8])?;
        compose::warn(&warnings, session.console.err)?;
    }
    let mut project = adjust(project, &options, settings)?;
    prepare::name_secrets(session, &mut project, settings.one_off.as_ref()).await?;
    let mut before = Box::pin(Before::read(session, &project, &options, &definitions)).await?;

    let mut kept = BTreeMap::new();
    if settings.one_off.is_some() || settings.keeps_running {
        kept = running_workloads(session, &project).await?;
        kept.retain(|service, _| Some(service) != settings.one_off.as_ref());
    }
    let is_changed = |it: &&mut Service| it.is_selected && !kept.contains_key(&it.name) && !before.is_deployed(it);
    Box::pin(admission::check(session, project.services.iter_mut().filter(is_changed).collect())).await?;
    let orphans = Box::pin(orphans(session, &options, &project, &definitions, settings)).await?;
    let spared: Vec<&str> = kept.keys().chain(&orphans).map(String::as_str).collect();
    let selected = prepare::selected(&project);
    let updated: Vec<&Service> = selected.iter().copied().filter(|it| !kept.contains_key(&it.name)).collect();
    // The images may have added volumes.
    Box::pin(check_new_volumes(&project, &options, settings)).await?;
    write::preflight(session, &project, &updated).await?;

    let contents = before.next(&project, &updated, &spared, &resolver);
    let rollout = Rollout {
        project: &project,
        contents: &contents,
        settings,
        named: &options.services,
        kept: &kept,
        spared: &spared,
    };
    let is_deployment = settings.one_off.is_none() && !settings.no_start;
    let mut is_release = false;
    if let Some(service) = &settings.one_off {
        before.warn_of_new_image(session, &contents, service)?;
    }
    // The copy of the data needs them too, after a user has deleted one to start afresh.
    if is_local {
        storage::create_directories(&project)?;
    }
    if is_deployment {
        Box::pin(rollout.fetch_images(session, before.current.as_ref())).await?;
        is_release = Box::pin(before.record(session, contents.clone(), &updated, settings)).await?;
    }
    let result = Box::pin(async {
        Box::pin(storage::commit(session, &project, &orphans)).await?;
        Box::pin(definitions.commit(session, &options, &project, &updated)).await?;
        if is_deployment {
            // Obsolete workloads go first, because they may hold ports and volumes that new ones need. The
            // predecessors of a service stay until the population has saved the data in their containers.
            let mut spared = spared.clone();
            spared.extend(updated.iter().copied().flat_map(prepare::container_names));
            write::prune(session, &project, WORKLOAD_KINDS, &spared).await?;
        }
        // The other objects follow the population, because a changed ConfigMap can replace the pods of `quorate apply`.
        Box::pin(populate_volumes(session, &project, &updated, &options, settings)).await?;
        if settings.no_start {
            return Box::pin(create_stopped(session, &rollout, &options)).await;
        }
        if is_release {
            before.history.mark_claims(session).await?;
        }
        Box::pin(rollout.run(session, is_release.then_some(&before.history))).await?;
        // No commit deletes a claim.
        if is_deployment && settings.commit.is_none() {
            Box::pin(storage::release_claims(session, &project)).await?;
        }
        if is_deployment {
            Box::pin(storage::print_summary(session, &project, &selected, &options.site.images)).await?;
        }
        Ok(())
    })
    .await;
    match is_release {
        true => Box::pin(conclude(session, &mut before.history, &rollout, result)).await?,
        false => result?,
    }
    if is_deployment {
        Box::pin(print_addresses(session, &project.id.name, &selected, settings.checks_domains)).await?;
    }
    Ok(project)
}

/// Fails if the selected services would write to the data of others, or start without their own.
pub(crate) async fn check_data(
    session: &mut Session<'_>,
    project: &Project,
    options: &Options,
    settings: &UpSettings,
) -> Result<(), CliError> {
    if !settings.shares_data {
        Box::pin(shared_data::check_other_projects(session, project, options, settings.one_off.as_ref())).await?;
    }
    Box::pin(namesakes::check(session, project, &prepare::selected(project))).await?;
    Box::pin(check_new_volumes(project, options, settings)).await
}

/// Fails if a new volume would start without the data that Docker has for it, unless the user has decided about that.
async fn check_new_volumes(project: &Project, options: &Options, settings: &UpSettings) -> Result<(), CliError> {
    let is_decided = settings.import_volumes || settings.no_import_volumes;
    if is_decided || options.recorded_files.is_some() || !options.site.may_take_over() {
        return Ok(());
    }
    docker_volumes::refuse_takeover(project, |claim| options.site.claim(claim).is_some()).await
}

/// Writes the objects of the services, and the workloads that are new, whose containers wait for `start`.
async fn create_stopped(session: &mut Session<'_>, rollout: &Rollout<'_>, options: &Options) -> Result<(), CliError> {
    let deadline = Instant::now() + rollout.settings.wait_timeout;
    let mut updates = Box::pin(rollout.write_resources(session, deadline)).await?;
    let Some(cluster) = &options.site.cluster else { return Ok(()) };
    for service in rollout.updated().into_iter().filter(|service| !cluster.services.contains_key(&service.name)) {
        let Some(update) = updates.remove(&service.name) else { continue };
        let update = Update { recreates: false, stays_stopped: true, ..update };
        Box::pin(workload::apply(session, service, &update, &[], deadline)).await?;
    }
    Ok(())
}

/// Applies `--no-deps` and `--scale` to a converted project.
pub(crate) fn adjust(mut project: Project, options: &Options, settings: &UpSettings) -> Result<Project, CliError> {
    if settings.no_deps {
        prepare::deselect_dependencies(&mut project, &options.services);
    }
    for (name, replicas) in &settings.replicas {
        let refuse =
            |because: &str, hint: &str| CliError::usage(format!("failed to scale service {name}"), because, hint);
        let Some(service) = project.services.iter_mut().find(|it| it.is_selected && prepare::runs(it, name)) else {
            return Err(refuse("it is not one of the selected services", "check its name and its profile"));
        };
        if service.workload.object["kind"] != *DEPLOYMENTS.kind {
            return Err(refuse("it runs to completion or on every node", "set `deploy.replicas` in the file"));
        }
        if let Some(path) = storage::own_anonymous_volume(service).filter(|_| *replicas > 1) {
            let because = format!("its replicas would write to the same anonymous volume {}", path.escape_debug());
            return Err(refuse(&because, "mount a tmpfs there, or a named volume that they may share"));
        }
        service.workload.object["spec"]["replicas"] = json!(replicas);
    }
    Ok(project)
}

/// Builds and resolves the images of the selected services.
async fn obtain_images(
    session: &mut Session<'_>,
    project: &Project,
    settings: &UpSettings,
    is_local: bool,
) -> Result<Resolver, CliError> {
    let mode = settings.build_mode();
    let mut resolver = Resolver::open(session, project, settings.quiet_pull).await?;
    if is_local {
        resolver.use_local_engine().await;
    }
    for image in images::wanted(&prepare::selected(project), settings.pull) {
        Box::pin(resolver.build_or_obtain(session, &image, mode, settings.quiet_build)).await?;
        // A later failure must not cost this pull.
        resolver.save(session, project).await?;
    }
    Ok(resolver)
}

/// Returns the stored workloads of the selected services that have running pods, by service.
async fn running_workloads(session: &Session<'_>, project: &Project) -> Result<BTreeMap<String, Object>, ApiError> {
    let objects = inventory::list(session, &project.id.name, &[WORKLOAD_KINDS, &[&PODS]].concat()).await?;
    let mut running = BTreeMap::new();
    for service in prepare::selected(project) {
        let is_workload = |it: &&Object| it.kind() != PODS.kind && service_of(it) == Some(service.name.as_str());
        let Some(stored) = objects.iter().find(is_workload) else { continue };
        // A stopped service is ready too, because it wants no pod.
        let has_pods = readiness::pods(&objects, Some(&service.name)).next().is_some();
        if has_pods && matches!(readiness::state(stored, &objects).phase, Phase::Started | Phase::Ready) {
            running.insert(service.name.clone(), stored.clone());
        }
    }
    Ok(running)
}

/// Returns the services that other files have defined, which stay unless the user asks otherwise, and warns of them.
pub(crate) async fn orphans(
    session: &mut Session<'_>,
    options: &Options,
    project: &Project,
    definitions: &Definitions,
    settings: &UpSettings,
) -> Result<BTreeSet<String>, CliError> {
    if settings.removes_orphans || prepare::is_set(options, "COMPOSE_REMOVE_ORPHANS") {
        return Ok(BTreeSet::new());
    }
    let files = quorate_compose::file_paths(options, &LocalFiles).map_err(compose::load_error)?;
    let defined: BTreeSet<&str> = project.services.iter().flat_map(prepare::container_names).collect();
    let mut orphans = definitions::services_with_objects(session, &project.id.name).await?;
    orphans.retain(|name| {
        let is_defined = defined.contains(name.as_str()) || project.disabled.contains(name);
        !is_defined && !definitions.was_defined_by(name, &files)
    });
    let deployed = options.site.cluster.iter().flat_map(|cluster| cluster.services.keys());
    let running: Vec<&str> = deployed.filter(|name| orphans.contains(*name)).map(String::as_str).collect();
    prepare::warn_of_orphans(session, options, &running)?;
    Ok(orphans)
}

/// Creates and populates the volumes. Only the named services lose their anonymous volumes to a renewal,
/// so that `up -V web` keeps the database that `web` depends on.
async fn populate_volumes(
    session: &mut Session<'_>,
    project: &Project,
    services: &[&Service],
    options: &Options,
    settings: &UpSettings,
) -> Result<(), CliError> {
    let deadline = Instant::now() + settings.wait_timeout;
    for volume in &project.volumes {
        write::object(session, &compose::to_manifest(volume, "apply")?, deadline).await?;
    }
    Box::pin(storage::place_claims(session, project, deadline)).await?;
    let is_renewed = |service: &&Service| settings.renew_anon_volumes && prepare::is_named(service, &options.services);
    let (renewed, others): (Vec<&Service>, Vec<&Service>) = services.iter().copied().partition(is_renewed);
    for (services, renew_anon_volumes) in [(others, false), (renewed, true)] {
        if services.is_empty() {
            continue;
        }
        let population = PopulationSettings {
            import_volumes: settings.import_volumes,
            renew_anon_volumes,
            one_off: settings.one_off.clone(),
            ignores_this_machine: options.recorded_files.is_some(),
        };
        let deadline = Instant::now() + settings.wait_timeout;
        Box::pin(volume_population::run(session, project, &services, &population, deadline)).await?;
    }
    Ok(())
}

async fn print_addresses(
    session: &mut Session<'_>,
    project: &str,
    services: &[&Service],
    checks_domains: bool,
) -> Result<(), CliError> {
    let mut routes = inventory::list(session, project, &[ROUTING_KINDS, &[&PODS]].concat()).await?;
    routes.retain(|object| object.label(ONE_OFF_LABEL).is_none());
    for service in services {
        let is_checked =
            |address: &String| checks_domains && service.domains.iter().any(|it| *address == format!("https://{it}/"));
        for address in port_ranges::abridge(&ps::addresses(&routes, &service.name))
            .into_iter()
            .filter(|address| !is_checked(address))
        {
            writeln!(session.console.out, "{}: {address}", service.name)?;
        }
    }
    if checks_domains {
        Box::pin(domain::check_all(session, project, services)).await?;
    }
    Ok(())
}

/// One of several handles to a stream.
struct SharedWriter<'a, W>(&'a RefCell<W>);

impl<W: Write> Write for SharedWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.borrow_mut().flush()
    }

    // The terminal's stream erases the progress bar only for a whole formatted line.
    fn write_fmt(&mut self, arguments: fmt::Arguments<'_>) -> io::Result<()> {
        self.0.borrow_mut().write_fmt(arguments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the formatted lines, and discards plain writes.
    struct Lines(Vec<String>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }

        fn write_fmt(&mut self, arguments: fmt::Arguments<'_>) -> io::Result<()> {
            self.0.push(arguments.to_string());
            Ok(())
        }
    }

    #[test]
    fn shared_writer_passes_a_formatted_line_on_whole() {
        let stream = RefCell::new(Lines(Vec::new()));
        let service = "db";
        writeln!(SharedWriter(&stream), "{service}: ready").unwrap();
        assert_eq!(stream.into_inner().0, ["db: ready\n"]);
    }
}
