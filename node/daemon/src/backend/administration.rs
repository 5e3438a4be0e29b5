//! Administrative requests: join tokens, node roles and key rotation.

use std::time::Duration;

use quorate_apiserver::ObjectStore as _;
use quorate_keys::rotation;
use quorate_membership::{join_tokens, registration, roles};
use quorate_objects::{kinds::JOINTOKENS, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::{NodeId, RequestId},
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Txn},
    },
    rpc::{
        Response,
        cluster::{ClusterRequest, NodeRole},
    },
};

use super::cluster::NodeClusterBackend;

/// Maximum attempts of a change that conflicts with concurrent writes.
const MAX_ATTEMPTS: usize = 16;

impl NodeClusterBackend {
    pub(super) async fn handle_cluster_request(&self, request: ClusterRequest) -> Result<Response, ApiError> {
        match request {
            ClusterRequest::CreateWorkerToken { request, lifetime_seconds, uses } => {
                let lifetime = Duration::from_secs(lifetime_seconds);
                self.create_join_token(request, lifetime, (uses, NodeRole::Worker)).await.map(Response::Token)
            }
            ClusterRequest::Promote(node) => self.commit(|snapshot| roles::promote(snapshot, &node)).await,
            ClusterRequest::Demote(node) => self.commit(|snapshot| roles::demote(snapshot, &node)).await,
            ClusterRequest::RotateAuthority { grace_seconds } => {
                self.commit(|snapshot| self.plan_rotation(snapshot, grace_seconds)).await
            }
            ClusterRequest::RotateDataKey => {
                self.commit(|snapshot| rotation::rotate_data_key(snapshot, &self.sealer)).await
            }
            ClusterRequest::Unlock(_) => Ok(Response::Done),
            ClusterRequest::DecryptSecrets | ClusterRequest::EncryptSecrets => {
                let because = "`ca decrypt` and `ca encrypt` have been removed, and Secrets are always encrypted";
                Err(ApiError::new(Reason::Invalid, "failed to change the encryption of Secrets", because)
                    .hint("`quorate ca status` shows the state of the encryption"))
            }
            ClusterRequest::Upgrade(request) => Box::pin(self.handle_upgrade_request(request)).await,
        }
    }

    /// Plans the start of a CA rotation, provided that no removed node would receive the new keys.
    fn plan_rotation(&self, snapshot: &Snapshot, grace_seconds: u32) -> Result<Txn, ApiError> {
        let txn = rotation::start(snapshot, &self.sealer, grace_seconds, self.clock.wall())?;
        // The transaction is empty if a rotation is already running.
        if !txn.writes.is_empty() {
            let group: Vec<NodeId> = self.store.status().borrow().members.iter().map(|member| member.id).collect();
            roles::check_removals_complete(snapshot, &group)?;
            return quorate_upgrade::commands::exclude_from_rotation(snapshot, txn);
        }
        Ok(txn)
    }

    /// Plans a transaction on the latest state and applies it, retrying on conflict.
    pub(super) async fn commit(&self, plan: impl Fn(&Snapshot) -> Result<Txn, ApiError>) -> Result<Response, ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let txn = plan(&*self.objects.snapshot(ReadConsistency::Linearizable).await?)?;
            if txn.writes.is_empty() {
                return Ok(Response::Done);
            }
            if let Outcome::Applied(revision) = self.objects.propose(self.random.request_id(), txn).await? {
                // The client's next request to this node must see the change.
                self.objects.snapshot(ReadConsistency::AtLeast(revision)).await?;
                return Ok(Response::Done);
            }
        }
        let because = format!("it conflicted with concurrent writes {MAX_ATTEMPTS} times in a row");
        Err(ApiError::new(Reason::Conflict, "failed to apply the change", because).hint("try again"))
    }

    pub(super) async fn create_join_token(
        &self,
        request: RequestId,
        lifetime: Duration,
        uses: (u32, NodeRole),
    ) -> Result<String, ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let internal = |error: &dyn std::error::Error| {
            ApiError::new(Reason::Internal, "failed to create a join token", chain(error))
        };
        let pin = self.sealer.authority(&snapshot)?.pin().map_err(|error| internal(&error))?;
        let nodes = snapshot.members().flat_map(|stored| registration::addresses(&stored.object));
        let own = self.addresses.iter().copied();
        let others = nodes.filter(|address| !self.addresses.contains(address));
        let addresses = own
            .chain(others)
            .map(|address| address.to_string())
            .take(quorate_proto::join_token::MAX_ADDRESSES)
            .collect();
        let (random, wall) = (&*self.random, self.clock.wall());
        let new = join_tokens::create(pin, addresses, lifetime, uses, &self.sealer, random, wall)?;
        match self.objects.propose(request, new.txn).await? {
            Outcome::Applied(revision) => {
                let snapshot = self.objects.snapshot(ReadConsistency::AtLeast(revision)).await?;
                // A retry of an applied request gets the first attempt's outcome, but that attempt
                // generated a different secret.
                if snapshot.find(&JOINTOKENS, None, &new.token.id.to_string()).is_some() {
                    return Ok(new.token.reveal());
                }
                let because = "an earlier attempt of this request created a token, but its response was lost";
                Err(ApiError::new(Reason::Conflict, "failed to create a join token", because)
                    .hint("create another token; the lost one expires automatically (see `quorate token list`)"))
            }
            Outcome::Stale(_) => {
                Err(ApiError::new(Reason::Conflict, "failed to create a join token", "its ID is already in use")
                    .hint("try again"))
            }
        }
    }
}
