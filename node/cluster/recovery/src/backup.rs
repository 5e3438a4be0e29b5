//! Backup files: inspection, and restore into a new cluster.
//!
//! ```text
//! DATA/restoring/store     the store, built from the backup; while `restoring` exists without a
//!                          record, all other files are ignored
//! DATA/store               moved into place by a rename
//! identity, cluster key    newly generated, so that a backup alone cannot impersonate a member;
//!                          the backup's data keys are sealed with the new cluster key
//! site-restore.json        only in the restore of a site: its volumes and images (site_plan.rs)
//! node.json                written last; the first start then removes the old members' objects
//!                          (member_cleanup.rs)
//! ```
//!
//! Invariant: the file is read and verified completely before anything is written. An interrupted
//! restore starts again from the beginning.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Seek},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_backup::{
    backup_error,
    encryption::{self, DecryptionKey},
};
use quorate_fs::if_exists;
use quorate_keys::{envelope, sealer::SecretSealer, state};
use quorate_membership::{
    bootstrap::{self, BootstrapCredentials, NewCluster, OnBootstrap},
    local_addresses, registration,
};
use quorate_mesh::ClusterKey;
use quorate_objects::{kinds::SECRETS, object::Object, snapshot::Snapshot};
use quorate_operations::site::plan::SitePlan;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    ids::ClusterId,
    kv::key::Key,
    random::Random,
    rpc::{kv, volume::TargetCredentials},
};
use quorate_raft::recovery::backup::{self, Backup};
use quorate_state::{
    cluster_config::ClusterSettings,
    data_dir::{self, DataDir, DataDirError, RecoveryKind},
};

pub use quorate_raft::recovery::backup::{BackupError, BackupOrigin, BackupSummary};

pub use crate::member_cleanup::CleanupSummary;
use crate::{
    member_cleanup::{self, SuccessorNode},
    site_plan,
};

/// The summary line of restore errors.
const NOT_RESTORED: &str = "failed to restore the backup";

/// The backup to restore.
#[derive(Clone, Copy)]
pub struct RestoreSource<'a> {
    /// The backup file.
    pub file: &'a Path,
    /// Its key, if it is encrypted.
    pub key: Option<&'a DecryptionKey>,
}

/// The backup of a site, read from its backup target. It is not encrypted, so it stays in memory.
#[derive(Clone, Copy)]
pub struct SiteSource<'a> {
    /// The backup of the store.
    pub contents: &'a [u8],
    /// The volumes and images that the new cluster restores.
    pub plan: &'a SitePlan,
    /// The credentials of the backup target.
    pub credentials: &'a TargetCredentials,
}

/// A backup that can be read twice.
enum OpenedSource<'a> {
    File { source: RestoreSource<'a>, opened: File, on_read: &'a (dyn Fn(usize) + Sync) },
    Site(SiteSource<'a>),
}

impl OpenedSource<'_> {
    /// Returns the name of the backup in errors.
    fn name(&self) -> String {
        match self {
            Self::File { source, .. } => source.file.display().to_string(),
            Self::Site(site) => format!("site backup {}", site.plan.backup),
        }
    }

    fn decrypted(&self) -> Result<Box<dyn Read + '_>, ApiError> {
        match self {
            Self::File { source, opened, on_read } => {
                let decrypted = encryption::decrypt(ObservedFile(opened, *on_read), source.key);
                decrypted.map_err(|error| error.to_api_error(&self.name(), NOT_RESTORED))
            }
            Self::Site(site) => Ok(Box::new(site.contents)),
        }
    }

    fn rewind(&self) -> io::Result<()> {
        match self {
            Self::File { opened, .. } => Seek::rewind(&mut &*opened),
            Self::Site(_) => Ok(()),
        }
    }
}

/// The node that a backup is restored to.
#[derive(Debug, Clone)]
pub struct RestoreTarget {
    /// The data directory of the new cluster's first node.
    pub data: PathBuf,
    /// The node's name.
    pub name: String,
    /// The node's advertised addresses.
    pub addresses: Vec<SocketAddr>,
    /// Whether to discard a node that the directory already contains. Its volumes are kept.
    pub fresh: bool,
}

impl RestoreTarget {
    /// Creates a target with the defaults of `quorate up`: this machine's name and addresses,
    /// unless they are specified.
    #[must_use]
    pub fn new(data: PathBuf, name: Option<String>, listen: SocketAddr, advertise: &[SocketAddr]) -> Self {
        let name = name.unwrap_or_else(local_addresses::host_name);
        Self { data, name, addresses: local_addresses::to_advertise(listen, advertise, &[]), fresh: false }
    }
}

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct RestoreReport {
    /// The contents of the backup.
    pub summary: BackupSummary,
    /// The new cluster; `None` in a dry run.
    pub cluster: Option<ClusterId>,
    /// The old members' objects that will be cleaned up.
    pub cleanup: CleanupSummary,
}

