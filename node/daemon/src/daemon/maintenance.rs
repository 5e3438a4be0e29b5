//! Machine inspection and cleanup for `quorate doctor` and `quorate reset`.
//!
//! Invariant: a reset deletes only files that a node creates, only in a directory that a node has
//! used, and only while it holds that directory's lock.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use ipnet::IpNet;
use quorate_docker::maintenance;
pub use quorate_docker::maintenance::EngineSettings;
use quorate_fs::{if_exists, list_paths};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_membership::local_addresses;
use quorate_mesh::Identity;
pub use quorate_network::host::{Blocker, ForeignRules, Requirement, Traffic, Violation};
use quorate_network::{
    PodNetwork,
    host::{self, Extent, HostConfig},
    local_route,
};
use quorate_objects::dual_stack::DualStack;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::cluster::NodeRole,
};
use quorate_state::data_dir::{self, DataDir, ORIGINAL_SYSCTLS, pods_dir};

use super::{
    BRIDGE, Engine, Settings, contains_node, kubelet_dir, network,
    runtime::{RuntimeFactory, RuntimeSettings},
    setup,
};
use crate::local::ingress;

/// The summary line of reset errors.
pub const RESET_FAILED: &str = "failed to reset this machine";

/// A network interface that leads to other machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The interface's name.
    pub name: String,
    /// The MTU in bytes.
    pub mtu: u32,
    /// Whether the default route uses it.
    pub is_default: bool,
}

/// Lists the interfaces that have an IPv4 route, except those of containers.
///
/// # Errors
/// Fails if `/proc` or `/sys` cannot be read.
pub fn routed_interfaces() -> io::Result<Vec<Interface>> {
    let table = fs::read_to_string("/proc/net/route")?;
    let routes: Vec<Vec<&str>> = table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    let mut names: Vec<&str> = routes.iter().filter_map(|route| route.first().copied()).collect();
    // Blackhole routes have `*` in place of an interface.
    names.retain(|name| *name != "*" && local_addresses::is_external(name));
    names.sort_unstable();
    names.dedup();
    let describe = |name: &str| {
        let mtu = fs::read_to_string(format!("/sys/class/net/{name}/mtu"))?.trim().parse().map_err(io::Error::other)?;
        let is_default = routes.iter().any(|route| route.starts_with(&[name, "00000000"]));
        Ok(Interface { name: name.to_owned(), mtu, is_default })
    };
    names.into_iter().map(describe).collect()
}

/// Returns the MTU that a daemon with these settings gives to new pods.
pub fn pod_mtu(settings: &Settings) -> BoxFuture<'_, u16> {
    quorate_network::pod_mtu(settings.pod_network, first_address(settings))
}

fn first_address(settings: &Settings) -> Option<IpAddr> {
    advertised_addresses(settings).first().map(SocketAddr::ip)
}

/// Returns the addresses that a daemon with these settings gives to other nodes.
#[must_use]
pub fn advertised_addresses(settings: &Settings) -> Vec<SocketAddr> {
    let peers = match (data_dir::read_record(&settings.data), Identity::load(&settings.data)) {
        (Ok(Some(record)), Ok(identity)) => record.peer_addresses(identity.node),
        // The machine is not a node yet, or its start will report the damage.
        _ => Vec::new(),
    };
    local_addresses::to_advertise(settings.listen, &settings.advertise, &peers)
}

/// Returns the name that a new node with these settings gets.
#[must_use]
pub fn new_node_name(settings: &Settings) -> String {
    settings.name.clone().unwrap_or_else(local_addresses::host_name)
}

/// Checks the host requirements of the running node, with the daemon's own checks.
///
/// # Errors
/// Fails if the node's record, or the links and routes, cannot be read.
pub fn host_violations(settings: &Settings) -> BoxFuture<'_, Result<Vec<Violation>, ApiError>> {
    Box::pin(async move {
        let what = "failed to check the host requirements";
        let record = data_dir::read_record(&settings.data).map_err(|error| error.to_api_error(what))?;
        let Some(record) = record else { return Ok(Vec::new()) };
        let mtu = pod_mtu(settings).await;
        let config = HostConfig {
            network: network::pod_network(&record),
            mode: settings.pod_network,
            mtu,
            address: first_address(settings),
        };
        host::inspect(config).await.map_err(|error| ApiError::new(Reason::Internal, what, chain(&error)))
    })
}

/// Returns the address ranges of a new cluster in each family, with the flag that selects each.
#[must_use]
pub fn address_ranges(settings: &Settings) -> Vec<(&'static str, IpNet)> {
    let dual_stack = DualStack::new(settings.service_range, settings.pod_range, settings.ipv6);
    let mut ranges = Vec::new();
    for (flag, ipv6_flag, range) in [
        ("service-range", "ipv6-service-range", settings.service_range),
        ("pod-range", "ipv6-pod-range", settings.pod_range),
    ] {
        ranges.push((flag, IpNet::V4(range)));
        ranges.extend(dual_stack.to_ipv6_network(range).map(|ipv6| (ipv6_flag, IpNet::V6(ipv6))));
    }
    ranges
}

