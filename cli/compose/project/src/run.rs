//! `quorate compose run`: run a command in a new pod of a service.
//!
//! The pod's node waits with the container's start until this command has attached, so the output is complete and
//! unchanged. If the container starts before this command has attached, its log is printed instead.
//!
//! Invariant: the pod is deleted if it does not start or the user interrupts it, but not if only the
//! connection is lost, because a migration may be running in it.

mod objects;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use quorate_args::compose::ComposeRun;
use quorate_client::{
    error::CliError,
    output::{Console, Escaping, object_name},
    session::Session,
    terminal::{
        self, InputSource,
        remote_io::{Connection, relay_io, stream_io},
    },
};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::inventory::{self, POLL_INTERVAL, WORKLOAD_KINDS, service_of},
    resource::{
        compose::{self, LocalFiles},
        pod_selection::connect_request,
    },
};
use quorate_compose::{FileVariables, ONE_OFF_LABEL, Options, Resource, Service, dns_label};
use quorate_objects::{
    accessors::ContainerStatus,
    kinds::{DAEMONSETS, Kind, PERSISTENTVOLUMECLAIMS, PODS, Registry, SECRETS},
    object::Object,
};
use quorate_policy::workload::scheduled_service::ScheduledService;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{Propagation, streaming::StreamKind},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::objects::PodSettings;
use crate::{
    exec::{self, Streams},
    logs, readiness, replicas,
    settings::UpSettings,
    up,
};

const FAILED: &str = "failed to run the command";

/// The reasons of a container's state which mean that it will not start.
const START_FAILURES: [&str; 8] = [
    "ContainerCannotRun",
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ImagePullBackOff",
    "InvalidImageName",
    "RunContainerError",
    "StartError",
];

/// Time within which the pod's status must show that its output has ended with an exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The created pod.
struct OneOff {
    pod: Object,
    container: String,
    streams: Streams,
}

/// The result of the steps before the pod.
struct PreparedService {
    service: Service,
    /// The claims of the anonymous volumes that the command line adds.
    own_claims: Vec<String>,
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeRun,
) -> Result<(), CliError> {
    let (name, command) = exec::split_service(&arguments.words);
    let keyboard = InputSource::stdin()?;
    let container = dns_label(name);
    let random = session.client.request_id().to_string();
    let secret = format!("{container}-run-{}", &random[..8]);
    let settings = PodSettings {
        name: objects::pod_name(arguments.name.as_deref(), &container, &random[..8]),
        container,
        streams: Streams::new(&arguments.process, &keyboard),
        variables: variables(session, options, arguments)?,
        secret,
        arguments,
    };
    if arguments.remove_orphans {
        writeln!(session.console.err, "note: only `up` and `down` delete services that the file no longer has")?;
    }
    let options = Options {
        services: vec![name.to_owned()],
        overlay: Some(objects::overlay(name, command, arguments).to_string()),
        ..options.clone()
    };
    let PreparedService { service, own_claims } =
        Box::pin(prepare(session, &options, project, name, arguments)).await?;
    let flags = objects::secret(&service, &settings);
    let own_secrets = names_of_one_off(service.resources.iter().chain(&flags));

    // The first poll installs the handlers, so that no signal can leave the new pod behind.
    let mut signal = Box::pin(terminal::wait_for_termination_signal());
    let created = match signal.as_mut().now_or_never() {
        Some(code) => Err(CliError::Exit(code?)),
        None => Box::pin(create_pod(session, project, &service, &settings, flags.as_ref())).await,
    };
    let pod = match created {
        Ok(pod) => pod,
        Err(error) => {
            for name in &own_secrets {
                session.delete_if_exists(&SECRETS, name, None, Propagation::Background).await?;
            }
            return Err(error);
        }
    };
    let one_off = OneOff { pod, container: settings.container, streams: settings.streams };
    let own_claims = own_claims.iter().filter(|_| arguments.rm).map(|name| (&PERSISTENTVOLUMECLAIMS, name));
    let owned: Vec<(&Kind, &String)> = own_claims.chain(own_secrets.iter().map(|name| (&SECRETS, name))).collect();
    if let Err(error) = tie_to_pod(session, &owned, &one_off.pod).await {
        return abandon(session, &one_off, error.into()).await;
    }
    let started = until_signal(&mut signal, Box::pin(wait_for_start(session, &one_off, arguments))).await;
    let connection = match started {
        Ok(connection) => connection,
        Err(error) => return abandon(session, &one_off, error).await,
    };
    if arguments.process.detach {
        if arguments.rm {
            writeln!(session.console.err, "note: a detached pod stays until `quorate compose rm` or `down`")?;
        }
        return Ok(writeln!(session.console.out, "{}", one_off.pod.name())?);
    }

    let exited = until_signal(&mut signal, Box::pin(run_to_exit(session, &one_off, connection, keyboard))).await;
    let code = match exited {
        Ok(code) => code,
        Err(error @ CliError::Api(_)) => {
            writeln!(session.console.err, "note: {} may still be running", object_name(&one_off.pod))?;
            return Err(error);
        }
        Err(error) => return abandon(session, &one_off, error).await,
    };
    if arguments.rm {
        inventory::delete(session, &one_off.pod, Propagation::Background).await?;
        // The next command may use the same name.
        if arguments.name.is_some() {
            inventory::wait_until_gone(session, &one_off.pod, Instant::now() + EXIT_TIMEOUT).await?;
        }
    }
    exec::exit_with(code)
}

