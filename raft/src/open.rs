//! Opening a store, with integrity checks.
//!
//! A store directory contains `mark`, `db/`, `log/` and `snapshots/`. It also contains `running`
//! while a process uses it, `copy/` during offline inspection, and `ballast` if the disk has enough
//! space. The high-water mark is created first, so a database without a `mark` file has lost it. A
//! mark that records a vote or an entry implies that a database exists.
//!
//! Invariant: a store that has lost data never opens, because it could contradict its earlier votes
//! and acknowledgements. The node must rejoin empty under a new node ID and replicate from its
//! peers.

use std::{
    fmt,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_proto::ids::{ClusterId, NodeId};
use thiserror::Error;

use self::replay::replay_committed;
use crate::{
    config::Config,
    consensus::log_store::{LogStore, WriterLoop, high_water_mark::HighWaterMark},
    fault::{Fault, Fence, is_corruption},
    integrity::scrub,
    mvcc::{self, Meta},
    record,
    snapshot::SnapshotStore,
    storage::{
        self, Batch, BufferedEngine, DiskEngine, Engine, FencedEngine, MemoryEngine,
        columns::Column,
        disk_space::ballast,
        format::{self, UnreleasedFormat},
        with_view,
    },
    testing::mutants::{self, Mutant},
};

mod replay;

/// Subdirectory that holds the temporary copy of a store.
const COPY_DIR: &str = "copy";

/// Location of the log and the state.
pub enum Storage {
    /// A directory dedicated to this store. It is created if it does not exist.
    Disk(PathBuf),
    /// In-memory storage for the simulator. [`MemoryEngine::crash`] discards unsynced writes.
    Memory(MemoryEngine),
}

/// An error from opening a store.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A file cannot be read or written.
    #[error("failed to access {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The directory belongs to another store.
    #[error("{} belongs to {found}, not to {expected}: a node ID is bound to its data", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// `cluster …` or `node …`.
        found: String,
        /// The configured cluster or node.
        expected: String,
    },
    /// Data is corrupt or missing. Participating in the Raft group could undo acknowledged writes.
    #[error("{} is corrupt: move the directory aside and rejoin the cluster as a new node", path.display())]
    Corrupt {
        /// The file or directory.
        path: PathBuf,
        /// Details of the corruption.
        #[source]
        source: io::Error,
    },
    /// The data is readable, but the most recent writes are missing.
    #[error(
        "{} has lost acknowledged data ({what}): move the directory aside and rejoin the cluster as a new node",
        path.display()
    )]
    DataLoss {
        /// The directory.
        path: PathBuf,
        /// The part of the store that is behind the high-water mark.
        what: String,
    },
    /// The store was written by a newer version of Quorate.
    #[error("{} was written by a newer version of quorate: run that version", path.display())]
    NewerFormat {
        /// The file or directory.
        path: PathBuf,
        /// The format version found, and the versions that this build supports.
        #[source]
        source: io::Error,
    },
    /// The store was written by a development build from before the first release.
    #[error("{} has store format {format}, which no release has written: only format {} can be opened", path.display(), format::FORMAT)]
    UnreleasedFormat {
        /// The directory.
        path: PathBuf,
        /// The format found.
        format: u32,
    },
    /// The timing configuration is inconsistent.
    #[error("invalid Raft timing configuration")]
    Timing(#[source] openraft::ConfigError),
    /// Raft failed to start from the stored data.
    #[error("failed to start Raft: {0}")]
    Raft(String),
    /// The store was fenced while Raft was starting.
    #[error("failed to start Raft")]
    Fenced(#[source] Fault),
}

impl OpenError {
    /// Returns whether the data is unusable. If so, the node can only rejoin as a new member and
    /// replicate from its peers.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::DataLoss { .. })
    }

    /// Converts a failure to start Raft. openraft reduces storage errors to text, so the fence's
    /// fault takes precedence as the cause.
    pub(crate) fn from_startup(error: &dyn fmt::Display, fence: &Fence) -> Self {
        fence.fault().map_or_else(|| Self::Raft(error.to_string()), Self::Fenced)
    }

    /// Replaces the path, so that an error from a temporary copy names the original directory.
    pub(crate) fn with_path(mut self, directory: &Path) -> Self {
        match &mut self {
            Self::Io { path, .. }
            | Self::Foreign { path, .. }
            | Self::Corrupt { path, .. }
            | Self::DataLoss { path, .. }
            | Self::NewerFormat { path, .. }
            | Self::UnreleasedFormat { path, .. } => directory.clone_into(path),
            Self::Timing(_) | Self::Raft(_) | Self::Fenced(_) => {}
        }
        self
    }
}

/// The components of an opened store.
pub(crate) struct OpenedStorage {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) log: LogStore,
    pub(crate) writer: WriterLoop,
    pub(crate) meta: Meta,
    pub(crate) fence: Fence,
    /// Path of the marker file that exists while a process uses the directory.
    pub(crate) running: Option<PathBuf>,
    /// Whether the previous process exited without closing the store.
    pub(crate) unclean_shutdown: bool,
    /// Whether the writer blocks on disk I/O and therefore needs its own thread.
    pub(crate) blocking: bool,
}