/// Creates a single-node cluster from a backup. With `dry_run`, only reports what a restore would
/// do.
///
/// `on_bootstrap` is called once with the administrator's credentials, after the node's files have
/// been written. `on_read` is called with the size of each read. The file is read once to verify it
/// and, except in a dry run, again to build the store.
///
/// # Errors
/// Fails if the backup is truncated or corrupt, if the key is missing or wrong, or if the data
/// directory is in use.
pub fn restore(
    source: RestoreSource<'_>,
    target: &RestoreTarget,
    dry_run: bool,
    clock: &dyn Clock,
    random: &Arc<dyn Random>,
    on_read: &(dyn Fn(usize) + Sync),
    on_bootstrap: OnBootstrap<'_>,
) -> Result<RestoreReport, ApiError> {
    let source = OpenedSource::File { source, opened: open(source.file)?, on_read };
    restore_from(&source, target, dry_run, clock, random, on_bootstrap)
}

/// Like [`restore`], but the new cluster also restores the volumes and images of a site when it starts.
///
/// # Errors
/// Fails if the backup is truncated or corrupt, or if the data directory is in use.
pub fn restore_site(
    source: SiteSource<'_>,
    target: &RestoreTarget,
    dry_run: bool,
    clock: &dyn Clock,
    random: &Arc<dyn Random>,
    on_bootstrap: OnBootstrap<'_>,
) -> Result<RestoreReport, ApiError> {
    restore_from(&OpenedSource::Site(source), target, dry_run, clock, random, on_bootstrap)
}

fn restore_from(
    source: &OpenedSource<'_>,
    target: &RestoreTarget,
    dry_run: bool,
    clock: &dyn Clock,
    random: &Arc<dyn Random>,
    on_bootstrap: OnBootstrap<'_>,
) -> Result<RestoreReport, ApiError> {
    let name = source.name();
    let unusable = |error: &BackupError| backup_error(error, &name, NOT_RESTORED);
    let (summary, snapshot) = load(source.decrypted()?, &name)?;
    registration::check_name(&target.name, NOT_RESTORED)?;
    let (old, old_cluster) = ClusterSettings::read(&snapshot)
        .zip(state::cluster(&snapshot))
        .ok_or_else(|| restore_error(Reason::Invalid, format!("{name}: the backup contains no cluster record")))?;
    let settings = ClusterSettings { cluster_id: ClusterId(random.id()), ..old };
    let NewCluster { identity, key, mut record, administrator } =
        bootstrap::generate(settings, &target.name, random, clock.wall())
            .map_err(|error| restore_error(Reason::Invalid, chain(&error)))?;
    let sealer = SecretSealer::new(key.clone(), Arc::clone(random));
    let secrets = sealer.import_from_backup(&record.founding.take().unwrap_or_default(), &old_cluster.object);
    let secrets = secrets.map_err(|error| {
        restore_error(Reason::Invalid, format!("{name}: the data keys of its Secrets are unusable: {}", chain(&error)))
            .hint("use a backup that a member of the current release served")
    })?;
    let adoption = RecoveryKind::Restored { secrets };
    let successor =
        SuccessorNode { settings: &record.cluster, node: identity.node, name: &target.name, kind: &adoption };
    let leftovers = member_cleanup::summarize(&snapshot, &successor);
    if dry_run {
        ensure_unused(target)?;
        return Ok(RestoreReport { summary, cluster: None, cleanup: leftovers });
    }

    let data_dir = DataDir::open(&target.data).map_err(|error| data_dir_error(&error))?;
    ensure_unused(target)?;
    if target.fresh {
        data_dir.preserve_runtime().map_err(|error| data_dir_error(&error))?;
        data_dir.remove_node_for_restore().map_err(|error| data_dir_error(&error))?;
    }
    let staging = data_dir.restoring();
    let failed = |path: &Path, error: &io::Error| {
        restore_error(Reason::Internal, format!("{}: {error}", path.display())).hint("check the disk, then retry")
    };
    begin(&data_dir).map_err(|error| failed(&staging, &error))?;
    source.rewind().map_err(|error| failed(Path::new(&name), &error))?;
    let reopened = Backup::open(BufReader::new(source.decrypted()?)).map_err(|error| unusable(&error))?;
    let cluster = record.cluster.cluster_id;
    let restored = backup::restore(reopened, &staging.join("store"), cluster, identity.node);
    if restored.map_err(|error| restore_error(Reason::Internal, chain(&error)))? != summary {
        return Err(restore_error(Reason::Conflict, format!("{name} was modified during the restore")));
    }
    fs::rename(staging.join("store"), data_dir.store())
        .and_then(|()| File::open(data_dir.path())?.sync_all())
        .map_err(|error| failed(&staging, &error))?;
    identity.store(data_dir.path()).map_err(|error| restore_error(Reason::Internal, chain(&error)))?;
    data_dir.save_cluster_key(&key).map_err(|error| data_dir_error(&error))?;
    data_dir.save_administrator(&administrator).map_err(|error| data_dir_error(&error))?;
    if let OpenedSource::Site(site) = source {
        site_plan::save(data_dir.path(), cluster, site.plan, site.credentials, &key, &**random)?;
    }
    record.adoption = Some(adoption);
    data_dir.save_record(&record).map_err(|error| data_dir_error(&error))?;
    fs::remove_dir_all(&staging).map_err(|error| failed(&staging, &error))?;
    on_bootstrap(BootstrapCredentials { cluster, endpoints: target.addresses.clone(), administrator })?;
    data_dir.remove_administrator().map_err(|error| data_dir_error(&error))?;
    Ok(RestoreReport { summary, cluster: Some(cluster), cleanup: leftovers })
}

