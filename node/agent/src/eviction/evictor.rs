//! The task that evicts pods while the node is short of a resource.
//!
//! Pod usage is measured only during a shortage. As in the kubelet, unused images are reclaimed
//! before a pod is evicted for disk space, and evictions ignore disruption budgets.
//!
//! Invariant: one pod is evicted at a time for each resource. The next decision uses a sample that
//! was taken after the victim released the resource, or after the cleanup timeout.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_objects::{kinds::PODS, snapshot::Snapshot};
use quorate_runtime::{AvailableResources, Container, PodRef, Runtime, RuntimeError};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::sync::{Notify, mpsc, watch};

pub(crate) use super::policy::{Eviction, Resource};
use super::policy::{Shortage, Thresholds, choose_victim};
use crate::{metrics::record_evictions, pod::BoundPod};

/// Maximum wait for a victim to release its resources.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks of a victim's cleanup.
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of pods that are measured concurrently.
const MAX_CONCURRENT_MEASUREMENTS: usize = 8;

/// Evicts pods for one resource.
pub(crate) struct Evictor {
    pub(crate) resource: Resource,
    pub(crate) node: String,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Starts image garbage collection.
    pub(crate) reclaim_images: Arc<Notify>,
}

struct EvictionTask<Message> {
    evictor: Evictor,
    samples: watch::Receiver<AvailableResources>,
    evictions: mpsc::Sender<Message>,
    thresholds: Thresholds,
    has_reclaimed: bool,
}

impl<Message: From<Eviction> + Send + 'static> Task for EvictionTask<Message> {
    /// A pass measures the files of all pods, and waits for its victim.
    const STALL_TIMEOUT: Duration = Duration::from_mins(15);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.samples.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { evictor, samples, thresholds, .. } = self;
        let sample = samples.borrow_and_update().clone();
        let shortages = thresholds.observe(evictor.resource, &sample);
        let holds_images = |shortage: &Shortage| sample.volume_disk.as_ref() != Some(&shortage.disk);
        let may_reclaim = evictor.resource.is_on_disk() && shortages.iter().any(holds_images);
        let is_onset = may_reclaim && !self.has_reclaimed;
        self.has_reclaimed = may_reclaim;
        if is_onset {
            evictor.reclaim_images.notify_one();
            return Ok(Next::OnWork);
        }
        let victim = evictor.find_victim(&shortages, &sample).await.map_err(TaskError::new)?;
        // Measuring may take long, and the shortage may have ended meanwhile.
        let Some(eviction) = victim.filter(|_| !thresholds.observe(evictor.resource, &samples.borrow()).is_empty())
        else {
            return Ok(Next::OnWork);
        };
        let uid = eviction.uid.clone();
        if self.evictions.send(eviction.into()).await.is_err() {
            return Ok(Next::Done);
        }
        record_evictions(evictor.signal(), 1);
        if tokio::time::timeout(CLEANUP_TIMEOUT, evictor.wait_for_cleanup(&uid)).await.is_err() {
            tracing::warn!(%uid, "evicted pod has not released its resources yet");
        }
        samples.mark_unchanged();
        Ok(Next::OnWork)
    }
}

