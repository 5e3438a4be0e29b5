//! The requests that a member answers by reading the backup target.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};
use quorate_apiserver::SiteObjects;
use quorate_objects::{kinds::NAMESPACES, snapshot::Snapshot};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    rpc::volume::{BackupPath, BackupSnapshot, TargetCredentials},
};
use quorate_storage::backup_target::{BackupTarget, repository::BackupRepository};
use quorate_volume::repository::{RepositoryError, SnapshotId};
use tokio_util::io::ReaderStream;
use zeroize::Zeroizing;

use crate::{
    site::catalog::{self, STORE_FILE, SelectError, SiteBackup},
    target::{Target, TargetError},
};

/// Maximum number of site backups that are read in search of a namespace.
const MAX_SEARCHED: usize = 24;

/// Maximum number of other clusters that an error names.
const MAX_NAMED_CLUSTERS: usize = 10;

/// The bytes of a file that are read ahead of its client.
const READ_AHEAD: usize = 256 << 10;

const NOT_READ: &str = "failed to read the site backup";
const LIST_HINT: &str = "`quorate site snapshots` lists the backups of the site";

/// Verifies a backup of the store and returns its objects. The second argument names the backup in errors.
pub type Load<'a> = &'a (dyn Fn(&[u8], &str) -> Result<Snapshot, ApiError> + Sync);

/// The site backup that a user asks for.
#[derive(Debug, Clone, Copy)]
pub struct WantedNamespace<'a> {
    /// The namespace that it must have.
    pub namespace: &'a str,
    /// Its ID, or the start of that. `None` selects this cluster's latest.
    pub id: Option<&'a str>,
    /// The time, as a Unix timestamp.
    pub now: i64,
}

/// Opens the site's repository in a target that is about to be stored, and returns its record. It is created only
/// in a new target. Nodes never create it, so it shows them that the target is in place.
pub fn check_target<'a>(
    snapshot: &'a Snapshot,
    settings: &'a BackupTarget,
    credentials: &'a TargetCredentials,
    data_dir: &'a Path,
) -> BoxFuture<'a, Result<BackupRepository, ApiError>> {
    Box::pin(async move {
        let what = format!("failed to open the backup target {}", settings.location);
        // restic would create a mistyped or unmounted directory on this node's own disk.
        if let Some(directory) = settings.location.directory()
            && let Err(error) = tokio::fs::metadata(directory).await
        {
            let error = ApiError::new(Reason::BadRequest, what, error.to_string());
            return Err(error.hint("mount or create the directory on every node first"));
        }
        let is_new = BackupTarget::read(snapshot)?.is_none_or(|stored| stored.id != settings.id);
        let open = async {
            let target = Target::new(snapshot, settings.clone(), credentials.clone(), data_dir)?;
            match target.open_site().await {
                Err(TargetError::Repository(RepositoryError::NoRepository { .. })) if is_new => {
                    target.create(None).await
                }
                opened => opened,
            }
        };
        Box::pin(open).await.map(|opened| opened.record).map_err(|error| error.into_api_error(&what))
    })
}

/// Lists the complete backups of a namespace, oldest first.
pub fn snapshots<'a>(
    snapshot: &'a Snapshot,
    data_dir: &'a Path,
    namespace: &'a str,
) -> BoxFuture<'a, Result<Vec<BackupSnapshot>, ApiError>> {
    Box::pin(async move {
        let what = "failed to list the backups";
        let list = async { Target::read(snapshot, data_dir)?.backups(namespace).await };
        Box::pin(list).await.map_err(|error| error.into_api_error(what))
    })
}

/// Streams a path of a backup, from the root of its snapshot. Dropping the stream ends restic.
///
/// # Errors
/// Fails if the repository cannot be opened.
pub async fn read_backup(
    snapshot: &Snapshot,
    data_dir: &Path,
    wanted: BackupPath,
) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
    let failed = |error: TargetError| error.into_api_error("failed to read the backup");
    let opened =
        Target::read(snapshot, data_dir).map_err(failed)?.open(Some(&wanted.namespace)).await.map_err(failed)?;
    let missing = || failed(RepositoryError::NoSnapshot { detail: wanted.snapshot.clone() }.into());
    let (opened, id) = opened.zip(SnapshotId::parse(&wanted.snapshot)).ok_or_else(missing)?;
    let (writer, reader) = tokio::io::duplex(READ_AHEAD);
    let run = async move {
        match wanted.is_listing {
            true => opened.repository.list(&id, &wanted.path, writer).await,
            false => opened.repository.dump(&id, &wanted.path, writer).await,
        }
    };
    let failure = stream::once(run).filter_map(|result| future::ready(result.err().map(Err)));
    let chunks = ReaderStream::with_capacity(reader, READ_AHEAD).map_err(RepositoryError::from);
    Ok(stream::select(chunks, failure).map_err(move |error| failed(error.into())).boxed())
}

/// Reads the objects of a site backup in which a namespace exists and is not terminating. They stay in memory, because
/// the backup has the keys of its Secrets.
pub fn site_objects<'a>(
    snapshot: &'a Snapshot,
    data_dir: &'a Path,
    wanted: WantedNamespace<'a>,
    load: Load<'a>,
) -> BoxFuture<'a, Result<SiteObjects, ApiError>> {
    Box::pin(async move {
        let target = Target::read(snapshot, data_dir).map_err(|error| error.into_api_error(NOT_READ))?;
        Box::pin(search(&target, wanted, load)).await
    })
}

