//! Size, memory and time limits for HTTP requests.
//!
//! Invariant: a request that exceeds a limit is rejected with that limit, before memory is
//! allocated for it.

use std::{ops::Deref, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Uri,
    body::{Body as _, Incoming},
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::MAX_TXN,
};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::rest::status::{HttpError, HttpErrorKind};

/// Maximum size of the path and headers in bytes: twice the longest selector, plus what clients
/// add.
const MAX_HEAD: usize = 48 << 10;

/// Bodies of at least this many bytes count as large.
const LARGE_BODY_SIZE: usize = 64 << 10;

/// Limits the number of large bodies processed concurrently across all clients. Parsed JSON can
/// take 100 times the size of its text.
static LARGE_BODY_SLOTS: Semaphore = Semaphore::const_new(4);

/// Memory budget for all large bodies in bytes, including those waiting for a slot. Further bodies
/// stay unread in their connections until memory is free.
const MEMORY_BUDGET: usize = 32 << 20;

static MEMORY_PERMITS: Semaphore = Semaphore::const_new(MEMORY_BUDGET);

/// Timeout for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// A request body that holds its share of the memory budget until it is dropped.
pub(crate) struct RequestBody {
    bytes: Bytes,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Deref for RequestBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Rejects a request whose path and headers are too large.
pub(crate) fn check_head(uri: &Uri, headers: &HeaderMap) -> Result<(), HttpError> {
    let fields: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let size = uri.path_and_query().map_or(0, |text| text.as_str().len()) + fields;
    if size <= MAX_HEAD {
        return Ok(());
    }
    let because = format!("the path and headers are {size} bytes, the limit is {MAX_HEAD} (48 KiB)");
    Err(HttpError::new(HttpErrorKind::HeadersTooLarge, because, "use a shorter label selector"))
}

/// Waits for a processing slot. Small bodies need none.
pub(crate) async fn acquire_slot(body: &[u8]) -> Option<SemaphorePermit<'static>> {
    if body.len() < LARGE_BODY_SIZE {
        return None;
    }
    // The semaphore is never closed.
    LARGE_BODY_SLOTS.acquire().await.ok()
}

/// Waits until the memory budget has `size` bytes free. Small bodies need no permit.
async fn reserve_memory(size: usize) -> Option<SemaphorePermit<'static>> {
    if size < LARGE_BODY_SIZE {
        return None;
    }
    // The semaphore is never closed.
    MEMORY_PERMITS.acquire_many(u32::try_from(size).ok()?).await.ok()
}

/// Reads a body once memory is available for it.
pub(crate) async fn read_body(body: Incoming) -> Result<RequestBody, HttpError> {
    let too_large = || {
        let because = format!("the request body exceeds the limit of {MAX_TXN} bytes (1.5 MiB)");
        HttpError::from(ApiError::new(Reason::TooLarge, "request failed", because))
    };
    if body.size_hint().lower() > MAX_TXN as u64 {
        return Err(too_large());
    }
    // Reserve the maximum for a body of unknown length.
    let size = body.size_hint().upper().and_then(|size| usize::try_from(size).ok());
    let permit = reserve_memory(size.unwrap_or(MAX_TXN)).await;
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_TXN).collect()).await {
        Ok(Ok(body)) => Ok(RequestBody { bytes: body.to_bytes(), _permit: permit }),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(HttpError::bad_request(format!("failed to read the request body: {error}"))),
        Err(_) => Err(HttpError::bad_request(format!(
            "the request body was not received within {} s",
            BODY_TIMEOUT.as_secs()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn large_bodies_share_four_slots_and_small_ones_bypass() {
        let large = vec![0; LARGE_BODY_SIZE];
        let mut slots: Vec<_> = (0..4).map(|_| acquire_slot(&large).now_or_never()).collect();
        assert!(slots.iter().all(Option::is_some));
        assert!(acquire_slot(&large).now_or_never().is_none());
        assert!(acquire_slot(&large[1..]).now_or_never().is_some());
        slots.pop();
        assert!(acquire_slot(&large).now_or_never().is_some());
    }

    #[test]
    fn large_bodies_wait_for_memory_and_small_ones_do_not() {
        let mut permits: Vec<_> =
            (0..MEMORY_BUDGET / MAX_TXN).map(|_| reserve_memory(MAX_TXN).now_or_never()).collect();
        assert!(permits.iter().all(Option::is_some));
        assert!(reserve_memory(MAX_TXN).now_or_never().is_none());
        assert!(reserve_memory(LARGE_BODY_SIZE - 1).now_or_never().is_some());
        permits.pop();
        assert!(reserve_memory(MAX_TXN).now_or_never().is_some());
    }
}
