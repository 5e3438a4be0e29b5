//! The three `quorate dev` hosts on which both orchestrators run.
//!
//! Quorate and Swarm use the same hosts and engines. The Quorate daemons run throughout, but have
//! no pods while Swarm is measured.
//!
//! Invariant: the hosts are removed on drop, however the benchmark ends. A pre-existing cluster is
//! never modified.

use std::{
    fs,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_bench::measure::machine;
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

use crate::engine::DockerClient;

/// Time allowed for an orchestrator's containers to be removed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(180);

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Number of attempts to remove the hosts. An interrupted command may hold their lock briefly.
const REMOVAL_ATTEMPTS: usize = 5;

/// The benchmark's hosts.
pub(crate) struct DevHosts {
    home: TempDir,
    /// ID of the image that all replicas run. Using the ID avoids registry requests.
    pub(crate) image: String,
}

/// PIDs of the measured processes on one host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostPids {
    pub(crate) daemon: u32,
    pub(crate) engine: u32,
}

/// Cumulative CPU time of the machine, and the hosts' share of it.
pub(crate) struct CpuSample {
    machine: machine::MachineSample,
    hosts: Duration,
}

impl DevHosts {
    /// Creates the hosts and loads the image onto them.
    pub(crate) async fn up() -> Result<Self, BoxError> {
        if Path::new(DEV_STATE_DIR).exists() || !cluster_resources().is_empty() {
            return Err(
                "a dev cluster already exists on this machine\n  hint: remove it with `quorate dev down`".into()
            );
        }
        let home = TempDir::with_prefix("bench-deploy-")?;
        let archive = images::hello(&home.path().join("images"));
        let mut hosts = Self { home, image: String::new() };
        hosts.start_all().await?;
        hosts.quorate(&format!("dev load {}", archive.display())).await?;
        let image = DockerClient::for_host(HOSTS[0]).get("/images/shop/hello:1/json").await?;
        image["Id"].as_str().ok_or("the image was not loaded")?.clone_into(&mut hosts.image);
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
        self.quorate("dev up --nodes 3").await.map(drop)
    }

    /// Kills everything on a host at once: the engine, all containers and the Quorate daemon.
    pub(crate) async fn kill(&self, host: &str) -> Result<(), BoxError> {
        self.quorate(&format!("dev kill {host}")).await.map(drop)
    }

    /// Power-cycles all hosts, so that no engine retains state from earlier runs.
    pub(crate) async fn restart_all(&self) -> Result<(), BoxError> {
        for host in HOSTS {
            self.kill(host).await?;
        }
        self.start_all().await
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
            let processes = HostPids { daemon: cell(&row, "DAEMON")?, engine: cell(&row, "ENGINE")? };
            Some(processes)
        });
        found.collect::<Option<_>>().ok_or_else(|| format!("a host is not running:\n{table}").into())
    }

    /// Waits until no engine has any container.
    pub(crate) async fn wait_until_empty(&self) -> Result<(), BoxError> {
        let started = Instant::now();
        for host in HOSTS {
            loop {
                let containers = DockerClient::for_host(host).get("/containers/json?all=1").await?;
                match containers.as_array().map_or(0, Vec::len) {
                    0 => break,
                    left if started.elapsed() > CLEANUP_TIMEOUT => {
                        return Err(format!(
                            "{left} containers are still on {host} after {} s",
                            CLEANUP_TIMEOUT.as_secs()
                        )
                        .into());
                    }
                    _ => sleep(POLL_INTERVAL).await,
                }
            }
        }
        Ok(())
    }

    /// Enables or disables request logging in the engines.
    pub(crate) async fn log_requests(&self, all: bool) -> Result<(), BoxError> {
        for (host, processes) in HOSTS.into_iter().zip(self.processes().await?) {
            fs::write(Path::new(DEV_STATE_DIR).join(host).join("docker.json"), format!("{{\"debug\":{all}}}\n"))?;
            kill(Pid::from_raw(i32::try_from(processes.engine)?), Signal::SIGHUP)?;
        }
        Ok(())
    }

    /// Returns the concatenated logs of all engines.
    pub(crate) fn engine_logs(&self) -> Result<String, BoxError> {
        let logs = HOSTS.map(|host| fs::read(Path::new(DEV_STATE_DIR).join(host).join("docker.log")));
        let logs: Result<Vec<_>, _> = logs.into_iter().collect();
        Ok(String::from_utf8_lossy(&logs?.concat()).into_owned())
    }

    /// Samples the cumulative CPU time.
    pub(crate) async fn sample_cpu(&self) -> Result<CpuSample, BoxError> {
        let mut hosts = Duration::ZERO;
        for processes in self.processes().await? {
            hosts += machine::cpu_with_children(&pids_in_same_namespace(processes.engine)?)?;
        }
        Ok(CpuSample { machine: machine::sample_machine()?, hosts })
    }

    /// Returns the hosts' CPU time since `since`, and the fraction of the machine that other
    /// processes used.
    pub(crate) async fn cpu_used_since(&self, since: &CpuSample) -> Result<(Duration, f64), BoxError> {
        let hosts = self.sample_cpu().await?.hosts.saturating_sub(since.hosts);
        Ok((hosts, since.machine.background_load(hosts)?))
    }
}

/// Returns the processes in the same PID namespace as `pid`. Containers have their own namespaces,
/// and their CPU time is added to the process that reaps them.
fn pids_in_same_namespace(pid: u32) -> Result<Vec<u32>, BoxError> {
    let namespace = |pid: u32| fs::metadata(format!("/proc/{pid}/ns/pid")).map(|metadata| metadata.ino());
    let home = namespace(pid)?;
    let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(|pid| namespace(*pid).is_ok_and(|found| found == home)).collect())
}

impl Drop for DevHosts {
    fn drop(&mut self) {
        print_progress("Removing the hosts ...");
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
