//! Memory limit for incoming requests.
//!
//! Each client may have 256 requests in flight, and there are many clients, so large requests share
//! a memory budget. A request that does not fit is rejected, and the client retries or tries
//! another node. Requests never wait for the budget: a waiting request would stay in its
//! connection's buffer and block the data of requests that already hold a permit.
//!
//! Invariant: a large request holds a permit from before its buffer is allocated until it has been
//! handled. Small requests need no permit.

use std::{sync::Arc, time::Duration};

use quorate_proto::{
    codec::{self, WireError, cap},
    error::{ApiError, Reason},
    rpc::Request,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::peer::{self, LinkError, Reader};

/// Requests of at least this many bytes need a permit.
const LARGE_REQUEST_SIZE: usize = 16 << 10;

/// Memory budget for all large requests, in bytes. Handling a request can take several times its
/// size.
const MEMORY_BUDGET: usize = 32 << 20;

/// Timeout for receiving a large request, which holds its permit meanwhile.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// A large request's share of the budget, released on drop.
pub(crate) type MemoryPermit = Option<OwnedSemaphorePermit>;

/// Receives requests within the memory budget. Clones share the budget.
#[derive(Debug, Clone)]
pub(crate) struct RequestReceiver(Arc<Semaphore>);

impl Default for RequestReceiver {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MEMORY_BUDGET)))
    }
}

impl RequestReceiver {
    /// Receives a request, or returns the error to send to the client.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub(crate) async fn receive(
        &self,
        reader: &mut Reader,
    ) -> Result<Result<(Request, MemoryPermit), ApiError>, LinkError> {
        let length = match peer::receive_length(reader, cap::API).await {
            Err(LinkError::Malformed(error)) => return Ok(Err(decode_error(&error))),
            length => length?,
        };
        let (bytes, permit) = if length < LARGE_REQUEST_SIZE {
            (peer::receive_body(reader, length).await?, None)
        } else {
            let Some(permit) = self.try_reserve(length) else {
                peer::skip_body(reader, length).await?;
                return Ok(Err(budget_exhausted()));
            };
            let body = timeout(RECEIVE_TIMEOUT, peer::receive_body(reader, length)).await;
            (body.map_err(|late| LinkError::Broken(late.into()))??, Some(permit))
        };
        Ok(match codec::decode(&bytes, cap::API) {
            Ok(request) => Ok((request, permit)),
            Err(error) => Err(decode_error(&error)),
        })
    }

    fn try_reserve(&self, length: usize) -> MemoryPermit {
        Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(length).ok()?).ok()
    }
}

fn decode_error(error: &WireError) -> ApiError {
    if let WireError::TooLarge { .. } = error {
        return ApiError::new(Reason::TooLarge, "request rejected", error.to_string())
            .hint("reduce its size or split it");
    }
    ApiError::new(Reason::BadRequest, "failed to decode the request", error.to_string())
        .hint("the client and the node may be running different versions")
}

fn budget_exhausted() -> ApiError {
    let because = format!("this node's {} MiB memory budget for large requests is exhausted", MEMORY_BUDGET >> 20);
    ApiError::new(Reason::Unavailable, "request rejected", because).hint("try again, or use another node")
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use quorate_proto::{ids::RequestId, kv::txn::Document};

    use super::*;

    /// Receives one request and checks that its whole frame was consumed.
    async fn receive_one(receiver: &RequestReceiver, request: &Request) -> Result<(Request, MemoryPermit), ApiError> {
        let mut reader: Reader = Box::new(Cursor::new(codec::frame(request, cap::API).unwrap()));
        let received = receiver.receive(&mut reader).await.unwrap();
        assert!(matches!(peer::receive_length(&mut reader, cap::API).await, Err(LinkError::Ended)));
        received
    }

    #[tokio::test]
    async fn large_requests_share_budget_and_small_ones_bypass_it() {
        let receiver = RequestReceiver::default();
        let object = Document(vec![b'x'; 1 << 20].into());
        let large = Request::Create { request: RequestId(1), object, dry_run: false };
        let mut in_flight = Vec::new();
        let error = loop {
            match receive_one(&receiver, &large).await {
                Ok(received) => in_flight.push(received),
                Err(error) => break error,
            }
        };
        assert_eq!((in_flight.len(), error.reason), (31, Reason::Unavailable));
        assert_eq!(error.because, "this node's 32 MiB memory budget for large requests is exhausted");
        assert!(matches!(receive_one(&receiver, &Request::Status).await, Ok((Request::Status, None))));
        drop(in_flight.pop());
        assert!(receive_one(&receiver, &large).await.is_ok());
    }

    #[tokio::test]
    async fn oversized_request_is_rejected_by_length_prefix() {
        let length = u32::try_from(cap::API).unwrap() + 1;
        let mut reader: Reader = Box::new(Cursor::new(length.to_be_bytes()));
        let error = RequestReceiver::default().receive(&mut reader).await.unwrap().unwrap_err();
        let because = "frame is 1638401 bytes, exceeding the limit of 1638400";
        assert_eq!((error.reason, error.because.as_str()), (Reason::TooLarge, because));
    }
}
