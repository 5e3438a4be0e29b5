//! The guards on a primary's disk, and the fences in its kernel that they stand for.
//!
//! The files are the only record, so that the owner can remove a guard while the daemon runs, or is dead.
//!
//! Invariant: no container starts on a guarded claim before the fence has its pod's address, also after a boot.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_fs::{atomic_file, if_exists, list_names};
use quorate_network::{
    NetworkError,
    fence::{self, FenceUpdate},
};
use quorate_objects::{dual_stack::DualStack, object::Object};
use quorate_proto::{
    clock::{Clock, Instant},
    error::chain,
};
use quorate_storage::volume_operation::NodeRef;
use quorate_volume::{error::VolumeError, files};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::Mutex;

/// The directory of the guards, and of the other notes on standbys, in the data directory.
pub(super) const NOTES: &str = "pods/standby";

const EXTENSION: &str = "guard";

/// The promise that a standby's pods send only under a lease. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// The serial of the armed state that the guard protects.
    pub(crate) serial: u64,
    /// The node that grants the lease.
    pub node: NodeRef,
    /// The project or the claim, for messages.
    pub subject: String,
    pub(crate) namespace: String,
    pub(crate) claims: Vec<String>,
}

/// The reason why a fence could not be changed.
#[derive(Debug, Error)]
pub enum FenceError {
    /// A guard could not be read or written.
    #[error(transparent)]
    Disk(#[from] VolumeError),
    /// The kernel did not take the rules.
    #[error("{}", chain(.0))]
    Kernel(#[from] NetworkError),
    /// A pod has no address of its own.
    #[error("a pod on the host's network waits until the failover of {0} has become manual")]
    HostNetwork(String),
}

/// The guards and the fences of one node. Cheap to clone.
#[derive(Clone)]
pub struct Fences {
    directory: PathBuf,
    dual_stack: DualStack,
    /// Held from the read of a guard to the change of its fence, because the fence could otherwise outlast the guard.
    lock: Arc<Mutex<()>>,
}

impl Guard {
    /// Returns whether a pod mounts one of the claims.
    pub(crate) fn covers(&self, pod: &Object) -> bool {
        let mut named = pod.as_pod().named_claims();
        pod.namespace() == Some(&self.namespace) && named.any(|name| self.claims.iter().any(|claim| claim == name))
    }
}

impl Fences {
    /// Opens the guards and the fences of a data directory.
    #[must_use]
    pub fn new(data_dir: &Path, dual_stack: DualStack) -> Self {
        Self { directory: data_dir.join(NOTES), dual_stack, lock: Arc::default() }
    }

    /// Returns the guards by the names of their standbys.
    ///
    /// # Errors
    /// Fails if one cannot be read.
    pub async fn guards(&self) -> Result<BTreeMap<String, Guard>, VolumeError> {
        files::blocking("read the guards in", &self.directory, |directory| {
            let mut guards = BTreeMap::new();
            for file in list_names(directory)? {
                let Some((name, EXTENSION)) = file.split_once('.') else { continue };
                if let Some(bytes) = if_exists(fs::read(directory.join(&file)))? {
                    guards.insert(name.to_owned(), serde_json::from_slice(&bytes).map_err(io::Error::other)?);
                }
            }
            Ok(guards)
        })
        .await
    }

    /// Prepares the start of a container. `address` is `None` for a pod on the host's network.
    ///
    /// # Errors
    /// Fails if the pod would run outside its fence.
    pub async fn admit(&self, pod: &Object, address: Option<Ipv4Addr>) -> Result<(), FenceError> {
        let _lock = self.lock.lock().await;
        for (name, guard) in self.guards().await? {
            let update = match (guard.covers(pod), address) {
                (true, None) => return Err(FenceError::HostNetwork(guard.subject)),
                (true, Some(address)) => FenceUpdate { added: [address].into(), ..FenceUpdate::default() },
                // A fenced pod may have had this address before.
                (false, Some(address)) => FenceUpdate { removed: Some(address), ..FenceUpdate::default() },
                (false, None) => continue,
            };
            fence::update(&name, &update, &self.dual_stack).await?;
        }
        Ok(())
    }

    /// Stores a guard, and fences the pods with a lease that ends at `lease_end`.
    pub(super) async fn add(&self, name: &str, guard: &Guard, renewal: Renewal<'_>) -> Result<(), FenceError> {
        let (_lock, bytes) = (self.lock.lock().await, serde_json::json!(guard).to_string());
        files::blocking("write", &self.file(name), move |file| {
            atomic_file::create_directory(atomic_file::directory_of(file), 0o700)?;
            atomic_file::write_durable(file, bytes.as_bytes())
        })
        .await?;
        let installed = self.install(name, renewal).await;
        // Nothing is armed yet, and a guard that the kernel cannot enforce would keep containers from starting.
        if installed.is_err() {
            files::blocking("remove", &self.file(name), atomic_file::remove_durable).await?;
        }
        installed
    }

    /// Brings a fence up to date, if its guard still exists. The update also repairs the fence after a flush of the
    /// firewall.
    pub(super) async fn renew(&self, name: &str, renewal: Renewal<'_>) -> Result<(), FenceError> {
        let _lock = self.lock.lock().await;
        if self.guards().await?.contains_key(name) { self.install(name, renewal).await } else { Ok(()) }
    }

    /// Removes the guards of some standbys, and then every fence that has no guard.
    ///
    /// # Errors
    /// Fails if the disk or `nft` does. The call can be repeated.
    pub async fn remove(&self, names: &[String]) -> Result<(), FenceError> {
        let _lock = self.lock.lock().await;
        for name in names {
            files::blocking("remove", &self.file(name), atomic_file::remove_durable).await?;
        }
        Ok(fence::remove_except(&self.guards().await?.into_keys().collect()).await?)
    }

    async fn install(
        &self,
        name: &str,
        Renewal { addresses, lease_end, clock }: Renewal<'_>,
    ) -> Result<(), FenceError> {
        // The clock is read last, because any wait from here on lengthens the lease.
        let lease = lease_end.map(|end| end.since(clock.now()));
        Ok(fence::update(name, &FenceUpdate { added: addresses, removed: None, lease }, &self.dual_stack).await?)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name).with_extension(EXTENSION)
    }
}

/// The present state of a fence.
pub(super) struct Renewal<'a> {
    pub(super) addresses: BTreeSet<Ipv4Addr>,
    /// The end of the lease, or `None` if this process has no lease. The lease of an earlier process then runs out in
    /// the kernel.
    pub(super) lease_end: Option<Instant>,
    pub(super) clock: &'a dyn Clock,
}