/// Returns the network and description of a route that overlaps `range`, if there is one.
///
/// # Errors
/// Fails if the routes cannot be listed.
pub fn overlapping_route(range: IpNet) -> BoxFuture<'static, Result<Option<String>, ApiError>> {
    Box::pin(async move {
        match local_route::check(range).await {
            Ok(()) => Ok(None),
            Err(local_route::RouteError::Overlap { existing, how, .. }) => Ok(Some(format!("{existing} ({how})"))),
            Err(error) => Err(error.to_api_error()),
        }
    })
}

/// Queries the settings of the Docker Engine.
///
/// # Errors
/// Fails if the engine does not respond or cannot run pods.
pub fn engine_settings<'a>(
    settings: &'a RuntimeSettings,
    data: &'a Path,
) -> BoxFuture<'a, Result<EngineSettings, ApiError>> {
    Box::pin(async move {
        let queried = factory(settings, data).docker().engine_settings().await;
        queried.map_err(|error| error.into_api_error("failed to query the Docker Engine"))
    })
}

pub(super) fn factory(settings: &RuntimeSettings, data: &Path) -> RuntimeFactory {
    RuntimeFactory::new(settings, data, Arc::new(SystemClock::start()), Arc::new(SystemRandom))
}

/// Imports an archive into the native runtime of the node in `data`, without telling the cluster.
/// Returns the names of its images. Blocks.
///
/// # Errors
/// Fails if the archive is unreadable or invalid, or cannot be stored.
pub fn import_native_images(data: &Path, archive: &Path) -> Result<Vec<String>, ApiError> {
    let what = format!("failed to import {}", archive.display());
    let file = fs::File::open(archive).map_err(|error| ApiError::new(Reason::BadRequest, &what, error.to_string()))?;
    quorate_native::maintenance::import_images(&data_dir::native_dir(data), io::BufReader::new(file))
        .map_err(|error| error.into_api_error(what))
}

/// Returns whether a node has used this directory. Other directories are never modified, because
/// `--data-dir` may be mistyped. A reset that keeps volumes also keeps the lock file.
fn is_data_dir(data: &Path) -> bool {
    let is_interrupted =
        || ["joining.pem", "administrator.pem", "runtime.json"].iter().any(|name| data.join(name).exists());
    let has_files = || {
        contains_node(data) || pods_dir(data).is_dir() || data.join("runtime/containers").is_dir() || is_interrupted()
    };
    data.join("node.json").exists() || (data.join("lock").is_file() && has_files())
}

/// Lists the persistent volumes in a data directory by name.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn persistent_volumes(data: &Path) -> Result<Vec<String>, ApiError> {
    if !is_data_dir(data) {
        return Ok(Vec::new());
    }
    maintenance::persistent_volumes(&pods_dir(data)).map_err(|error| file_error(&pods_dir(data), &error))
}

/// Removes a stopped node's containers, mounts, routes, firewall rules and files, the images of a
/// native node, and the persistent volumes in `volumes`. `settings` must hold the cluster's address ranges. Idempotent.
///
/// # Errors
/// Fails if a daemon is running, or if a resource cannot be removed. The node's files are removed
/// last, so that the reset can be repeated.
pub fn reset<'a>(
    settings: &'a Settings,
    volumes: &'a [String],
    skip_docker: bool,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(reset_machine(settings, volumes, skip_docker))
}

