//! Service account tokens for the pods of workers, which have no signing key (pure).
//!
//! Invariant: a worker gets only the tokens that the volumes of its own pods call for.

use quorate_objects::{
    identity::{
        pod_service_account,
        token::{Claims, DEFAULT_LIFETIME_SECONDS},
    },
    kinds::{CSIDRIVERS, PODS, SERVICEACCOUNTS},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
};
use quorate_storage::csi;

use super::{protocol::TokenRequest, references::select};

/// Returns the claims of the token that `worker` requests.
pub fn authorize(snapshot: &Snapshot, worker: NodeId, request: &TokenRequest) -> Result<Claims, ApiError> {
    permitted_claims(snapshot, worker, request).ok_or_else(|| {
        ApiError::new(Reason::Forbidden, "failed to issue a token", "no pod of this node has such a token volume")
    })
}

fn permitted_claims(snapshot: &Snapshot, worker: NodeId, request: &TokenRequest) -> Option<Claims> {
    let node = &snapshot.node_by_id(worker)?.object;
    // Parsing a copy keeps the parsed tree out of the snapshot, which holds every pod.
    let pod = &snapshot.find(&PODS, Some(&request.namespace), &request.pod)?.object.unparsed();
    if pod.uid() != request.uid {
        return None; // The pod has been replaced by one of the same name.
    }
    if pod.as_pod().node_name() != Some(node.name()) {
        return None;
    }
    let account_name = pod_service_account(pod.text(&["spec", "serviceAccountName"]));
    let account = &snapshot.find(&SERVICEACCOUNTS, pod.namespace(), account_name)?.object;

    // The claims are built from the pod's spec and its drivers. The request only selects one of their tokens.
    let mut projections = select(pod.at(&["spec"]), "volumes.*.projected.sources.*.serviceAccountToken");
    let volumes = csi::bound_volumes(snapshot, pod);
    for driver in volumes.iter().filter_map(csi::driver_of).chain(csi::inline_drivers(pod)) {
        if let Some(driver) = snapshot.find(&CSIDRIVERS, None, driver) {
            projections.extend(driver.object.items(&["spec", "tokenRequests"]));
        }
    }
    for projection in projections {
        let audience = projection["audience"].as_str().filter(|audience| !audience.is_empty());
        let seconds = projection["expirationSeconds"].as_u64().unwrap_or(DEFAULT_LIFETIME_SECONDS);
        let mut claims = Claims::new(account, Vec::from_iter(audience.map(str::to_owned)), snapshot);
        if claims.audiences == request.audiences && seconds == request.expiration_seconds {
            claims.binding.pod = Some(pod.into());
            claims.binding.node = Some(node.into());
            return Some(claims);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::KeyedCluster;
    use quorate_membership::registration::provider_id;
    use quorate_proto::ids::ClusterId;
    use serde_json::json;

    use super::*;

    #[test]
    fn worker_gets_only_the_tokens_of_its_own_pods() {
        let mut cluster = KeyedCluster::new();
        for id in [1, 2] {
            cluster
                .patch_node(&format!("w{id}"), &json!({"spec": {"providerID": provider_id(ClusterId(1), NodeId(id))}}));
        }
        cluster.patch(&SERVICEACCOUNTS, "default", &json!({}));
        let volume = json!({"projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}]}});
        cluster.patch(&PODS, "web", &json!({"spec": {"nodeName": "w1", "volumes": [volume]}}));
        let request = |audience: &str, expiration_seconds| TokenRequest {
            namespace: "default".to_owned(),
            pod: "web".to_owned(),
            uid: "uid-web".to_owned(),
            audiences: vec![audience.to_owned()],
            expiration_seconds,
        };
        let is_issued = |worker, request| authorize(&cluster.snapshot, NodeId(worker), &request).is_ok();
        assert!(is_issued(1, request("vault", 3600)));
        assert!(!is_issued(2, request("vault", 3600)));
        assert!(!is_issued(3, request("vault", 3600)));
        assert!(!is_issued(1, TokenRequest { uid: "replaced".to_owned(), ..request("vault", 3600) }));
        assert!(!is_issued(1, request("other", 3600)));
        assert!(!is_issued(1, request("vault", 1 << 30)));

        for driver in ["used", "unused"] {
            cluster.patch(&CSIDRIVERS, driver, &json!({"spec": {"tokenRequests": [{"audience": driver}]}}));
        }
        cluster.patch(&PODS, "web", &json!({"spec": {"volumes": [{"csi": {"driver": "used"}}]}}));
        let is_issued = |worker, request| authorize(&cluster.snapshot, NodeId(worker), &request).is_ok();
        assert!(is_issued(1, request("used", 3600)));
        assert!(!is_issued(2, request("used", 3600)));
        assert!(!is_issued(1, request("unused", 3600)));
    }
}