fn open(file: &Path) -> Result<File, ApiError> {
    File::open(file).map_err(|error| restore_error(Reason::NotFound, format!("{}: {error}", file.display())))
}

/// A file that reports the size of each read.
struct ObservedFile<'a>(&'a File, &'a (dyn Fn(usize) + Sync));

impl Read for ObservedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|size| (self.1)(*size))
    }
}

/// Verifies an unencrypted backup and returns its API objects, whose Secrets are still sealed. `name` identifies it
/// in errors.
///
/// # Errors
/// Fails if the backup is truncated or corrupt.
pub fn load_objects(contents: &[u8], name: &str) -> Result<Snapshot, ApiError> {
    load(contents, name).map(|(_, objects)| objects)
}

/// Like [`load_objects`], but decrypts the Secrets of one namespace with the data keys in the backup.
pub fn load_with_secrets(
    contents: &[u8],
    name: &str,
    namespace: &str,
    random: &Arc<dyn Random>,
) -> Result<Snapshot, ApiError> {
    let mut objects = load_objects(contents, name)?;
    let unusable = |error: &dyn std::error::Error| {
        restore_error(Reason::Invalid, format!("{name}: its Secrets cannot be decrypted: {}", chain(error)))
    };
    // The node's own keyring must not learn retired keys, or those of another cluster.
    let sealer = SecretSealer::new(ClusterKey::generate(&**random), Arc::clone(random));
    sealer.learn(&state::KeyState::read(&objects).map_err(|error| unusable(&error))?);
    let secrets: Vec<_> = objects.list_in(&SECRETS, namespace).cloned().collect();
    for sealed in secrets {
        let mut document = sealed.object.to_document();
        envelope::open(&sealed.key, &mut document, &sealer).map_err(|error| unusable(&error))?;
        let secret = Object::from_document(&document).map_err(|error| unusable(&error))?;
        objects.replace(&sealed.key, Some(sealed.with_object(secret)));
    }
    Ok(objects)
}

/// Loads all API objects into memory, where every node holds them anyway. `name` identifies the
/// backup in errors.
fn load(source: impl Read, name: &str) -> Result<(BackupSummary, Snapshot), ApiError> {
    let unusable = |error: BackupError| backup_error(&error, name, NOT_RESTORED);
    let mut rows = Vec::new();
    let backup = Backup::open(BufReader::new(source)).map_err(unusable)?;
    let object = |key: &Key| !kv::is_user_key(key);
    let summary = backup.objects(|key, versioned| rows.extend(object(&key).then_some((key, versioned))));
    let summary = summary.map_err(unusable)?;
    let snapshot = Snapshot::load(summary.origin.revision, rows)
        .map_err(|error| restore_error(Reason::Invalid, format!("{name}: {}", chain(&error))))?;
    Ok((summary, snapshot))
}

/// Checks that the data directory contains no node nor any part of one, unless it may be discarded.
///
/// # Errors
/// Fails with a hint to `--fresh`.
pub fn ensure_unused(target: &RestoreTarget) -> Result<(), ApiError> {
    if target.fresh {
        return Ok(());
    }
    let data = &target.data;
    let (parts, unfinished) = (data_dir::existing_files(data), data.join("restoring").exists());
    let because = match parts.as_slice() {
        ["node.json", ..] => format!("{} already contains a node", data.display()),
        [_, ..] if !unfinished => format!("{} contains part of a node: {}", data.display(), parts.join(" and ")),
        _ => return Ok(()),
    };
    Err(restore_error(Reason::Conflict, because)
        .hint("add --fresh to discard that node's keys and store and keep its volumes, or choose another --data-dir"))
}

/// Removes the remains of an interrupted restore and marks the start of a new one.
fn begin(data_dir: &DataDir) -> io::Result<()> {
    for leftovers in [data_dir.restoring().join("store"), data_dir.store()] {
        if_exists(fs::remove_dir_all(&leftovers))?;
    }
    fs::create_dir_all(data_dir.restoring())?;
    File::open(data_dir.path())?.sync_all()
}

fn restore_error(reason: Reason, because: impl Into<String>) -> ApiError {
    ApiError::new(reason, NOT_RESTORED, because)
}

fn data_dir_error(error: &DataDirError) -> ApiError {
    error.to_api_error(NOT_RESTORED)
}

#[cfg(test)]
mod tests;
