//! Random scenario generator.
//!
//! Generates commands and faults from a seed while the scenario runs. Every step is logged in the
//! scenario language, so that a failing run can be read, minimised and saved as a file in
//! `tests/scenarios`.
//!
//! Invariant: all faults are healed at the end. Within [`RECOVERY_TIMEOUT`], every acknowledged
//! change must then be in effect and the cluster must serve requests.

use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{
    kv::query::ReadConsistency,
    rpc::{Reference, Request},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::{Sim, coverage, scenario};

/// Time allowed for the cluster to converge after all faults are healed.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a cluster with workers, which notice a failed member only at their next heartbeat.
const WORKER_RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);
/// Coverage points that every run must reach to be meaningful.
pub const REQUIRED_COVERAGE: [&str; 2] = [coverage::ELECTED, coverage::ACKNOWLEDGED];

/// Workloads in generated scenarios: two Deployments and a StatefulSet.
const WORKLOADS: [&str; 3] = ["web", "api", STATEFUL];
const STATEFUL: &str = "db";

struct Generator<'a> {
    sim: Sim,
    random: StdRng,
    workers: usize,
    transcript: &'a Mutex<String>,
    last_target: String,
    last_leader: Option<String>,
    off: BTreeSet<String>,
    /// Hosts with a fault that has not been healed.
    faulty: BTreeSet<String>,
}

/// Generates and runs the scenario of a seed on three or five members and `workers` workers, and
/// returns its coverage points. `transcript` receives each step as it runs.
///
/// # Panics
/// If an invariant is violated or the cluster does not converge.
pub async fn run_generated(seed: u64, workers: usize, sim: Sim, transcript: &Mutex<String>) -> BTreeSet<String> {
    let random = StdRng::seed_from_u64(seed);
    let mut generator = Generator {
        sim,
        random,
        workers,
        transcript,
        last_target: String::new(),
        last_leader: None,
        off: BTreeSet::new(),
        faulty: BTreeSet::new(),
    };
    let nodes = if generator.chance(60) { 3 } else { 5 };
    generator.step(format!("nodes {nodes}")).await;
    for index in 1..=workers {
        generator.step(format!("join w{index} as worker")).await;
    }
    if workers > 0 {
        generator.step("settle".to_owned()).await;
    }
    generator.step("apply web replicas=3".to_owned()).await;
    for _ in 0..generator.random.random_range(8..20) {
        match generator.random.random_range(0..100) {
            0..45 => generator.change().await,
            45..70 => generator.inject_fault().await,
            _ => generator.heal_fault().await,
        }
        if generator.chance(60) {
            let time = generator.random.random_range(1..6);
            generator.step(format!("run {time}s")).await;
        }
    }
    generator.ensure_coverage().await;
    generator.finish().await;
    let violations = generator.sim.violations();
    assert!(violations.is_empty(), "invariants violated:\n{}", violations.join("\n"));
    let coverage = generator.sim.coverage();
    generator.sim.check_wake_ups().await;
    coverage
}

