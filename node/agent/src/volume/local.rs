//! The plugin for the volumes that the runtime mounts: all except CSI volumes.
//!
//! The runtime works on a blocking thread, which continues when its caller is cancelled.
//!
//! Invariant: a pod's volumes are removed only after its last mount has ended. Otherwise an NFS
//! export could appear in a directory that is being deleted.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use quorate_runtime::{PodRef, Runtime, RuntimeError, Volume, VolumeExtent, VolumeSource, host::blocking};

use super::{
    kubelet_paths,
    plugin::{Published, VolumePlugin, VolumeStats},
};

/// The result of a successful mount.
#[derive(Clone)]
struct Mounted {
    /// The host path of each volume, by name.
    paths: BTreeMap<String, String>,
    /// The volumes that can be measured, by name.
    extents: BTreeMap<String, VolumeExtent>,
    kubelet_path_error: Option<RuntimeError>,
}

/// A mount in progress, or its result.
type MountCall = Shared<BoxFuture<'static, Result<Mounted, RuntimeError>>>;

/// The volumes that the runtime mounts.
pub(super) struct LocalVolumes {
    runtime: Arc<dyn Runtime>,
    kubelet_dir: Option<PathBuf>,
    /// The latest mount of each pod, by UID.
    mounts: Mutex<BTreeMap<String, MountCall>>,
}

impl LocalVolumes {
    pub(super) fn new(runtime: Arc<dyn Runtime>, kubelet_dir: Option<PathBuf>) -> Self {
        Self { runtime, kubelet_dir, mounts: Mutex::default() }
    }

    /// Returns why a pod's latest mount could not bind its volumes in the kubelet directory.
    pub(super) fn kubelet_path_error(&self, uid: &str) -> Option<RuntimeError> {
        self.mounted(uid)?.kubelet_path_error
    }

    /// Returns the result of a pod's latest mount if it has succeeded.
    fn mounted(&self, uid: &str) -> Option<Mounted> {
        self.mounts.lock().get(uid)?.peek()?.clone().ok()
    }

    /// Waits for a mount whose caller was cancelled.
    async fn finish_mount(&self, uid: &str) {
        let latest = self.mounts.lock().get(uid).cloned();
        if let Some(latest) = latest {
            // The result is obsolete, because the caller is about to mount again or to unmount.
            let _ = latest.await;
        }
    }
}

#[async_trait]
impl VolumePlugin for LocalVolumes {
    fn handles(&self, source: &VolumeSource) -> bool {
        !matches!(source, VolumeSource::Csi(_))
    }

    async fn prepare(&self, _pod: &PodRef, _volumes: &[Volume]) -> Result<(), RuntimeError> {
        // Local volumes share no state between pods.
        Ok(())
    }

    async fn publish(&self, pod: &PodRef, volumes: &[Volume]) -> Result<Published, RuntimeError> {
        self.finish_mount(&pod.uid).await;
        let call = mount(Arc::clone(&self.runtime), self.kubelet_dir.clone(), pod.clone(), volumes.to_vec());
        let call = call.boxed().shared();
        self.mounts.lock().insert(pod.uid.clone(), call.clone());
        Ok(Published { paths: call.await?.paths, repeat_at: None })
    }

    async fn release(&self, uid: &str) -> Result<(), RuntimeError> {
        self.finish_mount(uid).await;
        self.mounts.lock().remove(uid);
        if let Some(dir) = self.kubelet_dir.clone() {
            let pod = uid.to_owned();
            let what = "failed to unmount volumes in the kubelet directory";
            let unbound = blocking(move || kubelet_paths::unbind(&dir, &pod).map_err(failed(what)));
            // No container uses these paths, so they must not keep the pod. The next agent tries again.
            if let Err(error) = unbound.await {
                tracing::warn!(pod = uid, %error, "leaving a pod's directory behind");
            }
        }
        self.runtime.unmount(uid).await
    }

    async fn measure(&self, pod: &PodRef) -> BTreeMap<String, VolumeStats> {
        let mut measured = BTreeMap::new();
        let Some(Mounted { paths, extents, .. }) = self.mounted(&pod.uid) else { return measured };
        for (name, extent) in extents {
            let Some(path) = paths.get(&name) else { continue };
            match self.runtime.volume_stats(path, extent).await {
                Ok(stats) => measured.extend(stats.map(|stats| (name, stats))),
                Err(error) => tracing::debug!(pod = %pod.name, volume = %name, %error, "failed to measure volume"),
            }
        }
        measured
    }

    async fn pods(&self) -> Result<Vec<String>, RuntimeError> {
        let mut uids = self.runtime.pods_with_volumes().await?;
        if let Some(dir) = self.kubelet_dir.clone() {
            let what = "failed to list the pods in the kubelet directory";
            uids.extend(blocking(move || kubelet_paths::pods(&dir).map_err(failed(what))).await?);
        }
        Ok(uids)
    }
}

async fn mount(
    runtime: Arc<dyn Runtime>,
    kubelet_dir: Option<PathBuf>,
    pod: PodRef,
    volumes: Vec<Volume>,
) -> Result<Mounted, RuntimeError> {
    let paths = runtime.mount(&pod, &volumes).await?;
    let extents = volumes.iter().filter_map(|volume| Some((volume.name.clone(), extent(&volume.source)?))).collect();
    let mut kubelet_path_error = None;
    if let Some(dir) = kubelet_dir {
        let sources = paths.clone();
        let what = "backup tools cannot reach the pod's volumes in the kubelet directory";
        let bind = move || kubelet_paths::bind(&dir, &pod.uid, &volumes, &sources).map_err(failed(what));
        kubelet_path_error = blocking(bind).await.err();
    }
    Ok(Mounted { paths, extents, kubelet_path_error })
}

/// Returns how a volume is measured, or `None` if it is not.
const fn extent(source: &VolumeSource) -> Option<VolumeExtent> {
    match source {
        VolumeSource::Persistent { .. } | VolumeSource::Empty { memory: false, .. } => Some(VolumeExtent::Directory),
        VolumeSource::Empty { memory: true, .. }
        | VolumeSource::HugePages { .. }
        | VolumeSource::Replicated { .. }
        | VolumeSource::Local { .. }
        | VolumeSource::HostPersistent { .. }
        | VolumeSource::Nfs { .. } => Some(VolumeExtent::FileSystem),
        VolumeSource::Files { .. } | VolumeSource::Host { .. } | VolumeSource::Csi(_) => None,
    }
}

/// Returns the conversion of an I/O error to the failure that `what` describes.
fn failed(what: &'static str) -> impl FnOnce(io::Error) -> RuntimeError {
    move |error| RuntimeError::host(what, error)
}
