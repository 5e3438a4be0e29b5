//! The record of failed attempts to issue a certificate, in an annotation of the requesting Ingress.
//!
//! It carries the backoff to the next leader, and the cause to the list of problems. Editors can
//! change it, which affects only their own certificates.

use std::collections::BTreeMap;

use quorate_objects::object::Object;
use quorate_proto::clock::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The annotation. Its value is a JSON object of [`IssuanceFailure`] by the name of the Secret.
pub const ANNOTATION: &str = "quorate.dev/tls-failures";

/// The last attempt to [issue or renew](ingress.md#failures) a certificate has failed.
/// Manual: problems/ingresses
///
/// The event has the same reason.
pub const REASON: &str = "CertificateIssuanceFailed";

/// The cluster cannot issue a certificate that the Ingress requests, for example a wildcard without DNS-01, or a
/// certificate whose Secret would exceed a quota.
/// Manual: problems/ingresses
///
/// The event has the same reason.
pub const REFUSAL_REASON: &str = "CertificateRefused";

/// Maximum number of failures in one annotation, which bounds its size.
pub const MAX_FAILURES: usize = 32;

/// Maximum length of a cause in bytes.
pub const MAX_CAUSE_LEN: usize = 500;

/// Consecutive failed attempts to issue one certificate. This is a stored type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IssuanceFailure {
    /// A digest of the hosts and the settings of these attempts. A change ends the backoff.
    pub inputs: String,
    /// The number of attempts.
    pub attempts: u32,
    /// The Unix time of the last attempt.
    pub failed_at: i64,
    /// The Unix time of the next attempt.
    pub retry_at: i64,
    /// Why the last attempt failed.
    pub cause: String,
}

impl IssuanceFailure {
    /// Returns the message for users.
    #[must_use]
    pub fn describe(&self, secret: &str) -> String {
        let retry_at = Timestamp::from_second(self.retry_at).unwrap_or(Timestamp::MAX);
        // Editors can write the cause, and it reaches the status of the cluster.
        let cause = self.cause[..self.cause.floor_char_boundary(MAX_CAUSE_LEN)].replace(char::is_control, " ");
        format!("failed to issue the Secret `{secret}` (next attempt at {retry_at}): {cause}")
    }
}

/// Returns the failures of an Ingress by the name of the Secret. A malformed annotation has none, and
/// the leader removes it.
#[must_use]
pub fn read(ingress: &Object) -> BTreeMap<String, IssuanceFailure> {
    ingress.annotation(ANNOTATION).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Replaces the failures of an Ingress.
pub fn write(ingress: &mut Object, failures: &BTreeMap<String, IssuanceFailure>) {
    let path = ["metadata", "annotations", ANNOTATION];
    if failures.is_empty() {
        ingress.unset(&path);
    } else {
        ingress.set(&path, json!(failures).to_string());
    }
}
