//! The certificates with which a member serves the kubelet API of workers and witnesses.
//!
//! Each names one node and its addresses, and is issued when a client connects.
//!
//! Invariant: the keys stay in this member's memory. A worker that had one could pose as an API server.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_keys::{
    sealer::{SecretError, SecretSealer},
    state::{self, KeyState},
};
use quorate_mesh::{Https, IdentityError, check_serving_name};
use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Clock, Instant},
    kv::txn::Revision,
    random::Random,
};
use thiserror::Error;

/// Time for which a certificate is used. It is far shorter than the validity, and bounds the effect of
/// a clock that was wrong.
const REUSE_PERIOD: Duration = Duration::from_secs(3600);

/// The reason why a worker gets no certificate.
#[derive(Debug, Error)]
pub(crate) enum CertificateError {
    #[error("failed to open the cluster's CA")]
    Authority(#[from] SecretError),
    #[error("failed to issue a serving certificate")]
    Issue(#[from] IdentityError),
}

/// Issues and caches the certificates.
pub(crate) struct WorkerCertificates {
    /// The member's own acceptor, whose trust the others share.
    https: Https,
    sealer: SecretSealer,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// By node name.
    issued: Mutex<BTreeMap<String, Issued>>,
}

struct Issued {
    acceptor: Https,
    names: Vec<String>,
    /// The revision of the `Cluster` object, which holds the CA.
    authority: Option<Revision>,
    at: Instant,
}

impl WorkerCertificates {
    pub(crate) fn new(https: Https, sealer: SecretSealer, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Self {
        Self { https, sealer, clock, random, issued: Mutex::default() }
    }

    /// Returns an acceptor whose certificate is valid for a Node's name and addresses.
    pub(super) fn acceptor(&self, node: &Object, snapshot: &Snapshot) -> Result<Https, CertificateError> {
        let mut names = vec![node.name().to_owned()];
        names.extend(node.as_node().addresses().map(|address| address.to_string()));
        // A node name such as `1` is not a valid DNS name.
        names.retain(|name| check_serving_name(name).is_ok());
        let authority = state::cluster(snapshot).map(|cluster| cluster.modified);
        let now = self.clock.now();
        let is_recent = |entry: &Issued| now.since(entry.at) < REUSE_PERIOD;

        // A panic cannot leave an entry partly written.
        let mut issued = self.issued.lock();
        if let Some(entry) = issued.get(node.name())
            && is_recent(entry)
            && entry.names == names
            && entry.authority == authority
        {
            return Ok(entry.acceptor.clone());
        }
        let mut credentials =
            self.sealer.authority(snapshot)?.issue_serving(&names, self.clock.wall(), &*self.random)?;
        credentials.authorities = KeyState::read(snapshot)?.authorities()?;
        let acceptor = self.https.with_serving_certificate(&credentials)?;
        // This also drops the entries of removed workers.
        issued.retain(|_, entry| is_recent(entry));
        issued.insert(node.name().to_owned(), Issued { acceptor: acceptor.clone(), names, authority, at: now });
        Ok(acceptor)
    }
}
