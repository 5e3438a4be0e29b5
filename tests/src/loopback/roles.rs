//! Workers, witnesses and credentials in a [`LoopbackCluster`].

use quorate_mesh::Identity;
use quorate_proto::rpc::cluster_status::{ClusterHealth, KeyStatus};

use super::{LoopbackCluster, WAIT_TIMEOUT};
use crate::{
    e2e::wait::{ensure, wait_for},
    file_search::KnownSecret,
    launch,
    stores::process::Process,
};

impl LoopbackCluster {
    /// Joins a worker through `member`, and waits until it is Ready.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn join_worker(&mut self, member: &str, name: &str) {
        let token = self.wait_for_output(member, "token create --worker", |token| token.starts_with("QRT1"));
        self.start(name, Some(token.trim()));
        self.wait_until_ready(member, name);
    }

    /// Joins a witness through `member`, and waits until it is Ready.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn join_witness(&mut self, member: &str, name: &str) {
        let token = self.token(member);
        self.start_with(name, &["join", &token, "--witness"]);
        self.wait_until_ready(member, name);
    }

    /// Starts a daemon that does not simulate pods, and whose Docker socket does not exist. It serves
    /// the machine's socket in `/run`, so the test must run in a sandbox.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn start_without_engine(&mut self, name: &str, verb: &[&str]) {
        let port = self.port(name);
        let mut command = launch::daemon_without_runtime(self.directory(), name, port, verb, &self.launch).unwrap();
        command.args(["--docker", &format!("unix://{}", self.directory().join("missing.sock").display())]);
        command.arg("--kubelet-dir").arg(self.directory().join(format!("{name}-kubelet")));
        self.running.insert(name.to_owned(), Process::start(&mut command).unwrap());
    }

    /// Waits until `member` lists the node `name` as Ready.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_until_ready(&self, member: &str, name: &str) {
        wait_for(&format!("{name} to be Ready"), WAIT_TIMEOUT, || {
            let output = self.run_on(member, &format!("get node {name}"));
            ensure(output.stdout.contains(" Ready "), format!("{output}\n{}", self.read_log(name)))
        });
    }

    /// Waits until a daemon's log has a line that contains all of `words`.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_log(&self, name: &str, words: &[&str]) {
        wait_for(&format!("{name} to log {words:?}"), WAIT_TIMEOUT, || {
            let log = self.read_log(name);
            ensure(log.lines().any(|line| words.iter().all(|word| line.contains(word))), &log)
        });
    }

    /// Creates a pod that needs `secret` on `node`, and waits until it runs. Unlike a Ready condition,
    /// which may predate a restart, this proves that the node receives objects and reports status.
    ///
    /// # Panics
    /// If the pod does not run in time.
    pub fn run_pod(&self, member: &str, pod: &str, node: &str, secret: &KnownSecret) {
        let manifest = format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {pod}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  terminationGracePeriodSeconds: 1
  containers: [{{name: web, image: web, envFrom: [{{secretRef: {{name: {}}}}}]}}]
",
            secret.name
        );
        self.apply(member, pod, &manifest);
        wait_for(&format!("{pod} to run on {node}"), WAIT_TIMEOUT, || {
            let output = self.run_on(member, &format!("get pod {pod} -o yaml"));
            ensure(output.stdout.contains("phase: Running"), format!("{output}\n{}", self.read_log(node)))
        });
    }

    /// Waits until `member` serves the value of `secret`.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_secret(&self, member: &str, secret: &KnownSecret) {
        self.wait_for_output(member, &format!("get secret {} -o yaml", secret.name), |yaml| {
            yaml.contains(secret.base64)
        });
    }

    /// Polls `quorate status` on `member` until `select` returns a value.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_health<T>(&self, member: &str, select: impl Fn(ClusterHealth) -> Option<T>) -> T {
        wait_for(&format!("the expected status on {member}"), WAIT_TIMEOUT, || {
            let output = self.run_on(member, "status -o json");
            let selected = serde_json::from_str(&output.stdout).ok().and_then(&select);
            selected.ok_or_else(|| format!("{output}\n{}", self.read_log(member)))
        })
    }

    /// Waits until the state of the cluster's keys satisfies `predicate`, and returns it.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_keys(&self, member: &str, predicate: impl Fn(&KeyStatus) -> bool) -> KeyStatus {
        self.wait_for_health(member, |health| health.keys.filter(&predicate))
    }

    /// Loads a node's key and certificate from its data directory.
    ///
    /// # Panics
    /// If the node has none.
    #[must_use]
    pub fn identity(&self, name: &str) -> Identity {
        Identity::load(&self.data_dir(name)).unwrap()
    }
}
