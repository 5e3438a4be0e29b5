//! The three hosts of `quorate dev`, and what runs on them on either side's account.
//!
//! Both sides have the same hosts and engines. Our daemons run all the time, and have no pods while the other side is measured.
//!
//! Invariant: the hosts are removed when they go out of scope, however the benchmark ends; a cluster that somebody else made is left alone.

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
        machine::{STATE, traces},
        wait::pass,
    },
    progress::tell,
    stores::{
        Failure,
        quorate::{self, Launch},
    },
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::engine::Engine;

/// How long what one side left may take to be gone.
const GONE: Duration = Duration::from_secs(180);

/// How often to look.
const LOOK: Duration = Duration::from_millis(200);

/// How often the removal of the hosts is tried: a command that was interrupted may hold them for a moment.
const REMOVALS: usize = 5;

/// The hosts.
pub(crate) struct Hosts {
    home: TempDir,
    /// The image of all replicas, by its id: no engine asks a registry for it.
    pub(crate) image: String,
}

/// Processes of a host that are looked at.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Processes {
    pub(crate) daemon: u32,
    pub(crate) engine: u32,
}

/// What the machine has done until now, and the hosts' share of it.
pub(crate) struct Busy {
    machine: machine::Machine,
    hosts: Duration,
}

impl Hosts {
    /// Makes them, and gives them the image.
    pub(crate) async fn up() -> Result<Self, Failure> {
        if Path::new(STATE).exists() || !traces().is_empty() {
            return Err("there is a cluster on this machine already\n  hint: `quorate dev down` removes it".into());
        }
        let home = TempDir::with_prefix("bench-deploy-")?;
        let archive = images::hello(&home.path().join("images"));
        let mut hosts = Self { home, image: String::new() };
        hosts.mend().await?;
        hosts.quorate(&format!("dev load {}", archive.display())).await?;
        let image = Engine::of(HOSTS[0]).get("/images/shop/hello:1/json").await?;
        image["Id"].as_str().ok_or("the image was not loaded")?.clone_into(&mut hosts.image);
        Ok(hosts)
    }

    /// Where this cluster's contexts are.
    pub(crate) fn directory(&self) -> &Path {
        self.home.path()
    }

    fn command(&self, words: &str) -> Result<Command, Failure> {
        let mut command = quorate::command(self.home.path(), &Launch::default())?;
        command.args(words.split(' ')).stdin(Stdio::null());
        Ok(command)
    }

    /// Runs `quorate` with words separated by spaces; what it printed.
    pub(crate) async fn quorate(&self, words: &str) -> Result<String, Failure> {
        let mut command = tokio::process::Command::from(self.command(words)?);
        let output = command.kill_on_drop(true).output().await?;
        if !output.status.success() {
            return Err(format!("`quorate {words}`: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Switches on what is off, and waits until every node is ready and votes.
    pub(crate) async fn mend(&self) -> Result<(), Failure> {
        self.quorate("dev up --nodes 3").await.map(drop)
    }

    /// Ends everything on a host at once: its engine, all containers, our daemon.
    pub(crate) async fn kill(&self, host: &str) -> Result<(), Failure> {
        self.quorate(&format!("dev kill {host}")).await.map(drop)
    }

    /// Switches all hosts off and on: no engine remembers what it did before.
    pub(crate) async fn renew(&self) -> Result<(), Failure> {
        for host in HOSTS {
            self.kill(host).await?;
        }
        self.mend().await
    }

    /// The processes of each host.
    pub(crate) async fn processes(&self) -> Result<Vec<Processes>, Failure> {
        let table = self.quorate("dev status").await?;
        let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let headings = rows.next().unwrap_or_default();
        let rows = rows.filter(|row| row.first().is_some_and(|host| HOSTS.contains(host)));
        let cell = |row: &[&str], heading| {
            let column = headings.iter().position(|found| *found == heading)?;
            row.get(column)?.parse().ok()
        };
        let found = rows.map(|row| {
            let processes = Processes { daemon: cell(&row, "DAEMON")?, engine: cell(&row, "ENGINE")? };
            Some(processes)
        });
        found.collect::<Option<_>>().ok_or_else(|| format!("a host is off:\n{table}").into())
    }

    /// Waits until no engine has any container.
    pub(crate) async fn empty(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        for host in HOSTS {
            loop {
                let there = Engine::of(host).get("/containers/json?all=1").await?;
                match there.as_array().map_or(0, Vec::len) {
                    0 => break,
                    left if begun.elapsed() > GONE => {
                        return Err(format!("{left} containers are still on {host} after {} s", GONE.as_secs()).into());
                    }
                    _ => sleep(LOOK).await,
                }
            }
        }
        Ok(())
    }

    /// Has the engines log each request, or not.
    pub(crate) async fn log_requests(&self, all: bool) -> Result<(), Failure> {
        for (host, processes) in HOSTS.into_iter().zip(self.processes().await?) {
            fs::write(Path::new(STATE).join(host).join("docker.json"), format!("{{\"debug\":{all}}}\n"))?;
            kill(Pid::from_raw(i32::try_from(processes.engine)?), Signal::SIGHUP)?;
        }
        Ok(())
    }

    /// What all engines have logged.
    pub(crate) fn logged(&self) -> Result<String, Failure> {
        let logs = HOSTS.map(|host| fs::read(Path::new(STATE).join(host).join("docker.log")));
        let logs: Result<Vec<_>, _> = logs.into_iter().collect();
        Ok(String::from_utf8_lossy(&logs?.concat()).into_owned())
    }

    /// What the machine has done until now.
    pub(crate) async fn busy(&self) -> Result<Busy, Failure> {
        let mut hosts = Duration::ZERO;
        for processes in self.processes().await? {
            hosts += machine::used_by_all(&neighbours(processes.engine)?)?;
        }
        Ok(Busy { machine: machine::machine()?, hosts })
    }

    /// The CPU that the hosts used since then, and which part of the machine others did.
    pub(crate) async fn used(&self, since: &Busy) -> Result<(Duration, f64), Failure> {
        let hosts = self.busy().await?.hosts.saturating_sub(since.hosts);
        Ok((hosts, since.machine.foreign(hosts)?))
    }
}

/// The processes that share a process namespace with this one. Those of containers have their own; who ends them counts them.
fn neighbours(pid: u32) -> Result<Vec<u32>, Failure> {
    let namespace = |pid: u32| fs::metadata(format!("/proc/{pid}/ns/pid")).map(|metadata| metadata.ino());
    let home = namespace(pid)?;
    let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(|pid| namespace(*pid).is_ok_and(|found| found == home)).collect())
}

impl Drop for Hosts {
    fn drop(&mut self) {
        tell("The hosts are removed ...");
        let mut said = String::new();
        for _ in 0..REMOVALS {
            // In a group of its own: whoever interrupts the benchmark again does not interrupt this.
            let removed = self.command("dev down").and_then(|mut command| Ok(command.process_group(0).output()?));
            match removed {
                Ok(output) if output.status.success() => return,
                Ok(output) => said = String::from_utf8_lossy(&output.stderr).into_owned(),
                Err(error) => said = error.to_string(),
            }
            pass(LOOK);
        }
        tell(&format!("{said}\n  hint: `quorate dev down` removes them"));
    }
}
