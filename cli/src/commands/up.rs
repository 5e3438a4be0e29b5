//! `quorate up` and `quorate join`: the daemon, in the foreground, until it is told to stop.
//!
//! Whoever founds a cluster becomes its administrator: the way in is written as a context.
//!
//! Invariant: the process ends only when the node has stopped in order, or could not start and said why.

use std::path::{Path, PathBuf};

use quorate_node::daemon::{rlimit, tokio_runtime};
use quorate_node::{
    cluster_config::MAX_VOTERS,
    daemon::{self, Engine, Founded, Settings},
};
use quorate_proto::error::Refusal;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing_subscriber::{EnvFilter, filter::ParseError};

use crate::{
    args::{Global, Join, Node, Up},
    client::transport::unix,
    config::{self, Config, Context},
    error::Failure,
};

const WHAT: &str = "the daemon did not start";
const NOT_FOUNDED: &str = "the cluster was not founded";

/// Where cluster names end in.
const ZONE: &str = "cluster.local";

pub(crate) fn up(global: &Global, arguments: Up) -> Result<(), Failure> {
    log(&arguments.node.log)?;
    let named = global.context();
    let mut settings = settings(arguments.node)?;
    settings.service_range = arguments.service_range;
    settings.pod_range = arguments.pod_range;
    settings.max_voters = arguments.max_voters;
    if !daemon::is_begun(&settings.data) {
        // A file that cannot be used is found out before a cluster is founded whose key would be lost. A node needs none to start again.
        Config::read(&contexts()?).map_err(|error| error.refusal(WHAT))?;
    }
    let data = settings.data.clone();
    run(async |shutdown| daemon::up(settings, |founded| enter(&contexts()?, named, &founded), shutdown).await)
        .map_err(|failure| if daemon::has_left(&data) { Failure::Left(Box::new(failure)) } else { failure })
}

fn contexts() -> Result<PathBuf, Refusal> {
    config::path().map_err(|error| error.refusal(WHAT))
}

pub(crate) fn join(arguments: Join) -> Result<(), Failure> {
    log(&arguments.node.log)?;
    let settings = settings(arguments.node)?;
    run(async |shutdown| daemon::join(settings, &arguments.token, arguments.fresh, shutdown).await)
}

/// Sends what the daemon logs to stderr.
fn log(filter: &str) -> Result<(), Failure> {
    let filter = logged(filter).map_err(|error| {
        Failure::usage(
            WHAT,
            format!("`{filter}` is no filter for logs: {error}"),
            "write error, warn, info, debug or trace, or by part: info,quorate_raft=debug",
        )
    })?;
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(terminal).init();
    Ok(())
}

/// What is logged of what the user wants to see.
fn logged(filter: &str) -> Result<EnvFilter, ParseError> {
    Ok(EnvFilter::try_new(filter)?.add_directive(daemon::GIVEN_UP.parse()?))
}

fn settings(node: Node) -> Result<Settings, Failure> {
    let socket = if node.simulated { node.data_dir.join("api.sock") } else { PathBuf::from(unix::SOCKET) };
    let engine = if node.simulated { Engine::Simulated } else { Engine::Docker(engine_socket(&node.docker)?) };
    Ok(Settings {
        data: node.data_dir,
        listen: node.listen,
        advertise: node.advertise,
        peers: node.peer,
        name: node.name,
        engine,
        service_range: crate::args::SERVICES,
        pod_range: crate::args::PODS,
        zone: ZONE.to_owned(),
        max_voters: MAX_VOTERS,
        socket,
    })
}

fn engine_socket(url: &str) -> Result<PathBuf, Failure> {
    match unix::path(url) {
        Some(path) => Ok(path.to_owned()),
        None => Err(Failure::usage(
            WHAT,
            format!("`{url}` is no socket of a Docker Engine"),
            "write --docker unix:///var/run/docker.sock",
        )),
    }
}

/// Runs the daemon until it ends or is told to by SIGINT or SIGTERM.
fn run(daemon: impl AsyncFnOnce(CancellationToken) -> Result<(), Refusal>) -> Result<(), Failure> {
    rlimit::raise();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = tokio_runtime::runtime(cores)?;
    let ended: Result<(), Failure> = runtime.block_on(async {
        let shutdown = CancellationToken::new();
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let tasks = TaskTracker::new();
        let told = shutdown.clone();
        tasks.spawn(async move {
            tokio::select! {
                () = told.cancelled() => return,
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            tracing::info!("told to stop");
            told.cancel();
        });
        let ended = daemon(shutdown.clone()).await;
        shutdown.cancel();
        tasks.close();
        tasks.wait().await;
        Ok(ended?)
    });
    tokio_runtime::end(runtime);
    ended
}

/// Writes the way in to a new cluster as a context, under a free name if none is named, and makes it the current one: whoever founds a
/// cluster means it from then on.
fn enter(path: &Path, named: Option<&str>, founded: &Founded) -> Result<(), Refusal> {
    let entered = Config::update(path, |config| config.enter(named, way_in(founded), NOT_FOUNDED));
    let name = entered.map_err(|error| error.refusal(NOT_FOUNDED))??;
    tracing::info!(context = name, "founded a cluster; its administrator's context is written, and is the current one");
    Ok(())
}

fn way_in(founded: &Founded) -> Context {
    Context {
        endpoints: founded.endpoints.iter().map(ToString::to_string).collect(),
        cluster: founded.cluster.to_string(),
        identity: founded.administrator.to_pem().to_string(),
        namespace: None,
    }
}

/// Writes the way in to a cluster that was made beside another as a context, and makes it the current one only if there is none.
pub(crate) fn remember(path: &Path, name: &str, founded: &Founded) -> Result<(), Refusal> {
    let remembered = Config::update(path, |config| config.add(name, way_in(founded), NOT_FOUNDED));
    remembered.map_err(|error| error.refusal(NOT_FOUNDED))??;
    tracing::info!(context = name, "founded a cluster; its administrator's context is written");
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_mesh::UserIdentity;

    use super::*;
    use crate::client::cert_renewal::tests::Signer;

    #[test]
    fn whoever_stops_waiting_for_a_write_leaves_no_warning_in_the_log() {
        let logged = logged("info").unwrap().to_string();
        assert!(logged.contains("info") && logged.contains(daemon::GIVEN_UP), "{logged}");
    }

    #[test]
    fn whoever_founds_a_cluster_means_it_from_then_on_whatever_contexts_there_were() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let dead = Context { cluster: "another".to_owned(), ..Signer::new(true).context() };
        let contexts = [("default".to_owned(), dead.clone())].into();
        Config { current: Some("default".to_owned()), contexts }.write(&path).unwrap();
        let found = |named| {
            let administrator = UserIdentity::from_pem(&Signer::new(true).context().identity).unwrap();
            let founded = Founded { cluster: administrator.cluster, endpoints: Vec::new(), administrator };
            enter(&path, named, &founded).map(|()| Config::read(&path).unwrap())
        };

        let config = found(None).unwrap();
        assert_eq!((config.current.as_deref(), &config.contexts["default"]), (Some("default-2"), &dead));
        assert_eq!(found(Some("shop")).unwrap().current.as_deref(), Some("shop"));
        assert!(found(Some("default")).is_err(), "that name was asked for, and is taken");
    }
}
