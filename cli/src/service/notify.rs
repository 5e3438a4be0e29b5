//! Readiness, status and watchdog notifications to systemd (`sd_notify`).
//!
//! The service counts as started once the daemon responds on its local socket, even if it has no
//! quorum or no Docker Engine. The first machine to boot after an outage has no quorum, and a
//! restart would not help it. For the same reason, the watchdog checks only that the async runtime
//! still runs tasks. The node's health is reported as the status text of `systemctl status`.

use std::{convert::Infallible, env, path::Path, time::Duration};

use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::client::local_node::{self, Health};

/// Time after which the service counts as started even if the local socket has not responded.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Intervals between health checks: until the service has started, while the node is not Ready,
/// and while it is Ready.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(2);
const HEALTHY_INTERVAL: Duration = Duration::from_secs(10);

/// Number of watchdog pings per watchdog timeout, so that a delayed ping is harmless.
const PINGS_PER_TIMEOUT: u32 = 4;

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

async fn report_state(socket: &Path, shutdown: &CancellationToken) -> Infallible {
    shutdown.run_until_cancelled(report_health(socket)).await;
    send(&NotifyState::Stopping);
    set_status("stopping");
    std::future::pending().await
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
