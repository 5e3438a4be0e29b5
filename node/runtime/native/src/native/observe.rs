//! The state and the resource usage of containers. Everything here blocks.
//!
//! Invariant: a container whose monitor has ended is killed, and is never reported as successful.
//! A container that cannot be observed affects no other.

use std::time::Duration;

use quorate_monitor::{ContainerState, ContainerStatus, is_alive, read_status};
use quorate_proto::clock::Timestamp;
use quorate_runtime::{
    Container, ContainerStats, Role, RunState, RuntimeError, StorageUsage,
    host::{
        marker::{Marker, explain_interruption},
        termination_message,
        volume::disk_usage,
        wait::wait_within,
    },
};

use super::{
    cgroup::pause_name,
    containers::{Containers, Entry, State, Survivors},
    error::Context as _,
    logs, mounts, pod_files,
    record::{End, KILLED_CODE, Kind, Record, Status, Workload},
    root,
};

pub(super) const MONITOR_LOST: &str = "the pod monitor or the node stopped unexpectedly";

/// How long the report of an exit waits for the remaining processes to die. It delays a listing.
const SURVIVOR_TIMEOUT: Duration = Duration::from_secs(1);

fn timestamp(nanos: u64) -> Timestamp {
    Timestamp::from_nanosecond(nanos.into()).unwrap_or(Timestamp::UNIX_EPOCH)
}

fn exited(started_nanos: u64, end: &End, out_of_memory: bool) -> RunState {
    RunState::Exited {
        started: timestamp(started_nanos),
        finished: timestamp(end.finished_nanos),
        code: end.code,
        out_of_memory,
        message: end.message.clone(),
        termination_message: String::new(),
    }
}

