//! Token controller: fills Secrets of the type `kubernetes.io/service-account-token`.
//!
//! It is not one of the pure controllers, because it signs with the cluster's key.
//!
//! Invariant: a token is bound to its Secret, so deleting the Secret revokes it.

use std::{sync::Arc, time::Duration};

use data_encoding::BASE64;
use quorate_control::Reasons;
use quorate_objects::{
    identity::{
        self,
        token::{Claims, MAX_LIFETIME_SECONDS},
    },
    kinds::{CLUSTERS, NODES, SECRETS, SERVICEACCOUNTS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::admission::check_replacement;
use quorate_proto::{error::ApiError, kv::txn::Txn};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use serde_json::json;

use super::{LeaderTasks, if_changed, tenant_writes::TenantWriteError};
use crate::pending_reasons::DecisionSource;

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Minimum interval between passes, which bounds their cost under a high write rate.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Fills token Secrets as they appear.
pub(super) struct TokenFiller {
    leader: Arc<LeaderTasks>,
    snapshots: Snapshots,
    reconciled: Arc<Snapshot>,
    /// Whether the last pass has failed. A new snapshot then does not shorten the backoff.
    is_failing: bool,
}

impl TokenFiller {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        Self {
            leader: Arc::clone(leader),
            snapshots: leader.snapshots.clone(),
            reconciled: Arc::default(),
            is_failing: false,
        }
    }
}

impl Task for TokenFiller {
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        if self.is_failing {
            return std::future::pending().await;
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        // An upgraded node may enable tokens.
        let inputs = [&SECRETS, &SERVICEACCOUNTS, &NODES, &CLUSTERS];
        if let Some(pending) =
            if_changed(&self.reconciled, &snapshot, &inputs, || Some(secrets_without_token(&snapshot)))
        {
            fill_all(&self.leader, pending, &snapshot).await.inspect_err(|_| self.is_failing = true)?;
        }
        self.is_failing = false;
        self.reconciled = snapshot;
        Ok(Next::OnWork)
    }
}

/// Returns the Secrets that have no token, or one of a deleted account or a replaced CA, each with
/// its account.
fn secrets_without_token(snapshot: &Snapshot) -> Vec<(&Stored, &Object)> {
    let is_token = |stored: &&Arc<Stored>| stored.object.text(&["type"]) == Some("kubernetes.io/service-account-token");
    let roots = identity::root_ca(snapshot).map(|roots| BASE64.encode(roots.as_bytes()));
    let pending = snapshot.list(&SECRETS).filter(is_token).filter_map(|stored| {
        let secret = &stored.object;
        let account = &snapshot.find(&SERVICEACCOUNTS, secret.namespace(), secret.annotation(ACCOUNT_NAME)?)?.object;
        let is_outdated = secret
            .annotation(ACCOUNT_UID)
            .is_some_and(|uid| uid != account.uid() || secret.text(&["data", "ca.crt"]) != roots.as_deref());
        (is_outdated || secret.text(&["data", "token"]).is_none_or(str::is_empty)).then_some((&**stored, account))
    });
    pending.filter(|_| identity::is_supported(snapshot)).collect()
}

/// Fills Secrets until the store fails. A Secret that must not be written waits with the reason.
async fn fill_all(leader: &LeaderTasks, pending: Vec<(&Stored, &Object)>, snapshot: &Snapshot) -> Result<(), ApiError> {
    let mut reasons = Reasons::new();
    for (secret, account) in pending {
        match fill(leader, secret, account, snapshot).await {
            Ok(()) => {}
            Err(TenantWriteError::Refused(refusal)) => {
                reasons.insert(secret.key.clone(), refusal.to_string());
            }
            Err(TenantWriteError::Failed(error)) => {
                tracing::warn!(key = %secret.key, because = error.because, "failed to fill a token Secret; will retry");
                return Err(error);
            }
        }
    }
    leader.reasons.record(DecisionSource::TokenSecrets, reasons);
    Ok(())
}

/// Writes a new token. A conflict is no error, because the change that caused it starts another pass.
async fn fill(
    leader: &LeaderTasks,
    secret: &Stored,
    account: &Object,
    snapshot: &Snapshot,
) -> Result<(), TenantWriteError> {
    check_replacement(&secret.key, &secret.object)?;
    let mut claims = Claims::new(account, Vec::new(), snapshot);
    claims.binding.secret = Some((&secret.object).into());
    let lifetime = Duration::from_secs(MAX_LIFETIME_SECONDS);
    let token = claims
        .sign(&*leader.token_key, leader.random.uid(), leader.clock.wall(), lifetime)
        .map_err(TenantWriteError::Failed)?;
    let [token, namespace, certificate] =
        [&token, account.namespace().unwrap_or_default(), &identity::root_ca(snapshot).unwrap_or_default()]
            .map(|text| BASE64.encode(text.as_bytes()));
    let mut filled = secret.object.clone();
    filled.merge(&json!({
        "metadata": {"annotations": {ACCOUNT_UID: account.uid()}, "generation": filled.generation() + 1},
        "data": {"token": token, "namespace": namespace, "ca.crt": certificate},
    }));
    let txn = Txn::new().update(secret.key.clone(), secret.modified, filled.to_document());
    leader.commit_for_tenant(txn, snapshot).await
}
