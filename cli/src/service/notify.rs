//! Readiness, status and watchdog notifications to systemd (`sd_notify`).
//!
//! The service counts as started once the daemon responds on its local socket, even if it has no
//! quorum or no container runtime. The first machine to boot after an outage has no quorum, and a
//! restart would not help it. For the same reason, the watchdog checks only that the async runtime
//! still runs tasks. The node's health is reported as the status text of `systemctl status`.

use std::{
    env,
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_client::local_node::{self, Health};
use quorate_fs::if_exists;
use sd_notify::NotifyState;
use tokio::{
    net::UnixDatagram,
    time::{Instant, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::launch;

/// Time after which the service counts as started even if the local socket has not responded.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Intervals between health checks: until the service has started, while the node is not Ready,
/// and while it is Ready.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(2);
const HEALTHY_INTERVAL: Duration = Duration::from_secs(10);

/// Number of watchdog pings per watchdog timeout, so that a delayed ping is harmless.
const PINGS_PER_TIMEOUT: u32 = 4;

/// Maximum size of a notification in bytes, as in systemd.
const MAX_NOTIFICATION_SIZE: usize = 4096;

/// Runs the daemon and, if systemd started it, reports its state until it exits.
pub(crate) async fn supervise<T>(socket: &Path, shutdown: &CancellationToken, daemon: impl Future<Output = T>) -> T {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return daemon.await;
    }
    // The watchdog outlives `shutdown`, because a graceful shutdown may take longer than its timeout.
    let (tasks, exited) = (TaskTracker::new(), CancellationToken::new());
    if let Some(timeout) = sd_notify::watchdog_enabled() {
        tasks.spawn(exited.clone().run_until_cancelled_owned(ping_watchdog(timeout / PINGS_PER_TIMEOUT)));
    }
    let result = tokio::select! {
        // The daemon must lock its data directory first, or another daemon's socket could respond.
        biased;
        result = daemon => result,
        never = report_state(socket, shutdown) => match never {},
    };
    exited.cancel();
    tasks.close();
    tasks.wait().await;
    result
}

/// Sets the status text of `systemctl status`. Does nothing outside systemd.
pub(crate) fn set_status(text: &str) {
    // The protocol separates assignments with newlines.
    send(&NotifyState::Status(&text.replace('\n', " ")));
}

fn send(state: &NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(state)) {
        tracing::warn!(%error, %state, "failed to notify systemd");
    }
}

async fn ping_watchdog(interval: Duration) {
    loop {
        send(&NotifyState::Watchdog);
        sleep(interval).await;
    }
}

async fn report_state(socket: &Path, shutdown: &CancellationToken) -> ! {
    shutdown.run_until_cancelled(report_health(socket)).await;
    if launch::will_restart() {
        // systemd kills a service that reports that it is stopping and then carries on.
        set_status("restarting to change its version");
    } else {
        report_stopping();
    }
    std::future::pending().await
}

/// Reports that the service is about to exit. Does nothing outside systemd.
pub(super) fn report_stopping() {
    send(&NotifyState::Stopping);
    set_status("stopping");
}

/// A socket on which the launcher receives its child's notifications, because systemd accepts them
/// only from the main process.
pub(super) struct Relay {
    socket: UnixDatagram,
    address: PathBuf,
    /// Keeps `address` valid.
    _directory: File,
}

impl Relay {
    /// Binds a socket called `name` in a private directory, if systemd has started this process.
    pub(super) fn bind(directory: &Path, name: &str) -> io::Result<Option<Self>> {
        if env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(None);
        }
        // The directory's own path may exceed the 107 bytes of a socket address.
        let directory = File::open(directory)?;
        let address = PathBuf::from(format!("/proc/{}/fd/{}/{name}", std::process::id(), directory.as_raw_fd()));
        if_exists(fs::remove_file(&address))?;
        Ok(Some(Self { socket: UnixDatagram::bind(&address)?, address, _directory: directory }))
    }

    /// Returns the value of `NOTIFY_SOCKET` for the child.
    pub(super) fn address(&self) -> &Path {
        &self.address
    }

    /// Forwards notifications, except that the child is stopping: the service may outlive it.
    pub(super) async fn run(relay: Option<&Self>) -> ! {
        let Some(relay) = relay else { std::future::pending::<!>().await };
        let mut buffer = vec![0; MAX_NOTIFICATION_SIZE];
        loop {
            match relay.socket.recv(&mut buffer).await {
                Ok(length) => {
                    let message = String::from_utf8_lossy(&buffer[..length]);
                    for line in message.lines().filter(|line| *line != "STOPPING=1") {
                        send(&NotifyState::Custom(line));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to receive the daemon's notification");
                    sleep(UNHEALTHY_INTERVAL).await;
                }
            }
        }
    }
}

async fn report_health(socket: &Path) {
    let began = Instant::now();
    let (mut has_started, mut reported) = (false, String::new());
    loop {
        let health = local_node::health(socket).await;
        let is_silent = matches!(health, Health::Unreachable(_));
        let status = if is_silent && !has_started { "starting".to_owned() } else { health.to_string() };
        if status != reported {
            set_status(&status);
            reported = status;
        }
        if !has_started && (!is_silent || began.elapsed() >= STARTUP_GRACE_PERIOD) {
            send(&NotifyState::Ready);
            has_started = true;
        }
        let interval = match health {
            Health::Ready(_) => HEALTHY_INTERVAL,
            _ if has_started => UNHEALTHY_INTERVAL,
            _ => STARTING_INTERVAL,
        };
        sleep(interval).await;
    }
}
