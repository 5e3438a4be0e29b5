//! The node's data directory: its identity in atomically written files, and a lock that admits one
//! process.
//!
//! ```text
//! lock            held while a daemon runs
//! identity.pem    key and certificate (quorate-mesh)
//! cluster.key     the keys that seal the cluster's secrets, themselves sealed under autolock
//! node.json       name, incarnation, pod range, cluster settings, last known peer addresses
//! administrator.pem  during a bootstrap: the first user's credentials, until a context has them
//! joining.pem     during a join: the request and its key (quorate-mesh)
//! restoring/      exists while a backup is restored into this directory (backup.rs)
//! sysctls.json    the original values of the kernel settings that the node changed (quorate-network)
//! store/          the Raft log and state (quorate-raft)
//! erased-before   the revision before which the store's history has been erased
//! last-known-time the time to continue from if no clock is set (cluster_time/last_known.rs)
//! view/           a worker's encrypted local copy of its objects
//! backups/        scheduled backups, which outlive the node, and the one from before the last upgrade
//! pods/           volumes (quorate-agent)
//! runtime.json    the container runtime that the node uses, unless an earlier release created the node
//! runtime/        the native runtime's images and containers (quorate-native)
//! backstop/       the daemon's crashes, and the objects that it skips (backstop/evidence.rs)
//! audit/          the audit log of the requests that this node served
//! upgrade/        staged versions of the program, and their packages (launcher.rs)
//! seccomp/        seccomp profiles for containers, provided by the operator
//! fenced.json     while the store is corrupt: the cause, and the request for a new node ID;
//!                 permanent if the cluster was recovered without this node
//! damaged-TIME/   a corrupt store that was moved aside, with its fence record
//! ```
//!
//! Invariant: the directory is created with mode 0700. Secrets are 0600 and the store is 0700, even
//! in an existing world-readable directory. A node ID never leaves its directory. Files that could
//! be misread have a checksum, and a corrupt store is moved aside, not deleted, as long as the node
//! is entitled to its contents.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Read as _, Write as _},
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use quorate_fs::{atomic_file, if_exists};
use quorate_mesh::join::Peer;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::{NodeId, RequestId},
    kv::txn::Revision,
    rpc::handshake::Epoch,
};
use quorate_raft::is_disk_full;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use thiserror::Error;

use crate::cluster_config::ClusterSettings;

mod administrator;
mod completeness;
mod key_file;
mod runtime_record;
pub mod upgrade_backup;

pub use completeness::existing_files;
pub use key_file::{Seal, SealError, SealedKeys, is_sealed};
pub use runtime_record::RuntimeKind;
pub use runtime_record::{RuntimeRecord, native_dir, read_node_runtime, read_runtime};

/// The file that holds the result of [`DataDir::erased_before`].
const ERASED_BEFORE: &str = "erased-before";

/// The file that holds the time to continue from if no clock is set.
pub const LAST_KNOWN_TIME: &str = "last-known-time";

/// The file with the original values of the kernel settings that the node has changed.
pub const ORIGINAL_SYSCTLS: &str = "sysctls.json";

/// The name prefix of a directory with a corrupt store.
const DAMAGED_PREFIX: &str = "damaged-";

/// Maximum size of `node.json` in bytes.
const MAX_RECORD: u64 = 1 << 20;

/// Upper bound on the total size of a node's files, in bytes.
const WRITE_PROBE_BYTES: usize = 64 << 10;

/// The field of a JSON file that holds its checksum.
const CHECKSUM: &str = "checksum";

/// The state that a node persists between starts. Stored as JSON, so fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeRecord {
    /// The node's name.
    pub name: String,
    /// Increases with every start.
    pub incarnation: u64,
    /// Its part of the pod range.
    pub pod_range: Ipv4Net,
    /// The cluster's settings.
    pub cluster: ClusterSettings,
    /// The last known addresses of the peers.
    pub peers: Vec<Peer>,
    /// During bootstrap, the sealed secrets that have yet to be written to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<Value>,
    /// Whether this node has ever had a store. If so, a missing store means data loss.
    #[serde(default)]
    pub has_store: bool,
    /// Set once the node has left the cluster: it does not start again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    /// The cluster's epoch. A new one starts with each recovery from quorum loss.
    #[serde(default)]
    pub epoch: Epoch,
    /// During a recovery, the epoch that it will start. The daemon does not start while this is
    /// set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovering: Option<Epoch>,
    /// The pending cleanup of former members after a restore or recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<RecoveryKind>,
    /// The ID of the token with which the node joined, by which a repeated `join --fresh` is recognised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_token: Option<String>,
}

