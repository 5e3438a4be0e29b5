//! The three `quorate dev` hosts of one subject.
//!
//! The Quorate daemons also run while Swarm is measured, but have no pods.
//!
//! Invariant: the hosts are removed on drop, however the benchmark ends. A pre-existing cluster is
//! never modified.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::{
    e2e::{
        cluster::HOSTS,
        images,
        machine::{DEV_STATE_DIR, cluster_resources},
        wait::sleep_for,
    },
    error::BoxError,
    launch::{self, LaunchOptions},
    progress::print_progress,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::{engine::DockerClient, plan::Subject};

/// The address of the first host's daemon.
pub(crate) const FIRST_ENDPOINT: &str = "10.99.0.1:7443";

/// Time allowed for an orchestrator's containers to be removed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(180);

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Number of attempts to remove the hosts. An interrupted command may hold their lock briefly.
const REMOVAL_ATTEMPTS: usize = 5;

/// The benchmark's hosts.
pub(crate) struct DevHosts {
    home: TempDir,
    pub(crate) subject: Subject,
}

/// PIDs of the measured processes on one host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostPids {
    pub(crate) daemon: u32,
    engine: Option<u32>,
}

impl HostPids {
    /// Returns the PID of the Docker Engine, which a native host lacks.
    pub(crate) fn engine(self) -> Result<u32, BoxError> {
        self.engine.ok_or_else(|| "a host has no Docker Engine".into())
    }
}

impl DevHosts {
    /// Creates the hosts and loads the image onto them.
    pub(crate) async fn up(subject: Subject) -> Result<Self, BoxError> {
        if Path::new(DEV_STATE_DIR).exists() || !cluster_resources().is_empty() {
            return Err(
                "a dev cluster already exists on this machine\n  hint: remove it with `quorate dev down`".into()
            );
        }
        let home = TempDir::with_prefix("bench-deploy-")?;
        let archive = images::hello(&home.path().join("images"));
        let hosts = Self { home, subject };
        hosts.start_all().await?;
        hosts.quorate(&format!("dev load {}", archive.display())).await?;
        let node: serde_json::Value = serde_json::from_str(&hosts.quorate("get node n1 -o json").await?)?;
        let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str();
        print_progress(&format!("   {}", runtime.unwrap_or("unknown runtime")));
        Ok(hosts)
    }

    /// Returns the directory that holds this cluster's contexts.
    pub(crate) fn directory(&self) -> &Path {
        self.home.path()
    }

    fn command(&self, args: &str) -> Result<Command, BoxError> {
        let mut command = launch::command(self.home.path(), &LaunchOptions::default())?;
        command.args(args.split(' ')).stdin(Stdio::null());
        Ok(command)
    }

    /// Runs `quorate` with space-separated arguments and returns its stdout.
    pub(crate) async fn quorate(&self, args: &str) -> Result<String, BoxError> {
        let mut command = tokio::process::Command::from(self.command(args)?);
        let output = command.kill_on_drop(true).output().await?;
        if !output.status.success() {
            return Err(format!("`quorate {args}`: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Starts any stopped hosts and waits until every node is a ready voter.
    pub(crate) async fn start_all(&self) -> Result<(), BoxError> {
        // Docker is the default, and release 0.2 has no option for it.
        let runtime = if self.subject == Subject::Native { " --runtime native" } else { "" };
        self.quorate(&format!("dev up --nodes 3{runtime}")).await.map(drop)
    }

    /// Kills everything on a host at once: the engine, all containers and the Quorate daemon.
    pub(crate) async fn kill(&self, host: &str) -> Result<(), BoxError> {
        self.quorate(&format!("dev kill {host}")).await.map(drop)
    }

    /// Returns the PIDs for each host.
    pub(crate) async fn processes(&self) -> Result<Vec<HostPids>, BoxError> {
        let table = self.quorate("dev status").await?;
        let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let headings = rows.next().unwrap_or_default();
        let rows = rows.filter(|row| row.first().is_some_and(|host| HOSTS.contains(host)));
        let cell = |row: &[&str], heading| {
            let column = headings.iter().position(|found| *found == heading)?;
            row.get(column)?.parse().ok()
        };
        let found = rows.map(|row| {
            let processes = HostPids { daemon: cell(&row, "DAEMON")?, engine: cell(&row, "ENGINE") };
            Some(processes)
        });
        found.collect::<Option<_>>().ok_or_else(|| format!("a host is not running:\n{table}").into())
    }

    /// Waits until no pod and no container is left.
    pub(crate) async fn wait_until_empty(&self) -> Result<(), BoxError> {
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        loop {
            let mut left = self.quorate("get pods -o name").await?.lines().filter(|line| line.contains('/')).count();
            if self.subject != Subject::Native {
                for host in HOSTS {
                    let containers = DockerClient::for_host(host).get("/containers/json?all=1").await?;
                    left += containers.as_array().map_or(0, Vec::len);
                }
            }
            if left == 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                let seconds = CLEANUP_TIMEOUT.as_secs();
                return Err(format!("{left} pods and containers are left after {seconds} s").into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Enables or disables request logging in the engines.
    pub(crate) async fn log_requests(&self, all: bool) -> Result<(), BoxError> {
        for (host, processes) in HOSTS.into_iter().zip(self.processes().await?) {
            fs::write(Path::new(DEV_STATE_DIR).join(host).join("docker.json"), format!("{{\"debug\":{all}}}\n"))?;
            kill(Pid::from_raw(i32::try_from(processes.engine()?)?), Signal::SIGHUP)?;
        }
        Ok(())
    }

    /// Returns the concatenated logs of all engines.
    pub(crate) fn engine_logs(&self) -> Result<String, BoxError> {
        let logs = HOSTS.map(|host| fs::read(Path::new(DEV_STATE_DIR).join(host).join("docker.log")));
        let logs: Result<Vec<_>, _> = logs.into_iter().collect();
        Ok(String::from_utf8_lossy(&logs?.concat()).into_owned())
    }
}

impl Drop for DevHosts {
    fn drop(&mut self) {
        print_progress("   removing the hosts");
        let mut last_error = String::new();
        for _ in 0..REMOVAL_ATTEMPTS {
            // Use a separate process group, so that a second Ctrl-C does not interrupt the cleanup.
            let removed = self.command("dev down").and_then(|mut command| Ok(command.process_group(0).output()?));
            match removed {
                Ok(output) if output.status.success() => return,
                Ok(output) => last_error = String::from_utf8_lossy(&output.stderr).into_owned(),
                Err(error) => last_error = error.to_string(),
            }
            sleep_for(POLL_INTERVAL);
        }
        print_progress(&format!("{last_error}\n  hint: remove the hosts with `quorate dev down`"));
    }
}
