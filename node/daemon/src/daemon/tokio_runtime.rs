//! The daemon's Tokio runtime.
//!
//! The LIFO slot is disabled, so a newly woken task runs after all tasks that were already ready.
//! The slot speeds up two tasks that message each other, but defeats batching when many share a
//! connection. With it, the first writer would wake the connection task before the others had
//! written. One event for a thousand watches, or the responses to concurrent requests, would then
//! be sent as one packet each. Tokio can disable the slot only with `--cfg tokio_unstable`, so a
//! build without that flag keeps it.

use std::{env, ffi::OsStr, io, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// The variable sets the number of the daemon's worker threads, which is one per two cores by default.
/// Manual: settings/variables
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Maximum value of [`WORKERS_VARIABLE`].
const MAX_WORKERS: usize = 1024;

/// How long an idle thread of the blocking pool lives. Tasks go to the idle threads in turn, so with
/// Tokio's 10 s, periodic work keeps all threads of a burst alive, each with a heap of its own.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(500);

/// Builds the runtime for a machine with `cores` cores. `TOKIO_WORKER_THREADS` overrides the number
/// of worker threads.
///
/// # Errors
/// Fails if that variable is invalid or the runtime cannot be created.
pub fn runtime(cores: usize) -> io::Result<Runtime> {
    let requested = env::var_os(WORKERS_VARIABLE).map(|value| parse_workers(&value)).transpose()?;
    let mut builder = Builder::new_multi_thread();
    #[cfg(tokio_unstable)]
    builder.disable_lifo_slot();
    builder.thread_keep_alive(THREAD_KEEP_ALIVE);
    let runtime = builder.worker_threads(requested.unwrap_or(workers(cores))).enable_all().build()?;
    if requested.is_some() {
        tracing::info!("running {} worker threads, as set by {WORKERS_VARIABLE}", runtime.metrics().num_workers());
    }
    Ok(runtime)
}

/// Parses the value of [`WORKERS_VARIABLE`]. Tokio's own parser panics on an invalid value.
fn parse_workers(value: &OsStr) -> io::Result<usize> {
    let count = value.to_str().and_then(|text| text.parse().ok());
    count.filter(|count| (1..=MAX_WORKERS).contains(count)).ok_or_else(|| {
        let message = format!("{WORKERS_VARIABLE} is {value:?}, not a number from 1 to {MAX_WORKERS}");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })
}

/// Time to wait for blocking file I/O after the node has stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Shuts the runtime down with a timeout. Removing a large volume cannot be interrupted and may
/// take many minutes. The next start repeats the removal.
pub fn shutdown(runtime: Runtime) {
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
}

/// Returns the number of worker threads: half of the cores. The rest is left to containers. Each
/// handoff between threads also costs a context switch, which dominates on a lightly loaded node.
const fn workers(cores: usize) -> usize {
    cores.div_ceil(2)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[test]
    fn worker_count_must_be_within_limits() {
        assert_eq!(parse_workers("4".as_ref()).unwrap(), 4);
        for invalid in ["0", "1025", "four", ""] {
            assert_eq!(
                parse_workers(invalid.as_ref()).unwrap_err().to_string(),
                format!("TOKIO_WORKER_THREADS is \"{invalid}\", not a number from 1 to 1024")
            );
        }
    }

    #[cfg(tokio_unstable)]
    #[test]
    fn concurrent_writes_are_batched_into_one_packet() {
        use tokio::{sync::watch, task::yield_now};
        use tokio_util::task::TaskTracker;

        let tasks = TaskTracker::new();
        let (writes, mut written) = watch::channel(0);
        let (sends, mut sent) = watch::channel((0, 0));
        let connection = async move {
            while written.changed().await.is_ok() {
                let upto = *written.borrow_and_update();
                sends.send_modify(|(packets, last)| (*packets, *last) = (*packets + 1, upto));
            }
        };
        let writers = tasks.clone();
        let scenario = async move {
            writers.spawn(connection);
            yield_now().await;
            for _ in 0..8 {
                let writes = writes.clone();
                writers.spawn(async move { writes.send_modify(|writes| *writes += 1) });
            }
        };
        let packets = runtime(1).unwrap().block_on(async {
            // Spawn from the single worker thread, so that no writer runs before all are ready.
            tasks.spawn(scenario);
            sent.wait_for(|(_, last)| *last == 8).await.unwrap().0
        });
        assert_eq!(packets, 1);
    }

    #[test]
    fn shutdown_does_not_wait_for_slow_blocking_task() {
        let runtime = runtime(1).unwrap();
        let (started_tx, started_rx) = mpsc::channel();
        let (release_tx, release_rx) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || {
            started_tx.send(()).unwrap();
            release_rx.recv()
        });
        started_rx.recv().unwrap();
        let (done_tx, done_rx) = mpsc::channel();
        thread::spawn(move || {
            shutdown(runtime);
            done_tx.send(()).unwrap();
        });
        assert!(done_rx.recv_timeout(Duration::from_secs(60)).is_ok());
        drop(release_tx);
    }
}
