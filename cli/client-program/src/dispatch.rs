//! Command dispatch: selects the cluster, and runs the verb.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::AsFd as _,
    path::Path,
    sync::Arc,
};

use futures_util::future::LocalBoxFuture;
use quorate_args::{Backup, Explain, Global, StatusOutput, Verb, site::SiteCommand, socket_url};
use quorate_client::{
    cert_renewal,
    config::{self, Config, Context},
    discovery,
    endpoints::{self, SelectedEndpoints},
    error::CliError,
    exported_context::selectable_contexts,
    output::{Console, console},
    session::Session,
    transport,
};
use quorate_commands::{ca, kinds, namespace_hint, status};
use quorate_host::clock::SystemClock;
use quorate_options::paths::CONFIG_FILE;
use quorate_proto::error::{ApiError, Reason};

use crate::{
    commands::{
        backup, check, context, dashboard, explain, kubeconfig, login, manual, notify, provision, rebalance,
        site_file::SiteFile, sites, upgrade, user, version,
    },
    context_client::context_client,
    local_outage,
};

/// Runs any verb of the client. `socket` is where this machine's daemon listens, if it has one.
pub fn run_verb<'a>(
    global: &'a Global,
    verb: Verb,
    socket: &'a Path,
    mut console: Console<'a>,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        match verb {
            Verb::Version { client: true } => Ok(version::print_client(&mut console)?),
            Verb::Completion { shell } => manual::completion(shell, &mut console),
            Verb::Man { directory } => manual::man(&directory),
            Verb::Kinds => kinds::run(&mut console),
            Verb::Relay { node } => {
                // The console holds the lock of standard output, which the relay writes from another thread.
                let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
                let failure = |error: io::Error| {
                    ApiError::new(Reason::Unavailable, format!("failed to relay to {node}"), error.to_string())
                };
                Ok(transport::relay::serve(&node, io::stdin().lock(), output).map_err(failure)?)
            }
            Verb::Check(arguments) => check::run(&arguments, &mut io::stdin(), &mut console),
            Verb::Explain(Explain { field: Some(field), .. }) => explain::field::run(&field, &mut console),
            Verb::Backup(Backup::Inspect { file, key }) => backup::inspect(&file, &key, &mut console),
            Verb::Backup(Backup::Keygen { file }) => backup::keys::generate(&file, &mut console),
            Verb::Compose(arguments) if arguments.is_offline() => {
                quorate_compose_project::run_offline(global, &arguments, &mut io::stdin(), &mut console)
            }
            verb => Box::pin(run_with_contexts(global, verb, socket, console)).await,
        }
    })
}

async fn run_with_contexts(
    global: &Global,
    verb: Verb,
    socket: &Path,
    mut console: Console<'_>,
) -> Result<(), CliError> {
    let path = config::path().map_err(|error| error.to_api_error("failed to read contexts"))?;
    match verb {
        Verb::Dashboard(arguments) => Box::pin(dashboard::run(global, &path, socket, arguments, &mut console)).await,
        Verb::Login(arguments) => Box::pin(login::run(global, &path, socket, arguments, &mut console)).await,
        Verb::Init(arguments) => Box::pin(provision::run(global, &path, *arguments, &mut console)).await,
        Verb::Logout => Box::pin(login::logout(global, &path, &mut console)).await,
        Verb::Credential => Box::pin(login::print_credential(global, &path, &mut console)).await,
        Verb::Context(arguments) => context::run(global, &path, socket, arguments, &mut console).await,
        Verb::Kubeconfig { merge: true } => Box::pin(kubeconfig::merge::run(global, &path, socket, &mut console)).await,
        Verb::Kubeconfig { merge: false } => kubeconfig::run(global, &path, socket, &io::stdout(), &mut console).await,
        Verb::Status { output, all_contexts: true } => {
            let config = Config::read(&path).map_err(|error| error.to_api_error("failed to read contexts"))?;
            let connect =
                |name: &str, context: &Context| context_client(global, &path, name, context, &context.endpoints);
            Box::pin(sites::run(&config, connect, output, &mut console)).await
        }
        verb => Box::pin(run_in_session(global, verb, &path, socket, console)).await,
    }
}

async fn run_in_session(
    global: &Global,
    verb: Verb,
    path: &Path,
    socket: &Path,
    mut console: Console<'_>,
) -> Result<(), CliError> {
    let config = selectable_contexts(global, path, "failed to select a cluster")?;
    let selected = match select_endpoints(global, &config, socket).await {
        Err(_) if matches!(verb, Verb::Version { .. }) => return Ok(version::print_client(&mut console)?),
        selected => selected?,
    };
    let mut session = session(global, path, &selected, console)?;
    if let Verb::Ca(command) = verb {
        // A rotation replaces the context's certificate, so the background renewal must not run.
        let contexts = ca::Contexts { path, selected: &selected, request_timeout: global.request_timeout };
        return ca::run(&mut session, command, Some(&contexts)).await;
    }
    let (client, wall) = (session.client.clone(), session.clock.wall());
    let background = async {
        let (discovered, renewed) = tokio::join!(
            discovery::discover_endpoints(&client, path, selected.name),
            cert_renewal::renew(&client, path, &selected, wall)
        );
        let discovered = discovered.map_err(|error| error.to_api_error("failed to save the discovered endpoints"));
        let renewed = renewed.map_err(|error| error.to_api_error("failed to renew the context's certificate"));
        for api_error in [discovered, renewed].into_iter().filter_map(Result::err) {
            // A failure to write to stderr cannot be reported.
            let _ = CliError::from(api_error).print(&mut console::stderr());
        }
    };
    let result =
        Box::pin(discovery::with_discovery(background, client_command(&mut session, verb, &mut io::stdin()))).await;
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(Box::pin(local_outage::explain(error, &selected.endpoints, socket)).await),
    }
}

/// Selects the endpoints, preferring this machine's node if it is a member of the selected cluster.
/// A login never uses that node's socket, where it would act as root.
async fn select_endpoints<'a>(
    global: &Global,
    config: &'a Config,
    socket: &Path,
) -> Result<SelectedEndpoints<'a>, ApiError> {
    let is_node = socket.exists() || Path::new(CONFIG_FILE).exists();
    let mut selected = endpoints::select_endpoints(global, config, is_node.then_some(socket))?;
    if let Some(context) = selected.context.filter(|_| is_node && global.endpoint.is_empty())
        && !context.uses_single_sign_on()
        && endpoints::is_local_cluster(context, socket).await
    {
        selected.endpoints.insert(0, socket_url::format(socket));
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
        Verb::Backup(Backup::Save(arguments)) => backup::save(session, &arguments).await,
        Verb::Backup(Backup::Schedule(arguments)) => backup::schedule::run(session, arguments).await,
        Verb::Follow(arguments) => quorate_follow::run_command(session, *arguments, stdin).await,
        Verb::Site(SiteCommand::Setup { file }) => Box::pin(SiteFile::read(&file)?.apply(session)).await,
        Verb::Notify(verb) => Box::pin(notify::run(session, verb, stdin)).await,
        Verb::Version { client: false } => version::run(session).await,
        Verb::Status { output: StatusOutput::Table, .. } => {
            Box::pin(status::run_with_summary(session, quorate_compose_project::applications::describe)).await
        }
        verb if namespace_hint::applies_to(&verb) => {
            let result = quorate_commands::run(session, verb, stdin).await;
            Box::pin(namespace_hint::add_to_error(session, result)).await
        }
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
    let client = match selected.name.zip(selected.context) {
        Some((name, context)) => context_client(global, contexts, name, context, &selected.endpoints),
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
