//! Benchmark plan: the parts, repetitions and durations (pure).
//!
//! Both stores get identical parameters.

use std::time::Duration;

use quorate_bench::measure::parts::PartSelection;

/// All parts, in execution order. etcd retains its entire history and reads it at every start, so
/// the failover parts run while there is little data. Large values are written only after memory
/// has been measured.
const PARTS: [&str; 12] =
    ["idle", "kill", "stop", "puts", "mixed", "gets", "watch", "memory", "soak", "large", "start", "audit"];

/// The (connections, clients) combinations of the put workloads.
const PUT_CONCURRENCY: [(usize, usize); 4] = [(1, 1), (8, 64), (64, 512), (100, 1000)];

/// The parameters of a benchmark run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BenchPlan {
    pub(crate) parts: PartSelection,
    /// Whether this is the short form.
    pub(crate) quick: bool,
    /// Number of trial pairs.
    pub(crate) pairs: u32,
    /// Measured duration of a trial.
    pub(crate) trial_duration: Duration,
    /// Unmeasured warm-up before each trial.
    pub(crate) warmup: Duration,
    /// Duration of the idle measurement.
    pub(crate) idle: Duration,
    /// Number of puts before memory is measured.
    pub(crate) puts: u64,
    /// Number of times that the leader is killed, and that it is stopped.
    pub(crate) kills: u32,
    /// Duration of the soak test, which counts leader changes under CPU and disk contention.
    pub(crate) soak: Duration,
    /// Number of node starts that are timed.
    pub(crate) starts: u32,
}

/// The operation mix of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mix {
    /// Puts only.
    Puts,
    /// 90% gets and 10% puts.
    Mixed,
    /// Linearizable gets.
    Gets,
    /// Stale gets from a follower.
    StaleGets,
}

/// A workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) mix: Mix,
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    /// Value size in bytes.
    pub(crate) value: usize,
}

impl BenchPlan {
    pub(crate) const fn full() -> Self {
        Self {
            parts: PartSelection::new(&PARTS),
            quick: false,
            pairs: 5,
            trial_duration: Duration::from_secs(6),
            warmup: Duration::from_secs(1),
            idle: Duration::from_secs(60),
            puts: 1_000_000,
            kills: 30,
            soak: Duration::from_secs(600),
            starts: 10,
        }
    }

    pub(crate) const fn quick() -> Self {
        Self {
            parts: PartSelection::new(&PARTS),
            quick: true,
            pairs: 2,
            trial_duration: Duration::from_secs(3),
            warmup: Duration::from_millis(500),
            idle: Duration::from_secs(10),
            puts: 100_000,
            kills: 3,
            soak: Duration::from_secs(15),
            starts: 3,
        }
    }

    /// Returns the workloads of a part.
    pub(crate) fn loads(&self, part: &str) -> Vec<Load> {
        let load = |mix, connections, clients, value| Load { mix, connections, clients, value };
        let puts =
            |value| PUT_CONCURRENCY.map(|(connections, clients)| load(Mix::Puts, connections, clients, value)).to_vec();
        match part {
            "puts" => puts(256),
            "large" if self.quick => puts(4096).into_iter().filter(|load| [64, 1000].contains(&load.clients)).collect(),
            "large" => puts(4096),
            "mixed" => vec![load(Mix::Mixed, 32, 256, 256)],
            "gets" => vec![load(Mix::Gets, 32, 256, 256), load(Mix::StaleGets, 32, 256, 256)],
            _ => Vec::new(),
        }
    }
}

impl Load {
    /// Returns a label such as `puts, 64 clients, 256 B`.
    pub(crate) fn name(&self) -> String {
        let what = match self.mix {
            Mix::Puts => "puts",
            Mix::Mixed => "90 gets, 10 puts",
            Mix::Gets => "linearizable gets",
            Mix::StaleGets => "stale gets of a follower",
        };
        let clients = if self.clients == 1 { "client" } else { "clients" };
        format!("{what}, {} {clients}, {} B", self.clients, self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_use_all_client_counts_unless_quick() {
        let clients = |plan: &BenchPlan, part| plan.loads(part).iter().map(|load| load.clients).collect::<Vec<_>>();
        let (full, quick) = (BenchPlan::full(), BenchPlan::quick());
        assert_eq!([clients(&full, "puts"), clients(&full, "large")], [[1, 64, 512, 1000]; 2]);
        assert_eq!([clients(&quick, "puts"), clients(&quick, "large")], [vec![1, 64, 512, 1000], vec![64, 1000]]);
    }
}
