//! The agent's plugins: starts the CSI and device subsystems, and the registration that feeds them.

use std::{collections::BTreeMap, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use quorate_plugins::registration::{self, CSI_PLUGIN, DEVICE_PLUGIN, DRA_PLUGIN, Handler};
use quorate_proto::task_health::TaskHandle;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::AgentDependencies;
use crate::{
    device::{
        DraRegistrar,
        registry::{DeviceInputs, DeviceManager},
    },
    volume::{
        csi::{CsiInputs, CsiVolumes},
        plugin::Volumes,
    },
};

/// Pause after the registry could not be watched.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A watch that lasts this long has started successfully.
const WATCH_START_TIME: Duration = Duration::from_secs(1);

/// The handles through which the rest of the agent uses plugins.
pub(super) struct Plugins {
    pub(super) volumes: Volumes,
    pub(super) device_manager: Arc<DeviceManager>,
}

impl Plugins {
    /// Spawns the tasks of the plugins. `changed` wakes the sync loop.
    pub(super) fn start(
        parts: &AgentDependencies,
        changed: &Arc<Notify>,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Self {
        let AgentDependencies { config, snapshots, clock, task_registry, .. } = parts;
        let csi = CsiVolumes::new(CsiInputs {
            node: config.node.clone(),
            kubelet_dir: config.kubelet_dir.clone(),
            snapshots: snapshots.clone(),
            runtime: Arc::clone(&parts.runtime),
            reporter: Arc::clone(&parts.reporter),
            tokens: Arc::clone(&parts.tokens),
            clock: Arc::clone(clock),
        });
        let csi_task = Arc::clone(&csi).run(task_registry.register("csi_volumes"));
        let stopped = shutdown.clone().cancelled_owned();
        tasks.spawn(async move {
            // The task must start even if the agent has already stopped. It takes the reporter, which
            // would otherwise outlive the agent and keep the store open.
            tokio::select! {
                biased;
                () = csi_task => {}
                () = stopped => {}
            }
        });

        let device_manager = DeviceManager::new(DeviceInputs {
            node: config.node.clone(),
            kubelet_dir: config.kubelet_dir.clone(),
            snapshots: snapshots.clone(),
            clock: Arc::clone(clock),
            changed: Arc::clone(changed),
        });
        let device_task = Arc::clone(&device_manager).run(task_registry.register("device_plugins"));
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(device_task));

        if let Some(kubelet_dir) = &config.kubelet_dir {
            let handlers = BTreeMap::from([
                (CSI_PLUGIN, Arc::clone(&csi) as Arc<dyn Handler>),
                (DEVICE_PLUGIN, Arc::clone(&device_manager) as Arc<dyn Handler>),
                (DRA_PLUGIN, Arc::new(DraRegistrar(Arc::clone(&device_manager))) as Arc<dyn Handler>),
            ]);
            let task = task_registry.register("plugin_registration");
            let watch = watch_registry(kubelet_dir.join("plugins_registry"), handlers, task);
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(watch));

            let task = task_registry.register("dra_drivers");
            let monitor = Arc::clone(&device_manager).monitor_dra_drivers(Arc::clone(&parts.reporter), task);
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(monitor));
        }
        let volumes = Volumes::new(Arc::clone(&parts.runtime), config.kubelet_dir.clone(), csi);
        Self { volumes, device_manager }
    }
}

/// Keeps the registry watched, for example after the machine has run out of inotify instances.
async fn watch_registry(directory: PathBuf, handlers: BTreeMap<&'static str, Arc<dyn Handler>>, task: TaskHandle) {
    loop {
        let mut watch = pin!(registration::watch(directory.clone(), handlers.clone()));
        let error = match timeout(WATCH_START_TIME, &mut watch).await {
            Ok(error) => error,
            Err(_) => {
                task.succeeded();
                watch.await
            }
        };
        tracing::warn!(%error, ?directory, "failed to watch for plugins");
        task.failed(format!("failed to watch {} for plugins: {error}", directory.display()));
        sleep(WATCH_RETRY_DELAY).await;
    }
}
