//! Memory limit for incoming requests.
//!
//! Each client may have 256 requests in flight, and there are many clients, so large requests count
//! towards their tenant's share of the memory for request bodies. A request that does not fit is
//! rejected, and the client retries or tries another node. Requests never wait for the budget: a
//! waiting request would stay in its connection's buffer and block the data of requests that already
//! hold a permit.
//!
//! Invariant: a large request holds a permit from before its buffer is allocated until it has been
//! handled. Small requests need no permit.

use std::time::Duration;

use quorate_apiserver::{BudgetPermit, LARGE_MESSAGE_SIZE, Resource, TenantBudgets};
use quorate_peer::{self as peer, LinkError, Reader};
use quorate_proto::{
    codec::{self, WireError, cap},
    error::{ApiError, Reason},
    rpc::Request,
    version::Version,
};
use tokio::time::timeout;

/// Timeout for receiving a large request, which holds its permit meanwhile.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// A large request's share of the budget, released on drop.
pub(crate) type MemoryPermit = Option<BudgetPermit>;

/// Receives a request within its tenant's budget, or returns the error to send to the client.
///
/// # Errors
/// Fails if the stream breaks.
pub(crate) async fn receive(
    reader: &mut Reader,
    budgets: &TenantBudgets,
) -> Result<Result<(Request, MemoryPermit), ApiError>, LinkError> {
    let length = match peer::receive_length(reader, cap::API).await {
        Err(LinkError::Malformed(error)) => return Ok(Err(decode_error(&error))),
        length => length?,
    };
    let (bytes, permit) = if length < LARGE_MESSAGE_SIZE {
        (peer::receive_body(reader, length).await?, None)
    } else {
        let permit = match budgets.try_acquire(Resource::RequestBodies, length) {
            Ok(permit) => permit,
            Err(exceeded) => {
                peer::skip_body(reader, length).await?;
                return Ok(Err(exceeded.into()));
            }
        };
        let body = timeout(RECEIVE_TIMEOUT, peer::receive_body(reader, length)).await;
        (body.map_err(|late| LinkError::Broken(late.into()))??, Some(permit))
    };
    Ok(match codec::decode(&bytes, cap::API) {
        Ok(request) => Ok((request, permit)),
        Err(error) => Err(decode_error(&error)),
    })
}

pub(super) fn decode_error(error: &WireError) -> ApiError {
    if let WireError::TooLarge { .. } = error {
        return ApiError::new(Reason::TooLarge, "request rejected", error.to_string())
            .hint("reduce its size or split it");
    }
    ApiError::new(Reason::BadRequest, "failed to decode the request", error.to_string())
        .hint(format!("this node runs Quorate {}: install that version of the client", Version::CURRENT))
}

#[cfg(test)]
mod tests {
    use std::{io::Cursor, sync::Arc};

    use quorate_apiserver::{Budgets, Tenant};
    use quorate_proto::{clock::Clock, ids::RequestId, kv::txn::Document, testing::FakeClock};

    use super::*;

    /// Returns the budgets of the users `ada` and `bob`.
    fn tenants() -> [TenantBudgets; 2] {
        let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
        let budgets = Budgets::new(&clock);
        ["ada", "bob"].map(|name| budgets.for_tenant(Tenant::User(name.into())))
    }

    /// Receives one request and checks that its whole frame was consumed.
    async fn receive_one(budgets: &TenantBudgets, request: &Request) -> Result<(Request, MemoryPermit), ApiError> {
        let mut reader: Reader = Box::new(Cursor::new(codec::frame(request, cap::API).unwrap()));
        let received = receive(&mut reader, budgets).await.unwrap();
        assert!(matches!(peer::receive_length(&mut reader, cap::API).await, Err(LinkError::Ended)));
        received
    }

    #[tokio::test]
    async fn large_requests_use_the_share_of_their_tenant_and_small_ones_bypass_it() {
        let [ada, bob] = tenants();
        let object = Document(vec![b'x'; 1 << 20].into());
        let large = Request::Create { request: RequestId(1), object, dry_run: false };
        let mut in_flight = Vec::new();
        let error = loop {
            match receive_one(&ada, &large).await {
                Ok(received) => in_flight.push(received),
                Err(error) => break error,
            }
        };
        assert_eq!((in_flight.len(), error.reason), (33, Reason::Unavailable));
        assert_eq!(error.because, "user `ada` has used its share of this node's budget of 64 MiB for request bodies");
        assert!(matches!(receive_one(&ada, &Request::Status).await, Ok((Request::Status, None))));
        assert!(receive_one(&bob, &large).await.is_ok());
        drop(in_flight.pop());
        assert!(receive_one(&ada, &large).await.is_ok());
    }

    #[tokio::test]
    async fn oversized_request_is_rejected_by_length_prefix() {
        let [ada, _] = tenants();
        let length = u32::try_from(cap::API).unwrap() + 1;
        let mut reader: Reader = Box::new(Cursor::new(length.to_be_bytes()));
        let error = receive(&mut reader, &ada).await.unwrap().err().unwrap();
        let because = "frame is 1638401 bytes, exceeding the limit of 1638400";
        assert_eq!((error.reason, error.because.as_str()), (Reason::TooLarge, because));
    }
}
