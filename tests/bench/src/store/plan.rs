//! What is measured, how often and for how long. Pure.
//!
//! Invariant: both sides get the same of everything.

use std::time::Duration;

use quorate_bench::measure::parts::Parts;

/// All parts, in the order in which they are measured. etcd keeps all that was ever written, and reads it at every start: so leaders come and go
/// before there is much, and large values come when memory has been looked at.
const PARTS: [&str; 12] =
    ["idle", "kill", "stop", "puts", "mixed", "gets", "watch", "memory", "soak", "large", "start", "audit"];

/// Over how many connections how many clients put.
const PUTTING: [(usize, usize); 4] = [(1, 1), (8, 64), (64, 512), (100, 1000)];

/// How much is measured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) parts: Parts,
    /// Whether it is the short form.
    pub(crate) quick: bool,
    /// Pairs of legs.
    pub(crate) pairs: u32,
    /// How long a leg lasts.
    pub(crate) leg: Duration,
    /// What of a leg's beginning does not count.
    pub(crate) warm: Duration,
    /// How long nothing is asked, to see what is written all the same.
    pub(crate) idle: Duration,
    /// Puts before the memory is looked at.
    pub(crate) puts: u64,
    /// How often a leader is killed, and stopped.
    pub(crate) kills: u32,
    /// For how long the machine is busy with something else while it is looked at who leads.
    pub(crate) soak: Duration,
    /// How often a node is started.
    pub(crate) starts: u32,
}

/// What clients do in a leg.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mix {
    /// Puts only.
    Puts,
    /// Nine gets, one put.
    Mixed,
    /// Linearizable gets.
    Gets,
    /// Gets that may be stale, of a follower.
    StaleGets,
}

/// A load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) mix: Mix,
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    /// Bytes of a value.
    pub(crate) value: usize,
}

impl Plan {
    pub(crate) const fn full() -> Self {
        Self {
            parts: Parts::of(&PARTS),
            quick: false,
            pairs: 5,
            leg: Duration::from_secs(6),
            warm: Duration::from_secs(1),
            idle: Duration::from_secs(60),
            puts: 1_000_000,
            kills: 30,
            soak: Duration::from_secs(600),
            starts: 10,
        }
    }

    pub(crate) const fn quick() -> Self {
        Self {
            parts: Parts::of(&PARTS),
            quick: true,
            pairs: 2,
            leg: Duration::from_secs(3),
            warm: Duration::from_millis(500),
            idle: Duration::from_secs(10),
            puts: 100_000,
            kills: 3,
            soak: Duration::from_secs(15),
            starts: 3,
        }
    }

    /// The loads of a part.
    pub(crate) fn loads(&self, part: &str) -> Vec<Load> {
        let load = |mix, connections, clients, value| Load { mix, connections, clients, value };
        let puts = |value| PUTTING.map(|(connections, clients)| load(Mix::Puts, connections, clients, value)).to_vec();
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
    /// `puts, 64 clients, 256 B`.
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
    fn as_many_clients_put_large_values_as_small_ones_unless_there_is_little_time() {
        let clients = |plan: &Plan, part| plan.loads(part).iter().map(|load| load.clients).collect::<Vec<_>>();
        let (full, quick) = (Plan::full(), Plan::quick());
        assert_eq!([clients(&full, "puts"), clients(&full, "large")], [[1, 64, 512, 1000]; 2]);
        assert_eq!([clients(&quick, "puts"), clients(&quick, "large")], [vec![1, 64, 512, 1000], vec![64, 1000]]);
    }
}
