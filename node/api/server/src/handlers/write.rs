//! The write handler: reads a snapshot, plans with the pure pipeline, proposes, and retries on
//! conflict. All REST and QUIC writes go through it.
//!
//! A client's retry carries the request ID of its first attempt. Each internal attempt uses an ID
//! derived from it, so the store deduplicates both kinds of retry.
//!
//! Invariant: a dry run is planned like any other write and proposes nothing.

use quorate_objects::kinds::Registry;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Revision},
    },
    rpc::{ChangeKind, write::WriteRequest},
};

use crate::{
    authorization,
    backend::{Caller, ObjectStore, WriteResult},
    errors::{StatusError, contention_error},
    handlers::{
        Shared,
        idempotency::{self, MAX_WRITE_ATTEMPTS},
        projects,
    },
    pipeline::WritePlan,
};

/// The first line of an error that does not depend on the object.
const WRITE_FAILED: &str = "failed to apply the write";

/// The tenant that chose the ID of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdOrigin {
    /// This node drew it for one REST request, so nobody can repeat it later.
    Server,
    /// A QUIC client, which can send it again at any time and to several members at once.
    Client,
}

impl Shared {
    /// Authorizes and executes a write.
    pub(super) async fn write(
        &self,
        caller: &Caller,
        write: &WriteRequest,
        origin: IdOrigin,
    ) -> Result<WriteResult, StatusError> {
        authorization::authorize_write(caller)?;
        let custom = self.for_custom_write(caller, write).await.map_err(as_write_error)?;
        let writer = custom.as_deref().unwrap_or(self);
        match writer.plan_and_propose(caller, write, origin, &*self.objects).await {
            Err(failure) if idempotency::may_follow_success(write, &failure) => {
                idempotency::earlier_result(&*writer.objects, writer.registry().kinds(), write).await?.ok_or(failure)
            }
            result => result,
        }
    }

    /// Plans and proposes a write, replanning on the latest state while the transaction conflicts.
    /// `unconverted` is the store without the conversion of custom resources.
    async fn plan_and_propose(
        &self,
        caller: &Caller,
        write: &WriteRequest,
        origin: IdOrigin,
        unconverted: &dyn ObjectStore,
    ) -> Result<WriteResult, StatusError> {
        let mut attempt = 0;
        loop {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await.map_err(as_write_error)?;
            let snapshot = self.with_unpacked_definition(snapshot);
            let registry = self.registry();
            let mut plan = self.plan_admitted(caller, write, &snapshot, origin).await?;
            if !matches!(plan.change, ChangeKind::Deleted | ChangeKind::Unchanged) {
                projects::protect_releases(caller, &plan.object, &snapshot)?;
            }
            if write.dry_run || plan.txn.writes.is_empty() {
                return Ok(WriteResult::new(plan.change, plan.object, plan.previous_revision, plan.warnings));
            }
            let txn = std::mem::take(&mut plan.txn);
            match self.objects.propose(idempotency::attempt_id(write.request, attempt), txn).await? {
                Outcome::Applied(revision) => {
                    // If the snapshot already contains the write, the store has deduplicated a
                    // retry, and the plan shows the change applied twice.
                    let mut is_duplicate = revision <= snapshot.revision();
                    if !is_duplicate && origin == IdOrigin::Client && plan.change == ChangeKind::Created {
                        is_duplicate = has_other_uid(&plan, revision, unconverted, registry.kinds()).await;
                    }
                    if is_duplicate
                        && let Some(result) =
                            idempotency::result_at(&*self.objects, registry.kinds(), write, revision).await
                    {
                        return Ok(WriteResult { warnings: plan.warnings, ..result });
                    }
                    return Ok(WriteResult::new(plan.change, plan.object, Some(revision), plan.warnings));
                }
                Outcome::Stale(_) if attempt + 1 < MAX_WRITE_ATTEMPTS => attempt += 1,
                Outcome::Stale(key) => return Err(contention_error(WRITE_FAILED, &key, MAX_WRITE_ATTEMPTS).into()),
            }
        }
    }
}

/// Returns whether the object that was created at `revision` may not be the planned one. Concurrent
/// attempts of a client's request plan different UIDs, and the store gives all the first one's outcome.
async fn has_other_uid(plan: &WritePlan, revision: Revision, store: &dyn ObjectStore, kinds: &Registry) -> bool {
    let planned = &plan.object;
    let Some(kind) = kinds.by_type_meta(planned.api_version(), planned.kind()) else { return false };
    match store.snapshot(ReadConsistency::AtLeast(revision)).await {
        Ok(snapshot) => {
            let stored = snapshot.find(kind, planned.namespace(), planned.name());
            stored.is_none_or(|stored| stored.object.uid() != planned.uid())
        }
        Err(error) => {
            // The write is committed, so it must not be reported as failed.
            tracing::debug!(%error, "failed to confirm the UID of a new object");
            false
        }
    }
}

/// Rewords a failed read as a failed write, which is the operation that the client requested.
fn as_write_error(error: ApiError) -> ApiError {
    let error = ApiError { what: WRITE_FAILED.to_owned(), ..error };
    match error.reason {
        Reason::Unavailable => error.hint("try again; `quorate status` shows which nodes are reachable"),
        _ => error,
    }
}
