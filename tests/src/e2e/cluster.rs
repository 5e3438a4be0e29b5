//! Three-host test cluster, driven through the CLI.
//!
//! The cluster has its own home directory, so the developer's contexts are not modified.
//!
//! Invariant: the cluster is removed on drop, even after a failure.

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use serde_json::Value;
use tempfile::TempDir;

use super::{
    images,
    machine::{DEV_STATE_DIR, MachineGuard},
    output::CommandOutput,
    wait::{ensure, sleep_for, wait_for},
};

/// Names of the cluster's hosts.
pub const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

/// The Docker Engine of the host n1, as a value of `DOCKER_HOST`.
pub const N1_ENGINE: &str = "unix:///var/lib/quorate-dev/n1/docker.sock";

/// Default timeout for waits. A wait with its own bound is a timing assertion.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Environment variable with the `--runtime` of the hosts, for the tests that do not choose one.
const RUNTIME_ENV_VAR: &str = "QUORATE_TEST_RUNTIME";

/// The runtime without [`RUNTIME_ENV_VAR`]. Its hosts start faster than Docker's, and need less CPU.
const DEFAULT_RUNTIME: &str = "native";

/// Time without writes after which a cluster counts as settled.
const SETTLE_PERIOD: Duration = Duration::from_secs(2);

/// Time that a daemon may run when it is expected to fail at startup, in seconds.
const STARTUP_FAILURE_TIMEOUT_SECS: u32 = 30;

/// A `quorate dev` cluster of up to three hosts.
#[derive(Debug)]
pub struct DevCluster {
    home: TempDir,
    machine: MachineGuard,
    /// The `--runtime` of new hosts. Without one they use Docker, also with the releases that lack
    /// that flag.
    runtimes: Option<String>,
}

