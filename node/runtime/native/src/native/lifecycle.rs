//! Creating, starting and changing containers. Everything here blocks.
//!
//! Invariant: a container's record is durable before its command runs, so a power cut cannot make it
//! run twice.

use std::{fs::File, io, thread};

use quorate_image::{
    config::ImageConfig,
    store::{Image, Store},
};
use quorate_monitor::{
    ContainerConfig, ContainerState, FailureKind, LogRotation, Monitor, MonitorError, record::START_FAILURE_CODE,
};
use quorate_runtime::{
    ContainerSpec, FailureCause, FreezerState, Limits, RunState, RuntimeError, host::wait::wait_until,
};
use serde_json::Value;

use super::{
    bundle::{self, Layers},
    cgroup::pod_name,
    containers::{Containers, Entry},
    error::{Context as _, monitor_failure, not_running},
    image::resolve_image,
    mounts,
    record::{self, CONFIG_FILE, Kind, RECORD_FILE, Record, Resized, Workload},
};

/// How far the OCI runtime takes a container's process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Created,
    Started,
}

fn existing_image(images: &Store, reference: &str) -> Result<Image, RuntimeError> {
    resolve_image(images, reference)?.ok_or_else(|| RuntimeError::NotFound(format!("no such image: {reference}")))
}

/// Returns the exit code of a failed start. A `podFailurePolicy` expects those of a shell, as from Docker.
fn start_failure_code(error: &RuntimeError) -> i32 {
    match error.cause() {
        Some(FailureCause::CommandNotExecutable) => 126,
        Some(FailureCause::CommandNotFound) => 127,
        _ => START_FAILURE_CODE.into(),
    }
}

impl Containers {
    pub(super) fn create(&self, images: &Store, spec: ContainerSpec) -> Result<String, RuntimeError> {
        let image = existing_image(images, if spec.image_id.is_empty() { &spec.image } else { &spec.image_id })?;
        let mounted = spec.image_mounts.iter().map(|mount| existing_image(images, &mount.image_id));
        let mounted: Vec<Image> = mounted.collect::<Result<_, _>>()?;
        let record = self.describe_container(&spec, &image.config, &mounted)?;
        if spec.keeps_files {
            self.set_layer_aside(&record)?;
        }
        self.remove_namesake(&record)?;
        let entry = self.insert(record)?;
        self.set_up_or_remove(&entry, || {
            // The table protects the images from now on, but one may have been removed just before.
            let layers_of = |image: &Image| {
                existing_image(images, &image.id.to_string()).map(|present| images.lower_directories(&present))
            };
            let layers =
                Layers { root: layers_of(&image)?, mounted: mounted.iter().map(layers_of).collect::<Result<_, _>>()? };
            self.with_kept_layer(&entry.record, || self.write_bundle(&entry, spec, &image.config, &layers))
        })?;
        Ok(entry.record.id.clone())
    }

    pub(super) fn describe_container(
        &self,
        spec: &ContainerSpec,
        image: &ImageConfig,
        mounted: &[Image],
    ) -> Result<Record, RuntimeError> {
        Ok(Record {
            id: self.new_id(),
            node: self.config.node.clone(),
            boot_id: self.boot_id.to_owned(),
            pod: spec.pod_ref(),
            attempt: spec.attempt,
            grace: spec.grace,
            created_nanos: self.now_nanos(),
            limits: spec.limits,
            kind: Kind::Workload(self.describe_workload(spec, image, mounted)?),
        })
    }

    fn describe_workload(
        &self,
        spec: &ContainerSpec,
        image: &ImageConfig,
        mounted: &[Image],
    ) -> Result<Workload, RuntimeError> {
        let runtime = match &spec.runtime_handler {
            None => &self.config.oci_runtime,
            Some(handler) => self.config.handlers.get(handler).ok_or_else(|| {
                RuntimeError::Rejected(format!("this node has no OCI runtime for the RuntimeClass handler {handler:?}"))
            })?,
        };
        let has_pod_cgroup = self.get(&spec.sandbox)?.record.sandbox()?.has_pod_cgroup;
        Ok(Workload {
            name: spec.name.clone(),
            hash: spec.hash.clone(),
            sandbox: spec.sandbox.clone(),
            pod_cgroup: has_pod_cgroup.then(|| pod_name(&spec.sandbox)),
            image: spec.image.clone(),
            image_id: image.id,
            mounted_images: mounted.iter().map(|image| image.id).collect(),
            devices: spec.devices.clone(),
            runtime: runtime.clone(),
            stop_signal: bundle::parse_signal(spec.stop_signal.as_deref().unwrap_or(&image.stop_signal))?,
            process_target: spec.process_target.clone().filter(|_| !spec.host_pid && !spec.share_processes),
            terminal: spec.tty,
            stdin: spec.stdin,
            stdin_once: spec.stdin_once,
            // A volume mount at the same path takes precedence over the termination message file.
            has_message_file: !spec.message_path.is_empty() && !mounts::has_volume_at(spec, &spec.message_path),
            message_from_log: spec.message_from_log,
            logs: spec.options.logs.unwrap_or_default(),
        })
    }

