//! `quorate compose up`: convert a project, provide what only this machine has, and ask the cluster to deploy it.

mod domain;
mod local_files;
mod overlay;
mod steps;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, Write},
    sync::Arc,
};

use futures_util::future::{OptionFuture, join};
use quorate_args::volume::OperationWaitArgs;
use quorate_client::{
    error::CliError,
    output::{Console, Escaping},
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::inventory::{self, ROUTING_KINDS},
    compose_state::{docker_volumes, namesakes},
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{ONE_OFF_LABEL, Options, Project, ResolvedImage, Service};
use quorate_objects::kinds::{DEPLOYMENTS, PERSISTENTVOLUMECLAIMS, PODS};
use quorate_policy::workload::scheduled_service::SCHEDULE;
use quorate_proto::{
    error::ApiError,
    rpc::project::{OperationKind, ProjectStatus, Stage},
};
use serde_json::json;

pub(crate) use self::steps::perform;
use self::steps::{Deployment, UpOrder};
use crate::{
    definitions::{self, Definitions, Origin},
    directories,
    images::{self, LocalEngine, Resolver, Wanted},
    journal::Journal,
    port_ranges, prepare, ps,
    request::{self, Command, OrderType, Turn, UNTIL_THE_END},
    settings::UpSettings,
    shared_data, site, status, storage,
    takeover::{self, Container},
    write,
};

/// An operation that the cluster has accepted.
pub(crate) struct AcceptedOperation {
    pub(crate) id: String,
    wait: OperationWaitArgs,
    project: Project,
    images: BTreeMap<String, ResolvedImage>,
}

/// Deploys the services that `options.services` selects.
pub(crate) async fn run(session: &mut Session<'_>, options: &Options, settings: &UpSettings) -> Result<(), CliError> {
    let AcceptedOperation { id, wait, project, images } = Box::pin(ask(session, options, settings, "")).await?;
    let (name, selected) = (&project.id.name, prepare::selected(&project));
    Box::pin(request::watch(session, name, &id, wait)).await?;
    if settings.is_release() {
        Box::pin(storage::print_summary(session, &project, &selected, &images)).await?;
        let checked = if settings.checks_domains { &selected[..] } else { &[] };
        Box::pin(print_addresses(session, name, selected.iter().map(|it| it.name.as_str()), checked)).await?;
        Box::pin(domain::advise(session, name, &selected)).await?;
    }
    Ok(())
}

/// Converts a project, and requests its deployment. The operation is tagged with `tag`.
pub(crate) async fn ask(
    session: &mut Session<'_>,
    options: &Options,
    settings: &UpSettings,
    tag: &str,
) -> Result<AcceptedOperation, CliError> {
    let project = prepare::select(session, options)?.name;
    status::ensure_cluster_owns_projects(session).await?;
    let mut seen = status::read(session, &project, None).await?;
    let mut converter = Box::pin(Converter::new(session, options, settings)).await?;
    let mut order = Box::pin(converter.convert(session)).await?;
    let kind = if settings.no_start { OperationKind::Creation } else { OperationKind::Release };
    // The cluster ends an operation at the timeout of the command that has begun it.
    let mut wait = UNTIL_THE_END;
    let id = loop {
        let mut command = Command::new(&project, kind, &order.identity());
        tag.clone_into(&mut command.tag);
        let status = match command.await_turn(session, settings.wait_timeout).await? {
            Turn::Joined(id) => {
                wait.timeout = settings.wait_timeout;
                break id;
            }
            Turn::Free(status) => status,
        };
        if is_same_state(&seen, &status) {
            // The order is checked first, because a release that the cluster will refuse must not end the active
            // operation.
            if status.active().is_some() {
                let journal = Journal::detached(session.client.request_id(), status.facts.clone());
                Box::pin(Box::pin(Deployment::read(session, &journal, &order)).await?.check(session)).await?;
            }
            order = Box::pin(local_files::supply(session, &mut converter, order, &status)).await?;
            if let Some(id) = command.start(session, &status, OrderType::Up, &order).await? {
                break id;
            }
        }
        seen = status::read(session, &project, None).await?;
        order = Box::pin(converter.convert_again(session)).await?;
    };
    Ok(AcceptedOperation { id, wait, project: order.project, images: converter.options.site.images })
}

/// Returns whether no operation can have changed what a conversion depends on between two statuses.
fn is_same_state(earlier: &ProjectStatus, later: &ProjectStatus) -> bool {
    let [before, after] = [earlier, later].map(|status| status.operations.last());
    before.map(|it| &it.id) == after.map(|it| &it.id) && before.is_none_or(|it| it.progress.stage != Stage::Working)
}

/// Describes what [`run`] would do, with the images of the last `up`.
pub(crate) async fn describe(
    session: &mut Session<'_>,
    options: &Options,
    settings: &UpSettings,
) -> Result<Vec<String>, CliError> {
    let mut options = prepare::open(session, options).await?;
    let resolver = Resolver::open(session, &prepare::draft(&options)?, true).await?;
    options.site.images = resolver.resolved();
    let mut converter = Converter { options, settings, resolver, overlay: None, has_warned: false };
    let order = Box::pin(converter.convert(session)).await?;
    Box::pin(check_data(session, &order.project, &converter.options, settings)).await?;
    let mut lines = Vec::new();
    if converter.is_local() {
        let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
        let all = directories::of(&prepare::selected(&order.project));
        let changed = all.iter().filter(|directory| directory.has_changed(&claims));
        lines.extend(
            changed.map(|it| format!("{} would be shipped, unless a container has written to it", it.path.display())),
        );
    }
    let journal = Journal::detached(session.client.request_id(), Default::default());
    lines.extend(Box::pin(Deployment::read(session, &journal, &order)).await?.plan.describe());
    Ok(lines)
}

/// Deploys the services that `options.services` selects, and switches the session to their namespace. Returns the
/// project as it was finally converted. This is for `run`, which makes no release and ends with its client, so the
/// client takes the steps itself. All output goes to stderr.
pub(crate) async fn bring_up(
    session: &mut Session<'_>,
    options: &Options,
    settings: &UpSettings,
) -> Result<Project, CliError> {
    let project = prepare::select(session, options)?.name;
    status::ensure_cluster_owns_projects(session).await?;
    let status = request::await_idle(session, &project, settings.wait_timeout).await?;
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
    redirected.console.out.set_for_compose(session.console.out.is_for_compose());
    let session = &mut redirected;
    let mut converter = Box::pin(Converter::new(session, options, settings)).await?;
    let order = Box::pin(converter.convert(session)).await?;
    let order = Box::pin(local_files::supply(session, &mut converter, order, &status)).await?;
    let journal = Journal::detached(session.client.request_id(), status.facts);
    Box::pin(perform(session, &journal, &project, order)).await
}

/// What the Docker Engine of this machine has.
#[derive(Default)]
struct LocalDocker {
    engine: Option<LocalEngine>,
    /// `None` unless this machine is a node.
    containers: Option<Result<Vec<Container>, ApiError>>,
}

impl LocalDocker {
    async fn observe(wanted: &[Wanted<'_>], is_node: bool) -> Self {
        let containers = OptionFuture::from(is_node.then(takeover::list_containers));
        let (engine, containers) = join(LocalEngine::observe(wanted), containers).await;
        Self { engine, containers }
    }
}

/// The conversion of a project whose images are known.
struct Converter<'a> {
    options: Options,
    settings: &'a UpSettings,
    resolver: Resolver,
    /// The flags of `run`. They concern only its pod, so the project is converted and recorded without them.
    overlay: Option<String>,
    has_warned: bool,
}

impl<'a> Converter<'a> {
    /// Checks the project against this machine and the cluster, and obtains its images.
    async fn new(session: &mut Session<'_>, options: &Options, settings: &'a UpSettings) -> Result<Self, CliError> {
        let mut options = prepare::open(session, options).await?;
        let overlay = options.overlay.take_if(|_| settings.one_off.is_some());
        // The objects depend on the images, and only a conversion tells which images there are.
        let draft = prepare::draft(&options)?;
        if !settings.shares_data {
            let scaled = settings.replicas.iter().filter(|(_, replicas)| **replicas > 1).map(|(name, _)| name.as_str());
            Box::pin(shared_data::confirm_scaling(session, &draft, &scaled.collect::<Vec<_>>())).await?;
        }
        let draft = adjust(draft, &options, settings)?;
        let wanted = images::wanted(&prepare::selected(&draft), settings.pull);
        let is_local = options.recorded_files.is_none();
        let docker = LocalDocker::observe(&wanted, options.site.local_node.is_some());
        let checks = async {
            Box::pin(images::ensure_buildable(session, &wanted, settings.build_mode())).await?;
            Box::pin(check_data(session, &draft, &options, settings)).await?;
            if write::create_namespace(session, &draft).await? {
                Box::pin(site::check_host_paths(session, &mut options.site)).await?;
            }
            Box::pin(storage::check(session, &draft)).await
        };
        // `docker` starts slowly, so its queries overlap the checks. They change nothing.
        let queries = async { Ok(if is_local { docker.await } else { LocalDocker::default() }) };
        let ((), LocalDocker { engine, containers }) = tokio::try_join!(Box::pin(checks), Box::pin(queries))?;
        if let Some((containers, node)) = containers.zip(options.site.local_node.as_deref()) {
            Box::pin(takeover::prepare(session, &draft, node, containers)).await?;
        }
        let resolver = Box::pin(obtain_images(session, &draft, settings, engine)).await?;
        options.site.images = resolver.resolved();
        Ok(Self { options, settings, resolver, overlay, has_warned: false })
    }

    /// Returns whether the files are on this machine. The stored files of a release never count as local.
    const fn is_local(&self) -> bool {
        self.options.recorded_files.is_none()
    }

    /// Returns the order for the project. Only the first conversion prints its warnings.
    async fn convert(&mut self, session: &mut Session<'_>) -> Result<UpOrder, CliError> {
        let (options, settings) = (&self.options, self.settings);
        let mut project = prepare::convert_silently(options)?;
        let mut warnings = project.warnings.clone();
        if let Some((service, document)) = settings.one_off.as_ref().zip(self.overlay.clone()) {
            let random = session.client.request_id().to_string();
            warnings.extend(overlay::apply(&mut project, options, service, document, &random[..8])?);
        }
        let project = adjust(project, options, settings)?;
        let orphans = Box::pin(orphans(session, options, &project, settings)).await?;
        if !std::mem::replace(&mut self.has_warned, true) {
            compose::warn(&warnings, session.console.err)?;
            let deployed = options.site.cluster.iter().flat_map(|cluster| cluster.services.keys());
            let running: Vec<&str> = deployed.filter(|name| orphans.contains(*name)).map(String::as_str).collect();
            prepare::warn_of_orphans(session, options, &running)?;
        }
        let loaded_by = |service: &Service| {
            (service.name.clone(), service.images.iter().filter_map(|image| self.resolver.loaded_name(image)).collect())
        };
        Ok(UpOrder {
            loaded: prepare::selected(&project).into_iter().map(loaded_by).collect(),
            settings: settings.clone(),
            named: options.services.clone(),
            orphans,
            origin: Origin::read(options)?,
            new_claims: BTreeSet::new(),
            replaced_claims: BTreeSet::new(),
            project,
        })
    }

    /// Like [`Self::convert`], after another operation has changed the project.
    async fn convert_again(&mut self, session: &mut Session<'_>) -> Result<UpOrder, CliError> {
        self.options = prepare::open(session, &self.options).await?;
        self.options.site.images = self.resolver.resolved();
        self.convert(session).await
    }
}

/// Fails if the selected services would write to the data of others, or start without their own.
async fn check_data(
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

/// Fails if a new volume would start without the data that Docker has for it, unless a flag says whether to import the
/// data.
async fn check_new_volumes(project: &Project, options: &Options, settings: &UpSettings) -> Result<(), CliError> {
    let is_decided = settings.import_volumes || settings.no_import_volumes;
    if is_decided || options.recorded_files.is_some() || !options.site.may_take_over() {
        return Ok(());
    }
    docker_volumes::refuse_takeover(project, |claim| options.site.claim(claim).is_some()).await
}

/// Applies `--no-deps` and `--scale` to a converted project.
fn adjust(mut project: Project, options: &Options, settings: &UpSettings) -> Result<Project, CliError> {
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
        if service.workload.object["metadata"]["annotations"][SCHEDULE].is_string() {
            return Err(refuse("it runs on a schedule", &format!("`quorate compose run --rm {name}` runs it once")));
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
    engine: Option<LocalEngine>,
) -> Result<Resolver, CliError> {
    let mode = settings.build_mode();
    let mut resolver = Resolver::open(session, project, settings.quiet_pull).await?;
    resolver.use_local_engine(engine);
    for image in images::wanted(&prepare::selected(project), settings.pull) {
        match settings.pinned_images.get(image.name) {
            Some(reference) => Box::pin(resolver.pin(session, reference)).await?,
            None => Box::pin(resolver.build_or_obtain(session, &image, mode, settings.quiet_build)).await?,
        }
        // The result is saved after each image, so that a later failure does not cause this pull to be repeated.
        resolver.save(session, project).await?;
    }
    Ok(resolver)
}

/// Returns the services that other files have defined, which stay unless the user asks otherwise.
async fn orphans(
    session: &Session<'_>,
    options: &Options,
    project: &Project,
    settings: &UpSettings,
) -> Result<BTreeSet<String>, CliError> {
    if settings.removes_orphans || prepare::is_set(options, "COMPOSE_REMOVE_ORPHANS") {
        return Ok(BTreeSet::new());
    }
    let files = quorate_compose::file_paths(options, &LocalFiles).map_err(compose::load_error)?;
    let (definitions, mut orphans) = tokio::try_join!(
        Definitions::read(session, &project.id.name),
        definitions::services_with_objects(session, &project.id.name),
    )?;
    let defined: BTreeSet<&str> = project.services.iter().flat_map(prepare::container_names).collect();
    orphans.retain(|name| {
        let is_defined = defined.contains(name.as_str()) || project.disabled.contains(name);
        !is_defined && !definitions.was_defined_by(name, &files)
    });
    Ok(orphans)
}

/// Prints the addresses of some services. The domains of the `checked` ones are tried first.
pub(crate) async fn print_addresses(
    session: &mut Session<'_>,
    project: &str,
    services: impl Iterator<Item = &str>,
    checked: &[&Service],
) -> Result<(), CliError> {
    let mut routes = inventory::list(session, project, &[ROUTING_KINDS, &[&PODS]].concat()).await?;
    routes.retain(|object| object.label(ONE_OFF_LABEL).is_none());
    for service in services {
        let domains = checked.iter().filter(|it| it.name == service).flat_map(|it| &it.domains);
        let mut addresses = port_ranges::abridge(&ps::addresses(&routes, service));
        addresses.retain(|address| domains.clone().all(|domain| *address != format!("https://{domain}/")));
        for address in addresses {
            writeln!(session.console.out, "{service}: {address}")?;
        }
    }
    if !checked.is_empty() {
        Box::pin(domain::check_all(session, project, checked)).await?;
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
