//! The sync loop's cleanup of volumes that no bound pod accounts for: those of pods that were deleted
//! while the agent was down, and the data of deleted persistent volumes.

use std::sync::Arc;

use quorate_objects::snapshot::Snapshot;
use quorate_proto::{clock::Instant, rpc::StatusUpdate};
use quorate_runtime::{Container, PodRef, RuntimeError};

use super::{RESYNC_INTERVAL, SyncLoop, pod_worker::PodWorker};
use crate::volume::persistent;

impl SyncLoop {
    /// Finds, once at startup, the volumes and ResourceClaims of pods that have no containers left and
    /// may have been deleted.
    pub(super) async fn adopt_orphaned_volumes(&mut self, listed: &[Container]) -> Result<(), RuntimeError> {
        let now = self.clock.now();
        let mut uids = self.executor.volumes.pods().await?;
        uids.extend(self.executor.device_manager.pods_with_claims());
        for uid in uids {
            if !listed.iter().any(|container| container.pod.uid == uid) {
                let reference = PodRef { namespace: String::new(), name: String::new(), uid: uid.clone() };
                self.pods.insert(uid, PodWorker::new(reference, now));
            }
        }
        Ok(())
    }

    /// Removes the persistent volumes that are marked for removal. Removal is idempotent, so it is
    /// repeated if it failed or was not reported.
    pub(super) fn remove_volumes(&mut self, snapshot: &Snapshot, now: Instant) {
        // Removing a large volume is slow. Do not start a second removal while one is running.
        self.removals.retain(|_, (removal, retry_at)| *retry_at > now || !removal.is_finished());
        for volume in persistent::volumes_to_remove(snapshot, &self.config.node) {
            let uid = volume.object.uid().to_owned();
            if !self.removals.contains_key(&uid) {
                let (runtime, outbox) = (Arc::clone(&self.executor.runtime), Arc::clone(&self.outbox));
                let (name, removed) = (volume.object.name().to_owned(), uid.clone());
                let is_replicated = persistent::is_replicated(&volume.object);
                let removal = self.spawn_background(async move {
                    match runtime.remove_volume(&name).await {
                        // The daemon removes the copies, and the volume must stay until it has.
                        Ok(()) if is_replicated => {}
                        Ok(()) => outbox.push_node_update(StatusUpdate::VolumeRemoved { volume: name, uid: removed }),
                        Err(error) => {
                            tracing::warn!(%error, "failed to remove the data of a deleted persistent volume");
                        }
                    }
                });
                self.removals.insert(uid, (removal, now + RESYNC_INTERVAL));
            }
        }
    }
}