impl NodeRecord {
    /// Returns the last known addresses of the members other than `own`.
    pub fn peer_addresses(&self, own: NodeId) -> Vec<SocketAddr> {
        let others = self.peers.iter().filter(|peer| peer.node != own);
        others.flat_map(|peer| peer.addresses.clone()).collect()
    }
}

/// The way in which a state lost its members. Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RecoveryKind {
    /// Restored from a backup into a new cluster.
    Restored {
        /// The new cluster's sealed secrets.
        secrets: Value,
    },
    /// Recovered on a surviving member, in a new epoch of the same cluster.
    Recovered,
}

/// Records why a node's store is unusable and how the node can rejoin. Stored as JSON, so fields
/// may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FenceRecord {
    /// The cause of the fence.
    pub because: String,
    /// The node ID that the store belonged to.
    pub node: NodeId,
    /// The request ID with which the node requests a new node ID.
    pub request: RequestId,
    /// The time of detection (RFC 3339).
    pub since: String,
    /// The epoch in which the cluster was recovered without this node. If set, the node never
    /// rejoins automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_behind: Option<u64>,
    /// Whether the node requests the new node ID because it is promoted or demoted.
    #[serde(rename = "promotion", default, skip_serializing_if = "std::ops::Not::not")]
    pub role_change: bool,
    /// Set if the directory is an older copy: the Raft log index that the newer one has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required_index: Option<u64>,
}

/// A locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The keys of a sealed key file, once the node is unlocked.
    unsealed: Mutex<Option<key_file::UnsealedKeys>>,
    _lock: File,
}

/// An error from using a data directory.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// Another process holds the lock.
    #[error("data directory {} is in use by another daemon", .0.display())]
    Locked(PathBuf),
    /// A file cannot be read or written.
    #[error("failed to {doing} {}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The operation: `read`, `write`, `create` or `remove`.
        doing: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A restore into the directory was interrupted.
    #[error("a restore into {} was interrupted", .0.display())]
    Restoring(PathBuf),
    /// A join was interrupted.
    #[error("joining a cluster was interrupted")]
    Joining(PathBuf),
    /// A recovery from quorum loss was interrupted.
    #[error("the cluster recovery in {} was interrupted", .0.display())]
    Recovering(PathBuf),
    /// The key file is sealed, and the node has not been unlocked.
    #[error("{} is sealed by autolock", .0.display())]
    Sealed(PathBuf),
    /// A required file is missing.
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    /// Only some of the node's files are usable. Lists the problems with the others.
    #[error("the data directory is incomplete: {}", .0.join("; "))]
    Incomplete(Vec<String>),
    /// A file is corrupt.
    #[error("{} is corrupt: {because}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Details of the corruption.
        because: String,
    },
}

impl DataDirError {
    /// Converts the error into an API error with a hint.
    #[must_use]
    pub fn to_api_error(&self, what: &str) -> ApiError {
        let because = chain(self);
        let full = is_disk_full(self);
        let hint = match self {
            Self::Locked(path) => {
                format!(
                    "check whether `quorate up` is already running, or choose a --data-dir other than {}",
                    path.display()
                )
            }
            Self::File { .. } if full => "free up space on that disk; nothing was changed".to_owned(),
            Self::File { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                "run it as root, or choose another --data-dir".to_owned()
            }
            Self::File { .. } => "check the disk and --data-dir".to_owned(),
            Self::Restoring(_) => {
                "run the same `quorate backup restore` again; it restarts from the beginning".to_owned()
            }
            Self::Joining(path) => format!(
                "run the same `quorate join TOKEN` again to resume; to bootstrap a cluster instead, clear {} first",
                path.display()
            ),
            Self::Recovering(_) => "run `quorate cluster recover --yes` again to complete the recovery".to_owned(),
            Self::Sealed(_) => "start the daemon, then run `quorate unlock`".to_owned(),
            Self::Missing(_) | Self::Incomplete(_) => {
                "nothing was changed; restore the files from a copy of this same directory, or join the machine as \
                 a new node: `quorate join TOKEN --fresh`"
                    .to_owned()
            }
            Self::Corrupt { .. } => "rejoin the cluster as a new node: `quorate join TOKEN --fresh`".to_owned(),
        };
        let reason = if full { Reason::StorageFull } else { Reason::Invalid };
        ApiError::new(reason, what, because).hint(hint)
    }
}