impl Generator<'_> {
    /// Logs a scenario line and executes it.
    async fn step(&mut self, line: String) {
        self.write(&line);
        if let Err(error) = scenario::execute(&mut self.sim, &line, &mut self.last_target).await {
            let because = error.lines().nth(1).unwrap_or_default().trim().to_owned();
            self.write(&format!("# rejected {because}"));
        }
        let duplicates = self.sim.duplicate_pods().await;
        assert!(duplicates.is_empty(), "{}", duplicates.join("\n"));
        self.observe_leader();
    }

    fn write(&self, line: &str) {
        tracing::debug!("{line}");
        _ = writeln!(self.transcript.lock(), "{line}");
    }

    /// Records a coverage point if the leader has changed.
    fn observe_leader(&mut self) {
        let leader = self.sim.leader();
        if self.last_leader.is_some() && leader.is_some() && leader != self.last_leader {
            self.sim.coverage.record(coverage::ELECTED);
        }
        self.last_leader = leader.or_else(|| self.last_leader.take());
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.random.random_range(0..from.len())].clone()
    }

    /// Picks a running host, with a bias towards the leader.
    fn victim(&mut self) -> String {
        match self.sim.leader() {
            Some(leader) if self.chance(40) => leader,
            _ => {
                let on: Vec<String> =
                    self.sim.host_names().into_iter().filter(|name| !self.off.contains(name)).collect();
                self.pick(&on)
            }
        }
    }

    /// Sends a random change to a random node. A fault may be injected before the response arrives.
    async fn change(&mut self) {
        self.step("answered".to_owned()).await;
        let via = self.victim();
        let name = self.pick(&WORKLOADS);
        let (count, version) = (self.random.random_range(1..6), self.random.random_range(1..4));
        self.step(format!("via {via}")).await;
        let stateful = name == STATEFUL;
        let line = match self.random.random_range(0..100) {
            0..45 if stateful => format!("statefulset {name} replicas={count} image=app:{version}"),
            0..45 => format!("apply {name} replicas={count} image=app:{version}"),
            45..65 => format!("scale {} {name} {count}", if stateful { "statefulset" } else { "deployment" }),
            65..85 => format!("configmap {name} value={count}"),
            _ => format!("delete {} {name}", if stateful { "statefulset" } else { "deployment" }),
        };
        if !self.chance(40) {
            return self.step(line).await;
        }
        self.step(format!("{line} &")).await;
        let delay = Duration::from_micros(self.random.random_range(0..8000));
        self.sim.advance(delay).await;
        self.inject_fault().await;
    }

    /// Injects a random fault.
    async fn inject_fault(&mut self) {
        let (victim, other) = (self.victim(), self.victim());
        self.faulty.insert(victim.clone());
        let line = match self.random.random_range(0..100) {
            // One member stays on to receive requests.
            0..25 if self.off.len() + 1 + self.workers < self.sim.host_names().len() => {
                self.off.insert(victim.clone());
                format!("kill {victim}")
            }
            0..40 => format!("restart {victim}"),
            40..55 => format!("cut {victim}"),
            55..70 if victim != other => format!("block {victim} {other}"),
            55..80 if victim != other => format!("part {victim} {other}"),
            55..90 => format!("freeze {victim}"),
            _ => format!("lossy {}", self.random.random_range(1..30)),
        };
        self.step(line).await;
    }

    /// Heals a random fault.
    async fn heal_fault(&mut self) {
        let faulty: Vec<String> = self.faulty.iter().cloned().collect();
        let line = match self.random.random_range(0..100) {
            _ if faulty.is_empty() => "lossy 0".to_owned(),
            0..20 => "heal all".to_owned(),
            _ => {
                let name = self.pick(&faulty);
                self.faulty.remove(&name);
                if self.off.remove(&name) { format!("start {name}") } else { format!("heal {name}") }
            }
        };
        self.step(line).await;
    }

    /// Forces the required coverage points if the random steps missed them.
    async fn ensure_coverage(&mut self) {
        if REQUIRED_COVERAGE.iter().all(|point| self.sim.coverage.contains(point)) {
            return;
        }
        self.heal_all().await;
        self.step("run 5s".to_owned()).await;
        let leader = self.sim.leader().unwrap_or_else(|| "n1".to_owned());
        self.step(format!("cut {leader}")).await;
        self.step("run 4s".to_owned()).await;
        let other = self.sim.host_names().into_iter().find(|name| *name != leader).unwrap_or_default();
        self.step(format!("via {other}")).await;
        self.step("configmap late value=1".to_owned()).await;
    }

    async fn heal_all(&mut self) {
        for line in ["answered", "lossy 0", "heal all", "start all"] {
            self.step(line.to_owned()).await;
        }
        self.off.clear();
        self.faulty.clear();
    }

    /// Heals all faults, then checks that the cluster converges and that every node serves writes
    /// and reads.
    async fn finish(&mut self) {
        self.heal_all().await;
        let timeout = if self.workers == 0 { RECOVERY_TIMEOUT } else { WORKER_RECOVERY_TIMEOUT };
        self.step(format!("converge {}s", timeout.as_secs())).await;
        let names = self.sim.host_names();
        for round in 0..10 {
            let (writer, reader) = (&names[round % names.len()], &names[(round + 1) % names.len()]);
            self.sim.via(writer);
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"round": round.to_string()},
                "metadata": {"name": format!("last-{round}"), "namespace": "default"}});
            let written = self.sim.apply(map).await;
            self.sim.via(reader);
            let object = Reference {
                kind: "configmap".to_owned(),
                namespace: Some("default".to_owned()),
                name: format!("last-{round}"),
            };
            let read = self.sim.request(Request::Get { object, read: ReadConsistency::Linearizable }).await;
            assert!(
                written.is_ok() && read.is_ok(),
                "write on {writer} or read on {reader} failed: {written:?}, {read:?}"
            );
        }
        self.sim.converge(timeout).await;
    }
}
