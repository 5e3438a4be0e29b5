//! Finds the containers that Docker runs on the host paths of this node's Compose pods.
//!
//! Docker restarts a stopped container with `restart: always` when the machine boots, and a lock file does not keep
//! two databases in different containers from corrupting one directory.
//!
//! Invariant: the engine is queried only while a Compose pod writes to a host path, and is never started.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_docker::{Docker, maintenance::ForeignMount};
use quorate_objects::{
    compose::{PROJECT_LABEL, dns_label},
    host_paths::{WrittenPath, share_data, written_paths},
    node_fault::NodeFault,
    object::Object,
    pod::run_state,
    snapshot::Snapshot,
};
use quorate_proto::limits::backoff::Backoff;
use quorate_runtime::{RuntimeError, host::blocking};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};

/// Interval between two checks of all pods.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Maximum number of conflicts that a message names.
const MAX_NAMED_CONFLICTS: usize = 3;

/// The machine's Docker Engine, which need not exist.
#[derive(Debug, Clone)]
pub struct DockerWriters {
    pub(crate) engine: Arc<Docker>,
    pub(crate) socket: PathBuf,
    /// Whether the engine runs the node's pods, so that it is started anyway.
    pub(crate) is_runtime: bool,
}

/// A host path that a Compose pod writes to.
struct ServicePath {
    project: String,
    written: WrittenPath,
}

/// Keeps [`NodeFault::HostPathConflict`] current.
pub(crate) struct ConflictMonitor {
    pub(crate) writers: DockerWriters,
    pub(crate) node: String,
    pub(crate) snapshots: Snapshots,
    pub(crate) faults: NodeFaults,
}

impl Task for ConflictMonitor {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const RETRY: Backoff = Backoff::fixed(CHECK_INTERVAL);

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let paths = paths_in_use(&snapshot, &self.node);
        drop(snapshot);
        let message = self.writers.find_conflicts(paths, |_, _| true).await.map_err(TaskError::new)?;
        self.faults.set(NodeFault::HostPathConflict, message);
        Ok(Next::After(CHECK_INTERVAL))
    }
}

impl DockerWriters {
    /// Fails if Docker Compose runs one of the pod's own services on the same data. Other services may share a
    /// directory on purpose, so they do not hold the pod back.
    pub(crate) async fn check_start(&self, pod: &Object) -> Result<(), RuntimeError> {
        match self.find_conflicts(service_paths(pod), is_same_service).await {
            Ok(None) => Ok(()),
            Ok(Some(message)) => {
                let because = format!("{message}; {}", NodeFault::HostPathConflict.hint());
                Err(RuntimeError::host("Docker runs the same service", because))
            }
            // A native node's pods must not depend on a working engine. The periodic check reports the failure.
            Err(error) => {
                tracing::warn!(%error, "failed to check whether Docker's containers use a pod's host paths");
                Ok(())
            }
        }
    }

    async fn find_conflicts(
        &self,
        paths: Vec<ServicePath>,
        is_relevant: fn(&ServicePath, &ForeignMount) -> bool,
    ) -> Result<Option<String>, RuntimeError> {
        if paths.is_empty() {
            return Ok(None);
        }
        let socket = self.socket.clone();
        if !self.is_runtime && !blocking(move || is_engine_running(&socket)).await? {
            return Ok(None);
        }
        let mounts = self.engine.foreign_mounts().await?;
        blocking(move || Ok(describe_conflicts(&paths, &mounts, is_relevant))).await
    }
}

fn service_paths(pod: &Object) -> Vec<ServicePath> {
    let Some(project) = pod.label(PROJECT_LABEL) else { return Vec::new() };
    let paths = written_paths(pod.unparsed().as_pod().spec());
    paths.into_iter().map(|written| ServicePath { project: project.to_owned(), written }).collect()
}