/// Returns the variables that the command line sets.
fn variables(
    session: &mut Session<'_>,
    options: &Options,
    arguments: &ComposeRun,
) -> Result<BTreeMap<String, String>, CliError> {
    let read = quorate_compose::read_variables(options, &LocalFiles, &arguments.env_from_file);
    let FileVariables { mut variables, warnings } = read.map_err(compose::load_error)?;
    compose::warn(&warnings, session.console.err)?;
    variables.extend(exec::variables(&arguments.process.env, &options.environment)?);
    Ok(variables)
}

/// Creates everything that the pod needs, and starts the service's dependencies.
async fn prepare(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    name: &str,
    arguments: &ComposeRun,
) -> Result<PreparedService, CliError> {
    // The overlay would define a service whose name is misspelt.
    let plain = Options { overlay: None, ..options.clone() };
    let outline = quorate_compose::outline(&plain, &LocalFiles).map_err(compose::load_error)?;
    let missing = || ApiError::new(Reason::NotFound, FAILED, format!("the project has no service `{name}`"));
    let workload = &outline.services.iter().find(|service| service.name == name).ok_or_else(missing)?.workload;

    // Docker builds only a missing image, and that of a deployed service exists.
    let deployed = inventory::list(session, project, WORKLOAD_KINDS).await?;
    let is_deployed = |workload: &str| deployed.iter().any(|stored| service_of(stored) == Some(workload));
    let has_all_images = outline.services.iter().all(|service| !service.is_built || is_deployed(&service.workload));
    let settings = UpSettings {
        pull: arguments.pull,
        no_build: has_all_images && !arguments.build,
        no_deps: arguments.no_deps,
        wait_timeout: arguments.wait_timeout,
        one_off: Some(workload.clone()),
        ..UpSettings::default()
    };
    let converted = Box::pin(up::bring_up(session, options, &settings)).await?;
    let own_claims = names_of_one_off(converted.volumes.iter());
    let service = converted.services.into_iter().find(|service| service.name == *workload).ok_or_else(missing)?;
    Ok(PreparedService { service, own_claims })
}

/// Returns the names of the objects that exist only for this command.
fn names_of_one_off<'a>(resources: impl Iterator<Item = &'a Resource>) -> Vec<String> {
    let metadata = resources.map(|resource| &resource.object["metadata"]);
    let own = metadata.filter(|metadata| metadata["labels"][ONE_OFF_LABEL].is_string());
    own.filter_map(|metadata| metadata["name"].as_str()).map(str::to_owned).collect()
}

/// Creates the pod with its policy, and with the Secret of its `flags`.
async fn create_pod(
    session: &mut Session<'_>,
    project: &str,
    service: &Service,
    settings: &PodSettings<'_>,
    flags: Option<&Resource>,
) -> Result<Object, CliError> {
    check_conflicts(session, project, service, settings).await?;
    if let Some(policy) = objects::policy(service, &settings.container) {
        write(session, WriteMode::Apply, &policy).await?;
    }
    if let Some(secret) = flags {
        write(session, WriteMode::Create, secret).await?;
    }
    write(session, WriteMode::Create, &objects::pod(service, settings)).await
}

