//! Pod sandboxes. A sandbox is a monitor with the pod's namespaces, and usually has no container.
//!
//! Invariant: a sandbox is listed only after its network is ready.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::net::if_::if_nametoindex;
use quorate_monitor::{Monitor, MonitorError, Namespace, PodConfig};
use quorate_runtime::{
    Limits, RuntimeError, SANDBOX_OOM_SCORE, SandboxSpec,
    host::{netns::PodNetwork, oom_score, resolver_redirect},
    ipam,
};
use tokio::runtime::Handle;

use super::{
    cgroup::pod_name,
    containers::{Containers, Entry},
    error::{Context as _, not_running},
    id_range, network, pod_files,
    record::{Kind, PodMonitor, Record, Sandbox},
    staging::IdMapping,
};

impl Containers {
    /// Returns the path of the monitor program. Only the first call reads the file.
    pub(super) fn install_monitor(&self) -> Result<PathBuf, RuntimeError> {
        let mut installed = self.monitor_program.lock();
        if let Some(program) = installed.as_ref().filter(|program| program.exists()) {
            return Ok(program.clone());
        }
        let directory = self.config.programs_dir();
        let program = quorate_monitor::install(&directory).context("install the pod monitor")?;
        if let Err(error) = remove_other_files(&directory, &program) {
            tracing::warn!(%error, "failed to remove the pod monitors of other releases");
        }
        Ok(installed.insert(program).clone())
    }

    pub(super) fn id_mapping(&self, sandbox: &Sandbox) -> Result<Option<IdMapping>, RuntimeError> {
        let Some(first_host_id) = sandbox.first_host_id else { return Ok(None) };
        Ok(Some(IdMapping { first_host_id, program: self.install_monitor()? }))
    }

    /// SELinux options are ignored, as by Docker without SELinux.
    pub(super) fn start_sandbox(&self, spec: &SandboxSpec) -> Result<Arc<Entry>, RuntimeError> {
        if spec.user_namespace && spec.host_network {
            return Err(RuntimeError::Rejected(quorate_oci::ConfigError::HostNamespaceWithUserNamespace.to_string()));
        }
        // This error makes the agent prepare the network again.
        if !spec.host_network && if_nametoindex(self.config.bridge.as_str()).is_err() {
            return Err(RuntimeError::NotFound(format!("the pod bridge {} does not exist", self.config.bridge)));
        }
        let hostname = if spec.host_network {
            nix::unistd::gethostname().context("read the node's hostname")?.to_string_lossy().into_owned()
        } else {
            spec.hostname_override()?.unwrap_or_else(|| spec.hostname.clone())
        };
        let sandbox = Sandbox {
            address: None,
            hostname,
            sysctls: spec.sysctls.clone(),
            first_host_id: None,
            has_pod_cgroup: spec.pod_limits.is_some(),
            pause_runtime: spec.share_processes.then(|| self.config.oci_runtime.clone()),
        };
        let record = Record {
            id: self.new_id(),
            node: self.config.node.clone(),
            boot_id: self.boot_id.to_owned(),
            pod: spec.pod.clone(),
            attempt: spec.attempt,
            grace: spec.grace,
            created_nanos: self.now_nanos(),
            limits: Limits { oom_score: SANDBOX_OOM_SCORE.max(oom_score::floor()), ..Limits::default() },
            kind: Kind::Sandbox(sandbox.clone()),
        };
        self.remove_namesake(&record)?;
        let entry = self.allocate_and_insert(spec, record, sandbox)?;
        self.set_up_or_remove(&entry, || self.launch_monitor(&entry, spec))?;
        self.new_sandboxes.send_replace(());
        Ok(entry)
    }

    /// A sandbox whose monitor has died keeps its address until a listing notices.
    pub(super) fn taken_addresses(&self) -> BTreeSet<std::net::Ipv4Addr> {
        let holds_address = |entry: &Entry| entry.record.address().filter(|_| !entry.has_recorded_end());
        self.all().iter().filter_map(|entry| holds_address(entry)).collect()
    }

    /// Chooses the sandbox's address and IDs. The table then protects them.
    fn allocate_and_insert(
        &self,
        spec: &SandboxSpec,
        record: Record,
        mut sandbox: Sandbox,
    ) -> Result<Arc<Entry>, RuntimeError> {
        let mut last_address = self.last_address.lock();
        if spec.user_namespace {
            sandbox.first_host_id = Some(self.choose_ids(&spec.pod.uid)?);
        }
        if !spec.host_network {
            let (range, taken) = (self.config.pod_range, self.taken_addresses());
            sandbox.address = Some(ipam::next_unpublished(range, *last_address, &taken, &spec.published_addresses)?);
            *last_address = sandbox.address;
        }
        self.insert(Record { kind: Kind::Sandbox(sandbox), ..record })
    }

