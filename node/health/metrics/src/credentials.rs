//! The expiry of the node's certificate and of its clients' certificates, under Kubernetes' names.

use std::sync::{
    LazyLock,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use prometheus_client::metrics::histogram::Histogram;
use quorate_proto::{clock::Timestamp, task_health::TaskHealth};

use super::exposition::Exposition;

/// The name of the task that renews the node's certificate.
pub const RENEWAL_TASK: &str = "credentials";

/// The buckets of the remaining validity, in hours. The usual alerts are at a day and at a week.
const BUCKET_HOURS: [f64; 9] = [0.0, 1.0, 6.0, 24.0, 48.0, 96.0, 168.0, 720.0, 8760.0];

static CLIENT_VALIDITY: LazyLock<Histogram> =
    LazyLock::new(|| Histogram::new(BUCKET_HOURS.map(|hours| hours * 3600.0)));

/// The Unix time at which the node's certificate expires, or 0 if that is not known.
static NODE_EXPIRY: AtomicI64 = AtomicI64::new(0);

/// Records the certificate of a new HTTPS connection.
pub fn record_client_certificate(not_after: Timestamp, wall: Timestamp) {
    CLIENT_VALIDITY.observe((not_after.as_second() - wall.as_second()) as f64);
}

/// Records the certificate that the node currently has.
pub fn record_node_certificate(not_after: Timestamp) {
    NODE_EXPIRY.store(not_after.as_second(), Relaxed);
}

/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, tasks: &[TaskHealth], wall: Timestamp) {
    let help = "Remaining validity of the client certificate of each new HTTPS connection";
    metrics.0.register("apiserver_client_certificate_expiration_seconds", help, CLIENT_VALIDITY.clone());
    let expiry = NODE_EXPIRY.load(Relaxed);
    if expiry != 0 {
        let help = "Remaining validity of the node's certificate";
        metrics.add_one("kubelet_certificate_manager_client_ttl_seconds", help, (expiry - wall.as_second()) as f64);
    }
    if let Some(task) = tasks.iter().find(|task| task.name == RENEWAL_TASK) {
        let help = "Failed attempts to renew the node's certificate";
        metrics.add_one("kubelet_certificate_manager_client_expiration_renew_errors", help, task.error_count as f64);
    }
}