impl DataDir {
    /// Opens and locks the directory, creating it if necessary.
    ///
    /// # Errors
    /// Fails if it cannot be created or locked, or if another process holds the lock.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |path: &Path, source| DataDirError::File { path: path.to_owned(), doing: "create", source };
        atomic_file::create_directory(path, 0o700).map_err(|source| failed(path, source))?;
        let file = path.join("lock");
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&file)
            .map_err(|source| failed(&file, source))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DataDirError::Locked(path.to_owned())),
            Err(TryLockError::Error(source)) => return Err(failed(&file, source)),
        }
        let data_dir = Self { path: path.to_owned(), unsealed: Mutex::default(), _lock: lock };
        for directory in [data_dir.path.clone(), data_dir.view()] {
            let removed = atomic_file::remove_temporary_files(&directory);
            removed.map_err(|source| DataDirError::File { path: directory, doing: "write", source })?;
        }
        Ok(data_dir)
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the Raft log and state.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.path.join("store")
    }

    /// Returns the directory of a worker's encrypted local copy.
    #[must_use]
    pub fn view(&self) -> PathBuf {
        self.path.join("view")
    }

    /// Returns the directory of scheduled backups, which a reset keeps.
    #[must_use]
    pub fn backups(&self) -> PathBuf {
        self.path.join("backups")
    }

    /// Returns the directory of pod volumes.
    #[must_use]
    pub fn pods(&self) -> PathBuf {
        pods_dir(&self.path)
    }

    /// Returns the staging directory of a restore. While it exists without a record, all other
    /// files are ignored.
    #[must_use]
    pub fn restoring(&self) -> PathBuf {
        self.path.join("restoring")
    }

    /// Loads the node's record, or `None` if this machine is not a member yet.
    ///
    /// # Errors
    /// Fails if the record is unreadable or corrupt.
    pub fn record(&self) -> Result<Option<NodeRecord>, DataDirError> {
        read_record(&self.path)
    }

    /// Removes the node's record, keys and store. The record is removed first, so that a partly
    /// cleared directory starts nothing.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_node(&self) -> Result<(), DataDirError> {
        self.remove_record()?;
        self.remove_secrets()
    }

    /// Like [`Self::remove_node`], but keeps the backup from before an upgrade, which a restore may be reading.
    pub fn remove_node_for_restore(&self) -> Result<(), DataDirError> {
        self.remove_record()?;
        self.remove_keys_and_store()
    }

    /// Removes the files of a node that has never run. The record is removed last, because keys
    /// without a record would count as the remains of a member.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_unstarted_node(&self) -> Result<(), DataDirError> {
        self.remove_secrets()?;
        self.remove_record()
    }

    fn remove_record(&self) -> Result<(), DataDirError> {
        remove(self.path.join("node.json"))
    }

    /// Removes the keys, the store and a worker's local copy after the node has left. The record
    /// stays and shows that it has left.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_secrets(&self) -> Result<(), DataDirError> {
        ignore_not_found(self.backups(), upgrade_backup::remove(&self.path))?;
        self.remove_keys_and_store()
    }

    fn remove_keys_and_store(&self) -> Result<(), DataDirError> {
        *self.unsealed_keys() = None;
        for name in ["identity.pem", key_file::KEY_FILE, "fenced.json", LAST_KNOWN_TIME] {
            let path = self.path.join(name);
            let removed = fs::remove_file(&path);
            ignore_not_found(path, removed)?;
        }
        self.remove_administrator()?;
        ignore_not_found(self.view(), fs::remove_dir_all(self.view()))?;
        self.remove_current_store()
    }

    /// Durably removes the store and all corrupt stores that were moved aside. The store must be
    /// closed. Idempotent.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_store(&self) -> Result<(), DataDirError> {
        ignore_not_found(self.backups(), upgrade_backup::remove(&self.path))?;
        let failed = |source| DataDirError::File { path: self.path.clone(), doing: "read", source };
        for entry in fs::read_dir(&self.path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name().to_string_lossy().starts_with(DAMAGED_PREFIX) && entry.path().is_dir() {
                ignore_not_found(entry.path(), fs::remove_dir_all(entry.path()))?;
            }
        }
        self.remove_current_store()
    }

    fn remove_current_store(&self) -> Result<(), DataDirError> {
        self.remove_erased_before()?;
        ignore_not_found(self.store(), fs::remove_dir_all(self.store()))?;
        let synced = File::open(&self.path).and_then(|directory| directory.sync_all());
        synced.map_err(|source| DataDirError::File { path: self.store(), doing: "remove", source })
    }

    /// Returns the revision before which the store's history has been erased, or 0.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub fn erased_before(&self) -> Result<Revision, DataDirError> {
        let path = self.path.join(ERASED_BEFORE);
        let Some(bytes) = read(&path, MAX_RECORD)? else { return Ok(Revision(0)) };
        let revision = strip_checksum(&bytes).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        revision.map(Revision).ok_or_else(|| DataDirError::Corrupt { path, because: "checksum mismatch".to_owned() })
    }

    /// Records that the store's history before `revision` has been erased.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_erased_before(&self, revision: Revision) -> Result<(), DataDirError> {
        let bytes = revision.0.to_be_bytes();
        write(&self.path.join(ERASED_BEFORE), &[&bytes[..], &crc32fast::hash(&bytes).to_be_bytes()].concat())
    }

    fn remove_erased_before(&self) -> Result<(), DataDirError> {
        let path = self.path.join(ERASED_BEFORE);
        let removed = fs::remove_file(&path);
        ignore_not_found(path, removed)
    }

    /// Checks that the node's files can be written, before anything depends on that.
    ///
    /// # Errors
    /// Fails if a test file cannot be written.
    pub fn check_writable(&self) -> Result<(), DataDirError> {
        let probe = || {
            let mut file = tempfile::tempfile_in(&self.path)?;
            file.write_all(&[0; WRITE_PROBE_BYTES])?;
            file.sync_all()
        };
        probe().map_err(|source| DataDirError::File { path: self.path.clone(), doing: "write", source })
    }

    /// Opens a file for writing, and writes nothing. That fails on a file system that has shut down or
    /// turned read-only, even if its mount flags do not show it, as with ext4 in recent kernels.
    pub fn check_write_access(&self) -> io::Result<()> {
        OpenOptions::new().write(true).open(self.path.join("node.json")).map(drop)
    }

    /// Saves the node's record atomically.
    ///
    /// # Errors
    /// Fails if it cannot be written. The previous record is then unchanged.
    pub fn save_record(&self, record: &NodeRecord) -> Result<(), DataDirError> {
        self.save_json("node.json", record)
    }

    /// Loads the fence record, if this node is fenced.
    ///
    /// # Errors
    /// Fails if the record is unreadable or corrupt.
    pub fn fence_record(&self) -> Result<Option<FenceRecord>, DataDirError> {
        load_json(&self.path.join("fenced.json"))
    }

    /// Saves a fence record, which prevents the store from being opened again.
    ///
    /// # Errors
    /// Fails if it cannot be written.
    pub fn fence(&self, fenced: &FenceRecord) -> Result<(), DataDirError> {
        self.save_json("fenced.json", fenced)
    }

    /// Moves the corrupt store aside, with a copy of its fence record. Returns the new location, or
    /// `None` if it was already moved.
    ///
    /// # Errors
    /// Fails if it cannot be moved.
    pub fn quarantine_store(&self, fenced: &FenceRecord) -> Result<Option<PathBuf>, DataDirError> {
        self.remove_erased_before()?;
        if !self.store().exists() {
            return Ok(None);
        }
        let aside = self.path.join(format!("{DAMAGED_PREFIX}{}", fenced.since.replace(':', "-")));
        let moved = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&aside)?;
            fs::copy(self.path.join("fenced.json"), aside.join("fenced.json"))?;
            File::open(aside.join("fenced.json"))?.sync_all()?;
            fs::rename(self.store(), aside.join("store"))?;
            File::open(&aside)?.sync_all()?;
            File::open(&self.path)?.sync_all()
        };
        moved().map_err(|source| DataDirError::File { path: aside.clone(), doing: "create", source })?;
        Ok(Some(aside))
    }

    /// Returns the directory of the newest store that a repair has moved aside, with the record of its cause.
    pub fn last_repaired_store(&self) -> Result<Option<(PathBuf, FenceRecord)>, DataDirError> {
        let unreadable = |source| DataDirError::File { path: self.path.clone(), doing: "read", source };
        let mut directories = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            if entry.file_name().to_string_lossy().starts_with(DAMAGED_PREFIX) && entry.path().is_dir() {
                directories.push(entry.path());
            }
        }
        directories.sort();
        for directory in directories.into_iter().rev() {
            let fenced: Option<FenceRecord> = load_json(&directory.join("fenced.json"))?;
            if let Some(fenced) = fenced.filter(|fenced| !fenced.role_change) {
                return Ok(Some((directory, fenced)));
            }
        }
        Ok(None)
    }

    /// Removes the fence record, once the corrupt store has been replaced.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn unfence(&self) -> Result<(), DataDirError> {
        remove(self.path.join("fenced.json"))
    }

    /// Saves a value as a JSON object with a checksum over all other fields, so that any version
    /// can verify it.
    fn save_json<T: Serialize>(&self, name: &str, value: &T) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let failed =
            |error: serde_json::Error| DataDirError::Corrupt { path: path.clone(), because: error.to_string() };
        let mut value = serde_json::to_value(value).map_err(failed)?;
        let checksum = checksum(&value);
        if let Some(fields) = value.as_object_mut() {
            fields.insert(CHECKSUM.to_owned(), checksum.into());
        }
        let bytes = serde_json::to_vec_pretty(&value).map_err(failed)?;
        write(&path, &bytes)
    }
}

