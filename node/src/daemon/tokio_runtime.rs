//! The daemon's Tokio runtime.
//!
//! The LIFO slot is disabled, so a newly woken task runs after all tasks that were already ready.
//! The slot speeds up two tasks that message each other, but defeats batching when many share a
//! connection. With it, the first writer would wake the connection task before the others had
//! written. One event for a thousand watches, or the responses to concurrent requests, would then
//! be sent as one packet each.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// Builds the runtime for a machine with `cores` cores.
pub fn runtime(cores: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(workers(cores)).disable_lifo_slot().enable_all().build()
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

    use tokio::{sync::watch, task::yield_now};
    use tokio_util::task::TaskTracker;

    use super::*;

    #[test]
    fn concurrent_writes_are_batched_into_one_packet() {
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
