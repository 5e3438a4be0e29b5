//! Prometheus metrics of the certificates of Ingresses, which only the leader exports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};
use quorate_mesh::WebCertificateInfo;
use quorate_objects::secret::secret_value;
use quorate_objects::{
    kinds::{INGRESSES, SECRETS},
    snapshot::Snapshot,
};
use quorate_routing::{
    ingress::{Issuer, tls_entries},
    issuance_failure,
    network_settings::NetworkSettings,
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
struct SecretLabels {
    namespace: String,
    secret: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
struct IngressLabels {
    /// The namespace and the name, as in the metrics of requests.
    ingress: String,
}

static START: LazyLock<Family<SecretLabels, Gauge>> = LazyLock::new(Family::default);
static EXPIRY: LazyLock<Family<SecretLabels, Gauge>> = LazyLock::new(Family::default);
static FAILING: LazyLock<Family<IngressLabels, Gauge>> = LazyLock::new(Family::default);

/// Replaces the series with those of a snapshot. They cover users' own Secrets and the default
/// certificate too.
pub fn record(snapshot: &Snapshot) {
    let mut secrets = BTreeSet::new();
    if let Some((namespace, secret)) = NetworkSettings::read(snapshot).ingress_default_certificate.clone() {
        secrets.insert(SecretLabels { namespace, secret });
    }
    let mut failing = BTreeMap::new();
    for stored in snapshot.list(&INGRESSES) {
        let ingress = &stored.object;
        let namespace = ingress.namespace().unwrap_or_default();
        let issuer = Issuer::of(ingress);
        for secret in tls_entries(ingress, issuer).into_iter().filter_map(|entry| entry.secret) {
            secrets.insert(SecretLabels { namespace: namespace.to_owned(), secret });
        }
        if issuer.is_some() {
            let count = i64::try_from(issuance_failure::read(ingress).len()).unwrap_or(i64::MAX);
            failing.insert(IngressLabels { ingress: format!("{namespace}/{}", ingress.name()) }, count);
        }
    }
    let mut certificates = Vec::new();
    for labels in secrets {
        let found = snapshot.find(&SECRETS, Some(labels.namespace.as_str()), &labels.secret);
        let chain = found.and_then(|found| secret_value(&found.object, "tls.crt"));
        if let Some(info) = chain.and_then(|chain| WebCertificateInfo::parse(&chain)) {
            certificates.push((labels, info));
        }
    }
    // The values are computed first, so that a scrape rarely meets the cleared families.
    clear();
    for (labels, info) in certificates {
        START.get_or_create(&labels).set(info.not_before.as_second());
        EXPIRY.get_or_create(&labels).set(info.not_after.as_second());
    }
    for (labels, count) in failing {
        FAILING.get_or_create(&labels).set(count);
    }
}

/// Removes all series.
pub fn clear() {
    START.clear();
    EXPIRY.clear();
    FAILING.clear();
}

/// Manual: metrics/daemon; rows: metrics
pub(super) fn register(registry: &mut Registry) {
    let help = "Unix time from which the certificate in a TLS Secret of an Ingress is valid";
    registry.register("quorate_ingress_certificate_not_before_timestamp_seconds", help, START.clone());
    let help = "Unix time at which the certificate in a TLS Secret of an Ingress expires";
    registry.register("quorate_ingress_certificate_expiration_timestamp_seconds", help, EXPIRY.clone());
    let help = "Certificates of an Ingress whose last issuance or renewal failed";
    registry.register("quorate_ingress_certificates_failing", help, FAILING.clone());
}
