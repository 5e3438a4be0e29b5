//! Renews this node's certificate long before it ends: the authority is in the store, and every node can open it.
//!
//! A machine that was off for long may learn only from the network how late it is, after its daemon has started. Until its certificate is
//! renewed then, no other node lets it in.
//!
//! Invariant: the key and the node id stay; a new certificate is on disk before it is used.

use std::{sync::Arc, time::Duration};

use quorate_mesh::{Identity, Mesh};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::chain,
    random::Random,
};
use tokio_util::sync::CancellationToken;

use crate::{daemon::data_dir::Home, membership::cluster_secrets::Vault, reconcile_loop::Snapshots};

/// A certificate with less left than this is renewed: half of its thirty days.
const LEFT: Duration = Duration::from_secs(15 * 24 * 3600);
/// How often it is looked at: wall time may jump, and nobody says so.
const LOOK: Duration = Duration::from_secs(10);

/// What renewing needs.
pub(super) struct Renewal {
    pub(super) identity: Identity,
    pub(super) home: Arc<Home>,
    pub(super) vault: Vault,
    pub(super) snapshots: Snapshots,
    pub(super) mesh: Mesh,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) random: Arc<dyn Random>,
}

impl Renewal {
    /// Renews whenever it is time, until the token is cancelled.
    pub(super) async fn keep(mut self, shutdown: CancellationToken) {
        let mut told = None;
        loop {
            let wall = self.clock.wall();
            if is_due(self.identity.credentials.not_after, wall) {
                match self.renew(wall) {
                    Ok(identity) => {
                        tracing::info!(until = %identity.credentials.not_after, "this node's certificate was renewed");
                        self.identity = identity;
                        told = None;
                    }
                    Err(error) => {
                        let error = chain(&*error);
                        if told.as_ref() != Some(&error) {
                            tracing::warn!(error, "this node's certificate was not renewed; it is tried again soon");
                            told = Some(error);
                        }
                    }
                }
            }
            if shutdown.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_none() {
                return;
            }
        }
    }

    fn renew(&self, wall: Timestamp) -> Result<Identity, Box<dyn std::error::Error + Send + Sync>> {
        let authority = self.vault.authority(&self.snapshots.borrow())?;
        let old = &self.identity.credentials;
        let leaf = authority.issue_node(&old.key.signing_request()?, self.identity.node, wall, &*self.random)?;
        let identity = Identity::assemble(old.key.clone(), leaf, old.authorities.clone(), wall)?;
        identity.store(self.home.path())?;
        self.mesh.replace_identity(identity.clone())?;
        Ok(identity)
    }
}

fn is_due(not_after: Timestamp, wall: Timestamp) -> bool {
    let left = not_after.as_second().saturating_sub(wall.as_second());
    u64::try_from(left).is_ok_and(|left| left < LEFT.as_secs()) || left < 0
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use quorate_objects::snapshot::Snapshot;
    use quorate_proto::{clock::Instant, ids::ClusterId};
    use tokio::sync::watch;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::{
        clock::SystemRandom,
        cluster_config::{ClusterSettings, MAX_VOTERS},
        membership::{
            bootstrap,
            registration::{self, Moment},
        },
        testing::{answering, nobody},
    };

    fn at(day: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap()
    }

    #[test]
    fn a_certificate_is_renewed_in_the_second_half_of_its_life_and_after_it() {
        let due = |day| is_due(at(30), at(day));
        assert_eq!([0, 14, 16, 29, 31].map(due), [false, false, true, true, true]);
    }

    /// The day on a machine's clock.
    struct Day(AtomicI64);

    impl Clock for Day {
        fn now(&self) -> Instant {
            Instant::default()
        }

        fn wall(&self) -> Timestamp {
            at(self.0.load(Ordering::SeqCst))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_learns_only_after_its_start_how_long_it_was_off_has_a_good_certificate_within_a_minute() {
        let directory = tempfile::tempdir().unwrap();
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let settings = ClusterSettings {
            cluster_id: ClusterId(7),
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            zone: "cluster.local".to_owned(),
            max_voters: MAX_VOTERS,
        };
        let bootstrap::Founding { identity, key, record, .. } =
            bootstrap::make(settings, "n1", &random, at(0)).unwrap();
        let moment = Moment { wall: at(0), random: &*random };
        let secrets = record.founding.as_ref().unwrap();
        let first = registration::found(&record.cluster, secrets, identity.node, "n1", &moment).unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&first.txn).unwrap();
        let (_snapshots, newest) = watch::channel(Arc::new(snapshot));

        // It goes on where it was when the machine was switched off.
        let clock = Arc::new(Day(AtomicI64::new(5)));
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let time = Arc::clone(&clock) as Arc<dyn Clock>;
        let mesh = answering(identity.clone(), nobody(), None, Arc::clone(&time), &stop);
        let renewal = Renewal {
            identity,
            home: Arc::new(Home::open(directory.path()).unwrap()),
            vault: Vault::new(key, Arc::clone(&random)),
            snapshots: newest,
            mesh,
            clock: time,
            random,
        };
        tasks.spawn(renewal.keep(stop.clone()));
        let minute = Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(Identity::load(directory.path()).is_err(), "there was nothing to renew");

        clock.0.store(100, Ordering::SeqCst);
        tokio::time::sleep(minute).await;
        assert_eq!(Identity::load(directory.path()).unwrap().credentials.not_after, at(130));
        stop.cancel();
    }
}
