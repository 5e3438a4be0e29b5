//! The start of a worker.

use std::sync::Arc;

use quorate_proto::error::ApiError;
use quorate_state::data_dir::{DataDirError, NodeRecord};

use super::{Clients, Running};
use crate::{
    daemon::{
        Daemon, NOT_STARTED, credentials::Keys, sealed_files::SealedFiles, shutdown::ShutdownHandles, startup_error,
    },
    node::NodeDeps,
    server::quic::NodeServices,
    worker::{Worker, WorkerDeps},
};

pub(super) fn start(
    daemon: &Daemon,
    record: &mut NodeRecord,
    deps: NodeDeps,
    handles: &ShutdownHandles,
) -> Result<Running, ApiError> {
    let failed = |error: DataDirError| error.to_api_error(NOT_STARTED);
    if record.has_store {
        tracing::info!("deleting the store, because this node has been demoted");
        daemon.data_dir.remove_store().map_err(failed)?;
        record.has_store = false;
        daemon.data_dir.save_record(record).map_err(failed)?;
    }
    let keys = daemon.data_dir.cluster_keys().map_err(failed)?;
    let files = Arc::new(SealedFiles::new(Arc::clone(&daemon.data_dir), keys, Arc::clone(&daemon.random)));
    let seeds = record.peers.iter().map(|peer| peer.node).collect();
    let filter = daemon.settings.view_filter;
    let storage = filter.is_none().then(|| Arc::clone(&files) as _);
    let worker =
        Worker::start(deps, WorkerDeps { seeds, storage, filter }, &handles.runner.tracker, &handles.runner.shutdown);
    let Worker { services, snapshots, upstream, member_state, rejected, agent, .. } =
        worker.map_err(|error| startup_error(&error))?;
    Ok(Running {
        snapshots,
        upstream,
        member_state,
        rejected,
        agent,
        reports: services.reports.clone(),
        clients: Clients::Gateway(Box::new(services.limited.clone())),
        services: NodeServices::Worker(Box::new(services)),
        keys: Keys::Worker(files),
        replica: None,
    })
}
