//! Size, memory and time limits for HTTP requests.
//!
//! Invariant: a request that exceeds a limit is rejected with that limit, before memory is
//! allocated for it. A body is read only after its request has been authorized.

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

use crate::{
    budgets::{BudgetExceeded, BudgetPermit, LARGE_MESSAGE_SIZE, Resource, TenantBudgets},
    rest::status::{HttpError, HttpErrorKind},
};

/// Maximum size of the path and headers in bytes: twice the longest selector, plus what clients
/// add.
const MAX_HEAD: usize = 48 << 10;

/// Bodies of at least this many bytes need a processing slot.
const LARGE_BODY_SIZE: usize = 64 << 10;

/// Limits the number of large bodies that ordinary tenants process concurrently. Parsed JSON can
/// take 100 times the size of its text. There is one slot more than a tenant can hold.
static LARGE_BODY_SLOTS: Semaphore = Semaphore::const_new(5);

/// Time that a body waits for memory, during which it stays unread in its connection. Over HTTP/2
/// it can block the bodies that it waits for, so the wait must end.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// A request body that holds its share of the memory budget until it is dropped.
pub(crate) struct RequestBody {
    bytes: Bytes,
    _permit: Option<BudgetPermit>,
}

impl Deref for RequestBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The permission to process a large body, released on drop.
pub(crate) struct ProcessingSlot {
    _share: BudgetPermit,
    _slot: Option<SemaphorePermit<'static>>,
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
pub(crate) async fn acquire_slot(body: &[u8], budgets: &TenantBudgets) -> Option<ProcessingSlot> {
    if body.len() < LARGE_BODY_SIZE {
        return None;
    }
    // The semaphore serves in order of arrival, and the share keeps one tenant from filling its queue.
    let share = budgets.acquire(Resource::BodyProcessing, 1).await;
    if budgets.tenant().is_privileged() {
        return Some(ProcessingSlot { _share: share, _slot: None });
    }
    // The semaphore is never closed.
    Some(ProcessingSlot { _share: share, _slot: LARGE_BODY_SLOTS.acquire().await.ok() })
}

/// Waits until `size` bytes fit in the tenant's share of the memory. Small bodies need no permit.
async fn reserve_memory(size: usize, budgets: &TenantBudgets) -> Result<Option<BudgetPermit>, BudgetExceeded> {
    if size < LARGE_MESSAGE_SIZE {
        return Ok(None);
    }
    if let Some(permit) = budgets.grant(Resource::RequestBodies, size) {
        return Ok(Some(permit));
    }
    let _waiting = budgets.try_acquire(Resource::WaitingBodies, 1)?;
    match tokio::time::timeout(MEMORY_TIMEOUT, budgets.acquire(Resource::RequestBodies, size)).await {
        Ok(permit) => Ok(Some(permit)),
        Err(_) => Err(budgets.refuse(Resource::RequestBodies)),
    }
}

/// Reads a body once memory is available for it.
pub(crate) async fn read_body(body: Incoming, budgets: &TenantBudgets) -> Result<RequestBody, HttpError> {
    let too_large = || {
        let because = format!("the request body exceeds the limit of {MAX_TXN} bytes (1.5 MiB)");
        HttpError::from(ApiError::new(Reason::TooLarge, "request failed", because))
    };
    // Maximum size of a request body.
    // Manual: limits/api; value: {MAX_TXN:bytes}
    if body.size_hint().lower() > MAX_TXN as u64 {
        return Err(too_large());
    }
    // Reserve the maximum for a body of unknown length.
    let size = body.size_hint().upper().and_then(|size| usize::try_from(size).ok());
    let permit = reserve_memory(size.unwrap_or(MAX_TXN), budgets).await?;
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
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use quorate_proto::{clock::Clock, testing::FakeClock};

    use super::*;
    use crate::budgets::{Budgets, Tenant};

    /// Returns the budgets of two tenants and of an administrator.
    fn tenants() -> [TenantBudgets; 3] {
        let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
        let budgets = Budgets::new(&clock);
        let tenants =
            [Tenant::Namespace("shop".into()), Tenant::User("ada".into()), Tenant::Administrator("root".into())];
        tenants.map(|tenant| budgets.for_tenant(tenant))
    }

    #[test]
    fn tenant_gets_four_slots_and_delays_neither_others_nor_small_bodies() {
        let [shop, ada, root] = tenants();
        let large = vec![0; LARGE_BODY_SIZE];
        let mut slots: Vec<_> = (0..4).map(|_| acquire_slot(&large, &shop).now_or_never()).collect();
        assert!(slots.iter().all(Option::is_some));
        assert!(acquire_slot(&large, &shop).now_or_never().is_none());
        assert!(acquire_slot(&large[1..], &shop).now_or_never().is_some());
        let last_slot = acquire_slot(&large, &ada).now_or_never();
        assert!(last_slot.is_some());
        assert!(acquire_slot(&large, &root).now_or_never().is_some());
        slots.pop();
        assert!(acquire_slot(&large, &shop).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn large_bodies_wait_for_the_memory_of_their_own_tenant_only() {
        let [shop, ada, _] = tenants();
        let mut permits: Vec<_> = std::iter::from_fn(|| shop.grant(Resource::RequestBodies, MAX_TXN)).collect();
        assert!(permits.len() * MAX_TXN >= 32 << 20);
        assert!(reserve_memory(MAX_TXN, &shop).now_or_never().is_none());
        assert!(matches!(reserve_memory(LARGE_MESSAGE_SIZE - 1, &shop).now_or_never(), Some(Ok(None))));
        assert!(matches!(reserve_memory(MAX_TXN, &ada).now_or_never(), Some(Ok(Some(_)))));

        let error = reserve_memory(MAX_TXN, &shop).await.err().unwrap().to_string();
        assert_eq!(error, "namespace `shop` has used its share of this node's budget of 64 MiB for request bodies");
        permits.pop();
        assert!(matches!(reserve_memory(MAX_TXN, &shop).now_or_never(), Some(Ok(Some(_)))));
    }
}
