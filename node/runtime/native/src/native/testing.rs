//! A native runtime with a busybox image, which removes its containers, cgroups and bridge when dropped.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{self, Command},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_objects::dual_stack::DualStack;
use quorate_proto::random::Random;
use quorate_runtime::{
    Container, ContainerSpec, LogOptions, Role, RunState, Runtime, SandboxSpec,
    archive::{self, scratch},
    testing::{TestClock, probe::FakeTls},
};
use serde_json::{Value, json};

use super::{Config, Native, PullConfig, machine};

/// An image with `sh` and `busybox`.
pub const IMAGE: &str = "docker.io/library/quorate-test:1";
/// Runs crun also on a host with hybrid cgroups.
const CRUN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tools/crun");
const TIMEOUT: Duration = Duration::from_secs(60);

/// Container IDs must differ between test processes, because they are searched for in `/proc`.
struct SystemRandom;

impl Random for SystemRandom {
    fn fill(&self, buffer: &mut [u8]) {
        ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), buffer).unwrap();
    }
}

/// A node with the image [`IMAGE`].
pub struct TestNode {
    /// The runtime under test.
    pub runtime: Native,
    /// The runtime's settings.
    pub config: Config,
    _dir: tempfile::TempDir,
}

/// Opens a runtime with fake TLS.
pub fn open(config: &Config) -> Native {
    Native::open(config.clone(), Arc::new(FakeTls), Arc::new(TestClock::new()), Arc::new(SystemRandom)).unwrap()
}

fn find_program(name: &str) -> PathBuf {
    let mut paths = ["/usr/bin", "/usr/sbin", "/sbin"].into_iter().map(|directory| Path::new(directory).join(name));
    paths.find(|path| path.exists()).unwrap_or_else(|| panic!("{name} is not installed"))
}

pub(super) fn busybox() -> Vec<u8> {
    fs::read(find_program("busybox")).unwrap()
}

/// Returns the supported OCI runtimes, the preferred one first.
pub fn oci_runtimes() -> Vec<&'static str> {
    vec!["crun", "runc"]
}

/// Returns settings whose program is this test binary, because unit tests have no `quorate`. The
/// binary needs an ignored test named `pull_process` that calls [`serve_pull`].
fn pull_config(dir: &Path) -> PullConfig {
    let binary = env::current_exe().unwrap();
    // The test harness prints to the standard output, so the reports take another descriptor.
    let script = format!("#!/bin/sh\nexec '{}' --ignored ::pull_process 3>&1 >/dev/null\n", binary.display());
    let program = dir.join("pull-image");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    PullConfig { program, registries: dir.join(quorate_pull::REGISTRIES_FILE) }
}

/// Serves one pull of a [`TestNode`], in the process that it has started for that.
pub fn serve_pull() {
    quorate_pull::serve(fs::OpenOptions::new().write(true).open("/proc/self/fd/3").unwrap()).unwrap();
}

/// Waits for a condition that has no event.
pub(super) async fn wait_for(condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.unwrap();
}

/// Waits until the processes of these containers have exited.
pub async fn wait_until_dead(runtime: &dyn Runtime, ids: &[String]) {
    wait_for(async || !runtime.is_any_alive(ids).await.unwrap()).await;
}

