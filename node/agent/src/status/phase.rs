//! The phase of a pod, derived from the progress of its containers (pure).
//!
//! Follows `getPhase` in Kubernetes' `pkg/kubelet/kubelet_pods.go`.

use crate::pod::{BoundPod, Stage};

/// The phase of a pod that is bound to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

impl Phase {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }
}

/// How far one container has got.
#[derive(Debug, Clone, Copy)]
pub(super) struct ContainerProgress {
    pub(super) is_running: bool,
    /// Whether the agent will start it, whatever its exit code and the restart policy say.
    pub(super) is_waiting: bool,
    /// `None` unless the newest instance has exited.
    pub(super) exit_code: Option<i32>,
    /// Whether the container has passed its startup probe.
    pub(super) has_started: bool,
    pub(super) is_ready: bool,
}

/// Aggregated container states of a pod.
#[derive(Default)]
pub(super) struct ContainerTally {
    /// Init containers that have not succeeded, and sidecars that have not started.
    pub(super) incomplete: Vec<String>,
    /// Whether an init container failed permanently.
    pub(super) init_failed: bool,
    /// Sidecars and app containers that are not ready.
    pub(super) unready: Vec<String>,
    running_sidecars: usize,
    apps: AppCounts,
}

/// The number of app containers in each state.
#[derive(Default)]
struct AppCounts {
    not_started: usize,
    running: usize,
    /// Those that have exited and will be restarted.
    restarting: usize,
    /// Those that have succeeded and keep the pod in the phase `Running` (`staysCompleted`).
    stay_completed: usize,
    succeeded: usize,
    failed: usize,
    /// Those of all the above whose newest instance has not exited with 0.
    unsuccessful: usize,
}

impl ContainerTally {
    /// Counts one container.
    pub(super) fn add(&mut self, bound: &BoundPod, name: &str, stage: Stage, progress: ContainerProgress) {
        let will_restart = progress.exit_code.is_some_and(|code| bound.restarts(name, stage, code));
        match stage {
            // A debugging container never affects its pod's phase or readiness.
            Stage::Ephemeral => {}
            Stage::Init => {
                if !progress.is_ready {
                    self.incomplete.push(name.to_owned());
                }
                let has_failed = progress.exit_code.is_some_and(|code| code != 0);
                self.init_failed |= has_failed && !will_restart;
            }
            Stage::Sidecar => {
                if !progress.has_started {
                    self.incomplete.push(name.to_owned());
                }
                if !progress.is_ready {
                    self.unready.push(name.to_owned());
                }
                self.running_sidecars += usize::from(progress.is_running);
            }
            // A completed container does not make the pod's other containers unreachable.
            Stage::Main if progress.exit_code == Some(0) && !progress.is_waiting && bound.stays_completed(name) => {
                self.apps.stay_completed += 1;
            }
            Stage::Main => {
                if !progress.is_ready {
                    self.unready.push(name.to_owned());
                }
                self.apps.unsuccessful += usize::from(progress.exit_code != Some(0));
                match progress.exit_code {
                    Some(_) if will_restart || progress.is_waiting => self.apps.restarting += 1,
                    Some(0) => self.apps.succeeded += 1,
                    Some(_) => self.apps.failed += 1,
                    None if progress.is_running => self.apps.running += 1,
                    None => self.apps.not_started += 1,
                }
            }
        }
    }

    /// Returns whether initialisation is complete. It stays so once an app container has started,
    /// even if a sidecar exits later.
    pub(super) const fn is_initialized(&self) -> bool {
        let exited_apps = self.apps.restarting + self.apps.stay_completed + self.apps.succeeded + self.apps.failed;
        self.incomplete.is_empty() || self.apps.running + exited_apps > 0
    }

    /// Returns whether all app containers stay completed.
    pub(super) const fn stays_completed(&self) -> bool {
        self.apps.stay_completed > 0 && self.apps.not_started + self.apps.running + self.apps.restarting == 0
    }

    /// Returns the phase of a deleted pod whose containers have stopped, whatever its restart policy.
    pub(super) const fn phase_after_deletion(&self) -> Phase {
        if self.apps.unsuccessful > 0 { Phase::Failed } else { Phase::Succeeded }
    }

    /// Returns the phase of a pod that the agent has not terminated.
    pub(super) const fn phase(&self) -> Phase {
        if self.init_failed {
            return Phase::Failed;
        }
        if !self.is_initialized() || self.apps.not_started > 0 {
            return Phase::Pending;
        }
        // The pod is finished only when its sidecars have stopped too. Their exit codes do not count.
        if self.apps.running + self.apps.restarting + self.apps.stay_completed + self.running_sidecars > 0 {
            return Phase::Running;
        }
        if self.apps.failed > 0 { Phase::Failed } else { Phase::Succeeded }
    }
}
