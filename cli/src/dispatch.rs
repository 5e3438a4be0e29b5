//! Command dispatch: parses the command line and runs the verb.
//!
//! Results go to stdout and diagnostics to stderr. `CliError` defines the exit codes. Error
//! messages give the operation, the cause and a hint, and are covered by snapshot tests.

use std::{
    io::{self, Read},
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use quorate_args::{
    Arguments, Backup, Cluster, Explain, Global, Verb, restore::RestoreCommand, site::SiteCommand, socket_url,
};
use quorate_client::{
    cert_renewal,
    config::{self, Config},
    discovery,
    endpoints::{self, SelectedEndpoints},
    error::CliError,
    interrupt,
    output::{Console, console, progress},
    session::Session,
    transport::{self, Credential},
};
use quorate_commands::{ca, kinds};
use quorate_dev::daemon::DaemonFunctions;
use quorate_host::clock::SystemClock;
use quorate_node::{daemon::maintenance::import_native_images, leader::voters::expected_voters};
use quorate_proto::error::ApiError;

use crate::{
    commands::{
        autolock, backup, check, context, daemon, dashboard, doctor, explain, ingress_proxy, init, kubeconfig, login,
        manual, notify, pull_image, rebalance, recover, reset, site, up, upgrade, user, version,
    },
    login::Login,
    service::{config_file, launch},
};

/// Runs the command given by the process arguments and returns its exit code.
#[must_use]
pub fn run() -> ExitCode {
    let arguments = match quorate_args::parse(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(error) => {
            // clap reports `--help` and `--version` as errors with exit code 0. A failure to print
            // cannot be reported.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    match execute(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.is_broken_pipe() && !matches!(failure, CliError::Exit(_)) {
                let _ = failure.print(&mut console::stderr());
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

fn execute(arguments: Arguments) -> Result<(), CliError> {
    progress::enable_on_terminal();
    let (mut out, mut err) = (console::stdout(), console::stderr());
    let mut console = Console { out: &mut out, err: &mut err };
    match arguments.verb {
        Verb::Up(up) => launch::with_handover(|| up::up(&arguments.global, up)),
        Verb::Join(join) if !join.service => launch::with_handover(|| up::join(join)),
        Verb::Daemon(daemon) => launch::with_handover(|| daemon::run(&daemon)),
        Verb::Version { client: true } => Ok(version::print_client(&mut console)?),
        Verb::Completion { shell } => manual::completion(shell, &mut console),
        Verb::Man { directory } => manual::man(&directory),
        Verb::DevInit(init) => Ok(quorate_dev::init::run(&init)?),
        Verb::IngressProxy(proxy) => ingress_proxy::run(proxy),
        Verb::PullImage => pull_image::run(),
        Verb::CopyFiles => quorate_node::serve_copy(),
        Verb::FsGroup { always, group, directory } => {
            let Err(error) = quorate_node::apply_fs_group(&directory, group, always) else { return Ok(()) };
            // The daemon puts this line into a message of its own.
            writeln!(console.err, "{error}")?;
            Err(CliError::Exit(1))
        }
        Verb::ReleaseVolumes => block_on(reset::release_volumes()),
        Verb::VolumeBlocks { volume, copy } => {
            let Err(error) = quorate_volume::mirror::blocks::serve(&volume, &copy, console.out) else { return Ok(()) };
            // The daemon puts this line into a message of its own.
            writeln!(console.err, "{error}")?;
            Err(CliError::Exit(1))
        }
        Verb::VolumeRelay { socket, .. } => Ok(quorate_volume::rsync::relay(&socket)?),
        verb => {
            // A daemon also runs commands, for the dashboard, and their handler would cut its shutdown short.
            interrupt::enable();
            block_on(client_verb(arguments.global, verb, console))
        }
    }
}

/// Runs a client command. Writes to stdout block while the reader is slow, so a separate worker
/// thread keeps the cluster connections alive.
fn block_on(future: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(future)
}

async fn client_verb(global: Global, verb: Verb, mut console: Console<'_>) -> Result<(), CliError> {
    let path = config::path().map_err(|error| error.to_api_error("failed to read contexts"))?;
    if let Verb::Backup(verb) = &verb
        && let Some(done) = backup::run_offline(&global, verb, &mut console)
    {
        return done;
    }
    match verb {
        Verb::Init(arguments) => return Box::pin(init::init(&global, &path, arguments, &mut console)).await,
        Verb::Join(arguments) => return Box::pin(init::join(&global, &path, arguments, &mut console)).await,
        Verb::Doctor(arguments) => return Box::pin(doctor::run(&arguments, &mut console)).await,
        Verb::Reset(arguments) => {
            return Box::pin(reset::run(&path, &arguments, &mut io::stdin().lock(), &mut console)).await;
        }
        Verb::Unlock(arguments) => return autolock::unlock(&global, &arguments, &mut console).await,
        Verb::Autolock(command) => return Box::pin(autolock::run(command, &mut console)).await,
        Verb::Check(arguments) => return check::run(&arguments, &mut io::stdin(), &mut console),
        Verb::Explain(Explain { field: Some(field), .. }) => return explain::field::run(&field, &mut console),
        Verb::Compose(arguments) if arguments.is_offline() => {
            return quorate_compose_project::run_offline(&global, &arguments, &mut io::stdin(), &mut console);
        }
        Verb::Dashboard(arguments) => return Box::pin(dashboard::run(&global, &path, arguments, &mut console)).await,
        Verb::Login(arguments) => return Box::pin(login::run(&global, &path, arguments, &mut console)).await,
        Verb::Logout => return Box::pin(login::logout(&global, &path, &mut console)).await,
        Verb::Credential => return Box::pin(login::print_credential(&global, &path, &mut console)).await,
        Verb::Site(SiteCommand::Snapshots(arguments)) => {
            return Box::pin(site::snapshots::run(&arguments, &mut console)).await;
        }
        Verb::Site(SiteCommand::Restore(arguments)) | Verb::Restore(RestoreCommand::Site(arguments)) => {
            return Box::pin(site::restore::run(&global, &path, *arguments, console)).await;
        }
        Verb::Kinds => return kinds::run(&mut console),
        Verb::Context(arguments) => return context::run(&global, &path, arguments, &mut console).await,
        Verb::Kubeconfig { merge: true } => {
            return Box::pin(kubeconfig::merge::run(&global, &path, &up::local_socket(), &mut console)).await;
        }
        Verb::Kubeconfig { merge: false } => {
            return kubeconfig::run(&global, &path, &up::local_socket(), &io::stdout(), &mut console).await;
        }
        Verb::Dev(arguments) => {
            let daemon = DaemonFunctions { expected_voters, import_images: import_native_images };
            return quorate_dev::run(arguments, &path, daemon, &mut console).await;
        }
        Verb::Cluster(Cluster::Recover(arguments)) => return recover::recover(&arguments, &mut console).await,
        _ => {}
    }

    let config = Config::read(&path).map_err(|error| error.to_api_error("failed to select a cluster"))?;
    let selected = match select_endpoints(&global, &config).await {
        Err(_) if matches!(verb, Verb::Version { .. }) => return Ok(version::print_client(&mut console)?),
        selected => selected?,
    };
    let mut session = session(&global, &path, &selected, console)?;
    if let Verb::Ca(command) = verb {
        // A rotation replaces the context's certificate, so the background renewal must not run.
        let contexts = ca::Contexts { path: &path, selected: &selected, request_timeout: global.request_timeout };
        return ca::run(&mut session, command, Some(&contexts)).await;
    }
    let (client, wall) = (session.client.clone(), session.clock.wall());
    let background = async {
        let (discovered, renewed) = tokio::join!(
            discovery::discover_endpoints(&client, &path, selected.name),
            cert_renewal::renew(&client, &path, &selected, wall)
        );
        let discovered = discovered.map_err(|error| error.to_api_error("failed to save the discovered endpoints"));
        let renewed = renewed.map_err(|error| error.to_api_error("failed to renew the context's certificate"));
        for api_error in [discovered, renewed].into_iter().filter_map(Result::err) {
            // A failure to write to stderr cannot be reported.
            let _ = CliError::from(api_error).print(&mut console::stderr());
        }
    };
    Box::pin(discovery::with_discovery(background, client_command(&mut session, verb, &mut io::stdin()))).await
}

/// Selects the endpoints, preferring this machine's node if it is a member of the selected cluster.
/// A login never uses that node's socket, where it would act as root.
async fn select_endpoints<'a>(global: &Global, config: &'a Config) -> Result<SelectedEndpoints<'a>, ApiError> {
    let socket = up::local_socket();
    let is_node = socket.exists() || Path::new(config_file::DEFAULT_PATH).exists();
    let mut selected = endpoints::select_endpoints(global, config, is_node.then_some(&socket))?;
    if let Some(context) = selected.context.filter(|_| is_node && global.endpoint.is_empty())
        && !context.uses_single_sign_on()
        && endpoints::is_local_cluster(context, &socket).await
    {
        selected.endpoints.insert(0, socket_url::format(&socket));
    }
    Ok(selected)
}

/// Runs a verb that contacts the cluster. Rejects all other verbs.
pub async fn client_command(session: &mut Session<'_>, verb: Verb, stdin: &mut dyn Read) -> Result<(), CliError> {
    match verb {
        Verb::Compose(arguments) => quorate_compose_project::run(session, arguments, stdin).await,
        Verb::Explain(arguments) => explain::run(session, arguments).await,
        Verb::Rebalance(arguments) => rebalance::run(session, arguments).await,
        Verb::Upgrade(arguments) => Box::pin(upgrade::run(session, arguments)).await,
        Verb::User(verb) => user::run(session, verb).await,
        Verb::Backup(verb @ (Backup::Save(_) | Backup::Schedule(_))) => backup::run(session, verb).await,
        Verb::Notify(verb) => Box::pin(notify::run(session, verb, stdin)).await,
        Verb::Version { client: false } => version::run(session).await,
        verb => quorate_commands::run(session, verb, stdin).await,
    }
}

/// Builds the session for the selected context.
fn session<'a>(
    global: &Global,
    contexts: &Path,
    selected: &SelectedEndpoints<'_>,
    console: Console<'a>,
) -> Result<Session<'a>, ApiError> {
    let namespace = selected.context.and_then(|context| context.namespace.clone());
    let login = match selected.name.zip(selected.context) {
        Some((name, context)) => Login::of(contexts, name, context, &selected.endpoints)?,
        None => None,
    };
    let client = match login {
        Some(login) => {
            transport::client_with(Some(Credential::Login(login)), &selected.endpoints, global.request_timeout)
        }
        None => transport::client(selected.context, &selected.endpoints, global.request_timeout),
    };
    Ok(Session {
        client: client?,
        named_namespace: global.namespace.clone(),
        default_namespace: namespace.unwrap_or_else(|| "default".to_owned()),
        clock: Arc::new(SystemClock::start()),
        console,
    })
}
