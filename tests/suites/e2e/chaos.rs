//! Chaos test of an unattended site: power cuts, wrong clocks, changed hosts and upgrades, under a
//! workload with an Ingress, floating addresses and a volume.
//!
//! Invariant: the test undoes only what the world would undo: it restores the power, sets the
//! clocks and removes its firewalls. Everything else is the cluster's job.

mod detection;
mod faults;
mod grammar;
mod load;
mod oracle;
mod site;
mod store;
mod workload;

use std::{env, sync::atomic::AtomicBool, thread, time::Duration};

use quorate_tests::e2e::{
    cluster::DevCluster,
    wait::{ensure, format_elapsed, now, sleep_for, wait_for},
};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use self::{
    faults::{FaultKind, Injector},
    load::{Acknowledged, StopOnDrop},
    oracle::Oracle,
};

/// Time that the site has to become healthy after a fault. It includes the pods' restart backoff.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs for `MINUTES`, and at least until it has injected each fault once. `SEED` selects their order
/// and their targets.
#[test]
#[ignore = "`make chaos` runs it"]
fn site_recovers_from_every_fault() {
    let duration = Duration::from_secs(60 * number_from_env("MINUTES", 0));
    let mut random = StdRng::seed_from_u64(number_from_env("SEED", 1));
    let cluster = DevCluster::up();
    workload::deploy(&cluster);
    wait_until_healthy(&cluster);

    let acknowledged = Acknowledged::default();
    let is_stopped = AtomicBool::new(false);
    let oracle = Oracle::default();
    let mut injector = Injector::new(&cluster, &oracle);
    let mut rounds = 0;
    let started = now();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| acknowledged.write_to_volume(&is_stopped));
        scope.spawn(|| acknowledged.write_to_store(&cluster, &is_stopped));
        scope.spawn(|| oracle.watch(&cluster, &is_stopped));
        let mut remaining = Vec::new();
        while rounds < FaultKind::ALL.len() || started.elapsed() < duration {
            if remaining.is_empty() {
                remaining = FaultKind::ALL.to_vec();
                remaining.shuffle(&mut random);
            }
            let kind = remaining.pop().unwrap();
            rounds += 1;
            println!("[{}] round {rounds}: {kind:?}", format_elapsed(started));
            injector.inject(kind, &mut random);

            let injected = now();
            wait_until_healthy(&cluster);
            println!("  healthy after {}", format_elapsed(injected));
            oracle.expect(Vec::new());
            acknowledged.wait_for_new_writes();
            acknowledged.assert_nothing_is_lost(&cluster);
            workload::assert_cron_job_never_ran(&cluster);
        }
    });
    println!("{rounds} rounds in {}; none of {acknowledged} was lost", format_elapsed(started));
    println!("`problems` explained all {} outages of a minute", oracle.explained_outages());
}

fn wait_until_healthy(cluster: &DevCluster) {
    wait_for("a healthy site", RECOVERY_TIMEOUT, || {
        // Each check starts several processes, and the recovering hosts need the CPU.
        sleep_for(Duration::from_millis(500));
        workload::check_health(cluster)?;
        let problems = crate::self_test::problems(cluster)?;
        ensure(problems.is_empty(), format!("{problems:#?}"))
    });
}

pub(super) fn number_from_env(name: &str, default: u64) -> u64 {
    let Ok(text) = env::var(name) else { return default };
    text.parse().unwrap_or_else(|error| panic!("{name}={text} must be a whole number: {error}"))
}
