//! Starts the leader's tasks for volumes: its steps of operations, and the images and schedules of a restored site.

use std::{path::PathBuf, sync::Arc};

use quorate_operations::{
    calls::{VolumeCalls, simulated},
    repository_manager::{self, RepositoryManager},
    site::{
        SiteSources,
        image_import::{self, ImageImport},
        images::ImageArchives,
        resumption::{self, Resumption},
    },
};
use quorate_recovery::backup_stream::SiteStore;
use quorate_task::Runner;

use super::LeaderTasks;

const REPOSITORY_TASK: &str = "volume_keeper";

/// What only these tasks need.
#[derive(Clone)]
pub struct VolumeDeps {
    /// Reads and reports the steps of operations.
    pub calls: VolumeCalls,
    /// Reads and writes the images of a site backup.
    pub images: Arc<dyn ImageArchives>,
    /// The absolute path of the data directory. `None` on a simulated node.
    pub data_dir: Option<PathBuf>,
    /// Replaces the volumes in a simulation.
    #[cfg(feature = "simulation")]
    pub model: Option<Arc<dyn quorate_operations::simulation::VolumeModel>>,
}

/// Starts the tasks of one term.
pub(super) fn spawn(leader: &LeaderTasks, term: &Runner) {
    let VolumeDeps { calls, images, data_dir, .. } = leader.volumes.clone();
    let snapshots = leader.snapshots.clone();
    #[cfg(feature = "simulation")]
    if let Some(model) = &leader.volumes.model {
        let steps = model.run_steps(calls, None, snapshots);
        #[expect(clippy::disallowed_methods, reason = "the simulation checks that its steps end")]
        term.spawn_server(REPOSITORY_TASK, |_| steps);
        return;
    }
    let Some(data_dir) = data_dir else {
        term.spawn(REPOSITORY_TASK, simulated::StepRefuser { calls, own: None, snapshots });
        return;
    };
    let import = ImageImport {
        objects: Arc::clone(&leader.objects),
        images: Arc::clone(&images),
        data_dir: data_dir.clone(),
        random: Arc::clone(&leader.random),
    };
    image_import::spawn(import, term);
    let resumption = Resumption {
        objects: Arc::clone(&leader.objects),
        data_dir: data_dir.clone(),
        clock: Arc::clone(&leader.clock),
        random: Arc::clone(&leader.random),
        last_seen: None,
    };
    term.spawn(resumption::TASK_NAME, resumption);
    let store = SiteStore { store: leader.store.clone(), sealer: leader.sealer.clone() };
    let manager = RepositoryManager {
        calls,
        objects: Arc::clone(&leader.objects),
        snapshots,
        data_dir,
        clock: Arc::clone(&leader.clock),
        random: Arc::clone(&leader.random),
        site: SiteSources { store: Arc::new(store), images },
    };
    repository_manager::spawn(REPOSITORY_TASK, manager, term);
}
