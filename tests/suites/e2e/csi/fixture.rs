//! A member and a worker with the test driver, and the observations of the CSI test.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::Value;

use super::{
    api::{Api, text},
    sidecars::{DRIVER, Sidecars},
};
use crate::workers::demote;

pub(super) const MEMBER: &str = "n1";
pub(super) const WORKER: &str = "n2";

/// If the test fails, dropping this prints the cluster's state and the driver's log.
pub(super) struct Fixture {
    pub(super) cluster: DevCluster,
    pub(super) api: Api,
    /// The driver's storage system.
    pub(super) storage: PathBuf,
    sidecars: RefCell<Sidecars>,
    started: Instant,
}

impl Fixture {
    /// Creates the hosts, and waits until the driver is registered on both.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn start() -> Self {
        let started = now();
        let cluster = DevCluster::without_hosts();
        let _ = cluster.run_ok("dev up --nodes 2");
        demote(&cluster, WORKER);
        let archive = cluster.directory().join("csi.tar");
        let mut build = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/csi/image"));
        build.arg(env!("CARGO_BIN_EXE_csi-test-driver")).arg(&archive);
        let _ = CommandOutput::capture(&mut build, b"").expect_success();
        let _ = cluster.run_ok(&format!("dev load {}", archive.display()));

        let api = Api::new(&cluster);
        let storage = cluster.directory().join("storage");
        let sidecars = RefCell::new(Sidecars::new(api.clone(), &storage));
        let manifest = include_str!("driver.yaml").replace("STORAGE_DIRECTORY", storage.to_str().unwrap());
        let fixture = Self { cluster, api, storage, sidecars, started };
        fixture.cluster.apply(&manifest);
        for host in [MEMBER, WORKER] {
            let driver = fixture.wait(&format!("the driver to register on {host}"), || {
                let csi_node = fixture.api.get(&format!("/apis/storage.k8s.io/v1/csinodes/{host}"))?;
                let driver = &csi_node["spec"]["drivers"][0];
                ensure(driver["name"] == DRIVER, csi_node.to_string()).map(|()| driver.clone())
            });
            assert_eq!(driver["allocatable"]["count"], 16, "the CSINode must have the driver's limit");
        }
        fixture
    }

    /// Waits for a condition, and runs the sidecars meanwhile.
    pub(super) fn wait<T>(&self, description: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
        println!("{}: waiting for {description}", format_elapsed(self.started));
        wait_for(description, WAIT_TIMEOUT, || {
            self.sidecars.borrow_mut().reconcile().map_err(|error| format!("a sidecar has failed: {error}"))?;
            check()
        })
    }

    /// Runs `quorate`, which must succeed.
    pub(super) fn run(&self, args: &str) {
        let _ = self.cluster.run_ok(args);
    }

    pub(super) fn pod(&self, name: &str) -> Result<Value, String> {
        self.api.get(&format!("/api/v1/namespaces/default/pods/{name}"))
    }

    pub(super) fn wait_for_ready_pod(&self, name: &str, host: &str) -> Value {
        self.wait(&format!("the pod {name} to be ready on {host}"), || {
            let pod = self.pod(name)?;
            let is_ready = pod["status"]["containerStatuses"][0]["ready"] == true;
            ensure(is_ready && pod["spec"]["nodeName"] == host, pod["status"].to_string()).map(|()| pod)
        })
    }

    /// Waits until a pod has an event whose message contains `words`.
    pub(super) fn wait_for_event(&self, pod: &Value, words: &str) {
        self.wait(&format!("an event of {} with `{words}`", text(&pod["metadata"]["name"])), || {
            let events = self.api.list("/api/v1/namespaces/default/events")?;
            let own = events.iter().filter(|event| event["involvedObject"]["uid"] == pod["metadata"]["uid"]);
            let messages: Vec<&str> = own.map(|event| text(&event["message"])).collect();
            ensure(messages.iter().any(|message| message.contains(words)), format!("{messages:#?}"))
        });
    }

    /// Waits until an idempotent script succeeds in a pod and prints `expected`.
    pub(super) fn wait_for_output(&self, pod: &str, script: &str, expected: &str) {
        self.wait(&format!("`{script}` to print {expected:?} in {pod}"), || {
            let mut command = self.cluster.command(&format!("exec {pod} -- sh -ec"));
            let output = CommandOutput::capture(command.arg(script), b"");
            ensure(output.code == Some(0) && output.stdout == expected, output.to_string())
        });
    }

    /// Returns the mount points in a host's kubelet directory.
    pub(super) fn mounts(&self, host: &str) -> BTreeSet<String> {
        let table = self.cluster.exec_on(host, "cat /proc/mounts").expect_success();
        let points = table.lines().filter_map(|line| line.split(' ').nth(1));
        points.filter(|point| point.starts_with("/var/lib/kubelet/")).map(str::to_owned).collect()
    }

    /// Returns the entries of the driver's log, oldest first.
    pub(super) fn calls(&self) -> Vec<Value> {
        // The last line may be incomplete.
        self.driver_log().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Returns the first call that publishes an inline volume of a pod.
    pub(super) fn inline_call(&self, pod: &str) -> Result<Value, String> {
        let found = self.calls().into_iter().find(|call| {
            let context = &call["context"];
            context["csi.storage.k8s.io/pod.name"] == pod && context["csi.storage.k8s.io/ephemeral"] == "true"
        });
        found.ok_or_else(|| format!("the driver has published no inline volume of {pod}"))
    }

    /// Returns what the attacher has done with a volume.
    pub(super) fn attach_history(&self, handle: &str) -> Vec<String> {
        self.sidecars.borrow().history.get(handle).cloned().unwrap_or_default()
    }

    fn driver_log(&self) -> String {
        // The first call for a volume creates the file.
        fs::read_to_string(self.storage.join("calls.log")).unwrap_or_default()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for args in [
            "get nodes,pods,pvc,pv,volumeattachments -A -o wide",
            "get events -A",
            "logs -n kube-system -l app=driver --prefix --tail 100",
        ] {
            println!("{}\n", self.cluster.run(&format!("{args} --request-timeout 5s")));
        }
        println!("calls to the driver:\n{}", self.driver_log());
        println!("steps of the attacher: {:#?}", self.sidecars.borrow().history);
    }
}