/// Makes the cluster delete objects together with the pod, whichever command deletes the pod.
async fn tie_to_pod(session: &Session<'_>, objects: &[(&Kind, &String)], pod: &Object) -> Result<(), ApiError> {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name(), "uid": pod.uid()});
    let patch = json!({"metadata": {"ownerReferences": [owner]}});
    for (kind, name) in objects {
        session.patch(kind, name, &patch, false).await?;
    }
    Ok(())
}

/// Rejects a pod that would compete with the service's own pods.
async fn check_conflicts(
    session: &Session<'_>,
    project: &str,
    service: &Service,
    settings: &PodSettings<'_>,
) -> Result<(), ApiError> {
    let conflict = |because: String, hint: &str| Err(ApiError::new(Reason::Conflict, FAILED, because).hint(hint));
    let name = &service.name;
    if objects::joins_service(service, settings.arguments) && service.workload.object["kind"] == *DAEMONSETS.kind {
        let because = format!("service {name} is global, so its DaemonSet would take over a pod with its addresses");
        return conflict(because, "publish the ports with -p");
    }
    let (_, command) = exec::split_service(&settings.arguments.words);
    let workload = compose::to_manifest(&service.workload, "create")?.object;
    if let Some(job) = ScheduledService::of(&workload).filter(|_| command.is_empty())
        && inventory::list(session, project, &[&PODS]).await?.iter().any(|pod| job.is_running_in(pod))
    {
        let hint = format!("wait for its end, or end it with `quorate compose restart {name}`");
        return conflict(format!("job {name} is running, and never overlaps itself"), &hint);
    }
    let pods = replicas::of_workload(session, project, name).await?;
    if pods.iter().all(|pod| pod.as_pod().is_finished()) {
        return Ok(());
    }
    if settings.arguments.service_ports && objects::publishes_ports(service) {
        return conflict(format!("service {name} is running and has its ports"), "stop it first, or use -p");
    }
    if objects::duplicates_stateful_owner(service, &settings.container) {
        let because =
            format!("the pod needs its own {name} for the network, and the running one uses the same volumes");
        return conflict(because, "use `quorate compose exec`, or stop the service first");
    }
    Ok(())
}

async fn write(session: &mut Session<'_>, mode: WriteMode, resource: &Resource) -> Result<Object, CliError> {
    let manifest = compose::to_manifest(resource, "create")?;
    let written = apply::write(session, Registry::builtin(), mode, &manifest, false).await?;
    session.warn(&written.warnings)?;
    Ok(written.object)
}

/// Runs `work`, unless a termination signal arrives first.
async fn until_signal<T>(
    signal: impl Future<Output = io::Result<u8>>,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    tokio::select! {
        biased;
        code = signal => Err(CliError::Exit(code?)),
        result = work => result,
    }
}

/// Deletes the pod, and returns the error that ended the command.
async fn abandon(session: &mut Session<'_>, one_off: &OneOff, error: CliError) -> Result<(), CliError> {
    if let Err(failure) = inventory::delete(session, &one_off.pod, Propagation::Background).await {
        writeln!(session.console.err, "warning: {} remains: {}", object_name(&one_off.pod), failure.because)?;
    }
    Err(error)
}

