//! `quorate up` and `quorate join`: run the daemon in the foreground until SIGINT or SIGTERM.
//!
//! Bootstrapping a cluster writes its administrator credentials to a context. The process exits
//! after a graceful shutdown, or with an error if the node cannot start.

use std::{
    io::{self, IsTerminal as _},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
};

use quorate_args::{
    FlagValues, Global, Join, LogFormat, Node, PodNetwork, RuntimeName, RuntimeOptions, Up, socket_url,
};
use quorate_client::{
    config::{self, Config, Context},
    error::CliError,
    output::console,
};
use quorate_commands::resource::compose;
use quorate_membership::bootstrap::BootstrapCredentials;
use quorate_node::daemon::{
    self, Engine, PodNetworkMode, Settings, rlimit,
    runtime::{RuntimeKind, RuntimeSettings},
    setup::{self, ResumeError},
    tokio_runtime,
};
use quorate_objects::dual_stack::Ipv6Ranges;
use quorate_options::voters::MAX_VOTERS;
use quorate_proto::error::{ApiError, Reason};
use quorate_pull::REGISTRIES_FILE;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing_subscriber::{EnvFilter, filter::ParseError, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use super::autolock::daemon_passphrase;
use crate::{
    log_fields::EscapedFields,
    log_rate_limit::RaftWarningLimit,
    service::{
        config_file::{self, ConfigFile},
        launch::{self, StopSignals},
    },
};

const START_FAILED: &str = "failed to start the daemon";
const BOOTSTRAP_FAILED: &str = "failed to bootstrap the cluster";

const DEFAULT_DATA_DIR: &str = "/var/lib/quorate";

/// The cluster's DNS domain.
const CLUSTER_DOMAIN: &str = "cluster.local";

pub(crate) fn up(global: &Global, arguments: Up) -> Result<(), CliError> {
    init_logging(&arguments.node)?;
    let named = global.context();
    let passphrase = daemon_passphrase(&arguments.node, false)?;
    let settings = Settings { passphrase, ..bootstrap_settings(arguments)? };
    if !daemon::contains_node(&settings.data) {
        // Check the config file before bootstrapping, or the new administrator key could be lost. A
        // restart does not need the file.
        let config = Config::read(&config_path()?).map_err(|error| error.to_api_error(START_FAILED))?;
        if named.is_none() && settings.data == Path::new(DEFAULT_DATA_DIR) {
            refuse_beside_compose_file(&config)?;
        }
    }
    let data = settings.data.clone();
    launch::run(settings, |settings| {
        run(async |shutdown| {
            let save = |bootstrapped| save_current_context(&config_path()?, named, &bootstrapped);
            Ok(daemon::up(settings, Box::new(save), shutdown).await?)
        })
    })
    .map_err(|failure| if daemon::has_left(&data) { CliError::NodeLeft(Box::new(failure)) } else { failure })
}

/// Fails if the user manages a cluster, and so most likely means to deploy to it.
fn refuse_beside_compose_file(config: &Config) -> Result<(), CliError> {
    let (Some(context), Some(file)) = (&config.current, compose::file_in_working_directory()) else { return Ok(()) };
    let because =
        format!("it would create a new cluster and leave context `{context}`, although {} is here", file.display());
    let hint = "`quorate compose up` deploys that file; to create a cluster, name its context with --context";
    Err(CliError::usage("refusing to run `quorate up`", because, hint))
}

fn config_path() -> Result<PathBuf, ApiError> {
    config::path().map_err(|error| error.to_api_error(START_FAILED))
}

pub(crate) fn join(arguments: Join) -> Result<(), CliError> {
    init_logging(&arguments.node.parsed)?;
    let passphrase = daemon_passphrase(&arguments.node.parsed, arguments.fresh && !launch::is_restarted())?;
    let settings = Settings { witness: arguments.witness, passphrase, ..settings(arguments.node.parsed)? };
    let (token, fresh) = (arguments.token, arguments.fresh);
    launch::run(settings, |settings| {
        run(async |shutdown| {
            if !launch::is_restarted() {
                return Ok(daemon::join(settings, &token, fresh, shutdown).await?);
            }
            // The node has joined. `--fresh` would discard it, and the token may name a retired CA.
            let resumed = setup::resume(settings, shutdown).await;
            resumed.map_err(|(ResumeError::NotANode(error) | ResumeError::Failed(error))| CliError::from(error))
        })
    })
}

/// Initializes logging to stderr.
pub(super) fn init_logging(node: &Node) -> Result<(), CliError> {
    init_log(&node.log, node.log_format)
}

/// Initializes logging to stderr with the values of the two flags.
pub(super) fn init_log(filter: &str, format: LogFormat) -> Result<(), CliError> {
    // A failure to write would be reported on stderr too, which panics if that is closed or full.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    let log = log.with_env_filter(parse_log_filter(filter)?);
    let limit = RaftWarningLimit::default();
    match format {
        LogFormat::Text => {
            // The fields are escaped, not the stream, which also carries the colors of the levels.
            let log = log.with_ansi(io::stderr().is_terminal()).fmt_fields(EscapedFields).with_writer(io::stderr);
            log.finish().with(limit).init();
        }
        LogFormat::Json => {
            let log = log.json().flatten_event(true).with_span_list(false).with_writer(console::stderr);
            log.finish().with(limit).init();
        }
    }
    Ok(())
}

/// Parses the value of `--log`.
pub(super) fn parse_log_filter(filter: &str) -> Result<EnvFilter, CliError> {
    log_filter(filter).map_err(|error| {
        CliError::usage(
            START_FAILED,
            format!("invalid log filter `{filter}`: {error}"),
            "use error, warn, info, debug or trace, optionally per module: info,quorate_raft=debug",
        )
    })
}

/// Builds the log filter from the user's directives, and silences warnings about abandoned writes.
fn log_filter(filter: &str) -> Result<EnvFilter, ParseError> {
    Ok(EnvFilter::try_new(filter)?.add_directive(daemon::OPENRAFT_LOG_FILTER.parse()?))
}

/// Builds the daemon's settings, including those that apply only at cluster bootstrap.
pub(super) fn bootstrap_settings(arguments: Up) -> Result<Settings, CliError> {
    let mut settings = settings(arguments.node)?;
    settings.service_range = arguments.service_range;
    settings.pod_range = arguments.pod_range;
    settings.ipv6 = match (arguments.ipv6_service_range, arguments.ipv6_pod_range) {
        (Some(services), Some(pods)) => Some(Ipv6Ranges { services, pods }),
        (None, None) => None,
        _ => {
            let error = ApiError::new(Reason::Invalid, "failed to configure dual stack", "only one IPv6 range is set");
            return Err(error.hint("set both --ipv6-service-range and --ipv6-pod-range, or neither").into());
        }
    };
    settings.max_voters = arguments.max_voters;
    Ok(settings)
}

/// Returns the path of this machine's daemon socket. An unusable config file counts as empty,
/// because the daemon and `quorate doctor` report it.
pub(crate) fn local_socket() -> PathBuf {
    let is_configured = Path::new(config_file::DEFAULT_PATH).exists();
    let flags = is_configured.then(|| ConfigFile::read(None)?.resolve(&FlagValues::new())).and_then(Result::ok);
    flags.map_or_else(|| PathBuf::from(socket_url::DAEMON_SOCKET), |flags| socket(&flags.node))
}

fn socket(node: &Node) -> PathBuf {
    if node.simulated { node.data_dir.join("api.sock") } else { PathBuf::from(socket_url::DAEMON_SOCKET) }
}

/// Replaces the IPv6 wildcard by that of IPv4 if the kernel has no IPv6.
fn supported_listen_address(listen: SocketAddr) -> SocketAddr {
    let lacks_ipv6 = listen.ip() == Ipv6Addr::UNSPECIFIED && UdpSocket::bind((listen.ip(), 0)).is_err();
    if lacks_ipv6 { (Ipv4Addr::UNSPECIFIED, listen.port()).into() } else { listen }
}

fn settings(node: Node) -> Result<Settings, CliError> {
    let socket = socket(&node);
    let ingress_arguments = ingress_arguments(&node);
    let engine =
        if node.simulated { Engine::Simulated } else { Engine::Host(Box::new(runtime_settings(node.containers)?)) };
    Ok(Settings {
        data: node.data_dir,
        kubelet_dir: node.kubelet_dir,
        allow_upgrades: node.allow_upgrades,
        allowed_unsafe_sysctls: node.allowed_unsafe_sysctls,
        listen: supported_listen_address(node.listen),
        advertise: node.advertise,
        tls_names: node.tls_san,
        peers: node.peer,
        name: node.name,
        engine,
        pod_network: pod_network_mode(node.pod_network),
        service_range: quorate_args::SERVICES,
        pod_range: quorate_args::PODS,
        ipv6: None,
        zone: CLUSTER_DOMAIN.to_owned(),
        max_voters: MAX_VOTERS,
        witness: false,
        autolock: node.autolock,
        passphrase: None,
        socket,
        frontend: Some(quorate_remote::commands::dashboard::frontend()),
        view_filter: None,
        ingress_arguments,
        owns_process: true,
    })
}

const fn pod_network_mode(mode: PodNetwork) -> PodNetworkMode {
    match mode {
        PodNetwork::Tunnel => PodNetworkMode::Tunnel,
        PodNetwork::Direct => PodNetworkMode::Direct,
        PodNetwork::Relay => PodNetworkMode::Relay,
    }
}

pub(super) const fn runtime_kind(name: RuntimeName) -> RuntimeKind {
    match name {
        RuntimeName::Docker => RuntimeKind::Docker,
        RuntimeName::Native => RuntimeKind::Native,
    }
}

fn runtime_settings(options: RuntimeOptions) -> Result<RuntimeSettings, CliError> {
    Ok(RuntimeSettings {
        requested: options.runtime.map(runtime_kind),
        docker_socket: engine_socket(&options.docker)?,
        oci_runtime: options.oci_runtime,
        handlers: options.runtime_handler.into_iter().map(|handler| (handler.name, handler.program)).collect(),
        run_dir: options.runtime_dir,
        cgroup_parent: options.cgroup_parent,
        registries: Path::new(config_file::DEFAULT_PATH).with_file_name(REGISTRIES_FILE),
    })
}

/// Builds the settings of a daemon that reads a config file. Its registry settings are beside that.
pub(super) fn file_settings(file: &ConfigFile, flags: Up) -> Result<Settings, CliError> {
    let mut settings = bootstrap_settings(flags)?;
    if let Engine::Host(runtime) = &mut settings.engine {
        runtime.registries = std::path::absolute(file.path())?.with_file_name(REGISTRIES_FILE);
    }
    Ok(settings)
}

/// Returns the arguments that run the Ingress proxy with the daemon's log settings.
fn ingress_arguments(node: &Node) -> Vec<String> {
    let format = match node.log_format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    };
    vec!["ingress-proxy".to_owned(), format!("--log={}", node.log), format!("--log-format={format}")]
}