async fn reset_machine(settings: &Settings, volumes: &[String], skip_docker: bool) -> Result<(), ApiError> {
    let data = &settings.data;
    let running = || {
        ApiError::new(Reason::Conflict, RESET_FAILED, "a daemon is running outside the service")
            .hint("stop the `quorate up` or `quorate join` process, then run the command again")
    };
    if std::os::unix::net::UnixStream::connect(&settings.socket).is_ok() {
        return Err(running());
    }
    let data_dir = is_data_dir(data).then(|| DataDir::open(data)).transpose();
    let data_dir = data_dir.map_err(|error| error.to_api_error(RESET_FAILED))?;
    if data_dir.is_some() {
        ingress::stop_proxies(data);
    }
    // A witness without a runtime has neither containers nor network state.
    let is_witness = setup::stored_role(data) == NodeRole::Witness;
    if let Engine::Host(runtime) = &settings.engine
        && (!is_witness || runtime.docker_socket.exists() || data_dir::native_dir(data).exists())
    {
        Box::pin(factory(runtime, data).remove_all(data_dir.is_some(), skip_docker, RESET_FAILED)).await?;
        kubelet_dir::release(&settings.kubelet_dir, data).map_err(|error| file_error(&settings.kubelet_dir, &error))?;
        // Only the cluster's ranges matter here, so the node's record may be lost.
        let network = PodNetwork {
            range: settings.pod_range,
            node_range: settings.pod_range,
            services: settings.service_range,
            dual_stack: DualStack::new(settings.service_range, settings.pod_range, settings.ipv6),
            bridge: BRIDGE.to_owned(),
            redirect_address: settings.service_range.network(),
        };
        let originals = data.join(ORIGINAL_SYSCTLS);
        let released = host::release(&network, &originals, Extent::Machine).await;
        released.map_err(|error| ApiError::new(Reason::Internal, RESET_FAILED, chain(&error)))?;
    }
    ignore_missing(&settings.socket, fs::remove_file(&settings.socket))?;
    let Some(data_dir) = data_dir else { return Ok(()) };
    maintenance::remove_volumes(&data_dir.pods(), volumes).map_err(|error| error.into_api_error(RESET_FAILED))?;
    data_dir.remove_node().map_err(|error| error.to_api_error(RESET_FAILED))?;
    data_dir.remove_runtime().map_err(|error| error.to_api_error(RESET_FAILED))?;
    remove_remaining_files(data)
}

/// Removes the files that are not part of the node's identity, and then the empty directories.
fn remove_remaining_files(data: &Path) -> Result<(), ApiError> {
    let pods = pods_dir(data);
    for path in entries(data)? {
        match path.file_name().and_then(|name| name.to_str()) {
            Some("joining.pem") => ignore_missing(&path, fs::remove_file(&path))?,
            Some(name)
                if matches!(
                    name,
                    "restoring" | "audit" | quorate_backstop::DIRECTORY | quorate_launcher::DIRECTORY
                ) || name.starts_with("damaged-") =>
            {
                ignore_missing(&path, fs::remove_dir_all(&path))?;
            }
            _ => {}
        }
    }
    entries(&pods)?.iter().chain([&pods]).try_for_each(|path| remove_if_empty(path))?;
    if !pods.exists() {
        ignore_missing(data, fs::remove_file(data.join("lock")))?;
    }
    remove_if_empty(data)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, ApiError> {
    list_paths(directory).map_err(|error| file_error(directory, &error))
}

/// Removes a directory unless it has contents, is a mount point, or is not a directory.
fn remove_if_empty(directory: &Path) -> Result<(), ApiError> {
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, ResourceBusy};
    match fs::remove_dir(directory) {
        Err(error) if matches!(error.kind(), DirectoryNotEmpty | NotADirectory | ResourceBusy) => Ok(()),
        removed => ignore_missing(directory, removed),
    }
}

fn ignore_missing(path: &Path, result: io::Result<()>) -> Result<(), ApiError> {
    if_exists(result).map(drop).map_err(|error| file_error(path, &error))
}

fn file_error(path: &Path, error: &io::Error) -> ApiError {
    ApiError::new(Reason::Internal, RESET_FAILED, format!("{}: {error}", path.display()))
        .hint("fix the cause, then run the command again")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::tests::{existing_node, settings};

    fn create_file(path: &Path) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "data").unwrap();
    }

    #[tokio::test]
    async fn reset_keeps_volumes_until_they_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        existing_node(&data).await;
        for file in ["pods/volumes/db/table", "pods/made/db", "pods/pods/uid/cache/file", "damaged-1/store/log"] {
            create_file(&data.join(file));
        }
        reset(&settings(&data), &[], false).await.unwrap();
        let mut kept = entries(&data).unwrap();
        kept.sort();
        assert_eq!(kept, [data.join("lock"), data.join("pods")]);
        assert!(data.join("pods/volumes/db/table").exists() && !data.join("pods/pods").exists());

        let volumes = persistent_volumes(&data).unwrap();
        assert_eq!(volumes, ["db"]);
        reset(&settings(&data), &volumes, false).await.unwrap();
        assert!(!data.exists());
        reset(&settings(&data), &[], false).await.unwrap();
    }

    #[tokio::test]
    async fn reset_leaves_a_foreign_directory_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let files = ["store/catalog", "pods/volumes/photos/1.jpg"].map(|file| directory.path().join(file));
        for file in &files {
            create_file(file);
        }
        assert!(persistent_volumes(directory.path()).unwrap().is_empty());
        reset(&settings(directory.path()), &[], false).await.unwrap();
        assert!(files.iter().all(|file| file.exists()));
    }

    #[tokio::test]
    async fn reset_fails_while_a_daemon_holds_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        existing_node(directory.path()).await;
        let _locked = DataDir::open(directory.path()).unwrap();
        let error = reset(&settings(directory.path()), &[], false).await.unwrap_err();
        assert!(error.because.contains("in use by another daemon"), "{error}");
        assert!(directory.path().join("cluster.key").exists());
    }
}
