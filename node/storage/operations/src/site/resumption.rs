//! Leader task that resumes the scheduled backups of a restored cluster.
//!
//! The cluster may be a rehearsal beside a site that still runs, and only the backup target shows whether it is. A
//! site that replaces the former one counts as that site, and a neighbour that has shared the target with it does not.
//!
//! Invariant: the schedules resume only after the target has been read, and lacks a backup that was due.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use quorate_apiserver::ObjectStore;
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, snapshot::Snapshot};
use quorate_proto::{clock::Clock, kv::txn::Txn, limits::backoff::Backoff, random::Random};
use quorate_storage::{backup_target::BackupTarget, volume_backup};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};

use super::catalog::{self, SiteBackup};
use crate::target::{Target, TargetError};

/// The name of the task in the cluster's status.
pub const TASK_NAME: &str = "backup_resumption";

/// The pause between two looks at the target's record.
const INTERVAL: Duration = Duration::from_secs(10);

/// The task's dependencies and state.
pub struct Resumption {
    /// The cluster's objects.
    pub objects: Arc<dyn ObjectStore>,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The cluster's clock.
    pub clock: Arc<dyn Clock>,
    /// The source of request IDs.
    pub random: Arc<dyn Random>,
    /// The Unix time of the former site's latest backup that has been seen. The target is read again only when the
    /// next one is overdue.
    pub last_seen: Option<i64>,
}

/// The schedules that the cluster has inherited.
struct Schedules {
    shortest_interval: u64,
    /// The namespaces with a claim that has a schedule.
    namespaces: BTreeSet<String>,
}

impl Task for Resumption {
    const RETRY: Backoff = Backoff::new(INTERVAL, Duration::from_mins(10));

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let snapshot = self.objects.latest();
        // `quorate problems` reports an unreadable target.
        let Ok(Some(settings @ BackupTarget { is_suspended: true, .. })) = BackupTarget::read(&snapshot) else {
            return Ok(Next::After(INTERVAL));
        };
        let Some(schedules) = Schedules::find(&snapshot, &settings) else { return Ok(Next::After(INTERVAL)) };
        let now = self.clock.wall().as_second();
        if self.last_seen.is_some_and(|last| !schedules.is_missed(last, now)) {
            return Ok(Next::After(INTERVAL));
        }

        let _transfer = pass.exempt();
        let target = Target::read(&snapshot, &self.data_dir).map_err(TaskError::new)?;
        let last = Box::pin(last_backup(&target, &schedules.namespaces)).await.map_err(TaskError::new)?;
        let last = last.unwrap_or(settings.configured);
        self.last_seen = Some(last);
        if schedules.is_missed(last, now) {
            tracing::info!(last_backup = last, "the former cluster has missed a backup; resuming scheduled backups");
            let resumed = BackupTarget { is_suspended: false, configured: now, ..settings };
            let txn = resumed.write(&snapshot, Txn::new()).map_err(TaskError::new)?;
            // If the record has changed meanwhile, the next pass decides again.
            self.objects.propose(self.random.request_id(), txn).await.map_err(|error| error.because)?;
        }
        Ok(Next::After(INTERVAL))
    }
}

impl Schedules {
    /// Returns `None` if there is no schedule, and so nothing to miss or to resume.
    fn find(snapshot: &Snapshot, target: &BackupTarget) -> Option<Self> {
        let mut intervals = Vec::from_iter(target.schedule.map(|schedule| schedule.every_seconds));
        let mut namespaces = BTreeSet::new();
        for claim in snapshot.list(&PERSISTENTVOLUMECLAIMS).map(|stored| stored.object.unparsed()) {
            let is_backed_up = volume_backup::local_volume(snapshot, &claim).is_some();
            if let Some(schedule) = volume_backup::schedule_of(snapshot, &claim).filter(|_| is_backed_up) {
                intervals.push(schedule.every_seconds);
                namespaces.extend(claim.namespace().map(str::to_owned));
            }
        }
        Some(Self { shortest_interval: intervals.into_iter().min()?, namespaces })
    }

    /// Returns whether a site whose last backup has the Unix time `last` would have made another by `now`.
    fn is_missed(&self, last: i64, now: i64) -> bool {
        let patience = self.shortest_interval.saturating_add(volume_backup::grace_seconds(self.shortest_interval));
        now >= last.saturating_add_unsigned(patience)
    }
}

/// Returns the Unix time of the former site's latest backup, of itself or of a claim in these namespaces.
async fn last_backup(target: &Target, namespaces: &BTreeSet<String>) -> Result<Option<i64>, TargetError> {
    let of_site = catalog::backups(&target.open_site().await?.repository.snapshots().await?);
    let mut ignored = neighbours(&of_site, target.settings.restored_from.as_deref());
    ignored.insert(&target.cluster);
    let mut last = of_site.iter().filter(|backup| !ignored.contains(backup.cluster.as_str())).map(|it| it.time).max();
    for namespace in namespaces {
        let mut backups = target.backups(namespace).await?;
        backups.retain(|backup| backup.cluster.as_deref().is_none_or(|cluster| !ignored.contains(cluster)));
        last = last.max(backups.iter().map(|backup| backup.time).max());
    }
    Ok(last)
}

/// Returns the other clusters that wrote to the target while the former one still did. `backups` is oldest first. There
/// are none if the former cluster is unknown, because its own backups must count.
fn neighbours<'a>(backups: &'a [SiteBackup], restored_from: Option<&str>) -> BTreeSet<&'a str> {
    let Some(restored) = backups.iter().find(|backup| Some(backup.id.as_str()) == restored_from) else {
        return BTreeSet::new();
    };
    let clusters = backups.iter().map(|backup| backup.cluster.as_str());
    let until_its_last = clusters.rev().skip_while(|cluster| *cluster != restored.cluster);
    until_its_last.filter(|cluster| *cluster != restored.cluster).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_missed_only_after_its_grace_period() {
        let daily = Schedules { shortest_interval: 24 * 3600, namespaces: BTreeSet::new() };
        let hours_later = |hours: i64| daily.is_missed(1_000_000, 1_000_000 + hours * 3600);
        assert_eq!([-100, 0, 29, 30].map(hours_later), [false, false, false, true]);
    }

    #[test]
    fn successor_of_the_former_cluster_is_no_neighbour() {
        let writers = [("a", "former"), ("b", "branch"), ("c", "former"), ("d", "successor"), ("e", "branch")];
        let backups = writers.map(|(id, cluster)| SiteBackup {
            id: id.to_owned(),
            cluster: cluster.to_owned(),
            ..SiteBackup::default()
        });
        assert_eq!(neighbours(&backups, Some("a")), ["branch"].into());
        assert!(neighbours(&backups, Some("deleted")).is_empty() && neighbours(&backups, None).is_empty());
    }
}