/// Returns whether a directory contains a store, intact or not. A node that has opened its store
/// before and finds none has lost it.
#[must_use]
pub fn is_store(directory: &Path) -> bool {
    directory.join("mark").exists() || storage::database(directory).exists()
}

/// Runs [`open`] on a blocking thread, because reading a store from disk can take minutes.
pub(crate) async fn open_on_thread(config: Config, storage: Storage) -> Result<OpenedStorage, OpenError> {
    if let Storage::Memory(_) = storage {
        // A simulation must stay on one thread.
        return open(&config, storage);
    }
    let opened = tokio::task::spawn_blocking(move || open(&config, storage)).await;
    opened.unwrap_or_else(|error| Err(OpenError::Raft(error.to_string())))
}

/// Opens storage and verifies its integrity.
pub(crate) fn open(config: &Config, storage: Storage) -> Result<OpenedStorage, OpenError> {
    let fence = Fence::new();
    match storage {
        Storage::Memory(memory) => {
            let path = PathBuf::from("memory");
            let engine: Arc<dyn Engine> = Arc::new(FencedEngine::new(Arc::new(memory.clone()), fence.clone()));
            let (log, writer, meta) = verify_and_replay(config, &engine, None, &path, false)?;
            let snapshots = SnapshotStore::memory(memory);
            discard_unapplied_snapshot(&snapshots, &meta).map_err(error_at(&path))?;
            Ok(OpenedStorage {
                engine,
                snapshots,
                log,
                writer,
                meta,
                fence,
                running: None,
                unclean_shutdown: false,
                blocking: false,
            })
        }
        Storage::Disk(path) => {
            let (database, running) = (storage::database(&path), path.join("running"));
            let snapshots = SnapshotStore::disk(path.join("snapshots"));
            fs::create_dir_all(&database).map_err(error_at(&database))?;
            // The store contains all cluster secrets in world-readable files, and the parent
            // directory may be the root of a disk.
            fs::set_permissions(&path, Permissions::from_mode(0o700)).map_err(error_at(&path))?;
            snapshots.remove_partial_files().and_then(|()| remove_copy(&path)).map_err(error_at(&path))?;
            let mark = open_mark(config, &path, &database)?.with_fence(fence.clone());
            check_owner(config, &path, mark.contents().cluster, mark.contents().node)?;
            // Write the marker before reading anything. After an unclean shutdown the whole state
            // is verified.
            let unclean_shutdown = running.exists();
            fs::write(&running, []).and_then(|()| File::open(&path)?.sync_all()).map_err(error_at(&running))?;
            let disk = Arc::new(DiskEngine::open(&path).map_err(error_at(&path))?);
            let buffered = Arc::new(BufferedEngine::new(disk, fence.clone()));
            let engine: Arc<dyn Engine> = Arc::new(FencedEngine::new(buffered, fence.clone()));
            let (log, writer, meta) = verify_and_replay(config, &engine, Some(mark), &path, unclean_shutdown)?;
            discard_unapplied_snapshot(&snapshots, &meta).map_err(error_at(&path.join("snapshots")))?;
            Ok(OpenedStorage {
                engine,
                snapshots,
                log,
                writer,
                meta,
                fence,
                running: Some(running),
                unclean_shutdown,
                blocking: true,
            })
        }
    }
}

/// Copies an existing, stopped store, except for its Raft snapshot, and returns the path of the
/// copy. The copy is placed inside the store's directory, so hard links keep it small.
pub(crate) fn copy(directory: &Path) -> io::Result<PathBuf> {
    remove_copy(directory)?;
    let copy = directory.join(COPY_DIR);
    let subdirs: [fn(&Path) -> PathBuf; 3] = [Path::to_owned, storage::database, storage::log];
    for (from, to) in subdirs.map(|subdir| (subdir(directory), subdir(&copy))) {
        if !from.is_dir() {
            // Opening the copy reports what is missing.
            continue;
        }
        fs::create_dir(&to)?;
        for file in fs::read_dir(&from)? {
            let file = file?;
            let (path, name) = (file.path(), file.file_name());
            // SST files are immutable.
            let shared =
                path.extension().is_some_and(|ending| ending == "sst") && fs::hard_link(&path, to.join(&name)).is_ok();
            // Copying the ballast would waste disk space.
            if !shared && file.file_type()?.is_file() && name != ballast::FILE {
                fs::copy(path, to.join(name))?;
            }
        }
    }
    Ok(copy)
}

/// Removes the directory created by [`copy`], if it exists.
pub(crate) fn remove_copy(directory: &Path) -> io::Result<()> {
    storage::remove(&directory.join(COPY_DIR))
}

