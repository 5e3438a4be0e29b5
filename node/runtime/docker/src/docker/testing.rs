//! A test fixture for the real Docker Engine.
//!
//! Each fixture has its own cluster ID, network, image and directory, and removes them when dropped.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a panic fails the test")]

use std::{
    os::unix::process::parent_id,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use bollard::{
    Docker as Client,
    auth::DockerCredentials,
    models::ContainerCreateBody,
    query_parameters::{PushImageOptionsBuilder, RemoveImageOptions},
};
use futures_util::StreamExt as _;
use quorate_proto::ids::ClusterId;
use quorate_runtime::{
    Runtime as _,
    archive::scratch,
    testing::{probe::FakeTls, registry::PASSWORD},
};

use super::{Config, Docker};

const SOCKET: &str = "/var/run/docker.sock";
const BUSYBOX: &str = "/usr/bin/busybox";
/// The `/version` response of Docker 20.10.
pub const VERSION: &str = r#"{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}"#;

pub(super) fn docker(config: Config) -> Docker {
    Docker::new(config, Arc::new(FakeTls))
}

/// A runtime on this machine's Docker Engine.
pub struct TestEngine {
    /// The runtime under test.
    pub runtime: Arc<Docker>,
    /// The runtime's settings.
    pub config: Config,
    /// An image with `sh` and `busybox`.
    pub image: String,
    _dir: tempfile::TempDir,
}

impl TestEngine {
    /// Connects to this machine's engine and imports a busybox image.
    pub async fn start() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId(u128::from(std::process::id()) << 8 | u128::from(number));
        // Under nextest, each test is a process and concurrent ones have different slots.
        let slot: u32 = std::env::var("NEXTEST_TEST_GROUP_SLOT").ok().and_then(|slot| slot.parse().ok()).unwrap_or(0);
        let config = Config {
            socket: Path::new(SOCKET).to_owned(),
            cluster,
            node: "n1".to_owned(),
            dir: dir.path().to_owned(),
            network: format!("quorate-test-{}-{number}", std::process::id()),
            bridge: format!("qt{}-{number}", std::process::id()),
            // Makes collisions unlikely with concurrent test runs and with leftovers of killed
            // ones.
            dual_stack: quorate_objects::dual_stack::DualStack::default(),
            mtu: 1410,
            pod_range: format!("10.214.{}.0/24", 200 + (parent_id() + 5 * slot + u32::from(number)) % 50)
                .parse()
                .unwrap(),
            devices: vec![dir.path().join("cdi")],
            seccomp: dir.path().join("seccomp"),
            logs: dir.path().join("log"),
            copy_program: quorate_runtime::testing::copy::program(dir.path()),
        };
        let runtime = Arc::new(docker(config.clone()));
        let busybox = std::fs::read(BUSYBOX).expect("the Debian package busybox-static is needed");
        let files = scratch(&[("/bin/busybox", &busybox), ("/bin/sh", &busybox)]).unwrap();
        let tag = format!("{}-{number}", std::process::id());
        let engine = Self { runtime, config, image: format!("quorate-test:{tag}"), _dir: dir };
        engine.runtime.import_files("quorate-test", &tag, files).await.unwrap();
        engine.runtime.prepare().await.unwrap();
        engine
    }

    /// Clamps an OOM score to what this machine allows.
    pub fn oom_score(&self, requested: i64) -> i64 {
        requested.max(self.runtime.oom_floor)
    }

    /// Makes the runtime treat the engine as one with SELinux support, until it next queries it.
    pub fn assume_selinux(&self) {
        self.runtime.selinux.store(true, Ordering::Relaxed);
    }

    /// Returns a raw client for queries that the runtime does not offer.
    pub async fn client(&self) -> Client {
        self.runtime.client().await.unwrap()
    }

    /// Builds an image that contains `text`, pushes it to a repository of a test registry and
    /// removes it from the engine.
    pub async fn publish(&self, repository: &str, text: &str) {
        let busybox = std::fs::read(BUSYBOX).unwrap();
        let files = scratch(&[("/bin/busybox", &busybox), ("/bin/sh", &busybox), ("/text", text.as_bytes())]).unwrap();
        self.runtime.import_files(repository, "1", files).await.unwrap();
        let credentials = DockerCredentials {
            username: Some("user".into()),
            password: Some(PASSWORD.into()),
            ..DockerCredentials::default()
        };
        let client = self.client().await;
        let options = PushImageOptionsBuilder::new().tag("1").build();
        let mut progress = client.push_image(repository, Some(options), Some(credentials)).boxed();
        while let Some(step) = progress.next().await {
            step.unwrap();
        }
        client.remove_image(&format!("{repository}:1"), None::<RemoveImageOptions>, None).await.unwrap();
    }

    /// Starts a container that belongs to no cluster, and returns its ID. The caller removes it.
    pub async fn start_foreign_container(&self) -> String {
        let client = self.client().await;
        let body = ContainerCreateBody {
            image: Some(self.image.clone()),
            entrypoint: Some(vec!["/bin/busybox".into(), "sleep".into(), "600".into()]),
            ..ContainerCreateBody::default()
        };
        let id = client.create_container(None, body).await.unwrap().id;
        client.start_container(&id, None).await.unwrap();
        id
    }
}

impl Drop for TestEngine {
    fn drop(&mut self) {
        let (config, image) = (self.config.clone(), self.image.clone());
        // Clean up on a separate thread, because the test's own runtime may be unwinding after a
        // failure.
        let cleared = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let docker = docker(config.clone());
                for container in docker.list().await.unwrap() {
                    docker.remove(&container.id).await.unwrap();
                }
                for uid in docker.pods_with_volumes().await.unwrap() {
                    docker.unmount(&uid).await.unwrap();
                }
                docker.remove_sandbox_probe().await.unwrap();
                docker.release_network().await.unwrap();
                let client = docker.client().await.unwrap();
                // Attempt both removals, even if the test never created the network.
                let network = client.remove_network(&config.network).await;
                client.remove_image(&image, None::<RemoveImageOptions>, None).await.unwrap();
                network.unwrap();
            });
        });
        let cleared = cleared.join();
        assert!(cleared.is_ok() || std::thread::panicking(), "failed to clean up the test's Docker resources");
    }
}