    fn choose_ids(&self, uid: &str) -> Result<u32, RuntimeError> {
        let mut taken = BTreeSet::new();
        for entry in self.all() {
            let Kind::Sandbox(Sandbox { first_host_id: Some(first), .. }) = entry.record.kind else { continue };
            if entry.record.pod.uid == uid {
                return Ok(first);
            }
            taken.insert(first);
        }
        id_range::choose(uid, &taken, &id_range::subordinate_ranges()?)
    }

    fn launch_monitor(&self, entry: &Entry, spec: &SandboxSpec) -> Result<(), RuntimeError> {
        let (id, sandbox) = (&entry.record.id, entry.record.sandbox()?);
        pod_files::create(&self.config, &self.config.bundle(id), spec, &sandbox.hostname, sandbox.address)
            .context("create the pod's shared files")?;
        if let Some(limits) = &spec.pod_limits {
            self.cgroups.create_with_limits(&pod_name(id), limits).context("set the pod's limits")?;
        }
        let program = self.install_monitor()?;
        let pod = PodConfig {
            network: !spec.host_network,
            ipc: true,
            hostname: Some(sandbox.hostname.clone()),
            cgroups: self.cgroups.create(id).context("create the pod monitor's cgroup")?,
            first_host_id: sandbox.first_host_id,
        };
        let monitor = Monitor::spawn(&program, &self.config.monitor_dir(id), &pod).context("start the pod monitor")?;
        let process = monitor.process();
        fs::write(format!("/proc/{}/oom_score_adj", process.pid), entry.record.limits.oom_score.to_string())
            .context("set the pod monitor's OOM score")?;
        let mut held = PodMonitor {
            pid: process.pid,
            start_ticks: process.start_ticks,
            network: monitor.namespace_path(Namespace::Network),
            ipc: monitor.namespace_path(Namespace::Ipc),
            uts: monitor.namespace_path(Namespace::Uts),
            user: monitor.namespace_path(Namespace::User),
            pause: None,
        };
        if let Some(address) = sandbox.address {
            let (network, runtime) = (network_of(&held), Handle::current());
            runtime.block_on(network::connect(&self.config, id, &network, address))?;
            // The pod's `resolv.conf` does not use this address, so the pod can run without it.
            if let Some(server) = spec.dns.as_ref().and_then(|dns| dns.docker_resolver)
                && let Err(error) = runtime.block_on(resolver_redirect::redirect(id, network, server))
            {
                tracing::warn!(%error, sandbox = id, "the pod has no DNS server on 127.0.0.11");
            }
        }
        if let Some(runtime) = &sandbox.pause_runtime {
            held.pause = Some(self.start_pause(&entry.record, runtime, &monitor, &held)?);
        }
        let mut state = entry.state.lock();
        state.status.monitor = Some(held);
        self.save_status(id, &state.status)
    }

    /// Connects to a sandbox's monitor.
    pub(super) fn monitor(&self, sandbox: &str) -> Result<Monitor, RuntimeError> {
        match Monitor::connect(&self.config.monitor_dir(sandbox)) {
            Err(error @ MonitorError::NotRunning { .. }) => Err(RuntimeError::Rejected(error.to_string())),
            connected => connected.context("connect to the pod monitor"),
        }
    }

    /// Returns the namespaces of a running sandbox.
    pub(super) fn pod_monitor(&self, sandbox: &Entry) -> Result<PodMonitor, RuntimeError> {
        let is_running = self.is_running(sandbox);
        let monitor = sandbox.state.lock().status.monitor.clone();
        monitor.filter(|_| is_running).ok_or_else(|| not_running(&sandbox.record.id))
    }

    pub(super) fn pod_network(&self, sandbox: &str) -> Result<PodNetwork, RuntimeError> {
        Ok(network_of(&self.pod_monitor(&*self.get(sandbox)?)?))
    }
}

/// The monitor itself is in the host network.
fn network_of(monitor: &PodMonitor) -> PodNetwork {
    let pid = monitor.pid.cast_signed();
    monitor.network.clone().map_or_else(|| PodNetwork::of_process(pid), |path| PodNetwork { pid, path })
}

/// A running monitor does not need its file's name.
fn remove_other_files(directory: &Path, kept: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.file_name() != kept.file_name() {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
