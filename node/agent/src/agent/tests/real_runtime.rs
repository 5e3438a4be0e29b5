//! The fixture of tests that run pods on the Docker Engine and on the native runtime.

use std::{
    os::unix::process::parent_id,
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering},
};

use futures_util::TryStreamExt as _;
use ipnet::Ipv4Net;
use quorate_native::testing::{IMAGE, TestNode, oci_runtimes};
use quorate_runtime::{Command, Output, testing::probe::FakeTls};

use super::*;

/// Runs `async fn $body(engine: RealRuntime)` as two tests, `$body::docker_engine` and `$body::root_native_runtime`.
macro_rules! test_on_both_runtimes {
    ($body:ident) => {
        mod $body {
            use super::RealRuntime;

            #[tokio::test]
            async fn docker_engine() {
                Box::pin(super::$body(RealRuntime::docker().await)).await;
            }

            #[tokio::test]
            async fn root_native_runtime() {
                Box::pin(super::$body(RealRuntime::native().await)).await;
            }
        }
    };
}
pub(super) use test_on_both_runtimes;

/// A runtime with a busybox image. Dropping it removes its containers and its network.
pub(super) struct RealRuntime {
    pub(super) runtime: Arc<dyn Runtime>,
    /// An image with `sh` and `busybox`.
    pub(super) image: String,
    pub(super) config: Settings,
    pub(super) backend: Backend,
}

/// The settings that both runtimes have. CDI specifications are in `dir/cdi`.
pub(super) struct Settings {
    pub(super) dir: PathBuf,
    pub(super) seccomp: PathBuf,
    pub(super) logs: PathBuf,
    pub(super) pod_range: Ipv4Net,
}

pub(super) enum Backend {
    Docker(Box<TestEngine>),
    Native(Box<TestNode>),
}

impl RealRuntime {
    pub(super) async fn docker() -> Self {
        let engine = TestEngine::start().await;
        let quorate_docker::Config { dir, seccomp, logs, pod_range, .. } = engine.config.clone();
        Self {
            runtime: Arc::<Docker>::clone(&engine.runtime),
            image: engine.image.clone(),
            config: Settings { dir, seccomp, logs, pod_range },
            backend: Backend::Docker(Box::new(engine)),
        }
    }

    pub(super) async fn native() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Under nextest, each test is a process and concurrent ones have different slots.
        let slot: u32 = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse().ok()).unwrap_or(0);
        let subnet = 100 + (parent_id() + slot + NEXT.fetch_add(1, Ordering::Relaxed)) % 100;
        let mut node = TestNode::start(oci_runtimes()[0], subnet.try_into().unwrap()).await;
        node.config.devices = vec![node.config.dir.join("cdi")];
        node.config.handlers.insert("runc".to_owned(), node.config.oci_runtime.clone());
        let quorate_native::Config { dir, seccomp, logs, pod_range, .. } = node.config.clone();
        Self {
            runtime: Arc::new(quorate_native::testing::open(&node.config)),
            image: IMAGE.to_owned(),
            config: Settings { dir, seccomp, logs, pod_range },
            backend: Backend::Native(Box::new(node)),
        }
    }

    pub(super) fn start_agent(&self, store: &Arc<FakeStore>) -> RunningAgent {
        RunningAgent::start(Arc::clone(&self.runtime), store, Arc::new(TestClock::new()))
    }

    /// Replaces the runtime, as a restart of the daemon does. It takes its pod range from `self.config`.
    pub(super) fn restart(&mut self) {
        let pod_range = self.config.pod_range;
        self.runtime = match &self.backend {
            Backend::Docker(engine) => {
                Arc::new(Docker::new(quorate_docker::Config { pod_range, ..engine.config.clone() }, Arc::new(FakeTls)))
            }
            Backend::Native(node) => {
                Arc::new(quorate_native::testing::open(&quorate_native::Config { pod_range, ..node.config.clone() }))
            }
        };
    }

    /// Returns the Docker Engine, for checks of what it was asked to do.
    pub(super) fn as_docker(&self) -> Option<&TestEngine> {
        match &self.backend {
            Backend::Docker(engine) => Some(engine),
            Backend::Native(_) => None,
        }
    }

    /// Returns the standard output of a script in a running container.
    pub(super) async fn exec(&self, id: &str, script: &str) -> String {
        let command = Command::new(["/bin/sh", "-c", script].map(str::to_owned).into(), false, false);
        let outputs: Vec<_> = self.runtime.exec(id, &command).await.unwrap().output.try_collect().await.unwrap();
        assert_eq!(outputs.last(), Some(&Output::Exited(0)), "{script}: {outputs:?}");
        let parts = outputs.iter().filter_map(|output| match output {
            Output::Stdout(bytes) => Some(String::from_utf8_lossy(bytes)),
            _ => None,
        });
        parts.collect()
    }

    /// Returns the CPU quota and the memory limit that a container finds in its cgroup.
    pub(super) async fn enforced_limits(&self, id: &str) -> [u64; 2] {
        let script = "cd /sys/fs/cgroup; if [ -e cpu.max ]; then busybox cut -d ' ' -f 1 cpu.max memory.max; \
            else busybox cat cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes; fi";
        let limits: Vec<u64> = self.exec(id, script).await.lines().map(|line| line.parse().unwrap()).collect();
        limits.try_into().unwrap()
    }
}

/// Returns the runtime's ID of a pod's first container.
pub(super) fn container_id(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap();
    status["containerStatuses"][0]["containerID"].as_str().unwrap().split_once("://").unwrap().1.to_owned()
}

#[test]
#[ignore = "the process of other tests' pulls"]
fn pull_process() {
    quorate_native::testing::serve_pull();
}

#[test]
#[ignore = "the process of other tests' copies"]
fn copy_process() {
    quorate_runtime::host::copy::serve();
}
