//! Discovery of a dev host's processes through `/proc`.
//!
//! A host's processes share its network namespace. The namespace is found by name, or, if the name
//! is gone, through processes whose command line mentions the host or its directory. The init
//! process is PID 1 of its own PID namespace. When it exits, the kernel kills all others, including
//! containers. A simulated host is just a daemon, identified by its data directory.
//!
//! PIDs are never stored, because the kernel reuses them.
//!
//! Invariant: a process in this machine's own network namespace is never attributed to a real host.
//! Neither is a host of another cluster, which a container or a sandbox runs under the same names.

use std::{collections::BTreeSet, fs, io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_fs::if_exists;
use quorate_proto::error::{ApiError, Reason};
use tokio::time::{Instant, sleep};

use crate::topology::{CGROUP_ROOT, CONTROL_GROUP, Host, parse_host_name};

/// Time for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// A running process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    /// The PID in this machine's namespace.
    pub(crate) pid: i32,
    /// The command line.
    cmdline: Vec<String>,
    /// The PID in the innermost PID namespace. `None` if the process is not in a nested one.
    inner_pid: Option<i32>,
    /// Resident memory, in KiB.
    pub(crate) memory: u64,
    /// The inode of the network namespace. `None` if the process has just exited.
    network: Option<u64>,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let directory = format!("/proc/{pid}");
        let cmdline = fs::read(format!("{directory}/cmdline")).ok()?;
        let cmdline: Vec<_> =
            cmdline.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        let status = fs::read_to_string(format!("{directory}/status")).ok()?;
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            Some(line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
        };
        if field("State").is_none_or(|state| state.first().is_some_and(|state| state == "Z")) {
            return None;
        }
        let numbers = field("NSpid").unwrap_or_default();
        let inner_pid = if numbers.len() > 1 { numbers.last().and_then(|number| number.parse().ok()) } else { None };
        let memory = field("VmRSS").and_then(|fields| fields.first()?.parse().ok()).unwrap_or_default();
        Some(Self { pid, cmdline, inner_pid, memory, network: network_of(&format!("{directory}/ns/net")) })
    }

    /// Returns whether this is a host's init process, the only one started with `dev-init`.
    fn is_init(&self) -> bool {
        self.inner_pid == Some(1) && self.cmdline.get(1).is_some_and(|verb| verb == "dev-init")
    }

    /// Returns whether this is the Docker Engine of the host at `directory`.
    fn is_engine_of(&self, directory: &Path) -> bool {
        let data = directory.join("docker").display().to_string();
        self.is_program("dockerd") && self.cmdline.windows(2).any(|pair| pair[0] == "--data-root" && pair[1] == data)
    }

    /// Returns whether this process is part of `host`, whichever network namespace it is in.
    fn belongs_to(&self, host: &Host) -> bool {
        let is_init = self.is_init() && self.cmdline.get(2) == Some(&host.name);
        let names_host = is_init || self.is_daemon_of(&host.data()) || self.is_engine_of(&host.directory);
        names_host && !self.is_isolated()
    }

    /// Returns whether this process has a `/var/lib` of its own. It then runs in a container or a
    /// sandbox, where the names and paths on its command line are not ours.
    ///
    /// The state directory itself cannot be compared, because it may have been deleted.
    fn is_isolated(&self) -> bool {
        let identity = |path: &str| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
        match (identity(&format!("/proc/{}/root/var/lib", self.pid)), identity("/var/lib")) {
            (Ok(theirs), Ok(ours)) => theirs != ours,
            // The process is exiting, or belongs to another user, who alone can kill it.
            _ => false,
        }
    }

    /// Returns whether this is the daemon with the data directory `data`.
    fn is_daemon_of(&self, data: &Path) -> bool {
        let verb = self.cmdline.get(1).is_some_and(|verb| verb == "up" || verb == "join");
        let data = data.display().to_string();
        verb && self.cmdline.windows(2).any(|pair| pair[0] == "--data-dir" && pair[1] == data)
    }

    /// Returns whether the executable is called `name`.
    fn is_program(&self, name: &str) -> bool {
        self.cmdline.first().is_some_and(|word| word.rsplit('/').next() == Some(name))
    }
}

