//! Pod sandbox startup: address allocation and waiting for the pod network.
//!
//! The sandbox sets up its own network (`node/runtime/docker/pause/network.rs`), because the engine takes
//! longer for that than for the rest of a pod's startup. If the engine forbids this, the engine
//! sets up the network instead. The engine cannot see that such sandboxes use the bridge, so one
//! extra container, the anchor, stays attached to it on their behalf.
//!
//! The addresses in use are read from the engine, and again whenever another client may have taken
//! one. Addresses allocated by this process are tracked in memory.
//!
//! Invariant: no container joins a sandbox before that reports its network as ready. Until then,
//! the container would be in the host network.

mod netns;
mod probe;
pub(crate) mod setup;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::Ipv4Addr,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use bollard::{
    models::{
        ContainerCreateBody, ContainerInspectResponse, ContainerSummary, ContainerSummaryStateEnum, NetworkInspect,
    },
    query_parameters::{InspectNetworkOptions, ListContainersOptionsBuilder},
};
use futures_util::StreamExt as _;
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use procfs::process::{Process, all_processes};
use quorate_runtime::{
    LogOptions, Runtime as _, RuntimeError, SandboxSpec, container_name,
    host::{blocking, etc_hosts, node_file, stats},
    ipam,
};
use tokio::time::Instant;

use super::{
    Docker, OPERATION_TIMEOUT, QUERY_TIMEOUT,
    container::{
        cache::Observation,
        convert::{self, SandboxNetwork},
    },
    timeout,
};

/// The line that a sandbox prints once it runs and its network is ready. Any other output is an error message.
const READY: &str = "ready";

/// A directory that exists only if the kernel supports IPv6.
const IPV6_SYSCTLS: &str = "/proc/sys/net/ipv6";

/// In-memory state for starting sandboxes.
#[derive(Debug, Default)]
pub(super) struct SandboxState {
    /// Locked while allocating an address or checking whether any is in use.
    addresses: tokio::sync::Mutex<AddressPool>,
    /// Addresses of sandboxes that are being created, which the engine may not list yet.
    reserved: Mutex<BTreeSet<Ipv4Addr>>,
    /// Set once the engine is known to forbid sandboxes from setting up their own network.
    use_engine_network: AtomicBool,
    /// ID of the sandbox image.
    pub(super) image: Mutex<Option<String>>,
    /// Set once the sandbox image has been replaced because the probe fails, until it passes.
    is_image_replaced: AtomicBool,
    anchor_lock: tokio::sync::Mutex<()>,
}

/// State of the address allocator.
#[derive(Debug, Default)]
struct AddressPool {
    last: Option<Ipv4Addr>,
    /// When the addresses in use were last queried from the engine.
    queried: Option<Observation>,
    /// The addresses in use at that time plus all allocated since. Some may be free again.
    taken: BTreeSet<Ipv4Addr>,
}

/// Guard that reserves an address until it is dropped.
struct AddressReservation<'a> {
    address: Ipv4Addr,
    reserved: &'a Mutex<BTreeSet<Ipv4Addr>>,
}

impl Drop for AddressReservation<'_> {
    fn drop(&mut self) {
        self.reserved.lock().remove(&self.address);
    }
}

