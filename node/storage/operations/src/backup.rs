//! The steps in which a node writes a backup of its volumes, downloads one, or tests its restore.
//!
//! Invariant: a snapshot gets the tag `complete` only after it is known to hold all volumes at one
//! point in time. An attempt that ends earlier leaves a snapshot that nothing lists or restores.

pub(crate) mod access;
pub(crate) mod download;
mod point_in_time;
pub(super) mod snapshots;
pub(crate) mod test_restore;

use std::{pin::pin, time::Duration};

use quorate_fs::atomic_file;
use quorate_objects::{capability::Capability, feature_gate};
use quorate_proto::{limits::backoff::Backoff, rpc::volume::BackedUpVolume};
use quorate_storage::{
    volume_backup::selection,
    volume_operation::{AWAITS_COMMAND, Action, Origin, StepResult},
};
use quorate_volume::{
    error::VolumeError,
    files,
    repository::{self, Provenance, Repository, RepositoryError, SnapshotId, WrittenSnapshot},
};
use tokio::time::{Instant, timeout};

use self::point_in_time::Volumes;
use super::{
    file_systems,
    step::{Step, StepError},
};

/// The file in the work directory that shows that an attempt has begun.
const ATTEMPTED: &str = "attempted";

/// The time after which a backup command counts as slow.
const SLOW_COMMAND: Duration = Duration::from_secs(5);

/// The longest time between two attempts to write to a locked repository.
const MAX_LOCK_DELAY: Duration = Duration::from_secs(20);

/// The time for which a snapshot waits for the lock that its tag needs.
const TAG_TIMEOUT: Duration = Duration::from_secs(20);

/// The repository of a step, and what is needed to describe its failures.
struct Session<'a> {
    step: &'a Step,
    repository: Repository,
    /// The repository's snapshots at the start.
    listed: Vec<repository::Snapshot>,
}

impl<'a> Session<'a> {
    /// Checks that this node sees the repository that the cluster has on record, and lists its snapshots. It takes no
    /// lock.
    async fn open(step: &'a Step) -> Result<Self, StepError> {
        let missing = || StepError::Failed("the step was given no backup repository".to_owned());
        let access = step.repository.as_ref().ok_or_else(missing)?;
        let cache = access::cache_directory(&step.host.data_dir);
        let repository = Repository::new(access.location.clone(), access.credentials.clone(), &cache);
        let mut session = Self { step, repository: repository.with_process_lock(step.work.lock()), listed: Vec::new() };
        let repository = &session.repository;
        let check = async {
            match &access.fingerprint {
                Some(fingerprint) => repository.check_identity(fingerprint).await,
                None => Ok(()),
            }
        };
        // Each call takes dozens of round trips, so they run together. The check's error is the better one.
        let (mut check, mut list) = (Box::pin(check), Box::pin(repository.snapshots()));
        let listed = tokio::select! {
            checked = &mut check => async { checked?; (&mut list).await }.await,
            listed = &mut list => (&mut check).await.and(listed),
        };
        drop((check, list));
        session.listed = listed.map_err(|error| session.error(&error))?;
        Ok(session)
    }

    fn error(&self, error: &RepositoryError) -> StepError {
        access::step_error(error, &self.step.operation, self.step.host.clock.wall().as_second())
    }

    /// Returns the backup that the operation names, and the directory of each of its claims in it.
    fn find_backup(&self) -> Result<(SnapshotId, Vec<String>), StepError> {
        let operation = &self.step.operation;
        let unselected = || StepError::Failed("the operation names no backup".to_owned());
        let id = operation.snapshot.as_deref().and_then(SnapshotId::parse).ok_or_else(unselected)?;
        let backups = repository::to_backups(&self.listed, &operation.cluster.to_string());
        let backup = selection::find(&backups, id.as_str()).map_err(|error| StepError::Failed(error.to_string()))?;
        let mut directories = Vec::new();
        for volume in &operation.volumes {
            let claim = volume.restore_from.as_deref().unwrap_or(&volume.claim);
            let lacking = || StepError::Failed(format!("the backup lacks the claim {claim}"));
            directories.push(selection::volume_of(backup, claim).ok_or_else(lacking)?.directory.clone());
        }
        Ok((id, directories))
    }