/// Returns the paths of the node's containers that run or wait to start. A stopped one leaves its data to Docker.
fn paths_in_use(snapshot: &Snapshot, node: &str) -> Vec<ServicePath> {
    let mut paths = Vec::new();
    for stored in snapshot.pods_on_node(node).filter(|stored| !stored.object.as_pod().is_finished()) {
        let pod = stored.object.unparsed();
        let has_ended = |path: &ServicePath| {
            let mut statuses = pod.as_pod().status().container_statuses();
            let own = statuses.find(|it| it.name() == Some(path.written.container.as_str()));
            own.is_some_and(|it| it.state().terminated().is_some() || run_state::is_container_stopped(it))
        };
        paths.extend(service_paths(&pod).into_iter().filter(|path| !has_ended(path)));
    }
    paths
}

fn is_same_service(path: &ServicePath, mount: &ForeignMount) -> bool {
    let is_named = |label: Option<&str>, name: &str| label.is_some_and(|label| dns_label(label) == name);
    is_named(mount.compose_project.as_deref(), &path.project)
        && is_named(mount.compose_service.as_deref(), &path.written.container)
}

/// Returns whether the machine's engine runs, without connecting to it. A connection to a socket that systemd holds
/// would start the engine, and its containers with it. Blocks.
fn is_engine_running(socket: &Path) -> Result<bool, RuntimeError> {
    if !socket.exists() {
        return Ok(false);
    }
    let processes = procfs::process::all_processes();
    let processes = processes.map_err(|error| RuntimeError::host("failed to list the processes", error))?;
    // A process may end meanwhile. A rootless engine has another socket.
    Ok(processes.flatten().any(|process| {
        process.uid().is_ok_and(|uid| uid == 0) && process.stat().is_ok_and(|stat| stat.comm == "dockerd")
    }))
}

/// Returns the message of the fault, in an order that does not depend on the engine's. Blocks.
fn describe_conflicts(
    paths: &[ServicePath],
    mounts: &[ForeignMount],
    is_relevant: fn(&ServicePath, &ForeignMount) -> bool,
) -> Option<String> {
    // A path that does not exist yet has no link to resolve.
    let resolve = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mut conflicts = BTreeSet::new();
    for own in paths {
        let resolved = resolve(&own.written.path);
        for mount in mounts.iter().filter(|mount| is_relevant(own, mount)) {
            if share_data(&resolved, &resolve(&mount.source)) {
                conflicts.insert(format!(
                    "Docker's container {} can write to {}, which service {} of project {} uses",
                    mount.container,
                    own.written.path.display(),
                    own.written.container,
                    own.project
                ));
            }
        }
    }
    let omitted = conflicts.len().saturating_sub(MAX_NAMED_CONFLICTS);
    let mut named: Vec<String> = conflicts.into_iter().take(MAX_NAMED_CONFLICTS).collect();
    if omitted > 0 {
        named.push(format!("and {omitted} more"));
    }
    (!named.is_empty()).then(|| named.join("; "))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_writer_is_reported_but_only_the_same_service_holds_a_pod_back() {
        let directory = tempfile::tempdir().unwrap();
        let [data, link] = ["data", "link"].map(|name| directory.path().join(name));
        fs::create_dir(&data).unwrap();
        symlink(&data, &link).unwrap();
        let written = WrittenPath { container: "my-db".to_owned(), path: data.clone() };
        let paths = [ServicePath { project: "my-shop".to_owned(), written }];
        for (source, service, is_reported, holds_back) in [
            (link.as_path(), Some("my_db"), true, true),
            (directory.path(), Some("backup"), true, false),
            (data.as_path(), None, true, false),
            (Path::new("/"), Some("my_db"), false, false),
        ] {
            let mounts = [ForeignMount {
                container: "old".to_owned(),
                source: source.to_owned(),
                compose_project: Some("my_shop".to_owned()),
                compose_service: service.map(str::to_owned),
            }];
            let expected = format!(
                "Docker's container old can write to {}, which service my-db of project my-shop uses",
                data.display()
            );
            assert_eq!(describe_conflicts(&paths, &mounts, |_, _| true), is_reported.then_some(expected), "{source:?}");
            assert_eq!(describe_conflicts(&paths, &mounts, is_same_service).is_some(), holds_back, "{source:?}");
        }
    }
}
