//! Join approval: verifies a joining machine's proof and token, registers it, and signs its
//! certificate.
//!
//! Any member can approve a join or a renewal. The CA and the token verifiers are in the store, sealed
//! with a key that every member has.
//!
//! Invariant: no input from a joining machine is trusted before its proof is verified, and its
//! token is consumed before anything is signed.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use data_encoding::HEXLOWER;
use quorate_apiserver::ObjectStore;
use quorate_keys::{rotation, sealer::SecretSealer, state::KeyState};
use quorate_mesh::{
    RegisteredAt,
    join::{self, JoinAdmission, JoinAttempt, JoinGrantParts, Peer, RejoinAttempt, RenewalAttempt, errors},
    request_fingerprint,
};
use quorate_objects::{
    kinds::JOINTOKENS,
    node_role::{self, ISSUER, NodeRole},
    object::Object,
    snapshot::{Flag, Snapshot, Stored},
};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Outcome},
    random::Random,
    rpc::handshake::Epoch,
};
use quorate_raft::Status;
use quorate_state::cluster_config::ClusterSettings;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{SetOnce, watch},
    time::timeout,
};

use crate::{
    id_replacement::{self, IdReplacement, REPLACEMENT_FAILED, Step},
    registration::{self, CreationContext, JOIN_FAILED, JoinCandidate, Registration},
    renewal, roles,
};

/// Maximum registration attempts when concurrent joins conflict. They compete for the same token
/// and pod range, so only one of them succeeds in each round.
const MAX_ATTEMPTS: usize = 64;

/// Time that a renewal waits for the leader before it is decided on the local state.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that a joining node receives with its identity. They are sent as JSON, so fields
/// may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinSettings {
    /// The cluster's settings.
    pub cluster: ClusterSettings,
    /// The node's part of the pod range.
    pub pod_range: ipnet::Ipv4Net,
    /// The cluster's epoch.
    #[serde(default)]
    pub epoch: Epoch,
}

