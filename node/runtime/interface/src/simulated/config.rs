//! Configuration and fault injection for a simulated machine: container behaviour, registries and
//! failures.
//!
//! By default, every operation succeeds. Only tests and the simulator have these controls.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::json;

use super::{Behaviour, SimState, Simulated};
use crate::{AvailableResources, ContainerSpec, FailureCause, RuntimeError, RuntimeFeatures, SandboxSpec, archive};

/// The specs of all created containers and started sandboxes, in order.
#[derive(Debug, Default)]
pub(super) struct RecordedSpecs {
    pub(super) containers: Vec<ContainerSpec>,
    pub(super) sandboxes: Vec<SandboxSpec>,
}

impl Simulated {
    /// Returns the machine after a power loss. All containers are gone, and address allocation
    /// continues from the last one, as on a real engine.
    #[must_use]
    pub fn after_power_loss(&self) -> Self {
        let rows = self.rows();
        let (behaviours, devices, last_address) = (rows.behaviours.clone(), rows.devices.clone(), rows.last_address);
        let (architecture, features) = (rows.architecture.clone(), rows.features);
        drop(rows);
        let state = SimState { behaviours, features, devices, architecture, last_address, ..SimState::default() };
        Self { state: Mutex::new(state), ..Self::new(self.config.clone(), Arc::clone(&self.clock)) }
    }

    /// Returns the number of successful housekeeping runs.
    #[must_use]
    pub fn housekeeping_runs(&self) -> u64 {
        self.rows().housekeeping_runs
    }

    /// Makes a running container exit with `code`.
    pub fn crash(&self, id: &str, code: i32) {
        let now = self.clock.now();
        if let Some(row) = self.rows().containers.get_mut(id).filter(|row| row.runs(now)) {
            row.ends = Some((now, code));
        }
        self.changed();
    }

    /// Sets the behaviour of an image's containers from their next start. Probe results and
    /// resource usage also change for running ones.
    pub fn set_behaviour(&self, image: &str, behaviour: Behaviour) {
        let now = self.clock.now();
        let mut rows = self.rows();
        for row in rows.containers.values_mut().filter(|row| row.observed.image == image) {
            row.cpu_baseline = (now, row.cpu(now));
            row.behaviour.probe_failure.clone_from(&behaviour.probe_failure);
            (row.behaviour.cpu, row.behaviour.memory) = (behaviour.cpu, behaviour.memory);
            row.behaviour.disk_usage = behaviour.disk_usage;
            if row.kill_if_too_large(now) {
                self.changed();
            }
        }
        rows.behaviours.insert(image.to_owned(), behaviour);
    }

    /// Removes an image from the machine and sets whether a registry has it.
    pub fn set_image_missing(&self, image: &str, in_registry: bool) {
        let mut rows = self.rows();
        rows.images.missing.insert(image.to_owned(), in_registry);
        rows.images.names.remove(image);
    }

    /// Moves a name in its registry to another version of the image.
    pub fn publish(&self, image: &str, version: &str) {
        self.rows().images.published.insert(image.to_owned(), version.to_owned());
    }

    /// Sets whether registries are reachable.
    pub fn set_registries_reachable(&self, reachable: bool) {
        let message = "dial tcp: lookup registry.example: no such host";
        self.set_pull_error((!reachable).then(|| RuntimeError::diagnosed(FailureCause::RegistryUnreachable, message)));
    }

    /// Sets the error with which every image pull fails.
    pub fn set_pull_error(&self, error: Option<RuntimeError>) {
        self.rows().images.pull_error = error;
    }

    /// Sets the machine's GPUs and other devices, as `kind=name`. The agent picks them up
    /// periodically.
    pub fn set_devices(&self, devices: Vec<String>) {
        self.rows().devices = devices;
    }

    /// Records specs from now on, for [`Self::last_spec`] and [`Self::last_sandbox_spec`]. They are
    /// never freed.
    pub fn record_specs(&self) {
        self.rows().recorded = Some(RecordedSpecs::default());
    }

    /// Returns the spec of the container that was last created for a pod.
    pub fn last_spec(&self, pod: &str) -> Option<ContainerSpec> {
        self.rows().recorded.as_ref()?.containers.iter().rfind(|spec| spec.pod == pod).cloned()
    }

    /// Returns the spec of the sandbox that was last started for a pod.
    pub fn last_sandbox_spec(&self, pod: &str) -> Option<SandboxSpec> {
        self.rows().recorded.as_ref()?.sandboxes.iter().rfind(|spec| spec.pod.name == pod).cloned()
    }

    /// Sets the optional pod features that the machine supports. By default it has none, like Docker.
    pub fn set_features(&self, features: RuntimeFeatures) {
        self.rows().features = features;
    }

    /// Sets the machine's architecture. The agent picks it up when it starts.
    pub fn set_architecture(&self, architecture: &str) {
        self.rows().architecture = Some(architecture.to_owned());
    }

    /// Sets the duration of an image pull.
    pub fn set_pull_time(&self, take: Duration) {
        self.rows().images.pull_time = take;
    }

    /// Sets the time needed to remove a persistent volume.
    pub fn set_removal_time(&self, take: Duration) {
        self.rows().removal_time = take;
    }

    /// Sets the size of the image disk in bytes. Each image uses 100 MiB.
    pub fn set_disk(&self, size: u64) {
        self.rows().images.disk = Some(size);
    }

    /// Overrides the machine's available resources.
    pub fn set_available_resources(&self, available: AvailableResources) {
        self.rows().available = Some(available);
    }

    /// Starts or ends a runtime outage. Containers keep running during it.
    pub fn set_unavailable(&self, unavailable: bool) {
        self.rows().unavailable = unavailable;
        self.changed();
    }

    /// Makes the next `times` housekeeping runs fail.
    pub fn fail_housekeeping(&self, times: u64) {
        self.rows().housekeeping_failures = times;
    }
}

/// Returns an image as `docker save` would export it on a build machine outside the simulation.
#[must_use]
pub fn save(image: &str) -> Vec<u8> {
    archive::pack(&[(image, &[image])], b"")
}

/// Like [`save`], with one variant of the image for each architecture.
#[must_use]
pub fn save_for(image: &str, architectures: &[&str]) -> Vec<u8> {
    let configuration = |architecture: &&str| json!({"architecture": architecture, "name": image}).to_string();
    let configurations: Vec<String> = architectures.iter().map(configuration).collect();
    let names = [image];
    let images: Vec<(&str, &[&str])> = configurations.iter().map(|text| (text.as_str(), names.as_slice())).collect();
    archive::pack(&images, b"")
}
