//! The start of a member or witness: its store, and the tasks that need the store or the keys.

use std::{sync::Arc, time::Duration};

use quorate_audit_log::AuditLog;
use quorate_fs::if_exists;
use quorate_keys::sealer::SecretSealer;
use quorate_membership::join_approval::JoinApprover;
use quorate_mesh::Mesh;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::cluster::NodeRole,
};
use quorate_raft::{BALLAST, Config as StoreConfig, Fault, OpenError, Storage, Store, Timing};
use quorate_recovery::{scheduled_backup, volume_adoption};
use quorate_state::data_dir::NodeRecord;
use quorate_task::Runner;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use super::{Clients, DeferredComponents, LaunchError, Running};
use crate::{
    daemon::{
        Daemon, NOT_STARTED,
        credentials::Keys,
        degraded::stale_epoch::EpochMonitor,
        erasure, fatal_error,
        initial_state::{bootstrap_store, clean_up_former_members},
        named_certificates::NamedCertificateLoader,
        serving_certificate::ServingCertificate,
        shutdown::ShutdownHandles,
        startup_error,
    },
    local::oidc_keys,
    node::{Node, NodeDeps, Replica},
    peer::raft_transport::RaftNetwork,
    server::{
        gateway::TunnelServer, https::HttpsServer, limited_api::LimitedApi, quic::NodeServices, unix_socket,
        worker_certificates::WorkerCertificates,
    },
};

/// Time within which a store usually opens. Local requests wait this long before they are rejected.
const OPEN_GRACE_PERIOD: Duration = Duration::from_secs(1);

impl From<OpenError> for LaunchError {
    fn from(error: OpenError) -> Self {
        match error {
            error if error.is_corruption() => Self::Corrupt(chain(&error)),
            OpenError::NewerFormat { .. } => Self::Failed(startup_error(&error).hint(
                "the data is intact: start the newer version again; to downgrade, see docs/reference/upgrades.md",
            )),
            OpenError::UnreleasedFormat { .. } => Self::Failed(
                startup_error(&error).hint("the data is intact: release 0.5.0 converts it when it starts on it once"),
            ),
            error => Self::Failed(startup_error(&error)),
        }
    }
}

/// Rejects local requests with an explanation while the store is slow to open. Runs until it is
/// dropped.
async fn reject_while_opening(listener: &UnixListener) -> ApiError {
    tokio::time::sleep(OPEN_GRACE_PERIOD).await;
    let because = "the node is starting and still opening its store; after an unclean shutdown it verifies all data \
        first";
    let error = ApiError::new(Reason::Unavailable, "failed to handle the request", because);
    unix_socket::reject_all(listener, error.hint("see the daemon log for progress")).await
}

/// Waits until the store is open. Shutdown does not wait for a slow open, because the next start
/// reads the store again.
async fn wait_for_store<T>(
    opening: impl Future<Output = Result<T, OpenError>>,
    listener: &UnixListener,
    shutdown: &CancellationToken,
) -> Result<T, LaunchError> {
    let stopped = async {
        shutdown.cancelled().await;
        // Wait briefly, so that a store that is almost open can be closed cleanly.
        tokio::time::sleep(OPEN_GRACE_PERIOD).await;
    };
    tokio::select! {
        biased;
        opened = opening => Ok(opened?),
        error = Box::pin(reject_while_opening(listener)) => Err(error.into()),
        () = stopped => Err(LaunchError::Stopped),
    }
}