/// Approves join and replacement requests.
pub struct JoinApprover {
    objects: Arc<dyn ObjectStore>,
    raft: watch::Receiver<Status>,
    sealer: SecretSealer,
    epoch: Epoch,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl JoinApprover {
    /// Creates the approver for this node and the cluster's current epoch.
    #[must_use]
    pub const fn new(
        objects: Arc<dyn ObjectStore>,
        raft: watch::Receiver<Status>,
        sealer: SecretSealer,
        epoch: Epoch,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        Self { objects, raft, sealer, epoch, clock, random }
    }

    fn verify_proof(&self, snapshot: &Snapshot, token: &str, attempt: &JoinAttempt) -> Result<(), ApiError> {
        let stored = snapshot.find(&JOINTOKENS, None, token).ok_or_else(errors::unknown_token)?;
        let sealed = stored.object.text(&["spec", "verifier"]).unwrap_or_default();
        let verifier = self.sealer.verifier(token, sealed)?;
        if join::check_proof(&verifier, attempt) { Ok(()) } else { Err(errors::unknown_token()) }
    }

    /// Registers a machine, or finds its earlier registration.
    async fn register(
        &self,
        mut candidate: JoinCandidate<'_>,
        requested: NodeRole,
        version: &str,
        key: &str,
    ) -> Result<(NodeId, Arc<Snapshot>), ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            if let Some(registration) = registration::find_existing(&snapshot, &candidate, key) {
                return Ok((registration.node, snapshot));
            }
            let moment = CreationContext { wall: self.clock.wall(), random: &*self.random };
            let token = registration::usable_token(&snapshot, candidate.token, moment.wall)?;
            candidate.privileges = roles::admit(JOIN_FAILED, &snapshot, &token.object, requested)?;
            roles::check_version(JOIN_FAILED, &snapshot, version, candidate.privileges.role)?;
            candidate.privileges.certificate = Some((key.to_owned(), KeyState::read(&snapshot)?.fingerprint()?));
            let Registration { mut txn, name, .. } =
                registration::register(&snapshot, &settings(&snapshot)?, &candidate, &moment)?;
            if candidate.privileges.role == NodeRole::Witness {
                txn.compares.extend(rotation::admit_witness(JOIN_FAILED, &snapshot)?.compares);
            }
            match self.objects.propose(self.random.request_id(), txn).await? {
                Outcome::Applied(revision) => {
                    tracing::info!(node = name, id = %candidate.node, role = %candidate.privileges.role, "node joined");
                    return Ok((candidate.node, self.objects.snapshot(ReadConsistency::AtLeast(revision)).await?));
                }
                Outcome::Stale(key) => tracing::debug!(%key, "join conflicted with a concurrent join; retrying"),
            }
        }
        let because = format!("registration conflicted with concurrent joins {MAX_ATTEMPTS} times in a row");
        Err(ApiError::new(Reason::Unavailable, JOIN_FAILED, because).hint("try again"))
    }

    /// Records a node's key and the issuing CA. Returns whether the record is current.
    async fn record_certificate(&self, snapshot: &Snapshot, node: &Stored, key: &str) -> Result<bool, ApiError> {
        let Some(txn) = roles::record_certificate(node, key, &KeyState::read(snapshot)?.fingerprint()?) else {
            return Ok(true);
        };
        Ok(matches!(self.objects.propose(self.random.request_id(), txn).await?, Outcome::Applied(_)))
    }

    /// Signs the certificate of a registered node, and adds everything else that its role needs.
    fn grant(&self, snapshot: &Snapshot, id: NodeId, signing_request: &[u8]) -> Result<JoinGrantParts, ApiError> {
        let internal = |error: &dyn std::error::Error| ApiError::new(Reason::Internal, JOIN_FAILED, chain(error));
        let node = snapshot.node_by_id(id).map(|node| &node.object);
        let (node, pod_range) = node
            .and_then(|node| Some((node, registration::pod_range(node)?)))
            .ok_or_else(|| ApiError::new(Reason::NotFound, JOIN_FAILED, "the node has been deleted"))?;
        let (role, state) = (node_role::role(node), KeyState::read(snapshot)?);
        if !self.sealer.is_current(&state) {
            return Err(ApiError::new(Reason::Unavailable, JOIN_FAILED, "this member is catching up").hint("try again"));
        }
        let registered_at = RegisteredAt { epoch: self.epoch.number, revision: snapshot.revision() };
        let leaf = self.sealer.authority(snapshot)?.issue_registered_node(
            signing_request,
            (id, role),
            registered_at,
            self.clock.wall(),
            &*self.random,
        );
        let key = match role {
            NodeRole::Member => self.sealer.key(),
            // It is derived, so that any member can hand it to a locked node again.
            NodeRole::Worker | NodeRole::Witness => self.sealer.key().derive(&format!("node-key/{id}")),
        };
        let join_settings = JoinSettings { cluster: settings(snapshot)?, pod_range, epoch: self.epoch };
        Ok(JoinGrantParts {
            node: id,
            name: node.name().to_owned(),
            leaf: leaf.map_err(|error| internal(&error))?,
            authorities: state.authorities()?,
            cluster_key: (&key).into(),
            peers: peers(snapshot),
            settings: serde_json::to_vec(&join_settings).map_err(|error| internal(&error))?.into(),
        })
    }
}

fn settings(snapshot: &Snapshot) -> Result<ClusterSettings, ApiError> {
    ClusterSettings::read(snapshot).ok_or_else(|| {
        ApiError::new(Reason::Unavailable, JOIN_FAILED, "the cluster has not been bootstrapped yet").hint("try again")
    })
}

