//! Handlers for key-value requests, which `node/api/server/src/authorization.rs` has already
//! authorized.
//!
//! Invariant: responses expose no internal cluster keys or leases, and each fits in one frame. A
//! larger watch delivery is split into chunks.

mod namespaces;

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, Stream},
};
use quorate_objects::{capability::Capability, feature_gate, snapshot::Snapshot};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason, chain},
    kv::{
        conditional_txn::{ConditionalTxnResult, OperationResult},
        lease::{Lease, LeaseId},
        query::Row,
        txn::CommandOutcome,
    },
    rpc::{
        Response,
        kv::{CHUNK_SIZE, KvRequest, KvResponse, Subject, is_user_key, is_user_lease},
    },
};

use crate::{
    backend::{KeyValue, QueryError, WatchEnd},
    handlers::{ResponseStream, single_response},
};

/// Maximum number of leases per response. Each takes up to nine bytes on the wire.
const MAX_LISTED_LEASES: usize = CHUNK_SIZE / 9;

/// Maximum size of a transaction's results in bytes. The rest of the frame is reserved for the
/// envelope.
const MAX_RESULTS_SIZE: usize = cap::API - 1024;

/// Refuses a key with further levels while a member could not decode it.
pub(crate) fn check_levels(request: &KvRequest, snapshot: &Snapshot) -> Result<(), ApiError> {
    let refusal = |reason, because| ApiError::new(reason, "the write was rejected", because);
    for subject in request.subjects().map_err(|error| refusal(Reason::Invalid, chain(&error)))? {
        if let Subject::Key(key) = subject
            && key.name().contains('/')
            && !feature_gate::is_open(snapshot, Capability::NestedKeys)
                .map_err(|error| refusal(Reason::Internal, chain(&error)))?
        {
            let because = format!("the name of key `{key}` has further levels, which the previous release cannot read");
            return Err(refusal(Reason::Invalid, because).hint("upgrade all nodes, and run `quorate upgrade finalize`"));
        }
    }
    Ok(())
}

/// Handles a key-value request. `leases` is awaited only for a list of leases.
pub(crate) async fn handle(
    store: &dyn KeyValue,
    request: KvRequest,
    leases: impl Future<Output = Result<Vec<LeaseId>, ApiError>>,
) -> Result<ResponseStream, ApiError> {
    let response = match request {
        KvRequest::Query { read, query } => match store.query(read, &query).await {
            Ok(page) => KvResponse::Page(page),
            Err(QueryError::Compacted { oldest }) => KvResponse::Compacted { oldest },
            Err(QueryError::FutureRevision { requested, current }) => KvResponse::FutureRevision { requested, current },
            Err(QueryError::Other(error)) => return Err(error),
        },
        KvRequest::Execute(command) => KvResponse::Outcome(drop_oversized_results(store.execute(command).await?)),
        KvRequest::Watch(spec) => match store.watch(spec).await {
            Ok((after, deliveries)) => {
                let started = stream::iter([Response::Store(KvResponse::WatchCreated(after))]);
                return Ok(started.chain(deliveries.flat_map(delivery_responses)).boxed());
            }
            Err(end) => return Ok(single_response(end_response(end))),
        },
        KvRequest::KeepAlive(lease) => {
            let ttl = store.keep_alive(lease).await?;
            KvResponse::Renewed(ttl.map(|time| time.as_secs()))
        }
        KvRequest::TimeToLive(lease) => lease_response(store.lease(lease).await?),
        KvRequest::Leases => lease_list_response(leases.await?),
    };
    Ok(single_response(Response::Store(response)))
}

/// Drops a transaction's results if they do not fit in one response.
fn drop_oversized_results(outcome: CommandOutcome) -> CommandOutcome {
    match outcome {
        CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded, results: Some(results) })
            if results_size(&results) > MAX_RESULTS_SIZE =>
        {
            CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded, results: None })
        }
        outcome => outcome,
    }
}

/// Estimates the size of results in bytes, slightly above their wire size.
fn results_size(results: &[OperationResult]) -> usize {
    let rows = |rows: &[Row]| rows.iter().map(Row::weight).sum::<usize>();
    let found = results.iter().map(|result| match result {
        OperationResult::Put(before) => before.as_ref().map_or(0, Row::weight),
        OperationResult::Deleted { previous, .. } => rows(previous),
        OperationResult::Found(page) => rows(&page.rows),
        OperationResult::Nested { results, .. } => results_size(results),
    });
    found.map(|bytes| bytes + 32).sum()
}

/// Converts a delivery to one response, or to several if it is very large.
fn delivery_responses(delivery: Result<Bytes, WatchEnd>) -> impl Stream<Item = Response> + Send {
    let (mut rest, end) = match delivery {
        Ok(bytes) => (Some(bytes), None),
        Err(end) => (None, Some(end_response(end))),
    };
    let chunks = std::iter::from_fn(move || {
        let mut bytes = rest.take()?;
        if bytes.len() > CHUNK_SIZE {
            rest = Some(bytes.split_off(CHUNK_SIZE));
        }
        Some(Response::Store(KvResponse::WatchChunk { bytes, more: rest.is_some() }))
    });
    stream::iter(chunks.chain(end))
}

fn end_response(end: WatchEnd) -> Response {
    match end {
        WatchEnd::Compacted { oldest } => Response::Store(KvResponse::Compacted { oldest }),
        WatchEnd::Cancelled { after, because } => Response::Store(KvResponse::Cancelled { after, because }),
        WatchEnd::Other(error) => Response::Error(error),
    }
}

/// Builds the response for a lease, with as many of its user keys as fit.
fn lease_response(lease: Option<Lease>) -> KvResponse {
    let Some(mut lease) = lease else { return KvResponse::Lease { lease: None, more: false } };
    let mut budget = CHUNK_SIZE;
    lease.keys.retain(is_user_key);
    let fitting = lease.keys.iter().take_while(|key| {
        let fits = budget.checked_sub(key.as_str().len() + 9);
        budget = fits.unwrap_or(0);
        fits.is_some()
    });
    let fitting = fitting.count();
    let more = fitting < lease.keys.len();
    lease.keys.truncate(fitting);
    KvResponse::Lease { lease: Some(lease), more }
}

/// Builds the response with as many user leases as fit.
fn lease_list_response(mut leases: Vec<LeaseId>) -> KvResponse {
    leases.retain(|lease| is_user_lease(*lease));
    let more = leases.len() > MAX_LISTED_LEASES;
    leases.truncate(MAX_LISTED_LEASES);
    KvResponse::Leases { leases, more }
}

#[cfg(test)]
mod tests;
