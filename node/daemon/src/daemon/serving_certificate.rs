//! The HTTPS serving certificate, which names this node's addresses and the `kubernetes` Service.
//!
//! The node issues it from the CA in its own snapshot and keeps it only in memory. It is issued
//! again when the machine's addresses or the CAs change, and well before it expires.

use std::{error::Error, sync::Arc, time::Duration};

use quorate_keys::{
    sealer::SecretSealer,
    state::{self, KeyState},
};
use quorate_membership::local_addresses;
use quorate_mesh::Https;
use quorate_objects::{
    identity::{self, API_SERVICE},
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, Timestamp, distance},
    error::chain,
    kv::txn::Revision,
    limits::backoff::Backoff,
    random::Random,
};
use quorate_routing::network_settings::NetworkSettings;
use quorate_state::{data_dir::NodeRecord, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};

use super::{
    Daemon,
    credentials::{LIFETIME, is_due},
};

/// Interval between checks of the addresses and the expiry.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the DNS names under which pods reach the API.
pub(super) fn api_service_names(zone: &str) -> [String; 4] {
    ["", ".default", ".default.svc", &format!(".default.svc.{zone}")].map(|suffix| format!("{API_SERVICE}{suffix}"))
}

/// The task that maintains the serving certificate.
pub(super) struct ServingCertificate {
    /// The names that do not change while the node runs.
    names: Vec<String>,
    https: Https,
    sealer: SecretSealer,
    snapshots: Snapshots,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// The revision of the `Cluster` object in the last pass.
    seen: Option<Revision>,
    issued: Option<Issued>,
}

/// The current certificate, and what it was issued from.
struct Issued {
    names: Vec<String>,
    cluster: Option<Revision>,
    not_after: Timestamp,
}

fn cluster_revision(snapshot: &Snapshot) -> Option<Revision> {
    state::cluster(snapshot).map(|cluster| cluster.modified)
}

impl Task for ServingCertificate {
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| cluster_revision(snapshot) != self.seen).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        self.seen = cluster_revision(&snapshot);
        // A node that has just joined, or has missed a rotation, gets the CA with the cluster's state.
        let Some(state) = KeyState::read(&snapshot).ok().filter(|state| self.sealer.is_current(state)) else {
            pass.inconclusive();
            return Ok(Next::After(POLL_INTERVAL));
        };
        let (names, wall) = (self.current_names(&snapshot), self.clock.wall());
        let is_current = |issued: &Issued| {
            // The clock was ahead when a certificate was issued that outlasts a new one.
            let is_too_long = distance(issued.not_after, wall) > LIFETIME + POLL_INTERVAL;
            issued.names == names && issued.cluster == self.seen && !is_due(issued.not_after, wall) && !is_too_long
        };
        if !self.issued.as_ref().is_some_and(is_current) {
            let not_after = self.issue(&snapshot, &state, &names, wall).map_err(|error| chain(&*error))?;
            self.issued = Some(Issued { names, cluster: self.seen, not_after });
        }
        Ok(Next::After(POLL_INTERVAL))
    }
}

impl ServingCertificate {
    pub(super) fn new(
        daemon: &Daemon,
        record: &NodeRecord,
        https: Https,
        sealer: SecretSealer,
        snapshots: Snapshots,
    ) -> Self {
        let service_address = identity::api_service_address(record.cluster.service_range.network());
        let mut names =
            vec![service_address.ip().to_string(), "localhost".to_owned(), "::1".to_owned(), record.name.clone()];
        names.extend(api_service_names(&record.cluster.zone));
        names.extend(daemon.addresses.iter().map(|address| address.ip().to_string()));
        names.extend(daemon.settings.tls_names.iter().cloned());
        // A node name such as `1` is not a valid DNS name.
        names.retain(|name| quorate_mesh::check_serving_name(name).is_ok());
        Self {
            names,
            https,
            sealer,
            snapshots,
            clock: Arc::clone(&daemon.clock),
            random: Arc::clone(&daemon.random),
            seen: None,
            issued: None,
        }
    }

    fn current_names(&self, snapshot: &Snapshot) -> Vec<String> {
        let mut names = self.names.clone();
        names.extend(local_addresses::local().iter().map(ToString::to_string));
        names.extend(NetworkSettings::read(snapshot).cluster_address.map(|address| address.to_string()));
        names.sort();
        names.dedup();
        names
    }

    /// Issues and installs a certificate. Returns its expiry.
    fn issue(
        &self,
        snapshot: &Snapshot,
        state: &KeyState,
        names: &[String],
        wall: Timestamp,
    ) -> Result<Timestamp, Box<dyn Error + Send + Sync>> {
        let mut credentials = self.sealer.authority(snapshot)?.issue_serving(names, wall, &*self.random)?;
        credentials.authorities = state.authorities()?;
        self.https.set_serving_certificate(&credentials)?;
        Ok(credentials.not_after)
    }
}