impl Docker {
    /// Starts a sandbox. When this returns, the pod's containers may join it.
    pub(super) async fn launch_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        let mut sandbox = node_file::with_node_settings(sandbox).await?;
        let decides_on_ipv6 = sandbox.sysctls.contains_key("net.ipv6.conf.all.disable_ipv6");
        if !sandbox.host_network && !decides_on_ipv6 && Path::new(IPV6_SYSCTLS).exists() {
            // Both kinds of network setup disable IPv6 on all interfaces before they apply the
            // pod's sysctls. As in Kubernetes, the loopback interface keeps `::1`.
            sandbox.sysctls.entry("net.ipv6.conf.lo.disable_ipv6".to_owned()).or_insert_with(|| "0".to_owned());
        }
        let sandbox = &sandbox;
        if sandbox.host_network {
            return self.launch_sandbox_in(sandbox, SandboxNetwork::Host).await;
        }
        let reserved = self.reserve(&sandbox.published_addresses).await?;
        let address = reserved.address;
        // The node's nameservers may be on its loopback, which only the engine's resolver can
        // reach.
        let uses_node_dns = sandbox.dns.as_ref().is_none_or(|dns| dns.servers.is_empty());
        // The sandbox sets sysctls before it creates its interface. Such a failure must not make
        // every pod of the node fall back to the engine.
        let configures_interface = sandbox.sysctls.keys().any(|name| name.contains(".eth0."));
        if uses_node_dns || configures_interface || self.sandboxes.use_engine_network.load(Ordering::Relaxed) {
            return self.launch_sandbox_in(sandbox, SandboxNetwork::Engine(address)).await;
        }
        let image = self.sandboxes.image.lock().clone();
        match self.launch_sandbox_in(sandbox, SandboxNetwork::Own(address)).await {
            Err(RuntimeError::Rejected(because)) => {
                if self.launch_sandbox_in(sandbox, SandboxNetwork::Engine(address)).await.is_err() {
                    return Err(RuntimeError::Rejected(because));
                }
                // If the image was replaced between the attempts, the first may have failed for its damage.
                let is_same_image = *self.sandboxes.image.lock() == image;
                if is_same_image && !self.sandboxes.use_engine_network.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%because, "falling back to Docker Engine network setup; pods will start more slowly");
                }
                Ok(())
            }
            started => started,
        }
    }

    async fn launch_sandbox_in(&self, sandbox: &SandboxSpec, network: SandboxNetwork) -> Result<(), RuntimeError> {
        let mut body = self.with_sandbox_image(convert::sandbox_body(sandbox, network, &self.config, self.oom_floor));
        self.label_sandbox(&mut body, &sandbox.selinux);
        if let Some(fqdn) = sandbox.hostname_override()? {
            body.hostname = Some(fqdn);
        }
        let id = self.create_or_replace(&container_name("POD", &sandbox.pod, sandbox.attempt), body).await?;
        let started = async {
            self.run_container(&id).await?;
            // Without aliases, a pod in the host network has a copy of the node's file.
            if !(sandbox.host_network && sandbox.hosts.is_empty())
                && let Err(error) = self.reformat_hosts_file(&id).await
            {
                // The engine's file has the same entries, so the pod can run with it.
                tracing::debug!(%error, "failed to reformat a pod's hosts file");
            }
            self.wait_until_ready(&id).await?;
            // In a network that the engine has set up, its own DNS server forwards to the pod's servers.
            if matches!(network, SandboxNetwork::Own(_))
                && let Some(server) = sandbox.dns.as_ref().and_then(|dns| dns.docker_resolver)
            {
                self.redirect_resolver(&id, server).await;
            }
            match network {
                SandboxNetwork::Own(address) | SandboxNetwork::Engine(address) => {
                    self.add_ipv6_address(&id, address).await
                }
                SandboxNetwork::Host => Ok(()),
            }
        };
        let started = started.await;
        if matches!((&started, network), (Err(RuntimeError::Rejected(_)), SandboxNetwork::Own(_))) {
            // Free the name for the fallback attempt.
            self.remove_container(&id).await?;
        }
        started
    }

    async fn reformat_hosts_file(&self, id: &str) -> Result<(), RuntimeError> {
        let file = self.inspect(id).await?.hosts_path.unwrap_or_default();
        let failed = |error: io::Error| RuntimeError::host("failed to write the pod's hosts file", error);
        blocking(move || etc_hosts::reformat(Path::new(&file)).map_err(failed)).await
    }

    /// Sets the sandbox image on a create request. Uses the image ID, because the engine reads a
    /// named image from disk every time it lists the container.
    fn with_sandbox_image(&self, body: ContainerCreateBody) -> ContainerCreateBody {
        let image = self.sandboxes.image.lock().clone().unwrap_or_else(setup::sandbox_image);
        ContainerCreateBody { image: Some(image), ..body }
    }

    /// Waits for the sandbox's own report. The engine reports a successful start even if the kernel
    /// then refuses to execute the binary.
    async fn wait_until_ready(&self, id: &str) -> Result<(), RuntimeError> {
        match self.first_log_line(id, true).await?.as_str() {
            READY => Ok(()),
            "" => Err(RuntimeError::Rejected("the pod sandbox exited without output".to_owned())),
            why => Err(RuntimeError::Rejected(format!("failed to set up the pod sandbox: {why}"))),
        }
    }

    /// Returns whether containers may join this sandbox. A sandbox that sets up its own network is
    /// in the host network until that is done.
    pub(super) async fn may_be_joined(&self, inspected: &ContainerInspectResponse) -> Result<bool, RuntimeError> {
        if !convert::sets_up_own_network(inspected) || has_dropped_capabilities(inspected) {
            return Ok(true);
        }
        match self.first_log_line(inspected.id.as_deref().unwrap_or_default(), false).await {
            Ok(line) => Ok(line == READY),
            // The sandbox has been removed.
            Err(RuntimeError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the first line of a sandbox's output. With `wait`, waits for it.
    async fn first_log_line(&self, id: &str, wait: bool) -> Result<String, RuntimeError> {
        let read = async {
            let mut parts = self.logs(id, &LogOptions { follow: wait, ..LogOptions::default() }).await?;
            let first = parts.next().await.transpose()?.unwrap_or_default();
            Ok(String::from_utf8_lossy(&first).trim().to_owned())
        };
        let late = |_| timeout("setting up the pod sandbox", QUERY_TIMEOUT);
        tokio::time::timeout(QUERY_TIMEOUT, read).await.map_err(late)?
    }

    /// Allocates a free address and reserves it until the engine lists its owner.
    async fn reserve(&self, published: &BTreeSet<Ipv4Addr>) -> Result<AddressReservation<'_>, RuntimeError> {
        let mut pool = self.sandboxes.addresses.lock().await;
        // Read this before querying the engine, so that a concurrently created sandbox appears in
        // at least one of the two.
        let mut taken = self.sandboxes.reserved.lock().clone();
        taken.extend(engine_assigned_addresses(&self.inspect_pod_network().await?));
        let queried = pool.queried.filter(|queried| self.cache.lock().events_complete_since(*queried, Instant::now()));
        let next = || ipam::next_unpublished(self.config.pod_range, pool.last, &(&pool.taken | &taken), published);
        let chosen = match queried.and_then(|_| next().ok()) {
            Some(chosen) => chosen,
            None => self.refresh_and_allocate(&mut pool, taken, published).await?,
        };
        pool.last = Some(chosen);
        pool.taken.insert(chosen);
        self.sandboxes.reserved.lock().insert(chosen);
        Ok(AddressReservation { address: chosen, reserved: &self.sandboxes.reserved })
    }

    /// Queries the addresses in use, adds `taken`, and chooses a free one.
    async fn refresh_and_allocate(
        &self,
        pool: &mut AddressPool,
        mut taken: BTreeSet<Ipv4Addr>,
        published: &BTreeSet<Ipv4Addr>,
    ) -> Result<Ipv4Addr, RuntimeError> {
        let queried = self.cache.lock().tick(Instant::now());
        let sandboxes = self.list_sandboxes().await?;
        taken.extend(sandboxes.iter().filter(|sandbox| !has_exited(sandbox)).filter_map(address_of));
        // After a restart, continue from the newest sandbox's address.
        let newest = || sandboxes.first().and_then(address_of);
        let chosen = ipam::next_unpublished(self.config.pod_range, pool.last.or_else(newest), &taken, published)?;
        (pool.queried, pool.taken) = (Some(queried), taken);
        Ok(chosen)
    }

    pub(super) async fn inspect_pod_network(&self) -> Result<NetworkInspect, RuntimeError> {
        let name = &self.config.network;
        self.call("inspecting the pod network", QUERY_TIMEOUT, async |client| {
            client.inspect_network(name, None::<InspectNetworkOptions>).await
        })
        .await
    }

    /// Lists the sandboxes with an address in this node's range, newest first. Includes other
    /// clusters, which may share the network.
    async fn list_sandboxes(&self) -> Result<Vec<ContainerSummary>, RuntimeError> {
        self.list_sandboxes_in(&[self.config.pod_range]).await
    }

    /// Returns whether a pod of any cluster still has an address in one of these ranges.
    pub(super) async fn any_runs_in(&self, ranges: &[Ipv4Net]) -> Result<bool, RuntimeError> {
        Ok(!self.list_sandboxes_in(ranges).await?.iter().all(has_exited))
    }

    async fn list_sandboxes_in(&self, ranges: &[Ipv4Net]) -> Result<Vec<ContainerSummary>, RuntimeError> {
        let filters = HashMap::from([("label", vec![convert::ADDRESS.to_owned()])]);
        let options = || ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listing = self
            .call("listing pod addresses", QUERY_TIMEOUT, async |client| client.list_containers(Some(options())).await);
        let mut sandboxes = listing.await?;
        let is_in = |address: Ipv4Addr| ranges.iter().any(|range| range.contains(&address));
        sandboxes.retain(|sandbox| address_of(sandbox).is_some_and(is_in));
        Ok(sandboxes)
    }

    fn anchor_name(&self) -> String {
        format!("{}_anchor", self.config.network)
    }

    /// Ensures that the anchor is running, and returns whether that succeeded. Without it,
    /// `docker network prune` would remove the bridge of all pods.
    ///
    /// The engine sets up the anchor's network, which takes as long as starting a pod. This is
    /// therefore called when no pod is waiting for the engine.
    pub(super) async fn ensure_anchor(&self) -> bool {
        if self.sandboxes.use_engine_network.load(Ordering::Relaxed) {
            return true;
        }
        let result = self.create_anchor().await;
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to start the network anchor; `docker network prune` would disconnect this node's pods");
        }
        result.is_ok()
    }

    async fn create_anchor(&self) -> Result<(), RuntimeError> {
        let _guard = self.sandboxes.anchor_lock.lock().await;
        if self.list_sandboxes().await?.iter().all(has_exited) {
            // No pod uses the network.
            return Ok(());
        }
        let name = self.anchor_name();
        match self.inspect(&name).await {
            Ok(present) if present.state.as_ref().and_then(|state| state.running) == Some(true) => return Ok(()),
            // Another cluster may have left it.
            Ok(present) if convert::is_anchor(&present) => self.remove_container(&name).await?,
            Ok(_) | Err(RuntimeError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let reserved = self.reserve(&BTreeSet::new()).await?;
        let body = self.with_sandbox_image(convert::anchor_body(&self.config, reserved.address, self.oom_floor));
        let id = self.create_or_replace(&name, body).await?;
        self.run_container(&id).await?;
        drop(reserved);
        // The last pod may have exited in the meantime.
        self.release_network().await
    }

    /// Removes the anchor if no pod uses the network any more.
    pub(super) async fn release_network(&self) -> Result<(), RuntimeError> {
        let _pool = self.sandboxes.addresses.lock().await;
        let is_used = !self.sandboxes.reserved.lock().is_empty() || self.cache.lock().has_address();
        if is_used || !self.list_sandboxes().await?.iter().all(has_exited) {
            return Ok(());
        }
        self.remove_anchor().await
    }

    /// Removes the anchor, so that it no longer keeps the pod network in use.
    pub(super) async fn remove_anchor(&self) -> Result<(), RuntimeError> {
        self.remove_container(&self.anchor_name()).await
    }

    pub(super) async fn run_container(&self, id: &str) -> Result<(), RuntimeError> {
        // Suppress the start event, because the caller relists afterwards.
        self.starting.lock().insert(id.to_owned());
        let started = self
            .call("starting a container", OPERATION_TIMEOUT, async |client| client.start_container(id, None).await)
            .await;
        if started.is_err() {
            self.starting.lock().remove(id);
        }
        self.cache.lock().invalidate(id);
        // After a failed start, the engine's list still shows the container as merely created.
        if matches!(started, Err(RuntimeError::Rejected(_)))
            && let Ok(inspected) = self.inspect(id).await
            && convert::never_ran(&inspected)
        {
            self.cache.lock().store_out_of_band(id, self.cache_entry(&inspected));
        }
        started.map(drop)
    }

    /// Returns whether the container is a sandbox that this process has just started and whose
    /// network is not ready yet.
    pub(super) fn is_sandbox_starting(&self, listed: &ContainerSummary) -> bool {
        let is_reserved = |address: Ipv4Addr| self.sandboxes.reserved.lock().contains(&address);
        listed.state == Some(ContainerSummaryStateEnum::RUNNING) && address_of(listed).is_some_and(is_reserved)
    }
}

/// Returns whether a sandbox has dropped its capabilities, its last step before printing `ready`.
/// The log alone is unreliable, because operators truncate logs to free space.
fn has_dropped_capabilities(sandbox: &ContainerInspectResponse) -> bool {
    let pid = sandbox.state.as_ref().and_then(|state| i32::try_from(state.pid?).ok());
    let process = pid.and_then(|pid| Process::new(pid).ok());
    // The PID may have been reused.
    process.zip(sandbox.id.as_ref()).is_some_and(|(process, id)| {
        stats::belongs_to(&process, id).unwrap_or(false) && process.status().is_ok_and(|status| status.capprm == 0)
    })
}

/// Returns whether a sandbox's processes still have capabilities. This is the only indication when
/// the engine cannot inspect it. Blocks while reading `/proc`.
pub(super) fn has_capabilities(id: &str) -> bool {
    let can = |process: &Process| process.status().is_ok_and(|status| status.capprm != 0);
    let mut processes = all_processes().into_iter().flatten().flatten();
    processes.any(|process| stats::belongs_to(&process, id).unwrap_or(false) && can(&process))
}

/// Returns the addresses that the engine itself assigned in a network.
fn engine_assigned_addresses(network: &NetworkInspect) -> impl Iterator<Item = Ipv4Addr> {
    let containers = network.containers.iter().flatten();
    containers.filter_map(|(_, container)| container.ipv4_address.as_ref()?.split('/').next()?.parse().ok())
}

fn address_of(sandbox: &ContainerSummary) -> Option<Ipv4Addr> {
    sandbox.labels.as_ref()?.get(convert::ADDRESS)?.parse().ok()
}

/// Returns whether the sandbox has exited and so holds no network.
fn has_exited(sandbox: &ContainerSummary) -> bool {
    matches!(sandbox.state, Some(ContainerSummaryStateEnum::EXITED | ContainerSummaryStateEnum::DEAD))
}