impl Containers {
    pub(super) fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        // Locked first, so that an older listing cannot undo the links of a newer one.
        let mut links = self.log_links.lock();
        let mut entries = self.all();
        entries.retain(|entry| entry.state.lock().is_listed);
        // Sandboxes are observed last. If a monitor dies meanwhile, its lost containers would otherwise be
        // listed with a running sandbox, and the agent would restart them in it.
        entries.sort_by_key(|entry| entry.record.as_workload().is_none());
        let containers: Vec<_> = entries.iter().map(|entry| self.describe(entry)).collect();
        let mut logs = Vec::new();
        for container in containers.iter().filter(|container| container.node == self.config.node) {
            // The monitor creates the log with the process.
            let has_log = container.role != Role::Sandbox && container.state != RunState::Created;
            logs.push((container, has_log.then(|| self.config.log(&container.id))));
        }
        let logs: Vec<_> = logs.iter().map(|(container, log)| (*container, log.as_deref())).collect();
        if let Some(changes) = links.changes(&self.config.logs, &logs) {
            links.apply(&self.config.logs, changes);
        }
        Ok(containers)
    }

    fn describe(&self, entry: &Entry) -> Container {
        let (record, state) = (&entry.record, self.observe(entry));
        let mut container = Container {
            id: record.id.clone(),
            node: record.node.clone(),
            pod: record.pod.clone(),
            role: Role::Sandbox,
            attempt: record.attempt,
            grace: record.grace,
            image: String::new(),
            image_id: String::new(),
            limits: entry.state.lock().status.resized.map_or(record.limits, |resized| resized.0),
            devices: Vec::new(),
            address: record.address().filter(|_| matches!(state, RunState::Running { .. })),
            state,
        };
        if let Some(Workload { name, hash, sandbox, image, image_id, devices, .. }) = record.as_workload() {
            container.role = Role::Container { name: name.clone(), hash: hash.clone(), sandbox: sandbox.clone() };
            container.image.clone_from(image);
            container.image_id = image_id.to_string();
            container.devices.clone_from(devices);
        }
        container
    }

    pub(super) fn monitor_status(&self, id: &str) -> Result<Option<ContainerStatus>, RuntimeError> {
        read_status(&self.config.monitor_record(id)).context("read the container's state")
    }

    pub(super) fn is_running(&self, entry: &Entry) -> bool {
        matches!(self.observe(entry), RunState::Running { .. })
    }

    /// Returns the current state, or the last known one if that cannot be read. After an exit, it kills
    /// the processes that remain.
    pub(super) fn observe(&self, entry: &Entry) -> RunState {
        let record = &entry.record;
        let mut state = entry.state.lock();
        if state.is_starting {
            return RunState::Created;
        }
        if !matches!(state.observed, Some(RunState::Exited { .. })) {
            self.refresh(record, &mut state);
        }
        // Of the two possible mistakes, only starting a second copy does harm.
        let observed = state.observed.clone().unwrap_or(RunState::Running { started: timestamp(record.created_nanos) });
        if matches!(observed, RunState::Exited { .. }) {
            state.survivors = match state.survivors {
                Survivors::Unchecked => self.kill_survivors(record, SURVIVOR_TIMEOUT),
                // They must not slow down every listing.
                Survivors::Stuck => self.kill_survivors(record, Duration::ZERO),
                Survivors::Gone => Survivors::Gone,
            };
        }
        observed
    }

    fn refresh(&self, record: &Record, state: &mut State) {
        let observed = match &record.kind {
            Kind::Sandbox(_) => self.observe_sandbox(record, &mut state.status),
            Kind::Workload(workload) => self.observe_workload(record, workload, &mut state.status),
        };
        if let (Err(error), false) = (&observed, state.is_unobservable) {
            tracing::warn!(%error, id = record.id, "failed to observe a container; it keeps its last known state");
        }
        state.is_unobservable = observed.is_err();
        if let Ok(observed) = observed {
            state.observed = Some(observed);
        }
    }

    /// Kills the remaining processes until none is left, so that they do not run beside the next attempt.
    /// In a shared PID namespace, children outlive the main process.
    fn kill_survivors(&self, record: &Record, timeout: Duration) -> Survivors {
        let mut cgroups = vec![record.cgroup()];
        if matches!(&record.kind, Kind::Sandbox(sandbox) if sandbox.pause_runtime.is_some()) {
            cgroups.push(pause_name(&record.id));
        }
        let killed = wait_within("killing a container", timeout, |_| {
            let mut had_processes = false;
            for cgroup in &cgroups {
                had_processes |= self.cgroups.kill(cgroup).context("kill the container")?;
            }
            Ok(!had_processes)
        });
        let Err(error) = killed else { return Survivors::Gone };
        // The attempts without a wait only repeat one whose failure was logged.
        if !timeout.is_zero() {
            tracing::warn!(%error, id = record.id, "processes of an exited container remain; the kill will be repeated");
        }
        Survivors::Stuck
    }

    fn observe_sandbox(&self, record: &Record, status: &mut Status) -> Result<RunState, RuntimeError> {
        let mut is_lost = record.boot_id != self.boot_id;
        for process in status.monitor.iter().flat_map(|monitor| monitor.processes()) {
            is_lost = is_lost || !is_alive(&record.boot_id, process).context("look up the pod monitor")?;
        }
        if is_lost {
            self.record_end(&record.id, status, KILLED_CODE, MONITOR_LOST);
        }
        Ok(match (&status.end, &status.monitor) {
            (Some(end), _) => exited(record.created_nanos, end, false),
            (None, Some(_)) => RunState::Running { started: timestamp(record.created_nanos) },
            (None, None) => RunState::Created,
        })
    }

    fn observe_workload(
        &self,
        record: &Record,
        workload: &Workload,
        status: &mut Status,
    ) -> Result<RunState, RuntimeError> {
        // Read first, because a sandbox that ends normally lets its containers' exits be recorded before.
        let has_sandbox_ended = self.get(&workload.sandbox).is_ok_and(|sandbox| sandbox.has_recorded_end());
        let reported = match self.monitor_status(&record.id) {
            // The record would add only the start time.
            Err(_) if status.end.is_some() => None,
            reported => reported?,
        };
        let started = reported.as_ref().and_then(|reported| reported.record.as_ref()?.started_at);
        let started = started.map_or(record.created_nanos, |time| time.0);
        let state = reported.map(|reported| reported.state);
        let is_lost = match state {
            Some(ContainerState::Exited(_)) => false,
            Some(ContainerState::Lost) => true,
            // A dying monitor closes its socket before its process is gone.
            Some(ContainerState::Creating | ContainerState::Created | ContainerState::Running) => has_sandbox_ended,
            // The monitor's record is not synced before the exit, so the container may have run.
            None => record.boot_id != self.boot_id,
        };
        if is_lost {
            self.record_end(&record.id, status, KILLED_CODE, MONITOR_LOST);
        }
        let mut observed = match (&status.end, state) {
            (Some(end), _) => exited(started, end, false),
            (None, Some(ContainerState::Exited(exit))) => {
                let end = End { finished_nanos: exit.finished_at.0, code: exit.code.into(), message: String::new() };
                exited(started, &end, exit.oom_kills.is_some_and(|kills| kills > 0))
            }
            (None, Some(ContainerState::Running)) => RunState::Running { started: timestamp(started) },
            (None, _) => RunState::Created,
        };
        self.explain_exit(record, workload, &mut observed);
        Ok(observed)
    }

    /// Adds the termination message to an exit, and replaces the code 0 of an interrupted container.
    fn explain_exit(&self, record: &Record, workload: &Workload, state: &mut RunState) {
        let RunState::Exited { code, message, termination_message: own, .. } = state else { return };
        let (dir, uid) = (&self.config.dir, &record.pod.uid);
        if workload.has_message_file {
            *own = termination_message::read(dir, uid, &workload.name, record.attempt);
            if own.is_empty() && *code != 0 && workload.message_from_log {
                // An unreadable log must not block the pod.
                match logs::tail(&self.config.log(&record.id)) {
                    Ok(tail) => *own = tail,
                    Err(error) => tracing::debug!(%error, "failed to read the end of the container log"),
                }
            }
        }
        if Marker::Interrupted.is_recorded(dir, uid, &workload.name, &record.id) {
            explain_interruption(code, message);
        }
    }

    pub(super) fn stats(&self, id: &str) -> Result<ContainerStats, RuntimeError> {
        // Otherwise each call would search all of `/proc` for it.
        if !self.is_running(&*self.get(id)?) {
            return Err(RuntimeError::NotFound(format!("container {id} is not running")));
        }
        let stats = self.stats.read(id).context("read container stats from /proc")?;
        let stats = stats.ok_or_else(|| RuntimeError::NotFound(format!("container {id} is not running")))?;
        Ok(ContainerStats { logs: disk_usage::log_usage(&self.config.log(id)), ..stats })
    }

    pub(super) fn usage(&self, uid: &str) -> Result<StorageUsage, RuntimeError> {
        let volumes = disk_usage::volume_usage(&self.config.dir, uid)
            .context(format_args!("measure the volumes of pod {uid}"))?;
        let message_files = termination_message::usage(&self.config.dir, uid)
            .context(format_args!("measure the termination messages of pod {uid}"))?;
        let mut usage = StorageUsage { message_files, ..volumes };
        for entry in self.all().iter().filter(|entry| entry.record.pod.uid == uid) {
            let id = &entry.record.id;
            let Kind::Workload(workload) = &entry.record.kind else {
                usage.etc_files += pod_files::usage(&self.config.bundle(id))
                    .context(format_args!("measure the files in /etc of pod {uid}"))?;
                continue;
            };
            if self.is_running(entry) {
                let mut bytes = disk_usage::log_usage(&self.config.log(id)).unwrap_or(0);
                for directory in [root::UPPER, mounts::ANONYMOUS_VOLUMES] {
                    let used = disk_usage::tree_usage(self.config.bundle(id).join(directory))
                        .context(format_args!("measure container {}", workload.name))?;
                    bytes += used.bytes;
                    usage.container_inodes += used.inodes;
                }
                usage.containers.insert(workload.name.clone(), bytes);
            }
        }
        Ok(usage)
    }
}