#[async_trait]
impl JoinAdmission for JoinApprover {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let (join_request, role) = attempt.params().map_err(|error| errors::malformed(chain(&error)))?;
        let token = join_request.token.to_string();
        self.verify_proof(&*self.objects.snapshot(ReadConsistency::Linearizable).await?, &token, &attempt)?;
        let key = request_fingerprint(&join_request.signing_request).map_err(errors::malformed)?;
        let request = HEXLOWER.encode(digest(&SHA256, &attempt.request).as_ref());
        let candidate = JoinCandidate {
            node: NodeId(self.random.id()),
            requested_name: &join_request.name,
            token: &token,
            request: &request,
            addresses: &join_request.addresses,
            privileges: roles::Privileges::default(),
        };
        let (node, snapshot) = self.register(candidate, role, &join_request.build, &key).await?;
        self.grant(&snapshot, node, &join_request.signing_request)
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let params = &attempt.params;
        let key = request_fingerprint(&params.signing_request).map_err(errors::malformed)?;
        let replacement = IdReplacement {
            old: attempt.node,
            request: params.request,
            key: &key,
            addresses: &params.addresses,
            copy: attempt.copy,
        };
        let new = replacement.new_id();
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            // The node keeps its role, and a promotion has been checked when it was requested.
            roles::check_version(REPLACEMENT_FAILED, &snapshot, &params.build, NodeRole::Worker)?;
            match id_replacement::next_step(&snapshot, settings(&snapshot)?.cluster_id, &replacement)? {
                // The next iteration finds out whether the transaction was stale.
                Step::Commit(txn) => {
                    self.objects.propose(self.random.request_id(), txn).await?;
                }
                Step::Grant => {
                    let grant = self.grant(&snapshot, new, &params.signing_request)?;
                    tracing::warn!(node = grant.name, old = %attempt.node, %new, from = %attempt.source, "node rejoined with a new ID");
                    return Ok(grant);
                }
            }
        }
        let because = format!("its node object was modified concurrently {MAX_ATTEMPTS} times in a row");
        Err(ApiError::new(Reason::Unavailable, REPLACEMENT_FAILED, because).hint("try again"))
    }

    async fn renew(&self, attempt: RenewalAttempt) -> Result<JoinGrantParts, ApiError> {
        // The quorum may need the renewing node, so its absence must not block the renewal.
        let confirmed = timeout(QUORUM_TIMEOUT, self.objects.snapshot(ReadConsistency::Linearizable)).await;
        let confirmed = confirmed.ok().and_then(Result::ok);
        let (has_quorum, snapshot) = (confirmed.is_some(), confirmed.unwrap_or_else(|| self.objects.latest()));
        let in_group = self.raft.borrow().members.iter().any(|member| member.id == attempt.node);
        let node = renewal::approve(&snapshot, &attempt, in_group).map_err(|error| match has_quorum {
            true => error,
            // Another member may know better.
            false => ApiError { reason: Reason::Unavailable, ..error },
        })?;
        // A member records its certificate itself, once it has stored the cluster key. After a change
        // of ID it cannot until it has caught up, and its old identity would stay usable for that long.
        let needs_record =
            node_role::role(&node.object) != NodeRole::Member || node.object.annotation(ISSUER).is_none();
        if has_quorum && needs_record && !self.record_certificate(&snapshot, node, &attempt.fingerprint).await? {
            return Err(ApiError::new(Reason::Unavailable, JOIN_FAILED, "the node was modified concurrently"));
        }
        self.grant(&snapshot, attempt.node, &attempt.signing_request)
    }
}

/// An approver that holds requests until the real one has been initialised.
pub struct DeferredJoinApprover(pub Arc<SetOnce<JoinApprover>>);

#[async_trait]
impl JoinAdmission for DeferredJoinApprover {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.wait().await.admit(attempt).await
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.wait().await.replace(attempt).await
    }

    async fn renew(&self, attempt: RenewalAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.wait().await.renew(attempt).await
    }
}

/// Returns the addresses of the members and witnesses from their Node objects.
#[must_use]
pub fn peers(snapshot: &Snapshot) -> Vec<Peer> {
    let peer = |object: &Object| {
        let node = object.as_node().id()?;
        Some(Peer { node, addresses: registration::addresses(object) })
    };
    snapshot.flagged(Flag::Replica).filter_map(|stored| peer(&stored.object)).collect()
}
