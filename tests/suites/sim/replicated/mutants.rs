//! Faulty machines, which prove that the simulator's invariants detect lost writes.
//!
//! Each history runs twice: it must break an invariant with its mutant, and none without.

use std::time::Duration;

use quorate_runtime::simulated::Behaviour;
use quorate_tests::sim::{Sim, replication::Mutant};

use super::{IMAGE, Placement, directed, for_seeds, start_database, start_members, wait_until_healthy};

const MISSING_WRITE: &str = "lacks an acknowledged write";
const SUPERSEDED_WRITER: &str = "acknowledged after its successor";
const WITH_DRBD: [&str; 2] = ["n1", "n2"];
/// Time that exceeds every timeout of a failover.
const OUTAGE: Duration = Duration::from_secs(40);

async fn start(sim: &mut Sim, mutant: Option<Mutant>) -> Placement {
    start_members(sim, &WITH_DRBD, mutant).await;
    // A process that waits for a frozen write does not react to SIGTERM.
    sim.set_behaviour(IMAGE, &Behaviour { stop: Duration::from_secs(20), ..Behaviour::default() });
    start_database(sim, &WITH_DRBD).await
}

fn expect_detection(mutant: Mutant, violation: &str, history: impl AsyncFn(&mut Sim, &Placement) + Sync) {
    directed(async |sim| {
        let placement = start(sim, None).await;
        history(sim, &placement).await;
        wait_until_healthy(sim).await;
    });
    for_seeds(1..=1, async |sim, _| {
        let placement = start(sim, Some(mutant)).await;
        history(sim, &placement).await;
        let violations = sim.violations();
        assert!(violations.iter().any(|found| found.contains(violation)), "{mutant:?} caused only {violations:?}");
    });
}

async fn partition_server(sim: &mut Sim, placement: &Placement) {
    sim.cut(&placement.server);
    sim.advance(OUTAGE).await;
    sim.heal(&placement.server);
    sim.advance(OUTAGE / 2).await;
}

/// Leaves the last write only on the other node, which returns long after the owner.
async fn fail_disk_before_power_cut(sim: &mut Sim, placement: &Placement) {
    sim.replication().fail_disk(&placement.server, placement.slot);
    sim.kill(&placement.server).await;
    sim.kill(&placement.other).await;
    sim.start(&placement.server).await;
    sim.advance(OUTAGE).await;
    sim.start(&placement.other).await;
}

#[test]
fn handler_that_resumes_without_a_commit_is_detected() {
    expect_detection(Mutant::HandlerSkipsCommit, MISSING_WRITE, partition_server);
}

#[test]
fn resuming_without_killing_the_users_is_detected() {
    expect_detection(Mutant::ResumeWithoutKill, SUPERSEDED_WRITER, partition_server);
}

#[test]
fn trusting_a_consistent_disk_is_detected() {
    expect_detection(Mutant::ConsistentAsUpToDate, MISSING_WRITE, fail_disk_before_power_cut);
}