async fn search(target: &Target, wanted: WantedNamespace<'_>, load: Load<'_>) -> Result<SiteObjects, ApiError> {
    let unreadable = |error: RepositoryError| TargetError::from(error).into_api_error(NOT_READ);
    let site = target.open_site().await.map_err(|error| error.into_api_error(NOT_READ))?.repository;
    let backups = catalog::backups(&Box::pin(site.snapshots()).await.map_err(unreadable)?);
    let candidates = candidates(&backups, &target.cluster, wanted)?;
    for backup in &candidates {
        let id = SnapshotId::parse(&backup.id);
        let id = id.ok_or_else(|| unreadable(RepositoryError::NoSnapshot { detail: backup.id.clone() }))?;
        let mut contents = Zeroizing::new(Vec::<u8>::new());
        Box::pin(site.dump(&id, STORE_FILE, &mut *contents)).await.map_err(unreadable)?;
        // The closure also frees what it does not return, which takes as long as the cluster is large.
        let found = offload(move || {
            let objects = load(contents.as_slice(), &format!("site backup {:.8}", backup.id))?;
            let namespace = objects.find(&NAMESPACES, None, wanted.namespace);
            let has_namespace = namespace.is_some_and(|stored| !stored.object.is_terminating());
            Ok::<_, ApiError>(has_namespace.then_some(objects))
        });
        if let Some(objects) = found? {
            let SiteBackup { id, time, cluster, revision, images, .. } = (*backup).clone();
            return Ok(SiteObjects { id, time, cluster, revision, objects, images });
        }
    }
    let searched = match candidates.as_slice() {
        [only] => format!("site backup {:.8}", only.id),
        _ => format!("the latest {} site backups", candidates.len()),
    };
    let because = format!("namespace {} is missing or terminating in {searched}", wanted.namespace);
    Err(ApiError::new(Reason::NotFound, NOT_READ, because)
        .hint(format!("choose one with `--snapshot ID`; {LIST_HINT}")))
}

/// Returns the backups to search, newest first. `backups` is oldest first, and `cluster` is this cluster's ID.
fn candidates<'a>(
    backups: &'a [SiteBackup],
    cluster: &str,
    wanted: WantedNamespace<'_>,
) -> Result<Vec<&'a SiteBackup>, ApiError> {
    let selected = match wanted.id {
        Some(id) => catalog::find(backups, &id.to_ascii_lowercase()).map(|backup| vec![backup]),
        None => catalog::latest(backups, Some(cluster), wanted.now)
            .map(|_| backups.iter().rev().filter(|backup| backup.cluster == cluster).take(MAX_SEARCHED).collect()),
    };
    selected.map_err(|error| {
        let (reason, because) = match error {
            SelectError::UnknownCluster(_) => (Reason::Conflict, describe_other_clusters(backups)),
            SelectError::Empty | SelectError::Unknown(_) => (Reason::NotFound, error.to_string()),
            SelectError::Ambiguous(_) => (Reason::Invalid, error.to_string()),
            _ => (Reason::Conflict, error.to_string()),
        };
        ApiError::new(reason, NOT_READ, because).hint(LIST_HINT)
    })
}

fn describe_other_clusters(backups: &[SiteBackup]) -> String {
    let mut latest = BTreeMap::new();
    for backup in backups {
        latest.insert(backup.cluster.as_str(), backup);
    }
    let mut named = Vec::new();
    for backup in latest.into_values().take(MAX_NAMED_CLUSTERS) {
        let time = rfc3339(Timestamp::from_second(backup.time).unwrap_or(Timestamp::UNIX_EPOCH));
        named.push(format!("{:.8} (cluster {:.32}, {time})", backup.id, backup.cluster));
    }
    format!(
        "the target has site backups only of other clusters, so choose one with `--snapshot ID`; the latest of each: {}",
        named.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the IDs of the candidates among backups of these clusters, which are numbered from `a00`.
    fn searched(clusters: &[&str], id: Option<&str>) -> Result<Vec<String>, ApiError> {
        let backup = |(cluster, sequence): (&&str, u64)| SiteBackup {
            id: format!("a{sequence:02}"),
            cluster: (*cluster).to_owned(),
            sequence: Some(sequence),
            ..SiteBackup::default()
        };
        let backups: Vec<SiteBackup> = clusters.iter().zip(0..).map(backup).collect();
        let found = candidates(&backups, "own", WantedNamespace { namespace: "shop", id, now: 0 })?;
        Ok(found.iter().map(|backup| backup.id.clone()).collect())
    }

    #[test]
    fn search_goes_back_through_a_bounded_number_of_own_backups() {
        assert_eq!(searched(&["own", "other", "own", "other"], None).unwrap(), ["a02", "a00"]);
        assert_eq!(searched(&["own"; 50], None).unwrap().len(), MAX_SEARCHED);
        assert_eq!(searched(&[], None).unwrap_err().reason, Reason::NotFound);
    }

    #[test]
    fn backup_of_another_cluster_must_be_named() {
        for clusters in [&["first", "first"][..], &["first", "first", "second"]] {
            let because = searched(clusters, None).unwrap_err().because;
            assert!(because.contains("a01 (cluster first, 1970-01-01T00:00:00Z)") && !because.contains("a00"));
            assert_eq!(because.contains("a02 (cluster second"), clusters.len() == 3, "{because}");
            assert_eq!(searched(clusters, Some("A00")).unwrap(), ["a00"]);
            assert_eq!(searched(clusters, Some("a")).unwrap_err().reason, Reason::Invalid);
        }
    }
}
