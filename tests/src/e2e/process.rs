//! Process inspection through `/proc`.
//!
//! A process is killed only by its PID, which the caller has just looked up by a unique attribute.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::wait::{ensure, now, wait_for};

/// Clock ticks per second in `/proc/PID/stat` (`USER_HZ`). This is 100 on every Linux since 2.6.
const TICKS_PER_SECOND: u64 = 100;

/// Resource usage of a process since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all threads.
    pub cpu: Duration,
    /// Voluntary context switches of the threads that are still running.
    pub wakeups: u64,
    /// Current resident memory that is not mapped from a file, in KiB.
    pub anonymous_memory: u64,
    /// Bytes written to storage.
    pub written: u64,
}

/// Reads the resource usage of a process.
///
/// # Panics
/// If the process does not exist.
#[must_use]
pub fn usage(pid: i32) -> Usage {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let field = |text: &str, name: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.split_whitespace().next().unwrap().parse().unwrap()
    };
    let stat = read("stat");
    // Field 2, the name in parentheses, may contain any character. `utime` and `stime` are fields
    // 14 and 15.
    let fields: Vec<_> = stat[stat.rfind(')').unwrap() + 1..].split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    // A thread may exit during the iteration.
    let threads = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    Usage {
        cpu: Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND),
        wakeups: threads.map(|status| field(&status, "voluntary_ctxt_switches:")).sum(),
        anonymous_memory: field(&read("status"), "RssAnon:"),
        written: field(&read("io"), "write_bytes:"),
    }
}

/// Kills a process with `SIGKILL`, as the OOM killer does, and waits until it has exited.
///
/// # Panics
/// If it does not exit.
pub fn kill_and_wait(pid: i32) {
    signal_and_wait(pid, Signal::SIGKILL, None);
}

/// Sends `SIGTERM` to a process and waits until it has exited.
///
/// # Panics
/// If the process does not exist or does not exit.
pub fn terminate_and_wait(pid: i32) {
    signal_and_wait(pid, Signal::SIGTERM, None);
}

/// Sends `SIGTERM` to a process, and `SIGKILL` if it still runs after `grace`.
///
/// # Panics
/// If the process does not exist or does not exit.
pub fn terminate_or_kill(pid: i32, grace: Duration) {
    signal_and_wait(pid, Signal::SIGTERM, Some(grace));
}

fn signal_and_wait(pid: i32, signal: Signal, kill_after: Option<Duration>) {
    kill(Pid::from_raw(pid), signal).unwrap();
    let signalled = now();
    wait_for(&format!("process {pid} to exit"), Duration::from_secs(20), || {
        if kill_after.is_some_and(|grace| signalled.elapsed() >= grace) {
            // Fails only if the process has just exited.
            kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap_or_default();
        }
        ensure(!is_running(pid), "still running")
    });
}

/// Returns whether the process exists and is not a zombie.
#[must_use]
pub fn is_running(pid: i32) -> bool {
    let state = fs::read_to_string(format!("/proc/{pid}/stat"));
    state.is_ok_and(|stat| !stat[stat.rfind(')').unwrap_or(0)..].starts_with(") Z"))
}

/// Returns the inode number that identifies a network namespace.
#[must_use]
pub fn netns_inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.ino())
}

/// Returns the PID and command line of every process in the given network namespaces.
#[must_use]
pub fn processes_in_netns(networks: &[u64]) -> Vec<String> {
    let numbers = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbers = numbers.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let inside = numbers.filter(|pid| {
        netns_inode(Path::new(&format!("/proc/{pid}/ns/net"))).is_some_and(|number| networks.contains(&number))
    });
    inside.map(|pid| format!("{pid} {}", command_line(pid))).collect()
}

/// Returns the command line of a process.
#[must_use]
pub fn command_line(pid: i32) -> String {
    let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&words).replace('\0', " ").trim().to_owned()
}