impl DevCluster {
    /// Runs later commands, and the daemons that they start, with another `quorate` binary.
    pub fn use_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.machine.binary);
    }

    /// Creates the hosts and waits until each is a ready voter.
    ///
    /// # Panics
    /// If the cluster does not come up.
    #[must_use]
    pub fn up() -> Self {
        Self::without_hosts().with_three_hosts()
    }

    /// Creates a cluster whose only host is n1.
    ///
    /// # Panics
    /// If the cluster does not come up.
    #[must_use]
    pub fn single_node() -> Self {
        Self::without_hosts().with_one_host()
    }

    /// Creates a handle without any hosts, for a test that works with either runtime.
    ///
    /// # Panics
    /// If this machine cannot run dev hosts.
    #[must_use]
    pub fn without_hosts() -> Self {
        let chosen = env::var(RUNTIME_ENV_VAR).ok().filter(|runtimes| !runtimes.is_empty());
        Self::new(Some(chosen.unwrap_or_else(|| DEFAULT_RUNTIME.to_owned())))
    }

    /// Creates a handle without any hosts, for a test that needs their Docker Engines.
    ///
    /// # Panics
    /// If this machine cannot run dev hosts.
    #[must_use]
    pub fn on_docker() -> Self {
        Self::new(None)
    }

    /// Creates a handle without any hosts, for a test that needs the native runtime.
    ///
    /// # Panics
    /// If this machine cannot run dev hosts.
    #[must_use]
    pub fn on_native() -> Self {
        Self::new(Some("native".to_owned()))
    }

    fn new(runtimes: Option<String>) -> Self {
        let machine = MachineGuard::acquire();
        machine.ensure_no_cluster();
        Self { home: tempfile::tempdir().unwrap(), machine, runtimes }
    }

    /// Creates the hosts and waits until each is a ready voter.
    ///
    /// # Panics
    /// If the cluster does not come up.
    #[must_use]
    pub fn with_three_hosts(self) -> Self {
        self.create_hosts();
        self
    }

    /// Creates the host n1.
    ///
    /// # Panics
    /// If the cluster does not come up.
    #[must_use]
    pub fn with_one_host(self) -> Self {
        let _ = self.run_ok("dev up --nodes 1");
        self
    }

    /// Creates any missing hosts, then checks that each node responds and is a ready voter.
    ///
    /// # Panics
    /// If `dev up` or the check fails.
    pub fn create_hosts(&self) {
        let _ = self.run_ok("dev up --nodes 3");
        for number in 1..=HOSTS.len() {
            let flags = format!("--endpoint 10.99.0.{number}:7443 --request-timeout 5s");
            self.check_all_voters(&flags).and_then(|()| self.check_all_ready(&flags)).unwrap();
        }
    }

    /// Returns a temporary directory that is removed with the cluster.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.home.path()
    }

    /// Builds a `quorate` command with an isolated environment.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn command(&self, args: &str) -> Command {
        let mut command = Command::new(&self.machine.binary);
        command.args(args.split_whitespace());
        command.args(self.runtimes.as_deref().and_then(|runtimes| runtime_flag(runtimes, args)));
        self.isolate(command)
    }

    /// Gives a command the cluster's home directory, and none of the developer's settings.
    #[must_use]
    pub fn isolate(&self, mut command: Command) -> Command {
        command.env("HOME", self.home.path()).current_dir(self.home.path());
        for variable in ["QUORATE_CONTEXT", "QUORATE_TOKEN", "QUORATE_LOG", "XDG_CONFIG_HOME", "XDG_STATE_HOME"] {
            command.env_remove(variable);
        }
        command
    }

    /// Starts a daemon that is expected to fail at startup, on `host` or on this machine. If it
    /// keeps running, it is terminated with exit code 124.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn start_expecting_failure(&self, host: Option<&str>, args: &str) -> CommandOutput {
        let binary = self.machine.binary.display();
        let args = format!("timeout {STARTUP_FAILURE_TIMEOUT_SECS} {binary} {args}");
        match host {
            Some(host) => self.exec_on(host, &args),
            None => {
                let mut command = Command::new("env");
                command.args(args.split_whitespace());
                CommandOutput::capture(&mut self.isolate(command), b"")
            }
        }
    }

    /// Runs `quorate` with space-separated arguments.
    #[must_use]
    pub fn run(&self, args: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.command(args), b"")
    }

    /// Runs `quorate` and returns its stdout.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn run_ok(&self, args: &str) -> String {
        self.run(args).expect_success()
    }

    /// Runs `quorate` with `input` on stdin.
    #[must_use]
    pub fn run_with_stdin(&self, args: &str, input: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.command(args), input.as_bytes())
    }

    /// Applies a manifest.
    ///
    /// # Panics
    /// If the manifest is rejected.
    pub fn apply(&self, manifest: &str) {
        let _ = self.run_with_stdin("apply -f -", manifest).expect_success();
    }

    /// Runs `quorate … -o json` and parses its output.
    ///
    /// # Errors
    /// Returns the command's output if it fails.
    ///
    /// # Panics
    /// If the output is not JSON.
    pub fn json(&self, args: &str) -> Result<Value, String> {
        let output = self.run(&format!("{args} -o json --request-timeout 5s"));
        if output.code == Some(0) { Ok(serde_json::from_str(&output.stdout).unwrap()) } else { Err(output.to_string()) }
    }

    /// Starts an additional daemon outside the hosts, logging to `log`. Dropping the result kills
    /// it.
    ///
    /// # Panics
    /// If the daemon cannot be started.
    #[must_use]
    pub fn spawn_extra_daemon(&self, args: &str, log: &Path) -> ExtraDaemon {
        let log = File::create(log).unwrap();
        let child = self.command(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        ExtraDaemon(child.unwrap())
    }

    /// Loads the image `shop/hello:1` onto every host.
    ///
    /// # Panics
    /// If the image cannot be built or loaded.
    pub fn load_images(&self) {
        let archive = images::hello(&self.home.path().join("images"));
        let _ = self.run_ok(&format!("dev load {}", archive.display()));
    }

    /// Loads the `guestbook` images onto every host.
    ///
    /// # Panics
    /// If the images cannot be built or loaded.
    pub fn load_guestbook_images(&self) {
        let archive = images::guestbook(self.home.path());
        let _ = self.run_ok(&format!("dev load {}", archive.display()));
    }

    /// Runs a command on a host.
    #[must_use]
    pub fn exec_on(&self, host: &str, args: &str) -> CommandOutput {
        self.run(&format!("dev exec {host} -- {args}"))
    }

    /// Returns the leader that `quorate status` reports.
    ///
    /// # Errors
    /// Returns the command's output if it names no leader.
    pub fn leader(&self) -> Result<String, String> {
        let output = self.run("status --request-timeout 5s");
        let leader = output.stdout.lines().find_map(|line| line.strip_prefix("Leader:")).map(str::trim);
        leader.filter(|leader| *leader != "none").map(str::to_owned).ok_or_else(|| output.to_string())
    }

    /// Returns the store's revision.
    ///
    /// # Panics
    /// If `quorate status` does not report it.
    #[must_use]
    pub fn revision(&self) -> u64 {
        let output = self.run_ok("cluster status");
        output.lines().find_map(|line| line.strip_prefix("Revision:")).unwrap().trim().parse().unwrap()
    }

    /// Dumps the objects that every release serves, with their statuses, and the join tokens. Node statuses and
    /// node events are omitted, because they change when a node is briefly slow on a loaded
    /// machine.
    ///
    /// # Panics
    /// If a command fails.
    #[must_use]
    pub fn dump_state(&self) -> String {
        let kinds: Vec<_> = quorate_objects::kinds::BASIC_KINDS.iter().map(|kind| &*kind.plural).collect();
        let kinds = kinds.join(",");
        let mut all: Value = serde_json::from_str(&self.run_ok(&format!("get {kinds} -A -o json"))).unwrap();
        let items = all["items"].as_array_mut().unwrap();
        items.retain(|item| item["involvedObject"]["kind"] != "Node");
        for node in items.iter_mut().filter(|item| item["kind"] == "Node") {
            node["status"].take();
            node["spec"]["taints"].take();
            node["metadata"]["resourceVersion"].take();
        }
        format!("{all:#}\n{}", self.run_ok("token list"))
    }

    /// Waits until the revision stops changing.
    ///
    /// # Panics
    /// If the cluster does not settle in time.
    pub fn settle(&self) {
        wait_for("the cluster to settle", WAIT_TIMEOUT, || {
            let before = self.revision();
            sleep_for(SETTLE_PERIOD);
            let after = self.revision();
            ensure(before == after, format!("revision {before}, then {after}"))
        });
    }

    /// Waits until all three nodes are ready voters, so that the cluster tolerates the loss of any
    /// one.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_voters(&self) {
        wait_for("three voters", WAIT_TIMEOUT, || self.check_all_voters("--request-timeout 5s"));
        wait_for("three ready nodes", WAIT_TIMEOUT, || self.check_all_ready("--request-timeout 5s"));
    }

    fn check_all_voters(&self, flags: &str) -> Result<(), String> {
        let output = self.run(&format!("status {flags}"));
        let voters: BTreeSet<_> = output
            .stdout
            .lines()
            .filter_map(|line| {
                let args: Vec<_> = line.split_whitespace().collect();
                matches!(args.get(1), Some(&("leader" | "voter"))).then(|| args[0].to_owned())
            })
            .collect();
        ensure(voters.iter().map(String::as_str).eq(HOSTS), output.to_string())
    }

    fn check_all_ready(&self, flags: &str) -> Result<(), String> {
        let output = self.run(&format!("get nodes {flags}"));
        let ready = output.stdout.lines().filter(|line| line.split_whitespace().nth(1) == Some("Ready")).count();
        ensure(ready == HOSTS.len(), output.to_string())
    }

    /// Returns the PID of a host's daemon, as shown by `quorate dev status`.
    ///
    /// # Panics
    /// If the daemon is not running.
    #[must_use]
    pub fn daemon_pid(&self, host: &str) -> i32 {
        self.status_column(host, "DAEMON").parse().unwrap()
    }

    /// Returns the PID of a host's Docker Engine.
    ///
    /// # Panics
    /// If the engine is not running.
    #[must_use]
    pub fn engine_pid(&self, host: &str) -> i32 {
        self.status_column(host, "ENGINE").parse().unwrap()
    }

    /// Returns one column of a host's row in `quorate dev status`.
    ///
    /// # Panics
    /// If there is no such host or column.
    #[must_use]
    pub fn status_column(&self, host: &str, column: &str) -> String {
        let table = self.run_ok("dev status");
        let mut lines = table.lines();
        let at = lines.next().unwrap().split_whitespace().position(|heading| heading == column).unwrap();
        let line = lines.find(|line| line.split_whitespace().next() == Some(host));
        line.unwrap().split_whitespace().nth(at).unwrap().to_owned()
    }

    /// Returns whether a host has a Docker Engine.
    #[must_use]
    pub fn has_docker(&self, host: &str) -> bool {
        self.data_dir(host).with_file_name("docker.json").exists()
    }

    /// Returns the data directory of a host's daemon.
    #[must_use]
    pub fn data_dir(&self, host: &str) -> PathBuf {
        Path::new(DEV_STATE_DIR).join(host).join("data")
    }
}