pub(super) async fn start(
    daemon: &Daemon,
    record: &mut NodeRecord,
    deps: NodeDeps,
    (mesh, deferred, socket): (&Mesh, &DeferredComponents, &UnixListener),
    handles: &ShutdownHandles,
    shutdown: &CancellationToken,
) -> Result<Running, LaunchError> {
    let Runner { tracker: tasks, shutdown: stop, .. } = &handles.runner;
    let (local, links, simulated) = (deps.local.clone(), Arc::clone(&deps.links), deps.simulated);
    let keys = daemon.data_dir.cluster_keys().map_err(|error| error.to_api_error(NOT_STARTED))?;
    let sealer =
        SecretSealer::with_keys(&keys, Arc::clone(&daemon.random)).ok_or_else(|| fatal_error("the node has no key"))?;
    // A promoted worker leaves its local copy behind.
    if_exists(std::fs::remove_dir_all(daemon.data_dir.view())).map_err(|error| startup_error(&error))?;
    quorate_launcher::Installation::new(daemon.data_dir.path())
        .check_store_format(quorate_raft::STORE_FORMAT)
        .map_err(|error| startup_error(&error))?;
    let node = local.node;
    let config = StoreConfig {
        ballast: BALLAST,
        clock: Some(Arc::clone(&daemon.clock)),
        task_registry: handles.runner.registry.clone(),
        ..StoreConfig::new(record.cluster.cluster_id, node, Timing::QUICK)
    };
    let opening = Store::open(
        config,
        Storage::Disk(daemon.data_dir.store()),
        Arc::new(RaftNetwork::new(Arc::clone(&links))),
        Arc::clone(&daemon.random),
        tasks.clone(),
        stop.clone(),
    );
    let store = wait_for_store(opening, socket, shutdown).await?;
    if handles.store.set(store.clone()).is_err() {
        return Err(fatal_error("the store was opened twice").into());
    }
    if !record.has_store {
        record.has_store = true;
        daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))?;
    }
    bootstrap_store(daemon, record, node, &store).await?;
    Box::pin(clean_up_former_members(daemon, record, node, &store, &sealer)).await?;

    let is_witness = mesh.identity().role == NodeRole::Witness;
    let backups = (!is_witness).then(|| daemon.data_dir.backups());
    let replica = Replica { store: store.clone(), sealer: sealer.clone(), is_witness, backups };
    let running = Node::start(deps, replica, tasks, stop).map_err(|error| {
        // The failure may come from reading corrupt data.
        let corruption = store.fault().filter(Fault::is_data_loss);
        corruption
            .map_or_else(|| LaunchError::Failed(startup_error(&error)), |fault| LaunchError::Corrupt(fault.to_string()))
    })?;
    let eraser = erasure::Eraser::new(store.clone(), running.snapshots.clone(), Arc::clone(&daemon.data_dir));
    handles.runner.spawn("erasure", eraser);
    let (keys, clients) = if is_witness {
        let Node { snapshots, upstream, member_state, .. } = running.clone();
        let cluster = record.cluster.cluster_id;
        (
            Keys::Witness,
            Clients::Gateway(Box::new(LimitedApi {
                local,
                cluster,
                simulated,
                snapshots,
                upstream,
                member_state,
                links,
                self_test: running.services.self_test.clone(),
                task_registry: handles.runner.registry.clone(),
            })),
        )
    } else {
        let clients = start_member_tasks(daemon, record, &running, &sealer, (mesh, deferred), handles);
        (Keys::Member(sealer, Arc::new(running.objects.clone())), clients)
    };
    let Node { services, snapshots, objects, upstream, member_state, rejected, agent, .. } = running;
    Ok(Running {
        snapshots,
        upstream,
        member_state,
        rejected,
        agent,
        reports: services.reports.clone(),
        services: NodeServices::Replica(Box::new(services)),
        keys,
        replica: Some((store, EpochMonitor::new(mesh, objects, Arc::clone(&daemon.random)))),
        clients,
    })
}

