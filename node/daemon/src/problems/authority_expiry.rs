//! Notice of the expiry of CA certificates that clients have copied, which only a person can replace (pure).

use std::time::Duration;

use quorate_keys::state::KeyState;
use quorate_leader::certificate_secret::AUTHORITY_SECRET;
use quorate_mesh::WebCertificateInfo;
use quorate_objects::{
    diagnosis::Finding, kinds::SECRETS, secret::secret_value, settings::NAMESPACE, snapshot::Snapshot,
};
use quorate_proto::clock::{Timestamp, time_between};

const NOTICE: Duration = Duration::from_hours(180 * 24);

/// Returns the findings, which are about the cluster.
pub(super) fn find(snapshot: &Snapshot, now: Timestamp) -> impl Iterator<Item = Finding> {
    [check_cluster_ca(snapshot, now), check_ingress_ca(snapshot, now)].into_iter().flatten()
}

/// The cluster cannot know whether a copy is left, so the finding lasts until the copies have expired.
fn check_cluster_ca(snapshot: &Snapshot, now: Timestamp) -> Option<Finding> {
    let expiry = Timestamp::from_second(KeyState::read(snapshot).ok()?.authority.previous_expiry?).ok()?;
    if now > expiry || time_between(now, expiry) > NOTICE {
        return None;
    }
    let cause = format!("the cluster has renewed its CA's certificate, and copies of the old one expire at {expiry}");
    let hint = "give the `ca.crt` of the ConfigMap `kube-root-ca.crt` to programs outside the cluster that have a copy, \
                such as kubeconfigs with a token or single sign-on; then silence this problem";
    // Copies of the CA's certificate from before its [renewal](security.md#renewal-of-the-ca) expire within {NOTICE}.
    // Manual: problems/cluster
    Some(Finding::warning("CaCopiesExpiring", cause).hint(hint))
}

fn check_ingress_ca(snapshot: &Snapshot, now: Timestamp) -> Option<Finding> {
    let secret = &snapshot.find(&SECRETS, Some(NAMESPACE), AUTHORITY_SECRET)?.object;
    // A malformed one is reported when it fails to sign.
    let WebCertificateInfo { renew_at, not_after, .. } = WebCertificateInfo::parse(&secret_value(secret, "tls.crt")?)?;
    // A CA of the user's own may have a lifetime that is shorter than the notice.
    if now < renew_at || time_between(now, not_after) > NOTICE {
        return None;
    }
    let finding = if now > not_after {
        // The [Ingress CA](ingress.md#cluster-ca) has expired.
        // Manual: problems/cluster
        Finding::error("IngressCaExpired", format!("the Ingress CA expired at {not_after}"))
    } else {
        // The [Ingress CA](ingress.md#cluster-ca) expires within {NOTICE}, and is in the last third of its lifetime.
        // Manual: problems/cluster
        Finding::warning("IngressCaExpiring", format!("the Ingress CA expires at {not_after}"))
    };
    let hint =
        format!("replace or delete the Secret {NAMESPACE}/{AUTHORITY_SECRET}, and install the new CA on the clients");
    Some(finding.hint(hint))
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;
    use quorate_host::clock::SystemRandom;
    use quorate_keys::testing::{KeyedCluster, at};
    use quorate_mesh::WebCertificate;
    use quorate_objects::kinds::CLUSTERS;
    use serde_json::json;

    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn expiry_of_each_ca_is_announced_half_a_year_ahead() {
        let mut cluster = KeyedCluster::new();
        let renewed = json!({"spec": {"authority": {"previousExpiry": at(3650 * DAY).as_second()}}});
        cluster.patch(&CLUSTERS, "cluster", &renewed);
        let chain = WebCertificate::authority(at(0), &SystemRandom).unwrap().chain;
        let secret = json!({"data": {"tls.crt": BASE64.encode(chain.as_bytes())}});
        cluster.patch_in(&SECRETS, NAMESPACE, AUTHORITY_SECRET, &secret);
        let reasons = |day: i64| Vec::from_iter(find(&cluster.snapshot, at(day * DAY)).map(|finding| finding.reason));
        assert_eq!(reasons(3460), [""; 0]);
        assert_eq!(reasons(3480), ["CaCopiesExpiring", "IngressCaExpiring"]);
        assert_eq!(reasons(3655), ["IngressCaExpired"]);
    }
}
