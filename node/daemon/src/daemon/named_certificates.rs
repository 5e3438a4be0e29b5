//! The task that loads the operator's own certificates for the API and the dashboard.
//!
//! The security setting `api-tls-secrets` names their Secrets. A Secret that cannot be used fails
//! the task, which `quorate status` shows, and does not affect the others.

use std::{sync::Arc, time::Duration};

use quorate_mesh::{Https, NamedCertificate, NamedCertificateError, NamedCertificates};
use quorate_objects::{
    kinds::{CONFIGMAPS, SECRETS},
    secret::secret_value,
    settings::NAMESPACE,
    snapshot::Snapshot,
};
use quorate_policy::security_settings::{self, SecuritySettings};
use quorate_proto::{
    clock::{Clock, Timestamp},
    kv::txn::Revision,
    limits::backoff::Backoff,
};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use thiserror::Error;

use super::serving_certificate::api_service_names;

/// Interval between checks of the expiry.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// What is wrong with one of the Secrets.
#[derive(Debug, Error)]
enum SecretError {
    #[error("it does not exist; create it with `kubectl create secret tls`")]
    NotFound,
    #[error("it has no key `{0}`")]
    MissingKey(&'static str),
    #[error(transparent)]
    Invalid(#[from] NamedCertificateError),
    #[error("its certificate expired at {0}; renew it")]
    Expired(Timestamp),
}

/// Keeps the HTTPS server's named certificates equal to their Secrets.
pub(super) struct NamedCertificateLoader {
    /// The names whose clients trust only the cluster's CA.
    reserved: [String; 4],
    https: Https,
    snapshots: Snapshots,
    clock: Arc<dyn Clock>,
    /// The Secrets of the last pass, and the revisions that it saw.
    secrets: Vec<String>,
    seen: Vec<Option<Revision>>,
}

impl Task for NamedCertificateLoader {
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| revisions(&self.secrets, snapshot) != self.seen).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        self.secrets.clone_from(&SecuritySettings::read(&snapshot).api_tls_secrets);
        self.seen = revisions(&self.secrets, &snapshot);
        match self.install(&self.secrets, &snapshot).as_slice() {
            [] => Ok(Next::After(POLL_INTERVAL)),
            problems => Err(problems.join("; ").into()),
        }
    }
}

impl NamedCertificateLoader {
    pub(super) fn new(zone: &str, https: Https, snapshots: Snapshots, clock: Arc<dyn Clock>) -> Self {
        Self { reserved: api_service_names(zone), https, snapshots, clock, secrets: Vec::new(), seen: Vec::new() }
    }

    /// Installs the usable certificates. Returns a message for each Secret that needs attention.
    fn install(&self, secrets: &[String], snapshot: &Snapshot) -> Vec<String> {
        let mut certificates = Vec::new();
        let mut problems = Vec::new();
        for name in secrets {
            let mut report = |error: SecretError| problems.push(format!("Secret {NAMESPACE}/{name}: {error}"));
            match load(name, snapshot) {
                Ok(certificate) => {
                    // It is presented regardless, because this node's clock may be the wrong one.
                    if certificate.not_after() < self.clock.wall() {
                        report(SecretError::Expired(certificate.not_after()));
                    }
                    certificates.push(certificate);
                }
                Err(error) => report(error),
            }
        }
        self.https.set_named_certificates(NamedCertificates::new(&certificates, &self.reserved));
        problems
    }
}

fn load(name: &str, snapshot: &Snapshot) -> Result<NamedCertificate, SecretError> {
    let secret = snapshot.find(&SECRETS, Some(NAMESPACE), name).ok_or(SecretError::NotFound)?;
    let value = |key| secret_value(&secret.object, key).ok_or(SecretError::MissingKey(key));
    Ok(NamedCertificate::from_pem(&value("tls.crt")?, &value("tls.key")?)?)
}

/// Returns the revisions of the settings and of the Secrets that they name.
fn revisions(secrets: &[String], snapshot: &Snapshot) -> Vec<Option<Revision>> {
    let settings = snapshot.find(&CONFIGMAPS, Some(NAMESPACE), security_settings::NAME);
    let secrets = secrets.iter().map(|name| snapshot.find(&SECRETS, Some(NAMESPACE), name));
    secrets.chain([settings]).map(|stored| stored.map(|stored| stored.modified)).collect()
}