/// Returns the directory of pod volumes in a data directory.
pub fn pods_dir(data: &Path) -> PathBuf {
    data.join("pods")
}

/// Returns the directory of the node's seccomp profiles, which may not exist.
pub fn seccomp_dir(data: &Path) -> PathBuf {
    data.join("seccomp")
}

/// Loads the record in a data directory without locking it. The record is replaced atomically, so a
/// daemon may be running.
///
/// # Errors
/// Fails if the record is unreadable or corrupt.
pub fn read_record(data: &Path) -> Result<Option<NodeRecord>, DataDirError> {
    load_json(&data.join("node.json"))
}

fn load_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DataDirError> {
    let corrupt = |because: String| DataDirError::Corrupt { path: path.to_owned(), because };
    let Some(bytes) = read(path, MAX_RECORD)? else { return Ok(None) };
    let mut value: Value = serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
    let stored = value.as_object_mut().and_then(|fields| fields.remove(CHECKSUM));
    if stored.as_ref().and_then(Value::as_str) != Some(&checksum(&value)) {
        return Err(corrupt("checksum mismatch".to_owned()));
    }
    T::deserialize(value).map(Some).map_err(|error| corrupt(error.to_string()))
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
    atomic_file::write_durable(path, bytes).map_err(|source| DataDirError::File {
        path: path.to_owned(),
        doing: "write",
        source,
    })
}