    /// Repeats `write` while the repository is locked, for up to [`access::LOCK_RETRY_SECONDS`]. A new
    /// attempt at the step would disturb the pods again.
    async fn when_unlocked<T, Write>(&self, write: impl Fn() -> Write) -> Result<T, RepositoryError>
    where
        Write: Future<Output = Result<T, RepositoryError>>,
    {
        // Two backups that collide get different delays from their IDs.
        let spread = self.step.operation.id.bytes().map(u64::from).sum::<u64>() * 37 % 1000;
        let mut backoff = Backoff::new(Duration::from_millis(500 + spread), MAX_LOCK_DELAY);
        let mut locked_since = None;
        loop {
            let error = match Box::pin(write()).await {
                Err(error @ RepositoryError::Locked { .. }) => error,
                written => return written,
            };
            let now = self.step.host.clock.wall().as_second();
            if now - *locked_since.get_or_insert(now) >= access::LOCK_RETRY_SECONDS {
                return Err(error);
            }
            self.step.waiting(error.to_string());
            Box::pin(self.repository.remove_stale_locks()).await?;
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Writes the volumes as one snapshot, and tests its restore if that is due.
pub(crate) async fn back_up(step: &Step) -> Result<StepResult, StepError> {
    // A target that does not work is noticed before the pods are disturbed.
    let session = Box::pin(Session::open(step)).await?;
    let repository = &session.repository;
    let failed = |error: RepositoryError| session.error(&error);
    if begin_attempt(step).await? {
        Box::pin(repository.remove_stale_locks()).await.map_err(failed)?;
    }
    repository.find_own_key().await.map_err(failed)?;
    let existing = &session.listed;
    let operation = Some(step.operation.id.as_str());
    // An interrupted attempt may have completed the backup.
    let (id, frozen) = match existing.iter().rfind(|found| found.is_complete() && found.operation() == operation) {
        Some(own) => (own.id.clone(), None),
        None => Box::pin(write(&session, repository::next_sequence(existing))).await?,
    };
    let frozen_millis = frozen.map(|frozen| u64::try_from(frozen.as_millis()).unwrap_or(u64::MAX));
    let mut verdict = None;
    if let Some(sample) = step.operation.sample {
        verdict = Box::pin(test_restore::of_sample(&session, &id, sample)).await;
    }
    let host = &step.host;
    let found = file_systems::beside_target(&host.snapshot(), host.own, &host.data_dir, repository.location()).await;
    // The disk of another volume may hang, which must not cost these their backup.
    let beside_target =
        found.inspect_err(|error| tracing::warn!(%error, "failed to find the target's file system")).ok();
    Ok(StepResult { snapshot: Some(id.to_string()), frozen_millis, verdict, beside_target, ..StepResult::default() })
}

/// Runs the pods' backup commands, and writes a complete snapshot. Returns its ID, and how long the pods were frozen.
async fn write(session: &Session<'_>, sequence: u64) -> Result<(SnapshotId, Option<Duration>), StepError> {
    let (step, repository) = (session.step, &session.repository);
    let operation = &step.operation;
    let names = step.volumes()?;
    let mut described = Vec::new();
    for (volume, name) in operation.volumes.iter().zip(&names) {
        described.push(BackedUpVolume {
            claim: volume.claim.clone(),
            directory: name.clone(),
            requested_bytes: volume.requested_bytes,
            class: volume.class.clone(),
            is_restored: volume.is_restored,
            metadata: volume.metadata.clone(),
            used_bytes: None,
            release: None,
            is_separate: volume.is_separate,
        });
    }
    let is_scheduled = operation.action == Action::Backup { is_scheduled: true };
    let provenance = Provenance { cluster: operation.cluster.to_string(), sequence, revision: operation.revision };
    let mut tags = repository::backup_tags(&operation.id, is_scheduled, &provenance, &described);
    tags.extend(operation.namespace_identity.as_deref().map(repository::namespace_identity_tag));
    if operation.origin == Origin::Release {
        tags.push(repository::BEFORE_RELEASE.to_owned());
    }
    let volumes = Volumes::find(session, &names, &tags).await?;

    let claims = step.claims();
    let commands = Box::pin(step.host.agent.run_backup_commands(step.namespace(), &claims));
    show_if_slow(step, AWAITS_COMMAND, commands).await?;
    let is_separate = operation.volumes.iter().any(|volume| volume.is_separate);
    let slots = if is_separate { &step.backups.separate_slots } else { &step.backups.slots };
    let turn = slots.acquire(step.namespace());
    let _slot = show_if_slow(step, "waiting for the node's other backups", turn).await;

    let written = Box::pin(volumes.write()).await?;
    let sizes = claims.iter().zip(volumes.sizes().await?);
    let size_tags: Vec<String> = sizes.map(|(claim, bytes)| repository::used_tag(claim, bytes)).collect();
    let marked = Box::pin(complete(session, &written.snapshot, &size_tags)).await;
    let id = marked.map_err(|error| session.error(&error))?;
    if written.can_be_parent
        && let Err(error) = repository.remember_parent(&names, &id).await
    {
        tracing::warn!(%error, "failed to record a backup as the parent of the next one");
    }
    Ok((id, written.frozen))
}

/// Makes a snapshot a backup. Since restic 0.18 a tag needs an exclusive lock, which the backup of a large library can
/// withhold for days. A marker then stands for the tag. The tag is preferred, because users of restic select by it.
async fn complete(
    session: &Session<'_>,
    snapshot: &WrittenSnapshot,
    size_tags: &[String],
) -> Result<SnapshotId, RepositoryError> {
    // An unreadable release is reported elsewhere.
    let reads_markers = feature_gate::is_open(&session.step.host.snapshot(), Capability::SeparateVolumes) == Ok(true);
    let started = Instant::now();
    let attempt = || async {
        match session.repository.mark_complete(snapshot, size_tags).await {
            Err(RepositoryError::Locked { .. }) if reads_markers && started.elapsed() >= TAG_TIMEOUT => {
                session.repository.mark_complete_beside(snapshot, size_tags).await
            }
            marked => marked,
        }
    };
    session.when_unlocked(attempt).await
}

/// Removes the lock that an interrupted restic has left. Only its own machine can tell that it has ended, and the
/// leader could not delete its data for 30 minutes.
pub(crate) async fn unlock(step: &Step) -> Result<(), StepError> {
    let session = Box::pin(Session::open(step)).await?;
    Box::pin(session.repository.remove_stale_locks()).await.map_err(|error| session.error(&error))
}

/// Awaits `work`, and shows `reason` as what the step waits for once that has taken [`SLOW_COMMAND`].
async fn show_if_slow<T>(step: &Step, reason: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(result) = timeout(SLOW_COMMAND, &mut work).await {
        return result;
    }
    step.waiting(reason.to_owned());
    let result = work.await;
    step.resume();
    result
}

/// Records an attempt, and returns whether there was an earlier one.
async fn begin_attempt(step: &Step) -> Result<bool, VolumeError> {
    let marker = step.work.path().join(ATTEMPTED);
    files::blocking("write", &marker, |marker| {
        let is_repeated = marker.try_exists()?;
        atomic_file::write_durable(marker, b"")?;
        Ok(is_repeated)
    })
    .await
}
