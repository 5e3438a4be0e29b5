//! Backpressure: bounds the memory that responses to slow clients hold.
//!
//! hyper takes a chunk of a response and keeps it until the client has read it. Large chunks count
//! towards their tenant's budget for that time. From half of its share on, the tenant's large reads
//! get status 429, and beyond the share its running responses are aborted. A connection that holds
//! a chunk of an API response for too long is closed.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::{Method, body::Body as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{
    budgets::{BudgetPermit, LARGE_MESSAGE_SIZE, Resource, TenantBudgets},
    rest::{
        response::{self, Encodable, JSON, Reply},
        status::HttpError,
    },
};

/// Maximum time for which a client may leave {LARGE_MESSAGE_SIZE:bytes} of a response unread. The node then closes the
/// connection. Logs and proxied responses are exempt.
/// Manual: limits/api
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The large chunks of API responses that one connection's client has not read.
#[derive(Default)]
pub(crate) struct UnreadChunks(Mutex<BTreeMap<u64, Instant>>);

/// A chunk that counts until hyper drops it.
struct Chunk {
    bytes: Bytes,
    _permit: BudgetPermit,
    _deadline: Option<Deadline>,
}

/// A chunk's entry in [`UnreadChunks`], removed on drop.
struct Deadline {
    id: u64,
    connection: Arc<UnreadChunks>,
}

impl UnreadChunks {
    /// Counts the chunks of a response, or replaces the response if the tenant has too much unread.
    pub(crate) fn track(self: &Arc<Self>, method: &Method, reply: Reply, budgets: TenantBudgets) -> Reply {
        let is_api_response = reply.extensions().get::<Encodable>().is_some();
        let size = reply.body().size_hint().upper();
        // Other responses of a known size keep their `Content-Length`, and only their number is limited.
        if size.is_some_and(|size| size < LARGE_MESSAGE_SIZE as u64 || !is_api_response) {
            return reply;
        }
        // Any other request has already taken effect.
        if method == Method::GET
            && let Err(exceeded) = budgets.check_headroom(Resource::UnreadResponses)
        {
            return response::error_status(&HttpError::from(exceeded));
        }
        // The readers of logs and proxied responses may pause, so they have no deadline.
        let connection = is_api_response.then(|| Arc::clone(self));
        reply.map(|body| {
            let chunks = body.into_data_stream();
            let chunks = chunks.and_then(move |bytes| std::future::ready(count(bytes, &budgets, connection.as_ref())));
            response::streamed(JSON, chunks).into_body()
        })
    }

    /// Completes when the client has not read a chunk within [`READ_TIMEOUT`].
    pub(crate) async fn stalled(&self) {
        loop {
            let oldest = self.lock().first_key_value().map(|(_, since)| *since);
            if oldest.is_some_and(|since| since.elapsed() >= READ_TIMEOUT) {
                return;
            }
            tokio::time::sleep_until(oldest.unwrap_or_else(Instant::now) + READ_TIMEOUT).await;
        }
    }

    fn start_deadline(self: &Arc<Self>) -> Deadline {
        let mut chunks = self.lock();
        let id = chunks.last_key_value().map_or(0, |(last, _)| last + 1);
        chunks.insert(id, Instant::now());
        Deadline { id, connection: Arc::clone(self) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock()
    }
}

/// Counts a large chunk until it is dropped. With a `connection`, the chunk also has a deadline.
fn count(bytes: Bytes, budgets: &TenantBudgets, connection: Option<&Arc<UnreadChunks>>) -> io::Result<Bytes> {
    if bytes.len() < LARGE_MESSAGE_SIZE {
        return Ok(bytes);
    }
    let permit = budgets.try_acquire(Resource::UnreadResponses, bytes.len()).map_err(io::Error::other)?;
    let deadline = connection.map(UnreadChunks::start_deadline);
    Ok(Bytes::from_owner(Chunk { bytes, _permit: permit, _deadline: deadline }))
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Deadline {
    fn drop(&mut self) {
        self.connection.lock().remove(&self.id);
    }
}