/// Verifies and removes the CRC-32 at the end of `bytes`.
fn strip_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (contents, checksum) = bytes.split_last_chunk::<4>()?;
    (crc32fast::hash(contents) == u32::from_be_bytes(*checksum)).then_some(contents)
}

/// Treats `NotFound` from a removal as success.
/// Durably removes a file, if it exists.
fn remove(path: PathBuf) -> Result<(), DataDirError> {
    atomic_file::remove_durable(&path).map_err(|source| DataDirError::File { path, doing: "remove", source })
}

fn ignore_not_found(path: PathBuf, removed: io::Result<()>) -> Result<(), DataDirError> {
    if_exists(removed).map(drop).map_err(|source| DataDirError::File { path, doing: "remove", source })
}

/// Returns the checksum of a JSON value. Fields are sorted, so it does not depend on the
/// formatting.
fn checksum(value: &Value) -> String {
    format!("crc32:{:08x}", crc32fast::hash(value.to_string().as_bytes()))
}

fn read(path: &Path, max_bytes: u64) -> Result<Option<Vec<u8>>, DataDirError> {
    let failed = |source| DataDirError::File { path: path.to_owned(), doing: "read", source };
    let Some(file) = if_exists(fs::File::open(path)).map_err(failed)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(max_bytes + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > max_bytes {
        let because = format!("it is larger than {max_bytes} bytes");
        return Err(DataDirError::Corrupt { path: path.to_owned(), because });
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests;