/// Starts the tasks that a witness lacks.
fn start_member_tasks(
    daemon: &Daemon,
    record: &NodeRecord,
    node: &Node,
    sealer: &SecretSealer,
    (mesh, deferred): (&Mesh, &DeferredComponents),
    handles: &ShutdownHandles,
) -> Clients {
    let runner = &handles.runner;
    let (Daemon { data_dir, clock, random, .. }, Node { services, snapshots, objects, .. }) = (daemon, node);
    let adoption = volume_adoption::VolumeAdoption {
        own: mesh.node(),
        data_dir: data_dir.path().to_owned(),
        objects: objects.clone(),
        random: Arc::clone(random),
    };
    runner.spawn("volume_adoption", adoption);
    let audit_log =
        AuditLog::new(data_dir.path().join("audit"), snapshots.clone(), Arc::clone(clock), Arc::clone(random));
    audit_log.start(runner, Arc::new(objects.clone()));
    services.api.access().enable_audit(audit_log);
    runner.spawn(
        // The task fails if a member cannot fetch the keys of the [identity provider](security.md#outages).
        // Manual: problems/tasks
        "oidc_keys",
        oidc_keys::KeyRefresh { api: services.api.clone(), snapshots: snapshots.clone(), seen: None },
    );
    let backups = scheduled_backup::ScheduledBackups {
        store: services.store.clone(),
        sealer: sealer.clone(),
        snapshots: snapshots.clone(),
        directory: data_dir.backups(),
        clock: Arc::clone(clock),
        shutdown: runner.shutdown.clone(),
        seen: None,
    };
    runner.spawn("scheduled_backup", backups);
    let tls = mesh.https();
    let certificate = ServingCertificate::new(daemon, record, tls.clone(), sealer.clone(), snapshots.clone());
    runner.spawn("serving_certificate", certificate);
    let loader = NamedCertificateLoader::new(&record.cluster.zone, tls.clone(), snapshots.clone(), Arc::clone(clock));
    // The task fails if one of [your own certificates](security.md#your-own-certificate) is missing, invalid or
    // expired.
    // Manual: problems/tasks
    runner.spawn("api_certificates", loader);
    let approver = JoinApprover::new(
        Arc::new(objects.clone()),
        services.store.status(),
        sealer.clone(),
        record.epoch,
        Arc::clone(clock),
        Arc::clone(random),
    );
    let certificates = WorkerCertificates::new(tls.clone(), sealer.clone(), Arc::clone(clock), Arc::clone(random));
    let (pods, range, clock, random) =
        (services.pods.clone(), record.cluster.service_range, Arc::clone(clock), Arc::clone(random));
    let https_server =
        move || HttpsServer::new(tls.clone(), pods.clone(), range, Arc::clone(&clock), Arc::clone(&random));
    let https = https_server().with_frontend(daemon.settings.frontend.clone());
    let tunnels = TunnelServer { mesh: mesh.downgrade(), https, certificates, shutdown: runner.shutdown.clone() };
    let is_first = services.tunnels.set(tunnels).is_ok() & deferred.approver.set(approver).is_ok();
    debug_assert!(is_first, "each slot is set exactly once");
    Clients::Api(Box::new(services.clone()), Box::new(https_server))
}

#[cfg(test)]
mod tests {
    use quorate_peer as peer;
    use quorate_proto::{
        codec::cap,
        rpc::{Request, Response},
    };
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_are_rejected_while_store_opens_slowly() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        let listener = unix_socket::bind(&path).unwrap();
        let request = async {
            let mut stream = UnixStream::connect(&path).await.unwrap();
            peer::send(&mut stream, &Request::Endpoints, cap::API).await.unwrap();
            peer::receive::<Response>(&mut stream, cap::API).await.unwrap()
        };
        let response = tokio::select! {
            response = request => response,
            error = reject_while_opening(&listener) => panic!("the rejection loop exited: {error}"),
        };
        let is_expected = |error: &ApiError| error.because.contains("still opening its store");
        assert!(matches!(&response, Response::Error(error) if is_expected(error)), "{response:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_does_not_wait_for_slow_store_open() {
        let directory = tempfile::tempdir().unwrap();
        let listener = unix_socket::bind(&directory.path().join("api.sock")).unwrap();
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        let quick = async {
            tokio::time::sleep(OPEN_GRACE_PERIOD / 2).await;
            Ok("open")
        };
        assert!(
            matches!(wait_for_store(quick, &listener, &shutdown).await, Ok("open")),
            "a store that opens quickly must be returned so that it is closed"
        );
        let slow = std::future::pending::<Result<(), OpenError>>();
        assert!(matches!(wait_for_store(slow, &listener, &shutdown).await, Err(LaunchError::Stopped)));
    }

    #[test]
    fn newer_store_format_is_not_reported_as_corruption() {
        let source = std::io::Error::new(std::io::ErrorKind::Unsupported, "data format 9 is not supported");
        let newer = OpenError::NewerFormat { path: "/data/store".into(), source };
        let LaunchError::Failed(error) = LaunchError::from(newer) else {
            panic!("a newer format must not be reported as corruption")
        };
        assert!(error.because.ends_with("run that version: data format 9 is not supported"), "{error}");
        assert!(error.hint.is_some_and(|hint| hint.starts_with("the data is intact")));
    }
}
