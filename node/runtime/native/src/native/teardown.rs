//! Stopping, killing and removing containers and sandboxes. Everything here blocks.
//!
//! Invariant: a removal needs no free disk space, no monitor and no working OCI runtime.

use std::{fs, io, path::Path};

use quorate_fs::{if_exists, submounts, tree};
use quorate_monitor::ContainerState;
use quorate_process::Program;
use quorate_runtime::{
    RuntimeError,
    host::{volume, wait::wait_until},
};

use super::{
    cgroup::{pause_name, pod_name},
    command::{self, SHORT_TIMEOUT},
    containers::{Containers, Entry, Operation},
    error::Context as _,
    record::{KILLED_CODE, Kind, RECORD_FILE, Record},
    staging,
};

impl Containers {
    /// Sends the stop signal. Returns whether the container is running and has received it.
    pub(super) fn signal_stop(&self, entry: &Entry) -> Result<bool, RuntimeError> {
        let _operation = entry.begin_operation()?;
        let Some(workload) = entry.record.as_workload().filter(|_| self.is_running(entry)) else { return Ok(false) };
        // The OCI runtime checks the process's identity, and can send real-time signals.
        let arguments = ["kill", &entry.record.id, &workload.stop_signal.to_string()];
        if let Err(error) = self.run_oci(&workload.runtime, &arguments)
            && self.is_running(entry)
        {
            // It still gets its grace period.
            tracing::warn!(%error, id = entry.record.id, "failed to send the stop signal");
        }
        Ok(true)
    }

