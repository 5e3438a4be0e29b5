//! Node certificate renewal. Every node can unseal the CA in the store and renews its own
//! certificate well before expiry.
//!
//! A machine that was off for a long time may get the correct time from the network only after its
//! daemon has started. Other nodes reject it until its certificate is renewed.
//!
//! Invariant: the key and the node ID never change, and a new certificate is on disk before it is
//! used.

use std::{sync::Arc, time::Duration};

use quorate_mesh::{Identity, Mesh};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::chain,
    random::Random,
};
use tokio_util::sync::CancellationToken;

use crate::{cache::Snapshots, data_dir::DataDir, membership::cluster_secrets::SecretSealer, task::Periodic};

/// Remaining validity below which a certificate is renewed: half of its thirty days.
const RENEW_BEFORE: Duration = Duration::from_secs(15 * 24 * 3600);
/// Interval between checks. Polling is needed because the wall clock can jump without notice.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The certificate renewal task.
pub(super) struct CertRenewal {
    pub(super) identity: Identity,
    pub(super) data_dir: Arc<DataDir>,
    pub(super) sealer: SecretSealer,
    pub(super) snapshots: Snapshots,
    pub(super) mesh: Mesh,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) random: Arc<dyn Random>,
}

impl CertRenewal {
    /// Renews the certificate whenever it is due, until `shutdown` is cancelled.
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        let mut last_logged = None;
        let mut passes = Periodic::immediate(POLL_INTERVAL, &shutdown);
        while passes.next_pass().await {
            let wall = self.clock.wall();
            if is_due(self.identity.credentials.not_after, wall) {
                match self.renew(wall) {
                    Ok(identity) => {
                        tracing::info!(until = %identity.credentials.not_after, "renewed the node certificate");
                        self.identity = identity;
                        last_logged = None;
                    }
                    Err(error) => {
                        let error = chain(&*error);
                        if last_logged.as_ref() != Some(&error) {
                            tracing::warn!(error, "failed to renew the node certificate; will retry");
                            last_logged = Some(error);
                        }
                    }
                }
            }
        }
    }

    fn renew(&self, wall: Timestamp) -> Result<Identity, Box<dyn std::error::Error + Send + Sync>> {
        let authority = self.sealer.authority(&self.snapshots.borrow())?;
        let old = &self.identity.credentials;
        let leaf = authority.issue_node(&old.key.signing_request()?, self.identity.node, wall, &*self.random)?;
        let identity = Identity::assemble(old.key.clone(), leaf, old.authorities.clone(), wall)?;
        identity.store(self.data_dir.path())?;
        self.mesh.replace_identity(identity.clone())?;
        Ok(identity)
    }
}

/// Returns whether a 30-day certificate should be renewed.
pub(super) fn is_due(not_after: Timestamp, wall: Timestamp) -> bool {
    let left = not_after.as_second().saturating_sub(wall.as_second());
    u64::try_from(left).is_ok_and(|left| left < RENEW_BEFORE.as_secs()) || left < 0
}

#[cfg(test)]
mod tests {

    use quorate_objects::snapshot::Snapshot;
    use quorate_proto::{ids::ClusterId, testing::FakeClock};
    use tokio::sync::watch;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::{
        clock::SystemRandom,
        cluster_config::{ClusterSettings, MAX_VOTERS},
        membership::{
            bootstrap,
            registration::{self, CreationContext},
        },
        testing::{pending_handler, start_mesh},
    };

    fn at(day: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap()
    }

    #[test]
    fn certificate_is_due_in_second_half_and_after_expiry() {
        let due = |day| is_due(at(30), at(day));
        assert_eq!([0, 14, 16, 29, 31].map(due), [false, false, true, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn certificate_is_renewed_within_a_minute_of_clock_jump() {
        let directory = tempfile::tempdir().unwrap();
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let settings = ClusterSettings {
            cluster_id: ClusterId(7),
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: MAX_VOTERS,
        };
        let bootstrap::NewCluster { identity, key, record, .. } =
            bootstrap::generate(settings, "n1", &random, at(0)).unwrap();
        let context = CreationContext { wall: at(0), random: &*random };
        let secrets = record.founding.as_ref().unwrap();
        let first = registration::bootstrap(&record.cluster, secrets, identity.node, "n1", &context).unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&first.txn).unwrap();
        let (_snapshots, newest) = watch::channel(Arc::new(snapshot));

        // The clock resumes from the time at which the machine was switched off.
        let clock = Arc::new(FakeClock::new(at(5)));
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let time = Arc::clone(&clock) as Arc<dyn Clock>;
        let mesh = start_mesh(identity.clone(), pending_handler(), None, Arc::clone(&time), &stop);
        let renewal = CertRenewal {
            identity,
            data_dir: Arc::new(DataDir::open(directory.path()).unwrap()),
            sealer: SecretSealer::new(key, Arc::clone(&random)),
            snapshots: newest,
            mesh,
            clock: time,
            random,
        };
        tasks.spawn(renewal.run(stop.clone()));
        let minute = Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(Identity::load(directory.path()).is_err(), "no renewal is due yet");

        clock.set_wall(at(100));
        tokio::time::sleep(minute).await;
        assert_eq!(Identity::load(directory.path()).unwrap().credentials.not_after, at(130));
        stop.cancel();
    }
}
