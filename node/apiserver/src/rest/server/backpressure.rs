//! Backpressure: bounds the memory that responses to slow clients hold.
//!
//! hyper takes a chunk of a response and keeps it until the client has read it. Large chunks count
//! towards a budget for that time. While the budget is spent, large reads get status 429, and a
//! connection that holds a chunk for too long is closed.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::{Method, body::Body as _, header::RETRY_AFTER};
use quorate_proto::error::{ApiError, Reason};
use tokio::time::Instant;

use crate::rest::response::{self, Encodable, JSON, Reply};

/// Size in bytes from which a chunk counts. Smaller ones fit in a connection's own buffers.
const LARGE_CHUNK: usize = 16 << 10;

/// Unread bytes of all connections at which new large reads are rejected. Running responses are
/// aborted at twice this size.
const BUDGET: usize = 64 << 20;

/// Time in which a client must read a chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

static UNREAD_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The large chunks that one connection's client has not read.
#[derive(Default)]
pub(crate) struct UnreadChunks(Mutex<BTreeMap<u64, Instant>>);

/// A chunk that counts until hyper drops it.
struct Chunk {
    bytes: Bytes,
    id: u64,
    connection: Arc<UnreadChunks>,
}

impl UnreadChunks {
    /// Counts the chunks of an API response, or replaces the response if the budget is spent. Logs
    /// and proxied responses come in small chunks, and their readers may pause.
    pub(crate) fn track(self: &Arc<Self>, method: &Method, reply: Reply) -> Reply {
        let is_small = reply.body().size_hint().upper().is_some_and(|size| size < LARGE_CHUNK as u64);
        if is_small || reply.extensions().get::<Encodable>().is_none() {
            return reply;
        }
        // A write has already taken effect.
        if method == Method::GET && UNREAD_BYTES.load(Ordering::Relaxed) >= BUDGET {
            let mut rejection = response::error_status(&overloaded().into());
            rejection.headers_mut().insert(RETRY_AFTER, 1.into());
            return rejection;
        }
        let connection = Arc::clone(self);
        reply.map(|body| {
            let chunks = body.into_data_stream().and_then(move |bytes| std::future::ready(connection.count(bytes)));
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

    fn count(self: &Arc<Self>, bytes: Bytes) -> io::Result<Bytes> {
        if bytes.len() < LARGE_CHUNK {
            return Ok(bytes);
        }
        if UNREAD_BYTES.load(Ordering::Relaxed) >= 2 * BUDGET {
            return Err(io::Error::other(overloaded().to_string()));
        }
        UNREAD_BYTES.fetch_add(bytes.len(), Ordering::Relaxed);
        let mut chunks = self.lock();
        let id = chunks.last_key_value().map_or(0, |(last, _)| last + 1);
        chunks.insert(id, Instant::now());
        Ok(Bytes::from_owner(Chunk { bytes, id, connection: Arc::clone(self) }))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.connection.lock().remove(&self.id);
        UNREAD_BYTES.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

fn overloaded() -> ApiError {
    let because = format!("responses that clients have not read use this node's budget of {} MiB", BUDGET >> 20);
    ApiError::new(Reason::TooManyRequests, "request failed", because).hint("try again, or use another node")
}
