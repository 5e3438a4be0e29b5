//! Chunked image archive uploads.
//!
//! Each chunk is streamed to the container runtime as it arrives, with backpressure. The archive is
//! never stored.
//!
//! Invariant: the runtime receives each byte once and in order, even if a chunk is resent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use quorate_agent::ImageManager;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::image::UPLOAD_CHUNK_SIZE,
};
use quorate_runtime::{ArchivedImage, RuntimeError};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Maximum number of concurrent uploads.
const MAX_UPLOADS: usize = 8;
/// Number of chunks queued for the runtime. Bounds the memory used per upload.
const CHUNK_QUEUE_LEN: usize = 4;
/// An upload is abandoned after this long without a chunk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The `what` of every upload error.
const UPLOAD_FAILED: &str = "failed to import the image archive";

/// The result of an import, or `None` while it is running.
type ImportResult = Option<Result<Vec<ArchivedImage>, RuntimeError>>;

struct Upload {
    state: tokio::sync::Mutex<State>,
    result: watch::Receiver<ImportResult>,
}

struct State {
    /// Number of bytes received.
    received: u64,
    /// `None` once the archive has ended.
    chunks: Option<mpsc::Sender<Bytes>>,
}

/// The uploads in progress on this node.
pub(super) struct Uploads {
    in_flight: Mutex<BTreeMap<RequestId, Arc<Upload>>>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Uploads {
    pub(super) fn new(tasks: TaskTracker, shutdown: CancellationToken) -> Self {
        Self { in_flight: Mutex::default(), tasks, shutdown }
    }

    /// Accepts a chunk and returns the next expected offset. An empty chunk ends the archive. A
    /// chunk at any other offset than the expected one is ignored.
    pub(super) async fn write_chunk(
        &self,
        id: RequestId,
        offset: u64,
        chunk: Bytes,
        images: &ImageManager,
    ) -> Result<u64, ApiError> {
        if chunk.len() > UPLOAD_CHUNK_SIZE {
            let because = format!("a chunk of {} bytes exceeds the limit of {UPLOAD_CHUNK_SIZE}", chunk.len());
            return Err(ApiError::new(Reason::TooLarge, UPLOAD_FAILED, because));
        }
        let upload = self.get_or_start(id, offset == 0, images)?;
        let mut state = upload.state.lock().await;
        if offset != state.received {
            return Ok(state.received);
        }
        if chunk.is_empty() {
            state.chunks = None;
            return Ok(state.received);
        }
        let length = chunk.len() as u64;
        let sent = match &state.chunks {
            Some(pieces) => pieces.send(chunk).await.is_ok(),
            None => false,
        };
        if sent {
            state.received += length;
            return Ok(state.received);
        }
        // The runtime stopped reading. Its result holds the cause.
        drop(state);
        let packed = wait_for_import(&upload).await?;
        Err(ApiError::new(
            Reason::Invalid,
            UPLOAD_FAILED,
            format!("unexpected data after the end of the archive, which held {} images", packed.len()),
        ))
    }

    /// Waits for the import of a completely uploaded archive and returns its images.
    pub(super) async fn finish(&self, id: RequestId, size: u64) -> Result<Vec<ArchivedImage>, ApiError> {
        let upload = self.in_flight.lock().get(&id).map(Arc::clone).ok_or_else(unknown_upload)?;
        let state = upload.state.lock().await;
        if state.received != size || state.chunks.is_some() {
            let because = format!("only {} of {size} bytes were received", state.received);
            return Err(ApiError::new(Reason::Conflict, UPLOAD_FAILED, because).hint("load the archive again"));
        }
        drop(state);
        wait_for_import(&upload).await
    }

    fn get_or_start(&self, id: RequestId, begins: bool, images: &ImageManager) -> Result<Arc<Upload>, ApiError> {
        let mut known = self.in_flight.lock();
        if let Some(upload) = known.get(&id) {
            return Ok(Arc::clone(upload));
        }
        if !begins {
            return Err(unknown_upload());
        }
        if known.len() >= MAX_UPLOADS {
            known.retain(|_, upload| upload.result.borrow().is_none());
        }
        if known.len() >= MAX_UPLOADS {
            let because = format!("{MAX_UPLOADS} other uploads to this node are in progress");
            return Err(ApiError::new(Reason::TooManyRequests, UPLOAD_FAILED, because)
                .hint("wait for one to finish, or use another node"));
        }
        let (pieces, incoming) = mpsc::channel(CHUNK_QUEUE_LEN);
        let (result_tx, result) = watch::channel(None);
        let images = images.clone();
        let archive = stream::unfold(Some(incoming), async |incoming| {
            let mut incoming = incoming?;
            match timeout(IDLE_TIMEOUT, incoming.recv()).await {
                Ok(chunk) => Some((Ok(chunk?), Some(incoming))),
                Err(_) => {
                    let late =
                        RuntimeError::Timeout { what: "the next chunk".to_owned(), seconds: IDLE_TIMEOUT.as_secs() };
                    Some((Err(late), None))
                }
            }
        });
        let take = async move { _ = result_tx.send_replace(Some(images.import(archive.boxed()).await)) };
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(take));
        let upload = Arc::new(Upload { state: State { received: 0, chunks: Some(pieces) }.into(), result });
        known.insert(id, Arc::clone(&upload));
        Ok(upload)
    }
}

async fn wait_for_import(upload: &Upload) -> Result<Vec<ArchivedImage>, ApiError> {
    let mut taken = upload.result.clone();
    let taken = taken.wait_for(Option::is_some).await.ok().and_then(|taken| taken.clone());
    match taken {
        Some(Err(RuntimeError::Rejected(because) | RuntimeError::Diagnosed { message: because, .. })) => {
            Err(ApiError::new(Reason::Invalid, UPLOAD_FAILED, because))
        }
        Some(taken) => taken.map_err(|error| error.into_api_error(UPLOAD_FAILED)),
        None => Err(ApiError::new(Reason::Unavailable, UPLOAD_FAILED, "the node is shutting down")
            .hint("load the archive again")),
    }
}

fn unknown_upload() -> ApiError {
    ApiError::new(
        Reason::Conflict,
        UPLOAD_FAILED,
        "this node did not receive the start of the upload, or has abandoned it",
    )
    .hint("load the archive again")
}
