//! Join approval: verifies a joining machine's proof and token, registers it, and signs its
//! certificate.
//!
//! Any node can approve a join. The CA and the token verifiers are in the store, sealed with a key
//! that every node has.
//!
//! Invariant: no input from a joining machine is trusted before its proof is verified, and its
//! token is consumed before anything is signed.

use std::sync::Arc;

use async_trait::async_trait;
use data_encoding::HEXLOWER;
use quorate_apiserver::ObjectStore;
use quorate_mesh::join::{self, JoinAdmission, JoinAttempt, JoinGrantParts, Peer, RejoinAttempt, errors};
use quorate_objects::{
    kinds::{JOINTOKENS, NODES},
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Outcome},
    random::Random,
    rpc::handshake::Epoch,
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::{
    cluster_config::ClusterSettings,
    membership::{
        cluster_secrets::SecretSealer,
        id_replacement::{self, IdReplacement, REPLACEMENT_FAILED},
        registration::{self, CreationContext, JOIN_FAILED, JoinCandidate, Registration},
    },
};

/// Maximum registration attempts when concurrent joins conflict. They compete for the same token
/// and pod range, so only one of them succeeds in each round.
const MAX_ATTEMPTS: usize = 64;

/// The settings that a joining node receives with its identity. They are sent as JSON, so fields
/// may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinSettings {
    /// The cluster's settings.
    pub cluster: ClusterSettings,
    /// The node's part of the pod range.
    pub pod_range: ipnet::Ipv4Net,
    /// The cluster's epoch.
    #[serde(default)]
    pub epoch: Epoch,
}

/// Approves join and replacement requests.
pub(crate) struct JoinApprover {
    objects: Arc<dyn ObjectStore>,
    sealer: SecretSealer,
    epoch: Epoch,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl JoinApprover {
    /// Creates the approver for this node and the cluster's current epoch.
    #[must_use]
    pub(crate) const fn new(
        objects: Arc<dyn ObjectStore>,
        sealer: SecretSealer,
        epoch: Epoch,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        Self { objects, sealer, epoch, clock, random }
    }

    fn verify_proof(&self, snapshot: &Snapshot, token: &str, attempt: &JoinAttempt) -> Result<(), ApiError> {
        let stored = snapshot.find(&JOINTOKENS, None, token).ok_or_else(errors::unknown_token)?;
        let sealed = stored.object.text(&["spec", "verifier"]).unwrap_or_default();
        let verifier = self.sealer.verifier(token, sealed)?;
        if join::check_proof(&verifier, attempt) { Ok(()) } else { Err(errors::unknown_token()) }
    }

    async fn register(
        &self,
        settings: &ClusterSettings,
        candidate: &JoinCandidate<'_>,
    ) -> Result<(Registration, Arc<Snapshot>), ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            if let Some(registration) = registration::find_existing(&snapshot, candidate) {
                return Ok((registration, snapshot));
            }
            let moment = CreationContext { wall: self.clock.wall(), random: &*self.random };
            let registration = registration::register(&snapshot, settings, candidate, &moment)?;
            match self.objects.propose(self.random.request_id(), registration.txn.clone()).await? {
                Outcome::Applied(_) => return Ok((registration, snapshot)),
                Outcome::Stale(key) => tracing::debug!(%key, "join conflicted with a concurrent join; retrying"),
            }
        }
        let because = format!("registration conflicted with concurrent joins {MAX_ATTEMPTS} times in a row");
        Err(ApiError::new(Reason::Unavailable, JOIN_FAILED, because).hint("try again"))
    }
}