fn engine_socket(url: &str) -> Result<PathBuf, CliError> {
    match socket_url::path(url) {
        Some(path) => Ok(path.to_owned()),
        None => Err(CliError::usage(
            START_FAILED,
            format!("invalid Docker Engine socket `{url}`"),
            "use --docker unix:///var/run/docker.sock",
        )),
    }
}

/// Runs the daemon until it exits. SIGINT and SIGTERM start a graceful shutdown.
pub(super) fn run(daemon: impl AsyncFnOnce(CancellationToken) -> Result<(), CliError>) -> Result<(), CliError> {
    rlimit::raise_nofile_limit();
    rlimit::raise_nproc_limit();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = tokio_runtime::runtime(cores)
        .map_err(|error| CliError::usage(START_FAILED, error.to_string(), "correct or unset TOKIO_WORKER_THREADS"))?;
    let result: Result<(), CliError> = runtime.block_on(async {
        let shutdown = CancellationToken::new();
        // The handler outlives `shutdown`, because a signal also cancels a restart that has begun.
        let (tasks, exited) = (TaskTracker::new(), CancellationToken::new());
        let handler = StopSignals::listen()?.cancel_on_stop(shutdown.clone());
        tasks.spawn(exited.clone().run_until_cancelled_owned(handler));
        let result = daemon(shutdown.clone()).await;
        shutdown.cancel();
        exited.cancel();
        tasks.close();
        tasks.wait().await;
        result
    });
    tokio_runtime::shutdown(runtime);
    result
}

