//! Loopback test cluster: real daemons with real RocksDB and files, and simulated pods.
//!
//! Tests observe only the binary's output and the files that it creates.
//!
//! Invariant: no process outlives its test.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    launch::{self, LaunchOptions},
    stores::process::Process,
};

mod delay_proxy;
mod roles;

use self::delay_proxy::DelayProxy;

/// Timeout for waits, sufficient for a heavily loaded machine. Only a failing test waits this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Named daemons on this machine, each on its own port.
pub struct LoopbackCluster {
    // Declared first, so that the daemons are killed before their directory is removed.
    running: BTreeMap<String, Process>,
    directory: TempDir,
    ports: BTreeMap<String, u16>,
    /// Delay proxies of the daemons that have added latency.
    proxies: BTreeMap<String, DelayProxy>,
    launch: LaunchOptions,
}

impl LoopbackCluster {
    /// Creates a cluster without daemons.
    ///
    /// # Panics
    /// If the temporary directory cannot be created.
    #[must_use]
    pub fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            running: BTreeMap::new(),
            ports: BTreeMap::new(),
            proxies: BTreeMap::new(),
            launch: LaunchOptions::default(),
        }
    }

    /// Returns a temporary directory that is removed with the cluster.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the data directory of a daemon.
    #[must_use]
    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Sets environment variables for all later daemons and commands.
    pub fn set_environment(&mut self, environment: Vec<(String, String)>) {
        self.launch.environment = environment;
    }

    fn command(&self) -> Command {
        launch::command(self.directory.path(), &self.launch).unwrap()
    }

    /// Starts a daemon: `up`, or `join` with a token.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn start(&mut self, name: &str, token: Option<&str>) {
        match token {
            Some(token) => self.start_with(name, &["join", token]),
            None => self.start_with(name, &["up"]),
        }
    }

    /// Starts a daemon with the given subcommand and arguments.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn start_with(&mut self, name: &str, verb: &[&str]) {
        let port = self.port(name);
        let mut command = launch::daemon(self.directory.path(), name, port, verb, &self.launch).unwrap();
        if let Some(proxy) = self.proxies.get(name) {
            command.args(["--advertise", &proxy.address.to_string()]);
        }
        self.running.insert(name.to_owned(), Process::start(&mut command).unwrap());
    }

    fn port(&mut self, name: &str) -> u16 {
        let free = || launch::free_ports::<1>().unwrap()[0];
        *self.ports.entry(name.to_owned()).or_insert_with(free)
    }

    /// Adds a round-trip time between a daemon and all others. Call this before starting the
    /// daemon.
    pub fn add_latency(&mut self, name: &str, round_trip: Duration) {
        let proxy = DelayProxy::start(([127, 0, 0, 1], self.port(name)).into(), round_trip);
        self.proxies.insert(name.to_owned(), proxy);
    }

    /// Returns the listen address of a daemon.
    ///
    /// # Panics
    /// If it was never started.
    #[must_use]
    pub fn address(&self, name: &str) -> String {
        format!("127.0.0.1:{}", self.ports[name])
    }

    /// Makes a stopped daemon listen on a different port after its next start.
    pub fn change_port(&mut self, name: &str) {
        self.ports.remove(name);
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.log"))
    }

    /// Returns the contents of a daemon's log.
    #[must_use]
    pub fn read_log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap_or_default()
    }

    /// Kills a daemon with `SIGKILL`.
    ///
    /// # Panics
    /// If it is not running.
    pub fn kill(&mut self, name: &str) {
        self.running.remove(name).unwrap().kill().unwrap();
    }

    /// Shuts a daemon down gracefully.
    ///
    /// # Panics
    /// If it is not running or exits with an error.
    pub fn stop(&mut self, name: &str) {
        self.stop_with(name, Signal::SIGTERM);
    }

    /// Sends a daemon a signal that makes it exit, and waits for that.
    ///
    /// # Panics
    /// If it is not running or exits with an error.
    pub fn stop_with(&mut self, name: &str, signal: Signal) {
        self.signal(name, signal);
        self.wait_for_exit(name);
    }

    /// Waits until a daemon has exited with code 0.
    ///
    /// # Panics
    /// If it is not running, keeps running or exits with an error.
    pub fn wait_for_exit(&mut self, name: &str) {
        assert!(self.wait_for_exit_status(name).success(), "{}", self.read_log(name));
    }

    /// Waits until a daemon has exited with an error, and returns its log.
    ///
    /// # Panics
    /// If it is not running, keeps running or exits with code 0.
    pub fn wait_for_failure(&mut self, name: &str) -> String {
        assert!(!self.wait_for_exit_status(name).success(), "{}", self.read_log(name));
        self.read_log(name)
    }

    /// Starts the daemons again that have died, as systemd would. Returns their number.
    ///
    /// # Panics
    /// If one cannot be started.
    pub fn restart_dead(&mut self) -> usize {
        let has_died = |_: &String, process: &mut Process| process.try_wait().unwrap().is_some();
        let dead: Vec<String> = self.running.extract_if(.., has_died).map(|(name, _)| name).collect();
        for name in &dead {
            self.start(name, None);
        }
        dead.len()
    }

    fn wait_for_exit_status(&mut self, name: &str) -> ExitStatus {
        let mut process = self.running.remove(name).unwrap();
        wait_for(&format!("{name} to exit"), WAIT_TIMEOUT, || {
            process.try_wait().unwrap().ok_or_else(|| self.read_log(name))
        })
    }

    /// Suspends a daemon until [`Self::thaw`], which makes it appear unreachable.
    ///
    /// # Panics
    /// If it is not running.
    pub fn freeze(&self, name: &str) {
        self.signal(name, Signal::SIGSTOP);
    }

    /// Resumes a suspended daemon.
    ///
    /// # Panics
    /// If it is not running.
    pub fn thaw(&self, name: &str) {
        self.signal(name, Signal::SIGCONT);
    }

    fn signal(&self, name: &str, signal: Signal) {
        self.running[name].signal(signal).unwrap();
    }

    /// Runs a CLI command against `node`.
    #[must_use]
    pub fn run_on(&self, node: &str, line: &str) -> CommandOutput {
        self.run_with_stdin(node, line, "")
    }

    /// Runs a CLI command against `node` with `input` on stdin.
    #[must_use]
    pub fn run_with_stdin(&self, node: &str, line: &str, input: &str) -> CommandOutput {
        let socket = format!("unix://{}", self.data_dir(node).join("api.sock").display());
        CommandOutput::capture(self.command().args(["--endpoint", &socket]).args(line.split(' ')), input.as_bytes())
    }

    /// Runs a CLI command without an `--endpoint`.
    #[must_use]
    pub fn run(&self, arguments: &[&str]) -> CommandOutput {
        CommandOutput::capture(self.command().args(arguments), b"")
    }

    /// Repeats a command against `node` until it succeeds and its stdout satisfies `predicate`.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_output(&self, node: &str, line: &str, predicate: impl Fn(&str) -> bool) -> String {
        wait_for(&format!("`{line}` on {node}"), WAIT_TIMEOUT, || {
            let output = self.run_on(node, line);
            ensure(output.code == Some(0) && predicate(&output.stdout), format!("{output}\n{}", self.read_log(node)))?;
            Ok(output.stdout)
        })
    }

    /// Creates a join token with five uses.
    ///
    /// # Panics
    /// If no token is created in time.
    #[must_use]
    pub fn token(&self, node: &str) -> String {
        self.wait_for_output(node, "token create --uses 5", |token| token.starts_with("QRT1")).trim().to_owned()
    }

    /// Bootstraps a cluster of three voters.
    ///
    /// # Panics
    /// If the cluster does not come up.
    pub fn bootstrap(&mut self) {
        self.start("n1", None);
        let token = self.token("n1");
        self.start("n2", Some(&token));
        self.start("n3", Some(&token));
        self.wait_for_voters("n1", 3);
    }

    /// Waits until the cluster has exactly `count` members and all are voters.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_voters(&self, node: &str, count: usize) {
        self.wait_for_output(node, "status", |status| {
            let members = status.lines().skip_while(|line| !line.starts_with("NAME")).skip(1);
            let roles = members.map(|line| line.split_whitespace().nth(1).unwrap_or_default());
            let votes: Vec<_> =
                roles.map(|role| matches!(role.trim_end_matches(",witness"), "leader" | "voter")).collect();
            votes.len() == count && votes.iter().all(|votes| *votes)
        });
    }

    /// Applies a manifest through `node`.
    ///
    /// # Panics
    /// If it is not accepted in time.
    pub fn apply(&self, node: &str, name: &str, manifest: &str) {
        let file = self.directory.path().join(format!("{name}.yaml"));
        fs::write(&file, manifest).unwrap();
        let _ = self.wait_for_output(node, &format!("apply -f {}", file.display()), |_| true);
    }
}

impl Default for LoopbackCluster {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns a ConfigMap with `greeting: hello`.
#[must_use]
pub fn config_map(name: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  greeting: hello\n")
}
