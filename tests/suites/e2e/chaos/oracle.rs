//! The second oracle: if a client's requests have failed for a minute, `quorate problems` names the cause.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_tests::e2e::{
    cluster::DevCluster,
    wait::{now, sleep_for},
};

use super::workload;
use crate::self_test::problems;

/// Time for which requests may fail without a report.
const SILENT_PERIOD: Duration = Duration::from_secs(60);

const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// Watches the clients' requests beside the faults.
#[derive(Default)]
pub(super) struct Oracle(Mutex<State>);

#[derive(Default)]
struct State {
    /// The problems, as `NAME REASON`, that name the cause of the current fault. Any does if it is empty.
    causes: Vec<String>,
    /// The number of outages that `problems` has explained.
    explained: usize,
    violations: Vec<String>,
}

impl Oracle {
    /// Sends requests from outside and from pods until `is_stopped`.
    pub(super) fn watch(&self, cluster: &DevCluster, is_stopped: &AtomicBool) {
        let mut failing_since: Option<Instant> = None;
        while !is_stopped.load(Ordering::Relaxed) {
            sleep_for(REQUEST_INTERVAL);
            let Err(failure) = workload::check_requests(cluster) else {
                failing_since = None;
                continue;
            };
            if failing_since.get_or_insert_with(now).elapsed() < SILENT_PERIOD {
                continue;
            }
            // Without any node, nobody can be asked.
            let Ok(found) = problems(cluster) else { continue };
            // The outage may have just ended, and its problems with it.
            if workload::check_requests(cluster).is_ok() {
                continue;
            }
            let mut state = self.0.lock();
            if !found.is_empty() && state.causes.iter().all(|cause| found.contains_key(cause)) {
                println!("  requests have failed for a minute, with the problems {:?}", found.keys());
                state.explained += 1;
            } else {
                let violation = format!("{failure}, with the problems {found:#?} instead of {:?}", state.causes);
                state.violations.push(violation);
            }
            failing_since = None;
        }
    }

    /// Sets the problems that the next outage must have, and returns the number of outages so far.
    pub(super) fn expect(&self, causes: Vec<String>) -> usize {
        self.0.lock().causes = causes;
        self.explained_outages()
    }

    /// # Panics
    /// If any outage was not explained.
    pub(super) fn explained_outages(&self) -> usize {
        let state = self.0.lock();
        assert!(state.violations.is_empty(), "requests failed for a minute: {}", state.violations.join("\n"));
        state.explained
    }
}
