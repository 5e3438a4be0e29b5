//! Service account tokens for the pods of workers, which have no signing key (pure).
//!
//! Invariant: a worker gets only the tokens that the volumes of its own pods call for.

use quorate_objects::{
    identity::{
        pod_service_account,
        token::{Claims, DEFAULT_LIFETIME_SECONDS},
    },
    kinds::{PODS, SERVICEACCOUNTS},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
};
use serde_json::Value;

use super::{protocol::TokenRequest, references::select};

/// Returns the claims of the token that `worker` requests.
pub(crate) fn authorize(snapshot: &Snapshot, worker: NodeId, request: &TokenRequest) -> Result<Claims, ApiError> {
    let claims = || {
        let node = &snapshot.node_by_id(worker)?.object;
        let pod = &snapshot.find(&PODS, Some(&request.namespace), &request.pod)?.object.unparsed();
        let pod = Some(pod).filter(|pod| pod.uid() == request.uid && pod.as_pod().node_name() == Some(node.name()))?;
        let account = pod_service_account(pod.text(&["spec", "serviceAccountName"]));
        let account = &snapshot.find(&SERVICEACCOUNTS, pod.namespace(), account)?.object;
        let claims_of = |projection: &Value| {
            let audience = projection["audience"].as_str().filter(|audience| !audience.is_empty());
            let claims = Claims::new(account, audience.map(str::to_owned).into_iter().collect(), snapshot);
            let seconds = projection["expirationSeconds"].as_u64().unwrap_or(DEFAULT_LIFETIME_SECONDS);
            (claims.audiences == request.audiences && seconds == request.expiration_seconds).then_some(claims)
        };
        let projections = select(pod.at(&["spec"]), "volumes.*.projected.sources.*.serviceAccountToken");
        let mut claims = projections.into_iter().find_map(claims_of)?;
        (claims.binding.pod, claims.binding.node) = (Some(pod.into()), Some(node.into()));
        Some(claims)
    };
    claims().ok_or_else(|| {
        ApiError::new(Reason::Forbidden, "failed to issue a token", "no pod of this node has such a token volume")
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;
    use serde_json::json;

    use super::*;
    use crate::{keys::testing::KeyedCluster, membership::registration::provider_id};

    #[test]
    fn worker_gets_only_the_projected_tokens_of_its_own_pods() {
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
        assert!(!is_issued(1, request("other", 3600)));
        assert!(!is_issued(1, request("vault", 1 << 30)));
    }
}