    /// Saves a new entry's record and runs `set_up`. Removes the entry if either fails.
    pub(super) fn set_up_or_remove(
        &self,
        entry: &Entry,
        set_up: impl FnOnce() -> Result<(), RuntimeError>,
    ) -> Result<(), RuntimeError> {
        let operation = entry.begin_operation()?;
        let result = self.save_record(&entry.record).and_then(|()| set_up());
        if result.is_err() {
            let Err(error) = self.destroy(&operation) else { return result };
            // It is listed, so that the agent removes it later.
            tracing::warn!(%error, id = entry.record.id, "failed to remove an incomplete container");
        }
        entry.state.lock().is_listed = !entry.record.is_probe();
        result
    }

    pub(super) fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.advance(id, Stage::Started)
    }

    /// Creates a container's process if it has none, so that a client can attach before the start.
    pub(super) fn create_process(&self, id: &str) -> Result<(), RuntimeError> {
        self.advance(id, Stage::Created)
    }

    fn advance(&self, id: &str, stage: Stage) -> Result<(), RuntimeError> {
        let entry = self.get(id)?;
        let _operation = entry.begin_operation()?;
        let workload = entry.record.workload()?;
        match self.observe(&entry) {
            RunState::Created => {}
            RunState::Running { .. } => return Ok(()),
            RunState::Exited { .. } => return Err(RuntimeError::Rejected(format!("container {id} has exited"))),
        }
        entry.state.lock().is_starting = true;
        let started = self.start_process(&entry, workload, stage).map_err(|error| self.abort_start(&entry, error));
        let mut state = entry.state.lock();
        state.is_starting = false;
        match &started {
            Err(error) => self.record_end(id, &mut state.status, start_failure_code(error), &error.to_string()),
            Ok(()) if stage == Stage::Started => {
                // If the record cannot be read, listings fall back to this state.
                state.observed = None;
                drop(state);
                // The event of a very short command may have led to a listing that could not show it.
                if !self.is_running(&entry) {
                    self.changes.send_replace(());
                }
            }
            Ok(()) => {}
        }
        started
    }

    /// Kills what a failed start has left, and returns the error to report.
    fn abort_start(&self, entry: &Entry, error: RuntimeError) -> RuntimeError {
        let id = &entry.record.id;
        // After a timeout, the monitor may still start the container, which must not run unlisted.
        if let Err(error) = self.kill(entry) {
            tracing::warn!(%error, id, "failed to kill a container that did not start");
        }
        match self.monitor_status(id).ok().flatten().map(|status| status.state) {
            // The OCI runtime may not say why its child has died.
            Some(ContainerState::Exited(exit)) if exit.oom_kills.is_some_and(|kills| kills > 0) => {
                RuntimeError::diagnosed(FailureCause::MemoryLimitTooLow, error.to_string())
            }
            _ if error.cause() == Some(FailureCause::CommandNotExecutable) => self.with_program_name(id, error),
            _ => error,
        }
    }

    /// Adds the name of a program that is not executable, which crun's message lacks.
    fn with_program_name(&self, id: &str, error: RuntimeError) -> RuntimeError {
        // If the bundle is unreadable, the original error is still the one to report.
        let Ok(Some(config)) = record::read::<Value>(&self.config.bundle(id).join(CONFIG_FILE)) else { return error };
        let program = &config["process"]["args"][0];
        RuntimeError::diagnosed(FailureCause::CommandNotExecutable, format!("failed to run {program}: {error}"))
    }

    fn start_process(&self, entry: &Entry, workload: &Workload, stage: Stage) -> Result<(), RuntimeError> {
        let id = &entry.record.id;
        // The bundle names PIDs of the sandbox and of the target, which are valid only while those run.
        self.pod_monitor(&*self.get(&workload.sandbox)?)?;
        if let Some(target) = &workload.process_target {
            self.main_pid(&*self.get(target)?)?;
        }
        let monitor = self.monitor(&workload.sandbox)?;
        // The disk works while the OCI runtime does.
        thread::scope(|scope| {
            let sync = thread::Builder::new().name("sync".to_owned()).spawn_scoped(scope, || self.sync_record(id));
            let sync = sync.context("start a thread")?;
            self.ensure_process(entry, workload, &monitor)?;
            let synced = sync.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")));
            synced.context("sync the container's record")
        })?;
        if stage == Stage::Created {
            return Ok(());
        }
        match monitor.start(id) {
            // An earlier daemon has asked for the start, and has ended before the reply.
            Err(MonitorError::Failed { kind: FailureKind::Conflict | FailureKind::NotFound, .. }) => {
                self.wait_while(id, ContainerState::Created)
            }
            started => started.map_err(monitor_failure),
        }
    }

    fn sync_record(&self, id: &str) -> io::Result<()> {
        let bundle = self.config.bundle(id);
        let paths = [bundle.join(RECORD_FILE), bundle, self.config.containers_dir()];
        paths.iter().try_for_each(|path| File::open(path)?.sync_all())
    }

    /// Runs the OCI runtime's `create`, unless an attachment or an earlier daemon has done so.
    fn ensure_process(&self, entry: &Entry, workload: &Workload, monitor: &Monitor) -> Result<(), RuntimeError> {
        let id = &entry.record.id;
        // A monitor of an earlier release uses a pipe only if asked for stdin, which is then closed from here.
        let must_close_stdin = !monitor.always_pipes_stdin() && !workload.stdin && !workload.terminal;
        let container = ContainerConfig {
            id: id.clone(),
            runtime: workload.runtime.clone(),
            runtime_arguments: self.config.runtime_arguments(&workload.runtime),
            bundle: self.config.bundle(id),
            record: self.config.monitor_record(id),
            log: self.config.log(id),
            rotation: LogRotation { max_size: workload.logs.max_size, max_files: workload.logs.max_files },
            memory_cgroup: Some(self.cgroups.directory("memory", &entry.record.cgroup())),
            terminal: workload.terminal,
            stdin: workload.stdin || must_close_stdin,
            stdin_once: workload.stdin_once || must_close_stdin,
        };
        if container.record.exists() {
            self.wait_while(id, ContainerState::Creating)?;
        } else {
            monitor.create(&container).map_err(monitor_failure)?;
            let uncompiled_filter = entry.state.lock().uncompiled_filter.take();
            if let Some(key) = uncompiled_filter {
                self.seccomp_cache.learn(key, &self.config.state_root(&workload.runtime).join(id));
            }
        }
        if !must_close_stdin {
            return Ok(());
        }
        match monitor.attach(id, true).and_then(|(mut input, _output)| input.close()) {
            // An earlier daemon has started the container, and it has exited.
            Err(MonitorError::Failed { kind: FailureKind::NotFound, .. }) => Ok(()),
            closed => closed.map_err(monitor_failure),
        }
    }

    fn wait_while(&self, id: &str, state: ContainerState) -> Result<(), RuntimeError> {
        wait_until("starting a container", || Ok(self.monitor_status(id)?.is_some_and(|status| status.state != state)))
    }

    pub(super) fn update_limits(&self, id: &str, limits: Limits) -> Result<(), RuntimeError> {
        let entry = self.get(id)?;
        let _operation = entry.begin_operation()?;
        self.main_pid(&entry)?;
        self.cgroups.set_limits(&entry.record.cgroup(), &limits).context("update the container's limits")?;
        let mut state = entry.state.lock();
        let old = state.status.resized.map_or(entry.record.limits, |resized| resized.0);
        state.status.resized = Some(Resized(Limits {
            cpu_shares: if limits.cpu_shares > 0 { limits.cpu_shares } else { old.cpu_shares },
            cpu_quota: limits.cpu_quota.or(old.cpu_quota),
            memory: limits.memory.or(old.memory),
            oom_score: old.oom_score,
        }));
        self.changes.send_replace(());
        self.save_status(id, &state.status)
    }

    pub(super) fn set_freezer(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        let entry = self.get(id)?;
        let _operation = entry.begin_operation()?;
        self.main_pid(&entry)?;
        self.cgroups.freezer(&entry.record.cgroup()).change(id, state)
    }

    /// Returns the main process of a running container.
    pub(super) fn main_pid(&self, entry: &Entry) -> Result<i32, RuntimeError> {
        let id = &entry.record.id;
        if !self.is_running(entry) {
            return Err(not_running(id));
        }
        let status = self.monitor_status(id)?.filter(|status| status.state == ContainerState::Running);
        let process = status.and_then(|status| status.record?.process);
        process.map(|process| process.pid.cast_signed()).ok_or_else(|| not_running(id))
    }
}
