//! The settings with which a command deploys services.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use quorate_args::compose::{ComposeCommand, ComposeCreate, ComposeScale, ComposeUp, DataCopyFlag, PullFlag, Scale};
use quorate_compose::ProjectId;
use serde::{Deserialize, Serialize};

use crate::images::BuildMode;

/// The time that the commands without `--wait-timeout` wait.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The settings of a deployment by `up` or `run`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct UpSettings {
    pub(crate) pull: Option<PullFlag>,
    pub(crate) no_build: bool,
    pub(crate) no_deps: bool,
    pub(crate) force_recreate: bool,
    pub(crate) renew_anon_volumes: bool,
    pub(crate) import_volumes: bool,
    pub(crate) no_import_volumes: bool,
    pub(crate) shares_data: bool,
    /// The mounted directories whose data in the cluster stays, and the directories whose local files replace that
    /// data.
    pub(crate) kept_directories: Vec<PathBuf>,
    pub(crate) replaced_directories: Vec<PathBuf>,
    pub(crate) waits_for_health: bool,
    pub(crate) wait_timeout: Duration,
    pub(crate) checks_domains: bool,
    pub(crate) data_copy: DataCopyFlag,
    /// For `run`: this service (a `Service::name`) gets its image, volumes and other objects, but its
    /// workload is not written, nothing is pruned, and dependencies that already run are left as they
    /// are. Progress goes to stderr.
    pub(crate) one_off: Option<String>,
    pub(crate) forces_build: bool,
    pub(crate) recreates_dependencies: bool,
    pub(crate) keeps_running: bool,
    pub(crate) tasks: Tasks,
    pub(crate) no_start: bool,
    pub(crate) removes_orphans: bool,
    #[serde(default)]
    pub(crate) is_verbose: bool,
    pub(crate) quiet_pull: bool,
    pub(crate) quiet_build: bool,
    /// The longest time that a replaced pod gets to stop.
    pub(crate) stop_seconds: Option<u32>,
    /// Numbers of pods that override the file's, by the service's name in the file.
    pub(crate) replicas: BTreeMap<String, u16>,
    /// The commit that has the files, if `quorate follow` deploys them.
    pub(crate) commit: Option<String>,
    /// Whether a source has requested the deployment, so that no user is there to decide about a failure.
    pub(crate) is_unattended: bool,
    /// The references that some names of images keep, whatever their tags have now.
    #[serde(skip)]
    pub(crate) pinned_images: BTreeMap<String, String>,
}

/// The finished tasks that a deployment runs again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) enum Tasks {
    /// All finished tasks run again, as with Docker Compose.
    #[default]
    All,
    /// No finished task runs again, even if its definition changes.
    None,
    /// Only the finished tasks whose definition changes run again.
    Changed {
        /// The services that have finished with their new definition before.
        except: BTreeSet<String>,
    },
}

impl UpSettings {
    /// Returns whether the command brings the whole project to its files, which makes it a release.
    pub(crate) const fn is_release(&self) -> bool {
        self.one_off.is_none() && !self.no_start
    }

    /// Returns the command with which a user resolves a conflict in a directory.
    pub(crate) fn answering_command(&self, project: &ProjectId) -> String {
        match self.commit {
            Some(_) => format!("quorate follow run {} -n {}", project.name, project.namespace),
            None => "up".to_owned(),
        }
    }

    pub(crate) const fn build_mode(&self) -> BuildMode {
        if self.no_build {
            BuildMode::Never
        } else if self.forces_build {
            BuildMode::Always
        } else {
            BuildMode::ByPolicy
        }
    }

    fn of_up(arguments: &ComposeUp) -> Self {
        Self {
            pull: arguments.pull,
            no_build: arguments.no_build,
            no_deps: arguments.no_deps,
            force_recreate: arguments.force_recreate,
            renew_anon_volumes: arguments.renew_anon_volumes,
            import_volumes: arguments.import_volumes,
            no_import_volumes: arguments.no_import_volumes,
            shares_data: arguments.share_data,
            kept_directories: arguments.keep_directory.clone(),
            replaced_directories: arguments.replace_directory.clone(),
            waits_for_health: arguments.wait || !arguments.detach,
            wait_timeout: arguments.wait_timeout,
            checks_domains: !arguments.detach,
            data_copy: arguments.data_copy,
            one_off: None,
            forces_build: arguments.build,
            recreates_dependencies: arguments.always_recreate_deps,
            keeps_running: arguments.no_recreate,
            tasks: Tasks::All,
            no_start: arguments.no_start,
            removes_orphans: arguments.remove_orphans,
            quiet_pull: arguments.quiet_pull,
            quiet_build: arguments.quiet_build,
            stop_seconds: arguments.timeout,
            replicas: replicas(&arguments.scale),
            ..Self::default()
        }
    }

    fn of_create(arguments: &ComposeCreate) -> Self {
        Self {
            pull: arguments.pull,
            no_build: arguments.no_build,
            forces_build: arguments.build,
            wait_timeout: DEFAULT_TIMEOUT,
            keeps_running: true,
            no_start: true,
            quiet_pull: arguments.quiet_pull,
            replicas: replicas(&arguments.scale),
            ..Self::default()
        }
    }

    fn of_scale(arguments: &ComposeScale) -> Self {
        Self {
            pull: Some(PullFlag::Missing),
            no_build: true,
            no_deps: arguments.no_deps,
            wait_timeout: DEFAULT_TIMEOUT,
            tasks: Tasks::None,
            replicas: replicas(&arguments.scale),
            ..Self::default()
        }
    }
}

fn replicas(scales: &[Scale]) -> BTreeMap<String, u16> {
    scales.iter().map(|scale| (scale.service.clone(), scale.replicas)).collect()
}

/// Returns the services and the settings of a command that deploys, or `None` for any other command.
pub(crate) fn request_of(command: &ComposeCommand) -> Option<(Vec<String>, UpSettings)> {
    match command {
        ComposeCommand::Up(arguments) => Some((arguments.services.clone(), UpSettings::of_up(arguments))),
        ComposeCommand::Create(arguments) => Some((arguments.services.clone(), UpSettings::of_create(arguments))),
        ComposeCommand::Scale(arguments) => {
            let services = arguments.scale.iter().map(|scale| scale.service.clone());
            Some((services.collect(), UpSettings::of_scale(arguments)))
        }
        _ => None,
    }
}