impl Evictor {
    /// Returns the task that sends an eviction whenever a sample shows a shortage.
    pub(crate) fn into_task<Message: From<Eviction> + Send + 'static>(
        self,
        samples: watch::Receiver<AvailableResources>,
        evictions: mpsc::Sender<Message>,
    ) -> impl Task {
        record_evictions(self.signal(), 0);
        EvictionTask { evictor: self, samples, evictions, thresholds: Thresholds::default(), has_reclaimed: false }
    }

    const fn signal(&self) -> &'static str {
        match self.resource {
            Resource::Memory => "memory.available",
            Resource::Disk => "nodefs.available",
            Resource::Inodes => "nodefs.inodesFree",
        }
    }

    /// Fails only if no victim was found and a shortage could not be examined.
    async fn find_victim(
        &self,
        shortages: &[Shortage],
        sample: &AvailableResources,
    ) -> Result<Option<Eviction>, RuntimeError> {
        let mut outcome = Ok(None);
        for shortage in shortages {
            match self.measure_pods(shortage, sample).await.map(|pods| choose_victim(shortage, &pods)) {
                Ok(None) => {}
                Ok(eviction) => return Ok(eviction),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns the running pods with their usage. A pod that cannot be measured is omitted.
    async fn measure_pods(
        &self,
        shortage: &Shortage,
        sample: &AvailableResources,
    ) -> Result<Vec<(BoundPod, u64)>, RuntimeError> {
        let mut running: BTreeMap<PodRef, Vec<String>> = BTreeMap::new();
        for container in self.runtime.list().await?.into_iter().filter(Container::is_running) {
            let ids = container.is_running_workload().then_some(container.id);
            running.entry(container.pod).or_default().extend(ids);
        }
        // A pod in `CrashLoopBackOff` has only a sandbox. It holds data but no memory.
        running.retain(|_, ids| self.resource.is_on_disk() || !ids.is_empty());
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let mut measurements = Vec::new();
        for (reference, ids) in running {
            let stored = snapshot.find(&PODS, Some(&reference.namespace), &reference.name);
            let stored = stored.filter(|stored| stored.object.uid() == reference.uid);
            let pod = stored.and_then(|stored| BoundPod::from_stored(stored, &self.node));
            let Some(pod) = pod.filter(|pod| !pod.is_finished()) else { continue };
            measurements.push(async move {
                let usage = match self.resource {
                    Resource::Memory => self.memory_usage(&ids).await,
                    Resource::Disk | Resource::Inodes => self.disk_usage(&reference, &shortage.disk, sample).await,
                };
                let log =
                    |error: &RuntimeError| tracing::debug!(pod = %reference.name, %error, "failed to measure pod");
                usage.inspect_err(log).ok().map(|usage| (pod, usage))
            });
        }
        let measured: Vec<_> = stream::iter(measurements).buffered(MAX_CONCURRENT_MEASUREMENTS).collect().await;
        Ok(measured.into_iter().flatten().collect())
    }

    async fn memory_usage(&self, containers: &[String]) -> Result<u64, RuntimeError> {
        let mut total = 0;
        for id in containers {
            match self.runtime.container_stats(id).await {
                // The container has exited since the listing.
                Err(RuntimeError::NotFound(_)) => {}
                stats => total += stats?.memory,
            }
        }
        Ok(total)
    }

    /// Returns the bytes or the inodes of a pod's ephemeral storage that are on `disk`.
    async fn disk_usage(&self, pod: &PodRef, disk: &str, sample: &AvailableResources) -> Result<u64, RuntimeError> {
        let usage = self.runtime.usage(pod).await?;
        let (of_volumes, of_containers) = if self.resource == Resource::Inodes {
            (usage.volume_inodes, usage.container_inodes)
        } else {
            (usage.on_volume_disk(), usage.on_container_disk())
        };
        Ok(match sample.volume_disk.as_deref() {
            None => of_volumes + of_containers,
            Some(volume_disk) if volume_disk == disk => of_volumes,
            Some(_) => of_containers,
        })
    }

    async fn wait_for_cleanup(&self, uid: &str) {
        // An error means that the runtime is unavailable, which the sync loop reports.
        while self.holds_resource(uid).await.unwrap_or(true) {
            tokio::time::sleep(CLEANUP_POLL_INTERVAL).await;
        }
    }

    async fn holds_resource(&self, uid: &str) -> Result<bool, RuntimeError> {
        let holds = |container: &Container| self.resource.is_on_disk() || container.is_running();
        let in_container =
            self.runtime.list().await?.iter().any(|container| container.pod.uid == uid && holds(container));
        // A volume holds memory too if it is a tmpfs.
        Ok(in_container || self.runtime.pods_with_volumes().await?.iter().any(|pod| pod == uid))
    }
}