/// Opens the high-water mark of a directory, or creates one if the directory is new.
fn open_mark(config: &Config, path: &Path, database: &Path) -> Result<HighWaterMark, OpenError> {
    let behind = |what: &str| OpenError::DataLoss { path: path.to_path_buf(), what: what.to_owned() };
    let file = path.join("mark");
    if !file.exists() {
        let mut files = fs::read_dir(database).map_err(error_at(database))?;
        return match files.next() {
            None => HighWaterMark::create(&file, config.cluster, config.node).map_err(error_at(&file)),
            Some(_) => Err(behind("its file `mark` is missing")),
        };
    }
    let mark = HighWaterMark::open(&file).map_err(error_at(&file))?;
    let has_progress = mark.contents().vote.is_some() || mark.contents().last.is_some();
    if has_progress && !storage::exists(path) {
        // RocksDB would silently create a new database.
        return Err(behind("its file `db/CURRENT` is missing"));
    }
    Ok(mark)
}

fn verify_and_replay(
    config: &Config,
    engine: &Arc<dyn Engine>,
    mark: Option<HighWaterMark>,
    path: &Path,
    full_scan: bool,
) -> Result<(LogStore, WriterLoop, Meta), OpenError> {
    let owner = with_view(&**engine, |view| {
        let cluster = view.get(Column::RaftMeta, b"cluster_id")?.map(|row| record::decode(&row)).transpose()?;
        let node = view.get(Column::RaftMeta, b"node_id")?.map(|row| record::decode(&row)).transpose()?;
        Ok(cluster.zip(node))
    });
    match owner.map_err(error_at(path))? {
        Some((cluster, node)) => check_owner(config, path, cluster, node)?,
        None => write_identity(config, &**engine).map_err(error_at(path))?,
    }
    let mut meta = with_view(&**engine, |view| mvcc::check(view)).map_err(error_at(path))?;
    meta.revision.0 -= u64::from(meta.compacted.0 > 0 && mutants::is(Mutant::RevisionLowered));
    if full_scan || meta.keys.is_none() {
        let because = if full_scan {
            "the store was not shut down cleanly (for example, after a power failure)"
        } else {
            "the store has no key count yet (for example, after a restore)"
        };
        tracing::info!("{because}: verifying the entire state before startup");
        let log_progress = |read: usize| tracing::info!(mebibytes = read >> 20, "verifying state");
        let keys = with_view(&**engine, |view| scrub::verify_state(view, &mut scrub::with_progress(log_progress)))
            .map_err(error_at(path))?;
        meta.keys.get_or_insert(keys);
    }
    let level = mark.as_ref().map(|mark| mark.contents().clone());
    let (log, writer) = LogStore::open(Arc::clone(engine), mark).map_err(error_at(path))?;
    let found = log.loaded_state();
    if let Some(level) = level {
        let behind = |what: &str| OpenError::DataLoss { path: path.to_path_buf(), what: what.to_owned() };
        if found.vote < level.vote {
            return Err(behind("its vote is older than its high-water mark"));
        }
        if found.last < level.last {
            return Err(behind("its log ends before its high-water mark"));
        }
    }
    let meta = replay_committed(&**engine, &log, meta).map_err(error_at(path))?;
    Ok((log, writer, meta))
}

/// Discards a Raft snapshot that is ahead of the applied state. openraft would install it while the
/// log may still hold conflicting entries. The leader sends it again. An unreadable snapshot is
/// discarded too.
fn discard_unapplied_snapshot(snapshots: &SnapshotStore, meta: &Meta) -> io::Result<()> {
    match snapshots.current()?.map(|snapshot| snapshot.read()) {
        Some(Ok((snapshot, _))) if snapshot.last <= meta.applied => Ok(()),
        Some(_) => snapshots.discard(),
        None => Ok(()),
    }
}

/// Records the cluster ID, node ID and format version. This is the first write to a new database.
fn write_identity(config: &Config, engine: &dyn Engine) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put(Column::RaftMeta, b"cluster_id".to_vec(), record::encode(&config.cluster)?);
    batch.put(Column::RaftMeta, b"node_id".to_vec(), record::encode(&config.node)?);
    format::write_version(&mut batch)?;
    engine.write(batch)?;
    engine.sync()
}

fn check_owner(config: &Config, path: &Path, cluster: ClusterId, node: NodeId) -> Result<(), OpenError> {
    let foreign = |found, expected| OpenError::Foreign { path: path.to_path_buf(), found, expected };
    if cluster != config.cluster {
        Err(foreign(format!("cluster {cluster}"), format!("cluster {}", config.cluster)))
    } else if node != config.node {
        Err(foreign(format!("node {node}"), format!("node {}", config.node)))
    } else {
        Ok(())
    }
}

pub(crate) fn error_at(path: &Path) -> impl Fn(io::Error) -> OpenError {
    let path = path.to_path_buf();
    move |source| {
        let path = path.clone();
        if let Some(&UnreleasedFormat(format)) = source.get_ref().and_then(|cause| cause.downcast_ref()) {
            return OpenError::UnreleasedFormat { path, format };
        }
        match source.kind() {
            _ if is_corruption(&source) => OpenError::Corrupt { path, source },
            io::ErrorKind::Unsupported => OpenError::NewerFormat { path, source },
            _ => OpenError::Io { path, source },
        }
    }
}
