//! Execution of the actions that set up and release a pod's volumes.
//!
//! A volume plugin may take minutes, so these actions hold no permit that other pods wait for.

use std::time::Duration;

use quorate_runtime::{PodRef, RuntimeError, Volume, VolumeSource};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{ActionError, ActionExecutor, Outcome, SyncMessage};
use crate::{
    status::{event::Event, inputs::WaitingReason},
    volume::{
        plugin::Published,
        token::{self, TokenFile},
    },
};

/// Interval at which a running mount reports what it waits for. Most end before the first report.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A mount that is still running after this long emits a warning.
const SLOW_MOUNT: Duration = Duration::from_secs(30);

impl ActionExecutor {
    /// Sets up a pod's volumes. `rotate_at` is when its service account tokens must be replaced.
    pub(super) async fn mount(
        &self,
        pod: &PodRef,
        mut volumes: Vec<Volume>,
        tokens: Vec<TokenFile>,
        rotate_at: Option<quorate_proto::clock::Instant>,
    ) -> Result<Published, ActionError> {
        let issued = token::add_tokens(&*self.tokens, tokens, &mut volumes).await;
        let retry_at = issued.map_err(|error| {
            let what = "failed to issue a service account token".to_owned();
            mount_error(&volumes, RuntimeError::Host { what, because: error.because })
        })?;
        let step = watch::Sender::new(String::new());
        let published = tokio::select! {
            published = self.volumes.set_up(pod, &volumes, &step) => published,
            never = self.report_progress(pod, &step) => match never {},
        };
        let Published { paths, repeat_at } = published.map_err(|error| mount_error(&volumes, error))?;
        if let Some(error) = self.volumes.kubelet_path_error(&pod.uid) {
            self.record_event(pod, Event::warning("FailedKubeletPath", error.to_string())).await;
        }
        let repeat_at = [repeat_at, retry_at.or(rotate_at)].into_iter().flatten().min();
        Ok(Published { paths, repeat_at })
    }

    /// Reports `step` to the sync loop until the future is dropped.
    async fn report_progress(&self, pod: &PodRef, step: &watch::Sender<String>) -> ! {
        let started_at = Instant::now();
        let mut reported = String::new();
        let mut has_warned = false;
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let message = step.borrow().clone();
            if !has_warned && started_at.elapsed() >= SLOW_MOUNT {
                has_warned = true;
                let event =
                    Event::warning("FailedMount", format!("Unable to attach or mount volumes: still {message}"));
                self.record_event(pod, event).await;
            }
            if message != reported {
                reported.clone_from(&message);
                // The channel closes on shutdown.
                let _ = self.messages.send(SyncMessage::MountPending { uid: pod.uid.clone(), message }).await;
            }
        }
    }

    /// Releases the volumes and the ResourceClaims of a pod whose containers have stopped.
    pub(super) async fn unmount(&self, pod: &PodRef) -> Result<Outcome, ActionError> {
        // A CSI driver that hangs must not keep the devices from their next pod, nor the other way round.
        let released = tokio::join!(self.volumes.release(&pod.uid), self.device_manager.release_claims(&pod.uid));
        let (reason, message) = match released {
            (Ok(()), Ok(())) => return Ok(Outcome::Unmounted),
            (Err(error), _) => ("FailedUnmount", error.to_string()),
            (Ok(()), Err(failure)) => ("FailedUnprepareDynamicResources", failure.to_string()),
        };
        // A deleted pod stays until this succeeds, and its status no longer changes.
        let event = Event::warning(reason, message.clone());
        Err(ActionError::new(WaitingReason::FailedMount, RuntimeError::Rejected(message), event))
    }
}

fn mount_error(volumes: &[Volume], error: RuntimeError) -> ActionError {
    let event = Event::warning("FailedMount", error.to_string());
    if volumes.iter().any(|volume| matches!(volume.source, VolumeSource::Csi(_))) {
        // Attaching often takes several attempts, and tools give up on a pod with a configuration
        // error. A driver's timeout must not count as an outage of the runtime either.
        return ActionError::new(WaitingReason::ContainerCreating, RuntimeError::Rejected(error.to_string()), event);
    }
    ActionError::new(WaitingReason::FailedMount, error, event)
}
