//! How large a request may be, and how long it may take to come.
//!
//! Invariant: what is beyond a limit is refused with the limit, before memory is taken for it.

use std::{ops::Deref, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Uri,
    body::{Body as _, Incoming},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::txn::MAX_TXN,
};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::rest::status::{Failure, Why};

/// The largest head of a request, in bytes: twice the longest selector, and what programs add.
const MAX_HEAD: usize = 48 << 10;

/// From so many bytes on, a body is a large one.
const LARGE: usize = 64 << 10;

/// Of large ones, so many are worked on at a time, whoever sent them: what is read from JSON may take a hundred times as much memory.
static LARGE_ONES: Semaphore = Semaphore::const_new(4);

/// What large ones take of the memory together, in bytes, also while they wait for their turn. Others wait in their connections until there is room.
const ROOM: usize = 32 << 20;

static ROOM_LEFT: Semaphore = Semaphore::const_new(ROOM);

/// How long a body may take to come.
const BODY: Duration = Duration::from_secs(60);

/// A body, which has its room until this is dropped.
pub(crate) struct Body {
    bytes: Bytes,
    _room: Option<SemaphorePermit<'static>>,
}

impl Deref for Body {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Refuses a head that is too large.
pub(crate) fn head(uri: &Uri, headers: &HeaderMap) -> Result<(), Failure> {
    let fields: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let size = uri.path_and_query().map_or(0, |text| text.as_str().len()) + fields;
    if size <= MAX_HEAD {
        return Ok(());
    }
    let because = format!("path and headers have {size} bytes, the limit is {MAX_HEAD} (48 KiB)");
    Err(Failure::new(Why::Head, because, "select by fewer labels"))
}

/// Waits until it is the turn of a body. Most have no need to wait.
pub(crate) async fn turn(body: &[u8]) -> Option<SemaphorePermit<'static>> {
    if body.len() < LARGE {
        return None;
    }
    // It is never closed.
    LARGE_ONES.acquire().await.ok()
}

/// Waits until there is room for a body of so many bytes. Most need none.
async fn room(size: usize) -> Option<SemaphorePermit<'static>> {
    if size < LARGE {
        return None;
    }
    // It is never closed.
    ROOM_LEFT.acquire_many(u32::try_from(size).ok()?).await.ok()
}

/// Reads a body, once there is room for it.
pub(crate) async fn body(body: Incoming) -> Result<Body, Failure> {
    let too_large = || {
        let because = format!("its body is beyond the limit of {MAX_TXN} bytes (1.5 MiB)");
        Failure::from(Refusal::new(Reason::TooLarge, "the request was not done", because))
    };
    if body.size_hint().lower() > MAX_TXN as u64 {
        return Err(too_large());
    }
    // Of one that does not say how long it is, the most is expected.
    let size = body.size_hint().upper().and_then(|size| usize::try_from(size).ok());
    let room = room(size.unwrap_or(MAX_TXN)).await;
    match tokio::time::timeout(BODY, Limited::new(body, MAX_TXN).collect()).await {
        Ok(Ok(body)) => Ok(Body { bytes: body.to_bytes(), _room: room }),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Failure::bad(format!("its body broke off: {error}"))),
        Err(_) => Err(Failure::bad(format!("its body did not come within {} s", BODY.as_secs()))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_few_large_bodies_are_worked_on_at_a_time_and_small_ones_never_wait() {
        let large = vec![0; LARGE];
        let mut turns: Vec<_> = (0..4).map(|_| turn(&large).now_or_never()).collect();
        assert!(turns.iter().all(Option::is_some));
        assert!(turn(&large).now_or_never().is_none());
        assert!(turn(&large[1..]).now_or_never().is_some());
        turns.pop();
        assert!(turn(&large).now_or_never().is_some());
    }

    #[test]
    fn large_bodies_wait_for_room_before_they_are_read_and_small_ones_need_none() {
        let mut rooms: Vec<_> = (0..ROOM / MAX_TXN).map(|_| room(MAX_TXN).now_or_never()).collect();
        assert!(rooms.iter().all(Option::is_some));
        assert!(room(MAX_TXN).now_or_never().is_none());
        assert!(room(LARGE - 1).now_or_never().is_some());
        rooms.pop();
        assert!(room(MAX_TXN).now_or_never().is_some());
    }
}
