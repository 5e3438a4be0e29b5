//! What the daemon's tasks run on.
//!
//! Invariant: who was just woken waits for all that were ready before. tokio would have it run first, which is quick for two who talk with each
//! other and dear for many who talk through one: of a thousand watches that are told of one event, and of the answers to all who ask at once,
//! each would leave in a packet of its own, as the connection's task was woken by the first of them and had nothing else to send yet.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// The runtime of a machine with so many cores.
pub fn runtime(cores: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(workers(cores)).disable_lifo_slot().enable_all().build()
}

/// How long it is waited for files that are still read or written when the node has stopped.
const FILES: Duration = Duration::from_secs(2);

/// Ends a runtime. Nobody can interrupt the removal of a large volume, and it may take many minutes: whoever starts next begins it again.
pub fn end(runtime: Runtime) {
    runtime.shutdown_timeout(FILES);
}

/// Threads for all that waits for the network: half of the cores. Containers have the rest; and work that is passed on between threads
/// costs a switch each time, which is most of what a node with little to do does.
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
    fn what_many_say_at_once_is_sent_together() {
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
        let story = async move {
            writers.spawn(connection);
            yield_now().await;
            for _ in 0..8 {
                let writes = writes.clone();
                writers.spawn(async move { writes.send_modify(|writes| *writes += 1) });
            }
        };
        let packets = runtime(1).unwrap().block_on(async {
            // On the one thread that tasks run on, so that nobody writes before all are ready.
            tasks.spawn(story);
            sent.wait_for(|(_, last)| *last == 8).await.unwrap().0
        });
        assert_eq!(packets, 1);
    }

    #[test]
    fn a_process_ends_although_something_takes_long_on_its_disk() {
        let runtime = runtime(1).unwrap();
        let (begins, has_begun) = mpsc::channel();
        let (goes_on, ends) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || {
            begins.send(()).unwrap();
            ends.recv()
        });
        has_begun.recv().unwrap();
        let (tells, told) = mpsc::channel();
        thread::spawn(move || {
            end(runtime);
            tells.send(()).unwrap();
        });
        assert!(told.recv_timeout(Duration::from_secs(60)).is_ok());
        drop(goes_on);
    }
}