/// Saves a new cluster's administrator context and makes it current. Picks an unused name if none
/// is given.
pub(super) fn save_current_context(
    path: &Path,
    named: Option<&str>,
    bootstrapped: &BootstrapCredentials,
) -> Result<(), ApiError> {
    let entered =
        Config::update(path, |config| config.add_current(named, admin_context(bootstrapped), BOOTSTRAP_FAILED));
    let name = entered.map_err(|error| error.to_api_error(BOOTSTRAP_FAILED))??;
    tracing::info!(context = name, "bootstrapped a cluster and saved its administrator context as the current context");
    Ok(())
}

fn admin_context(bootstrapped: &BootstrapCredentials) -> Context {
    Context {
        endpoints: bootstrapped.endpoints.iter().map(ToString::to_string).collect(),
        cluster: bootstrapped.cluster.to_string(),
        identity: bootstrapped.administrator.to_pem().to_string(),
        namespace: None,
    }
}

/// Saves the administrator context of a restored cluster. Makes it current only if no context is
/// current.
pub(crate) fn save_context(path: &Path, name: &str, bootstrapped: &BootstrapCredentials) -> Result<(), ApiError> {
    let saved = Config::update(path, |config| config.add(name, admin_context(bootstrapped), BOOTSTRAP_FAILED));
    saved.map_err(|error| error.to_api_error(BOOTSTRAP_FAILED))??;
    tracing::info!(context = name, "bootstrapped a cluster and saved its administrator context");
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_client::testing::fake_signer::FakeSigner;
    use quorate_mesh::UserIdentity;

    use super::*;

    #[test]
    fn log_filter_silences_abandoned_write_warnings() {
        let directives = log_filter("info").unwrap().to_string();
        assert!(directives.contains("info") && directives.contains(daemon::OPENRAFT_LOG_FILTER), "{directives}");
    }

    #[test]
    fn bootstrap_makes_the_new_context_current() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let dead = Context { cluster: "another".to_owned(), ..FakeSigner::new(true).context() };
        let contexts = [("default".to_owned(), dead.clone())].into();
        Config { current: Some("default".to_owned()), contexts }.write(&path).unwrap();
        let bootstrap = |named| {
            let administrator = UserIdentity::from_pem(&FakeSigner::new(true).context().identity).unwrap();
            let bootstrapped =
                BootstrapCredentials { cluster: administrator.cluster, endpoints: Vec::new(), administrator };
            save_current_context(&path, named, &bootstrapped).map(|()| Config::read(&path).unwrap())
        };

        let config = bootstrap(None).unwrap();
        assert_eq!((config.current.as_deref(), &config.contexts["default"]), (Some("default-2"), &dead));
        assert_eq!(bootstrap(Some("shop")).unwrap().current.as_deref(), Some("shop"));
        assert!(bootstrap(Some("default")).is_err(), "the requested name is already in use");
    }
}