    /// Sends a signal to the main process of a running container.
    pub(super) fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        let entry = self.get(id)?;
        let _operation = entry.begin_operation()?;
        self.main_pid(&entry)?;
        self.run_oci(&entry.record.workload()?.runtime, &["kill", id, &signal.to_string()]).context("send the signal")
    }

    /// Kills a container or a sandbox if it is running.
    pub(super) fn force_stop(&self, entry: &Entry) -> Result<(), RuntimeError> {
        let _operation = entry.begin_operation()?;
        match entry.record.kind {
            _ if !self.is_running(entry) => Ok(()),
            Kind::Sandbox(_) => self.end_sandbox(entry),
            Kind::Workload(_) => self.kill(entry),
        }
    }

    /// Kills a container's processes, and waits until its exit is recorded.
    pub(super) fn kill(&self, entry: &Entry) -> Result<(), RuntimeError> {
        let (id, cgroup) = (&entry.record.id, entry.record.cgroup());
        // The OCI runtime may still be creating the process, so the kill is repeated.
        let recorded = wait_until("recording a container's exit", || {
            let has_processes = self.cgroups.kill(&cgroup).context("kill the container")?;
            let state = self.monitor_status(id)?.map(|status| status.state);
            Ok(!has_processes && matches!(state, None | Some(ContainerState::Exited(_) | ContainerState::Lost)))
        });
        let Err(error) = recorded else { return Ok(()) };
        // The monitor may hang, or its record may be unreadable. Only a live process is an obstacle.
        self.kill_cgroup(&cgroup)?;
        let message = format!("the container was killed, and its exit is unknown: {error}");
        self.record_end(id, &mut entry.state.lock().status, KILLED_CODE, &message);
        Ok(())
    }

    /// Kills a sandbox's containers, and then its monitor. Idempotent.
    fn end_sandbox(&self, entry: &Entry) -> Result<(), RuntimeError> {
        let id = &entry.record.id;
        for member in self.members(id) {
            self.kill(&member)?;
        }
        // The end is recorded before any listing can see that the monitor is gone.
        self.record_end(id, &mut entry.state.lock().status, 0, "");
        self.kill_cgroup(&pause_name(id))?;
        self.kill_cgroup(id)
    }

    /// Kills the processes in a cgroup, and waits until they are gone.
    pub(super) fn kill_cgroup(&self, cgroup: &str) -> Result<(), RuntimeError> {
        wait_until("killing a container", || Ok(!self.cgroups.kill(cgroup).context("kill the container")?))
    }

    pub(super) fn remove_cgroup(&self, cgroup: &str) -> Result<(), RuntimeError> {
        wait_until("removing a cgroup", || self.cgroups.remove(cgroup).context("remove the container's cgroup"))
    }

    pub(super) fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        let Ok(entry) = self.get(id) else { return Ok(()) };
        match entry.begin_operation() {
            Err(RuntimeError::NotFound(_)) => Ok(()),
            operation => self.destroy(&operation?),
        }
    }

    /// Removes the container with the same name as `record`. Fails if it is running.
    pub(super) fn remove_namesake(&self, record: &Record) -> Result<(), RuntimeError> {
        let Some(entry) = self.namesake(record) else { return Ok(()) };
        let operation = match entry.begin_operation() {
            Err(RuntimeError::NotFound(_)) => return Ok(()),
            operation => operation?,
        };
        if self.is_running(&entry) {
            return Err(RuntimeError::Rejected(format!("container {} is already running", record.name())));
        }
        self.destroy(&operation)
    }

    /// Removes all that belongs to an entry. A failed call can be repeated.
    pub(super) fn destroy(&self, operation: &Operation<'_>) -> Result<(), RuntimeError> {
        let record = &operation.entry.record;
        let id = &record.id;
        match &record.kind {
            Kind::Sandbox(sandbox) => {
                self.end_sandbox(operation.entry)?;
                if let Some(runtime) = &sandbox.pause_runtime {
                    self.delete_runtime_state(record, runtime, &pause_name(id))?;
                    self.remove_cgroup(&pause_name(id))?;
                }
                if sandbox.has_pod_cgroup {
                    self.remove_cgroup(&pod_name(id))?;
                }
                tree::remove(&self.config.monitor_dir(id)).context("remove the monitor's directory")?;
            }
            Kind::Workload(workload) => {
                self.kill(operation.entry)?;
                // Listings must keep the final state while its files disappear.
                self.observe(operation.entry);
                self.delete_runtime_state(record, &workload.runtime, id)?;
            }
        }
        self.remove_cgroup(&record.cgroup())?;
        let bundle = self.config.bundle(id);
        // If the rest is interrupted, the next daemon removes the directories because they have no record.
        if_exists(fs::remove_file(bundle.join(RECORD_FILE))).context("remove the container's record")?;
        for directory in [self.config.staging_dir(id), self.config.log_dir(id), bundle] {
            submounts::unmount_and_remove(&directory).context(format_args!("remove {}", directory.display()))?;
        }
        self.forget(operation);
        Ok(())
    }

    /// Lets the OCI runtime run its last hooks and forget a container whose processes are gone.
    fn delete_runtime_state(&self, record: &Record, runtime: &Path, id: &str) -> Result<(), RuntimeError> {
        let state = self.config.state_root(runtime).join(id);
        if !state.exists() {
            return Ok(());
        }
        // The state of an earlier boot names a PID that belongs to another process now.
        if record.boot_id == self.boot_id
            && let Err(error) = self.run_oci(runtime, &["delete", "--force", id])
        {
            tracing::warn!(%error, id, runtime = %runtime.display(), "the OCI runtime failed to delete a container");
        }
        submounts::unmount_and_remove(&state).context("remove the OCI runtime's state")
    }

    /// Removes a pod's volumes, and the mounts through which its exited containers used them.
    pub(super) fn unmount_volumes(&self, uid: &str) -> Result<(), RuntimeError> {
        for entry in self.all().iter().filter(|entry| entry.record.pod.uid == uid) {
            staging::release_volumes(&self.config, &entry.record.id).context("unmount a container's volumes")?;
        }
        volume::unmount(&self.config.dir, uid)
    }

    fn run_oci(&self, runtime: &Path, arguments: &[&str]) -> io::Result<()> {
        let command = Program::new(runtime).args(self.config.runtime_arguments(runtime)).args(arguments);
        command::run(command, SHORT_TIMEOUT).map(drop)
    }
}
