//! The program that every container runs, and the time at which it starts.
//!
//! It creates a file and then sleeps. The file's time stamp is its start, whichever subject runs it.
//! The benchmark can therefore poll rarely, and relies on no subject's own status.

use std::{fs, time::Duration};

use quorate_tests::error::BoxError;
use tokio::time::{Instant, sleep};

use crate::{
    events::{UnixTime, now},
    processes,
};

/// The containers' command. `/dev` is a tmpfs under all subjects.
pub(crate) const COMMAND: [&str; 3] = ["/bin/sh", "-c", ": >/dev/started; exec /bin/sleep 86401"];

/// The contents of `/proc/PID/cmdline` once the file exists.
const COMMAND_LINE: &[u8] = b"/bin/sleep\x0086401\x00";

/// Time allowed for containers to start. Swarm needs a minute to detect the loss of its leader.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A scan of all processes competes with the subject for the CPUs, so it is rare.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Something that starts containers with [`COMMAND`].
pub(crate) trait Deployer {
    /// Requests `replicas` replicas. Returns once the request is accepted, long before they run.
    async fn deploy(&self, name: &str, replicas: usize) -> Result<(), BoxError>;
}

/// Returns whether a process is the application.
pub(crate) fn is_application(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == COMMAND_LINE)
}

/// Returns `None` if the process has exited.
fn start_time(pid: u32) -> Option<UnixTime> {
    let modified = fs::metadata(format!("/proc/{pid}/root/dev/started")).ok()?.modified().ok()?;
    modified.duration_since(std::time::UNIX_EPOCH).ok()
}

/// Deploys replicas, and returns the time from the request until all of them run.
pub(crate) async fn time_start(deployer: &impl Deployer, name: &str, replicas: usize) -> Result<Duration, BoxError> {
    let requested = now();
    deployer.deploy(name, replicas).await?;
    wait_until_running(requested, replicas).await
}

/// Waits until `count` containers run that started after `since`, and returns how long that took.
pub(crate) async fn wait_until_running(since: UnixTime, count: usize) -> Result<Duration, BoxError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        sleep(POLL_INTERVAL).await;
        let applications = processes::all()?.into_iter().filter(|pid| is_application(*pid));
        let mut delays: Vec<Duration> = applications.filter_map(|pid| start_time(pid)?.checked_sub(since)).collect();
        delays.sort_unstable();
        if let Some(last) = delays.get(count - 1) {
            return Ok(*last);
        }
        if Instant::now() > deadline {
            let seconds = START_TIMEOUT.as_secs();
            return Err(format!("only {} of {count} containers are running after {seconds} s", delays.len()).into());
        }
    }
}