/// Waits until the container has started. Returns the connection to the container if it was made before the start.
async fn wait_for_start(
    session: &mut Session<'_>,
    one_off: &OneOff,
    arguments: &ComposeRun,
) -> Result<Option<Connection>, CliError> {
    let deadline = Instant::now() + arguments.wait_timeout;
    let mut reported = None;
    loop {
        let pod = session.get(&PODS, one_off.pod.name(), ReadConsistency::Linearizable).await?;
        let status = replicas::container_status(&pod, &one_off.container);
        if let Some(cause) = status.and_then(start_failure) {
            return Err(ApiError::new(Reason::Conflict, FAILED, cause).into());
        }
        if status.is_some_and(|status| status.state().running().is_some() || status.state().terminated().is_some()) {
            return Ok(None);
        }
        if pod.as_pod().is_finished() {
            let cause = pod.as_pod().status().message().unwrap_or("the pod ended before its container started");
            return Err(ApiError::new(Reason::Conflict, FAILED, cause).into());
        }
        let problem = readiness::pod_problem(&pod);
        if Instant::now() >= deadline {
            let because = problem.unwrap_or_else(|| "its container is still being created".to_owned());
            let what = format!("timed out waiting for {} to start", object_name(&pod));
            return Err(ApiError::new(Reason::Timeout, what, because).hint("--wait-timeout allows more time").into());
        }
        if problem != reported {
            if let Some(problem) = &problem {
                writeln!(session.console.err, "{}: {problem}", one_off.container)?;
            }
            reported = problem;
        }
        if !arguments.process.detach && pod.as_pod().node_name().is_some() {
            match attach_and_start(session, one_off).await {
                Ok(connection) => return Ok(Some(connection)),
                Err(error) if error.reason == Reason::Forbidden => return Err(error.into()),
                // The container is not created yet. The status will tell.
                Err(_) => {}
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the cause if a container cannot start.
fn start_failure(status: ContainerStatus<'_>) -> Option<&str> {
    let (reason, message) = match (status.state().waiting(), status.state().terminated()) {
        (Some(waiting), _) => (waiting.reason()?, waiting.message()),
        (None, Some(terminated)) => (terminated.reason()?, terminated.message()),
        (None, None) => return None,
    };
    START_FAILURES.contains(&reason).then_some(message.unwrap_or(reason))
}

async fn attach_and_start(session: &Session<'_>, one_off: &OneOff) -> Result<Connection, ApiError> {
    let purpose = StreamKind::AttachAndStart { stdin: one_off.streams.stdin };
    let connect = connect_request(session, &one_off.pod, Some(one_off.container.clone()), purpose);
    Connection::open(session, connect).await?.started().await
}

/// Connects the started container to this process, and returns its exit code.
async fn run_to_exit(
    session: &mut Session<'_>,
    one_off: &OneOff,
    connection: Option<Connection>,
    keyboard: InputSource,
) -> Result<i64, CliError> {
    let Streams { stdin, tty } = one_off.streams;
    if let Some(connection) = connection {
        relay_io(session, connection, keyboard, (stdin, tty)).await?;
    } else {
        Box::pin(attach_late(session, one_off, keyboard)).await?;
    }
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        let pod = session.get(&PODS, one_off.pod.name(), ReadConsistency::Linearizable).await?;
        let status = replicas::container_status(&pod, &one_off.container);
        if let Some(terminated) = status.and_then(|status| status.state().terminated()) {
            if terminated.reason() == Some("OOMKilled") {
                writeln!(session.console.err, "{}: the container ran out of memory", one_off.container)?;
            }
            return Ok(terminated.exit_code().unwrap_or(1));
        }
        if Instant::now() >= deadline {
            let error = ApiError::new(Reason::Timeout, FAILED, "its output has ended, but no exit was reported");
            return Err(error.hint(inventory::explain(session, &pod)).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Connects to a container that has started without waiting. The log has the output that an attach
/// would miss, but it merges standard output and standard error.
async fn attach_late(session: &mut Session<'_>, one_off: &OneOff, keyboard: InputSource) -> Result<(), CliError> {
    let OneOff { pod, container, streams } = one_off;
    let connect = connect_request(session, pod, Some(container.clone()), StreamKind::Attach { stdin: streams.stdin });
    let has_exited = |errors: &[ApiError]| errors.iter().all(|error| error.reason == Reason::Conflict);
    if streams.tty {
        writeln!(session.console.err, "If you don't see a command prompt, try pressing enter.")?;
        let attached = stream_io(session, connect, keyboard, (streams.stdin, true)).await;
        return match attached {
            Err(CliError::Api(errors)) if has_exited(&errors) => logs::follow(session, pod.name(), container).await,
            attached => attached.map(drop),
        };
    }
    writeln!(session.console.err, "note: the container started before the connection, so this is its log")?;
    let (mut out, mut err) = (io::sink(), io::sink());
    let mut silent = Session {
        client: session.client.clone(),
        named_namespace: session.named_namespace.clone(),
        default_namespace: session.default_namespace.clone(),
        clock: Arc::clone(&session.clock),
        console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
    };
    let send_input = async {
        match stream_io(&mut silent, connect, keyboard, (streams.stdin, false)).await {
            Err(CliError::Api(errors)) if has_exited(&errors) => Ok(()),
            sent => sent.map(drop),
        }
    };
    tokio::try_join!(send_input, logs::follow(session, pod.name(), container))?;
    Ok(())
}
