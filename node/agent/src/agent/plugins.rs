//! The agent's plugins: starts the CSI and device subsystems, and the registration that feeds them.

use std::{collections::BTreeMap, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use quorate_plugins::registration::{self, CSI_PLUGIN, DEVICE_PLUGIN, DRA_PLUGIN, Handler};
use quorate_proto::limits::backoff::Backoff;
use quorate_task::{Pass, PassResult, Runner, Task};
use tokio::{sync::Notify, time::timeout};

use super::AgentDependencies;
use crate::{
    device::{
        DraRegistrar, DriverMonitor,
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
    pub(super) fn start(parts: &AgentDependencies, changed: &Arc<Notify>, runner: &Runner) -> Self {
        let AgentDependencies { config, snapshots, clock, .. } = parts;
        let csi = CsiVolumes::new(CsiInputs {
            node: config.node.clone(),
            kubelet_dir: config.kubelet_dir.clone(),
            snapshots: snapshots.clone(),
            runtime: Arc::clone(&parts.runtime),
            reporter: Arc::clone(&parts.reporter),
            tokens: Arc::clone(&parts.tokens),
            clock: Arc::clone(clock),
        });
        // The task fails if the node cannot unstage a [CSI volume](volumes.md#csi-drivers), or report its drivers and
        // volumes.
        // Manual: problems/tasks
        runner.spawn("csi_volumes", Arc::clone(&csi).into_task());

        let device_manager = DeviceManager::new(DeviceInputs {
            node: config.node.clone(),
            kubelet_dir: config.kubelet_dir.clone(),
            snapshots: snapshots.clone(),
            clock: Arc::clone(clock),
            changed: Arc::clone(changed),
        });
        let manager = Arc::clone(&device_manager);
        #[expect(clippy::disallowed_methods, reason = "it serves the plugins' sockets")]
        // The task fails if the node cannot serve the sockets of [device plugins](devices.md), or cannot read or write
        // their checkpoint.
        // Manual: problems/tasks
        runner.spawn_server("device_plugins", |pass| manager.run(pass));

        if let Some(kubelet_dir) = &config.kubelet_dir {
            let handlers = BTreeMap::from([
                (CSI_PLUGIN, Arc::clone(&csi) as Arc<dyn Handler>),
                (DEVICE_PLUGIN, Arc::clone(&device_manager) as Arc<dyn Handler>),
                (DRA_PLUGIN, Arc::new(DraRegistrar(Arc::clone(&device_manager))) as Arc<dyn Handler>),
            ]);
            runner.spawn(
                // The task fails if the node cannot watch its [kubelet directory](nodes.md#kubelet-directory) for
                // plugins, for example for lack of inotify instances.
                // Manual: problems/tasks
                "plugin_registration",
                RegistryWatch { directory: kubelet_dir.join("plugins_registry"), handlers },
            );
            // The task fails if the node cannot delete the ResourceSlices of a DRA driver that has left it.
            // Manual: problems/tasks
            runner.spawn("dra_drivers", DriverMonitor::new(Arc::clone(&device_manager), Arc::clone(&parts.reporter)));
        }
        let volumes = Volumes::new(Arc::clone(&parts.runtime), config.kubelet_dir.clone(), csi);
        Self { volumes, device_manager }
    }
}

/// Keeps the registry watched, for example after the machine has run out of inotify instances.
struct RegistryWatch {
    directory: PathBuf,
    handlers: BTreeMap<&'static str, Arc<dyn Handler>>,
}

impl Task for RegistryWatch {
    const RETRY: Backoff = Backoff::fixed(WATCH_RETRY_DELAY);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let mut watch = pin!(registration::watch(self.directory.clone(), self.handlers.clone()));
        let error = match timeout(WATCH_START_TIME, &mut watch).await {
            Ok(error) => error,
            Err(_) => pass.serve(watch).await,
        };
        Err(format!("failed to watch {} for plugins: {error}", self.directory.display()).into())
    }
}