/// The processes of a host.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    /// The init process.
    pub(crate) init: Option<Process>,
    /// The Docker Engine.
    pub(crate) engine: Option<Process>,
    /// The daemon.
    pub(crate) daemon: Option<Process>,
    /// All processes in the host's network namespace, including the three above.
    all: Vec<Process>,
    /// Whether some of them are in a namespace that no longer has the host's name.
    pub(crate) detached: bool,
}

fn all_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Finds the processes of a host.
pub(crate) fn find(host: &Host, simulated: bool) -> Processes {
    let running: Vec<_> = all_pids().filter_map(Process::read).collect();
    let named = network_of(&format!("/run/netns/{}", host.namespace));
    let (all, detached): (Vec<_>, _) = if simulated {
        let is_daemon = |process: &Process| process.is_daemon_of(&host.data()) && !process.is_isolated();
        (running.into_iter().filter(is_daemon).collect(), false)
    } else {
        let networks = networks(host, named, &running);
        let inside = |process: &Process| process.network.is_some_and(|network| networks.contains(&network));
        let all: Vec<_> = running.into_iter().filter(inside).collect();
        let detached = all.iter().any(|process| process.network != named);
        (all, detached)
    };
    let first = |predicate: &dyn Fn(&Process) -> bool| all.iter().find(|process| predicate(process)).cloned();
    Processes {
        init: first(&Process::is_init),
        engine: first(&|process| process.is_program("dockerd")),
        // After an upgrade, a small launcher has the same command line as the daemon.
        daemon: all
            .iter()
            .filter(|process| process.is_daemon_of(&host.data()))
            .max_by_key(|process| process.memory)
            .cloned(),
        all,
        detached,
    }
}

/// Returns a host's network namespaces. There are several only if the name was reassigned while the
/// host was running.
fn networks(host: &Host, named: Option<u64>, running: &[Process]) -> BTreeSet<u64> {
    let discovered = running.iter().filter(|process| process.belongs_to(host)).filter_map(|process| process.network);
    let ours = network_of("/proc/self/ns/net");
    named.into_iter().chain(discovered).filter(|network| Some(*network) != ours).collect()
}

fn network_of(path: &str) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.ino())
}

/// Lists the hosts with a running init process, even if their namespaces and directories are gone.
pub(crate) fn hosts() -> Vec<String> {
    let first = all_pids().filter_map(Process::read).filter(|process| process.is_init() && !process.is_isolated());
    first
        .filter_map(|process| process.cmdline.get(2).and_then(|name| parse_host_name(name)).map(str::to_owned))
        .collect()
}

/// Thaws the paused containers of a host. In cgroup v1, a frozen process does not die when it is killed.
fn thaw_containers(host: &Host) -> io::Result<()> {
    let parent = Path::new(CGROUP_ROOT).join("freezer").join(CONTROL_GROUP).join(&host.name);
    for entry in if_exists(fs::read_dir(parent))?.into_iter().flatten() {
        let group = entry?.path();
        if group.is_dir() {
            if_exists(fs::write(group.join("freezer.state"), "THAWED"))?;
        }
    }
    Ok(())
}

/// Kills all processes of a host at once, as in a power failure, and waits for them to exit.
pub(crate) async fn kill_host(host: &Host, simulated: bool) -> Result<(), ApiError> {
    let failed = |because: String| ApiError::new(Reason::Internal, format!("failed to kill {}", host.name), because);
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        let found = find(host, simulated);
        if found.all.is_empty() {
            return Ok(());
        }
        // Killing the init process kills all others. Without one, kill each process.
        let first = |process: &&Process| process.is_init();
        let targets: Vec<_> = match found.all.iter().any(|process| process.is_init()) {
            true => found.all.iter().filter(first).collect(),
            false => found.all.iter().collect(),
        };
        for process in targets {
            match kill(Pid::from_raw(process.pid), Signal::SIGKILL) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => return Err(failed(format!("failed to kill process {}: {error}", process.pid))),
            }
        }
        if !simulated {
            thaw_containers(host).map_err(|error| failed(format!("failed to thaw a container: {error}")))?;
        }
        if Instant::now() >= deadline {
            let left: Vec<_> = found.all.iter().map(|process| process.pid.to_string()).collect();
            return Err(failed(format!("processes {} did not exit", left.join(", "))));
        }
        sleep(Duration::from_millis(20)).await;
    }
}
