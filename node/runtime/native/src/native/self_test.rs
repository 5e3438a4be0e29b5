//! The self-test's container, which distinguishes faults of the node from faults of a pod.
//!
//! It takes the path of any other container. Its image is an empty directory, and its program is the monitor's.
//!
//! Invariant: no setting of the probe comes from a pod, so no pod can make it fail.

use std::{fs, time::Duration};

use futures_util::TryStreamExt as _;
use quorate_image::{config::ImageConfig, store::LowerDirectories};
use quorate_runtime::{ContainerSpec, LogOptions, Mount, RuntimeError, SandboxSpec, ipam};

use super::{Native, bundle::Layers, containers::Containers, error::Context as _, logs};

const PROGRAM: &str = "/probe";

/// The line that the program prints when it starts.
const READY: &[u8] = b"ready";

/// The directory in the sandbox's bundle that stands in for the image's layers.
const EMPTY_LAYER: &str = "empty";

const IMAGE_CONFIG: &str = r#"{"architecture": "", "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}}"#;

/// Timeout for the command, and for the first line of the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

impl Native {
    /// Starts the probe, runs a command in it, reads its log, and removes it.
    pub(super) async fn run_probe(&self) -> Result<(), RuntimeError> {
        let tested = self.start_and_test_probe().await;
        let removed = self.with_deadline("removing the test container", Containers::remove_probes).await;
        tested.and(removed)
    }

    async fn start_and_test_probe(&self) -> Result<(), RuntimeError> {
        let id = self.with_deadline("starting the test container", Containers::start_probe).await?;
        let executed = self.exec_probe(&id, &[PROGRAM, "check"].map(str::to_owned), STEP_TIMEOUT).await?;
        executed.map_err(|failure| RuntimeError::host("a command failed in the test container", failure))?;

        let mut log = logs::stream(&self.config, &id, &LogOptions { follow: true, ..LogOptions::default() }).await?;
        let late = |_| RuntimeError::Timeout {
            what: "reading the test container's log".to_owned(),
            seconds: STEP_TIMEOUT.as_secs(),
        };
        match tokio::time::timeout(STEP_TIMEOUT, log.try_next()).await.map_err(late)?? {
            Some(line) if line.starts_with(READY) => Ok(()),
            _ => Err(RuntimeError::Rejected("the test container's output is missing from its log".to_owned())),
        }
    }
}

impl Containers {
    /// Starts the probe's sandbox and container, and returns the container's ID. Blocks.
    fn start_probe(&self) -> Result<String, RuntimeError> {
        // The program may be what is damaged.
        *self.monitor_program.lock() = None;
        self.remove_probes()?;
        // Pods can use up the addresses, which is no fault of the node.
        let has_free_address = ipam::next_free(self.config.pod_range, None, &self.taken_addresses()).is_ok();
        let sandbox = self.start_sandbox(&SandboxSpec {
            host_network: !has_free_address,
            ..SandboxSpec::probe(vec![self.config.gateway().to_string()])
        })?;

        let bundle = self.config.bundle(&sandbox.record.id);
        fs::create_dir(bundle.join(EMPTY_LAYER)).context("create the test container's root")?;
        let layers = Layers {
            root: LowerDirectories { base: bundle, names: vec![EMPTY_LAYER.to_owned()] },
            mounted: Vec::new(),
        };
        let image = ImageConfig::parse(IMAGE_CONFIG.into()).context("describe the test container's image")?;
        let program = Mount {
            source: self.install_monitor()?.display().to_string(),
            target: PROGRAM.to_owned(),
            read_only: true,
            ..Mount::default()
        };
        let spec = ContainerSpec {
            name: "probe".to_owned(),
            sandbox: sandbox.record.id.clone(),
            command: vec![PROGRAM.to_owned(), "probe".to_owned()],
            mounts: vec![program],
            limits: sandbox.record.limits,
            ..ContainerSpec::default()
        };
        let entry = self.insert(self.describe_container(&spec, &image, &[])?)?;
        self.set_up_or_remove(&entry, || self.write_bundle(&entry, spec, &image, &layers))?;
        self.start(&entry.record.id)?;
        Ok(entry.record.id.clone())
    }

    fn remove_probes(&self) -> Result<(), RuntimeError> {
        let mut probes = self.all();
        probes.retain(|entry| entry.record.is_probe());
        // The container's root is an overlay of a directory of the sandbox.
        probes.sort_by_key(|entry| entry.record.as_workload().is_none());
        probes.iter().try_for_each(|entry| self.remove(&entry.record.id))
    }
}