impl TestNode {
    /// `subnet` is the third byte of the pod range, and must be unique to the test.
    pub async fn start(oci_runtime: &str, subnet: u8) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let name = format!("qn{}-{}", process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = tempfile::tempdir().unwrap();
        // The root of a user namespace must reach the run directory.
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o711)).unwrap();
        let config = Config {
            node: "n1".to_owned(),
            dir: dir.path().join("volumes"),
            data_dir: dir.path().join("data"),
            run_dir: dir.path().join("run"),
            oci_runtime: if oci_runtime == "crun" { CRUN.into() } else { find_program(oci_runtime) },
            handlers: BTreeMap::new(),
            cgroup_parent: format!("/{name}"),
            bridge: name,
            pod_range: format!("10.209.{subnet}.0/24").parse().unwrap(),
            dual_stack: DualStack::default(),
            mtu: 1410,
            seccomp: dir.path().join("seccomp"),
            logs: dir.path().join("log"),
            devices: vec![dir.path().join("cdi")],
            copy_program: quorate_runtime::testing::copy::program(dir.path()),
            pulls: pull_config(dir.path()),
        };
        fs::create_dir(&config.dir).unwrap();
        let node = Self { runtime: open(&config), config, _dir: dir };
        let busybox = busybox();
        let layer = scratch(&[("/bin/busybox", &busybox), ("/bin/sh", &busybox)]).unwrap();
        let id = node.import(&layer, &json!({})).await;
        node.runtime.images.tag(IMAGE, id.parse().unwrap()).unwrap();
        node.runtime.prepare().await.unwrap();
        node
    }

    /// Imports an image with one layer and this `config` object. Returns its ID.
    pub async fn import(&self, layer: &[u8], config: &Value) -> String {
        let rootfs = json!({"type": "layers", "diff_ids": [archive::id(layer)]});
        let image = json!({"architecture": machine::architecture(), "os": "linux", "rootfs": rootfs, "config": config});
        let archive = archive::pack(&[(&image.to_string(), &[])], layer);
        self.runtime.import(stream::iter([Ok(archive.into())]).boxed()).await.unwrap().remove(0).id
    }

    /// Starts a sandbox, and returns it as it is listed.
    pub async fn start_pod(&self, spec: &SandboxSpec) -> Container {
        self.runtime.start_sandbox(spec).await.unwrap();
        let is_own = |listed: &Container| listed.pod == spec.pod && listed.role == Role::Sandbox && listed.is_running();
        self.runtime.list().await.unwrap().into_iter().find(is_own).unwrap()
    }

    /// Returns the spec of a container that runs a shell script in a sandbox.
    pub fn spec(&self, sandbox: &Container, name: &str, script: &str) -> ContainerSpec {
        ContainerSpec {
            name: name.into(),
            namespace: sandbox.pod.namespace.clone(),
            pod: sandbox.pod.name.clone(),
            uid: sandbox.pod.uid.clone(),
            sandbox: sandbox.id.clone(),
            image: IMAGE.into(),
            command: ["/bin/sh", "-c", script].map(str::to_owned).into(),
            message_path: "/dev/termination-log".into(),
            ..ContainerSpec::default()
        }
    }

    /// Creates and starts a container, and returns its ID.
    pub async fn run(&self, spec: &ContainerSpec) -> String {
        let id = self.runtime.create(spec).await.unwrap();
        self.runtime.start(&id).await.unwrap();
        id
    }

    /// Returns the state of a container or a sandbox.
    pub async fn state(&self, id: &str) -> RunState {
        self.runtime.list().await.unwrap().into_iter().find(|listed| listed.id == id).unwrap().state
    }

    /// Waits until a container or a sandbox exits, waking only on events.
    pub async fn wait_for_exit(&self, id: &str) -> RunState {
        let mut events = self.runtime.events().await.unwrap();
        loop {
            let state = self.state(id).await;
            if matches!(state, RunState::Exited { .. }) {
                return state;
            }
            tokio::time::timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        }
    }

    /// Waits until a container exits, and returns the lines of its log.
    pub async fn log_after_exit(&self, id: &str) -> Vec<String> {
        self.wait_for_exit(id).await;
        let parts: Vec<_> = self.runtime.logs(id, &LogOptions::default()).await.unwrap().try_collect().await.unwrap();
        String::from_utf8(parts.concat()).unwrap().lines().map(str::to_owned).collect()
    }

    /// Runs a container to its end, and returns the lines of its log.
    pub async fn output(&self, spec: &ContainerSpec) -> Vec<String> {
        self.log_after_exit(&self.run(spec).await).await
    }

    /// Returns whether the bridge existed.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn delete_bridge(&self) -> bool {
        let status = Command::new(find_program("ip")).args(["link", "delete", &self.config.bridge]).status();
        status.is_ok_and(|status| status.success())
    }

    /// Replaces the runtime, as a restart of the daemon does.
    pub fn restart(&mut self) {
        self.runtime = open(&self.config);
    }

    /// Kills a sandbox's monitor, and nothing else.
    pub fn kill_monitor(&self, sandbox: &str) {
        self.runtime.containers.kill_cgroup(sandbox).unwrap();
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        // Another instance on the same directories may have created containers.
        self.restart();
        let containers = &self.runtime.containers;
        let removed: Vec<_> = containers.all().iter().map(|entry| containers.remove(&entry.record.id)).collect();
        let is_cgroup_removed = containers.cgroups.remove("");
        let unmounted = quorate_fs::submounts::unmount_and_remove(&self.config.dir);
        let is_bridge_deleted = self.delete_bridge();
        if !std::thread::panicking() {
            assert!(removed.iter().all(Result::is_ok), "{removed:?}");
            assert!(is_cgroup_removed.unwrap() && is_bridge_deleted);
            let mounts = quorate_fs::mount_table::read().unwrap();
            let is_ours =
                |path: &Path| path.starts_with(&self.config.data_dir) || path.starts_with(&self.config.run_dir);
            assert!(!mounts.iter().any(|mount| is_ours(&mount.mount_point)), "a mount was leaked");
            unmounted.unwrap();
        }
    }
}
