//! Worker pool: a child process of the benchmark that runs many worker daemons on one runtime.
//!
//! Each worker has its own identity, port, data directory and connections.

use std::{path::Path, process::ExitCode, sync::LazyLock, time::Duration};

use futures_util::{TryStreamExt as _, stream::FuturesUnordered};
use quorate_node::daemon::{self, Engine, PodNetworkMode, Settings, rlimit, tokio_runtime};
use quorate_objects::{
    kinds::{NODES, PODS, SERVICES},
    node_role::{NodeRole, ROLE_LABEL},
};
use quorate_options::voters::MAX_VOTERS;
use quorate_proto::kv::{key::Key, txn::Document};
use quorate_tests::{error::BoxError, progress::print_progress, seeds};
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::{POD_RANGE, worker_name, worker_port};

/// The first argument of a pool. `DIRECTORY TOKEN FIRST END` follow.
pub(crate) const SUBCOMMAND: &str = "worker-pool";

/// Number of joins in flight per pool. Concurrent joins conflict on the next free pod range, and a
/// member accepts 32 from one address.
const CONCURRENT_JOINS: usize = 2;
const JOIN_ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the workers until the process is killed, or one of them fails.
pub(crate) fn main(arguments: &[String]) -> ExitCode {
    if let Err(error) = run(arguments) {
        print_progress(&format!("error: the worker pool stopped\n  because: {error}"));
    }
    ExitCode::FAILURE
}

fn run(arguments: &[String]) -> Result<(), BoxError> {
    let [directory, token, first, end] = arguments else { return Err("expected DIRECTORY TOKEN FIRST END".into()) };
    seeds::init_logging();
    rlimit::raise_nofile_limit();
    let runtime = tokio_runtime::runtime(std::thread::available_parallelism()?.get())?;
    let joins = Semaphore::new(CONCURRENT_JOINS);
    let workers = (first.parse()?..end.parse()?).map(|index| run_worker(Path::new(directory), index, token, &joins));
    let result = runtime.block_on(workers.collect::<FuturesUnordered<_>>().try_collect());
    tokio_runtime::shutdown(runtime);
    result
}

async fn run_worker(directory: &Path, index: usize, token: &str, joins: &Semaphore) -> Result<(), BoxError> {
    let settings = settings(directory, index)?;
    for _ in 0..JOIN_ATTEMPTS {
        let permit = joins.acquire().await?;
        let release_when_joined = async {
            while !daemon::contains_node(&settings.data) {
                sleep(POLL_INTERVAL).await;
            }
            drop(permit);
            std::future::pending().await
        };
        let daemon = daemon::join(settings.clone(), token, false, CancellationToken::new());
        let result = tokio::select! {
            result = daemon => result,
            never = release_when_joined => never,
        };
        print_progress(&format!("worker {} stopped: {result:?}", worker_name(index)));
        if daemon::contains_node(&settings.data) {
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    Err(format!("worker {} failed", worker_name(index)).into())
}

fn settings(directory: &Path, index: usize) -> Result<Settings, BoxError> {
    let data = directory.join(worker_name(index));
    Ok(Settings {
        socket: data.join("api.sock"),
        kubelet_dir: data.join("kubelet"),
        data,
        allow_upgrades: false,
        allowed_unsafe_sysctls: Vec::new(),
        listen: ([127, 0, 0, 1], worker_port(index)?).into(),
        advertise: Vec::new(),
        tls_names: Vec::new(),
        peers: Vec::new(),
        name: Some(worker_name(index)),
        engine: Engine::Simulated,
        pod_network: PodNetworkMode::default(),
        // A joining node replaces the cluster-wide settings with those in its grant.
        service_range: "10.213.0.0/16".parse()?,
        pod_range: POD_RANGE.parse()?,
        ipv6: None,
        zone: "cluster.local".to_owned(),
        max_voters: MAX_VOTERS,
        witness: false,
        autolock: false,
        passphrase: None,
        frontend: None,
        view_filter: Some(is_needed_without_routing),
        ingress_arguments: Vec::new(),
        owns_process: false,
    })
}

/// Drops the objects from which a worker derives its routes and DNS records. Real workers do that on
/// their own cores, and a thousand of them would starve the members here.
fn is_needed_without_routing(key: &Key, document: &Document) -> bool {
    static WORKER_LABEL: LazyLock<String> = LazyLock::new(|| format!(r#""{ROLE_LABEL}":"{}""#, NodeRole::Worker));
    let is_worker = || str::from_utf8(&document.0).is_ok_and(|text| text.contains(&*WORKER_LABEL));
    !(PODS.matches_key(key) || SERVICES.matches_key(key) || NODES.matches_key(key) && is_worker())
}
