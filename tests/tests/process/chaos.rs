//! Stories of real daemons on a real disk that are killed while clients write, or whose syncs fail: nothing that was acknowledged is lost, no read goes back in
//! time, no watch misses or repeats anything.
//!
//! `make chaos` does the same for as long as one likes, with more kinds of faults.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

use std::time::Duration;

use quorate_tests::{
    chaos::{
        Settings,
        report::{Tally, table},
        run,
        schedule::Kind,
    },
    stores::{cluster::Cluster, quorate},
};

/// The leader is killed, and again while it starts; so is the next one; then a leader and another node at once.
const SEED: u64 = 9;
const ROUNDS: u64 = 3;

#[test]
fn nothing_is_lost_when_nodes_are_killed_under_load() {
    let tally = strike(Kind::Kill, ROUNDS);
    let table = table(std::slice::from_ref(&tally));
    let enough = tally.kills > ROUNDS && tally.acknowledged > 100 && tally.delivered > 200 && tally.compactions > 0;
    assert!(enough, "too little happened\n{table}");
}

#[test]
fn a_daemon_whose_sync_fails_ends_and_is_sound_when_it_is_started_again() {
    assert_eq!(strike(Kind::Sync, 1).rounds, 1);
}

/// What came of so many rounds of a fault, in which nothing was wrong.
fn strike(kind: Kind, rounds: u64) -> Tally {
    // On a real disk: what is temporary may be in memory.
    let directory = tempfile::Builder::new().prefix("chaos-").tempdir_in("/var/tmp").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let tally: Tally = runtime.block_on(async {
        let cluster = Cluster::Ours(quorate::Cluster::start(&directory.path().join("ours")).await.unwrap());
        let settings = Settings { lasts: Duration::from_secs(600), rounds, kinds: vec![kind], seed: SEED };
        run(cluster, &settings).await
    });
    if !tally.is_good() {
        let kept = directory.keep();
        panic!("{}\nkept: {}", tally.complaint(), kept.display());
    }
    tally
}