#[async_trait]
impl JoinAdmission for JoinApprover {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let join_request = attempt.params().map_err(|error| errors::malformed(chain(&error)))?;
        let token = join_request.token.to_string();
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        self.verify_proof(&snapshot, &token, &attempt)?;
        let settings = ClusterSettings::read(&snapshot).ok_or_else(|| {
            ApiError::new(Reason::Unavailable, JOIN_FAILED, "the cluster has not been bootstrapped yet")
                .hint("try again")
        })?;
        let request = HEXLOWER.encode(digest(&SHA256, &attempt.request).as_ref());
        let candidate = JoinCandidate {
            node: NodeId(self.random.id()),
            requested_name: &join_request.name,
            token: &token,
            request: &request,
            addresses: &join_request.addresses,
        };
        let (registration, snapshot) = self.register(&settings, &candidate).await?;
        tracing::info!(node = registration.name, id = %registration.node, from = %attempt.source, "node joined");
        self.grant(registration, &snapshot, settings, &join_request.signing_request)
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let new = NodeId(self.random.id());
        let join_request = &attempt.params;
        let loser =
            IdReplacement { old: attempt.node, new, request: join_request.request, addresses: &join_request.addresses };
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            let settings = ClusterSettings::read(&snapshot).ok_or_else(|| {
                ApiError::new(Reason::Unavailable, REPLACEMENT_FAILED, "the cluster has not been bootstrapped yet")
                    .hint("try again")
            })?;
            if let Some(registration) = id_replacement::find_existing(&snapshot, &loser) {
                return self.grant(registration, &snapshot, settings, &join_request.signing_request);
            }
            let registration = id_replacement::replace(&snapshot, settings.cluster_id, &loser)?;
            match self.objects.propose(self.random.request_id(), registration.txn.clone()).await? {
                Outcome::Applied(_) => {
                    tracing::warn!(
                        node = registration.name, old = %attempt.node, new = %registration.node, from = %attempt.source,
                        "node lost its data and rejoined with a new ID"
                    );
                    return self.grant(registration, &snapshot, settings, &join_request.signing_request);
                }
                Outcome::Stale(key) => tracing::debug!(%key, "node object was modified concurrently; retrying"),
            }
        }
        let because = format!("its node object was modified concurrently {MAX_ATTEMPTS} times in a row");
        Err(ApiError::new(Reason::Unavailable, REPLACEMENT_FAILED, because).hint("try again"))
    }
}

impl JoinApprover {
    /// Signs the certificate for a registration and adds everything else that a member needs.
    fn grant(
        &self,
        registration: Registration,
        snapshot: &Snapshot,
        settings: ClusterSettings,
        signing_request: &[u8],
    ) -> Result<JoinGrantParts, ApiError> {
        let internal = |error: &dyn std::error::Error| ApiError::new(Reason::Internal, JOIN_FAILED, chain(error));
        let authority = self.sealer.authority(snapshot)?;
        let leaf = authority
            .issue_node(signing_request, registration.node, self.clock.wall(), &*self.random)
            .map_err(|error| internal(&error))?;
        let join_settings = JoinSettings { cluster: settings, pod_range: registration.pod_range, epoch: self.epoch };
        Ok(JoinGrantParts {
            node: registration.node,
            name: registration.name,
            leaf,
            authorities: vec![authority.certificate().clone()],
            cluster_key: self.sealer.key().into(),
            peers: peers(snapshot),
            settings: serde_json::to_vec(&join_settings).map_err(|error| internal(&error))?.into(),
        })
    }
}

/// An approver that holds requests until the real one has been initialised.
pub(crate) struct DeferredJoinApprover(pub Arc<SetOnce<JoinApprover>>);

#[async_trait]
impl JoinAdmission for DeferredJoinApprover {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.wait().await.admit(attempt).await
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.wait().await.replace(attempt).await
    }
}

/// Returns the members' addresses from their Node objects.
#[must_use]
pub(crate) fn peers(snapshot: &Snapshot) -> Vec<Peer> {
    let peer = |object| {
        let node = registration::node_id(object)?;
        Some(Peer { node, addresses: registration::addresses(object) })
    };
    snapshot.list(&NODES).filter_map(|stored| peer(&stored.object)).collect()
}