/// Returns the flag that selects `runtimes`, if the command creates a cluster and has no such flag.
fn runtime_flag(runtimes: &str, args: &str) -> Option<String> {
    let words: Vec<_> = args.split_whitespace().collect();
    let is_new = !Path::new(DEV_STATE_DIR).join("cluster.toml").exists();
    let has_choice = words.iter().any(|word| matches!(*word, "--runtime" | "--simulated"));
    if !words.starts_with(&["dev", "up"]) || !is_new || has_choice {
        return None;
    }
    let nodes = words.windows(2).find(|pair| pair[0] == "--nodes").map_or(HOSTS.len(), |pair| pair[1].parse().unwrap());
    Some(format!("--runtime={}", runtimes.split(',').take(nodes).collect::<Vec<_>>().join(",")))
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        let removed = self.command("dev down").output();
        // Do not mask the panic of a test that is already failing.
        if !thread::panicking() {
            let removed = removed.unwrap();
            assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
        }
    }
}

/// A daemon that runs outside the dev hosts and is killed on drop.
#[derive(Debug)]
pub struct ExtraDaemon(Child);

impl ExtraDaemon {
    /// Returns the exit status if the daemon has exited.
    ///
    /// # Panics
    /// If the process status cannot be read.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().unwrap()
    }
}

impl Drop for ExtraDaemon {
    fn drop(&mut self) {
        let killed = self.0.kill().and_then(|()| self.0.wait());
        if !thread::panicking() {
            killed.unwrap();
        }
    }
}
