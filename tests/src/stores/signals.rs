//! Signal handling for the test programs.
//!
//! Invariant: on a signal the running future is dropped, which kills every process that it started.

use tokio::signal::unix::{SignalKind, signal};

use crate::error::BoxError;

/// Runs `work` until it completes or SIGINT, SIGTERM or SIGHUP arrives.
///
/// # Errors
/// The error of `work`, or an error that names the signal.
pub async fn run_until_signal<T>(work: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    let [mut interrupt, mut terminate, mut hangup] =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    tokio::select! {
        work = work => work,
        _ = interrupt.recv() => Err("interrupted by SIGINT".into()),
        _ = terminate.recv() => Err("terminated by SIGTERM".into()),
        _ = hangup.recv() => Err("the terminal was closed (SIGHUP)".into()),
    }
}
