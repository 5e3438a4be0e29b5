//! The HTTPS serving certificate, which names this node's addresses and the `kubernetes` Service.
//!
//! The node issues it from the CA in its own snapshot and keeps it only in memory. It is issued
//! again when the machine's addresses change, and well before it expires.

use std::{error::Error, sync::Arc, time::Duration};

use quorate_mesh::Https;
use quorate_objects::{
    identity::{self, API_SERVICE},
    network_settings::NetworkSettings,
};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::chain,
    random::Random,
};
use tokio_util::sync::CancellationToken;

use super::{Daemon, cert_renewal::is_due};
use crate::{
    cache::Snapshots, data_dir::NodeRecord, membership::cluster_secrets::SecretSealer, peer::local_addresses,
    task::Periodic,
};

/// Interval between checks of the addresses and the expiry.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The task that maintains the serving certificate.
pub(super) struct ServingCertificate {
    /// The names that do not change while the node runs.
    names: Vec<String>,
    https: Https,
    sealer: SecretSealer,
    snapshots: Snapshots,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl ServingCertificate {
    pub(super) fn new(
        daemon: &Daemon,
        record: &NodeRecord,
        https: Https,
        sealer: SecretSealer,
        snapshots: Snapshots,
    ) -> Self {
        let zone = &record.cluster.zone;
        let service = ["", ".default", ".default.svc", &format!(".default.svc.{zone}")]
            .map(|suffix| format!("{API_SERVICE}{suffix}"));
        let service_address = identity::api_service_address(record.cluster.service_range.network());
        let mut names =
            vec![service_address.ip().to_string(), "localhost".to_owned(), "::1".to_owned(), record.name.clone()];
        names.extend(service);
        names.extend(daemon.addresses.iter().map(|address| address.ip().to_string()));
        names.extend(daemon.settings.tls_names.iter().cloned());
        // A node name such as `1` is not a valid DNS name.
        names.retain(|name| quorate_mesh::check_serving_name(name).is_ok());
        Self { names, https, sealer, snapshots, clock: Arc::clone(&daemon.clock), random: Arc::clone(&daemon.random) }
    }

    /// Keeps the certificate current until `shutdown` is cancelled.
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        // A node that has just joined receives the CA with the cluster's state.
        let has_ca = async { self.snapshots.wait_for(|snapshot| identity::root_ca(snapshot).is_some()).await.is_ok() };
        if shutdown.run_until_cancelled(has_ca).await != Some(true) {
            return;
        }
        let (mut current, mut was_failing) = (None, false);
        let mut passes = Periodic::immediate(POLL_INTERVAL, &shutdown);
        while passes.next_pass().await {
            let mut names = self.names.clone();
            names.extend(local_addresses::local().iter().map(ToString::to_string));
            names.extend(
                NetworkSettings::read(&self.snapshots.borrow()).cluster_address.map(|address| address.to_string()),
            );
            names.sort();
            names.dedup();
            let wall = self.clock.wall();
            if current.as_ref().is_some_and(|(named, not_after)| *named == names && !is_due(*not_after, wall)) {
                continue;
            }
            match self.issue(&names, wall) {
                Ok(not_after) => (current, was_failing) = (Some((names, not_after)), false),
                Err(error) if !std::mem::replace(&mut was_failing, true) => {
                    tracing::warn!(error = %chain(&*error), "failed to issue the serving certificate; will retry");
                }
                Err(_) => {}
            }
        }
    }

    /// Issues and installs a certificate. Returns its expiry.
    fn issue(&self, names: &[String], wall: Timestamp) -> Result<Timestamp, Box<dyn Error + Send + Sync>> {
        let credentials = self.sealer.authority(&self.snapshots.borrow())?.issue_serving(names, wall, &*self.random)?;
        self.https.set_serving_certificate(&credentials)?;
        Ok(credentials.not_after)
    }
}
